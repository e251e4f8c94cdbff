"""Read the stock, and compare its counters and queries with plain Python.

Each movement adds an amount to an item's `qty`, and in the same write includes its key in the
item's set `movements`. So on any node and at any time, the set says what the counter must be.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from akshi_mesh.client import Record as StoredRecord
from akshi_mesh.client import Records
from testnet.processes import NodeProcess
from tests.soak.orders import client_of
from tests.soak.record import VISITOR, Record

STOCK = "stock"
PAGE_SIZE = 7  # small, so that a query has many pages
UNSYNCED_MOVEMENTS = "movements lost with a disk, written after its copy and before any sync"


@dataclass(frozen=True, slots=True)
class StockItem:
    qty: int
    movements: frozenset[str]


Stock = dict[str, StockItem]


def as_stock(records: Iterable[StoredRecord]) -> Stock:
    return {
        item.id: StockItem(item.value["qty"], frozenset(item.value["movements"]))
        for item in records
    }


def stock_of(node: NodeProcess) -> Stock:
    with client_of(node) as client:
        return as_stock(client.records(STOCK).list())


def movements_in(stock: Stock) -> set[str]:
    return {key for item in stock.values() for key in item.movements}


def counter_problems(record: Record, stock: Stock) -> Iterator[str]:
    for item_id, item in stock.items():
        expected = sum(record.movements[key].amount for key in item.movements)
        if item.qty != expected:
            yield f"the counter of {item_id} is {item.qty}, but its movements total {expected}"


def lost_movements(record: Record, stock: Stock) -> tuple[list[str], list[str]]:
    """Return the keys of the missing movements: those that a restore explains, and the others."""
    stored = movements_in(stock)
    explained = []
    unexplained = []
    for key, movement in record.movements.items():
        if key in stored or not movement.confirmed_ms:
            continue
        if movement.node == VISITOR and key not in record.visitors_accepted:
            continue  # The visitor keeps writing after its removal.
        is_explained = any(
            restore.covers(movement.node, movement.confirmed_ms) and key not in restore.surviving
            for restore in record.restores
        )
        (explained if is_explained else unexplained).append(key)
    return explained, unexplained


def query_problems(items: Records, stock: Stock) -> Iterator[str]:
    """Compare `find`, `count` and `sum` with `stock`. All writers must be stopped."""
    quantities = sorted(item.qty for item in stock.values())
    for bound in {0, *quantities[:: len(quantities) // 4 + 1]}:
        condition = ("qty", "<=", bound)
        matches = sorted((item.qty, name) for name, item in stock.items() if item.qty <= bound)
        if [(item.value["qty"], item.id) for item in _all_pages(items, condition)] != matches:
            yield f"the pages of {condition} are wrong"
        if items.count(condition) != len(matches):
            yield f"the count of {condition} is wrong"
        if items.sum("qty", condition) != sum(qty for qty, _ in matches):
            yield f"the sum of {condition} is wrong"
    for name, item in stock.items():
        found = items.find(("movements", "has", min(item.movements)))
        if [record.id for record in found] != [name]:
            yield f"a query for a movement of {name} does not find just that item"


def _all_pages(items: Records, condition: tuple[str, str, int]) -> Iterator[StoredRecord]:
    after = None
    while True:
        page = items.find(condition, order_by="qty", limit=PAGE_SIZE, after=after)
        yield from page
        if (after := page.after) is None:
            return

"""Measure queries beside CouchDB with matching Mango indexes, and the cost of indexes and counters.

Both systems get the same items, of ten fields. A page has 50 of the items that expire in one month
of two years. They are sorted by that date, which is CouchDB's best case, or else by their price.
Our side uses the Python client, and CouchDB's a bare HTTP connection.

A write does not touch an index; the next query does. So the cost of updates includes that query,
and the work that it leaves to the background.
"""

import json
import random
import statistics
import time
from collections import Counter
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, NamedTuple

from akshi_mesh.features.records import operations
from bench.figure import NO_GOAL, Promise, median_of
from bench.local_node import temporary_directory
from bench.node_commands import pid_of
from bench.peers.programs import conda_program, idle_cpu_s, run_isolated
from bench.peers.with_mango import MONTHS, PAGE, PAGES
from bench.records import COUCHDB, JOURNAL, running_node
from testnet.processes import NodeProcess

IMPORTED: Final = 20_000
COMPARED: Final = 100_000
LARGEST: Final = 200_000
ADDITIONS: Final = 100_000
TIMED_ADDITIONS: Final = 101
GROUPS: Final = 50
TIMED_SUMS: Final = 10  # in each round, because the kernel counts CPU time in steps of 10 ms
TIMED_LISTS: Final = 100
Items = dict[str, dict[str, Any]]


class _PageCosts(NamedTuple):
    first_page_s: float
    by_expiry_ms: float
    by_price_ms: float


class _UpdateCosts(NamedTuple):
    cpu_s: float


class _SumCosts(NamedTuple):
    cpu_s: float


class _ListCosts(NamedTuple):
    cpu_ms: float


class _CounterCosts(NamedTuple):
    add_and_get_ms: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    imported, compared, largest, additions = (
        round(count * scale) for count in (IMPORTED, COMPARED, LARGEST, ADDITIONS)
    )
    small = cache(lambda: [_ours(imported, 1)[0] for _ in range(rounds)])
    first = cache(lambda: [(ours, _couchdb(imported, 1)[0]) for ours in small()])
    pages = cache(lambda: [*zip(_ours(compared, rounds), _couchdb(compared, rounds), strict=True)])
    sizes = cache(lambda: [*zip(_ours(largest, rounds), small(), strict=True)])
    updates = cache(lambda: [_updates(imported) for _ in range(rounds)])
    counters = cache(lambda: _counters(additions, rounds))
    sums = cache(lambda: _sums(imported, rounds))
    lists = cache(lambda: _lists(compared, rounds))
    return [
        Promise(key, unit, must, goal, partial(median_of, runs, cost))
        for key, unit, must, goal, runs, cost in (
            ("find_vs_couchdb", "ms", 1.0, 0.3, pages, "by_expiry_ms"),
            ("find_two_fields_vs_couchdb", "ms", 1.0, 0.3, pages, "by_price_ms"),
            ("first_find_vs_couchdb", "s", 1.5, 0.7, first, "first_page_s"),
            ("find_growth", "ms", 1.5, 1.0, sizes, "by_expiry_ms"),
            ("find_two_fields_growth", "ms", NO_GOAL, NO_GOAL, sizes, "by_price_ms"),
            ("list_vs_find", "ms", 2.0, 1.0, lists, "cpu_ms"),
            ("indexed_update_cost", "s", 1.5, 1.2, updates, "cpu_s"),
            ("counter_growth", "ms", 1.3, 1.0, counters, "add_and_get_ms"),
            ("grouped_sum_cost", "s", 1.3, 1.15, sums, "cpu_s"),
        )
    ]


def items_of(count: int, seed: int = 1) -> Items:
    draw = random.Random(seed)
    return {
        f"item-{number * 7_919 % count:06}": {
            "name": f"{draw.choice(['Generator', 'Tent', 'Filter'])} {draw.randbytes(4).hex()}",
            "expiry": f"{draw.choice(MONTHS)}-{draw.randint(1, 28):02}",
            "price": draw.randint(100, 99_999) / 100,
            "qty": draw.randrange(500),
            "depot": draw.choice("abcdefgh"),
            "tags": draw.sample(["cold", "fragile", "medical", "heavy", "new"], 2),
            "supplier": f"Supplier {draw.randrange(300)}",
            "shelf": draw.randrange(2_000),
            "is_lent": draw.random() < 0.1,
            "notes": draw.randbytes(60).hex(),
        }
        for number in range(count)
    }


def _page(node: NodeProcess, items: Items, month: str, order_by: str) -> float:
    """Return the seconds that a page takes."""
    conditions = [("expiry", ">=", f"{month}-01"), ("expiry", "<=", f"{month}-28")]
    began_s = time.perf_counter()
    page = node.client.call(operations.find, JOURNAL, conditions, order_by=order_by, limit=PAGE)
    taken_s = time.perf_counter() - began_s
    assert page["records"], "the page is empty"
    assert all(record["value"] == items[record["id"]] for record in page["records"])
    return taken_s


def _ours(count: int, rounds: int) -> list[_PageCosts]:
    """Import `count` items once, and measure the pages `rounds` times."""
    items = items_of(count)
    with temporary_directory() as path, running_node(path, "office") as node:
        node.client.records(JOURNAL).update_many(items, atomic=False)
        first_page_s = _page(node, items, MONTHS[0], "expiry")
        _page(node, items, MONTHS[0], "price")
        idle_cpu_s([pid_of(node)])

        def median_ms(order_by: str) -> float:
            return 1_000 * statistics.median(_page(node, items, month, order_by) for month in PAGES)

        return [
            _PageCosts(first_page_s, median_ms("expiry"), median_ms("price")) for _ in range(rounds)
        ]


def _couchdb(count: int, rounds: int) -> list[_PageCosts]:
    with temporary_directory() as path:
        (path / "items.json").write_text(json.dumps(items_of(count)))
        costs = run_isolated("bench.peers.with_mango", conda_program(COUCHDB), path, rounds)
        return [_PageCosts(*figures) for figures in costs]


def _updates(count: int) -> tuple[_UpdateCosts, _UpdateCosts]:
    """Return the node's CPU time to change four fields of each item, with indexes and without."""
    fields = ("name", "expiry", "price", "qty")
    conditions = [("name", "prefix", "t"), ("expiry", ">", "2030-01-01"), ("qty", "<", 400)]
    changes = {
        item_id: {name: item[name] for name in fields}
        for item_id, item in items_of(count, 2).items()
    }
    costs = []
    for is_indexed in True, False:
        with temporary_directory() as path, running_node(path, "office") as node:
            records = node.client.records(JOURNAL)
            read: Callable[[], object] = partial(
                node.client.call, operations.list_, JOURNAL, limit=1
            )
            if is_indexed:
                read = partial(
                    node.client.call, operations.find, JOURNAL, conditions, order_by="price"
                )
            records.update_many(items_of(count), atomic=False)
            read()
            before_s = idle_cpu_s([pid_of(node)])
            records.update_many(changes, atomic=False)
            read()
            costs.append(_UpdateCosts(idle_cpu_s([pid_of(node)]) - before_s))
    return costs[0], costs[1]


def _lists(count: int, rounds: int) -> list[tuple[_ListCosts, _ListCosts]]:
    """Return the node's CPU time for a page of `list` with a filter, and for that of `find`."""
    suppliers = [f"Supplier {number}" for number in range(TIMED_LISTS)]
    with temporary_directory() as path, running_node(path, "office") as node:
        node.client.records(JOURNAL).update_many(items_of(count), atomic=False)

        def listed(supplier: str) -> Any:
            where = {"supplier": supplier}
            return node.client.call(operations.list_, JOURNAL, where=where, limit=PAGE)

        def found(supplier: str) -> Any:
            conditions = [("supplier", "==", supplier)]
            return node.client.call(operations.find, JOURNAL, conditions, limit=PAGE)

        def costs(page_of: Callable[[str], Any]) -> _ListCosts:
            before_s = idle_cpu_s([pid_of(node)])
            for supplier in suppliers:
                page_of(supplier)
            return _ListCosts(1_000 * (idle_cpu_s([pid_of(node)]) - before_s) / TIMED_LISTS)

        assert listed(suppliers[0])["records"] == found(suppliers[0])["records"] != []
        return [(costs(listed), costs(found)) for _ in range(rounds)]


def _sums(count: int, rounds: int) -> list[tuple[_SumCosts, _SumCosts]]:
    """Return the node's CPU time for sums by `GROUPS` categories, and for plain sums."""
    items = items_of(count)
    totals = Counter[str]()
    for item in items.values():
        item["category"] = f"category {item['shelf'] % GROUPS}"
        totals[item["category"]] += item["qty"]
    with temporary_directory() as path, running_node(path, "office") as node:
        records = node.client.records(JOURNAL)
        records.update_many(items, atomic=False)
        assert records.sum("qty", by="category") == totals, "a group's total is wrong"

        def costs(by: str | None) -> _SumCosts:
            before_s = idle_cpu_s([pid_of(node)])
            for _ in range(TIMED_SUMS):
                records.sum("qty", by=by)
            return _SumCosts(idle_cpu_s([pid_of(node)]) - before_s)

        return [(costs("category"), costs(None)) for _ in range(rounds)]


def _counters(count: int, rounds: int) -> list[tuple[_CounterCosts, _CounterCosts]]:
    """Compare a record that has `count` additions with one that has a hundredth, alternately."""
    with temporary_directory() as path, running_node(path, "office") as node:
        records = node.client.records(JOURNAL)

        def add(record_id: str) -> None:
            node.client.call(operations.update, JOURNAL, record_id, {}, apply={"qty": {"add": 1}})

        def add_and_get_ms(record_id: str) -> float:
            began_s = time.perf_counter()
            add(record_id)
            records.get(record_id)
            return 1_000 * (time.perf_counter() - began_s)

        for _ in range(count):
            add("old")
        results = []
        for young in map(str, range(rounds)):
            for _ in range(count // 100):
                add(young)
            times = [(add_and_get_ms("old"), add_and_get_ms(young)) for _ in range(TIMED_ADDITIONS)]
            old_ms, young_ms = map(statistics.median, zip(*times, strict=True))
            results.append((_CounterCosts(old_ms), _CounterCosts(young_ms)))
        total = records.get("old")
        assert total, "the counter is missing"
        assert total.value["qty"] == count + rounds * TIMED_ADDITIONS, "additions are missing"
        return results

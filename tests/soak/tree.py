"""Read the journal that is shared down a tree, and compare each site with the record.

    hq ── hub ─┬─ desk, laptop, server    added with `journal share` and `journal accept`
               └─ kiosk, van              invited to the journal, and later stolen

As in the stock, a transfer adds to a shelf's `qty` and includes its key in the shelf's `movements`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from akshi_mesh.client import RecordPatch
from testnet.processes import NodeProcess
from tests.soak.orders import client_of
from tests.soak.record import Record
from tests.soak.stock import Stock, StockItem

SHELVES = "shelves"
UNSYNCED_TRANSFERS = "transfers lost with a disk, written after its copy and before any sync"


@dataclass(frozen=True, slots=True)
class SiteView:
    """The records that a site shows, and the keys of the writes that count there."""

    shelves: Stock
    counted: list[str]


def transfer_key(patch: RecordPatch) -> str:
    """Return the key of a transfer, or a description of any other write."""
    if "movements" in patch.values:
        return patch.by
    return f"the {'delete' if patch.is_delete else 'overwrite'} at {patch.place}"


def _patches(node: NodeProcess, *, undone: bool) -> list[RecordPatch]:
    with client_of(node) as client:
        shelves = client.records(SHELVES)
        shelf_ids = {change.id for change in shelves.watch(wait=False)}
        return [patch for shelf in shelf_ids for patch in shelves.history(shelf, undone=undone)]


def counted_on(node: NodeProcess) -> list[str]:
    patches = _patches(node, undone=False)
    return sorted(transfer_key(patch) for patch in patches if not _is_from_erasure(patch))


def _is_from_erasure(patch: RecordPatch) -> bool:
    """An erasure leaves a delete. The top, which erases, deletes nothing else."""
    return patch.is_delete and patch.writer.rpartition("/")[2] in ("hq", "self")


def undone_on(node: NodeProcess) -> set[str]:
    patches = _patches(node, undone=True)
    return {transfer_key(patch) for patch in patches if patch.outcome == "undone"}


def view_of(node: NodeProcess) -> SiteView:
    with client_of(node) as client:
        shelves = {
            shelf.id: StockItem(shelf.value.get("qty"), frozenset(shelf.value.get("movements", ())))
            for shelf in client.records(SHELVES).list()
        }
    return SiteView(shelves, counted_on(node))


def unsynced_transfers(record: Record, view: SiteView) -> set[str]:
    """Return the keys of the missing transfers that a restore explains."""
    return {
        key
        for key in record.transfers.keys() - view.counted
        for restore in record.restores
        if restore.covers(record.transfers[key].node, record.transfers[key].confirmed_ms or 0)
        and record.transfers[key].shelf not in record.erased_shelves
        and key not in restore.surviving
    }


def site_problems(record: Record, view: SiteView) -> Iterator[str]:
    """Each honest transfer must count once, and nothing that is forged or erased may count."""
    counted = Counter(view.counted)
    unsynced = unsynced_transfers(record, view)
    expected = defaultdict(set)
    for key, transfer in record.transfers.items():
        count = counted.pop(key, 0)
        if transfer.is_forged or transfer.shelf in record.erased_shelves:
            if count:
                yield f"the {'forged' if transfer.is_forged else 'erased'} {key} counts"
        elif count > 1:
            yield f"{key} counts {count} times"
        elif count == 0 and transfer.confirmed_ms and key not in unsynced:
            yield f"{key} is lost"
        if count:
            expected[transfer.shelf].add(key)
    yield from (f"{key} counts, but is not an honest transfer" for key in counted)
    for shelf in sorted({*expected, *view.shelves}):
        keys = frozenset(expected[shelf])
        total = sum(record.transfers[key].amount for key in keys)
        if not keys or view.shelves.get(shelf) != StockItem(total, keys):
            yield f"{shelf} does not show its {len(keys)} transfers, which total {total}"

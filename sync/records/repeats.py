"""Cancel the additions that a restored node has written twice. Spec: docs/spec/records.md §7.

A restore loses idempotency keys. If a job runs again before its patches have returned from a peer,
each of its additions is written a second time, with the same key's mark. Merging cannot drop one,
because every release must compute the same total, and only the writer can trust a mark. So when
the earlier patch returns, the writer adds the opposite amount.

A correction has the *rank of the patch that it cancels*, unlike any other patch. A plain value
then replaces both or neither. With a new rank, a stock-take that was made after the repeat, but
arrives after the correction, would replace only the repeat, and the total would be wrong again.

A second restore can lose corrections too, and they return in any order. So nothing remembers what
was corrected. Each check counts the copies and corrections at each rank, and writes the difference
from what should count. A correction that was made twice is therefore taken back.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from sync.journal.entry import Entry, EntryPlace
from sync.journal.tables.lookups import entry_data
from sync.journal.tables.writes import KEPT_MS, has_returned, key_mac_of, returned_elsewhere
from sync.records.amounts import decimal_of
from sync.records.index import RecordIndex, Steps
from sync.records.merge import MergedRecord
from sync.records.operations import OperationKind, PatchOperation
from sync.records.patch import APPLY, DELETE, REDO, UNDO, FieldValue, Patch
from sync.records.writing import patches_for

_NO_CUT: Final = 0  # below every rank


class MarkedPatch(NamedTuple):
    """An own patch that was written with the key `mac`, or that corrects such a patch."""

    mac: str
    place: EntryPlace
    patch: Patch
    is_returned: bool

    @property
    def is_correction(self) -> bool:
        return UNDO in self.patch.seen or REDO in self.patch.seen


class Addition(NamedTuple):
    """What all copies of one addition have in common."""

    mac: str
    field: str
    operation: FieldValue


def plan_corrections(
    index: RecordIndex, record_id: str, *, me: bytes, now_ms: int
) -> Steps[list[Patch]]:
    """Return the patches after which each keyed addition of the node `me` counts once.

    Raises RecordRefused if the record is too large, or takes no more patches.
    """
    while True:
        yield from index.follow()
        removals = index.row(record_id).removals
        marked = yield from _suspects(index, record_id, me)
        if not marked:
            return []
        yield from index.refresh([record_id])
        if index.row(record_id).removals == removals:
            break
    record = index.merged(record_id)
    first_cut_ranks = {name: _first_cut_rank(record, name, marked) for name in record.accumulators}
    patches = [
        patch
        for addition, group in _by_addition(marked).items()
        for patch in _corrections(record, addition, group, first_cut_ranks[addition.field])
    ]
    if patches and not record.is_visible:  # any patch would bring the record back
        patches += patches_for(index, record_id, record, DELETE, now_ms=now_ms)
    if patches:
        index.note_rank(record_id, max(patch.rank for patch in patches))
    return patches


def _suspects(index: RecordIndex, record_id: str, me: bytes) -> Steps[list[MarkedPatch]]:
    """Return a record's own patches whose key was used in more than one run of the node.

    A counter can have millions of keyed patches, so the first pass only keeps those keys.
    """
    database = index.database
    macs = set()
    for page in _own_marks(index, record_id, me):
        macs |= {mac for mac, place, _ in page if returned_elsewhere(database, mac, place.log)}
        yield
    marked = []
    for page in _own_marks(index, record_id, me) if macs else ():
        for mac, place, data in page:
            if mac in macs and (patch := Patch.parse(Entry.field_of(data, "text"))):
                marked.append(MarkedPatch(mac, place, patch, has_returned(database, mac, place)))
        yield
    return marked


def _own_marks(
    index: RecordIndex, record_id: str, me: bytes
) -> Iterator[list[tuple[str, EntryPlace, bytes]]]:
    """Yield pages of own patches that have a mark. Any peer can copy a mark into its patches."""
    for places in index.places(record_id, author=me):
        entries = ((place, entry_data(index.database, *place)) for place in places)
        yield [(mac, place, data) for place, data in entries if data and (mac := key_mac_of(data))]


def _by_addition(marked: Sequence[MarkedPatch]) -> dict[Addition, list[MarkedPatch]]:
    groups = defaultdict(list)
    for own in sorted(marked, key=lambda own: (own.patch.rank, own.place)):
        for name in own.patch.applied:
            operation = own.patch.values[name]
            kind, amount = PatchOperation.parse(operation)
            if kind is OperationKind.ADD and decimal_of(amount):
                added = _opposite(operation) if UNDO in own.patch.seen else operation
                groups[Addition(own.mac, name, added)].append(own)
    return groups


def _corrections(
    record: MergedRecord,
    addition: Addition,
    group: Sequence[MarkedPatch],
    first_cut_rank: int,
) -> Iterator[Patch]:
    """Yield the patches that leave one copy of `addition` for each use of its key."""
    cut = record.accumulators[addition.field].cut
    cut_rank = cut.rank if cut else _NO_CUT
    surplus = Counter[int]()  # by rank
    for own in group:
        surplus[own.patch.rank] += -1 if UNDO in own.patch.seen else 1
    corrected = {own.patch.rank for own in group if own.is_correction}
    for copies in _uses([own for own in group if not own.is_correction], corrected):
        kept = copies[0]
        if first_cut_rank < kept.patch.rank <= cut_rank:
            # The job has set the field again too, which replaced the first addition.
            kept = next((own for own in copies if own.patch.rank > cut_rank), kept)
        surplus[kept.patch.rank] -= 1
    for rank, count in surplus.items():
        if rank > cut_rank:
            operation = _opposite(addition.operation) if count > 0 else addition.operation
            patch = Patch(rank, {addition.field: operation}, {APPLY: {addition.field: cut_rank}})
            yield from [patch.noting(UNDO if count > 0 else REDO, addition.mac)] * abs(count)


def _uses(copies: Sequence[MarkedPatch], corrected: set[int]) -> list[list[MarkedPatch]]:
    """Split the copies of an addition, in the order of their ranks, where its key had expired.

    A key ages only while its node runs. So a copy is a repeat after any time, if it was written
    while the earlier one was lost.
    """
    uses: list[list[MarkedPatch]] = []
    for own in copies:
        if uses and (
            own.patch.rank - uses[-1][0].patch.rank < KEPT_MS
            or own.patch.rank in corrected
            or (uses[-1][-1].is_returned and not own.is_returned)
        ):
            uses[-1].append(own)
        else:
            uses.append([own])
    return uses


def _first_cut_rank(record: MergedRecord, field: str, marked: Sequence[MarkedPatch]) -> int:
    """Return the rank of a field's last plain write, or of the earlier write that it repeats."""
    cut = record.accumulators[field].cut
    if cut is None:
        return _NO_CUT
    mac = next((own.mac for own in marked if str(own.place) == cut.place), None)
    copies = (own.patch for own in marked if own.mac == mac)
    ranks = (patch.rank for patch in copies if patch.values.get(field) == cut.value)
    return min(ranks, default=cut.rank)


def _opposite(operation: FieldValue) -> FieldValue:
    _, amount = PatchOperation.parse(operation)
    if isinstance(amount, str):
        amount = amount.removeprefix("-") if amount.startswith("-") else f"-{amount}"
    else:
        amount = -amount
    return PatchOperation(OperationKind.ADD, amount).encode()

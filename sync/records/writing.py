"""Turn requests into patches, against an index that is current when they are committed."""

from collections.abc import Callable, Collection, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from sync.errors import JournalError
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.records.changes import NO_OPERATIONS, FieldValues, make_patches, plan_delete, plan_update
from sync.records.index import RecordIndex, RecordRow, Steps
from sync.records.merge import MergedRecord
from sync.records.patch import BY, IMPORT, Patch
from sync.records.totals import only_excludes

BATCH_BYTES_MAX: Final = 16 << 20  # of the records that one batch holds in memory


class ChangeRequest(NamedTuple):
    """An update of one record, or a delete if `values` is None.

    `apply` has the operations, as `checked_operations` returns them. `initial` and `derived`
    are what a typed caller's class adds, and may differ in a retry. `initial` applies only if the
    update creates or replaces the record. `derived` always applies, and overrides `values`.
    `is_repeat` marks an update that is known to have been written, and so changes nothing.
    """

    id: str
    values: FieldValues | None
    version: str | None = None
    force: bool = False
    unchanged: Collection[str] = ()
    cleared: Collection[str] = ()
    apply: FieldValues = NO_OPERATIONS
    replace: bool = False
    initial: FieldValues = MappingProxyType({})
    derived: FieldValues = MappingProxyType({})
    is_repeat: bool = False
    import_mark: str = ""
    by: str | None = None


class PlannedWrite(NamedTuple):
    """The patches for a request. `record` and `row` are the state before them."""

    id: str
    patches: list[Patch]
    record: MergedRecord
    row: RecordRow


def patches_for(
    index: RecordIndex,
    record_id: str,
    record: MergedRecord,
    changes: FieldValues,
    applied: Collection[str] = (),
    *,
    now_ms: int,
    own_log: str = "",
) -> list[Patch]:
    """Return the patches for `changes`. Commit them together with `RecordIndex.note_rank`."""
    floor = max(now_ms, index.row(record_id).floor)
    return make_patches(record_id, record, changes, applied, own_log=own_log, floor=floor)


def plan_writes(
    index: RecordIndex,
    requests: Sequence[ChangeRequest],
    *,
    now_ms: int,
    own_log: str = "",
    check: Callable[[str, MergedRecord], None] = lambda _id, _record: None,
    redaction: Redaction = NO_REDACTION,
) -> Steps[list[PlannedWrite]]:
    """Plan writes of distinct records, all valid at the end of the last step.

    Raises RecordRefused, or whatever `check` raises for a record.
    """
    planned: dict[str, PlannedWrite] = {}
    sizes: dict[str, int] = {}
    pending = requests
    while pending:
        for request in pending:
            record_id, values, version, *_ = request
            yield
            yield from index.refresh([record_id])
            row = index.row(record_id)
            if row.is_oversized and _may_repair(request):
                record = yield from index.merge_oversized(record_id)
            else:
                record = index.merged(record_id)
            if request.is_repeat:
                planned[record_id] = PlannedWrite(record_id, [], record, row)
                continue
            check(record_id, record)
            shown = None if version is None else record
            if values is not None and version is not None and version != record.version:
                shown = yield from index.shown(record_id, version)
                row = index.row(record_id)
                record = index.merged(record_id)
                check(record_id, record)
            changes = _changes(request, record, shown, redaction)
            patches = []
            if changes is not None:
                patches = patches_for(
                    index, record_id, record, changes, request.apply, now_ms=now_ms, own_log=own_log
                )
            if request.by is not None:  # it fits into the space that a patch leaves in its entry
                patches = [patch.noting(BY, request.by) for patch in patches]
            if request.import_mark:
                patches = [patch.noting(IMPORT, request.import_mark) for patch in patches]
            planned[record_id] = PlannedWrite(record_id, patches, record, row)
            sizes[record_id] = record.memory_bytes
            if sum(sizes.values()) > BATCH_BYTES_MAX:
                raise JournalError("the records of the batch are too large", hint="split the batch")
        yield from index.follow()
        pending = [
            request for request in requests if index.row(request.id) != planned[request.id].row
        ]
    for plan in planned.values():
        if plan.patches:
            index.note_rank(plan.id, plan.patches[-1].rank)
    return list(planned.values())


def _may_repair(request: ChangeRequest) -> bool:
    """Return whether an update may shrink a record that its caller cannot read."""
    if request.values is None or request.version is not None:
        return False
    return request.force or (not request.values and only_excludes(request.apply))


def _changes(
    request: ChangeRequest, record: MergedRecord, shown: MergedRecord | None, redaction: Redaction
) -> FieldValues | None:
    if request.values is None:
        return plan_delete(request.id, record, request.version)
    initial = request.initial if request.replace or not record.fields else {}
    return plan_update(
        request.id,
        record,
        shown,
        {**initial, **request.values, **request.derived},
        apply=request.apply,
        replace=request.replace,
        force=request.force,
        unchanged=set(request.unchanged) - initial.keys(),
        cleared={*request.cleared, *initial},
        redaction=redaction,
    )

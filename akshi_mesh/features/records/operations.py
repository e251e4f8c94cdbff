"""Read, watch and write the records of a journal."""

import dataclasses
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.api.operation import OWNER, Caller, Operations
from akshi_mesh.features.journal.operations import PATIENT_S, FileSource, Note
from sandbox.formats.record_updates import UpdateFields

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

UPDATES_MAX: Final = 500  # per batch, which is committed without a pause
PAGE_MAX: Final = 1_000
ERASURES_MAX: Final = 1_000  # IDs per call, which fit in a request at their full length


class FieldInfo(TypedDict):
    """One value of a field, and who signed it. A file's `value` is its description.

    If `is_operation` is present, `value` is an operation on a counter or a set.
    """

    value: Any
    is_file: bool
    author: str
    writer: str
    place: str
    at_ms: int
    is_operation: NotRequired[bool]


class RecordInfo(TypedDict):
    """A record.

    Attributes:
        value: its fields. A file appears as its description.
        conflicts: all values of each field in conflict, the winner first. It may have `_deleted`.
        files: for each field that is a file, the place of its patch. The file's index is 0.
    """

    id: str
    journal: str
    value: dict[str, Any]
    version: str
    conflicts: dict[str, list[FieldInfo]]
    files: dict[str, str]


class FoundRecord(TypedDict):
    """A record, or null if it is missing or deleted. `notes` say why it may be incomplete."""

    record: RecordInfo | None
    notes: list[Note]
    notices: NotRequired[list[Note]]


class RecordPage(TypedDict):
    """A page of records. Only a null `after` marks the last. All pages have the same `position`.

    Attributes:
        keys: for each record, its sort key in hex and a unique form of its ID.
        catch_up: null unless records have changed since `position`. Pass it as `after` to get
            pages with the changed records that now belong on this page or on an earlier one.
        outdated: in such a page, the unique IDs of the changed records, to discard first.
    """

    records: list[RecordInfo]
    after: str | None
    position: str
    notes: list[Note]
    keys: list[tuple[str, str]]
    catch_up: NotRequired[str | None]
    outdated: NotRequired[list[str]]
    notices: NotRequired[list[Note]]


class RecordUpdate(UpdateFields):
    """The arguments of one update in a batch."""

    files: NotRequired[dict[str, FileSource] | None]


class FoundPage(TypedDict):
    """A page of `find`. Only a null `after` marks the last. All pages have the same `position`."""

    records: list[RecordInfo]
    after: str | None
    position: str
    notes: list[Note]
    notices: NotRequired[list[Note]]


class RecordCount(TypedDict):
    """The number of records that match. With `by`, `groups` has each group's values and count.

    Attributes:
        after: with `limit`, the cursor of the next page of groups, or null on the last.
        has_changed: whether the groups of the earlier pages have changed since the previous page.
    """

    count: int
    groups: NotRequired[list[tuple[list[Any], int]]]
    after: NotRequired[str | None]
    has_changed: NotRequired[bool]
    notes: list[Note]
    notices: NotRequired[list[Note]]


class RecordSum(TypedDict):
    """The `sum` of `count` records. It is decimal text if any term is, or else a float if any is.

    With `by`, `groups` has each group's values and total. Its pages are those of `count`.
    """

    count: int
    sum: int | float | str
    groups: NotRequired[list[tuple[list[Any], int | float | str]]]
    after: NotRequired[str | None]
    has_changed: NotRequired[bool]
    notes: list[Note]
    notices: NotRequired[list[Note]]


class RecordTally(TypedDict):
    """The number of a journal's records, and of those that have a conflict."""

    records: int
    conflicts: int


class JournalSummary(TypedDict):
    """What a journal holds. `tally` is null during indexing. `gaps` say what it may lack.

    `is_read_only` means that this node's changes to records are refused, here or by its peers.
    """

    has_records: bool
    tally: RecordTally | None
    gaps: list[Note]
    is_read_only: bool


class FieldUse(TypedDict):
    """About how many records have a value in a field, and how many of those values are text.

    `decimals` counts the texts that spell a number with a fraction.
    """

    name: str
    records: int
    texts: int
    decimals: int


class TablePage(TypedDict):
    """A page of a table, with the cursors of the pages next to it, which are null at the ends."""

    records: list[RecordInfo]
    before: str | None
    after: str | None
    notes: list[Note]


class FieldChange(TypedDict):
    """A field's value before and after an erasure. Null also stands for a missing field."""

    field: str
    before: Any
    after: Any


class ErasureEffect(TypedDict):
    """What an erasure would do to a record. `outcome` completes a sentence about the record."""

    id: str
    outcome: str
    changes: list[FieldChange]


class WriteInfo(TypedDict):
    """The fields and the patches that a call wrote. Both are empty if it changed nothing.

    In a batch, only the first write has `notices`.
    """

    id: str
    journal: str
    version: str
    fields: list[str]
    places: list[str]
    is_repeat: bool
    is_erased: bool
    notes: list[Note]
    notices: NotRequired[list[Note]]


class KeepingPeer(TypedDict):
    """A peer that may still have erased values. `state` is an `ErasureState`, or ``former``."""

    name: str
    state: str
    reason: str


class RecordErasure(TypedDict):
    """How far an erasure has come. `erased` counts this call's patches; `confirmed` has peers."""

    id: str
    journal: str
    field: str | None
    erased: int
    confirmed: list[str]
    keeping: list[KeepingPeer]
    notes: list[Note]


class BatchErasure(TypedDict):
    """How far the erasure of several records has come. A peer in `confirmed` has erased all."""

    ids: list[str]
    journal: str
    erased: int
    confirmed: list[str]
    keeping: list[KeepingPeer]
    notes: list[Note]


class PatchInfo(TypedDict):
    """One signed change of a record. `applied` names the `values` that are operations.

    `by` is the application's user, as the writing node claims.
    """

    place: str
    author: str
    writer: str
    originator_name: str
    at_ms: int
    values: dict[str, Any]
    is_file: bool
    is_delete: bool
    by: NotRequired[str]
    applied: NotRequired[list[str]]


class UndoneInfo(TypedDict):
    """A patch that a ruling has erased, or has undone with its writer's removal.

    Only the owner gets the `values` of an undone patch. An erased one has no `values` and no `by`.
    """

    place: str
    author: str
    writer: str
    at_ms: int
    outcome: Literal["undone", "erased"]
    decider: str
    by: NotRequired[str]
    values: NotRequired[dict[str, Any]]
    applied: NotRequired[list[str]]


class UndoneLine(UndoneInfo):
    """Such a patch, with the ID of its record."""

    id: str


class HistoryPage(TypedDict):
    """A page of patches. Only a null `after` marks the last, which may also list `undone`."""

    patches: list[PatchInfo]
    after: str | None
    notes: list[Note]
    undone: NotRequired[list[UndoneInfo]]
    notices: NotRequired[list[Note]]


class RecordHistory(TypedDict):
    """A record's history, or a part of it that the next item continues."""

    id: str
    history: HistoryPage


class HistoriesPage(TypedDict):
    """A page of histories. Only a null `after` marks the last."""

    histories: list[RecordHistory]
    after: str | None
    notes: list[Note]
    notices: NotRequired[list[Note]]


class RecordChangeInfo(TypedDict):
    """The current state of a record that has changed, or null if it is gone."""

    id: str
    record: RecordInfo | None
    position: str


class JournalSurvey(TypedDict):
    """What an import compares its file with. Only a null `after` marks the last page.

    Attributes:
        fields: on the first page, the types of each field in the 2,000 records that changed last.
        unclean_ids: the IDs that `--clean-ids` would change, and whether the result is an ID too.
        padded_widths: on the first page, the lengths of the IDs that are zero-padded numbers.
    """

    fields: dict[str, list[str]]
    unclean_ids: list[tuple[str, bool]]
    padded_widths: list[int]
    after: str | None


class RecordState(TypedDict):
    """The fields of a record at one version, and which of them are files."""

    value: dict[str, Any]
    files: list[str]


class ImportObstacle(RecordState):
    """A record that a row of an import would update.

    Attributes:
        state: `deleted`, `erased`, `conflict` if a delete is in conflict, or empty.
        totals: the value of each field that has operations.
        contested: the winning value of each other field in conflict, or of all if a delete is.
        base: the record at the caller's version, if that is an earlier one that this node knows.
        imported: what an import last wrote, after that version, in each field that differs now.
        earlier: without a known version, the other values of each field whose value no import
            wrote, or null if there are too many.
    """

    id: str
    state: str
    version: str
    totals: dict[str, Any]
    contested: dict[str, Any]
    base: RecordState | None
    imported: dict[str, Any]
    earlier: dict[str, list[Any] | None]


@dataclass(frozen=True, slots=True)
class ChangeBatch:
    """The next changes, the position after them, any new notes, and all current notices."""

    cursor: str
    changes: list[RecordChangeInfo]
    notes: list[Note]
    notices: Sequence[Note] = ()


# Any call may first have to index all that has arrived, hence the long timeouts.
operations = Operations("records")


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def get(
    records: RecordService,
    caller: Caller,
    journal: str,
    record_id: str,
    *,
    version: str | None = None,
) -> FoundRecord:
    """Return a record, optionally as an earlier `version` showed it."""
    caller.check_journal(journal)
    found = await records.full_disk.read(
        lambda source: source.reader.get(journal, record_id, version)
    )
    found["record"] = records.journals.redaction_for(caller).data(found["record"])
    return found


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def list_(
    records: RecordService,
    caller: Caller,
    journal: str,
    *,
    where: dict[str, Any] | None = None,
    order_by: str = "",
    conflicts: bool = False,
    unsynced: str | None = None,
    after: str | None = None,
    limit: int = PAGE_MAX,
    defaults: dict[str, Any] | None = None,
    nullable: Sequence[str] = (),
) -> RecordPage:
    """Return the records whose fields equal `where`, sorted by ID or by the field `order_by`.

    ``-due`` sorts in descending order. `conflicts` selects the records with a conflict, and
    `unsynced` those with a change of this node that has not reached that peer. The order,
    `defaults` and `nullable` are those of `find`.
    """
    from sync.records.lists import list_query

    caller.check_journal(journal)
    if unsynced is not None:
        caller.check_journal_write(journal)
    query = list_query(
        journal, where or {}, order_by, conflicts=conflicts, defaults=defaults, nullable=nullable
    )
    async with records.journals.turn_of(caller.client):
        if unsynced is not None:
            query = records.lister.only_unsynced(query, unsynced)
        redaction = records.journals.redaction_for(caller)

        async def page(source: RecordService) -> RecordPage:
            return (await source.lister.page(query, redaction, after, limit)).info()

        return await records.full_disk.read(page)


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def find(
    records: RecordService,
    caller: Caller,
    journal: str,
    conditions: Sequence[Any] = (),
    *,
    order_by: str = "",
    limit: int = 50,
    after: str | None = None,
    defaults: dict[str, Any] | None = None,
    nullable: Sequence[str] = (),
) -> FoundPage:
    """Return a page of the records that meet all `conditions`, such as ``["qty", "<", 5]``.

    The operators are ``== < <= > >= in prefix has``. `order_by` is a field, or ``-price`` for
    descending order. `defaults` has the values that stand for missing or null fields. In the fields
    that `nullable` names, null stays null.
    """
    from sync.records.conditions import Query

    caller.check_journal(journal)
    query = Query.of(journal, conditions, order_by=order_by, defaults=defaults, nullable=nullable)
    async with records.journals.turn_of(caller.client):
        redaction = records.journals.redaction_for(caller)

        async def page(source: RecordService) -> FoundPage:
            return (await source.queries.find(query, redaction, limit=limit, after=after)).page

        return await records.full_disk.read(page)


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def count(
    records: RecordService,
    caller: Caller,
    journal: str,
    conditions: Sequence[Any] = (),
    *,
    by: Sequence[str] = (),
    min_count: int = 1,
    limit: int | None = None,
    after: str | None = None,
    defaults: dict[str, Any] | None = None,
    nullable: Sequence[str] = (),
) -> RecordCount:
    """Count the records that meet all `conditions`, which are those of `find`.

    `by` names up to three fields, to count each combination of their values as well.
    `min_count` leaves out the groups with fewer records. With `limit`, the groups come in pages.
    """
    from sync.records.conditions import Query
    from sync.records.group_pages import GroupPaging

    caller.check_journal(journal)
    paging = GroupPaging(min_count, limit, after)
    query = Query.of(journal, conditions, defaults=defaults, nullable=nullable)
    async with records.journals.turn_of(caller.client):
        redaction = records.journals.redaction_for(caller)
        return await records.full_disk.read(
            lambda source: source.queries.count(query, redaction, by=by, paging=paging)
        )


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def sum_(
    records: RecordService,
    caller: Caller,
    journal: str,
    field: str,
    conditions: Sequence[Any] = (),
    *,
    by: Sequence[str] = (),
    min_count: int = 1,
    limit: int | None = None,
    after: str | None = None,
    defaults: dict[str, Any] | None = None,
    nullable: Sequence[str] = (),
) -> RecordSum:
    """Add up `field` exactly, over the records that meet all `conditions` of `find`.

    `by` names up to three fields, to add up each combination of their values as well.
    `min_count` leaves out the groups with fewer records. With `limit`, the groups come in pages.
    """
    from sync.records.conditions import Query
    from sync.records.group_pages import GroupPaging

    caller.check_journal(journal)
    paging = GroupPaging(min_count, limit, after)
    query = Query.of(journal, conditions, defaults=defaults, nullable=nullable)
    async with records.journals.turn_of(caller.client):
        redaction = records.journals.redaction_for(caller)
        return await records.full_disk.read(
            lambda source: source.queries.sum(query, field, redaction, by=by, paging=paging)
        )


@operations.reads(timeout_s=PATIENT_S)
async def summary(records: RecordService, journal: str, *, wait_s: float = 1.0) -> JournalSummary:
    """Count a journal's records and conflicts, after indexing for at most `wait_s`."""
    if not wait_s >= 0:
        raise BadRequest("wait_s: expected 0 or more seconds")
    return await records.summaries.summary(journal, wait_s)


@operations.reads(timeout_s=PATIENT_S)
async def field_uses(records: RecordService, journal: str) -> list[FieldUse]:
    """Return up to 500 fields of a journal's records, the most used first."""
    return await records.summaries.field_uses(journal)


@operations.reads(timeout_s=PATIENT_S)
async def browse(
    records: RecordService,
    journal: str,
    field: str = "",
    text: str = "",
    *,
    order_by: str = "",
    conflicts: bool = False,
    after: str | None = None,
    before: str | None = None,
    limit: int = PAGE_MAX,
) -> TablePage:
    """Return a page of the records whose `field` shows `text`, as the dashboard searches.

    Without `text`, all records match. Without `field`, `text` is a whole ID.
    """
    from akshi_mesh.features.records.browsing import search_query, table_page

    if text and not field:
        found = await get.function(records, OWNER, journal, text)
        shown = [found["record"]] if found["record"] else []
        return TablePage(records=shown, before=None, after=None, notes=notes_to_show(found))

    async def read(source: RecordService) -> TablePage:
        query = await search_query(source, journal, field, text, order_by=order_by)
        query = dataclasses.replace(query, conflicts=conflicts)
        return await table_page(source, query, after=after, before=before, limit=limit)

    return await records.full_disk.read(read)


@operations.reads(timeout_s=PATIENT_S)
async def count_browsed(records: RecordService, journal: str, field: str, text: str) -> RecordCount:
    """Count the records that `browse` finds in a field."""
    from akshi_mesh.features.records.browsing import search_query

    async def read(source: RecordService) -> RecordCount:
        query = await search_query(source, journal, field, text)
        return await source.queries.count(query, records.journals.redaction_for(OWNER))

    return await records.full_disk.read(read)


@operations.reads(timeout_s=PATIENT_S)
async def erasure_effects(
    records: RecordService, journal: str, places: Sequence[str]
) -> list[ErasureEffect]:
    """Show what erasing the entries at up to 256 places would do to their records on this node."""
    from akshi_mesh.features.records.erasure_effects import effects_of

    return await effects_of(records, journal, places)


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def history(
    records: RecordService,
    caller: Caller,
    journal: str,
    record_id: str,
    *,
    after: str | None = None,
) -> HistoryPage:
    """Return a record's patches in the order of their arrival."""
    from akshi_mesh.features.records.histories import add_undone, redacted_history

    caller.check_journal(journal)
    page = await records.full_disk.read(
        lambda source: source.reader.history(journal, record_id, after or "0")
    )
    add_undone(records.journals.reader(), caller, journal, record_id, page)
    return redacted_history(records.journals.redaction_for(caller), page)


@operations.reads(timeout_s=PATIENT_S)
async def survey(records: RecordService, journal: str, *, after: str = "") -> JournalSurvey:
    """Return a journal's fields and its irregular IDs, for an import."""
    from akshi_mesh.features.records.survey import survey_page

    return await survey_page(records, journal, after)


@operations.reads(timeout_s=PATIENT_S)
async def obstacles(
    records: RecordService,
    journal: str,
    record_ids: Sequence[str],
    *,
    versions: dict[str, str] | None = None,
    with_imports: bool = False,
) -> list[ImportObstacle]:
    """Return those of up to 1,000 records that exist or were deleted, for an import.

    The list ends early at about 1 MiB, so ask again for the IDs after its last. `versions` has the
    version that a file shows, by ID. Only `with_imports` fills `imported` and `earlier`.
    """
    from akshi_mesh.features.records.survey import find_obstacles

    versions = versions or {}
    return await find_obstacles(records, journal, record_ids, versions, with_imports=with_imports)


# It is only for the owner, because the order of the stored IDs could reveal a secret.
@operations.reads(offline=True, timeout_s=PATIENT_S)
async def histories(
    records: RecordService, caller: Caller, journal: str, *, after: str | None = None
) -> HistoriesPage:
    """Return the histories of all records, including deleted ones, in the order of their IDs."""
    from akshi_mesh.features.records.histories import histories_page

    caller.check_journal(journal)
    return await histories_page(records, caller, journal, after)


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def undone(
    records: RecordService, journal: str, *, after: str | None = None
) -> list[UndoneLine]:
    """Return the undone and erased patches after the `place` of one. An empty page is the last."""
    from akshi_mesh.features.records.undone import undone_lines

    return await records.journals.ask(lambda reader: undone_lines(reader, journal, after))


@operations.streams(for_clients=True)
async def watch(
    records: RecordService, caller: Caller, journal: str, *, after: str = "", wait: bool = True
) -> AsyncIterator[ChangeBatch]:
    """Stream the records that change after a position. Without one, start with every record.

    With ``now`` as the position, the first batch is empty, and its cursor is the present position.
    A change of the journal's notices also yields a batch.
    """
    caller.check_journal(journal)
    return records.reader.watch(caller, journal, after, wait=wait)


@operations.changes(for_clients=True, timeout_s=PATIENT_S)
async def update(
    records: RecordService,
    caller: Caller,
    journal: str,
    record_id: str,
    fields: dict[str, Any],
    *,
    files: dict[str, FileSource] | None = None,
    version: str | None = None,
    force: bool = False,
    unchanged: Sequence[str] = (),
    cleared: Sequence[str] = (),
    apply: dict[str, Any] | None = None,
    replace: bool = False,
    initial: dict[str, Any] | None = None,
    derived: dict[str, Any] | None = None,
    by: str | None = None,
    idempotency_key: str | None = None,
) -> WriteInfo:
    """Create a record, or write the fields that differ from what `version` showed.

    `force` writes every given field. `unchanged` names fields that count as equal, and `cleared`
    those whose null is written even if the field is missing. `apply` changes counters and sets, as
    in ``{"qty": {"add": -2}, "tags": {"members": {"new": false}}}``. `replace` clears every other
    field, and restores a deleted record. `initial` has further fields that are written only if the
    record is new or replaced, and `derived` has fields that add to or override `fields`. A repeat
    with the same `idempotency_key` may differ in those two. `by` names the application's user in
    the history. By default, it is the token's name.
    """
    caller.check_journal_write(journal)
    given = RecordUpdate(
        id=record_id,
        fields=fields,
        files=files,
        version=version,
        force=force,
        unchanged=list(unchanged),
        cleared=list(cleared),
        apply=apply or {},
        replace=replace,
        initial=initial or {},
        derived=derived or {},
        by=by,
    )
    (write,) = await records.writer.update(caller, journal, [given], idempotency_key)
    return write


@operations.changes(for_clients=True, timeout_s=PATIENT_S)
async def update_many(
    records: RecordService,
    caller: Caller,
    journal: str,
    updates: Sequence[RecordUpdate],
    *,
    idempotency_key: str | None = None,
    is_import: bool = False,
    is_export: bool = False,
) -> list[WriteInfo]:
    """Update up to 500 records in one transaction: either all are written, or none.

    `is_import` marks the patches, so that a later import can tell them from edits. With
    `is_export`, the imported file is an edited export, so other files treat them as edits too.
    """
    from sync.records.patch import OF_EXPORT, OF_FILE

    caller.check_journal_write(journal)
    mark = (OF_EXPORT if is_export else OF_FILE) if is_import else ""
    return await records.writer.update(caller, journal, updates, idempotency_key, import_mark=mark)


@operations.changes(for_clients=True, timeout_s=PATIENT_S)
async def delete(
    records: RecordService,
    caller: Caller,
    journal: str,
    record_id: str,
    *,
    version: str | None = None,
    by: str | None = None,
    idempotency_key: str | None = None,
) -> WriteInfo:
    """Delete a record, unless it has changed since `version`. Its history stays."""
    caller.check_journal_write(journal)
    return await records.writer.delete(caller, journal, record_id, version, idempotency_key, by=by)


@operations.changes(timeout_s=PATIENT_S)
async def resolve(
    records: RecordService, journal: str, record_id: str, field: str, choice: int, *, version: str
) -> WriteInfo:
    """End the conflict in `field` with the write that `version` lists at the index `choice`."""
    from akshi_mesh.features.records.resolving import write_choice

    return await write_choice(records, journal, record_id, field, choice, version=version)


@operations.reads(for_clients=True)
async def wait_synced(
    records: RecordService,
    caller: Caller,
    journal: str,
    record_id: str,
    peer: str,
    *,
    wait_s: float = 0.0,
    files: bool = True,
) -> bool:
    """Return whether all of this node's patches of a record reach `peer` within `wait_s`."""
    caller.check_journal_write(journal)
    places = await records.own_places(journal, record_id)
    places += records.journals.delivery.erased_patches(journal, record_id, peer)
    return await records.journals.delivery.wait(journal, places, peer, wait_s=wait_s, files=files)


@operations.changes(timeout_s=PATIENT_S)
async def erase(
    records: RecordService, journal: str, record_id: str, *, field: str | None = None
) -> RecordErasure:
    """Permanently erase a record, whose ID cannot be used again, or only the files of `field`."""
    from akshi_mesh.features.records.erasing import RecordEraser

    report = await RecordEraser(records, journal, [record_id], field).erase()
    return {
        "id": record_id,
        "journal": journal,
        "field": field,
        "erased": report["erased"],
        "confirmed": report["confirmed"],
        "keeping": report["keeping"],
        "notes": report["notes"],
    }


@operations.changes(timeout_s=PATIENT_S)
async def erase_many(
    records: RecordService, journal: str, record_ids: Sequence[str]
) -> BatchErasure:
    """Permanently erase up to 1,000 records, and then wait once for the peers to confirm."""
    from akshi_mesh.features.records.erasing import RecordEraser

    return await RecordEraser(records, journal, record_ids).erase()

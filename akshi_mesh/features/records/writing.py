"""Update and delete records for the callers of the API.

A write has two phases. Planning (`sync/records/writing.py`) compares the request with the merged
record, and may yield to the event loop, because merging can take long. Committing then signs the
patches of all records in the batch in one transaction.

A call with the same idempotency key can commit during any of those waits. `_write_once` therefore
looks the key up three times: before planning, after a refusal, which that other call may have
caused, and just before the commit. The result of a repeat is rebuilt from the journal (`_repeats`),
because the stored key must not hold field names that an erasure would miss. A key that a restore
has lost is found by the marks in its patches (`key_marks.py`).
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, get_type_hints

import trio

from akshi_mesh.api.encoding import decode
from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.features.journal.idempotency import hash_key
from akshi_mesh.features.journal.record_use import has_used_records
from akshi_mesh.features.journal.writes import NewEntry, Written
from akshi_mesh.features.records.attaching import PatchFiles
from akshi_mesh.features.records.key_marks import KeyMarks
from akshi_mesh.features.records.notes import write_notes
from akshi_mesh.features.records.operations import UPDATES_MAX, RecordUpdate, WriteInfo
from sync.errors import RecordRefused, StorageUnavailable
from sync.journal.content import PATCH_MARK
from sync.journal.entry import EntryPlace
from sync.records.changes import FieldValues, check_by, check_id
from sync.records.index import Steps
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.updates import change_request
from sync.records.writing import ChangeRequest, PlannedWrite, patches_for, plan_writes

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

KEEPER_S: Final = (
    1.0  # a write waits this long for a fleet's keeper, then counts as an offline edit
)
# The API server does not look inside a `RecordUpdate`.
_KINDS: Final[Mapping[str, Any]] = get_type_hints(RecordUpdate)


@dataclass(eq=False, repr=False)
class RecordWrites:
    """Commits patches through the journals' write path. The node must be running."""

    records: RecordService

    def __post_init__(self) -> None:
        self._writes = self.records.journals.writes

    async def update(
        self,
        caller: Caller,
        journal: str,
        updates: Sequence[RecordUpdate],
        key: str | None,
        *,
        import_mark: str = "",
    ) -> list[WriteInfo]:
        if len(updates) > UPDATES_MAX:
            raise BadRequest(
                f"the batch has {len(updates):,} updates; at most {UPDATES_MAX} are allowed"
            )
        requests: dict[str, ChangeRequest] = {}
        files = PatchFiles(self.records, caller, journal)
        for update in updates:
            request = files.add(_request(update), update.get("files") or {})
            if import_mark:
                request = request._replace(import_mark=import_mark)
            if requests.setdefault(request.id, request) is not request:
                raise BadRequest(f"the batch updates record {request.id!r} twice; combine them")
        writes = await self._write(caller, journal, list(requests.values()), key, files)
        files.discard_unused()
        return writes

    async def delete(
        self,
        caller: Caller,
        journal: str,
        record_id: str,
        version: str | None,
        key: str | None,
        *,
        by: str | None = None,
    ) -> WriteInfo:
        request = ChangeRequest(check_id(record_id), None, version, by=check_by(by))
        files = PatchFiles(self.records, caller, journal)
        (write,) = await self._write(caller, journal, [request], key, files)
        return write

    def commit_values(
        self, journal: str, record_id: str, merged: MergedRecord, values: FieldValues
    ) -> None:
        index = self.records.index(journal)
        now_ms = self.records.journals.clock().wall_ms
        patches = patches_for(index, record_id, merged, values, now_ms=now_ms)
        with index.database.transaction():
            self.records.note_rank(journal, record_id, patches[-1].rank)
        entries = [NewEntry(record_id, str(patch), PATCH_MARK) for patch in patches]
        self._writes.commit(OWNER, journal, entries, even_as_reader=True)

    async def _write(
        self,
        caller: Caller,
        journal: str,
        requests: Sequence[ChangeRequest],
        key: str | None,
        files: PatchFiles,
    ) -> list[WriteInfo]:
        requests = [request._replace(by=request.by or caller.client) for request in requests]
        with self.records.journals.noticing_write(caller, journal) as notices:
            writes = await self._write_once(caller, journal, requests, key, files)
        return [with_notices(first, notices) for first in writes[:1]] + writes[1:]

    async def _write_once(
        self,
        caller: Caller,
        journal: str,
        requests: Sequence[ChangeRequest],
        key: str | None,
        files: PatchFiles,
    ) -> list[WriteInfo]:
        content = list(map(_identity, requests))
        ids = [request.id for request in requests]
        marks = None
        if key is not None:
            hashed_key = hash_key(caller.client or "", journal, key)
            marks = KeyMarks(self._writes.mac, hashed_key, dict(zip(ids, content, strict=True)))

        def repeated() -> Written | None:
            stored = self._writes.repeated(caller, journal, key, content)
            if stored or marks is None:
                return stored
            return marks.earlier_write(self._writes.returned(marks.key_mac))

        # A fleet's member has the other members' patches only while it reads the journal.
        notes = []
        with trio.move_on_after(KEEPER_S):
            notes = await self.records.journals.fetch_from_keepers(journal)
        planned: list[PlannedWrite] = []
        if (written := repeated()) is None:
            try:
                planned = await self._plan(caller, journal, requests)
                while await files.copy_written_back(planned):
                    planned = await self._plan(caller, journal, requests)
            except RecordRefused:
                if repeated() is None:  # or else a concurrent call made the same write
                    raise
            written = repeated() or self._commit(
                caller, journal, planned, key, content, files=files, marks=marks
            )
        if written.is_repeat:
            writes = await self.records.drive(journal, self._repeats(journal, ids, written))
        else:
            writes = _results(journal, planned, written)
        # The next call indexes a single write within its own transaction, which costs less.
        if len(ids) > 1 or not has_used_records(self.records.journals.database, journal):
            with suppress(StorageUnavailable):  # the write stands
                await self.records.drive(journal, self.records.index(journal).refresh(ids))
        notes += write_notes(self.records, journal)
        return [{**write, "notes": notes} for write in writes]

    async def _plan(
        self, caller: Caller, journal: str, requests: Sequence[ChangeRequest]
    ) -> list[PlannedWrite]:
        mesh = self.records.journals.mesh
        assert mesh is not None, "the node runs"
        store = mesh.journals.store
        log = store.own_log(journal, mesh.me, store.arrivals.run)
        steps = plan_writes(
            self.records.index(journal),
            requests,
            now_ms=self.records.journals.clock().wall_ms,
            own_log=log.id.hex() if log else "",
            check=partial(self.records.check_writable, journal),
            redaction=self.records.journals.redaction_for(caller),
        )
        return await self.records.drive(journal, steps)

    def _commit(
        self,
        caller: Caller,
        journal: str,
        planned: Sequence[PlannedWrite],
        key: str | None,
        content: object,
        *,
        files: PatchFiles,
        marks: KeyMarks | None,
    ) -> Written:
        patches = [(plan.id, patch) for plan in planned for patch in plan.patches]
        entries = []
        for record_id, patch in patches:
            text = str(marks.marked(record_id, patch, len(patches)) if marks else patch)
            entries.append(NewEntry(record_id, text, PATCH_MARK, files.nonce_of(record_id, patch)))
        if key is None:
            return self._writes.commit(caller, journal, entries)
        unwritten = (plan.record for plan in planned if not plan.patches)
        places = {write.place for record in unwritten for write in record.winners().values()}
        return self._writes.commit(
            caller,
            journal,
            entries,
            key=key,
            request=content,
            result=[(len(plan.patches), plan.record.version) for plan in planned],
            anchors=list(map(EntryPlace.parse, sorted(places))),
        )

    def _repeats(
        self, journal: str, ids: Sequence[str], written: Written
    ) -> Steps[list[WriteInfo]]:
        """Reconstruct the results of an earlier call, whose key must not store field names."""
        if written.is_erased:
            return [_info(journal, record_id, MergedRecord(), [], written) for record_id in ids]
        index = self.records.index(journal)
        yield from index.follow()
        all_places = map(str, written.places)
        writes = []
        for record_id, (count, version) in zip(ids, written.result, strict=True):
            places = list(islice(all_places, count))
            record = MergedRecord()
            if places:
                record = yield from index.after_patch(record_id, places[-1])
            writes.append(_info(journal, record_id, record, places, written))
            writes[-1]["version"] = record.version or version
            yield
        return writes


def _request(update: Mapping[str, Any]) -> ChangeRequest:
    for name, value in {"id": None, "fields": None, **update}.items():
        if name not in _KINDS:
            raise BadRequest(f"an update has the unknown key {name[:80]!r}")
        try:
            decode(value, _KINDS[name])
        except ValueError as malformed:
            raise BadRequest(f"{name!r} of an update {malformed}") from malformed
    return change_request(update)


def _identity(request: ChangeRequest) -> tuple[object, ...]:
    """Return what a repeat with the same idempotency key must match.

    Release 0.10 stored hashes of the first four items, and its callers may retry after an upgrade.
    """
    released = (request.id, request.values, request.version, request.force)
    if request.apply or request.replace:
        return (*released, dict(request.apply), request.replace)
    return released


def _results(journal: str, planned: Sequence[PlannedWrite], written: Written) -> list[WriteInfo]:
    all_places = iter(written.places)
    writes = []
    for plan in planned:
        places = list(islice(all_places, len(plan.patches)))
        placed = [
            PlacedPatch(place.log.hex(), place.seq, patch)
            for place, patch in zip(places, plan.patches, strict=True)
        ]
        if len(placed) == 1 and not plan.record.fields and not placed[0].patch.applied:
            # A new record has nothing to merge with.
            info = _info(journal, plan.id, plan.record, [str(places[0])], written)
            info["version"] = placed[0].version
            info["fields"] = sorted(placed[0].patch.values)
            writes.append(info)
            continue
        for patch in placed:
            plan.record.add(patch)
        writes.append(_info(journal, plan.id, plan.record, list(map(str, places)), written))
    return writes


def _info(
    journal: str, record_id: str, record: MergedRecord, places: list[str], written: Written
) -> WriteInfo:
    return {
        "id": record_id,
        "journal": journal,
        "version": record.version,
        "fields": [name for name, write in record.winners().items() if write.place in places],
        "places": places,
        "is_repeat": written.is_repeat,
        "is_erased": written.is_erased,
        "notes": [],
    }

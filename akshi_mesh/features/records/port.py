"""Serve agents' calls for records and files. Their writes are staged until their task succeeds."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, cast

import trio

from akshi_mesh.api.errors import Damaged, Denied, Unavailable
from akshi_mesh.api.notices import NOTICES, notes_to_show
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.files.errors import FileHasSecret, FilesFull
from akshi_mesh.features.files.task_files import TaskFiles
from akshi_mesh.features.records.listing import ListedRecord
from akshi_mesh.features.records.notes import write_notes
from akshi_mesh.features.records.staged_index import PAGE_MAX, StagedIndex
from akshi_mesh.features.records.task_queries import TaskQuery
from akshi_mesh.features.records.task_reads import TaskReads
from akshi_mesh.features.records.undone import undone_page
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities import records as calls
from sandbox.capabilities.base import CallContext
from sandbox.capabilities.records import Json
from sandbox.errors import FaultCode, PortRefused
from sync.errors import JournalError, RecordRefused
from sync.journal.content import FILES_MARK, PATCH_MARK, text_with_files
from sync.journal.redaction import Redaction
from sync.journal.writer import NewEntry
from sync.records.batch_marks import with_batch
from sync.records.changes import check_id
from sync.records.index import Steps
from sync.records.lists import list_query, listed_place
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import DELETE
from sync.records.shown import shown_id
from sync.records.sources import current_sources
from sync.records.staged import (
    STAGED,
    conflict_info,
    files_written_back,
    patch_info,
    write_info,
    write_request,
)
from sync.records.writing import ChangeRequest, PlannedWrite, plan_writes

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

PAGE_BYTES_MAX: Final = 128 << 10  # plus one record


class RecordAdapter:
    """Implements the sandbox's `RecordPort`."""

    def __init__(
        self, node: NodeContext, records: RecordService, reads: TaskReads, nursery: trio.Nursery
    ) -> None:
        self._node = node
        self._records = records
        self._reads = reads
        self.files = TaskFiles(records.files, nursery)

    async def read(self, context: CallContext, call: calls.RecordRead) -> Json:
        with _as_faults():
            if isinstance(call, calls.OpenEntryFile):
                file = await self.files.describe_held(context, call.journal, **call.options)
                self._reads.note(context.task.id, [call.options["place"]])
                return self._redacted(asdict(file))
            index = StagedIndex(self._node, context, call.journal)
            await index.wait_sealed()
            try:
                if isinstance(call, calls.ListRecords):
                    return await self._list(context, index, call)
                if isinstance(call, calls.QueryRecords):
                    return await TaskQuery(self._records, self._reads, context, index).answer(call)
                if isinstance(call, calls.ListPatches):
                    return self._redacted(await self._history(context, index, call.options))
                return self._redacted(await self._get(context, index, call.options))
            except RecordRefused as refusal:
                return conflict_info(refusal)

    def _redaction(self) -> Redaction:
        return self._records.journals.redaction_for_others()

    def _redacted(self, result: Json) -> Json:
        return cast("Json", self._redaction().data(result))

    async def _get(self, context: CallContext, index: StagedIndex, options: Json) -> Json:
        record_id = check_id(options["id"])
        found = await self._records.reader.get(index.journal, record_id, None)
        self._reads.warn(context, notes_to_show(found))
        if index.staged(record_id):
            await self._records.drive(index.journal, index.refresh([record_id]))
        index.check_free(record_id)
        record = index.merged(record_id)
        if options["version"] is not None:
            record = await self._records.drive(
                index.journal, index.shown(record_id, options["version"])
            )
        if not record.is_visible:
            return {"record": None}
        self._reads.note_record(context.task.id, index, record_id, record)
        return {"record": self._records.info(index.journal, record_id, record)}

    async def _history(self, context: CallContext, index: StagedIndex, options: Json) -> Json:
        if options["undone"]:
            return self._undone(context, index.journal, options)
        page = await self._records.reader.history(
            index.journal, options["id"], options["after"] or "0"
        )
        self._reads.warn(context, notes_to_show(page))
        self._reads.note(context.task.id, [patch["place"] for patch in page["patches"]])
        staged = [] if page["after"] else index.staged(options["id"])
        return {"patches": [*page["patches"], *map(patch_info, staged)], "after": page["after"]}

    def _undone(self, context: CallContext, journal: str, options: Json) -> Json:
        reader = self._records.journals.reader()
        lines, after = undone_page(reader, journal, check_id(options["id"]), options["after"])
        if any("by" in line for line in lines):
            # An erasure removes `by`, but the place of a cut patch counts as erased already.
            self._reads.note_journal(context.task.id, journal)
        return {"patches": lines, "after": after}

    async def _list(
        self, context: CallContext, index: StagedIndex, call: calls.ListRecords
    ) -> Json:
        """Return a page of the records that the task has changed, or after them, of the others."""
        lister = self._records.lister
        query = list_query(index.journal, **call.query)
        redaction = self._redaction()
        after = call.options["after"] or ":"  # a colon precedes the last ID of a staged page
        ids = index.staged_ids(after[1:]) if after.startswith(":") else []
        is_staged = bool(ids)
        result: Json = {"records": [], "after": None, "is_staged": is_staged, "ids": []}
        listed: dict[str, ListedRecord] = {}
        if not is_staged:
            cursor = None if after.startswith(":") else after
            page = await lister.page(query, redaction, cursor, PAGE_MAX)
            self._reads.warn(context, notes_to_show({"notes": page.notes, NOTICES: page.notices}))
            changed = index.staged_among([*(found.id for found in page.records), *page.outdated])
            listed = {found.id: found for found in page.records if found.id not in changed}
            ids = list(listed)
            outdated = [key_id for name, key_id in page.outdated.items() if name not in changed]
            result |= {"after": page.after, "catch_up": page.catch_up, "outdated": outdated}

        def steps() -> Steps[Json]:
            yield from index.follow()
            noted = self._note_unchanged(context, index, listed)
            size_bytes = 0
            for record_id in ids:
                if record_id in noted:
                    _, place, info = listed[record_id]
                    result["records"].append((place.key.hex(), info))
                    result["ids"].append(place.id)
                    continue
                yield
                yield from index.refresh([record_id])
                record = index.merged(record_id)
                info = redaction.data(self._records.info(index.journal, record_id, record))
                key_id = shown_id(redaction, record_id, index.row(record_id).number)
                if record.is_visible and (key := listed_place(query, info, key_id)):
                    self._reads.note_record(context.task.id, index, record_id, record)
                    result["records"].append((key.key.hex(), info))
                    result["ids"].append(key_id)
                size_bytes += record.size_bytes
                if is_staged:
                    result["after"] = f":{record_id}"
                    if size_bytes > PAGE_BYTES_MAX:
                        break
            return result

        return await self._records.drive(index.journal, steps())

    def _note_unchanged(
        self, context: CallContext, index: StagedIndex, listed: Mapping[str, ListedRecord]
    ) -> Collection[str]:
        """Note the reads of the records that still have their listed version, and return the IDs.

        Other tasks can run after a page was read, so its records may have changed. The caller must
        read again each record whose ID is not returned.
        """
        unchanged = {
            record_id: sources
            for record_id, sources in current_sources(index, list(listed)).items()
            if sources.version == listed[record_id].info["version"]
        }
        if unchanged:
            self._reads.note_records(context.task.id, index, unchanged)
        return unchanged.keys()

    async def plan(self, context: CallContext, call: calls.PlannedCall) -> None:
        with _as_faults():
            if isinstance(call, calls.UpdateRecords):
                await self._plan_updates(context, call)
                return
            tag, text, sources = (call.options[key] for key in ("tag", "text", "files"))
            files = [self.files.describe(context, call.journal, source) for source in sources]
            entry = NewEntry(tag, text_with_files(text, files), FILES_MARK)
            uploads = [source["upload"] for source in sources]
            call.plan.shown = (tag, text, json.dumps(list(map(asdict, files)), ensure_ascii=False))
            call.plan.stage = lambda: {"id": self._stage(context, call.journal, 0, entry, uploads)}

    async def _plan_updates(self, context: CallContext, call: calls.UpdateRecords) -> None:
        journal = call.journal
        index = StagedIndex(self._node, context, journal)
        updates = call.options["updates"]
        describe = partial(self.files.describe, context, journal)
        requests = [write_request(update, describe) for update in updates]
        call.plan.shown = (
            json.dumps(dict(map(_shown, requests, updates, strict=False)), ensure_ascii=False),
        )
        if any(request.apply for request in requests) and self._has_added(context, journal):
            requests = [request._replace(is_repeat=bool(request.apply)) for request in requests]
        uploads = {
            update["id"]: {name: source["upload"] for name, source in update["files"].items()}
            for update in updates
        }

        def check(record_id: str, record: MergedRecord) -> None:
            index.check_free(record_id)
            self._records.check_writable(journal, record_id, record)
            self._reads.note(context.task.id, record.places())

        await index.wait_sealed()
        notes = await self._records.journals.fetch_from_keepers(journal)
        self._reads.warn(context, notes + write_notes(self._records, journal))
        is_current = False
        while not is_current:
            steps = plan_writes(
                index,
                requests,
                now_ms=context.wall_ms(),
                own_log=STAGED,
                check=check,
                redaction=self._redaction(),
            )
            try:
                planned = await self._records.drive(journal, steps)
            except RecordRefused as refusal:
                call.plan.stage = partial(conflict_info, refusal)
                return
            is_current = True
            for write in planned:
                for name, place in files_written_back(write, uploads[write.id]).items():
                    uploads[write.id][name] = await self.files.copy(context, journal, place)
                    is_current = False
        call.plan.stage = partial(self._stage_updates, context, index, planned, uploads)

    def _has_added(self, context: CallContext, journal: str) -> bool:
        """Return whether `journal` has the additions for a task's entries from before a restore."""
        consumers = self._node.mesh.journals.consumers
        consumer = consumers.of_task(context.task.id)
        if consumer is None:
            return False
        if consumer.is_restored:  # the owner has resumed a task from the backup
            raise Unavailable(
                "the node does not know yet whether this addition was made before its restore",
                hint=f"akshi-node schedule run {consumer.schedule}",
            )
        return journal in consumers.added.journals(consumer.name, consumer.batch)

    def _stage_updates(
        self,
        context: CallContext,
        index: StagedIndex,
        planned: Sequence[PlannedWrite],
        uploads: Json,
    ) -> Json:
        parts = count()
        consumer = self._node.mesh.journals.consumers.of_task(context.task.id)
        for write in planned:
            for patch in write.patches:
                names_batch = consumer and patch.applied and not index.has_named_batch()
                text = str(with_batch(patch, consumer.batch) if consumer and names_batch else patch)
                files = [
                    uploads[write.id][name] for name, value in patch.values.items() if value.is_file
                ]
                entry = NewEntry(write.id, text, PATCH_MARK)
                entry_id = self._stage(context, index.journal, next(parts), entry, files)
                write.record.add(PlacedPatch(STAGED, int(entry_id, 16), patch))
                self._records.note_rank(index.journal, write.id, patch.rank)
        return {"writes": [write_info(index.journal, write) for write in planned]}

    def _stage(
        self, context: CallContext, journal: str, part: int, entry: NewEntry, uploads: Sequence[str]
    ) -> str:
        self._records.journals.check_write(journal, is_patch=entry.mark.endswith(PATCH_MARK))
        entry_id = self._node.mesh.journals.stage(
            journal,
            self._node.agent_keys[context.task.agent].public_key,
            task_id=context.task.id,
            number=context.number,
            part=part,
            tag=entry.tag,
            text=entry.text,
            originator=context.task.originator + entry.mark,
            now=self._records.journals.clock(),
        )
        if uploads:
            self.files.attach(context, uploads, bytes.fromhex(entry_id))
        return entry_id

    def stage(self, call: calls.PlannedCall) -> Json:
        with _as_faults():
            return call.plan.stage()

    async def read_piece(self, context: CallContext, call: calls.ReadFilePiece) -> bytes:
        with _as_faults():
            return await self.files.read(context, call)

    async def write_piece(
        self, context: CallContext, call: calls.WriteFilePiece, upload: str
    ) -> None:
        with _as_faults():
            self._reads.note(context.task.id, ())
            await self.files.write(context, call, upload)


def _shown(request: ChangeRequest, update: Json) -> tuple[str, object]:
    """Describe an update for an approval."""
    values = DELETE if request.values is None else request.values
    fields = {name: json.loads(value.text) for name, value in values.items()}
    # Replay disregards `initial` and `derived`, so only this text binds an approval to them.
    keys = ("apply", "force", "replace", "initial", "derived", "by")
    options = {f"_{key}": update[key] for key in keys if update[key]}
    return request.id, fields | options


@contextmanager
def _as_faults() -> Iterator[None]:
    """Convert errors. A consumer waits after `unavailable`, and blames its entry for `invalid`."""
    try:
        with refuse_without_storage():
            yield
    except (OperatorError, JournalError) as error:
        code = FaultCode.INVALID
        if isinstance(error, Unavailable | FilesFull | Damaged):
            code = FaultCode.UNAVAILABLE
        elif isinstance(error, Denied) and not isinstance(error, FileHasSecret):
            code = FaultCode.NOT_ALLOWED
        raise PortRefused(code, f"{error}; {error.hint}" if error.hint else str(error)) from error

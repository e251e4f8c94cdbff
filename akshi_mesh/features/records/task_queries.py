"""Serve an agent's `find`, `count` and `sum`, which include its task's staged records."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.records.staged_index import PAGE_MAX, StagedIndex
from akshi_mesh.features.records.task_reads import TaskReads
from sandbox.capabilities import records as calls
from sandbox.capabilities.base import CallContext
from sandbox.capabilities.records import Json
from sync.errors import JournalError
from sync.records.conditions import Query
from sync.records.group_pages import GroupPaging
from sync.records.index import Steps
from sync.records.writing import BATCH_BYTES_MAX

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService


@dataclass(eq=False, repr=False)
class TaskQuery:
    """One call. No checkpoint lies between the end of its query and the noting of its reads."""

    records: RecordService
    reads: TaskReads
    context: CallContext
    index: StagedIndex

    async def answer(self, call: calls.QueryRecords) -> Json:
        query = Query.of(call.journal, **call.query)
        overlay = await self.records.drive(call.journal, self._staged_infos())
        if not isinstance(call, calls.CountRecords):
            return await self._find(query, overlay, call.options)
        queries = self.records.queries
        redaction = self.records.journals.redaction_for_others()
        by = call.options["by"]
        paging = GroupPaging(**call.paging)
        total: Mapping[str, Any]
        if isinstance(call, calls.SumRecords):
            total = await queries.sum(
                query, call.options["field"], redaction, by=by, paging=paging, overlay=overlay
            )
        else:
            total = await queries.count(query, redaction, by=by, paging=paging, overlay=overlay)
        self.reads.note_journal(self.context.task.id, call.journal)
        self.reads.warn(self.context, notes_to_show(total))
        answer = {key: value for key, value in total.items() if key in ("count", "sum", "groups")}
        # A replay recomputes a long result and compares it with the first run's. Omit the paging
        # keys if they are empty, so that a result of one page is the same as without paging.
        answer |= {key: total[key] for key in ("after", "has_changed") if total.get(key)}
        return answer | {"matches": total["count"]}

    async def _find(self, query: Query, overlay: Json, options: Json) -> Json:
        page, ids = await self.records.queries.find(
            query,
            self.records.journals.redaction_for_others(),
            limit=min(options["limit"], PAGE_MAX),
            after=options["after"],
            overlay=overlay,
        )
        task_id = self.context.task.id
        merged = [self.index.merged(record_id) for record_id in ids]
        with self.index.database.transaction():
            for record_id, record in zip(ids, merged, strict=True):
                self.reads.note_record(task_id, self.index, record_id, record)
        if [record.version for record in merged] != [info["version"] for info in page["records"]]:
            self.reads.note_journal(task_id, query.journal)  # the page shows replaced patches
        self.reads.warn(self.context, notes_to_show(page))
        after = page["after"]
        if after is not None:
            # Replay reads a long page again and compares it, but a restart changes the position.
            after = query.cursor_text(query.parse_cursor(after)._replace(position=""))
        return {"records": page["records"], "after": after}

    def _staged_infos(self) -> Steps[Json]:
        """Return the records that the task has changed, by ID, with None for a deleted one."""
        index = self.index
        infos: Json = {}
        size_bytes = 0
        after = ""
        while ids := index.staged_ids(after):
            for record_id in ids:
                yield
                yield from index.refresh([record_id])
                record = index.merged(record_id)
                info = self.records.info(index.journal, record_id, record)
                infos[record_id] = info if record.is_visible else None
                size_bytes += record.size_bytes
                if size_bytes > BATCH_BYTES_MAX:
                    raise JournalError(
                        "could not run a query: the records that this task has changed exceed "
                        f"{BATCH_BYTES_MAX >> 20} MiB",
                        hint="run the query before the writes, or split the task",
                    )
            after = ids[-1]
        return infos

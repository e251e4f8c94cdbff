"""The service for records. It loads the rest of the feature when records are first used."""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final, cast

import structlog
import trio

from akshi_mesh.api.errors import ControlError, Denied
from akshi_mesh.features.files.service import FileService
from akshi_mesh.features.journal.record_use import (
    RECORD_USE,
    count_trimmed,
    has_used_records,
    holds_records,
    keep_warnings,
    note_use,
)
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.features.records.agent_access import AgentAccess
from akshi_mesh.features.records.query_upkeep import QueryUpkeep
from akshi_mesh.features.records.repeats import RepeatCorrector
from sync.errors import JournalError, RecordRefused
from sync.journal.entry import EntryPlace, check_name
from sync.journal.tables.erased_records import surviving_records
from sync.journal.view import JournalView
from sync.records.schema import INDEX_TABLES, RECORDS_SCHEMA

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode
    from akshi_mesh.features.records.full_disk import FullDiskReads
    from akshi_mesh.features.records.listing import RecordLists
    from akshi_mesh.features.records.operations import RecordInfo
    from akshi_mesh.features.records.querying import RecordQueries
    from akshi_mesh.features.records.reading import RecordReads
    from akshi_mesh.features.records.summaries import RecordSummaries
    from akshi_mesh.features.records.writing import RecordWrites
    from sync.records.changes import FieldValues
    from sync.records.index import RecordIndex, Steps
    from sync.records.merge import MergedRecord, PlacedPatch

log = structlog.get_logger()

LATE_PAUSE_S: Final = 3_600.0
TABLES: Final = RECORDS_SCHEMA
TURN_S: Final = 0.01  # how long the index works before other tasks run
TURN_MAX_S: Final = 0.04  # the same while entries keep arriving, so that it overtakes them


@dataclass(eq=False, repr=False)
class RecordService:
    """The records of all journals. `node` is None if the node is stopped."""

    journals: JournalService
    node: NodeContext | None = None

    @cached_property
    def files(self) -> FileService:
        assert self.node is not None, "the node runs"
        return self.node.extended(FileService)

    @cached_property
    def reader(self) -> RecordReads:
        from akshi_mesh.features.records.reading import RecordReads

        return RecordReads(self)

    @cached_property
    def full_disk(self) -> FullDiskReads:
        from akshi_mesh.features.records.full_disk import FullDiskReads

        return FullDiskReads(self, with_temporary_index)

    @cached_property
    def lister(self) -> RecordLists:
        from akshi_mesh.features.records.listing import RecordLists

        return RecordLists(self)

    @cached_property
    def queries(self) -> RecordQueries:
        from akshi_mesh.features.records.querying import RecordQueries

        return RecordQueries(self)

    @cached_property
    def summaries(self) -> RecordSummaries:
        from akshi_mesh.features.records.summaries import RecordSummaries

        return RecordSummaries(self)

    @cached_property
    def upkeep(self) -> QueryUpkeep:
        return QueryUpkeep(self.journals)

    @cached_property
    def repeats(self) -> RepeatCorrector:
        return RepeatCorrector(self)

    @cached_property
    def writer(self) -> RecordWrites:
        from akshi_mesh.features.records.writing import RecordWrites

        return RecordWrites(self)

    def index(self, journal: str) -> RecordIndex:
        """Return a journal's index. Raises Denied if `keep` trims the journal."""
        from sync.records.index import RecordIndex

        database = self.journals.database
        has_keep = any(config.name == journal and config.keep for config in self.journals.journals)
        if has_keep and not has_used_records(database, journal):
            raise Denied(
                f"could not use records in {journal!r}: its keep setting would delete their fields",
                hint="remove keep from its [[journals]] entry, then: akshi-node reload",
            )
        return RecordIndex(database, check_name(journal))

    async def drive[ResultT](
        self, journal: str, steps: Steps[ResultT], *, is_use: bool = True
    ) -> ResultT:
        """Run the steps of a journal's index. No checkpoint follows the last one.

        Once the records of a journal have been used, a later `keep` is ignored.
        """
        turn_s = TURN_S
        refusal = None
        while True:
            index = self.index(journal)
            until_s = time.monotonic() + turn_s
            with index.database.transaction():
                try:
                    next(steps)
                    while time.monotonic() < until_s:
                        next(steps)
                except StopIteration as end:
                    may_note = is_use and self.journals.mesh
                    is_new = may_note and not has_used_records(index.database, journal)
                    if is_new and index.has_patches() and holds_records(index.database, journal):
                        note_use(index.database, journal)
                    return cast("ResultT", end.value)
                except (JournalError, ControlError) as error:
                    refusal = error  # a rollback would discard the work, and reload the engines
            if refusal:
                raise refusal
            head = index.feed.head()
            await trio.lowlevel.checkpoint()
            turn_s = TURN_S if index.feed.head() == head else min(2 * turn_s, TURN_MAX_S)

    async def merged(self, journal: str, record_id: str) -> MergedRecord:
        """Return a record, which is current until the next checkpoint."""
        index = self.index(journal)
        await self.drive(journal, index.refresh([record_id]))
        return index.merged(record_id)

    async def shown(self, journal: str, record_id: str, version: str) -> MergedRecord:
        """Return a record as `version` showed it. Raises RecordRefused."""
        return await self.drive(journal, self.index(journal).shown(record_id, version))

    async def patches(self, journal: str, record_id: str) -> list[PlacedPatch]:
        """Return a record's patches in the order of their arrival."""
        index = self.index(journal)
        while True:
            await self.drive(journal, index.follow())
            removals = index.row(record_id).removals
            patches = []
            for page in index.pages(record_id):
                patches += page
                await trio.lowlevel.checkpoint()
            if index.row(record_id).removals == removals:
                return patches

    async def own_places(self, journal: str, record_id: str) -> list[EntryPlace]:
        """Return the places of the record's patches that this node and its agents wrote."""
        assert self.journals.mesh is not None, "the node runs"
        index = self.index(journal)
        await self.drive(journal, index.follow())
        places = []
        for batch in index.places(record_id, author=self.journals.mesh.me):
            places += batch
            await trio.lowlevel.checkpoint()
        return places

    def info(self, journal: str, record_id: str, merged: MergedRecord) -> RecordInfo:
        return self.reader.info(journal, record_id, merged)

    def note_rank(self, journal: str, record_id: str, rank: int) -> None:
        """Call this in the transaction that writes or stages a patch."""
        self.index(journal).note_rank(record_id, rank)
        note_use(self.journals.database, journal)

    def check_writable(self, journal: str, record_id: str, merged: MergedRecord) -> None:
        """Raise an error if the record `merged`, which is current, may not be written."""
        mesh = self.journals.mesh
        if mesh and mesh.journals.patches.is_retired(journal, record_id):
            raise RecordRefused(record_id, "erased")
        index = self.index(journal)
        if merged.fields or index.has_patches():
            return
        if JournalView(index.database).counts(journal)["entries"]:
            raise Denied(
                f"could not write record {record_id!r}: {journal!r} has plain entries",
                hint="keep records in a journal of their own",
            )

    def commit(
        self, journal: str, record_id: str, merged: MergedRecord, values: FieldValues
    ) -> None:
        """Write `values` as the owner, without any check. `merged` must be current."""
        self.writer.commit_values(journal, record_id, merged, values)


def _report_late_patches(node: NodeContext) -> None:
    """Tell the owner when an edit of an erased record is discarded, at most hourly per journal."""
    quiet_until_s: dict[str, float] = {}
    latest: dict[str, str] = {}

    def report(journal: str, record_id: str) -> None:
        log.warning("records.late_edit", journal=journal, record=record_id)
        text = f"erased a late edit of an erased record in the journal {journal!r}"
        latest[journal] = f"{text}, most recently of {record_id!r}"
        if time.monotonic() >= quiet_until_s.get(journal, 0):
            quiet_until_s[journal] = time.monotonic() + LATE_PAUSE_S
            node.notify.announce_problem("records", text)

    node.mesh.journals.patches.on_late.fill(report)
    node.warnings.append(latest.values)


def _survivor_warnings(node: NodeContext) -> list[str]:
    """Name the indexed records that a peer has erased without having all of their patches."""
    patches = node.mesh.journals.patches
    survivors = surviving_records(node.database)
    return [
        f"{node.name_of(eraser)} erased record {record_id!r} of {journal!r}, but lacked some of "
        "its edits; if this warning stays, erase the record on this node too"
        for journal, eraser, record_id in survivors
        if patches.has_permission(journal, eraser)
    ]


def build(node: NodeContext) -> RecordService:
    from akshi_mesh.features.records.kept_edits import KeptEdits  # loads the engines

    _report_late_patches(node)
    node.warnings.append(partial(_survivor_warnings, node))
    node.hooks.on_journal_removed.append(node.router.changed)  # wakes `watch`
    node.mesh.journals.retention.on_trim.fill(partial(count_trimmed, node.database))
    node.warnings.append(lambda: keep_warnings(node.database, node.config.journals))
    service = RecordService(node.extended(JournalService), node)
    node.early_runs.append(AgentAccess(node, service).run)
    node.runs.append(KeptEdits(node.mesh).run)
    node.runs.append(service.upkeep.run)
    node.runs.append(service.repeats.run)
    node.router.growth_observers.append(lambda _journal: service.repeats.wake.notify())
    return service


def build_offline(node: StoppedNode) -> RecordService:
    return with_temporary_index(node.service("journal"))


def with_temporary_index(journals: JournalService) -> RecordService:
    """A reader may not write node.db, so shadow its index with one in temporary tables."""
    journals.database.execute("PRAGMA query_only = OFF")
    missing = () if journals.database.has_table("record_use") else (RECORD_USE,)
    for statement in (*INDEX_TABLES, *missing):
        journals.database.execute(statement.replace("IF NOT EXISTS ", "temp."))
    return RecordService(journals)

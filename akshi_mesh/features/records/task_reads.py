"""Track the patches and files that unfinished tasks have used, so that an erasure reaches them.

A task's call results are stored for replay, and a waiting task could keep or send an erased value
days later. Such a task is therefore canceled, which deletes its results and its staged patches.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import chain, islice
from typing import Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.journal.operations import Note
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import now
from sandbox.capabilities.base import CallContext
from sandbox.pacing.signal import Signal
from sync.journal.tables.agent_records import (
    delete_reads,
    mark_read_erased,
    note_places,
    note_read,
    take_erased_reads,
    tasks_with_reads,
)
from sync.records.index import RecordIndex
from sync.records.merge import MergedRecord
from sync.records.sources import RecordSources
from sync.records.staged import STAGED
from sync.tasks.running import is_task_unfinished

WHY: Final = "a record or file that it had read was erased"
SWEEP_S: Final = 2.0  # how long the unused uploads of a finished task still count toward the quota
DELETED_AT_ONCE: Final = 1_024
WHOLE_JOURNAL: Final = -1  # the `seq` of a row that has a journal's name in place of a log
PATCHES_NOTED_MAX: Final = 256  # of one counter; a page of 100 records is noted without a pause


class TaskReads:
    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._db = node.database
        self._added = Signal()
        tasks = tasks_with_reads(self._db)
        self._warned: dict[bytes, set[str]] = {task_id: set() for (task_id,) in tasks}

    def note(self, task_id: bytes, places: Iterable[str]) -> None:
        """Follow a task until it ends. No checkpoint may have passed since it read `places`."""
        self._warned.setdefault(task_id, set())
        self._added.notify()
        if stored := [place for place in places if not place.startswith(STAGED)]:
            with self._db.transaction():
                note_places(self._db, task_id, stored)

    def note_record(
        self, task_id: bytes, index: RecordIndex, record_id: str, record: MergedRecord
    ) -> None:
        """Like `note`, for the patches that a task is shown by reading `record`."""
        self.note_records(task_id, index, {record_id: RecordSources.of(record)})

    def note_records(
        self, task_id: bytes, index: RecordIndex, records: Mapping[str, RecordSources]
    ) -> None:
        """Like `note_record`, for several records by their IDs.

        A counter's total depends on all its additions, which its state does not name. So such a
        record stands for all its patches, and for the whole journal if those are too many.
        """
        places: set[str] = set()
        for record_id, sources in records.items():
            places |= sources.places
            if sources.has_counter:
                patches = chain.from_iterable(index.places(record_id))
                first = list(islice(patches, PATCHES_NOTED_MAX + 1))
                if len(first) > PATCHES_NOTED_MAX:
                    self.note_journal(task_id, index.journal)
                else:
                    places.update(map(str, first))
        self.note(task_id, places)

    def note_journal(self, task_id: bytes, journal: str) -> None:
        """Like `note`, but for every entry of a journal, in one row.

        A total over few records can reveal their values, and one over many has too many places.
        """
        self.note(task_id, ())
        with self._db.transaction():
            note_read(self._db, task_id, journal.encode(), WHOLE_JOURNAL)

    def warn(self, context: CallContext, notes: Iterable[Note]) -> None:
        """Write each note to the agent's log once per task. They name peers, so it gets none."""
        for note in notes:
            self.note(context.task.id, ())
            if note["text"] not in (warned := self._warned[context.task.id]):
                warned.add(note["text"])
                context.log("warning", "; ".join(filter(None, (note["text"], note["hint"]))))

    def cancel_readers(self, journal: str) -> None:
        """Call this in the transaction that erases entries, so that no approval comes between."""
        node = self._node
        mark_read_erased(self._db, journal.encode(), WHOLE_JOURNAL)
        erased = take_erased_reads(self._db)
        for (task_id,) in set(erased):
            if self._is_unfinished(task_id) and (task := node.tasks.received.get(task_id)):
                node.mesh.after_commit(node.mesh.tasks.receiver.abort(task, WHY, now()))
                node.approvals.purge(task.agent, task_id, WHY)

    def _is_unfinished(self, task_id: bytes) -> bool:
        return is_task_unfinished(self._db, task_id)

    async def run(self, on_ended: Callable[[bytes], None]) -> NoReturn:
        """Forget the tasks that have ended."""
        while True:
            if not self._warned:
                await self._added.watch().wait()
            await trio.sleep(SWEEP_S)
            for task_id in list(self._warned):
                with contained("conversation.kept"):
                    if not self._is_unfinished(task_id):
                        on_ended(task_id)
                        while self._delete_some(task_id):
                            await trio.lowlevel.checkpoint()
                        del self._warned[task_id]
                await trio.lowlevel.checkpoint()

    def _delete_some(self, task_id: bytes) -> bool:
        with self._db.transaction():
            delete_reads(self._db, task_id, DELETED_AT_ONCE)
            return self._db.changes() == DELETED_AT_ONCE

"""Correct the additions that a restored node has repeated. `sync/records/repeats.py` decides."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import OWNER
from sandbox.pacing.signal import Signal
from sync.errors import RecordRefused, StorageUnavailable
from sync.journal.content import PATCH_MARK
from sync.journal.tables.writes import PendingCheck, finish_check, is_current, next_check

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

log = structlog.get_logger()

PAUSE_S: Final = 0.2  # so that one check covers many batches of returning patches


@dataclass(eq=False, repr=False)
class RepeatCorrector:
    """Checks each record of which a keyed patch has returned. Notify `wake` of new entries."""

    records: RecordService
    wake: Signal = field(default_factory=Signal, init=False)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            wake = self.wake.watch()
            with suppress(StorageUnavailable):  # the check stays pending
                await self.correct_all()
            await wake.wait()
            await trio.sleep(PAUSE_S)

    async def correct_all(self) -> None:
        database = self.records.journals.database
        while check := next_check(database):
            try:
                await self._correct(check)
            except (Denied, RecordRefused) as error:  # the record cannot be read either
                log.warning("records.unchecked", journal=check.journal, why=str(error))
            with database.transaction():
                finish_check(database, check)
            await trio.lowlevel.checkpoint()

    async def _correct(self, check: PendingCheck) -> None:
        from akshi_mesh.features.journal.writes import NewEntry  # loads the engines
        from sync.records.repeats import plan_corrections

        journals = self.records.journals
        mesh = journals.mesh
        assert mesh is not None, "the node runs"
        journal, record_id, _ = check
        index = self.records.index(journal)
        steps = plan_corrections(index, record_id, me=mesh.me, now_ms=journals.clock().wall_ms)
        patches = await self.records.drive(journal, steps, is_use=False)
        if not (patches and is_current(journals.database, check)):
            return
        if not mesh.journals.patches.is_retired(journal, record_id):
            entries = [NewEntry(record_id, str(patch), PATCH_MARK) for patch in patches]
            journals.writes.commit(OWNER, journal, entries, even_as_reader=True)
            log.info("records.repeat_corrected", journal=journal, record=record_id)

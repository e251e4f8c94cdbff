"""Tell a peer which of the records that it has erased still have edits here.

A node can only erase the patches that it has. If this node accepts an author that the erasing node
does not, it applies every erasure and still keeps values. So its confirmation names those records.

Finding them needs the index, which only reads keep up to date, and a peer decides how many records
there are. So the engine leaves such confirmations to this task, which works in steps, and answers
repeated requests once. Spec: docs/spec/erasures.md §6.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.content import erasable_record
from sync.journal.messages import KEPT_MAX
from sync.records.lookups import retired_by, unnamed_patches

if TYPE_CHECKING:
    from sync.engine import SyncEngine
    from sync.records.index import RecordIndex, Steps

RECORDS_A_STEP: Final = 256
PATCHES_MAX: Final = 256  # read per record; with more deletes than this, it counts as kept


class KeptEdits:
    """Completes the confirmations for peers that have erased records."""

    def __init__(self, mesh: SyncEngine) -> None:
        self._mesh = mesh
        self._asked: dict[tuple[str, bytes], set[bytes]] = {}  # erasure logs, by journal and signer
        self._wake = Signal()
        mesh.journals.confirmations.check_records.fill(self._enqueue)

    def _enqueue(self, journal: str, signer: bytes, log_id: bytes) -> bool:
        self._asked.setdefault((journal, signer), set()).add(log_id)
        self._wake.notify()
        return True

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            wake = self._wake.watch()
            while self._asked:
                journal, signer = key = next(iter(self._asked))
                with suppress(StorageUnavailable):  # the signer asks again
                    await self._confirm(journal, signer, self._asked.pop(key))
                await trio.lowlevel.checkpoint()
            await wake.wait()

    async def _confirm(self, journal: str, signer: bytes, log_ids: set[bytes]) -> None:
        from sync.records.index import RecordIndex

        engine = self._mesh.journals
        steps = kept_records(RecordIndex(engine.store.database, journal), signer)
        while True:
            with self._mesh.transaction():
                try:
                    next(steps)
                except StopIteration as end:
                    self._mesh.after_commit(engine.confirm_erasures(signer, log_ids, end.value))
                    return
            await trio.lowlevel.checkpoint()


def kept_records(index: RecordIndex, signer: bytes) -> Steps[list[str]]:
    """Return up to KEPT_MAX IDs that `signer` has retired without naming all stored patches."""
    database = index.database
    kept: list[str] = []
    after = ""
    yield from index.follow()
    while page := retired_by(database, index.journal, after, signer, RECORDS_A_STEP):
        (after,) = page[-1]
        for (record_id,) in page:
            patches = unnamed_patches(database, index.journal, record_id, signer, PATCHES_MAX)
            if len(patches) == PATCHES_MAX or any(erasable_record(data) for (data,) in patches):
                kept.append(record_id)
            if len(kept) == KEPT_MAX:
                return kept
            if patches:
                yield
        yield
    return kept

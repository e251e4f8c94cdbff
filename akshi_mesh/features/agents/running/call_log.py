"""Store what an unfinished task needs in order to resume: its call results and its waits.

A task that was interrupted or *parked* (suspended without a worker process) runs again from the
start, and replays the stored results.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import trio

from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.errors import FaultCode, PortRefused
from sandbox.ports import RememberedAnswer
from sync.engine import SyncEngine
from sync.errors import TooManyCalls
from sync.tasks.parked import NEVER_MS
from sync.tasks.running import RunningTasks
from sync.tasks.store import TaskStore

Flushed = Callable[[], Awaitable[None]]  # returns once all node.db commits are fsynced


@dataclass(eq=False, repr=False)
class CallLog:
    """Records the results of unfinished tasks' host calls, to replay them if a task is rerun.

    Implements `CallMemory`, which documents the methods. They raise PortRefused if storage is
    unavailable, or if a task has stored too many results.
    """

    mesh: SyncEngine
    running: RunningTasks
    wait_flushed: Flushed = trio.lowlevel.checkpoint_if_cancelled

    @contextmanager
    def transaction(self, *, durable: bool = False) -> Iterator[None]:
        with refuse_without_storage(), self.mesh.transaction():
            if durable:  # the caller then awaits `flushed`, so the commit need not block on fsync
                self.mesh.defer_flush()
            yield

    async def flushed(self) -> None:
        await self.wait_flushed()

    @refuse_without_storage()
    def recall(self, task_id: bytes, number: int) -> RememberedAnswer | None:
        found = self.running.recall(task_id, number)
        return RememberedAnswer(found.request_hash, found.answer) if found else None

    @refuse_without_storage()
    def remember(
        self, task_id: bytes, number: int, request_hash: bytes, answer: bytes, *, lasts: bool = True
    ) -> None:
        with _refuse_over_limit():
            self.running.remember(task_id, number, request_hash, answer, lasts=lasts)

    async def rewind(self, task_id: bytes) -> int:
        with refuse_without_storage():
            while self.running.last_call(task_id) >= 0:
                with self.transaction():
                    if not self.running.rewind(task_id):
                        return self.running.last_call(task_id)
                    self.mesh.journals.rewind_staged(task_id, self.running.last_call(task_id))
                await trio.lowlevel.checkpoint()
        return -1

    @refuse_without_storage()
    def empty(
        self, task_id: bytes, numbers: Iterable[int], request_hash: bytes, answer: bytes
    ) -> None:
        self.running.empty(task_id, numbers, request_hash, answer)

    @refuse_without_storage()
    def set_in_doubt(self, task_id: bytes, number: int, *, is_in_doubt: bool) -> None:
        self.running.set_in_doubt(task_id, number, is_in_doubt=is_in_doubt)

    @refuse_without_storage()
    def has_doubt(self, task_id: bytes, number: int) -> bool:
        return self.running.has_doubt(task_id, number)

    @refuse_without_storage()
    def drop_staged(self, task_id: bytes, numbers: Iterable[int]) -> None:
        self.mesh.journals.drop_staged_by(task_id, numbers)

    @refuse_without_storage()
    def may_have_run(self, task_id: bytes) -> bool:
        return self.running.may_have_run(task_id)

    @refuse_without_storage()
    def must_ask_again(self, task_id: bytes) -> bool:
        return self.running.must_ask_again(task_id)

    @refuse_without_storage()
    def allow_changes(self, task_id: bytes) -> None:
        self.running.allow_changes(task_id)

    @refuse_without_storage()
    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        with _refuse_over_limit():
            self.running.conclude(task_id, number, answer)

    @property
    def has_crash_suspects(self) -> bool:
        return bool(self.running.suspects)

    def began(self, task_id: bytes) -> None:
        with self.transaction():
            self.running.began(task_id)


@dataclass(eq=False, repr=False)
class ParkingAdapter:
    """Records in the database which tasks are suspended, and what each is waiting for.

    A suspended task is not marked as running, so after a node crash it continues without the owner
    having to resume it. Implements `ParkingPort`, which documents the methods.
    """

    tables: TaskStore

    @refuse_without_storage()
    def park(
        self, task_id: bytes, *, keys: Iterable[bytes], until_ms: int | None, why: str
    ) -> None:
        until_ms = NEVER_MS if until_ms is None else until_ms
        self.tables.received.park(task_id, keys=keys, until_ms=until_ms, why=why)

    @refuse_without_storage()
    def rest(self, task_id: bytes, *, is_for_person: bool) -> None:
        self.tables.running.rest(task_id, is_for_person=is_for_person)

    @refuse_without_storage()
    def note_turn(self, agent: str, task_id: bytes) -> None:
        self.tables.parked.note_turn(agent, task_id)


@dataclass(eq=False, repr=False)
class CleanupAdapter:
    """Implements `CleanupPort`, which documents the methods."""

    mesh: SyncEngine

    def expiry_of(self, task_id: bytes) -> int | None:
        return self.mesh.tasks.cleanups.due().get(task_id)

    @refuse_without_storage()
    def has_lost_subtask(self, task_id: bytes) -> bool:
        return self.mesh.tasks.cleanups.has_lost_subtask(task_id)

    @refuse_without_storage()
    def note_cleaned_up(self, task_id: bytes) -> None:
        self.mesh.tasks.cleanups.note_cleaned_up(task_id)


@contextmanager
def _refuse_over_limit() -> Iterator[None]:
    try:
        yield
    except TooManyCalls as error:
        raise PortRefused(FaultCode.RATE_LIMITED, str(error)) from error

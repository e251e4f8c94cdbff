"""Get a task a worker that runs its version of the agent's code: current, earlier or a draft."""

import contextlib
import math
from dataclasses import KW_ONLY, dataclass
from typing import cast

import trio

from sandbox.agents.draft import DraftSlot
from sandbox.agents.pauses import Pauses
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.task_queue import TaskQueue
from sandbox.agents.worker_lease import Slots, rights_of
from sandbox.errors import AgentUnavailable, InvalidAgent, JailMissing
from sandbox.ports import TaskRun
from sandbox.rules.permissions import client_in
from sandbox.runtimes.base import CodePort, ProcessRequest, ReservingWorker, StartFailed


@dataclass(eq=False, repr=False)
class Leasing:
    """Borrows workers for one agent's tasks. `turn` is the lock on its database and journal."""

    pool: WorkerPool
    queue: TaskQueue
    _: KW_ONLY
    turn: Slots
    pauses: Pauses
    draft: DraftSlot
    codes: CodePort | None

    def __post_init__(self) -> None:
        self._reserving: dict[bytes, trio.CancelScope] = {}  # tasks waiting for a runner process

    def cancel(self, task_id: bytes) -> None:
        """End the task's wait for a runner process."""
        if wait := self._reserving.get(task_id):
            wait.cancel()

    def interrupt(self) -> None:
        for wait in self._reserving.values():
            wait.cancel()

    async def lease_again(self, task: TaskRun) -> Lease | None:
        """Return a new worker for a suspended task, or None if none can be started."""
        with contextlib.suppress(AgentUnavailable, StartFailed, InvalidAgent, JailMissing):
            while await self.may_run(task):
                if self.draft.is_requested_by(task) and self.draft.image_for(task) is None:
                    break
                if lease := await self.lease(task, requester_of(task)):
                    return lease
        return None

    async def lease(self, task: TaskRun, whose: str) -> Lease | None:
        """Borrow a worker process that runs the task's version of the agent's code.

        `whose` identifies the task's requester; only tasks from the same requester reuse the
        worker. Return None if the task was cancelled, the agent stopped, or the task's code version
        changed in the meantime. The caller must then call `may_run` again.
        """
        if draft := self.draft.image_for(task):
            lease = await self.pool.lease_of(draft, whose)
            was_pinned = True
        elif self.codes is not None and self.codes.is_pinned(task.id):
            image = await self.codes.image(self.pool.spec, task.id)
            if image is None:
                return None
            lease = await self.pool.lease_of(image, whose)
            was_pinned = True
        else:
            try:
                lease = await self.pool.lease(whose)
                was_pinned = False
            except AgentUnavailable:
                return None
        if hasattr(lease.worker, "reserve") and not await self._reserve(task, lease):
            return None
        # The task or the agent may have changed state while the worker was starting.
        is_stopped = self.pauses.is_paused and not (was_pinned and self.pauses.spares_started)
        if self.queue.is_cancelled(task.id) or is_stopped or was_pinned != self.is_pinned(task):
            self.pool.give_back(lease, is_reusable=False)
            return None
        return lease

    async def _reserve(self, task: TaskRun, lease: Lease) -> bool:
        """Wait for one of the runner's processes. If that is interrupted, give back `lease`."""

        def free_slot() -> None:
            self.queue.slots.give_back(task.id)
            self.queue.overlap(task.id)

        whose = "" if self.pool.spec.share_originators else lease.whose
        depth = math.inf if self.turn.holds(task.id) else len(task.chain)
        request = ProcessRequest(whose, rights_of(task), depth, free_slot, task.id)
        is_reserved = False
        try:
            with trio.CancelScope() as self._reserving[task.id]:
                if not self.queue.is_cancelled(task.id):
                    is_reserved = await cast(ReservingWorker, lease.worker).reserve(request)
        finally:
            is_reserved &= not self._reserving.pop(task.id).cancel_called
            if not is_reserved:
                self.pool.give_back(lease, is_reusable=False)
        return is_reserved

    def is_pinned(self, task: TaskRun) -> bool:
        """Return whether `task` runs a draft or earlier code, instead of the current code."""
        if self.draft.is_requested_by(task):
            return True
        return self.codes is not None and self.codes.is_pinned(task.id)

    async def may_run(self, task: TaskRun) -> bool:
        """Wait until the agent is ready. Return False if the task is cancelled first.

        Raises:
            AgentUnavailable: The agent has stopped.
        """
        while True:
            if self.queue.is_cancelled(task.id):
                return False
            if self.pauses.spares_started and self.is_pinned(task):
                return True
            if self.pauses.stop:
                raise AgentUnavailable(self.pool.spec.name, why=self.pauses.why)
            if self.pool.image is not None:
                return True
            await self.pauses.changed.watch().wait()


def requester_of(task: TaskRun) -> str:
    """Return a key that identifies who requested `task`, for deciding which workers it may reuse.

    The key lists the nodes that delegated the task, its originator and its API client. The direct
    sender comes first, because the other nodes are only its unverified claims.
    """
    nodes = dict.fromkeys(hop.partition("/")[0] for hop in (task.sender, *task.chain))
    client = client_in(task.chain)
    return " ".join((*nodes, task.originator, client, task.principal if client else ""))

"""End the tasks that this node sent to a node from which no result can arrive anymore."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.features.pool.failover import LOST_S, POLL_S
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.tasks.lists import AwaitedTask

ENDED_AT_ONCE: Final = 32  # tasks per transaction, which then takes a few milliseconds


@dataclass(eq=False, repr=False)
class Departures:
    """Ends the tasks of untrusted nodes as `unknown`, unless `Failover` can move them.

    All tasks of a revoked node end at once. The owner may trust any other node again, so its tasks
    get LOST_S. Subtasks then end, because their parents wait for them, and so do the pool tasks of
    a removed node. The others wait until their signed expiry, but are not extended.

    Attributes:
        has_lapsed: Returns whether the trust in a node has expired, and will not renew by itself.
        may_dial: Returns whether an untrusted node could still prove to be a fleet member.
    """

    mesh: SyncEngine
    is_revoked: Callable[[bytes], bool]
    is_removed: Callable[[bytes], bool]
    clock: Callable[[], Moment]
    has_lapsed: Callable[[bytes], bool] = lambda _peer: False
    may_dial: Callable[[bytes], bool] = lambda _peer: False
    trust_changed: Signal = field(default_factory=Signal)
    _departed_s: dict[bytes, float] = field(default_factory=dict)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        while True:
            self.trust_changed.clear()
            # Keep polling while a task waits to move, because a cancellation would strand it.
            has_tasks = True
            with contained("pool.not_placed"):
                has_tasks = await self._round()
            await trio.sleep(POLL_S)
            if not has_tasks:
                await self.trust_changed.wait()

    async def _round(self) -> bool:
        """End the tasks that are due, and return whether any departed node had tasks."""
        lists = self.mesh.tasks.views.lists
        now_s = trio.current_time()
        peers = lists.awaited_peers()
        departed = [peer for peer in peers if self.is_removed(peer) or self.has_lapsed(peer)]
        self._departed_s = {peer: self._departed_s.get(peer, now_s) for peer in departed}
        has_tasks = False
        for peer in peers:
            if self.is_revoked(peer):
                has_tasks = True
                await self._end(peer, [task.id for task in lists.awaited_from(peer)])
            elif peer in self._departed_s:
                ends = {
                    task.id: ends_ms
                    for task in lists.awaited_from(peer)
                    if (ends_ms := self._ends_ms(task, peer)) is not None
                }
                has_tasks |= bool(ends)
                if self._departed_s[peer] + LOST_S <= now_s:
                    now_ms = settled(self.clock().wall_ms)
                    await self._end(peer, [id_ for id_, at_ms in ends.items() if at_ms <= now_ms])
        return has_tasks

    async def _end(self, peer: bytes, task_ids: list[bytes]) -> None:
        for start in range(0, len(task_ids), ENDED_AT_ONCE):
            with self.mesh.transaction():
                for task_id in task_ids[start : start + ENDED_AT_ONCE]:
                    self.mesh.after_commit(self.mesh.tasks.abandon(task_id, peer, self.clock()))
            await trio.lowlevel.checkpoint()

    def _ends_ms(self, task: AwaitedTask, peer: bytes) -> int | None:
        """Return when to stop waiting for a departed node's task, or None to let it expire."""
        if task.is_for_pool and self.is_removed(peer):
            return 0
        if task.is_unsent and self.may_dial(peer):
            return None  # a member that this node has never met also looks removed
        return 0 if task.is_subtask else task.extended_from_ms

"""End the tasks that this node sent to a node from which no result can arrive anymore."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.features.pool.failover import LOST_S, POLL_S
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine

ENDED_AT_ONCE: Final = 32  # tasks per transaction, which then takes a few milliseconds


@dataclass(eq=False, repr=False)
class Departures:
    """Ends the tasks of revoked and removed nodes as `unknown`, unless `Failover` can move them.

    The owner may trust a removed node again. So only its pool tasks end, and only after LOST_S.
    """

    mesh: SyncEngine
    is_revoked: Callable[[bytes], bool]
    is_removed: Callable[[bytes], bool]
    clock: Callable[[], Moment]
    trust_changed: Signal = field(default_factory=Signal)
    _removed_s: dict[bytes, float] = field(default_factory=dict)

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
        removed = filter(self.is_removed, peers)
        self._removed_s = {peer: self._removed_s.get(peer, now_s) for peer in removed}
        has_tasks = False
        for peer in peers:
            is_revoked = self.is_revoked(peer)
            if is_revoked or peer in self._removed_s:
                task_ids = lists.awaited_from(peer, only_of_pools=not is_revoked)
                has_tasks |= bool(task_ids)
                if is_revoked or self._removed_s[peer] + LOST_S <= now_s:
                    await self._end(peer, task_ids)
        return has_tasks

    async def _end(self, peer: bytes, task_ids: list[bytes]) -> None:
        for start in range(0, len(task_ids), ENDED_AT_ONCE):
            with self.mesh.transaction():
                for task_id in task_ids[start : start + ENDED_AT_ONCE]:
                    self.mesh.after_commit(self.mesh.tasks.abandon(task_id, peer, self.clock()))
            await trio.lowlevel.checkpoint()

"""Find out once a second why received tasks wait, so that their senders can be told."""

from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass, field
from typing import Final, NoReturn

import trio

from akshi_mesh.process.containment import contained
from sandbox.agents.agent import Condition
from sandbox.agents.supervisor import Supervisor
from sandbox.pacing.ticks import wait_tick
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.tasks.states import WaitReason
from sync.tasks.store import TaskStore

SLOW_MS: Final = 5_000  # a shorter wait for an agent is not worth two messages
BRISK: Final = 8  # tasks that leave a queue in a second; messages to the others would slow it
BRISK_SLOW_MS: Final = 60_000  # for a wait in such a queue
SUBTASKS_MAX: Final = 1_000  # the newest open ones; a poll of them takes a millisecond
LOOKED_AT_MAX: Final = 256  # tasks of one agent; later ones are told when they have moved up


@dataclass(eq=False, repr=False)
class WaitReporter:
    """A service: ``await nursery.start(reporter.run)``."""

    mesh: SyncEngine
    store: TaskStore
    supervisor: Supervisor
    _: KW_ONLY
    asking: Callable[[], Iterable[bytes]]  # returns tasks that wait for an approval
    is_held: Callable[[bytes], object]  # whether a task waits for `task resume`
    clock: Callable[[], Moment]
    _seen: dict[str, set[bytes]] = field(default_factory=dict)  # by agent, at the last poll

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Tell senders of each change, until cancelled."""
        task_status.started()
        while True:
            await wait_tick()
            with contained("task.waits_not_told"):
                self.report()

    def report(self) -> None:
        """Tell senders what has changed since the last call."""
        # The words for a subtask begin with those for an approval, so they rise one hop a second.
        origins = self.store.sent.origins_told(WaitReason.APPROVAL, limit=SUBTASKS_MAX)
        waits = dict.fromkeys(origins, WaitReason.SUBTASK)
        waits |= dict.fromkeys(self.asking(), WaitReason.APPROVAL)
        seen = self._seen
        self._seen = {}
        for agent, condition in self.supervisor.conditions().items():
            waits = self._for_agent(agent, condition, seen.get(agent, set())) | waits
        waits = {task_id: wait for task_id, wait in waits.items() if not self.is_held(task_id)}
        notices = self.mesh.tasks.waits
        if due := notices.due(waits):
            with self.mesh.transaction():
                self.mesh.after_commit(notices.tell(due, waits, self.clock()))

    def _for_agent(
        self, agent: str, condition: Condition, seen: set[bytes]
    ) -> dict[bytes, WaitReason]:
        """Return the tasks that have waited long for the agent itself."""
        received = self.store.received
        if condition is Condition.STOPPED or not received.queues(agent):
            return {}  # the list of agents says that it is stopped
        now_ms = self.clock().wall_ms
        self._seen[agent] = set(received.lasting(agent, before_ms=now_ms, limit=LOOKED_AT_MAX))
        before_ms = now_ms - (SLOW_MS if len(seen - self._seen[agent]) < BRISK else BRISK_SLOW_MS)
        tasks = received.lasting(agent, before_ms=before_ms, limit=LOOKED_AT_MAX)
        is_running = self.mesh.tasks.receiver.is_running
        if condition is not Condition.READY:
            return dict.fromkeys(tasks, WaitReason.START)
        return {task_id: WaitReason.QUEUE for task_id in tasks if not is_running(task_id)}

"""Check once a second why received tasks are waiting, and notify their senders."""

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

SLOW_MS: Final = 5_000  # shorter waits for an agent are not worth two messages
FAST_QUEUE_TASKS: Final = 8  # per second; notifications would slow down such a fast queue
FAST_QUEUE_SLOW_MS: Final = 60_000  # replaces SLOW_MS for such a queue
SUBTASKS_MAX: Final = 1_000  # only the newest open subtasks are polled, which takes about 1 ms
POLLED_MAX: Final = 256  # per agent; later tasks are reported once they move up the queue


@dataclass(eq=False, repr=False)
class WaitReporter:
    """Tells the senders of tasks why their tasks are waiting."""

    mesh: SyncEngine
    store: TaskStore
    supervisor: Supervisor
    _: KW_ONLY
    asking: Callable[[], Iterable[bytes]]  # returns tasks that wait for an approval
    clock: Callable[[], Moment]
    # Task ids per agent at the last poll.
    _seen: dict[str, set[bytes]] = field(default_factory=dict)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Notify senders whenever a task's wait reason changes, until cancelled."""
        task_status.started()
        while True:
            await wait_tick()
            with contained("task.waits_not_told"):
                self.report()

    def report(self) -> None:
        """Notify senders of the wait reasons that changed since the last call."""
        # The SUBTASK text starts with the APPROVAL text, so this matches both. A reason thus
        # propagates up a chain of subtasks by one hop per second.
        origins = self.store.sent.origins_with_progress(WaitReason.APPROVAL, limit=SUBTASKS_MAX)
        waits = dict.fromkeys(origins, WaitReason.SUBTASK)
        waits |= dict.fromkeys(self.asking(), WaitReason.APPROVAL)
        seen = self._seen
        self._seen = {}
        for agent, condition in self.supervisor.conditions().items():
            waits = self._for_agent(agent, condition, seen.get(agent, set())) | waits
        is_held = self.store.running.why_held
        waits = {task_id: wait for task_id, wait in waits.items() if not is_held(task_id)}
        notices = self.mesh.tasks.waits
        if due := notices.due(waits):
            with self.mesh.transaction():
                self.mesh.after_commit(notices.tell(due, waits, self.clock()))

    def _for_agent(
        self, agent: str, condition: Condition, seen: set[bytes]
    ) -> dict[bytes, WaitReason]:
        """Return the tasks that have waited a long time for `agent` to start or become free."""
        received = self.store.received
        if condition is Condition.STOPPED or not received.queues(agent):
            return {}  # senders learn about a stopped agent from the agent list
        now_ms = self.clock().wall_ms
        self._seen[agent] = set(received.lasting(agent, before_ms=now_ms, limit=POLLED_MAX))
        before_ms = now_ms - (
            SLOW_MS if len(seen - self._seen[agent]) < FAST_QUEUE_TASKS else FAST_QUEUE_SLOW_MS
        )
        tasks = received.lasting(agent, before_ms=before_ms, limit=POLLED_MAX)
        is_running = self.mesh.tasks.receiver.is_running
        if condition is not Condition.READY:
            return dict.fromkeys(tasks, WaitReason.START)
        return {task_id: WaitReason.QUEUE for task_id in tasks if not is_running(task_id)}

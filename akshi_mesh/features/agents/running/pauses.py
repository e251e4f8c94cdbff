"""Store the pause of a task that has met an error, and tell the owner.

`sandbox/agents/pausing.py` decides on a pause, and `sync/tasks/pauses.py` has the states.
"""

import math
import os
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.context.posts import NewPost
from akshi_mesh.features.agents.running.call_log import CallLog
from akshi_mesh.features.agents.running.redaction import SecretRedactor, without_secrets
from akshi_mesh.presentation import human
from akshi_mesh.presentation.diagnostics import with_home_options
from akshi_mesh.process.containment import contained
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.agents.answers import WaitMark
from sandbox.hostcall import STARTED_MAX
from sandbox.pacing.signal import Signal
from sandbox.rules.labels import CLEAN
from sync.engine import SyncEngine
from sync.tasks.device_context import DeviceContext
from sync.tasks.messages import Failed
from sync.tasks.parked import NEVER_MS
from sync.tasks.pauses import BROKEN, PauseError
from sync.tasks.store import TaskStore

log = structlog.get_logger()

POST_PAUSE_S: Final = 60.0  # between two posts about one agent, whose bug may hit every task
CONVERSATION: Final = "paused-tasks"


@dataclass(eq=False, repr=False)
class PauseAdapter:
    """Implements `PausePort`, which documents the methods that the sandbox calls.

    Start it with ``await nursery.start(pauses.run)``.

    Attributes:
        unpin: Lets a task run its agent's current code, in the open transaction.
        forget_approvals: Lets a task's calls after a number ask for approval again, likewise.
    """

    mesh: SyncEngine
    tables: TaskStore
    calls: CallLog
    _: KW_ONLY
    secrets: SecretRedactor
    unpin: Callable[[bytes], None]
    add_post: Callable[[NewPost], object]
    wall_ms: Callable[[], int]
    forget_approvals: Callable[[bytes, int], None] = lambda _task_id, _number: None

    def __post_init__(self) -> None:
        self._pauses = self.tables.pauses
        self._running = self.tables.running
        self._quiet_until_s: dict[str, float] = {}  # by agent
        self._untold: set[str] = set()  # agents with a pause since their last post
        self._changed = Signal()

    @refuse_without_storage()
    def qualify(self, task_id: bytes) -> None:
        with self.mesh.transaction():
            self._pauses.qualify(task_id)

    @refuse_without_storage()
    def note_wait(self, task_id: bytes, *, began_ms: int, ended_ms: int) -> None:
        if not self._pauses.is_qualified(task_id):
            with self.mesh.transaction():
                self._pauses.note_wait(task_id, began_ms=began_ms, ended_ms=ended_ms)

    @refuse_without_storage()
    def may_pause(self, task_id: bytes) -> bool:
        if not self._pauses.is_qualified(task_id, open_wait_ms=self._open_wait_ms(task_id)):
            return False
        is_consumers = bool(self.mesh.journals.consumers.of_task(task_id))
        return not (is_consumers or self._running.has_unknown_call(task_id))

    def _open_wait_ms(self, task_id: bytes) -> int:
        """Return the age of a wait that the failed attempt has not reached in its replay, or 0."""
        last = self._running.last_call(task_id)
        numbers = range(max(0, last - STARTED_MAX), last + 1)
        stored = filter(None, (self._running.recall(task_id, number) for number in numbers))
        marks = filter(None, (WaitMark.stored_in(call.answer) for call in stored))
        return max((self.wall_ms() - mark.began_ms for mark in marks), default=0)

    @refuse_without_storage()
    def has_error(self, task_id: bytes) -> bool:
        return self._pauses.has_error(task_id)

    def numbers_logs(self, task_id: bytes) -> bool:
        return self._pauses.numbers_logs(task_id)

    @refuse_without_storage()
    def last_call(self, task_id: bytes) -> int:
        return self._running.last_call(task_id)

    async def forget_after(self, task_id: bytes, number: int) -> None:
        with self.calls.transaction():
            self._running.set_last_lasting(task_id, number)
            self.forget_approvals(task_id, number)
        await self.calls.rewind(task_id)

    @refuse_without_storage()
    def adopt_current_code(self, task_id: bytes) -> None:
        with self.mesh.transaction():
            self._pauses.drop_error(task_id)
            self.unpin(task_id)

    def pause(self, task_id: bytes, agent: str, failure: Failed) -> None:
        """Hold and park a task whose attempt has ended with `failure`.

        Raises StorageUnavailable, after which the caller must try again.
        """
        for_owner = without_secrets(failure, self.secrets, is_from_owner=True)
        for_sender = without_secrets(failure, self.secrets, is_from_owner=False)
        assert isinstance(for_owner, Failed), "redaction keeps a failure a failure"
        assert isinstance(for_sender, Failed), "redaction keeps a failure a failure"
        is_due = self._quiet_until_s.get(agent, -math.inf) <= trio.current_time()
        with self.mesh.transaction():
            self._pauses.keep_error(task_id, PauseError(for_owner.why, for_sender))
            self.tables.received.park(task_id, keys=(), until_ms=NEVER_MS, why="its owner")
            self._running.hold(task_id, BROKEN)
            if is_due:
                self._post(agent)
        if is_due:
            self._note_told(agent)
        else:
            self._untold.add(agent)
            self._changed.notify()
        hint = f"akshi-node task resume {task_id.hex()}"
        log.warning("task.held", id=task_id.hex(), why=BROKEN, hint=hint)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Post about the pauses that came too soon after their agent's last post."""
        task_status.started()
        while True:
            changed = self._changed.watch()
            for agent in list(self._untold):
                if self._quiet_until_s[agent] <= trio.current_time():
                    self._note_told(agent)
                    with contained("notify.failed"):  # `status` still lists the tasks
                        self._post(agent)
            due_s = min((self._quiet_until_s[agent] for agent in self._untold), default=math.inf)
            with trio.move_on_at(due_s):
                await changed.wait()

    def _note_told(self, agent: str) -> None:
        self._untold.discard(agent)
        self._quiet_until_s[agent] = trio.current_time() + POST_PAUSE_S

    def _post(self, agent: str) -> None:
        # A post leaves the node in notifications, so it quotes neither the agent nor a sender.
        paused = [id for id in self._running.waiting(agent) if self._pauses.has_error(id)]
        if not paused:
            return
        text = (
            f"An error has paused {human.plural(len(paused), 'task')} of {agent}.\n"
            f"To read the error: akshi-node task get {paused[-1].hex()[:8]}\n"
            f"After you have fixed it: akshi-node task resume --agent {agent}"
        )
        post = NewPost(
            key=os.urandom(32),  # a peer that could guess it could suppress the post
            agent=agent,
            context=DeviceContext(self.mesh.me, CONVERSATION),
            text=with_home_options(text, absolute=True),
            label=CLEAN,
            reason="failure",
        )
        self.add_post(post)

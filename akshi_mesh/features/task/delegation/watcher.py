"""Follow delegated subtasks: show their progress, notice offline nodes, and post late results.

    attached ── its node is offline, or its parent ends ──▶ detached
       │                                                       │ it asks or ends
       └─ it ends, and its parent completes ──▶ forgotten      └──▶ a post for the owner

The state is in the `delegations` table, so a restart loses no result and repeats no post.
"""

import json
import math
from dataclasses import dataclass, field, replace
from typing import Any, Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import NewPost, Reason
from akshi_mesh.features.task.delegation.subtasks import LATE_POST, Delegation, Delegations
from akshi_mesh.presentation.delegated import checkout_commands
from akshi_mesh.presentation.diff import is_patch
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import now
from identity.blobs import kind_of
from sandbox.formats.plain_text import truncate
from sync.tasks.device_context import DeviceContext
from sync.tasks.messages import artifact_parts, status_text
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.states import TaskState, WaitReason
from sync.tasks.steps import RESUME, WorkStep

DIAL_S: Final = 3.0  # for a node to connect and accept a subtask, while the user waits
RECONNECT_S: Final = 30.0  # for a node that has the subtask to come back, as after a restart
PROGRESS_S: Final = 2.0  # each progress message becomes a step, so more frequent ones are skipped
PAUSE_S: Final = 0.05  # between rounds, so that a peer cannot keep the node busy
RETRY_S: Final = 5.0  # after a failed write
_TITLE_CHARS_MAX: Final = 60


@dataclass(slots=True)
class _Seen:
    """What the watcher remembers about an attached subtask until the node stops."""

    offline_since_s: float | None = None
    progress: str = ""
    progress_s: float = -math.inf
    # Maps the subtask's number for each running step to the parent's number and the relayed step.
    running: dict[int, tuple[int, WorkStep]] = field(default_factory=dict)


class DelegationWatcher:
    """The service that follows delegated subtasks. Implements `LinkObserver`."""

    def __init__(self, node: NodeContext, delegations: Delegations) -> None:
        self._node = node
        self._delegations = delegations
        self._seen: dict[bytes, _Seen] = {}
        self._due_s = math.inf  # when the next round is needed even if nothing changes

    def link_up(self, _peer: bytes) -> None:
        if self._seen:
            self._delegations.changed.notify()

    link_down = link_up

    def link_room(self, _peer: bytes) -> None:
        """Do nothing, because the watcher sends no messages itself."""

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Follow the subtasks until cancelled."""
        task_status.started()
        async with trio.open_nursery() as nursery:
            watching = trio.CancelScope()
            while True:
                followed = self._delegations.followed()
                ids = {task_id for row in followed for task_id in (row.subtask, row.parent)}
                self._seen = {key: seen for key, seen in self._seen.items() if key in ids}
                watching.cancel()
                watching = await nursery.start(self._watch, ids)
                await self._round(followed)
                await trio.sleep(PAUSE_S)
                with trio.move_on_at(self._due_s):
                    await self._delegations.changed.wait()

    async def _watch(self, ids: set[bytes], *, task_status: trio.TaskStatus[Any]) -> None:
        with trio.CancelScope() as scope:
            task_status.started(scope)
            await self._node.router.wait_changed(ids)
            self._delegations.changed.notify()

    async def _round(self, followed: list[Delegation]) -> None:
        self._due_s = math.inf
        for listed in followed:
            is_done = False
            with contained("delegation.not_followed", id=listed.subtask.hex()):
                if (delegation := self._delegations.get(listed.subtask)) is not None:
                    with self._node.mesh.transaction():
                        self._advance(delegation)
                is_done = True
            if not is_done:
                self._call_at(trio.current_time() + RETRY_S)
            await trio.lowlevel.checkpoint()

    def _call_at(self, due_s: float) -> None:
        self._due_s = min(self._due_s, due_s)

    def _advance(self, delegation: Delegation) -> None:
        subtask = self._node.tasks.sent.get(delegation.subtask)
        parent = self._node.tasks.received.get(delegation.parent)
        if subtask is None:
            self._delegations.remove(delegation.subtask)
        elif parent is None or parent.finished_ms is not None:
            self._follow_orphan(delegation, subtask, parent)
        elif not delegation.is_detached:
            seen = self._seen.setdefault(subtask.id, _Seen())
            advanced = delegation._replace(
                relayed_step=self._relay_steps(delegation, subtask, seen),
                is_detached=self._is_offline(subtask, seen),
            )
            self._relay_progress(delegation, subtask, seen)
            if advanced != delegation:
                self._delegations.update(advanced)
            if advanced.is_detached:
                self._node.tasks.parked.wake(subtask.id)
                self._node.router.changed(subtask.id)

    # --- while the parent waits -------------------------------------------------------------------

    def _is_offline(self, subtask: SentTask, seen: _Seen) -> bool:
        is_linked = subtask.peer == self._node.me or subtask.peer in self._node.router.is_linked
        # The user may be typing the reply to a question, which is delivered whenever it can be.
        if is_linked or subtask.ended_ms or subtask.state is TaskState.INPUT_REQUIRED:
            seen.offline_since_s = None
            return False
        if seen.offline_since_s is None:
            seen.offline_since_s = trio.current_time()
        is_undelivered = subtask.state is TaskState.SUBMITTED and subtask.pool is None
        deadline_s = seen.offline_since_s + (DIAL_S if is_undelivered else RECONNECT_S)
        if trio.current_time() >= deadline_s:
            return True
        self._call_at(deadline_s)
        return False

    def _relay_steps(self, delegation: Delegation, subtask: SentTask, seen: _Seen) -> int:
        """Copy a subtask's new and changed steps to its parent. Return the last one's number."""
        last = delegation.relayed_step
        after = min(seen.running, default=last + 1) - 1
        for step in self._node.tasks.steps.of(subtask.id, after=after):
            number, relayed = seen.running.pop(step.number, (0, None))
            if step.number > last or relayed not in (None, step):
                number = self._record(delegation, subtask, replace(step, number=number))
            if number and step.status == "running":
                seen.running[step.number] = (number, step)
            last = max(last, step.number)
        return last

    def _relay_progress(self, delegation: Delegation, subtask: SentTask, seen: _Seen) -> None:
        if subtask.state is not TaskState.WORKING or subtask.progress is None:
            return
        text = status_text(subtask.progress)
        # An approval reaches the sender as a wait reason, and an agent with steps needs no more.
        is_approval = text.startswith(WaitReason.APPROVAL)
        if text in ("", seen.progress) or is_approval or self._node.tasks.steps.count(subtask.id):
            return
        if trio.current_time() < seen.progress_s + PROGRESS_S:
            self._call_at(seen.progress_s + PROGRESS_S)
            return
        seen.progress = text
        seen.progress_s = trio.current_time()
        self._record(delegation, subtask, WorkStep(0, "notice", text, "completed"))

    def _record(self, delegation: Delegation, subtask: SentTask, step: WorkStep) -> int:
        cleaned = self._node.cleaned_for_others
        step = replace(
            step,
            kind="notice" if step.kind == RESUME else step.kind,  # the parent did not resume
            title=cleaned(f"{self._delegations.address_of(subtask)}: {step.title}"),
            output=cleaned(step.output),
        )
        number, effects = self._node.mesh.tasks.record_step(delegation.parent, step, now())
        self._node.mesh.after_commit(effects)
        return number

    # --- after the parent has ended ---------------------------------------------------------------

    def _follow_orphan(
        self, delegation: Delegation, subtask: SentTask, parent: ReceivedTask | None
    ) -> None:
        """Post the question or the result of a subtask that no task waits for."""
        context = DeviceContext.parse(delegation.context)
        state = None if parent is None else parent.final_state
        finished_ms = (parent and parent.finished_ms) or 0
        was_in_time = subtask.ended_ms is not None and subtask.ended_ms <= finished_ms
        is_used = state is TaskState.COMPLETED and was_in_time and not delegation.is_detached
        if context is None or state is TaskState.CANCELED or is_used:
            self._delegations.remove(subtask.id)
        elif subtask.ended_ms is not None:
            self._delegations.remove(subtask.id)
            if subtask.state is not TaskState.CANCELED:
                reason: Reason = "result" if subtask.state is TaskState.COMPLETED else "failure"
                self._post(delegation, subtask, b"", reason)
        else:
            if not delegation.is_detached:
                self._delegations.update(delegation._replace(is_detached=True))
            if (question := self._node.tasks.questions.open(subtask.id)) is not None:
                self._post(delegation, subtask, question.id.encode(), "result")

    def _post(self, delegation: Delegation, subtask: SentTask, key: bytes, reason: Reason) -> None:
        spec = self._node.agents.get(delegation.agent)
        labels = self._node.ports.labels
        context = DeviceContext.parse(delegation.context)
        if spec is None or labels is None or context is None:  # the agent was removed
            return
        label = None
        # The text quotes the job, which may hold anything that the parent had read.
        if spec.labels and (asked := labels.of_task(delegation.parent)):
            label = asked.label | labels.of_subtask(subtask.report, spec.labels)
        post = NewPost(
            key=LATE_POST + subtask.id + key,
            agent=delegation.agent,
            context=context,
            text=self._text_of(subtask),
            label=label,
            reason=reason,
        )
        self._node.posts.add(post)

    def _text_of(self, subtask: SentTask) -> str:
        address = self._delegations.address_of(subtask)
        job = f"“{truncate(subtask.title, _TITLE_CHARS_MAX)}”"
        if subtask.ended_ms is None:
            return f"{address} has a question about {job}:\n\n{status_text(subtask.report)}"
        if subtask.state is not TaskState.COMPLETED:
            return f"{address} could not finish {job}: {status_text(subtask.report)}"
        parts = artifact_parts(json.loads(subtask.report))
        texts = [part["text"] for part in parts if "text" in part] or [status_text(subtask.report)]
        if others := [part for part in parts if "text" not in part]:
            names = ", ".join(part.get("filename") or str(kind_of(part)) for part in others)
            command = f"akshi-node task get {subtask.id.hex()[:8]} --save DIR"
            texts.append(f"It also returned {names}. On my node, this saves it: `{command}`")
        if any(map(is_patch, parts)):
            origin = {"delegated": self._delegations.conversation_of(subtask.id.hex())}
            # The post goes to every device, and only a DID names a node on all of them.
            commands = checkout_commands([{"metadata": origin}], lambda did: did)
            texts += [f"To get a branch, run in your repository: `{line}`" for line in commands]
        return "\n\n".join([f"{address} has finished {job}:", *filter(None, texts)])

"""Runs tasks in their conversation's workspace, one at a time and with permission checks.

    wait in line ─▶ check repository access ─▶ clone ─▶ label ─▶ job mark ─▶ prompt

The node records host calls but not file changes, so it cannot replay such a task. An attempt that
finds a job mark resumes with the existing files, if `job_mark.py` allows it and the agent has
`resume` set. Otherwise the task fails.
"""

import json
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

import trio

from identity.trust import Capability
from sandbox.agents.attempt import Attempt
from sandbox.agents.job_mark import ACTED, PROMPTED, RESUMES_MAX, STOPPED, mark_of, resumes_in
from sandbox.agents.task_context import TaskContext
from sandbox.agents.worker_session import KillReason, WorkerBroken, WorkerSession
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.formats.hints import run_on
from sandbox.hostcall import AttemptLimits
from sandbox.pacing import alarm
from sandbox.pacing.signal import Signal
from sandbox.ports import AttemptFailed, OpenWorkspace, Outcome
from sandbox.rules.permissions import Use, refusal
from sandbox.runtimes.native.in_jail.acp.akshi_git import is_fetch
from sandbox.runtimes.native.loopback.last_prompt import KEPT

POLL_S: Final = 1.0  # permissions are polled, because their expiry raises no alarm
_ONLY_ONCE: Final = "the task was interrupted, and a prompt never runs twice"
_INTERRUPTED: Final = {
    ACTED: (
        "the task was interrupted after a call that may have had side effects, which must not "
        "be repeated"
    ),
    STOPPED: "the task was interrupted when its node was stopped or restored",
    mark_of(RESUMES_MAX): f"the task was interrupted {RESUMES_MAX + 1} times",
}
_HALTED: Final = f"payments are stopped; to continue, {run_on('its node')} akshi-node spend resume"


class ConversationTurns:
    """Serializes each conversation's tasks in arrival order."""

    def __init__(self) -> None:
        self._tasks: dict[bytes, Path] = {}  # queued and running tasks
        self._waiting: dict[Path, dict[bytes, int]] = {}
        self._holders: dict[Path, bytes] = {}
        self._changed = Signal()

    async def take(
        self, task_id: bytes, directory: Path, number: int, *, on_wait: Callable[[], None]
    ) -> None:
        """Lock the workspace `directory` for a task. Queued tasks with a lower `number` go first.

        `on_wait` is called each time that the task has to wait.
        """
        self._tasks[task_id] = directory
        queue = self._waiting.setdefault(directory, {})
        queue[task_id] = number
        await trio.lowlevel.checkpoint()  # let tasks that start together all join the queue first
        while directory in self._holders or min(queue.values()) < number:
            on_wait()
            await self._changed.watch().wait()
        self._holders[directory] = task_id

    def leave(self, task_id: bytes) -> None:
        """Release the task's workspace lock, or remove the task from the queue for that lock.

        Safe to call repeatedly.
        """
        if (directory := self._tasks.pop(task_id, None)) is None:
            return
        if self._holders.get(directory) == task_id:
            del self._holders[directory]
        del self._waiting[directory][task_id]
        if not self._waiting[directory]:
            del self._waiting[directory]
        self._changed.notify()

    def ahead_of(self, task_id: bytes) -> bytes | None:
        """Return the task holding the directory that `task_id` is waiting for, or None."""
        directory = self._tasks.get(task_id)
        holder = None if directory is None else self._holders.get(directory)
        return None if holder == task_id else holder


async def outcome_in_workspace(
    session: WorkerSession[Attempt], limits: AttemptLimits, directory: str
) -> Outcome | WorkerBroken:
    """Check permissions, run the task in the git workspace `directory`, and return its outcome.

    The task must hold the lock on `directory`.

    Raises:
        PortRefused: The workspace or the task's resume marker could not be stored.
    """
    context = session.attempt.context
    port = context.ports.workspaces
    if port is None or not directory:
        return AttemptFailed(
            "agent-stopped", "the agent had no workspace for this task; send it again"
        )
    resumes = 0
    if (found := context.ports.memory.recall(context.task.id, 0)) is not None:
        is_wanted = context.agent.resume
        before = resumes_in(found.answer)
        if not is_wanted or before is None or before >= RESUMES_MAX:
            why = _INTERRUPTED.get(found.answer, _ONLY_ONCE) if is_wanted else _ONLY_ONCE
            return AttemptFailed("interrupted", f"{why}; {KEPT}")
        resumes = before + 1
    if refused := _refusal(context):
        _record(context, AuditEvent.AGENT, "workspace-refused", refused.why)
        return refused
    async with AsyncExitStack() as stack:
        try:
            with context.clock_paused():
                opening = stack.enter_async_context(port.open(context.task, context.agent))
                workspace = await context.waited(opening)
                # Do not start a job that the shutdown would interrupt.
                if context.ports.acts.is_draining(context.agent.name):
                    await context.waited(context.ports.acts.wait_admitted(context.agent.name))
        except PortRefused:
            if not context.is_abandoned:
                raise
        if context.is_abandoned:
            session.end(KillReason.CANCELLED if context.is_cancelled else KillReason.TIMEOUT)
            return await session.outcome(limits)  # reports the first reason passed to `end`
        _begin(context, workspace, resumes)
        if resumes:
            _note_resumed(context, resumes)
        await context.ports.memory.flushed()
        return await _while_allowed(session, limits)


def _begin(context: TaskContext, workspace: OpenWorkspace, resumes: int) -> None:
    """Store the workspace's data flow label, and durably mark the task as resumable.

    `resumes` is the number of times that the task has resumed. Raises PortRefused.
    """
    if (tracker := context.tracker) is not None:
        tracker.join_workspace(workspace)
    elif workspace.label is not None:
        workspace.keep_label(None)
    memory = context.ports.memory
    task_id = context.task.id
    with memory.transaction(durable=True):
        if resumes:
            memory.conclude(task_id, 0, mark_of(resumes))
        else:
            memory.remember(task_id, 0, PROMPTED, mark_of(0))
    context.answers.is_replayed = False


def _note_resumed(context: TaskContext, resumes: int) -> None:
    """Withdraw the previous attempt's approval requests and questions, and record the resume."""
    ports = context.ports
    task = context.task
    if ports.approvals is not None:
        with suppress(AuditUnavailable):  # the request will expire; no call is waiting for it
            ports.approvals.withdraw(task.id, "the task was interrupted")
    if ports.conversations is not None:
        ports.conversations.withdraw(task.id, None)
    why = f"after an interruption ({resumes} of at most {RESUMES_MAX})"
    _record(context, AuditEvent.AGENT, "resumed", why)
    if ports.steps is not None:
        ports.steps.note_resumed(task, why)


async def _while_allowed(
    session: WorkerSession[Attempt], limits: AttemptLimits
) -> Outcome | WorkerBroken:
    """Run a coding agent's task, and kill the agent if the task loses its permission to run.

    Refusing its calls would not be enough, because coding agents ignore refusals. A graceful
    shutdown waits for the task, unless the task is blocked on a user or on that shutdown.
    """
    context = session.attempt.context
    refused = None

    async def watch(set_idle: Callable[[bool], None]) -> None:
        nonlocal refused
        while (refused := _refusal(context)) is None:
            set_idle(any(call.needs_others for call in context.calls.values()))
            with trio.move_on_after(POLL_S):
                await alarm.wait()
        session.end(KillReason.AGENT_STOPPED)
        _record(context, AuditEvent.KILLED, refused.code, refused.why)

    with context.ports.acts.job(context.agent.name, f"task {context.task.id.hex()[:8]}") as idle:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, idle)
            outcome = await session.outcome(limits)
            nursery.cancel_scope.cancel()
    return outcome if refused is None else AttemptFailed(refused.code, f"{refused.why}; {KEPT}")


def _record(context: TaskContext, event: AuditEvent, code: str, why: str) -> None:
    with suppress(AuditUnavailable):  # an audit failure must not change the outcome
        context.agent_context.note(event, code=code, detail=why, task=context.task)


def _refusal(context: TaskContext) -> AttemptFailed | None:
    """Return the failure for a task that is currently not permitted to run, or None."""
    agent = context.agent
    use = Use(Capability.FILESYSTEM, agent.repository_name)
    if found := refusal(context.permissions(), None):
        return AttemptFailed(found[0].value, found[1])
    for party in context.permissions():
        if refusal([party], use):
            remedy = party.hint and f"; {party.hint} --cap {use}"
            why = f"{party.who} may not read the repository of {agent.name}{remedy}"
            return AttemptFailed(FaultCode.NOT_ALLOWED.value, why)
    is_halted = agent.spend is not None and context.agent_context.host_context.spend_halted
    if is_halted and not is_fetch(json.loads(context.task.message_json)):
        return AttemptFailed(FaultCode.NOT_ALLOWED.value, _HALTED)
    return None

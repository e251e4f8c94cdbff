"""Run a task in the workspace of its conversation: in its turn, and with the right.

    its turn ─▶ may the sender read the repository? ─▶ the clone ─▶ label ─▶ mark ─▶ the prompt

The node remembers host calls, but not what a program has done to its files, so it cannot replay
such a task. An attempt that finds the mark goes on in the same files if `job_mark.py` allows that
and the agent has `resume`; else it fails.
"""

import json
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

import trio

from identity.trust import Capability
from sandbox.agents.attempt import Attempt, Ending, WorkerBroken, WorkerSession
from sandbox.agents.job_mark import ACTED, PROMPTED, RESUMES_MAX, STOPPED, mark_of, resumes_in
from sandbox.agents.task_context import TaskContext
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.hostcall import AttemptLimits
from sandbox.pacing import alarm
from sandbox.pacing.signal import Signal
from sandbox.ports import AttemptFailed, OpenWorkspace, Outcome
from sandbox.rules.permissions import Use, refusal
from sandbox.runtimes.native.in_jail.acp.akshi_git import is_fetch
from sandbox.runtimes.native.loopback.last_prompt import KEPT

POLL_S: Final = 1.0  # between two polls of the rights of a running task; their end rings no alarm
_ONLY_ONCE: Final = "it was interrupted, and a prompt never runs twice"
_INTERRUPTED: Final = {
    ACTED: "it was interrupted after a call that may have acted outside, which must not repeat",
    STOPPED: "it was interrupted when its node was stopped or restored",
    mark_of(RESUMES_MAX): f"it was interrupted {RESUMES_MAX + 1} times",
}
_HALTED: Final = "payments are stopped; to go on, on its node, run: akshi-node spend resume"


class ConversationTurns:
    """Lets the tasks of each conversation run one after the other, in the order of arrival."""

    def __init__(self) -> None:
        self._tasks: dict[bytes, Path] = {}  # those that wait or have their turn
        self._waiting: dict[Path, dict[bytes, int]] = {}
        self._holders: dict[Path, bytes] = {}
        self._changed = Signal()

    async def take(
        self, task_id: bytes, directory: Path, number: int, *, on_wait: Callable[[], None]
    ) -> None:
        """Return when no task has `directory`, and none with a lower number waits for it."""
        self._tasks[task_id] = directory
        line = self._waiting.setdefault(directory, {})
        line[task_id] = number
        await trio.lowlevel.checkpoint()  # tasks that begin together come in any order
        while directory in self._holders or min(line.values()) < number:
            on_wait()
            await self._changed.watch().wait()
        self._holders[directory] = task_id

    def leave(self, task_id: bytes) -> None:
        """End the turn of the task, or its wait; do nothing if it has neither."""
        if (directory := self._tasks.pop(task_id, None)) is None:
            return
        if self._holders.get(directory) == task_id:
            del self._holders[directory]
        del self._waiting[directory][task_id]
        if not self._waiting[directory]:
            del self._waiting[directory]
        self._changed.notify()

    def ahead_of(self, task_id: bytes) -> bytes | None:
        """Return the task whose turn this one waits behind, or None."""
        directory = self._tasks.get(task_id)
        holder = None if directory is None else self._holders.get(directory)
        return None if holder == task_id else holder


async def outcome_in_workspace(
    session: WorkerSession[Attempt], limits: AttemptLimits, directory: str
) -> Outcome | WorkerBroken:
    """Do as `session.outcome`, if the task may run. It has the turn of `directory`.

    Raises:
        PortRefused: the workspace or the mark could not be stored.
    """
    context = session.attempt.context
    port = context.ports.workspaces
    if port is None or not directory:
        return AttemptFailed("agent-stopped", "the agent had no workspace for it; send it again")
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
                if context.ports.acts.is_draining(context.agent.name):  # it would be cut off
                    await context.waited(context.ports.acts.wait_admitted(context.agent.name))
        except PortRefused:
            if not context.is_abandoned:
                raise
        if context.is_abandoned:
            session.end(Ending.CANCELLED if context.is_cancelled else Ending.TIMEOUT)
            return await session.outcome(limits)  # it tells the first reason
        _begin(context, workspace, resumes)
        if resumes:
            _note_resumed(context, resumes)
        await context.ports.memory.flushed()
        return await _while_allowed(session, limits)


def _begin(context: TaskContext, workspace: OpenWorkspace, resumes: int) -> None:
    """Store the label and the mark, which must outlast a power cut. Raises PortRefused."""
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
    """Take back what the last attempt has asked, and say that the task goes on."""
    ports = context.ports
    task = context.task
    if ports.approvals is not None:
        with suppress(AuditUnavailable):  # then the request expires; no call waits for it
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
    """Run the task, and kill it when it loses a right: such agents work on after a refusal.

    An orderly end waits for it, unless it can do nothing by itself.
    """
    context = session.attempt.context
    refused = None

    async def watch(set_idle: Callable[[bool], None]) -> None:
        nonlocal refused
        while (refused := _refusal(context)) is None:
            set_idle(any(call.needs_others for call in context.calls.values()))
            with trio.move_on_after(POLL_S):
                await alarm.wait()
        session.end(Ending.AGENT_STOPPED)
        _record(context, AuditEvent.KILLED, refused.code, refused.why)

    with context.ports.acts.job(context.agent.name, f"task {context.task.id.hex()[:8]}") as idle:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, idle)
            outcome = await session.outcome(limits)
            nursery.cancel_scope.cancel()
    return outcome if refused is None else AttemptFailed(refused.code, f"{refused.why}; {KEPT}")


def _record(context: TaskContext, event: AuditEvent, code: str, why: str) -> None:
    with suppress(AuditUnavailable):  # the task has ended, even if the log cannot store that
        context.agent_context.note(event, code=code, detail=why, task=context.task)


def _refusal(context: TaskContext) -> AttemptFailed | None:
    """Return the end of a task that may not run now, or None."""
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

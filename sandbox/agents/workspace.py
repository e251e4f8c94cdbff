"""Run a task in the workspace of its conversation: in its turn, with the right, and only once.

    its turn ─▶ may the sender read the repository? ─▶ the clone ─▶ label ─▶ mark ─▶ the prompt

The node remembers host calls, but not what a program has done to its files, so it cannot replay
such a task. The mark is its first stored call, and an attempt that finds it fails.
"""

import hashlib
import json
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

import trio

from identity.trust import Capability
from sandbox.agents.attempt import Attempt, Ending, WorkerBroken, WorkerSession
from sandbox.agents.task_context import TaskContext
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.gate import whole
from sandbox.hostcall import AttemptLimits
from sandbox.pacing import alarm
from sandbox.pacing.signal import Signal
from sandbox.ports import AttemptFailed, OpenWorkspace, Outcome
from sandbox.rules.permissions import Use, refusal
from sandbox.runtimes.native.loopback.akshi_git import is_fetch
from sandbox.runtimes.native.loopback.last_prompt import KEPT

PROMPTED: Final = hashlib.sha256(b"akshi: the agent has the prompt").digest()  # the mark's request
POLL_S: Final = 1.0  # between two polls of the rights of a running task; their end rings no alarm
_INTERRUPTED: Final = f"it was interrupted, and a prompt never runs twice; {KEPT}"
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
    if context.ports.memory.recall(context.task.id, 0) is not None:
        return AttemptFailed("interrupted", _INTERRUPTED)
    if refused := _refusal(context):
        _record(context, AuditEvent.AGENT, "workspace-refused", refused.why)
        return refused
    async with AsyncExitStack() as stack:
        try:
            with context.clock_paused():
                opening = stack.enter_async_context(port.open(context.task, context.agent))
                workspace = await context.waited(opening)
        except PortRefused:
            if not context.is_abandoned:
                raise
        if context.is_abandoned:
            session.end(Ending.CANCELLED if context.is_cancelled else Ending.TIMEOUT)
            return await session.outcome(limits)  # it tells the first reason
        _begin(context, workspace)
        await context.ports.memory.flushed()
        return await _while_allowed(session, limits)


def _begin(context: TaskContext, workspace: OpenWorkspace) -> None:
    """Store the label and the mark, which must outlast a power cut. Raises PortRefused."""
    if (tracker := context.tracker) is not None:
        tracker.join_workspace(workspace)
    elif workspace.label is not None:
        workspace.keep_label(None)
    with context.ports.memory.transaction(durable=True):
        context.ports.memory.remember(context.task.id, 0, PROMPTED, whole(""))
    context.answers.is_replayed = False


async def _while_allowed(
    session: WorkerSession[Attempt], limits: AttemptLimits
) -> Outcome | WorkerBroken:
    """Run the task, and kill it when it loses a right: such agents work on after a refusal."""
    context, refused = session.attempt.context, None

    async def watch() -> None:
        nonlocal refused
        while (refused := _refusal(context)) is None:
            with trio.move_on_after(POLL_S):
                await alarm.wait()
        session.end(Ending.AGENT_STOPPED)
        _record(context, AuditEvent.KILLED, refused.code, refused.why)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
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

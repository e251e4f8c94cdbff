"""Make a task that a restore has set back ask before it changes anything outside the node.

A restored backup lacks what its tasks did afterward, and the node cannot find that out. So the
first change that such a task wants to make needs an approval, whatever the agent's rules say. If it
had not made that change, it had not made the later ones either, so one approval is enough.

Changes that the restore has undone need none, such as those to the agent's own database, or to a
journal that no other node has. Spec: docs/spec/approvals.md#after-a-restore.
"""

import hashlib
from functools import cached_property
from typing import Final

from identity.trust import Capability
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities.a2a import SendTask
from sandbox.capabilities.base import Effect, HostCall, NodeState, Unreadable
from sandbox.capabilities.journal import AppendEntry
from sandbox.capabilities.mcp import READS
from sandbox.capabilities.named_journals import JournalWrite
from sandbox.capabilities.records import UpdateRecords
from sandbox.gate import Request
from sandbox.rules.approvals import SHOWN_BYTES_MAX

# Subtasks, replies to them, and new schedules are stored locally, but then act on their own.
_STARTS_WORK: Final = (SendTask.name, "schedule.add-")
_HEAD_BYTES: Final = 2_000  # enough to recognize a request


class RepeatGuard:
    """Decides which calls of one attempt may repeat a change. Its methods may raise PortRefused."""

    def __init__(self, context: TaskContext, *, is_consumers: bool) -> None:
        self._task = context.task
        self._ports = context.ports
        self._is_consumers = is_consumers

    @cached_property
    def _may_have_run(self) -> bool:
        return self._ports.memory.may_have_run(self._task.id)

    @property
    def must_ask(self) -> bool:
        """Whether the task may have run, and nobody has approved one of its changes since."""
        return self._may_have_run and self._ports.memory.must_ask_again(self._task.id)

    def may_repeat(self, request: Request, state: NodeState) -> bool:
        """Return whether a call needs approval because the task may have made it before."""
        if request.function.effect not in {Effect.LOCAL, Effect.OUTSIDE} or not self._may_have_run:
            return False
        # Calls that overlap each ask. The answer to one must not overrule the denial of another.
        approvals = self._ports.approvals
        is_asked = approvals is not None and approvals.has_asked(self._task.id, request.number)
        return (is_asked or self.must_ask) and self._changes_outside(request.call, state)

    def note_approved(self) -> None:
        """In the open transaction, let the task make its later changes without asking."""
        self._ports.memory.allow_changes(self._task.id)

    def _changes_outside(self, call: HostCall, state: NodeState) -> bool:
        match call:
            case AppendEntry():
                return self._is_shared(self._task.agent)
            case UpdateRecords() if self._is_consumers:
                # A restored consumer skips the additions that it has made, and so need not ask.
                is_plain = not all(update["apply"] for update in call.options["updates"])
                return is_plain and self._is_shared(call.journal)
            case JournalWrite():
                return self._is_shared(call.journal)
            case Unreadable():
                return False
        if call.capability is Capability.MCP:
            return READS not in state.fields
        return call.is_irreversible or call.name.startswith(_STARTS_WORK)

    def _is_shared(self, journal: str) -> bool:
        labels = self._ports.labels
        return labels is None or bool(labels.of_entries(journal).outside)


def abridged(shown: bytes) -> bytes:
    """Return a call's canonical form, or a description if it is too large for a request.

    This is only for calls that the agent's rules allow, so that nobody has to review the content.
    """
    if len(shown) <= SHOWN_BYTES_MAX:
        return shown
    head = shown[:_HEAD_BYTES].decode(errors="ignore")
    digest = hashlib.sha256(shown).hexdigest()
    return f"{len(shown):,} bytes with the SHA-256 {digest}, which begin:\n{head}".encode()

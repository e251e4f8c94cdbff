"""Decide whether a new message waits for its conversation's unfinished tasks.

A message normally waits, so that the agent sees the previous answer. It goes ahead if those tasks
are slow or blocked. It then starts with a note that lists them, because the agent's history only
has finished turns.
"""

from dataclasses import dataclass, field
from typing import Any, Final

import trio

from akshi_mesh.assistant.channels.approvals import ChatApprovals
from akshi_mesh.assistant.channels.messenger import join_lines
from akshi_mesh.assistant.channels.outbound import AnswerCollector
from akshi_mesh.assistant.channels.parts import untyped_part
from akshi_mesh.assistant.channels.store import ChannelStore, ChatRoute, ChatTask
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import TaskInfo
from sandbox.rules.origins import UNTYPED, VOICE, origin_of, with_origin

# The longest wait for a task. A local model on an old laptop can take this long.
TURN_S: Final = 120.0
# The longest wait for a task that is blocked on one device, subtask or tool call. A reconnection or
# an ordinary tool call takes less.
STALL_S: Final = 10.0
SHOWN_MAX: Final = 5  # open requests in one note
SHOWN_CHARS_MAX: Final = 500  # per request
_NOTE_START: Final = (
    "(A note from the node: these earlier requests are still open and will be answered "
    "separately. Do not carry them out again."
)
_NOTE_END: Final = "The new message follows.)"


@dataclass(slots=True)
class _Timing:
    """When a task was first seen, and when it was first seen waiting for each of its blockers."""

    started_s: float = field(default_factory=trio.current_time)
    blocked_since_s: dict[str, float] = field(default_factory=dict)


@dataclass(eq=False, repr=False)
class OpenTasks:
    """Tracks how long a channel's unfinished tasks have run, and what they are waiting for."""

    node: NodeContext
    store: ChannelStore
    answers: AnswerCollector
    approvals: ChatApprovals
    _timings: dict[ChatTask, _Timing] = field(default_factory=dict)

    def start_timing(self, task: ChatTask) -> None:
        """Start timing `task` unless it is timed already, and forget the finished tasks."""
        for finished in self._timings.keys() - self.store.tasks():
            del self._timings[finished]
        self._timings.setdefault(task, _Timing())

    async def is_asking(self, route: ChatRoute) -> bool:
        """Return whether `route` replies to a question that its task is still asking."""
        for task, info in await self._unfinished(route.context_id):
            if task.id == route.task_id and info["question"]:
                return info["question"]["id"] == route.question_id
        return False

    async def is_busy(self, context_id: str) -> bool:
        """Return whether a task of the conversation is likely to end soon."""
        for task, info in await self._unfinished(context_id):
            if self._needed_from_owner(info):
                continue
            timing = self._timings.setdefault(task, _Timing())  # a restart loses the timings
            if trio.current_time() - timing.started_s >= TURN_S:
                continue
            blocker = await self._blocker(info)
            if blocker is None:
                return True
            now_s = trio.current_time()
            if now_s - timing.blocked_since_s.setdefault(blocker, now_s) < STALL_S:
                return True
        return False

    async def open_requests_note(self, context_id: str) -> list[dict[str, Any]]:
        """Return the parts of the note about a conversation's unfinished requests, if any."""
        row = self.store.row
        lines = []
        has_speech = False
        for task, info in (await self._unfinished(context_id))[-SHOWN_MAX:]:
            turns = await self.node.call(tasks.turns, row.agent, context_id, task_id=task.id)
            parts = [part for turn in turns[:1] for part in turn["message"]["parts"]]
            parts = [part for part in parts if _may_repeat(part, is_trusted=row.is_trusted)]
            if any(origin_of(part) == VOICE for part in parts):
                has_speech = True
            words = [word for part in parts for word in part["text"].split()]
            request = " ".join(words)[:SHOWN_CHARS_MAX]
            state = self._needed_from_owner(info) or "Still in progress"
            lines.append(f"- {state}: {request or '(only attachments)'}")
        if not lines:
            return []
        note = join_lines(_NOTE_START, *lines, _NOTE_END)
        if has_speech and row.is_trusted:
            # The file name makes the note an attachment on a node that does not know this origin.
            return [with_origin({"text": note, "filename": "open-requests.txt"}, VOICE)]
        return [await untyped_part(self.node, note, is_trusted=row.is_trusted)]

    async def _unfinished(self, context_id: str) -> list[tuple[ChatTask, TaskInfo]]:
        found = []
        for task in self.store.tasks():
            if task.context_id == context_id:
                info = await self.answers.look_up(task)
                if info is not None and not info["final"]:
                    found.append((task, info))
        return found

    def _needed_from_owner(self, info: TaskInfo) -> str | None:
        """Describe what a task needs from the owner, if anything."""
        if self.approvals.is_awaited_by(info):
            return "Waiting for approval, which the user gives only on the approval request itself"
        if info["question"]:
            return "Waiting for the user's answer to a question"
        return "Paused until the user resumes it" if info.get("is_held") else None

    async def _blocker(self, info: TaskInfo) -> str | None:
        """Identify the device, subtask or tool call that a task waits for, if any."""
        if info["direction"] == "sent" and info["why"]:
            return "device"
        _, *subtasks = await self.node.call(tasks.spans, info["id"])
        # For an agent on another device, only the steps show a delegated job.
        steps = await self.node.call(tasks.steps, info["id"])
        awaited = [subtask.id for subtask in subtasks if subtask.ended_ms is None]
        awaited += [f"step {step.number}" for step in steps if step.status == "running"]
        return awaited[0] if awaited else None


def _may_repeat(part: dict[str, Any], *, is_trusted: bool) -> bool:
    """Return whether the note may quote `part` without giving it more trust than it had.

    In a trusted chat, the note counts as the owner's text or speech, so it must not quote
    attachments or other people's messages. In an untrusted chat, the note is untrusted anyway.
    """
    # An earlier note is an ordinary text part of its request, so only its first words identify it.
    if "text" not in part or part["text"].startswith(_NOTE_START):
        return False
    if not is_trusted or origin_of(part) == VOICE:
        return True
    return "filename" not in part and part.get("metadata", UNTYPED) == UNTYPED

"""Store what an assistant keeps with a conversation: each turn's tool calls, and its notes.

Both are opaque text, stored under the task that wrote them. They can only be read while that task
has a message in the conversation, because the conversation's label then includes the task's.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.assistant.calls.base import TURN_BYTES_MAX
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.tasks.conversations import UNAPPROVED, UNFINISHED
from sync.tasks.dialogue import client_history
from sync.tasks.fragments import MESSAGES
from sync.tasks.rows import ReceivedTask
from sync.tasks.transcripts import message_json, turn_times

HISTORY_BYTES_MAX: Final = 2 * TURN_BYTES_MAX  # per prompt; older turns keep only their text
# More than a prompt holds, so that a turn can be summarized before it falls out.
LOADED_BYTES_MAX: Final = HISTORY_BYTES_MAX + 2 * TURN_BYTES_MAX
AGENT_TURNS_MAX: Final = 1_000  # at most 64 MB per agent; older turns lose their tool calls
AGENT_NOTES_MAX: Final = 1_000  # likewise; only long conversations have notes
RUNNING_WAIT_MS: Final = 2_000  # for the cancellation that follows a correction
CANCELED_WAIT_MS: Final = 15_000  # a canceled guest is killed well before this


@dataclass(eq=False, repr=False)
class HistoryStore:
    """The part of `AssistantPort` that concerns conversations.

    Attributes:
        received: looks up a task that this node runs.
        undone_in: returns the tasks of a conversation whose changes the owner has undone.
    """

    database: Database
    received: Callable[[bytes], ReceivedTask | None]
    undone_in: Callable[[bytes], Container[bytes]] = field(default=lambda _key: (), kw_only=True)

    @refuse_without_storage()
    def save_tool_history(self, task: TaskRun, text: str) -> None:
        conversation = self._key(task)
        if conversation is None:
            return
        self.database.execute(
            "REPLACE INTO tool_history VALUES (NULL, ?, ?, ?, ?)",
            (task.id, conversation, task.agent, text),
        )
        # The emptied row tells a later turn that there were calls. Each save displaces at most one.
        self.database.execute(
            "UPDATE tool_history SET messages = '' WHERE number = (SELECT number FROM tool_history"
            " WHERE agent = ? ORDER BY number DESC LIMIT 1 OFFSET ?)",
            (task.agent, AGENT_TURNS_MAX),
        )

    @refuse_without_storage()
    def save_notes(self, task: TaskRun, text: str) -> None:
        conversation = self._key(task)
        if conversation is None:
            return
        # The latest readable notes stay, for tasks that start before this one has ended.
        readable = self._latest_notes(conversation)
        self.database.execute(
            "DELETE FROM conversation_notes WHERE conversation = ? AND number < ?",
            (conversation, readable[0] if readable else 0),
        )
        self.database.execute(
            "REPLACE INTO conversation_notes VALUES (NULL, ?, ?, ?, ?)",
            (task.id, conversation, task.agent, text),
        )
        self.database.execute(
            "DELETE FROM conversation_notes WHERE number IN (SELECT number FROM conversation_notes"
            " WHERE agent = ? ORDER BY number DESC LIMIT -1 OFFSET ?)",
            (task.agent, AGENT_NOTES_MAX),
        )

    @refuse_without_storage()
    def tool_history(self, task: TaskRun) -> dict[str, str]:
        rows = self.database.rows(
            "SELECT message ->> 'messageId', task_id, octet_length(messages)"
            f" FROM {MESSAGES} AS earlier JOIN tool_history USING (task_id)"
            " WHERE key = ? AND kind = 'task' ORDER BY earlier.number DESC",
            (self._key(task),),
        )
        history = {}
        bytes_left = HISTORY_BYTES_MAX
        for message_id, task_id, size_bytes in rows:
            bytes_left -= size_bytes
            if bytes_left < 0 or not size_bytes:
                break
            history[message_id] = self._calls_of(task_id)
        return history

    @refuse_without_storage()
    def conversation(self, task: TaskRun) -> dict[str, object] | None:
        key = self._key(task)
        if key is None:
            return None
        _, notes_number, notes = self._latest_notes(key) or (0, 0, None)
        return {"notes": notes, "notes_number": notes_number, "messages": self._entries(key)}

    @refuse_without_storage()
    def message_times(self, task: TaskRun) -> dict[str, int]:
        rows = turn_times(self.database, self._key(task))
        times = {str(number): at_ms for number, at_ms in rows}
        received = self.received(task.id)
        return times if received is None else times | {"current": received.created_ms}

    @refuse_without_storage()
    def wait_for_earlier_turns_ms(self, task: TaskRun) -> int:
        rows = self.database.rows(
            "SELECT task_id FROM tool_history WHERE conversation = ?1 AND task_id != ?2"
            f" AND task_id NOT IN (SELECT task_id FROM {MESSAGES} WHERE key = ?1)",
            (self._key(task), task.id),
        )
        others = (self.received(task_id) for (task_id,) in rows)
        running = [other for other in others if other is not None and other.finished_ms is None]
        if not running:
            return 0
        return CANCELED_WAIT_MS if any(other.cancel for other in running) else RUNNING_WAIT_MS

    def has_data(self, task_id: bytes) -> bool:
        """Return whether a task has stored tool calls or notes."""
        sql = (
            "SELECT 1 FROM tool_history WHERE task_id = ?1"
            " UNION ALL SELECT 1 FROM conversation_notes WHERE task_id = ?1 LIMIT 1"
        )
        return self.database.value(sql, (task_id,)) is not None

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Delete the tool calls and notes of an erased task."""
        with self.database.joined():
            self.database.execute("DELETE FROM tool_history WHERE task_id = ?", (task_id,))
            self.database.execute("DELETE FROM conversation_notes WHERE task_id = ?", (task_id,))

    def _entries(self, key: bytes) -> list[dict[str, object]]:
        """Describe a conversation's messages, oldest first. See docs/spec/agent-abi.md."""
        rows = self.database.rows(
            "SELECT said.number, message ->> 'messageId', octet_length(message), kind,"
            f" said.task_id, octet_length(messages) FROM {MESSAGES} AS said"
            " LEFT JOIN tool_history AS calls ON calls.task_id = said.task_id"
            " AND conversation = key AND kind IN ('task', ?2, ?3)"
            " WHERE key = ?1 ORDER BY said.number DESC",
            (key, UNFINISHED, UNAPPROVED),
        )
        entries = []
        undone = self.undone_in(key)
        bytes_left = LOADED_BYTES_MAX
        for number, message_id, size_bytes, kind, task_id, calls_bytes in rows:
            entry: dict[str, object] = {"number": number, "id": message_id, "bytes": size_bytes}
            if kind in (UNFINISHED, UNAPPROVED):
                if calls_bytes is None:
                    continue
                bytes_left -= size_bytes
                entry["unfinished"] = self._message(number) if bytes_left >= 0 else {"parts": []}
                entry["awaited_approval"] = kind == UNAPPROVED
            if task_id in undone:
                entry["is_undone"] = True
            if calls_bytes is not None:
                bytes_left -= calls_bytes
                is_loaded = calls_bytes > 0 and bytes_left >= 0
                entry["calls"] = self._calls_of(task_id) if is_loaded else None
            entries.append(entry)
        return entries[::-1]

    def _latest_notes(self, key: bytes) -> tuple[int, int, str] | None:
        """Return the row number of the newest readable notes, their task's position, and text."""
        row = self.database.row(
            "SELECT notes.number, said.number, text FROM conversation_notes AS notes"
            f" JOIN {MESSAGES} AS said ON key = conversation"
            " AND said.task_id = notes.task_id"
            " WHERE conversation = ? ORDER BY notes.number DESC LIMIT 1",
            (key,),
        )
        return None if row is None else (row[0], row[1], row[2])

    def _calls_of(self, task_id: bytes) -> str:
        sql = "SELECT messages FROM tool_history WHERE task_id = ?"
        return str(self.database.value(sql, (task_id,)))

    def _message(self, number: int) -> object:
        return json.loads(message_json(self.database, number))

    def _key(self, task: TaskRun) -> bytes | None:
        """Return the database key of the conversation that `task` belongs to.

        Return None if the task is unknown, or if its sender passed the conversation history with
        the message instead of having this node store it.
        """
        received = self.received(task.id)
        if received is None or client_history(received.message) is not None:
            return None
        return received.conversation_key

"""The node's `AssistantPort`: facts per sender, and tool history per conversation."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.assistant import TURN_BYTES_MAX
from sandbox.errors import ActFailed, FaultCode
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.tasks.dialogue import given_history
from sync.tasks.label_bits import LabelBits
from sync.tasks.rows import ReceivedTask

SENDER_FACTS_MAX: Final = 200  # all of them are in every prompt
AGENT_FACTS_MAX: Final = 5_000  # across senders, since a peer can invent any number of them
HISTORY_BYTES_MAX: Final = 2 * TURN_BYTES_MAX  # per prompt; older turns keep only their text
AGENT_TURNS_MAX: Final = 1_000  # at most 64 MB per agent; the oldest are deleted


@dataclass(eq=False, repr=False)
class AssistantStore:
    """Stores assistants' remembered facts and tool call history in the node's database.

    Implements `AssistantPort`.

    Attributes:
        received: looks up a task that this node runs.
        label_bits: returns what kinds of data a running task has read, or None if unknown.
    """

    database: Database
    received: Callable[[bytes], ReceivedTask | None]
    label_bits: Callable[[bytes], LabelBits | None]

    def local_zone_name(self) -> str:
        setting = os.environ.get("TZ", "/etc/localtime").removeprefix(":")
        if setting.startswith("/"):
            return str(Path(setting).resolve()).partition("/zoneinfo/")[2]
        return setting

    @refuse_without_storage()
    def save_tool_history(self, task: TaskRun, text: str) -> None:
        conversation = self._conversation(task)
        if conversation is None:
            return
        self.database.execute(
            "REPLACE INTO tool_history VALUES (NULL, ?, ?, ?, ?)",
            (task.id, conversation, task.agent, text),
        )
        self.database.execute(
            "DELETE FROM tool_history WHERE number IN (SELECT number FROM tool_history"
            " WHERE agent = ? ORDER BY number DESC LIMIT -1 OFFSET ?)",
            (task.agent, AGENT_TURNS_MAX),
        )

    @refuse_without_storage()
    def tool_history(self, task: TaskRun) -> dict[str, str]:
        # The join limits the result to tasks whose labels are part of the conversation's label.
        rows = self.database.rows(
            "SELECT message ->> 'messageId', task_id, octet_length(messages)"
            " FROM conversation_messages AS earlier JOIN tool_history USING (task_id)"
            " WHERE key = ? AND kind = 'task' ORDER BY earlier.number DESC",
            (self._conversation(task),),
        )
        history = {}
        bytes_left = HISTORY_BYTES_MAX
        for message_id, task_id, size_bytes in rows:
            bytes_left -= size_bytes
            if bytes_left < 0:
                break
            sql = "SELECT messages FROM tool_history WHERE task_id = ?"
            history[message_id] = self.database.value(sql, (task_id,))
        return history

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Delete the tool history of an erased task."""
        with self.database.joined():
            self.database.execute("DELETE FROM tool_history WHERE task_id = ?", (task_id,))

    def _conversation(self, task: TaskRun) -> bytes | None:
        """Return the database key of the conversation that `task` belongs to.

        Return None if the task is unknown, or if its sender passed the conversation history with
        the message instead of having this node store it.
        """
        received = self.received(task.id)
        if received is None or given_history(received.message) is not None:
            return None
        return received.conversation_key

    @refuse_without_storage()
    def recall(self, task: TaskRun) -> list[str]:
        sql = "SELECT text FROM memory_facts WHERE agent = ? AND principal = ? ORDER BY id"
        return [text for (text,) in self.database.rows(sql, _memory_key(task))]

    @refuse_without_storage()
    def has_private_facts(self, task: TaskRun) -> bool:
        sql = "SELECT max(is_private) FROM memory_facts WHERE agent = ? AND principal = ?"
        return bool(self.database.value(sql, _memory_key(task)))

    @refuse_without_storage()
    def remember(self, task: TaskRun, fact: str) -> None:
        facts = self.recall(task)
        if fact in facts:
            return
        sql = "SELECT count(*) FROM memory_facts WHERE agent = ?"
        total = self.database.value(sql, (task.agent,))
        if len(facts) >= SENDER_FACTS_MAX or total >= AGENT_FACTS_MAX:
            raise ActFailed(
                FaultCode.INVALID,
                f"the memory is full ({SENDER_FACTS_MAX} facts per sender, {AGENT_FACTS_MAX} per "
                "agent); forget an outdated fact first",
            )
        bits = self.label_bits(task.id)
        self.database.execute(
            "INSERT INTO memory_facts VALUES (NULL, ?, ?, ?, ?, ?)",
            (*_memory_key(task), fact, wall_ms(), bits is None or bits.private),
        )

    @refuse_without_storage()
    def forget(self, task: TaskRun, fact: str) -> None:
        sql = "DELETE FROM memory_facts WHERE agent = ? AND principal = ? AND text = ?"
        self.database.execute(sql, (*_memory_key(task), fact))
        if not self.database.changes():
            raise ActFailed(FaultCode.INVALID, "no stored fact has exactly this text")


def _memory_key(task: TaskRun) -> tuple[str, str]:
    return task.agent, task.principal or task.sender

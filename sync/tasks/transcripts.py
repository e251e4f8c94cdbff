"""Read the stored messages of conversations. This only reads, so it works on any connection."""

import json
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from sync.sql import SqlConnection


class TranscriptRow(NamedTuple):
    number: int
    task_id: bytes
    kind: str
    at_ms: int
    message: str  # A2A Message, JSON


def last_changes(database: SqlConnection) -> list[tuple[bytes, int, int]]:
    """Return each conversation's key, time and last message number, the most recent one last."""
    return database.rows(
        "SELECT key, updated_ms, max(number) FROM conversations"
        " JOIN conversation_messages USING (key) GROUP BY key ORDER BY updated_ms"
    )


def spoken_messages(database: SqlConnection, key: bytes) -> list[tuple[int, int, str]]:
    """Return the number, time and JSON of each message that the caller or the agent wrote."""
    sql = (
        "SELECT number, at_ms, message FROM conversation_messages"
        " WHERE key = ? AND kind IN ('task', 'question', 'reply', 'answer', 'post')"
    )
    return database.rows(sql, (key,))


def message_json(database: SqlConnection, number: int) -> str:
    sql = "SELECT message FROM conversation_messages WHERE number = ?"
    found: str = database.value(sql, (number,))
    return found


def has_message_with(database: SqlConnection, key: bytes, json_part: str) -> bool:
    sql = "SELECT 1 FROM conversation_messages WHERE key = ? AND instr(message, ?)"
    return bool(database.value(sql, (key, json_part)))


def turn_times(database: SqlConnection, key: bytes | None) -> list[tuple[int, int]]:
    """Return the number of each turn's first message, and the time when the turn began."""
    # A message is stored when its task ends, so the task's own time is used while it is known.
    return database.rows(
        "SELECT min(said.number), coalesce(created_ms, min(at_ms))"
        " FROM conversation_messages AS said LEFT JOIN tasks_received ON id = task_id"
        " WHERE key = ? GROUP BY task_id",
        (key,),
    )


def messages_by(
    database: SqlConnection, key: bytes, numbers: Sequence[int], authors: Iterable[bytes]
) -> list[TranscriptRow]:
    """Return the messages `numbers` in order, except those known to have another author."""
    rows = database.rows(
        "SELECT said.number, task_id, kind, at_ms, said.message FROM conversation_messages AS said"
        " LEFT JOIN tasks_received AS task ON task.id = task_id"
        " WHERE key = ?1 AND said.number IN (SELECT value FROM json_each(?2))"
        " AND (peer IS NULL OR peer IN (SELECT unhex(value) FROM json_each(?3)))"
        " ORDER BY said.number",
        (key, json.dumps(numbers), json.dumps([author.hex() for author in authors])),
    )
    return [TranscriptRow(*row) for row in rows]

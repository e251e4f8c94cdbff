"""Pieces of SQL with which other packages tie their own tables to tasks and conversations.

A subquery acts as a view: its columns are all that a caller may rely on. SQLite merges it into the
statement around it, so it costs nothing as long as it is a plain selection from one table.
Arguments are names or expressions from the caller's source, never data.

The pieces of triggers are stored in node.db, so changing their text needs a new format.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from typing import Final

CONVERSATIONS: Final = "(SELECT key, peer, agent, context_id, updated_ms FROM conversations)"
# `key` is that of the conversation, and `message` is an A2A Message as JSON.
MESSAGES: Final = "(SELECT number, key, task_id, kind, at_ms, message FROM conversation_messages)"
OPEN_SENT_TASKS: Final = "(SELECT number, id, context_id FROM tasks_sent WHERE ended_ms IS NULL)"
# These have the columns `id` and `is_active`. A task is active until it has ended and, if it was
# received, until its result has been delivered.
SENT_ACTIVITY: Final = "(SELECT id, ended_ms IS NULL AS is_active FROM tasks_sent)"
RECEIVED_ACTIVITY: Final = (
    "(SELECT id, finished_ms IS NULL OR outbox IS NOT NULL AS is_active FROM tasks_received)"
)
# This has the `task_id` of each message in the conversation whose key is parameter 1.
CONVERSATION_TASKS: Final = "(SELECT task_id FROM conversation_messages WHERE key = ?1)"

# Each event of a trigger is followed by the terms that its body may use.
AFTER_CONVERSATION_DELETED: Final = "AFTER DELETE ON conversations"
DELETED_CONVERSATION_KEY: Final = "old.key"

AFTER_MESSAGE_DELETED: Final = "AFTER DELETE ON conversation_messages"
DELETED_MESSAGE_KEY: Final = "old.key"  # of its conversation
DELETED_MESSAGE_TASK: Final = "old.task_id"
DELETED_MESSAGE_IS_POST: Final = "old.kind = 'post'"

AFTER_RECEIVED_TASK_ENDED: Final = (
    "AFTER UPDATE OF finished_ms ON tasks_received\nWHEN new.finished_ms NOT NULL"
)
ENDED_TASK: Final = "new.id"

_PURGE: Final = """
CREATE TRIGGER IF NOT EXISTS {table}_of_{source} AFTER DELETE ON {source} BEGIN
    DELETE FROM {table} WHERE {task_id} = old.{id}
        AND NOT EXISTS (SELECT 1 FROM tasks_sent WHERE id = old.{id})
        AND NOT EXISTS (SELECT 1 FROM tasks_received WHERE id = old.{id})
        AND NOT EXISTS (
            SELECT 1 FROM conversation_messages
            WHERE key = {table}.{conversation} AND task_id = old.{id}
        );
END
"""


def latest_task_of(agent_sql: str) -> str:
    """Return an expression for the ID of the last task that an agent received."""
    return f"(SELECT id FROM tasks_received WHERE agent = {agent_sql} ORDER BY number DESC LIMIT 1)"


def is_unfinished(task_id_sql: str) -> str:
    """Return the condition that this node has received a task, and has not finished it."""
    return f"EXISTS (SELECT 1 FROM tasks_received WHERE id = {task_id_sql} AND finished_ms IS NULL)"


def purge_triggers(table: str, *, task_id: str, conversation: str) -> list[str]:
    """Return triggers that delete a row of `table` once its task and its messages are all gone.

    `task_id` and `conversation` name the columns with the task's ID and its conversation's key.
    """
    sources = {"tasks_sent": "id", "tasks_received": "id", "conversation_messages": "task_id"}
    return [
        _PURGE.format(
            table=table, task_id=task_id, conversation=conversation, source=source, id=column
        )
        for source, column in sources.items()
    ]

"""SQL for features whose own tables refer to tasks, so that they need not know the task tables.

SQLite flattens these subqueries, so a join with one uses the indexes of the table behind it.
Arguments are names or expressions from the caller's source, never data.
"""

from typing import Final

# These have the columns `id` and `is_active`. A task is active until it has ended and, if it was
# received, until its result has been delivered.
SENT_ACTIVITY: Final = "(SELECT id, ended_ms IS NULL AS is_active FROM tasks_sent)"
RECEIVED_ACTIVITY: Final = (
    "(SELECT id, finished_ms IS NULL OR outbox IS NOT NULL AS is_active FROM tasks_received)"
)
# This has the `task_id` of each message in the conversation whose key is parameter 1.
CONVERSATION_TASKS: Final = "(SELECT task_id FROM conversation_messages WHERE key = ?1)"
# Databases store this text, so changing it needs a new format.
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

"""Erase a removed agent's history, so that a new agent with its name starts without one.

The senders keep their own copies of the conversations.
"""

from sync.storage.database import Database
from sync.tasks import dropped_turns
from sync.tasks.conversations import ConversationTable, has_conversation_table


async def erase_history(database: Database, conversations: ConversationTable, agent: str) -> None:
    """Delete the conversations that `agent` has had, and mark its tasks for erasure.

    A running node erases those tasks immediately, and a stopped node at its next start. A task
    that is unfinished, or whose result is undelivered, is erased later.
    """
    import trio  # loaded late: commands that only read files need no event loop

    if not has_conversation_table(database):  # the node has never run
        return
    database.create(dropped_turns.SCHEMA)  # missing if the node last ran an older release
    with database.transaction():
        conversations.dropped.add_tasks_of(agent)
    for key in conversations.histories_of(agent):
        with database.transaction():
            conversations.dropped.add(key)
            conversations.delete(key)
        await trio.lowlevel.checkpoint()

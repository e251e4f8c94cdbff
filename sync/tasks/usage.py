"""Look up the received tasks that an agent has begun, and the conversations of a device."""

from collections.abc import Iterable
from typing import Final

from identity.keys import Did
from sync.sql import SqlConnection

_BEGUN: Final = """
    SELECT id, EXISTS (SELECT 1 FROM task_calls WHERE task_id = id) AS has_called
    FROM tasks_received WHERE agent = ? AND finished_ms IS NULL
    AND (has_called OR id IN (SELECT task_id FROM tasks_running))
"""
# A chain names the device if one of its tasks reached the agent through another agent.
_USED: Final = """
SELECT peer, agent, chain, IFNULL(context_id, lower(hex(id))) AS name, context_id IS NOT NULL,
    COUNT(*), MAX(created_ms) AS last_ms
FROM tasks_received
WHERE (peer = ? OR instr(chain, ?) > 0)
    AND (context_id IS NOT NULL OR instr(?, ' ' || agent || ' '))
GROUP BY peer, agent, chain, name ORDER BY last_ms DESC
"""


def begun_tasks(database: SqlConnection, agent: str) -> list[tuple[bytes, int]]:
    """Return the ID of each unfinished task that has begun, and whether it made a host call."""
    return database.rows(_BEGUN, (agent,))


def has_begun_task(database: SqlConnection, agent: str) -> bool:
    return database.row(_BEGUN, (agent,)) is not None


def conversations_used_by(
    database: SqlConnection, device: bytes, *, unnamed_of: Iterable[str]
) -> list[tuple[bytes, str, str, str, int, int, int]]:
    """Return the named conversations that `device` used, newest first.

    Each task without a conversation counts as an unnamed one if its agent is in `unnamed_of`. A row
    has the peer, agent, stored provenance, name, whether it is named, task count and latest time.
    """
    agents = " ".join(unnamed_of)
    return database.rows(_USED, (device, str(Did(device)), f" {agents} "))

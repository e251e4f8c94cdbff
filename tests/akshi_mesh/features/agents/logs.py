"""An agent log on a database in memory."""

from akshi_mesh.features.agents.log_store import TABLES, LogStore
from akshi_mesh.features.agents.running.agent_log import AgentLog
from sync.storage.database import MEMORY, Database


def empty_log() -> AgentLog:
    return AgentLog(LogStore(Database.open(MEMORY, schemas=TABLES)), str, wall_ms=lambda: 7)

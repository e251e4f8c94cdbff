"""The table of agents' log lines. `running/agent_log.py` decides what goes into it."""

from collections.abc import Collection, Iterable
from dataclasses import astuple, dataclass
from typing import Final

from sync.storage.database import Database

CHARS_KEPT: Final = 256 << 10  # for each agent, both in the table and in memory
LINE_CHARS: Final = 64  # overhead counted per line, in addition to its text

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS agent_log_lines (
    number INTEGER PRIMARY KEY,
    agent TEXT NOT NULL,
    chars INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    task_id BLOB NOT NULL,
    kind TEXT NOT NULL,
    text TEXT NOT NULL,
    remedy TEXT NOT NULL,
    command TEXT NOT NULL
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS agent_log_by_agent ON agent_log_lines (agent, number, chars)",
    "CREATE INDEX IF NOT EXISTS agent_log_by_task ON agent_log_lines (task_id, agent)",
)
_READ: Final = """
SELECT number, at_ms, task_id, kind, text, remedy, command FROM agent_log_lines
WHERE agent = ? AND number > ? ORDER BY number LIMIT ?
"""
_WRITE: Final = """
INSERT OR REPLACE INTO agent_log_lines
(agent, chars, number, at_ms, task_id, kind, text, remedy, command)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)
"""
_TRIM: Final = """
DELETE FROM agent_log_lines WHERE number IN (
    SELECT number FROM (
        SELECT number, sum(chars) OVER (ORDER BY number DESC) AS total
        FROM agent_log_lines WHERE agent = ?
    ) WHERE total > ?
)
"""


@dataclass(frozen=True, slots=True)
class KeptLine:
    """One line of an agent's log.

    Attributes:
        number: a sequence number shared by all agents.
        task_id: empty for the output of a process that ran no task, or several at once.
        kind: the log level, or `called` or `refused` for a host call.
        remedy: the setting that would allow a refused call. `command` would add that setting.
    """

    number: int
    at_ms: int
    task_id: bytes
    kind: str
    text: str
    remedy: str = ""
    command: str = ""

    @property
    def chars(self) -> int:
        return LINE_CHARS + len(self.text) + len(self.remedy) + len(self.command)


@dataclass(frozen=True, slots=True)
class LogStore:
    database: Database

    def last_number(self) -> int:
        return int(self.database.value("SELECT max(number) FROM agent_log_lines") or 0)

    def agents(self) -> list[str]:
        return [
            name for (name,) in self.database.rows("SELECT DISTINCT agent FROM agent_log_lines")
        ]

    def agents_of(self, task_id: bytes) -> list[str]:
        sql = "SELECT DISTINCT agent FROM agent_log_lines WHERE task_id = ?"
        return [name for (name,) in self.database.rows(sql, (task_id,))]

    def read(self, agent: str, *, after: int, limit: int = -1) -> list[KeptLine]:
        return [KeptLine(*row) for row in self.database.rows(_READ, (agent, after, limit))]

    def write(self, agent: str, lines: Iterable[KeptLine]) -> None:
        """Add or replace lines, which must be redacted."""
        with self.database.transaction():
            for line in lines:
                self.database.execute(_WRITE, (agent, line.chars, *astuple(line)))

    def trim(self, agent: str) -> None:
        """Delete the agent's oldest lines, until the rest fit into `CHARS_KEPT`."""
        with self.database.joined():
            self.database.execute(_TRIM, (agent, CHARS_KEPT))

    def delete_before(self, at_ms: int) -> None:
        with self.database.joined():
            self.database.execute("DELETE FROM agent_log_lines WHERE at_ms < ?", (at_ms,))

    def delete_agent(self, agent: str) -> None:
        if self.database.has_table("agent_log_lines"):  # the first start creates it
            with self.database.joined():
                self.database.execute("DELETE FROM agent_log_lines WHERE agent = ?", (agent,))

    def delete_tasks(self, agent: str, task_ids: Collection[bytes]) -> None:
        sql = "DELETE FROM agent_log_lines WHERE task_id = ? AND agent = ?"
        with self.database.transaction():
            for task_id in task_ids:
                self.database.execute(sql, (task_id, agent))

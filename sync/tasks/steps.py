"""A coding agent's steps, such as commands and edits, which both sender and receiver store.

    agent ──▶ StepTable ── StepDelivery ══PROGRESS══▶ the sender's StepTable

Updates may be lost. So on each new link, the steps of every task with no acknowledged result are
resent ahead of that result. See docs/spec/tasks.md, "Steps".

The node's confirmations of a task's changes are a second series, with the same delivery.
"""

# ruff: noqa: S608 - the table names are constants

from collections.abc import Sequence
from dataclasses import asdict, astuple, dataclass
from typing import Final, NamedTuple, Self

from sync.errors import MalformedTask
from sync.sql import SqlConnection
from sync.tasks.dialogue import compact, node_metadata


class StepSeries(NamedTuple):
    """A kind of record that is stored and sent as steps, with its own numbers and limits.

    Attributes:
        key: the metadata key in a status update.
        feature: what a task's sender must advertise to receive the series.
    """

    table: str
    key: str


STEPS: Final = StepSeries("task_steps", "steps")
# Only the node writes these, so an agent can neither imitate them nor evict them with its steps.
CONFIRMATIONS: Final = StepSeries("task_confirmations", "confirmations")
_SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS {table} (
        task_id BLOB NOT NULL,
        peer BLOB NOT NULL,
        is_unsent INTEGER NOT NULL,
        number INTEGER NOT NULL,
        kind TEXT NOT NULL,
        title TEXT NOT NULL,
        status TEXT NOT NULL,
        exit_code INTEGER,
        output TEXT NOT NULL,
        PRIMARY KEY (task_id, number)
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS {table}_of ON {table} (peer)",
    "CREATE INDEX IF NOT EXISTS {table}_unsent ON {table} (peer) WHERE is_unsent",
    """
    CREATE TRIGGER IF NOT EXISTS {table}_sent_purged AFTER DELETE ON tasks_sent
    BEGIN DELETE FROM {table} WHERE task_id = old.id; END
    """,
    """
    CREATE TRIGGER IF NOT EXISTS {table}_received_purged AFTER DELETE ON tasks_received
    WHEN NOT EXISTS (SELECT 1 FROM tasks_sent WHERE id = old.id)
    BEGIN DELETE FROM {table} WHERE task_id = old.id; END
    """,
)
SCHEMA: Final = tuple(
    sql.format(table=series.table) for series in (STEPS, CONFIRMATIONS) for sql in _SCHEMA
)
RESUME: Final = "resume"  # the kind of the step that the node adds after an interruption
NOTICE: Final = "notice"  # the step kind for a model outage; the output is the outage ID
UNDOABLE: Final = "undoable"  # precedes the confirmation of a change, with a piece of its text
KINDS: Final = (
    *("read", "edit", "delete", "move", "search", "execute", "think", "fetch", RESUME),
    *("tool", "notice"),  # an assistant's steps, whose title needs no verb
    UNDOABLE,
)
STATUSES: Final = ("running", "completed", "failed")
TEXT_BYTES_MAX: Final = 1_000  # titles keep their start, and outputs keep their end
STEPS_MAX: Final = 500  # per task; the oldest are deleted
PEER_STEPS_MAX: Final = 10_000  # per peer, at most 22 MB; the oldest are deleted
UPDATE_STEPS_MAX: Final = 100  # steps per status update
_NUMBER_MAX: Final = (1 << 31) - 1
_CUT: Final = "…"


@dataclass(frozen=True, slots=True)
class WorkStep:
    """One action by a coding agent.

    Steps are numbered from 1, and 0 means "assign the next number".
    """

    number: int
    kind: str
    title: str
    status: str
    exit_code: int | None = None
    output: str = ""

    @classmethod
    def read(cls, fields: object) -> Self:
        """Parse a step from a JSON object, or raise MalformedTask.

        Unknown keys are ignored, and an unknown kind becomes "other".
        """
        if not isinstance(fields, dict):
            raise MalformedTask("a progress step is not an object")
        number = fields.get("number", 0)
        code = fields.get("exit_code")
        kind, title, output = (fields.get(key, "") for key in ("kind", "title", "output"))
        if type(number) is not int or not 0 <= number <= _NUMBER_MAX:
            raise MalformedTask("a progress step's number is out of range")
        if code is not None and (type(code) is not int or abs(code) > _NUMBER_MAX):
            raise MalformedTask("a progress step's exit code is out of range")
        if not (isinstance(title, str) and isinstance(output, str)):
            raise MalformedTask("a step's title and output must be strings")
        if (status := fields.get("status")) not in STATUSES:
            raise MalformedTask(f"a step's status must be one of {', '.join(STATUSES)}")
        return cls(number, kind if kind in KINDS else "other", title, str(status), code, output)

    def encode(self) -> str:
        return compact(asdict(self))


def _cut(text: str, *, keeps_end: bool = False) -> str:
    data = text.encode(errors="replace")
    if len(data) <= TEXT_BYTES_MAX:
        return data.decode()
    room = TEXT_BYTES_MAX - len(_CUT.encode())
    if keeps_end:
        return _CUT + data[-room:].decode(errors="ignore")
    return data[:room].decode(errors="ignore") + _CUT


def steps_in(update: str, key: str) -> list[WorkStep] | None:
    """Return the coding agent actions in a validated A2A status update, or None if it has none.

    Raises MalformedTask if they are invalid.
    """
    ours = node_metadata(update, key)
    if key not in ours:
        return None
    if not isinstance(ours[key], list) or len(ours[key]) > UPDATE_STEPS_MAX:
        raise MalformedTask(f"expected an array of at most {UPDATE_STEPS_MAX} steps in the update")
    steps = list(map(WorkStep.read, ours[key]))
    if not all(step.number for step in steps):
        raise MalformedTask("a step has no number in the progress update")
    return steps


class StepTable:
    """Storage for the actions (steps) that coding agents report for sent and received tasks.

    Methods use the caller's transaction.
    """

    def __init__(self, database: SqlConnection, series: StepSeries) -> None:
        self.series = series
        self._table = series.table
        self._db = database
        self._is_used: bool | None = None  # saves a query per task if there are no coding agents

    @property
    def is_used(self) -> bool:
        if self._is_used is None:
            self._is_used = self._db.value(f"SELECT 1 FROM {self._table} LIMIT 1") is not None
        return self._is_used

    def count(self, task_id: bytes) -> int:
        """Return the sequence number of the last action that a task's agent reported, or 0."""
        sql = f"SELECT coalesce(max(number), 0) FROM {self._table} WHERE task_id = ?"
        return int(self._db.value(sql, (task_id,))) if self.is_used else 0

    def of(self, task_id: bytes, *, after: int = 0, limit: int = STEPS_MAX) -> list[WorkStep]:
        """Return a task's last `limit` reported actions numbered above `after`, oldest first."""
        rows = self._db.rows(
            f"SELECT number, kind, title, status, exit_code, output FROM {self._table}"
            " WHERE task_id = ? AND number > ? ORDER BY number DESC LIMIT ?",
            (task_id, max(0, min(after, _NUMBER_MAX)), max(0, min(limit, STEPS_MAX))),
        )
        return [WorkStep(*row) for row in reversed(rows)]

    def latest(self, peer: bytes, kind: str, *, limit: int) -> list[tuple[int, bytes, WorkStep]]:
        """Return the newest steps of one kind that have output, among the tasks of `peer`.

        Each comes with its position in the order of arrival, and its task's ID.
        """
        rows = self._db.rows(
            "SELECT rowid, task_id, number, kind, title, status, exit_code, output"
            f" FROM {self._table} WHERE peer = ? AND kind = ? AND output != ''"
            " ORDER BY rowid DESC LIMIT ?",
            (peer, kind, limit),
        )
        return [(position, task_id, WorkStep(*fields)) for position, task_id, *fields in rows]

    def put(
        self, task_id: bytes, peer: bytes, steps: Sequence[WorkStep], *, is_unsent: bool = False
    ) -> None:
        """Store a task's steps, replacing any with the same number and evicting the oldest."""
        self._is_used = True
        for step in steps:
            number, kind, title, status, code, output = astuple(step)
            fields = (number, kind, _cut(title), status, code, _cut(output, keeps_end=True))
            self._db.execute(
                f"INSERT OR REPLACE INTO {self._table} VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
                (task_id, peer, is_unsent, *fields),
            )
        self._db.execute(
            f"DELETE FROM {self._table} WHERE task_id = ? AND number <= ?",
            (task_id, self.count(task_id) - STEPS_MAX),
        )
        self._db.execute(
            f"DELETE FROM {self._table} WHERE peer = ?1 AND rowid <= (SELECT rowid"
            f" FROM {self._table} WHERE peer = ?1 ORDER BY rowid DESC LIMIT 1 OFFSET ?2)",
            (peer, PEER_STEPS_MAX),
        )

    def drop(self, task_id: bytes) -> None:
        if self.is_used:
            self._db.execute(f"DELETE FROM {self._table} WHERE task_id = ?", (task_id,))

    def take_unsent(self, peer: bytes, *, bytes_max: int) -> tuple[bytes, list[str]]:
        """Mark a batch of one task's unsent steps as sent.

        Return the task's ID and the steps as JSON.
        """
        rows = self._db.rows(
            f"SELECT task_id, number, kind, title, status, exit_code, output FROM {self._table}"
            f" INDEXED BY {self._table}_unsent WHERE peer = ? AND is_unsent ORDER BY rowid LIMIT ?",
            (peer, UPDATE_STEPS_MAX),
        )
        first = rows[0][0] if rows else b""
        taken = list[str]()
        for task_id, *fields in rows:
            text = WorkStep(*fields).encode()
            if task_id != first or (bytes_max := bytes_max - len(text.encode()) - 1) < 0:
                continue
            sql = f"UPDATE {self._table} SET is_unsent = 0 WHERE task_id = ? AND number = ?"
            self._db.execute(sql, (task_id, fields[0]))
            taken.append(text)
        return first, taken

    def doubt(self, peer: bytes) -> None:
        """Mark the recorded agent actions of `peer`'s tasks as unsent, so that they are resent.

        Tasks whose result `peer` has acknowledged are skipped.
        """
        self._db.execute(
            f"UPDATE {self._table} SET is_unsent = 1 WHERE peer = ? AND EXISTS (SELECT 1"
            " FROM tasks_received WHERE id = task_id AND (finished_ms IS NULL OR outbox NOT NULL))",
            (peer,),
        )

"""A batch's state file: a locked SQLite database with its inputs, attempts and results.

    pending ──▶ open ──▶ completed, failed, unsent or unknown
       ▲──────────┴─── retried, or not stored by the node

Changes are lost unless `commit` follows. There is no WAL, so the file alone has every commit.
"""

import json
import os
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

import apsw

from akshi_mesh.client.batch.api import MapResult
from akshi_mesh.client.batch.json_text import JsonText, encode_result
from akshi_mesh.errors import UsageError

FORMAT: Final = 2  # format 1 has the same tables, but no files or literal strings as inputs
LARGE_RESULT_CHARS: Final = 64 << 10  # a smaller one is parsed and encoded in a few milliseconds
APPLICATION_ID: Final = int.from_bytes(b"AKmp")
_SCHEMA: Final = f"""
    PRAGMA application_id = {APPLICATION_ID};
    PRAGMA user_version = {FORMAT};
    CREATE TABLE batch (id TEXT, node TEXT, caller TEXT, target TEXT) STRICT;
    CREATE TABLE inputs (number INTEGER PRIMARY KEY, part BLOB NOT NULL) STRICT;
    CREATE TABLE attempts (
        number INTEGER PRIMARY KEY,
        status TEXT NOT NULL DEFAULT 'pending',
        serial INTEGER NOT NULL DEFAULT 0,
        retries INTEGER NOT NULL DEFAULT 0,
        due_s REAL NOT NULL DEFAULT 0,
        mark TEXT NOT NULL DEFAULT '',
        task_id TEXT,
        result TEXT
    ) STRICT;
    CREATE INDEX attempts_due ON attempts (due_s DESC, number) WHERE status = 'pending';
    CREATE TABLE unexpired (
        peer TEXT, until_ms INTEGER, count INTEGER, PRIMARY KEY (peer, until_ms)
    ) STRICT, WITHOUT ROWID;
"""
_ATTEMPTS: Final = """
    SELECT number, status, serial, retries, due_s, mark, task_id, result NOT NULL, length(part)
    FROM attempts JOIN inputs USING (number)
"""


class BatchBinding(NamedTuple):
    """A batch's random ID, and what must not change when it is resumed."""

    id: str
    node: str
    caller: str
    target: str


@dataclass(slots=True)
class InputAttempt:
    """The latest attempt at one input."""

    index: int
    status: str
    serial: int  # counts the input's attempts, and is part of the message ID
    retries: int  # automatic retries so far
    due_s: float  # the Unix time at which a retry's backoff ends
    mark: str  # the node's position in its history of tasks, from before the attempt was sent
    task_id: str | None
    has_result: bool
    size_bytes: int
    is_inherited: bool = True  # an earlier run began it


class StateFolderMissing(UsageError, FileNotFoundError):
    """The state file's folder does not exist."""


class BatchState:
    """An open state file. `counts` has the number of inputs with each status."""

    def __init__(self, path: Path) -> None:
        self._path = path
        if not path.parent.exists():
            why = f"could not create the state file {path}: no such folder"
            raise StateFolderMissing(why, hint="create the folder first")
        # Never open an existing file here: closing it would drop this process's lock on it.
        with suppress(FileExistsError):
            path.touch(mode=0o600, exist_ok=False)
        self._database = apsw.Connection(os.fspath(path.absolute()))
        self.counts = Counter[str]()
        try:
            self._lock()
        except BaseException:
            self._database.close()
            raise
        rows = self._run("SELECT * FROM batch")
        self.binding = BatchBinding(*rows[0]) if rows else None

    def _lock(self) -> None:
        self._run("PRAGMA locking_mode = EXCLUSIVE; PRAGMA fullfsync = ON; BEGIN EXCLUSIVE")
        if not self._path.stat().st_size:
            self._run(_SCHEMA)
        if self._database.pragma("application_id") != APPLICATION_ID:
            raise apsw.NotADBError("it belongs to another program")
        if (found := self._database.pragma("user_version")) > FORMAT:
            why = f"{self._path} has format {found}, but this release reads only up to {FORMAT}"
            raise UsageError(why, hint="resume the batch with the release that began it")
        self._format: int = found
        self.counts.update(
            status for (status,) in self._database.execute("SELECT status FROM attempts")
        )

    def _run(self, sql: str, *values: Any) -> list[Any]:
        return self._database.execute(sql, values).fetchall()

    def commit(self) -> None:
        """Make all changes durable."""
        self._run("COMMIT; BEGIN")

    def close(self) -> None:
        """Drop uncommitted changes and release the lock. A file without a batch is removed."""
        with suppress(apsw.Error, OSError):
            self._run("ROLLBACK")
            if not self._path.stat().st_size:
                self._path.unlink()
        self._database.close()

    def version(self) -> object:
        """Return a value that changes when a run sends an input or records an outcome."""
        return self.binding, +self.counts, self._run("SELECT sum(serial) FROM attempts")

    def begin(self, binding: BatchBinding) -> None:
        """Replace the batch with an empty one."""
        self._run("DELETE FROM batch; DELETE FROM inputs; DELETE FROM attempts")
        self._run("DELETE FROM unexpired")  # the target may have changed
        self._run("INSERT INTO batch VALUES (?, ?, ?, ?)", *binding)
        self.binding = binding
        self.counts.clear()

    def put_input(self, index: int, part: bytes) -> None:
        """Add or correct an input."""
        if self._format < FORMAT:
            self._run(f"PRAGMA user_version = {FORMAT}")
            self._format = FORMAT
        self._run("REPLACE INTO inputs VALUES (?, ?)", index, part)
        self._run("INSERT OR IGNORE INTO attempts (number) VALUES (?)", index)
        self.counts["pending"] += self._database.changes()

    def input(self, index: int) -> bytes:
        """Return an input's message part, as JSON."""
        return bytes(self._run("SELECT part FROM inputs WHERE number = ?", index)[0][0])

    def attempts(self, start: int, count: int, *, completed: bool = False) -> list[InputAttempt]:
        """Return the attempts that have `completed` or not, among `count` inputs from `start`."""
        where = "WHERE number >= ? AND number < ? AND (status = 'completed') = ?"
        rows = self._run(_ATTEMPTS + where, start, start + count, completed)
        return [InputAttempt(*row) for row in rows]

    def due(self, now_s: float, count: int) -> list[InputAttempt]:
        """Return the next inputs to send. Retries come first, since the output waits for them."""
        where = "WHERE status = 'pending' AND due_s <= ? ORDER BY due_s DESC, number LIMIT ?"
        return [InputAttempt(*row) for row in self._run(_ATTEMPTS + where, now_s, max(0, count))]

    def save(self, attempt: InputAttempt, status: str, result: MapResult | None = None) -> None:
        """Store `attempt` with a new status. Its earlier result stays until there is another."""
        self.counts[attempt.status] -= 1
        self.counts[status] += 1
        attempt.status = status
        self._run(
            "UPDATE attempts SET status = ?, serial = ?, retries = ?, due_s = ?, mark = ?,"
            " task_id = ?, result = coalesce(?, result) WHERE number = ?",
            *(status, attempt.serial, attempt.retries, attempt.due_s, attempt.mark),
            *(attempt.task_id, result and encode_result(result), attempt.index),
        )

    def result(self, index: int, *, is_final: bool, keeps_json: bool = False) -> MapResult | None:
        """Return an input's latest result. With `is_final`, ignore one that is being retried.

        With `keeps_json`, large `data` may be a `JsonText` in one line of ASCII.
        """
        rows = self._run(
            "SELECT result FROM attempts WHERE number = ? AND result NOT NULL"
            " AND NOT (? AND status IN ('pending', 'open'))",
            *(index, is_final),
        )
        if not rows:
            return None
        text = rows[0][0]
        data = None
        if keeps_json and len(text) > LARGE_RESULT_CHARS and text.isascii():
            split = "SELECT json_replace(?1, '$.data', 0), ?1 -> '$.data' WHERE json_valid(?1)"
            [(text, data)] = self._run(split, text) or [(text, None)]  # SQLite limits nesting
        result: MapResult = json.loads(text)
        if data is not None:
            result["data"] = JsonText(data)
        return result

    def add_unexpired(self, peer: str, until_ms: int) -> None:
        """Count one more ended task that `peer` remembers until `until_ms`."""
        sql = "INSERT INTO unexpired VALUES (?, ?, 1) ON CONFLICT DO UPDATE SET count = count + 1"
        self._run(sql, peer, until_ms)

    def merge_unexpired(self, counts: Iterable[Any]) -> None:
        """Merge the node's counts, which include other batches but omit deleted tasks."""
        self._database.executemany(
            "INSERT INTO unexpired VALUES (:peer, :until_ms, :count)"
            " ON CONFLICT DO UPDATE SET count = max(count, excluded.count)",
            counts,
        )

    def most_unexpired(self, now_s: float) -> tuple[int, int]:
        """Return the largest count of any receiver, and the Unix time at which it next falls."""
        self._run("DELETE FROM unexpired WHERE until_ms <= ?", now_s * 1_000)
        rows = self._run("SELECT sum(count), min(until_ms) / 1000 FROM unexpired GROUP BY peer")
        return max(rows, default=(0, 0))

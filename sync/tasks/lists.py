"""Read-only, paginated queries for task lists.

Peers control how many tasks exist and how large their results are. So each page scans a bounded
number of rows, and the caller yields to the event loop between pages.
"""
# ruff: noqa: S608 - only this file's constants are interpolated into SQL

import json
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from identity.envelope import ID_BYTES
from identity.keys import PUBLIC_KEY_BYTES
from sync.sql import SqlConnection
from sync.tasks.rows import (
    FINISHED_STATE,
    RECEIVED,
    SENT,
    SENT_COLUMNS,
    SENT_STATE,
    ReceivedTask,
    RecordRows,
    Row,
    SentTask,
)
from sync.tasks.states import DeliveryStatus

SentStage = Literal["unplaced", "open", "ended"]
MS_MAX: Final = (1 << 63) - 1  # the largest time that SQLite can compare
Place = tuple[int, int]  # pagination cursor: a task's last update time and row number
# Omits artifacts and history, which can be large.
_BRIEF: Final = "json_remove(result, '$.artifacts', '$.history')"
_SENT_BRIEF = RecordRows(SentTask, **SENT_COLUMNS, result=_BRIEF)
_RECEIVED_BRIEF = RecordRows(ReceivedTask, provenance="chain", result=_BRIEF, message="''")
_WANTED: Final = """number < ?1 AND number >= ?2 AND created_ms < ?3 AND (?4 = '' OR agent = ?4)
    AND (?5 = '' OR instr(casefold(title), casefold(?5)) OR instr(lower(hex(id)), ?5) = 1)
    AND CASE ?6 WHEN '' THEN 1
        WHEN 'unsuccessful' THEN {state} NOT IN ('open', 'TASK_STATE_COMPLETED')
        ELSE {state} = ?6 END
    ORDER BY number DESC LIMIT ?7"""
UNSUCCESSFUL: Final = "unsuccessful"  # pseudo-state for a task that ended without completing
OPEN: Final = "open"  # pseudo-state that matches any unfinished task
_SENT_WANTED: Final = _WANTED.format(state=f"iif(ended_ms IS NULL, '{OPEN}', {SENT_STATE})")
_RECEIVED_WANTED: Final = _WANTED.format(
    state=f"iif(finished_ms IS NULL, '{OPEN}', {FINISHED_STATE})"
)
# The state that the A2A gateway shows, where an agent's rejection is not a failure.
_A2A_STATE: Final = (
    "iif(result ->> '$.metadata.code' = 'rejected' AND result ->> '$.metadata.inDoubt' IS NOT 1,"
    f" 'TASK_STATE_REJECTED', {SENT_STATE})"
)
# Must match the indexed expression.
_UPDATED: Final = "coalesce(ended_ms, max(created_ms, progress_ms))"
_OPEN_SENT: Final = "tasks_sent INDEXED BY tasks_sent_open WHERE ended_ms IS NULL"
CLIENT_ROWS: Final = 64  # rows scanned per page; takes 5 ms with 46 KB results
# Rows scanned per page, which takes about 1 ms.
WINDOW_ROWS: Final = 250
OPEN_ROWS: Final = 1_000
_EXPIRIES: Final = """
    SELECT number, peer, expires_ms, answered AND ?1 IN (peer, pool) AND (?2 IS NULL OR client = ?2)
    FROM tasks_sent WHERE number > ?3 ORDER BY number LIMIT ?4
"""


@dataclass(frozen=True, slots=True)
class Wanted:
    """A filter for task lists. Empty strings match everything.

    Attributes:
        before_ms: Only include tasks created before this time.
        since_ms: Paging may stop once it reaches tasks older than this.
        text: A case-insensitive substring of the title, or a prefix of the id.
        state: A final A2A state, `UNSUCCESSFUL`, or `OPEN` for unfinished tasks.
        is_brief: Omit the agents' results.
    """

    before_ms: int = MS_MAX
    agent: str = ""
    text: str = ""
    state: str = ""
    is_brief: bool = False
    since_ms: int = 0

    def params(self, below: int, limit: int) -> tuple[int | str, ...]:
        """Return the SQL parameters for the `_WANTED` clause."""
        window = (below, below - WINDOW_ROWS)
        return (*window, self.before_ms, self.agent, self.text.lower(), self.state, limit)


class AwaitedTask(NamedTuple):
    """An unfinished sent task."""

    id: bytes
    is_for_pool: bool
    is_subtask: bool
    is_unsent: bool
    extended_from_ms: int | None  # from when it outlives its signed expiry; None for never


@dataclass(frozen=True, slots=True)
class OfClient:
    """A filter for the tasks that one API client sent to an agent. The defaults match all."""

    client: str
    peer: bytes
    agent: str
    context_id: str | None = None
    state: str = ""  # an A2A state
    since_ms: int = 0  # only include tasks updated at or after this time


@dataclass(frozen=True, slots=True)
class ClientTasks:
    """A page of (task id, cursor) pairs. `below` is the next page's cursor, or None at the end."""

    tasks: list[tuple[bytes, Place]]
    below: Place | None


@dataclass(frozen=True, slots=True)
class Page[RecordT: Row]:
    """A page of tasks, newest first. `below` is the next page's cursor, or 0 at the end."""

    tasks: list[RecordT]
    below: int
    numbers: Sequence[int] = ()  # for each task, the cursor that continues after it


class TaskLists:
    """Paginated queries over sent and received tasks."""

    def __init__(self, database: SqlConnection) -> None:
        self._database = database

    def sent(self, wanted: Wanted, limit: int, below: int | None = None) -> Page[SentTask]:
        """Return a page of matching sent tasks, scanning WINDOW_ROWS rows from the cursor
        `below`.
        """
        rows = _SENT_BRIEF if wanted.is_brief else SENT
        sql = f"SELECT number, {rows.columns} FROM tasks_sent WHERE {_SENT_WANTED}"
        return _page(self._database, "tasks_sent", sql, rows, wanted, limit=limit, below=below)

    def start(self, role: Literal["sent", "received"]) -> int:
        """Return the cursor at which the newest task comes next."""
        return _next_number(self._database, f"tasks_{role}")

    def open_of_owner(self, devices: Collection[bytes], limit: int) -> list[bytes]:
        """Return the IDs of the node owner's newest unfinished tasks, up to `limit`.

        These are the tasks that the owner sent from this node, followed by those received from the
        nodes in `devices`. At most OPEN_ROWS sent tasks are examined.
        """
        rows = self._database.rows(
            "SELECT id FROM tasks_sent WHERE number IN (SELECT number FROM tasks_sent"
            " INDEXED BY tasks_sent_open WHERE ended_ms IS NULL ORDER BY number DESC LIMIT ?)"
            " AND origin_task IS NULL AND client IS NULL ORDER BY number DESC LIMIT ?",
            (OPEN_ROWS, limit),
        )
        found = [row[0] for row in rows]
        for peer in devices:
            rows = self._database.rows(
                "SELECT id FROM tasks_received INDEXED BY tasks_received_open"
                " WHERE finished_ms IS NULL AND peer = ? ORDER BY number DESC LIMIT ?",
                (peer, limit - len(found)),
            )
            found += [row[0] for row in rows]
        return found

    def new_of_owner(
        self, devices: Collection[bytes], after: tuple[int, int] | None
    ) -> tuple[list[bytes], tuple[int, int]]:
        """Return the IDs of the node owner's tasks added since `after`, and the next cursor.

        Tasks received from the nodes in `devices` count as the owner's. If `after` is None, return
        no tasks and a cursor for the present. Only the newest OPEN_ROWS sent tasks and OPEN_ROWS
        received tasks are examined.
        """
        sent = self._database.value("SELECT coalesce(max(number), 0) FROM tasks_sent")
        received = self._database.value("SELECT coalesce(max(number), 0) FROM tasks_received")
        if after is None or after == (sent, received):
            return [], (sent, received)
        rows = self._database.rows(
            "SELECT id FROM tasks_sent WHERE number > ? AND origin_task IS NULL AND client IS NULL",
            (max(after[0], sent - OPEN_ROWS),),
        )
        found = [task_id for (task_id,) in rows]
        rows = self._database.rows(
            "SELECT id, peer FROM tasks_received WHERE number > ?",
            (max(after[1], received - OPEN_ROWS),),
        )
        found += [task_id for task_id, peer in rows if peer in devices]
        return found, (sent, received)

    def awaited_peers(self) -> list[bytes]:
        """Return the nodes to which this node has sent a task that is still unfinished."""
        sql = f"SELECT DISTINCT peer FROM {_OPEN_SENT} AND length(peer) = ?"
        return [peer for (peer,) in self._database.rows(sql, (PUBLIC_KEY_BYTES,))]

    def awaited_from(self, peer: bytes) -> list[AwaitedTask]:
        """Return the unfinished tasks that were sent to the node `peer`."""
        sql = (
            "SELECT id, pool IS NOT NULL, origin_task IS NOT NULL,"
            " id IN (SELECT id FROM tasks_unsent),"
            f" CASE WHEN counted = {DeliveryStatus.QUEUED} AND NOT progress_count THEN NULL"
            " WHEN extends_to_ms > expires_ms THEN expires_ms WHEN extends_to_ms THEN 0 END"
            f" FROM {_OPEN_SENT} AND peer = ?"
        )
        return list(map(AwaitedTask._make, self._database.rows(sql, (peer,))))

    def pool_backlogs(self) -> dict[bytes, tuple[int, int, int | None]]:
        """Return each pool's (assigned tasks, waiting tasks, time of the oldest waiting one)."""
        rows = self._database.rows(
            "SELECT pool, sum(peer <> pool), sum(peer = pool), min(created_ms) FILTER"
            f" (WHERE peer = pool) FROM {_OPEN_SENT} AND pool IS NOT NULL GROUP BY pool"
        )
        return {row[0]: row[1:] for row in rows}

    def made_by(self, origin_task: bytes, limit: int) -> list[SentTask]:
        """Return the subtasks that `origin_task` sent, oldest first and without their results."""
        rows = self._database.rows(
            f"SELECT {_SENT_BRIEF.columns} FROM tasks_sent WHERE origin_task = ?"
            " ORDER BY number LIMIT ?",
            (origin_task, limit),
        )
        return list(map(_SENT_BRIEF.read, rows))

    def of_client(self, wanted: OfClient, before: Place) -> ClientTasks:
        """Return a page of a client's task ids, most recently updated first.

        Only CLIENT_ROWS tasks are scanned, because determining a task's state parses its result.
        """
        rows = self._database.rows(
            f"SELECT id, {_UPDATED}, number, coalesce(pool, peer) = ?2 AND agent = ?3"
            " AND (?4 IS NULL OR coalesce(context_id, lower(hex(id))) = ?4)"
            f" AND (?5 = '' OR {_A2A_STATE} = ?5)"
            f" FROM tasks_sent WHERE client = ?1 AND {_UPDATED} >= ?6"
            f" AND ({_UPDATED}, number) < (?7, ?8) ORDER BY {_UPDATED} DESC, number DESC LIMIT ?9",
            (
                *(wanted.client, wanted.peer, wanted.agent, wanted.context_id, wanted.state),
                *(wanted.since_ms, *before, CLIENT_ROWS),
            ),
        )
        found = [(id, (at_ms, number)) for id, at_ms, number, is_wanted in rows if is_wanted]
        return ClientTasks(found, rows[-1][1:3] if len(rows) == CLIENT_ROWS else None)

    def received(
        self, wanted: Wanted, limit: int, below: int | None = None, *, besides: bytes = b""
    ) -> Page[ReceivedTask]:
        """Return a page of matching received tasks, excluding those from the peer `besides`."""
        rows = _RECEIVED_BRIEF if wanted.is_brief else RECEIVED
        sql = (
            f"SELECT number, {rows.columns} FROM tasks_received"
            f" WHERE peer <> ?8 AND {_RECEIVED_WANTED}"
        )
        return _page(
            self._database, "tasks_received", sql, rows, wanted, besides, limit=limit, below=below
        )

    def progress(self) -> tuple[int, int]:
        """Return a change marker: a pair of numbers that differs once a task arrives or ends."""
        unfinished = "SELECT count(*) FROM tasks_received WHERE finished_ms IS NULL"
        return _next_number(self._database, "tasks_received"), self._database.value(unfinished)

    def ended_since(self, since_ms: int, below: int | None = None) -> Page[tuple[str, int, int]]:
        """Return a page of (agent, completed count, unsuccessful count) for tasks since `since_ms`.

        Each page covers WINDOW_ROWS tasks, so an agent can appear on several pages.
        """
        below = _next_number(self._database, "tasks_received") if below is None else below
        rows = self._database.rows(
            "SELECT agent, sum(reason = ''), sum(reason <> '') FROM tasks_received"
            " WHERE number < ?1 AND number >= ?1 - ?2 AND finished_ms >= ?3 AND disposition IS NULL"
            " GROUP BY agent",
            (below, WINDOW_ROWS, since_ms),
        )
        return Page(rows, max(0, below - WINDOW_ROWS))


def _next_number(database: SqlConnection, table: str) -> int:
    number: int | None = database.value(f"SELECT max(number) FROM {table}")
    return (number or 0) + 1


def _page[RecordT: Row](
    database: SqlConnection,
    table: str,
    sql: str,
    rows: RecordRows[RecordT],
    wanted: Wanted,
    *more: bytes,
    limit: int,
    below: int | None,
) -> Page[RecordT]:
    if below is None:
        below = _next_number(database, table)
    if wanted.since_ms:
        latest_ms = database.value(
            f"SELECT created_ms FROM {table} WHERE number < ? ORDER BY number DESC LIMIT 1",
            (below,),
        )
        if (latest_ms or 0) < wanted.since_ms:
            return Page([], 0)
    found = database.rows(sql, (*wanted.params(below, limit), *more))
    last = found[-1][0] if len(found) == limit else below - WINDOW_ROWS
    return Page([rows.read(row[1:]) for row in found], max(0, last), [row[0] for row in found])


def stages_of(
    database: SqlConnection, task_ids: Iterable[bytes], client: str | None
) -> dict[bytes, SentStage]:
    """Return how far each sent task has come. Omit unknown ones, and those not of `client`."""
    rows = database.rows(
        "SELECT sent.id, iif(ended_ms NOT NULL, 'ended', iif(peer = pool, 'unplaced', 'open'))"
        " FROM json_each(?1) CROSS JOIN tasks_sent AS sent"
        " ON sent.id = unhex(value) WHERE ?2 IS NULL OR client = ?2",
        (json.dumps([task_id.hex() for task_id in task_ids]), client),
    )
    return dict(rows)


def find_tasks(database: SqlConnection, prefix: str, *, limit: int = 2) -> list[bytes]:
    """Return up to `limit` ids of sent or received tasks that start with the hex `prefix`.

    Raises:
        ValueError: `prefix` is not hexadecimal.
    """
    is_odd = len(prefix) % 2
    low = bytes.fromhex(prefix + "0" * is_odd).ljust(ID_BYTES, b"\x00")
    high = bytes.fromhex(prefix + "f" * is_odd).ljust(ID_BYTES, b"\xff")
    rows = database.rows(
        "SELECT id FROM tasks_sent WHERE id >= ?1 AND id <= ?2"
        " UNION SELECT id FROM tasks_received WHERE id >= ?1 AND id <= ?2 LIMIT ?3",
        (low, high, limit),
    )
    return [row[0] for row in rows]


def count_unsettled(database: SqlConnection) -> tuple[int, int]:
    """Count the unfinished received tasks, and the results that are still in the outbox."""
    return (
        database.value("SELECT count(*) FROM tasks_received WHERE finished_ms IS NULL"),
        database.value("SELECT count(*) FROM tasks_outbox WHERE kind = 'result'"),
    )


def find_offered(database: SqlConnection, envelope_id: bytes) -> tuple[str, bytes, bytes] | None:
    """Return the kind, task id and peer of an envelope in the outbox, or None.

    This scans the whole outbox (up to 10,000 rows per peer), so use it only for interactive
    commands.
    """
    return database.row("SELECT kind, task_id, peer FROM tasks_outbox WHERE id = ?", (envelope_id,))


def page_of_expiries(
    database: SqlConnection, target: bytes, client: str | None, after: int, limit: int
) -> list[tuple[int, bytes, int, int]]:
    """Return each sent task's number, peer and expiry, and whether it matches and was answered."""
    return database.rows(_EXPIRIES, (target, client, after, limit))

"""Store two-sided receipts: both nodes' signatures on the outcome of each task.

    worker node   ── signed RESULT ──▶   requesting node
                  ◀── signed RECEIPT of the RESULT ──

Each node stores the other's envelope, and writes an audit record once it has both. It also writes a
record if a signature does not arrive within an hour, or if a second result contradicts the first.
The table is bounded, and old rows are deleted along with old audit records.
"""

import hashlib
import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final, NamedTuple

from akshi_mesh.storage.audit_log import AuditLog, as_store_error
from identity.envelope import Envelope
from identity.keys import Did
from sandbox.audit import AuditEvent, AuditRecord
from sync.storage.database import Database, Row
from sync.tasks.events import TaskObserver
from sync.tasks.messages import Disposition, Receipt
from sync.tasks.rows import Outgoing, ReceivedTask, SentTask
from sync.tasks.states import TaskState

SCHEMA = (
    """
CREATE TABLE IF NOT EXISTS audit_receipts (
    number INTEGER PRIMARY KEY,
    peer BLOB NOT NULL,
    task_id BLOB NOT NULL,
    asked INTEGER NOT NULL,
    agent TEXT NOT NULL,
    state TEXT NOT NULL,
    request BLOB NOT NULL,
    answer BLOB NOT NULL,
    result_id BLOB NOT NULL,
    result BLOB NOT NULL,
    receipt_id BLOB NOT NULL,
    receipt BLOB NOT NULL,
    other BLOB NOT NULL,
    at_ms INTEGER NOT NULL,
    standing TEXT NOT NULL,
    UNIQUE (peer, task_id)
) STRICT
""",
    """
CREATE INDEX IF NOT EXISTS audit_receipts_open ON audit_receipts (at_ms) WHERE standing = 'open'
""",
)
COUNTERSIGN_MS: Final = 3_600_000  # the time after which a missing signature is recorded
ROWS_MAX: Final = 200_000
BYTES_MAX: Final = 256 << 20  # total envelope size; above this, the oldest are deleted
ROWS_A_TURN: Final = 500
FREED_AT_ONCE: Final = 16  # rows deleted per batch to free space
UNSEALED_MAX: Final = 4_096  # results whose receipt is not signed yet
OPEN = "open"
AGREED = "agreed"
LATE = "late"
CONTRADICTED = "contradicted"
_COLUMNS = (
    "peer, task_id, asked, agent, state, request, answer, result_id, result, receipt_id,"
    " receipt, other, at_ms, standing"
)
_REPLACED = ", ".join(f"{name} = excluded.{name}" for name in _COLUMNS.split(", ")[2:])
# The columns that are copied into a task's audit record.
_RECORDED = "peer, task_id, asked, agent, state, request, answer, result_id, receipt_id"
_SIZE = "length(result) + length(receipt) + length(other)"
_OLDEST = "number IN (SELECT number FROM audit_receipts ORDER BY number LIMIT ?)"


class HeldReceipts(NamedTuple):
    """The signed result of a task between two nodes, and the signed receipt acknowledging it.

    `result`, `receipt` and their IDs are empty until those messages exist.

    Attributes:
        asked: True if this node sent the task, and False if the peer did.
        request: the SHA-256 of the task's body.
        answer: the SHA-256 of the result's body.
        other: a message signed by the peer that contradicts this record, or empty.
    """

    peer: bytes
    task_id: bytes
    asked: bool
    agent: str
    state: str
    request: bytes
    answer: bytes
    result_id: bytes
    result: bytes
    receipt_id: bytes
    receipt: bytes
    other: bytes
    at_ms: int
    status: str


@dataclass(eq=False, repr=False)
class ReceiptStore(TaskObserver):
    """Stores signed results and receipts as the task engine sends and receives them."""

    database: Database
    audit: AuditLog
    _: KW_ONLY
    me: bytes
    wall_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._unsealed: dict[bytes, bytes] = {}  # result ID -> task ID, until the receipt is signed
        self._bytes = 0  # the size that `prune` last measured, adjusted for later writes

    # --- TaskObserver, called in the engine's transaction -----------------------------------------

    def result_offered(
        self, task: ReceivedTask, offered: Outgoing, body: bytes, state: TaskState
    ) -> None:
        if task.peer == self.me:
            return
        answer = hashlib.sha256(body).digest()
        held = HeldReceipts(
            *(task.peer, task.id, False, task.agent, state.word, task.body_hash, answer),
            *(offered.id, offered.data, b"", b"", b""),
            self.wall_ms(),
            OPEN,
        )
        # Never overwrite an agreed row: the peer only resends the task if it lost its own data.
        self._put(held, over=f"standing <> '{AGREED}'")

    def results_acknowledged(self, offered: Sequence[Outgoing], receipt: Envelope) -> None:
        results = [(result.task_id, result.id) for result in offered]
        self._sign(offered[0].peer, results, receipt.id, receipt.raw, asked=False)

    def result_received(self, task: SentTask, result: Envelope, state: TaskState) -> None:
        if task.peer == self.me:
            return
        answer = hashlib.sha256(result.body).digest()
        held = HeldReceipts(
            *(task.peer, task.id, True, task.agent, state.word, task.body_hash, answer),
            *(result.id, result.raw, b"", b"", b""),
            self.wall_ms(),
            OPEN,
        )
        if not self._put(held, over="answer = x''"):
            known = one(self.database, task.peer, task.id, asked=True)
            assert known is not None, "the insert conflicted with this row"
            if known.answer != answer:
                why = "a second result differs from the first"
                self.contradicted(known, result.raw, why)
                return
            if known.status == AGREED:
                return
        if len(self._unsealed) >= UNSEALED_MAX:
            self._unsealed.pop(next(iter(self._unsealed)))
        self._unsealed[result.id] = task.id

    def receipt_sealed(
        self, peer: bytes, lines: Sequence[Receipt], receipt_id: bytes, data: bytes
    ) -> None:
        results = [
            (self._unsealed.pop(line.id), line.id)
            for line in lines
            if line.disposition is Disposition.DONE and line.id in self._unsealed
        ]
        if results:
            self._sign(peer, results, receipt_id, data, asked=True)

    def result_missed(self, task: SentTask) -> None:
        if task.peer == self.me or one(self.database, task.peer, task.id, asked=True) is not None:
            return
        missed = HeldReceipts(
            task.peer,
            task.id,
            True,
            task.agent,
            "unknown",
            task.body_hash,
            *(b"", b"", b"", b"", b"", b""),
            self.wall_ms(),
            LATE,
        )
        self._leaf(AuditEvent.UNCOUNTERSIGNED, missed, "no result came")
        self._put(missed, over="answer = x''")

    # --- upkeep ---------------------------------------------------------------------------------

    def turn(self) -> bool:
        """Write an audit record for each task result whose signed receipt is overdue.

        One call handles one batch. Return True if more may remain.
        """
        before_ms = self.wall_ms() - COUNTERSIGN_MS
        with self.database.transaction():
            rows = self.database.rows(
                f"SELECT {_COLUMNS} FROM audit_receipts WHERE standing = '{OPEN}' AND at_ms <= ?"  # noqa: S608
                " ORDER BY at_ms LIMIT ?",
                (before_ms, ROWS_A_TURN),
            )
            for row in rows:
                held = _held(row)
                why = "no receipt was sent" if held.asked else "no receipt came"
                self._leaf(AuditEvent.UNCOUNTERSIGNED, held, why)
                self._set_status(held, LATE)
        return len(rows) == ROWS_A_TURN

    def prune(self, before_ms: int) -> None:
        """Delete receipts older than `before_ms`, and the oldest ones if the table is too large."""
        with self.database.transaction():
            count, self._bytes = self.database.rows(
                f"SELECT count(*), coalesce(sum({_SIZE}), 0) FROM audit_receipts"  # noqa: S608
            )[0]
            surplus = max(count - ROWS_MAX, 0)
            if self._bytes > BYTES_MAX:
                surplus = max(surplus, count // 4)
            # A receipt that follows a current one is not old, even if a slow clock has dated it.
            sql = "SELECT min(number) FROM audit_receipts WHERE at_ms BETWEEN ? AND ?"
            current = self.database.value(sql, (before_ms, self.wall_ms())) or sys.maxsize
            self._delete(f"(at_ms < ? AND number < ?) OR {_OLDEST}", before_ms, current, surplus)

    def prune_oldest(self, before_ms: int, count: int) -> None:
        """Delete up to `count` of the oldest undisputed receipts, if they predate `before_ms`."""
        agreed = f"SELECT number FROM audit_receipts WHERE standing = '{AGREED}'"  # noqa: S608
        self._delete(
            f"number IN ({agreed} ORDER BY number LIMIT ?) AND at_ms < ?", count, before_ms
        )

    async def erase(self, peer: bytes, task_id: bytes) -> None:
        """Erase a task's stored result but keep its hashes.

        Evidence that the peer signed contradictory messages is not erased.
        """
        with self.database.transaction():
            self.database.execute(
                "UPDATE audit_receipts SET result = x''"
                " WHERE peer = ? AND task_id = ? AND other = x''",
                (peer, task_id),
            )

    def find(self, prefix: str) -> list[tuple[bytes, bytes, str, bool]]:
        return self.database.rows(
            "SELECT task_id, peer, agent, asked FROM audit_receipts WHERE number IN"
            " (SELECT number FROM audit_receipts WHERE instr(hex(task_id), ?) = 1 LIMIT 2)",
            (prefix.upper(),),
        )

    def has_served(self, peer: bytes, task_id: bytes) -> bool:
        return one(self.database, peer, task_id, asked=False) is not None

    def contradicted(self, held: HeldReceipts, other: bytes, why: str) -> None:
        """Record that a peer's signed message `other` contradicts a task's receipts, `held`.

        Only the first contradiction is recorded for each task.
        """
        if held.status == CONTRADICTED:
            return
        with self.database.transaction():
            self._leaf(
                AuditEvent.CONTRADICTED, held, why, (("other", hashlib.sha256(other).hexdigest()),)
            )
            self.database.execute(
                "UPDATE audit_receipts SET standing = ?, other = ?"
                " WHERE peer = ? AND task_id = ? AND asked = ?",
                (CONTRADICTED, other, held.peer, held.task_id, held.asked),
            )
            self._make_room(len(other))

    # --- inside -----------------------------------------------------------------------------------

    def _sign(
        self,
        peer: bytes,
        results: Sequence[tuple[bytes, bytes]],
        receipt_id: bytes,
        receipt: bytes,
        *,
        asked: bool,
    ) -> None:
        """Store a signed receipt for a batch of task results, and log the agreement for each task.

        `results` contains (task ID, result ID) pairs. `asked` means that this node sent the tasks;
        in that case, tasks on which the peer contradicted itself are skipped. The whole batch takes
        one SQL statement for the receipts and one for the audit log.
        """
        pairs = json.dumps([(task_id.hex(), result_id.hex()) for task_id, result_id in results])
        rows = self.database.rows(
            f"UPDATE audit_receipts SET receipt_id = ?, receipt = ?, standing = '{AGREED}'"  # noqa: S608
            " WHERE number IN (SELECT number FROM json_each(?) CROSS JOIN audit_receipts"
            " ON peer = ? AND task_id = unhex(value ->> 0) AND result_id = unhex(value ->> 1))"
            f" AND asked = ? AND standing <> '{AGREED}'"
            f" AND NOT (asked AND standing = '{CONTRADICTED}') RETURNING {_RECORDED}",
            (receipt_id, receipt, pairs, peer, asked),
        )
        now_ms = self.wall_ms()
        with as_store_error():
            self.audit.record(*(_record(AuditEvent.RECEIPT, row, now_ms) for row in rows))
        self._make_room(len(rows) * len(receipt))

    def _leaf(
        self,
        event: AuditEvent,
        held: HeldReceipts,
        why: str,
        more: tuple[tuple[str, str], ...] = (),
    ) -> None:
        row = tuple(getattr(held, name) for name in _RECORDED.split(", "))
        with as_store_error():
            self.audit.record(_record(event, row, self.wall_ms(), why, more))

    def _set_status(self, held: HeldReceipts, status: str) -> None:
        self.database.execute(
            "UPDATE audit_receipts SET standing = ? WHERE peer = ? AND task_id = ? AND asked = ?",
            (status, held.peer, held.task_id, held.asked),
        )

    def _put(self, held: HeldReceipts, *, over: str) -> bool:
        """Insert or replace a task's receipt row, and return whether it was written.

        An existing row for the same direction (sent or received) is only replaced if it satisfies
        the SQL condition `over`.
        """
        self.database.execute(
            f"INSERT INTO audit_receipts ({_COLUMNS})"  # noqa: S608
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
            f" ON CONFLICT (peer, task_id) DO UPDATE SET {_REPLACED}"
            f" WHERE asked <> excluded.asked OR {over}",
            held,
        )
        if not self.database.changes():
            return False
        self._make_room(len(held.result))
        return True

    def _make_room(self, written: int) -> None:
        """Add `written` bytes to the total, and delete the oldest receipts while over BYTES_MAX.

        Call this on every write. Otherwise a peer could fill the disk before the daily cleanup.
        """
        self._bytes += written
        while self._bytes > BYTES_MAX:
            if not self._delete(_OLDEST, FREED_AT_ONCE):
                self._bytes = 0

    def _delete(self, where: str, *values: int) -> int:
        """Delete the rows that match `where`, and return how many there were."""
        sql = f"DELETE FROM audit_receipts WHERE {where} RETURNING {_SIZE}"  # noqa: S608
        sizes = self.database.rows(sql, values)
        self._bytes -= sum(size for (size,) in sizes)
        return len(sizes)


def _record(
    event: AuditEvent, row: Row, at_ms: int, why: str = "", more: tuple[tuple[str, str], ...] = ()
) -> AuditRecord:
    """Build the audit record for a task's receipt from a `row` of the `_RECORDED` columns.

    See "Two-sided receipts" in the specification.
    """
    peer, task_id, asked, agent, state, request, answer, result_id, receipt_id = row
    return AuditRecord.of_change(
        at_ms=at_ms,
        event=event,
        agent="" if asked else agent,
        task_id=task_id,
        code=state,
        detail=why,
        facts=(
            ("peer", str(Did(peer))),
            ("role", "asked" if asked else "did"),
            ("answer", answer.hex()),
            ("result", result_id.hex()),
            ("receipt", receipt_id.hex()),
            ("request", request.hex()),
            *more,
        ),
    )


def one(database: Database, peer: bytes, task_id: bytes, *, asked: bool) -> HeldReceipts | None:
    """Return the stored result and receipt of a task exchanged with `peer`, or None.

    `asked` is True for a task that this node sent, and False for one that it received.
    """
    row = database.row(
        f"SELECT {_COLUMNS} FROM audit_receipts WHERE peer = ? AND task_id = ? AND asked = ?",  # noqa: S608
        (peer, task_id, asked),
    )
    return None if row is None else _held(row)


def of_task(database: Database, task_id: bytes) -> list[HeldReceipts]:
    """Return a task's signed results and receipts, from any peer. This scans the whole table."""
    rows = database.rows(f"SELECT {_COLUMNS} FROM audit_receipts WHERE task_id = ?", (task_id,))  # noqa: S608
    return [_held(row) for row in rows]


def page(database: Database, peer: bytes, after: bytes, limit: int) -> list[HeldReceipts]:
    """Return a page of the receipts for tasks exchanged with `peer`, after the task ID `after`."""
    rows = database.rows(
        f"SELECT {_COLUMNS} FROM audit_receipts"  # noqa: S608
        " WHERE peer = ? AND task_id > ? ORDER BY task_id LIMIT ?",
        (peer, after, limit),
    )
    return [_held(row) for row in rows]


def _held(row: Row) -> HeldReceipts:
    peer, task_id, asked, *rest = row
    return HeldReceipts(peer, task_id, bool(asked), *rest)

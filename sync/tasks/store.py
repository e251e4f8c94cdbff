"""Data access for the task tables.

See `schema.py` for the tables and `rows.py` for the row types.

Policy belongs in the engine, and user-facing list queries in `sync.tasks.lists`. Every method runs
in the caller's transaction.

Recent rows and queue lengths are cached, and per-peer counters are written once per commit, so only
one `TaskStore` may write to these tables. A rollback clears the caches.
"""
# ruff: noqa: S608 - only this file's constants are interpolated into SQL

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from sync.clock import ClockStep
from sync.sql import SqlConnection
from sync.tasks import conversations, parked, pauses, pools, progress, running, steps, unsent
from sync.tasks.dialogue import BUILTIN, NODE_KEY
from sync.tasks.early_events import EarlyEvents
from sync.tasks.marks import LAST_NUMBER
from sync.tasks.rows import (
    RECEIVED,
    SENT,
    SENT_COLUMNS,
    Outgoing,
    PeerTotals,
    PurgedReceivedTask,
    PurgedTask,
    Queue,
    ReceivedTask,
    RecordRows,
    Row,
    SentTask,
)
from sync.tasks.states import DeliveryStatus, SenderPhase

_OUTGOING = RecordRows(Outgoing)
_TOTALS = RecordRows(PeerTotals)
_NO_ACCOUNT = PeerTotals()._asdict()
_NOT_PARKED = "NOT EXISTS (SELECT 1 FROM tasks_parked WHERE task_id = id)"
_WITHOUT_TEXTS = "json_remove(result, '$.artifacts', '$.status.message', '$.history')"
# This text is stored and compared, so it must not be reworded.
ERASED = "its conversation was deleted"
ACCOUNTS_MAX = 256  # peers with cached counters; the cache is cleared when full
AGENTS_MAX = 256  # agents with cached queue lengths; cleared when full
SEARCHED_ROWS = 128  # rows scanned per acknowledgment for results to drop
NEW_ROWS_MAX = 64  # cached rows per table; each is up to 60 KB


class NewRows[RecordT: Row]:
    """A cache of a table's newest rows, most of which are reread within milliseconds.

    Call `drop` or `clear` before changing or deleting a row.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._rows: dict[Hashable, RecordT] = {}
        self.get: Callable[[Hashable], RecordT | None] = self._rows.get
        self.clear = self._rows.clear
        database.after_rollback.append(self.clear)

    def add(self, key: Hashable, row: RecordT) -> None:
        self._rows[key] = row
        if len(self._rows) > NEW_ROWS_MAX:
            del self._rows[next(iter(self._rows))]

    def drop(self, key: Hashable) -> RecordT | None:
        return self._rows.pop(key, None)


class TaskStore:
    """All task tables, the per-peer counters and the stored clock.

    Only one store may write to these tables, because it caches rows.
    """

    def __init__(self, database: SqlConnection) -> None:
        """Create the store; `database` must have been opened with `SCHEMA`."""
        self.database = self._db = database
        self.parked = parked.ParkedTasks(database)
        self.sent = SentTable(database, on_end=self.parked.wake)
        self.received = ReceivedTable(database, self.parked)
        self.outbox = OutboxTable(database)
        self.unsent = unsent.UnsentTasks(database)
        self.running = running.RunningTasks(database)
        self.pauses = pauses.TaskPauses(database)
        self.events = EarlyEvents(database)
        # Questions about tasks that this node sent, and questions that its own agents asked.
        self.questions = conversations.QuestionTable(database, conversations.Side.SENDER)
        self.asked = conversations.QuestionTable(database, conversations.Side.RECEIVER)
        self.conversations = conversations.ConversationTable(database)
        self.orders = pools.OrderTable(database)
        self.steps = steps.StepTable(database, steps.STEPS)
        self.confirmations = steps.StepTable(database, steps.CONFIRMATIONS)
        self.recent_progress = progress.RecentProgress()
        self._accounts: dict[bytes, dict[str, Any]] = {}  # the fields of `PeerTotals`
        self._unwritten: set[bytes] = set()  # peers whose accounts this transaction has changed
        self._sponsors: set[bytes] | None = None  # small, because only trusted peers own a quota
        database.before_commit.append(self._write_accounts)
        database.after_rollback.append(self._forget_accounts)

    @property
    def commits(self) -> int:
        """The number of transactions that have committed."""
        return self._db.commits

    def peer(self, peer: bytes) -> PeerTotals:
        """Return the task counters for `peer`, which are all zero for an unknown peer."""
        return PeerTotals._make(self._account(peer).values())

    def sponsor(self, peer: bytes, sponsor: bytes) -> None:
        """Permanently count `peer`'s tasks toward `sponsor`'s quota as well."""
        if sponsor != peer:
            self._db.execute("INSERT OR IGNORE INTO tasks_sponsored VALUES (?, ?)", (sponsor, peer))
            if self._sponsors is not None:
                self._sponsors.add(sponsor)

    def with_sponsored(self, sponsor: bytes) -> PeerTotals:
        """Return the combined storage use of `sponsor` and all peers that share its quota."""
        if self._sponsors is None:
            rows = self._db.rows("SELECT DISTINCT sponsor FROM tasks_sponsored")
            self._sponsors = {row[0] for row in rows}
        if sponsor not in self._sponsors:
            return self.peer(sponsor)
        self._write_accounts()
        ((received, owed, owed_bytes, kept_bytes),) = self._db.rows(
            "SELECT coalesce(sum(received), 0), coalesce(sum(owed), 0),"
            " coalesce(sum(owed_bytes), 0), coalesce(sum(kept_bytes), 0) FROM tasks_peers"
            " WHERE peer IN (SELECT ?1 UNION SELECT peer FROM tasks_sponsored WHERE sponsor = ?1)",
            (sponsor,),
        )
        return PeerTotals(
            received=received, owed=owed, owed_bytes=owed_bytes, kept_bytes=kept_bytes
        )

    def all_peers(self) -> PeerTotals:
        """Return the task delivery counters, summed over all peers.

        The sum is computed in SQL, because delegated grants can create very many peers.
        """
        self._write_accounts()
        (row,) = self._db.rows(
            "SELECT coalesce(sum(sent), 0), coalesce(sum(acknowledged), 0),"
            " coalesce(sum(expired), 0), coalesce(sum(refused), 0) FROM tasks_peers"
        )
        return PeerTotals(*row)

    def peers(self) -> list[bytes]:
        self._write_accounts()
        return [row[0] for row in self._db.rows("SELECT peer FROM tasks_peers ORDER BY peer")]

    def count(self, peer: bytes, **changes: int) -> None:
        """Add the given amounts to the peer's counters."""
        account = self._changed_account(peer)
        for name, change in changes.items():
            account[name] += change

    def set_epoch(self, peer: bytes, epoch: bytes) -> None:
        self._changed_account(peer)["epoch"] = epoch

    def raise_purged(self, peer: bytes, through_ms: int) -> None:
        account = self._changed_account(peer)
        account["purged_through_ms"] = max(account["purged_through_ms"], through_ms)

    def clock_high_ms(self) -> int:
        high_ms: int = self._db.value("SELECT high_ms FROM tasks_clock")
        return high_ms

    def raise_clock(self, wall_ms: int) -> None:
        self._db.execute("UPDATE tasks_clock SET high_ms = max(high_ms, ?)", (wall_ms,))

    def correct_clock(self, wall_ms: int) -> None:
        """Reset the stored latest-seen times to `wall_ms`, after a fast clock was corrected."""
        self._write_accounts()
        self._forget_accounts()
        self._db.execute("UPDATE tasks_clock SET high_ms = ?", (wall_ms,))
        self._db.execute(
            "UPDATE tasks_peers SET purged_through_ms = ?1 WHERE purged_through_ms > ?1",
            (wall_ms,),
        )

    def redate(self, step: ClockStep) -> None:
        """Correct the times that a slow clock stored, so that retention deletes nothing early."""
        for sql in (
            "UPDATE conversations SET updated_ms = updated_ms + ?3"
            " WHERE updated_ms BETWEEN ?1 AND ?2",
            # Tasks that really ended at those times come before the tasks with later dates.
            "UPDATE tasks_sent SET ended_ms = ended_ms + ?3 WHERE ended_ms BETWEEN ?1 AND ?2"
            " AND (ended_ms < created_ms OR number > (SELECT coalesce(max(number), 0)"
            " FROM tasks_sent WHERE created_ms > ?2 AND created_ms < ?1 + ?3))",
            "UPDATE tasks_outbox SET until_ms = until_ms + ?3 WHERE kind = 'result' AND (SELECT"
            " finished_ms FROM tasks_received WHERE id = tasks_outbox.task_id) BETWEEN ?1 AND ?2",
        ):
            self._db.execute(sql, (step.first_ms, step.last_ms, step.by_ms))

    def _account(self, peer: bytes) -> dict[str, Any]:
        if peer not in self._accounts:
            if len(self._accounts) >= ACCOUNTS_MAX:
                self._write_accounts()
                self._accounts.clear()
            row = self._db.row(f"SELECT {_TOTALS.columns} FROM tasks_peers WHERE peer = ?", (peer,))
            self._accounts[peer] = dict(zip(_NO_ACCOUNT, row or _NO_ACCOUNT.values(), strict=True))
        return self._accounts[peer]

    def _changed_account(self, peer: bytes) -> dict[str, Any]:
        assert self._db.in_transaction, (
            "counters are written on commit, so this needs a transaction"
        )
        account = self._account(peer)
        self._unwritten.add(peer)
        return account

    def drop_steps(self, task_id: bytes) -> None:
        """Delete a task's steps and confirmations."""
        self.steps.drop(task_id)
        self.confirmations.drop(task_id)

    def _write_accounts(self) -> None:
        for peer in sorted(self._unwritten):
            self._db.execute(
                f"INSERT OR REPLACE INTO tasks_peers (peer, {_TOTALS.columns})"
                f" VALUES (?, {_TOTALS.marks})",
                (peer, *self._accounts[peer].values()),
            )
        self._unwritten.clear()

    def _forget_accounts(self) -> None:
        self._accounts.clear()
        self._unwritten.clear()
        self._sponsors = None


class SentTable:
    """The tasks that this node sent."""

    def __init__(self, database: SqlConnection, *, on_end: Callable[[bytes], None]) -> None:
        self._db = database
        self._on_end = on_end
        self._new = NewRows[SentTask](database)

    def _update(self, task_id: bytes, **changes: Any) -> None:
        new = self._new.drop(task_id)
        self._db.execute(_update_of_sent(*changes), (*changes.values(), task_id))
        if new is not None:
            self._new.add(task_id, new._replace(**changes))

    def _where(self, condition: str, *params: object) -> list[SentTask]:
        sql = f"SELECT {SENT.columns} FROM tasks_sent WHERE {condition}"
        return list(map(SENT.read, self._db.rows(sql, params)))

    def add(self, task: SentTask, *, is_owners: bool = False, has_auto_id: bool = False) -> None:
        """Store a task. `is_owners` marks one that the owner sent, outside a batch."""
        values = f"({LAST_NUMBER}) + 1, ?, ?, {SENT.marks}"
        columns = f"number, is_owners, has_auto_id, {SENT.columns}"
        sql = f"INSERT INTO tasks_sent ({columns}) VALUES ({values})"
        self._db.execute(sql, (is_owners, has_auto_id, *task))
        self._new.add(task.id, task)

    def get(self, task_id: bytes) -> SentTask | None:
        if new := self._new.get(task_id):
            return new
        row = self._db.row(f"SELECT {SENT.columns} FROM tasks_sent WHERE id = ?", (task_id,))
        return None if row is None else SENT.read(row)

    def get_for(self, task_id: bytes, author: bytes) -> SentTask | None:
        """Return the sent task that a message from the node `author` refers to, or None.

        Also return None if the task was sent to a pool of nodes and is not assigned to `author`.
        That is not a protocol violation, because a restored database may predate the assignment.
        """
        task = self.get(task_id)
        return None if task and task.pool is not None and task.peer != author else task

    def client_of(self, task_id: bytes) -> str:
        """Return the name of the API client that sent this task or its top-level parent, or ""."""
        task = self.get(task_id)
        while task is not None and task.origin_task is not None:
            task = self.get(task.origin_task)
        return "" if task is None else task.client or ""

    def first_ended(self, task_ids: Sequence[bytes]) -> SentTask | None:
        """Return the first of these tasks that has finished or needs a reply, or None.

        The other tasks' content is not loaded, because peers control its size and update rate.
        """
        rows = self._db.rows(
            "SELECT id FROM tasks_sent AS sent WHERE (ended_ms IS NOT NULL OR EXISTS (SELECT 1"
            " FROM task_questions WHERE task_id = sent.id AND side = 0 AND reply IS NULL))"
            " AND id IN (SELECT unhex(value) FROM json_each(?))",
            (json.dumps([task_id.hex() for task_id in task_ids]),),
        )
        ended = {row[0] for row in rows}
        first = next((task_id for task_id in task_ids if task_id in ended), None)
        return None if first is None else self.get(first)

    def by_message_id(self, message_id: str) -> list[SentTask]:
        return self._where("is_named AND message_id = ?", message_id)

    def open_of(self, origin_task: bytes) -> list[bytes]:
        """Return the unfinished subtasks of `origin_task`."""
        rows = self._db.rows(
            "SELECT id FROM tasks_sent WHERE origin_task = ? AND ended_ms IS NULL ORDER BY number",
            (origin_task,),
        )
        return [row[0] for row in rows]

    def queued_for_builtin(self) -> list[SentTask]:
        """Return the unacknowledged subtasks that were sent with `NewTask.builtin`."""
        return self._where(
            "ended_ms IS NULL AND counted = ? AND origin_task IS NOT NULL AND instr((SELECT data"
            " FROM tasks_outbox WHERE peer = tasks_sent.peer AND number = tasks_sent.outbox), ?)",
            *(DeliveryStatus.QUEUED, f'"{NODE_KEY}":{{"{BUILTIN}":'.encode()),
        )

    def origins_with_progress(self, words: str, *, limit: int) -> list[bytes]:
        """Return the tasks with an unfinished subtask whose progress message starts with `words`.

        Only the `limit` newest unfinished sent tasks are examined.
        """
        rows = self._db.rows(
            "SELECT origin_task FROM tasks_sent WHERE number IN (SELECT number FROM tasks_sent"
            " INDEXED BY tasks_sent_open WHERE ended_ms IS NULL ORDER BY number DESC LIMIT ?)"
            " AND origin_task IS NOT NULL"
            " AND instr(json_extract(progress, '$.status.message.parts[0].text'), ?) = 1",
            (limit, words),
        )
        return [row[0] for row in rows]

    def overdue(self, status: DeliveryStatus, before_ms: int, limit: int) -> list[SentTask]:
        """Return unfinished tasks that expired at `before_ms` or earlier, oldest first."""
        return self._where(
            "ended_ms IS NULL AND counted = ? AND expires_ms <= ? ORDER BY expires_ms LIMIT ?",
            *(status, before_ms, limit),
        )

    def clients(self) -> list[str]:
        """Return the API clients that have stored tasks."""
        rows = self._db.rows("SELECT DISTINCT client FROM tasks_sent WHERE client IS NOT NULL")
        return [row[0] for row in rows]

    def count_open_of_client(self, client: str) -> int:
        sql = "SELECT count(*) FROM tasks_sent WHERE client = ? AND ended_ms IS NULL"
        return int(self._db.value(sql, (client,)))

    def release(self, client: str) -> list[bytes]:
        """Remove an API client's name from the tasks that it sent, and return the unfinished ones.

        This includes unfinished subtasks, which can outlive their parents.
        """
        self._new.clear()
        rows = self._db.rows(
            "WITH RECURSIVE work (id, ended_ms) AS ("
            " SELECT id, ended_ms FROM tasks_sent WHERE client = ? UNION"
            " SELECT made.id, made.ended_ms"
            " FROM work JOIN tasks_sent AS made ON made.origin_task = work.id"
            ") SELECT id FROM work WHERE ended_ms IS NULL",
            (client,),
        )
        self._db.execute("UPDATE tasks_sent SET client = NULL WHERE client = ?", (client,))
        return [row[0] for row in rows]

    def queued(self, peer: bytes | None) -> int:
        """Count the unfinished tasks that `peer` has not yet acknowledged. None means all peers."""
        sql = "SELECT count(*) FROM tasks_sent WHERE ended_ms IS NULL AND counted = ?"
        params = (DeliveryStatus.QUEUED,) if peer is None else (DeliveryStatus.QUEUED, peer)
        count: int = self._db.value(sql if peer is None else f"{sql} AND peer = ?", params)
        return count

    def next_expiry_ms(self, grace_ms: int) -> int | None:
        """Return the earliest deadline among the unfinished sent tasks, or None if there are none.

        A task's deadline is its expiry time, plus `grace_ms` if the peer has acknowledged it.
        """
        queued, acknowledged = (
            self._db.value(
                "SELECT min(expires_ms) FROM tasks_sent WHERE ended_ms IS NULL AND counted = ?",
                (status,),
            )
            for status in (DeliveryStatus.QUEUED, DeliveryStatus.ACKNOWLEDGED)
        )
        if acknowledged is not None:
            acknowledged += grace_ms
        return min((at for at in (queued, acknowledged) if at is not None), default=None)

    def set_status(self, task_id: bytes, status: DeliveryStatus) -> None:
        self._update(task_id, status=status)

    def set_peer(self, task_id: bytes, peer: bytes, outbox: int | None) -> None:
        self._update(task_id, peer=peer, outbox=outbox)

    def set_origin(self, task_id: bytes, origin_task: bytes, origin_call: int) -> None:
        """Make a task the subtask of another parent, after its first parent has ended."""
        self._update(task_id, origin_task=origin_task, origin_call=origin_call)

    def set_expiry(self, task_id: bytes, expires_ms: int) -> None:
        self._update(task_id, expires_ms=expires_ms)

    def drop_extension(self, task_id: bytes, signed_expiry_ms: int) -> None:
        self._update(task_id, expires_ms=signed_expiry_ms, extends_to_ms=0)

    def set_progress(self, task_id: bytes, update: str, issued_ms: int) -> None:
        self._new.drop(task_id)
        self._db.execute(
            "UPDATE tasks_sent SET progress = ?, progress_ms = ?,"
            " progress_count = progress_count + 1 WHERE id = ?",
            (update, issued_ms, task_id),
        )

    def set_stage(self, task_id: bytes, stage: str) -> None:
        self._update(task_id, stage=stage)

    def set_cancel(self, task_id: bytes, outbox: int | None) -> None:
        """Mark a sent task as cancelled.

        `outbox` is the outbox row of the cancellation message, or None once the peer has
        acknowledged it.
        """
        self._update(task_id, cancel=True, cancel_outbox=outbox)

    def expect_no_result(self, task_id: bytes) -> None:
        """Record that the peer does not have a withdrawn task. See `Cleanups.withdrawn`."""
        self._update(task_id, cancel=False)
        self._on_end(task_id)

    def end(
        self,
        task_id: bytes,
        phase: SenderPhase,
        *,
        ended_ms: int,
        reason: str,
        result: str,
    ) -> None:
        self._update(
            task_id,
            status=phase.status,
            ended_ms=ended_ms,
            answered=phase.is_answered,
            reason=reason,
            result=result,
            progress=None,
            outbox=None,
            cancel_outbox=None,
        )
        self._on_end(task_id)

    def of_conversation(self, target: bytes, agent: str, context_id: str) -> list[bytes]:
        """Return the IDs of the tasks that the node's owner sent to `agent` in one conversation.

        `target` is the key of the node, or pool of nodes, that they were sent to. This is a full
        table scan.
        """
        rows = self._db.rows(
            "SELECT id FROM tasks_sent WHERE context_id = ? AND agent = ?"
            " AND coalesce(pool, peer) = ? AND client IS NULL AND origin_task IS NULL",
            (context_id, agent, target),
        )
        return [row[0] for row in rows]

    def ended_of(self, origin_task: bytes) -> list[tuple[bytes, bytes]]:
        """Return (peer, task ID) for each finished subtask of `origin_task`."""
        sql = "SELECT peer, id FROM tasks_sent WHERE origin_task = ? AND ended_ms IS NOT NULL"
        return self._db.rows(sql, (origin_task,))

    def erase(self, task_id: bytes) -> None:
        """Delete a task's content, keeping what is needed to detect a duplicate."""
        self._new.drop(task_id)
        self._db.execute(
            "UPDATE tasks_sent SET title = '', stage = '', reason = iif(result IS NULL, reason, ?),"
            f" result = {_WITHOUT_TEXTS} WHERE id = ?",
            (ERASED, task_id),
        )

    def purge(self, before_ms: int, keep: int, limit: int) -> list[PurgedTask]:
        """Delete up to `limit` finished tasks, and return them, oldest first.

        A task is deleted if it ended before `before_ms` or is not among the `keep` newest. The
        owner's tasks are counted only against each other. Subtasks of an unfinished task are kept,
        because replaying their parent would send them again.
        """
        self._new.clear()
        rows = self._db.rows(
            """
            DELETE FROM tasks_sent WHERE number IN (
                SELECT number FROM tasks_sent
                WHERE ended_ms IS NOT NULL
                AND (ended_ms < ?1 OR (number <= (SELECT max(number) FROM tasks_sent) - ?2
                    AND (NOT is_owners OR number <= (SELECT number FROM tasks_sent
                        WHERE is_owners = 1 ORDER BY number DESC LIMIT 1 OFFSET ?2))))
                AND (origin_task IS NULL OR NOT EXISTS (
                    SELECT 1 FROM tasks_received AS maker
                    WHERE maker.id = tasks_sent.origin_task AND maker.finished_ms IS NULL))
                ORDER BY number LIMIT ?3)
            RETURNING number, is_named AND origin_task IS NULL AND NOT has_auto_id, message_id,
                agent, iif(pool IS NULL, peer, NULL), coalesce(client, ''), ended_ms
            """,
            (before_ms, keep, limit),
        )
        return sorted(map(PurgedTask._make, rows))


class ReceivedTable:
    """Storage for the tasks received from peers.

    Parked (suspended) tasks are excluded from the scheduling queues.
    """

    def __init__(self, database: SqlConnection, parked_tasks: parked.ParkedTasks) -> None:
        self._db = database
        self._parked = parked_tasks
        self._new = NewRows[ReceivedTask](database)  # unfinished ones only
        self._queues: dict[str, Counter[Queue]] = {}  # by agent
        self._searched: dict[bytes, int] = {}  # the `oldest_answers` cursor, by quota owner
        database.after_rollback.append(self._queues.clear)

    def _update(self, task_id: bytes, columns: str, *params: object) -> None:
        self._new.drop(task_id)
        self._db.execute(f"UPDATE tasks_received SET {columns} WHERE id = ?", (*params, task_id))

    def _count(self, task: ReceivedTask, change: int) -> None:
        """Adjust the cached length of the task's queue."""
        if (queues := self._queues.get(task.agent)) is not None:
            queue = Queue.of(task.peer, task.provenance)
            queues[queue] += change
            if not queues[queue]:
                del queues[queue]

    def _one(self, condition: str, param: object) -> ReceivedTask | None:
        sql = f"SELECT {RECEIVED.columns} FROM tasks_received WHERE {condition}"
        row = self._db.row(sql, (param,))
        return None if row is None else RECEIVED.read(row)

    def _ids(self, condition: str, param: object) -> list[bytes]:
        """Return the ids of unfinished tasks that meet a condition, oldest first."""
        sql = f"SELECT id FROM tasks_received WHERE finished_ms IS NULL AND {condition}"
        return [row[0] for row in self._db.rows(f"{sql} ORDER BY number", (param,))]

    def add(self, task: ReceivedTask, *, kept_until: tuple[str, int] = ("", 0)) -> None:
        """Store a task. `kept_until` is a boot, and the end of its lifetime by that clock."""
        key = task.message_id and _message_key(task.peer, task.agent, task.message_id)
        self._db.execute(
            f"INSERT INTO tasks_received ({RECEIVED.columns}, message_key, boot, kept_until_ms)"
            f" VALUES ({RECEIVED.marks}, ?, ?, ?)",
            (*task, key, *kept_until),
        )
        if task.finished_ms is None:
            self._new.add(task.id, task)
            self._count(task, 1)

    def get(self, task_id: bytes) -> ReceivedTask | None:
        return self._new.get(task_id) or self._one("id = ?", task_id)

    def by_message_id(self, peer: bytes, agent: str, message_id: str) -> ReceivedTask | None:
        return self._one("message_key = ?", _message_key(peer, agent, message_id))

    def waiting(self, agent: str, queue: Queue, after: int, limit: int) -> list[tuple[int, bytes]]:
        """Return the row numbers and ids of unfinished tasks of a queue, oldest first."""
        return self._db.rows(
            "SELECT number, id FROM tasks_received"
            " WHERE finished_ms IS NULL AND agent = ? AND peer = ? AND (chain <> '') = ?"
            " AND substr(chain, 1, ?) = ? AND number > ?"
            f" AND {_NOT_PARKED} ORDER BY number LIMIT ?",
            (agent, queue.peer, bool(queue.origin), len(queue.origin), queue.origin, after, limit),
        )

    def queues(self, agent: str) -> Mapping[Queue, int]:
        """Return the length of each of the agent's nonempty queues.

        The result is a live view, not a copy.
        """
        if agent not in self._queues:
            if len(self._queues) >= AGENTS_MAX:
                self._queues.clear()
            rows = self._db.rows(
                "SELECT peer, chain FROM tasks_received WHERE finished_ms IS NULL AND agent = ?"
                f" AND {_NOT_PARKED}",
                (agent,),
            )
            self._queues[agent] = Counter(Queue.of(*row) for row in rows)
        return self._queues[agent]

    def unfinished(self, agent: str) -> int:
        """Return the number of the agent's unfinished tasks, except parked (suspended) ones."""
        return sum(self.queues(agent).values())

    def park(self, task_id: bytes, *, keys: Iterable[bytes], until_ms: int, why: str) -> None:
        """Suspend a started task until one of the events `keys` occurs, or until `until_ms`.

        The task leaves its scheduling queue in the meantime.
        """
        task = self.get(task_id)
        assert task is not None, "an unfinished task is stored"
        self._new.drop(task_id)
        self._parked.add(task_id, task.agent, keys=keys, until_ms=until_ms, why=why)
        self._count(task, -1)

    def unpark(self, task: ReceivedTask) -> None:
        """Put a parked (suspended) task back into its scheduling queue. Ignore any other task."""
        if self._parked.take(task.id, task.agent):
            self._count(task, 1)

    def sender_of_unfinished(self, task_id: bytes) -> bytes | None:
        sql = "SELECT peer FROM tasks_received WHERE id = ? AND finished_ms IS NULL"
        row = self._db.row(sql, (task_id,))
        return None if row is None else row[0]

    def lasting(self, agent: str, *, before_ms: int, limit: int) -> list[bytes]:
        """Return up to `limit` unfinished, non-suspended tasks received before `before_ms`."""
        rows = self._db.rows(
            "SELECT id FROM tasks_received WHERE finished_ms IS NULL AND agent = ?"
            f" AND {_NOT_PARKED} AND created_ms < ? LIMIT ?",
            (agent, before_ms, limit),
        )
        return [row[0] for row in rows]

    def number_of(self, task_id: bytes) -> int:
        """Return a task's arrival sequence number, or 0 if it is unknown."""
        return self._db.value("SELECT number FROM tasks_received WHERE id = ?", (task_id,)) or 0

    def unfinished_of(self, peer: bytes) -> list[bytes]:
        return self._ids("peer = ?", peer)

    def with_stage(self, peer: bytes) -> list[bytes]:
        """Return the unfinished tasks from `peer` that have a stage."""
        return self._ids("peer = ? AND stage <> ''", peer)

    def senders(self) -> list[bytes]:
        """Return the peers that have unfinished tasks here."""
        sql = "SELECT DISTINCT peer FROM tasks_received WHERE finished_ms IS NULL"
        return [row[0] for row in self._db.rows(sql)]

    def unfinished_for(self, agent: str) -> list[bytes]:
        return self._ids("agent = ?", agent)

    def unfinished_through(self, did: str) -> list[bytes]:
        """Return the unfinished tasks whose delegation chain or permission limits mention `did`."""
        return self._ids("instr(chain, ?) > 0", did)

    def overdue(self, before_ms: int) -> list[bytes]:
        """Return unfinished tasks, running or not, that expired at `before_ms` or earlier."""
        return self._ids("expires_ms <= ?", before_ms)

    def next_expiry_ms(self, after_ms: int) -> int | None:
        """Return the earliest expiry after `after_ms` among unfinished tasks."""
        at: int | None = self._db.value(
            "SELECT min(expires_ms) FROM tasks_received"
            " WHERE finished_ms IS NULL AND expires_ms > ?",
            (after_ms,),
        )
        return at

    def set_expiry(self, task_id: bytes, expires_ms: int) -> None:
        self._update(task_id, "expires_ms = ?", expires_ms)

    def set_stage(self, task_id: bytes, stage: str) -> None:
        self._update(task_id, "stage = ?", stage)

    def set_steps_note(self, task_id: bytes, note: str) -> None:
        self._update(task_id, "steps_note = ?", note)

    def set_cancel(self, task_id: bytes, why: str) -> None:
        self._update(task_id, "cancel = 1, reason = ?", why)

    def set_outbox(self, task_id: bytes, outbox: int | None) -> None:
        """Record the outbox row that holds a task's result, or None once it is acknowledged."""
        self._update(task_id, "outbox = ?", outbox)

    def finish(
        self, task: ReceivedTask, *, finished_ms: int, reason: str, result: str, outbox: int
    ) -> None:
        self._update(
            task.id,
            "finished_ms = ?, reason = ?, result = ?, outbox = ?, message = '', chain = ''",
            *(finished_ms, reason, result, outbox),
        )
        if task.finished_ms is None:
            self.unpark(task)
            self._count(task, -1)

    def empty(self, peer: bytes, after: int, limit: int) -> tuple[int | None, int]:
        """Delete the content of `peer`'s acknowledged results, keeping each task's final state.

        This scans `limit` rows after the row `after`. It returns the last row scanned (or None at
        the end) and the number of bytes freed.
        """
        rows = self._db.rows(
            "SELECT number, octet_length(result), peer = ? AND finished_ms IS NOT NULL"
            " AND outbox IS NULL AND result IS NOT NULL FROM tasks_received WHERE number > ?"
            " ORDER BY number LIMIT ?",
            (peer, after, limit),
        )
        freed = 0
        for number, size, is_settled in rows:
            if is_settled:
                freed += size - self._drop_answer("number = ?", number)
        return (rows[-1][0] if len(rows) == limit else None), freed

    def oldest_answers(self, sponsor: bytes, size: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield (task ID, peer) for delivered results that are larger than `size` bytes.

        Only results charged to the storage quota of the node `sponsor` are included.

        Each call scans at most SEARCHED_ROWS rows, resuming where the last call stopped and
        wrapping around.
        """
        after = self._searched.get(sponsor, 0)
        first = self._db.value("SELECT min(number) FROM tasks_received WHERE number > ?", (after,))
        end = 0 if first is None else first + SEARCHED_ROWS - 1
        while row := self._db.row(
            "SELECT number, id, peer FROM tasks_received WHERE number > ?1 AND number <= ?2"
            " AND (peer = ?3 OR peer IN (SELECT peer FROM tasks_sponsored WHERE sponsor = ?3))"
            " AND octet_length(result) > ?4 AND outbox IS NULL ORDER BY number LIMIT 1",
            (after, end, sponsor, size),
        ):
            after = self._searched[sponsor] = row[0]
            yield row[1], row[2]
        self._searched[sponsor] = end

    def drop_answer(self, task_id: bytes) -> int:
        """Delete a finished task's output but keep its state. Return the bytes freed."""
        sql = "SELECT octet_length(result) FROM tasks_received WHERE id = ?"
        size: int = self._db.value(sql, (task_id,))
        return size - self._drop_answer("id = ?", task_id)

    def erase(self, task_id: bytes) -> int:
        """Delete all of a finished task's content but keep its state. Return the bytes freed."""
        sql = "SELECT octet_length(result) FROM tasks_received WHERE id = ?"
        size: int = self._db.value(sql, (task_id,)) or 0
        columns = (
            "title = '', stage = '', steps_note = '', reason = iif(result IS NULL, reason, ?),"
            f" result = {_WITHOUT_TEXTS}"
        )
        self._update(task_id, columns, ERASED)
        return size - (self._db.value(sql, (task_id,)) or 0)

    def _drop_answer(self, where: str, value: int | bytes) -> int:
        left: int = self._db.value(
            "UPDATE tasks_received"
            " SET result = json_remove(result, '$.artifacts', '$.status.message')"
            f" WHERE {where} RETURNING octet_length(result)",
            (value,),
        )
        return left

    def purge(
        self, before_ms: int, since_boot: tuple[str, int], limit: int
    ) -> list[PurgedReceivedTask]:
        """Delete finished tasks that expired at `before_ms` or earlier, and return them.

        A task of this boot also stays for its lifetime by the boot clock, `since_boot`. Otherwise
        it could run again once a fast wall clock is corrected.
        """
        rows = self._db.rows(
            """
            DELETE FROM tasks_received WHERE number IN (
                SELECT number FROM tasks_received
                WHERE finished_ms IS NOT NULL AND outbox IS NULL AND expires_ms <= ?
                AND (boot <> ? OR kept_until_ms <= ?)
                ORDER BY number LIMIT ?)
            RETURNING peer, agent, message_id, expires_ms, extends_to_ms,
                coalesce(octet_length(result), 0)
            """,
            (before_ms, *since_boot, limit),
        )
        return list(map(PurgedReceivedTask._make, rows))


class OutboxTable:
    """Storage for signed envelopes that are retransmitted until acknowledged."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._new = NewRows[Outgoing](database)
        # Per peer, the range of acknowledged rows that `waiting` has yet to requeue.
        self._again: dict[bytes, tuple[int, int]] = {}
        database.after_rollback.append(self._rolled_back)

    def _rolled_back(self) -> None:
        self._again = {peer: (0, last) for peer, (_, last) in self._again.items()}

    def _where(self, condition: str, *params: object) -> list[Outgoing]:
        sql = f"SELECT {_OUTGOING.columns} FROM tasks_outbox WHERE {condition}"
        return list(map(_OUTGOING.read, self._db.rows(sql, params)))

    def add(self, outgoing: Outgoing) -> None:
        peer, number, id_, kind, *rest = outgoing
        self._db.execute(
            f"INSERT INTO tasks_outbox ({_OUTGOING.columns}) VALUES ({_OUTGOING.marks})",
            (peer, number, id_, kind.value, *rest),
        )
        self._new.add((peer, number), outgoing)

    def get(self, peer: bytes, number: int) -> Outgoing | None:
        if new := self._new.get((peer, number)):
            return new
        sql = f"SELECT {_OUTGOING.columns} FROM tasks_outbox WHERE peer = ? AND number = ?"
        row = self._db.row(sql, (peer, number))
        return None if row is None else _OUTGOING.read(row)

    def waiting(self, peer: bytes, after: int, limit: int) -> list[Outgoing]:
        """Return the next envelopes to send to the peer, without acknowledged ones."""
        first, last = self._again.get(peer, (1, 0))
        rows = self._where(
            "peer = ? AND number > ? AND (number BETWEEN ? AND ? OR kept = 0)"
            " ORDER BY number LIMIT ?",
            *(peer, after, first, last, limit),
        )
        if rows and first <= (through := min(last, rows[-1].number)):
            self._db.execute(
                "UPDATE tasks_outbox SET kept = 0"
                " WHERE peer = ? AND number BETWEEN ? AND ? AND kept = 1",
                (peer, first, through),
            )
            self._again[peer] = through + 1, last
        return rows

    def after(self, peer: bytes, number: int, limit: int) -> list[Outgoing]:
        """Return the peer's envelopes after row `number`, including acknowledged ones."""
        return self._where("peer = ? AND number > ? ORDER BY number LIMIT ?", peer, number, limit)

    def has_waiting(self, peer: bytes) -> bool:
        """Return whether the peer has any unacknowledged envelope."""
        sql = "SELECT 1 FROM tasks_outbox WHERE peer = ? AND kept = 0 LIMIT 1"
        return self._db.value(sql, (peer,)) is not None

    def peers(self) -> list[bytes]:
        """Return the peers that have any message in the outbox.

        That includes acknowledged tasks, which stay in the outbox until they finish.
        """
        return [peer for (peer,) in self._db.rows("SELECT DISTINCT peer FROM tasks_outbox")]

    def overdue(self, before_ms: int, limit: int) -> list[Outgoing]:
        """Return up to `limit` outbox messages that expired at `before_ms` or earlier.

        Messages that carry a task are excluded, because `SentTable` tracks their expiry.
        """
        return self._where("kind <> 'task' AND until_ms <= ? LIMIT ?", before_ms, limit)

    def last_number(self) -> int:
        number: int | None = self._db.value("SELECT max(number) FROM tasks_outbox")
        return number or 0

    def keep(self, peer: bytes, number: int, *, is_kept: bool = True) -> None:
        self._new.drop((peer, number))
        self._db.execute(
            "UPDATE tasks_outbox SET kept = ? WHERE peer = ? AND number = ?",
            (is_kept, peer, number),
        )

    def requeue_acknowledged(self, peer: bytes) -> bool:
        """Queue `peer`'s acknowledged envelopes for resending, in case a restart lost them.

        Return False if the outbox has nothing for `peer`. The rows are updated only as they are
        read, because updating 10,000 takes over 20 ms. A crash in between is harmless, since every
        startup requeues them all.
        """
        last = self._db.value("SELECT max(number) FROM tasks_outbox WHERE peer = ?", (peer,))
        if last is not None:
            self._again[peer] = 0, last
        return last is not None

    def drop(self, peer: bytes, number: int) -> Outgoing | None:
        outgoing = self._new.drop((peer, number)) or self.get(peer, number)
        self._db.execute("DELETE FROM tasks_outbox WHERE peer = ? AND number = ?", (peer, number))
        return outgoing


@cache
def _update_of_sent(*fields: str) -> str:
    """Return the UPDATE statement that sets `fields` on one sent task."""
    changes = ", ".join(f"{SENT_COLUMNS.get(name, name)} = ?" for name in fields)
    return f"UPDATE tasks_sent SET {changes} WHERE id = ?"


def count_unfinished(database: SqlConnection, agent: str) -> int:
    """Return how many tasks a local agent has yet to finish, including parked and paused ones."""
    sql = "SELECT count(*) FROM tasks_received WHERE finished_ms IS NULL AND agent = ?"
    return int(database.value(sql, (agent,))) if database.has_table("tasks_received") else 0


def _message_key(peer: bytes, agent: str, message_id: str) -> bytes:
    """Return a short hash of these values, so that the index stays small.

    Only the peer itself could create two messages with the same key.
    """
    return hashlib.sha256(b"\0".join((peer, agent.encode(), message_id.encode()))).digest()[:16]

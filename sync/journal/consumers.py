"""Hand each entry of a journal to an agent exactly once. Spec: docs/spec/consumers.md.

    next_batch ─▶ begin ─▶ the task runs ─┬─ commit ─▶ the batch is handled
                                          └─ fail ───▶ the batch's entries are suspects

`JournalWriter.commit_staged` calls `commit`, so progress advances in the transaction that completes
the task. While there are suspects, each batch is the first half of them. A failure is thereby
narrowed down to one entry, at which the consumer halts.

The caller starts the tasks, decides when to retry, and opens a transaction for each change.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, replace
from itertools import islice
from typing import Any, Final, Literal, NamedTuple

from sync.journal.tables.handled import EntryRange, HandledTable
from sync.sql import SqlConnection

# A Python agent can run one SQL statement for each of these within its default limits.
ENTRIES_MAX: Final = 4_096
BYTES_MAX: Final = 2 << 20
RANGES_MAX: Final = 256  # choosing or committing this many takes about 10 ms
PAID_RETRIES_MAX: Final = 3
_RANGE: Final = struct.Struct(">16sQQ")
_IN_RANGE: Final = (
    "FROM journal_entries WHERE log = (SELECT id FROM journal_logs WHERE key = ?)"
    " AND seq >= ? AND seq < ? ORDER BY seq"
)

# Why a consumer has stopped at its suspects. Only "failed" is retried without the owner.
Halt = Literal["", "failed", "spent", "changed"]


@dataclass(frozen=True, slots=True)
class Consumer:
    """The state of one agent's consumer of one journal: a row of the `consumers` table.

    Attributes:
        author: The agent's key. Its own entries count as handled.
        schedule: The ID of the schedule that last configured the consumer.
        task: The latest task. `batch` has its entries until it is committed or has failed.
        changes: How many of that task's calls may have changed something outside.
        failures: How often the consumer has halted at these suspects.
        paid_failures: How many of those tasks spent money.
        code: Identifies the version of the agent's code that has failed.
        may_repeat: The owner has accepted that narrowing the suspects repeats outside changes.
        is_restored: The progress may be outdated, so the consumer waits for the owner.
    """

    name: str
    journal: str
    author: bytes
    schedule: str = ""
    task: bytes | None = None
    changes: int = 0
    has_spent: bool = False
    halt: Halt = ""
    failed_task: bytes | None = None
    failures: int = 0
    paid_failures: int = 0
    code: str = ""
    may_repeat: bool = False
    is_restored: bool = False
    batch: Sequence[EntryRange] = ()
    suspects: Sequence[EntryRange] = ()


class NextBatch(NamedTuple):
    """The entries for a task. If it `is_full`, more may wait, even if `ranges` is empty."""

    ranges: Sequence[EntryRange]
    is_full: bool = False
    has_agent_entries: bool = False


class JournalConsumers:
    """Chooses each consumer's next batch, and records what became of it."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.handled = HandledTable(database)
        self.received: set[bytes] = set()  # the tasks whose current attempt has got its entries
        self.appending: set[str] = set()  # the consumers whose last batch appended to a journal
        self._tasks: set[bytes] | None = None  # saves a query for each task of other kinds

    def all(self) -> list[Consumer]:
        return list(map(_consumer, self._db.rows("SELECT * FROM consumers ORDER BY name")))

    def get(self, name: str) -> Consumer | None:
        row = self._db.row("SELECT * FROM consumers WHERE name = ?", (name,))
        return None if row is None else _consumer(row)

    def of_task(self, task_id: bytes) -> Consumer | None:
        """Return the consumer whose current batch belongs to a task."""
        if self._tasks is None:
            self._tasks = {task for (task,) in self._db.rows("SELECT task FROM consumers")}
        sql = "SELECT * FROM consumers WHERE task = ? AND batch <> x''"
        row = self._db.row(sql, (task_id,)) if task_id in self._tasks else None
        return None if row is None else _consumer(row)

    def save(self, consumer: Consumer) -> Consumer:
        *values, batch, suspects = (getattr(consumer, field.name) for field in fields(consumer))
        values += (b"".join(_RANGE.pack(*part) for part in ranges) for ranges in (batch, suspects))
        marks = ",".join("?" * len(values))
        self._db.execute(f"REPLACE INTO consumers VALUES ({marks})", values)  # noqa: S608
        return consumer

    def add(self, consumer: Consumer, *, from_now: bool = False) -> Consumer:
        """Store a new consumer. With `from_now`, the present entries count as handled."""
        self.save(consumer)
        self.handled.enqueue_all(consumer.name)
        if from_now:
            self.handled.add_all(consumer.name)
        return consumer

    def remove(self, name: str) -> None:
        self._db.execute("DELETE FROM consumers WHERE name = ?", (name,))
        self.handled.forget(name)

    # --- batches ----------------------------------------------------------------------------------

    def next_batch(
        self, consumer: Consumer, *, with_agents: bool = True, entries_max: int = ENTRIES_MAX
    ) -> NextBatch:
        """Choose the next entries. Unless `with_agents`, pass over new ones that agents wrote."""
        if consumer.suspects:
            half = (count_of(consumer.suspects) + 1) // 2
            return NextBatch(slice_of(consumer.suspects, 0, half))
        logs = self.handled.pending(consumer.name, with_agents=with_agents, limit=RANGES_MAX)
        ranges: list[EntryRange] = []
        has_agent_entries = False
        entries_left = entries_max
        bytes_left = BYTES_MAX
        for log, is_of_agent in logs:
            unhandled = list(islice(self.handled.unhandled(consumer.name, log), RANGES_MAX))
            if not unhandled:
                self.handled.dequeue(consumer.name, log)
            for _, start, stop in unhandled:
                part = EntryRange(log, start, min(stop, start + entries_left))
                for seq, length in self._db.execute(f"SELECT seq, length(data) {_IN_RANGE}", part):
                    bytes_left -= length
                    if bytes_left <= 0:
                        part = part._replace(stop=seq + 1)
                        break
                ranges.append(part)
                entries_left -= part.stop - start
                has_agent_entries |= bool(is_of_agent)
                if not entries_left or bytes_left <= 0 or len(ranges) == RANGES_MAX:
                    return NextBatch(ranges, True, has_agent_entries)
        return NextBatch(ranges, len(logs) == RANGES_MAX, has_agent_entries)

    def begin(self, consumer: Consumer, task_id: bytes, batch: Sequence[EntryRange]) -> None:
        """Give `batch` to a task, in the transaction that submits the task."""
        assert not consumer.batch, "one task runs at a time"
        self.received.discard(consumer.task or b"")
        self.save(replace(consumer, task=task_id, batch=batch, changes=0, has_spent=False))
        self._tasks = None

    def read(self, part: EntryRange) -> Iterator[bytes]:
        """Yield the encoded entries of a range, as far as they are still stored."""
        return (data for (data,) in self._db.execute(f"SELECT data {_IN_RANGE}", part))

    def has_lost_entries(self, consumer: Consumer) -> bool:
        """Return whether an entry of the current batch has been erased, removed or hidden."""
        left = self.handled.unhandled_of(consumer.name, consumer.batch)
        return count_of(left) < count_of(consumer.batch)

    def is_unread(self, task_id: bytes) -> bool:
        """Return whether a task has a batch that it has not received, and so must not complete."""
        return task_id not in self.received and self.of_task(task_id) is not None

    def note_effect(self, task_id: bytes, *, changes: int = 0, has_spent: bool = False) -> None:
        """Record what a failure of the task would not undo. Other kinds of task are ignored."""
        if self.of_task(task_id):
            self._db.execute(
                "UPDATE consumers SET changes = changes + ?, has_spent = has_spent OR ?"
                " WHERE task = ?",
                (changes, has_spent, task_id),
            )

    def commit(self, task_id: bytes, *, has_appended: bool) -> None:
        """Mark the batch of a completed task as handled, if it has one."""
        if consumer := self.of_task(task_id):
            self.handled.add(consumer.name, consumer.batch)
            self.recheck(self.save(replace(consumer, batch=(), halt="")))
            (self.appending.add if has_appended else self.appending.discard)(consumer.name)

    # --- failures ---------------------------------------------------------------------------------

    def fail(self, consumer: Consumer, *, is_canceled: bool = False) -> Consumer:
        """Record that the consumer's task has ended without committing its batch."""
        if not consumer.changes and self.has_lost_entries(consumer):  # the rest is not to blame
            return self.recheck(self.save(replace(consumer, batch=(), halt="")))
        is_narrowing = count_of(consumer.batch) > 1 and not is_canceled
        failed = replace(
            consumer, batch=(), suspects=consumer.batch, failed_task=consumer.task, halt=""
        )
        if consumer.changes and not (is_narrowing and consumer.may_repeat):
            failed = replace(failed, halt="changed")
        elif not is_narrowing:
            paid = consumer.paid_failures + int(consumer.has_spent)
            halt: Halt = "spent" if paid > PAID_RETRIES_MAX else "failed"
            failed = replace(failed, halt=halt, failures=consumer.failures + 1, paid_failures=paid)
        return self.recheck(self.save(failed))

    def recheck(self, consumer: Consumer) -> Consumer:
        """Drop the suspects that were handled or removed. With the last one, the failure ends."""
        suspects = list(self.handled.unhandled_of(consumer.name, consumer.suspects))
        if suspects == list(consumer.suspects):
            return consumer
        if not suspects:
            consumer = replace(consumer, halt="", failures=0, paid_failures=0, may_repeat=False)
        return self.save(replace(consumer, suspects=suspects))

    def release(self, consumer: Consumer, *, skips: bool = False) -> Consumer:
        """Let a consumer continue on the owner's command. If it `skips`, pass over its suspects."""
        if skips:
            self.handled.add(consumer.name, consumer.suspects)
        may_repeat = consumer.may_repeat or consumer.halt == "changed"
        released = replace(consumer, halt="", is_restored=False, may_repeat=may_repeat)
        return self.recheck(self.save(released))


def count_of(ranges: Iterable[EntryRange]) -> int:
    return sum(part.stop - part.start for part in ranges)


def slice_of(ranges: Iterable[EntryRange], skip: int, count: int) -> list[EntryRange]:
    """Return up to `count` entries of `ranges`, after the first `skip`."""
    parts = []
    for log, start, stop in ranges:
        first = min(stop, start + skip)
        taken = min(count, stop - first)
        if taken:
            parts.append(EntryRange(log, first, first + taken))
        skip -= first - start
        count -= taken
    return parts


def _consumer(row: Sequence[Any]) -> Consumer:
    ranges = (list(map(EntryRange._make, _RANGE.iter_unpack(packed))) for packed in row[-2:])
    values: list[Any] = [*row[:-2], *ranges]
    return Consumer(*values)

"""Hand each entry of a journal to an agent exactly once. Spec: docs/spec/consumers.md.

    next_batch ─▶ begin ─▶ the task runs ─┬─ commit ─▶ the batch is handled
                                          └─ fail ───▶ the batch's entries are suspects

`JournalWriter.commit_staged` calls `commit`, so progress advances in the transaction that completes
the task. While there are suspects, each batch is the first half of them. A failure is thereby
narrowed down to one entry, at which the consumer halts, or which it sets aside. A budget or an
outage makes the consumer wait instead.

The caller starts the tasks, decides when to retry, and opens a transaction for each change.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, replace
from itertools import groupby, islice
from typing import Any, Final, Literal, NamedTuple

from sync.journal.entry import EntryPlace, wall_of
from sync.journal.tables.added import AddedTable
from sync.journal.tables.file_waits import FileWait, FileWaitTable
from sync.journal.tables.files import FileTable
from sync.journal.tables.handled import REPORTS, EntryRange, HandledTable
from sync.journal.tables.set_aside import SET_ASIDE_MAX, SetAsideTable
from sync.sql import SqlConnection

# A Python agent can run one SQL statement for each of these within its default limits.
ENTRIES_MAX: Final = 4_096
BYTES_MAX: Final = 2 << 20
RANGES_MAX: Final = 256  # choosing or committing this many takes about 10 ms
PAID_RETRIES_MAX: Final = 3
_RANGE: Final = struct.Struct(">16sQQ")
_RANGE_FIELDS: Final = slice(-3, -1)  # `batch` and `suspects` of a `Consumer`
_IN_RANGE: Final = (
    "FROM journal_entries WHERE log = (SELECT id FROM journal_logs WHERE key = ?)"
    " AND seq >= ? AND seq < ? ORDER BY seq"
)

# Why a consumer has stopped. The values are stored. The owner's `schedule run` ends any halt, and
# new code ends all but "changed".
#
#   failed    A single entry failed, or the task was canceled. It is retried after a growing pause.
#   spent     As "failed" or "outage", but the retries that may cost money are used up.
#   changed   The failed task may have changed something outside, which a retry would repeat.
#   denied    The owner denied a call that a single entry led to.
#   budget    The daily budget is used up. The consumer retries when there is more money.
#   outage    A server or the agent was unavailable. It is retried after a growing pause.
Halt = Literal["", "failed", "spent", "changed", "denied", "budget", "outage"]
NOT_HALTED: Final[Halt] = ""
# Why a task did not commit. If that is "unclear", an entry may or may not be at fault.
Cause = Literal["entry", "unclear", "canceled", "denied", "budget", "outage"]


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
        restored_ms: Entries from before this time may have been handled already, or 0.
    """

    name: str
    journal: str
    author: bytes
    schedule: str = ""
    task: bytes | None = None
    changes: int = 0
    has_spent: bool = False
    halt: Halt = NOT_HALTED
    failed_task: bytes | None = None
    failures: int = 0
    paid_failures: int = 0
    code: str = ""
    may_repeat: bool = False
    is_restored: bool = False
    batch: Sequence[EntryRange] = ()
    suspects: Sequence[EntryRange] = ()
    restored_ms: int = 0

    @property
    def is_waiting(self) -> bool:
        """Whether the consumer has halted through no fault of an entry."""
        return self.halt in ("budget", "outage")


class NextBatch(NamedTuple):
    """The entries for a task. If it `is_full`, more may wait, even if `ranges` is empty.

    If it `may_be_handled`, all of its entries are from before a restore.
    """

    ranges: Sequence[EntryRange]
    is_full: bool = False
    has_agent_entries: bool = False
    may_be_handled: bool = False


class JournalConsumers:
    """Chooses each consumer's next batch, and records what became of it."""

    def __init__(self, database: SqlConnection, files: FileTable | None = None) -> None:
        self._db = database
        self.handled = HandledTable(database)
        self.added = AddedTable(database)
        self.aside = SetAsideTable(database, files)
        self.file_waits = FileWaitTable(database)
        self.errors: dict[str, str] = {}  # the failure code of each consumer's latest task
        self.received: set[bytes] = set()  # the tasks whose current attempt has got its entries
        self.appending: set[str] = set()  # the consumers whose last batch appended to a journal
        self.wants_erasures: dict[str, bool] = {}  # the option of each consumer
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
        values = [getattr(consumer, field.name) for field in fields(consumer)]
        values[_RANGE_FIELDS] = (
            b"".join(_RANGE.pack(*part) for part in ranges) for ranges in values[_RANGE_FIELDS]
        )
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
        self.aside.drop_all(name)
        self.handled.forget(name)

    def sizing(self, consumer: Consumer) -> str:
        sql = "SELECT json FROM consumer_sizing WHERE consumer = ?"
        return self._db.value(sql, (consumer.name,)) or ""

    def save_sizing(self, consumer: Consumer, text: str) -> None:
        self._db.execute("REPLACE INTO consumer_sizing VALUES (?, ?)", (consumer.name, text))

    # --- batches ----------------------------------------------------------------------------------

    def waiting(self, consumer: Consumer) -> int:
        """Return the backlog, plus up to one batch of entries that are being retried."""
        return self.backlog(consumer) + len(self.aside.due(consumer.name))

    def backlog(self, consumer: Consumer) -> int:
        return self.handled.backlog(consumer.name) + count_of(self._erasures(consumer))

    def _erasures(self, consumer: Consumer) -> list[EntryRange]:
        is_wanted = self.wants_erasures.get(consumer.name)
        return list(self.handled.unhandled(consumer.name, REPORTS)) if is_wanted else []

    def next_batch(
        self, consumer: Consumer, *, with_agents: bool = True, entries_max: int = ENTRIES_MAX
    ) -> NextBatch:
        """Choose the next entries. Unless `with_agents`, pass over new ones that agents wrote."""
        batch = self._next_entries(consumer, with_agents=with_agents, entries_max=entries_max)
        if self.added.journals(consumer.name, batch.ranges):
            batch = _cut(batch, self.added.count_alike(consumer.name, batch.ranges))
        if not (consumer.restored_ms and batch.ranges):
            return batch
        # One approval covers a whole batch, so it must not be given for a new entry.
        is_old, alike = next(groupby(self._are_old(batch.ranges, consumer.restored_ms)))
        return _cut(batch, len(list(alike)))._replace(may_be_handled=is_old)

    def _are_old(self, ranges: Sequence[EntryRange], restored_ms: int) -> Iterator[bool]:
        """Yield for each entry whether it may have been written before a restore."""
        for part in ranges:
            if part.log == REPORTS:  # these have no date, and repeating an erasure does no harm
                yield from [False] * (part.stop - part.start)
                continue
            times = dict(self._db.rows(f"SELECT seq, time {_IN_RANGE}", part))
            for seq in range(part.start, part.stop):  # a set-aside entry may only have its copy
                yield wall_of(times.get(seq, 0)) < restored_ms

    def _next_entries(
        self, consumer: Consumer, *, with_agents: bool, entries_max: int
    ) -> NextBatch:
        if consumer.suspects:
            half = (count_of(consumer.suspects) + 1) // 2
            return NextBatch(slice_of(consumer.suspects, 0, min(half, entries_max)))
        if erasures := slice_of(self._erasures(consumer), 0, entries_max):
            return NextBatch(erasures, count_of(erasures) == entries_max)
        if due := self.aside.due(consumer.name, entries_max):
            return NextBatch(due, len(due) == entries_max)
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
        self.errors.pop(consumer.name, None)
        self.save(replace(consumer, task=task_id, batch=batch, changes=0, has_spent=False))
        self._tasks = None

    def read(self, part: EntryRange) -> Iterator[bytes]:
        """Yield the encoded entries of a range, as far as they are still stored."""
        sql = (
            "SELECT data FROM consumer_copies WHERE log = ?1 AND seq = ?2 AND ?3 = seq + 1 LIMIT 1"
        )
        rows = self._db.rows(sql, part) or self._db.execute(f"SELECT data {_IN_RANGE}", part)
        return (data for (data,) in rows)

    def remaining(self, consumer: Consumer, ranges: Sequence[EntryRange]) -> list[EntryRange]:
        """Return the parts of a batch that still wait. It has either new or retried entries."""
        new = list(self.handled.unhandled_of(consumer.name, ranges))
        return new or [part for part in ranges if self.aside.is_due(consumer.name, part)]

    def has_lost_entries(self, consumer: Consumer) -> bool:
        """Return whether an entry of the current batch has been erased, removed or hidden."""
        return count_of(self.remaining(consumer, consumer.batch)) < count_of(consumer.batch)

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

    def note_error(self, task_id: bytes, code: str) -> None:
        if consumer := self.of_task(task_id):
            self.errors[consumer.name] = code

    def _finish(self, consumer: Consumer, ranges: Sequence[EntryRange]) -> None:
        self.handled.add(consumer.name, ranges)
        self.aside.drop(consumer.name, (EntryPlace(log, start) for log, start, _ in ranges))

    def commit(self, task_id: bytes, *, has_appended: bool) -> None:
        """Mark the batch of a completed task as handled, if it has one."""
        if consumer := self.of_task(task_id):
            self._finish(consumer, consumer.batch)
            # Without suspects, the paid failures belong to an outage, which has now ended.
            paid = consumer.paid_failures if consumer.suspects else 0
            committed = replace(consumer, batch=(), halt=NOT_HALTED, failures=0, paid_failures=paid)
            self.recheck(self.save(committed))
            (self.appending.add if has_appended else self.appending.discard)(consumer.name)

    # --- failures ---------------------------------------------------------------------------------

    def fail(
        self,
        consumer: Consumer,
        cause: Cause = "unclear",
        *,
        denied: Iterable[bytes] = (),
        paid_retries: int | None = None,
    ) -> Consumer:
        """Record that the consumer's task has ended without committing its batch.

        `paid_retries` limits the retries after failures that cost money. If it is None, an entry
        gets `PAID_RETRIES_MAX`, and an outage any number.
        """
        if not consumer.changes and self.has_lost_entries(consumer):  # the rest is not to blame
            return self.recheck(self.save(replace(consumer, batch=(), halt=NOT_HALTED)))
        is_single = count_of(consumer.batch) == 1
        # A batch that may contain the bad entry is halved immediately, without a halt or a pause.
        is_narrowing = not is_single and cause in ("entry", "unclear", "denied")
        for call in denied:
            self._db.execute("REPLACE INTO consumer_denials VALUES (?, ?)", (consumer.name, call))
        failed = replace(
            consumer, batch=(), suspects=consumer.batch, failed_task=consumer.task, halt=NOT_HALTED
        )
        if consumer.changes and not (is_narrowing and consumer.may_repeat):
            failed = replace(failed, halt="changed")
        elif cause in ("budget", "outage"):
            # The owner can skip a single entry, in case it is what makes a server fail.
            suspects = consumer.batch if is_single else consumer.suspects
            failed = replace(failed, halt=cause, suspects=suspects, failures=consumer.failures + 1)
            if cause == "outage" and consumer.has_spent and paid_retries is not None:
                failed = replace(failed, paid_failures=consumer.paid_failures + 1)
                if failed.paid_failures > paid_retries:
                    failed = replace(failed, halt="spent", suspects=suspects or consumer.batch)
        elif cause == "denied" and is_single:
            failed = replace(failed, halt="denied")
        elif not is_narrowing:
            paid = consumer.paid_failures + int(consumer.has_spent)
            allowed = PAID_RETRIES_MAX if paid_retries is None else paid_retries
            halt: Halt = "spent" if paid > allowed else "failed"
            failed = replace(failed, halt=halt, failures=consumer.failures + 1, paid_failures=paid)
        if is_single:  # the search is over, so a retry may ask again
            self._forget_denials(consumer)
        return self.recheck(self.save(failed))

    def wait_for_file(
        self, consumer: Consumer, file: tuple[str, str, int], now_ms: int
    ) -> Consumer:
        """Hold back the writer of the entry for which a failed task opened a missing file.

        That is the file's own entry if the batch has it. Otherwise, the batch is narrowed first.
        """
        if consumer.changes or consumer.batch[0].log == REPORTS:
            return self.fail(consumer, "outage")
        places = [(log, seq) for log, start, stop in consumer.batch for seq in range(start, stop)]
        place = places[0] if len(places) == 1 else EntryPlace.parse(file[1])
        if place not in places:
            return self.fail(consumer, "unclear")
        log, seq = place
        author = self.aside.author_of(log)
        self.file_waits.add(FileWait(consumer.name, author, log, seq, *file, now_ms))
        earlier = slice_of(consumer.batch, 0, places.index(place))  # these need not wait
        return self.recheck(
            self.save(replace(consumer, batch=(), suspects=earlier, halt=NOT_HALTED, failures=0))
        )

    def skip_file(self, consumer: Consumer, wait: FileWait) -> None:
        self._finish(consumer, [wait.entry])
        self.file_waits.drop(wait)

    def may_set_aside(self, consumer: Consumer, cause: Cause) -> bool:
        """Return whether a task failed only because of its single entry, and there is space."""
        if cause != "entry" or consumer.changes or count_of(consumer.batch) != 1:
            return False
        if consumer.batch[0].log == REPORTS:
            return False
        is_retried = self.aside.is_due(consumer.name, consumer.batch[0])
        return (is_retried or not self.is_full(consumer)) and not self.has_lost_entries(consumer)

    def is_full(self, consumer: Consumer) -> bool:
        return self.aside.count(consumer.name) >= SET_ASIDE_MAX

    def set_aside(self, consumer: Consumer, *, why: str) -> Consumer:
        """Continue after the entry of a failed task. Requires `may_set_aside`."""
        (part,) = consumer.batch
        (data,) = self.read(part)
        place = EntryPlace(part.log, part.start)
        self.aside.add(consumer.name, place, data, code=consumer.code, why=why)
        self.handled.add(consumer.name, consumer.batch)
        return self.recheck(replace(consumer, batch=(), suspects=consumer.batch))

    def denials(self, consumer: Consumer) -> frozenset[bytes]:
        """Return the calls that must not ask for approval again while suspects are narrowed."""
        sql = "SELECT call FROM consumer_denials WHERE consumer = ?"
        return frozenset(call for (call,) in self._db.rows(sql, (consumer.name,)))

    def _forget_denials(self, consumer: Consumer) -> None:
        self._db.execute("DELETE FROM consumer_denials WHERE consumer = ?", (consumer.name,))

    def recheck(self, consumer: Consumer) -> Consumer:
        """Drop the suspects that were handled or removed. With the last one, the failure ends."""
        suspects = self.remaining(consumer, consumer.suspects)
        if self.wants_erasures.get(consumer.name) is False:
            suspects = [part for part in suspects if part.log != REPORTS]
        if suspects == list(consumer.suspects):
            return consumer
        if not suspects:
            self._forget_denials(consumer)
            consumer = replace(
                consumer, halt=NOT_HALTED, failures=0, paid_failures=0, may_repeat=False
            )
        return self.save(replace(consumer, suspects=suspects))

    def skip_backlog(self, consumer: Consumer) -> None:
        """Count all stored entries as handled."""
        sql = "SELECT log FROM consumer_pending WHERE consumer = ?"
        for (log,) in self._db.rows(sql, (consumer.name,)):
            self.handled.add(consumer.name, list(self.handled.unhandled(consumer.name, log)))

    def release(self, consumer: Consumer, *, skips: bool = False) -> Consumer:
        """Let a consumer continue on the owner's command. If it `skips`, pass over its suspects."""
        if skips:
            self._finish(consumer, consumer.suspects)
        may_repeat = consumer.may_repeat or consumer.halt == "changed"
        released = replace(consumer, halt=NOT_HALTED, is_restored=False, may_repeat=may_repeat)
        return self.recheck(self.save(released))


def _cut(batch: NextBatch, count: int) -> NextBatch:
    is_full = batch.is_full or count < count_of(batch.ranges)
    return batch._replace(ranges=slice_of(batch.ranges, 0, count), is_full=is_full)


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
    values = list(row)
    values[_RANGE_FIELDS] = (
        list(map(EntryRange._make, _RANGE.iter_unpack(packed))) for packed in row[_RANGE_FIELDS]
    )
    return Consumer(*values)

"""Start the tasks of the schedules with `entries = true`. Spec: docs/spec/consumers.md.

`sync/journal/consumers.py` decides which entries a task gets. This module decides when it starts.

The runner keeps no record of what it was doing, because the node may be killed at any moment.
Instead, `poll` derives the next step from each consumer's stored row, whenever its journal or its
task changes or a pause ends:

1. `_load` brings the row up to date. A task that completes clears the row's batch in its own
   transaction. So a batch that is still there after its task has ended proves a failure, which
   `outcomes.py` then classifies.
2. `_poll` does nothing while a task has the batch, and otherwise waits out a halt (see `Halt`).
3. `_start` sizes the next batch, and stores it in the transaction that submits its task.

Besides halts, three things delay a task. They are only in memory (`_Pace`), so a restart ends them.

- The agent's budget or a rate limit may not cover a batch yet (`sizing.py`).
- Entries that agents wrote are handled at most once in `JOURNAL_PAUSE_S`, because two consumers
  that write to each other's journal would otherwise loop at full speed. A backlog is exempt, unless
  the consumer's own tasks append to a journal.
- Once the node has used a share of its daily task quota, a batch that was not full is followed by a
  pause, so that a steady stream of entries is collected into fewer tasks.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.consumers.missing_files import MissingFiles
from akshi_mesh.features.consumers.notices import ConsumerNotices
from akshi_mesh.features.consumers.outcomes import BatchOutcomes
from akshi_mesh.features.consumers.reports import ConsumerReports
from akshi_mesh.features.schedule.config import agent_of, consumer_name
from akshi_mesh.features.schedule.configured import JOURNAL_PAUSE_S, ConfiguredSchedules
from akshi_mesh.features.schedule.operations import ScheduleInfo
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable, SubmitRefused
from sync.journal.consumers import ENTRIES_MAX, NOT_HALTED, Consumer, NextBatch, count_of
from sync.journal.tables.files import FileRow
from sync.journal.tables.handled import REPORTS
from sync.tasks.receiver import BY_SENDER
from sync.tasks.running import RunningTasks, is_task_unfinished

RETRIES: Final = Backoff(5.0, 3_600.0, jitter=0)
RECHECK_S: Final = 5.0  # for changes that cause no event, such as new code or free disk space
FETCH_S: Final = 60.0  # well within the time for which a read keeps a link to a keeper open
END_WAIT_S: Final = 5.0  # how long `schedule run` waits for a task, such as an automatic retry
SEARCH_WAIT_S: Final = 45.0  # how long `--skip` waits for the entry behind a request to be found
BUDGET_RETRY_S: Final = 3_600.0  # unless the budget grows sooner
# A task counts toward this node's own quota for a day, so a task for each entry of a steady stream
# would lock the owner out. Beyond this share of the quota, consumers add only another 43%.
UNPACED_QUOTA_SHARE: Final = 0.25
QUOTA_PAUSE_S: Final = 2.0  # multiplied by the number of consumers

log = structlog.get_logger()


@dataclass(slots=True)
class _Pace:
    """What a consumer waits for, on the monotonic clock. A restart ends all pauses."""

    retry_at_s: float = -math.inf
    agents_at_s: float = -math.inf  # until then, the entries that agents wrote wait
    batch_at_s: float = -math.inf  # until then, all new entries wait
    was_full: bool = False
    unpaused: int = 0  # entries that a smaller batch left behind, which need not wait for agents
    money_left: float = math.inf  # the least around the last task, which may span midnight
    retried_code: str = ""  # what was set aside by any other code is already being retried


@dataclass(eq=False, repr=False)
class ConsumerRunner:
    """Runs one task at a time for each consumer. Start it with ``nursery.start(runner.run)``."""

    configured: ConfiguredSchedules
    reports: ConsumerReports
    outcomes: BatchOutcomes
    _: KW_ONLY
    wait_changed: Callable[[Iterable[bytes | str]], Awaitable[None]]  # for a task or journal
    fetch: Callable[[str], Awaitable[object]]  # syncs a journal from its keepers, if it has any
    code_of: Callable[[str], str]  # returns the CID of an agent's code, or "" until it is known
    exists: Callable[[str], bool]  # looks up a schedule of any kind
    fetch_file: Callable[[FileRow], Awaitable[None]]
    # Stores a restored consumer's earlier additions, and returns why some may be unknown.
    recover_additions: Callable[[Consumer], Awaitable[str]]
    _paces: dict[str, _Pace] = field(default_factory=dict, init=False)
    _pause: trio.CancelScope = field(default_factory=trio.CancelScope, init=False)
    _changed: Signal = field(default_factory=Signal, init=False)

    def __post_init__(self) -> None:
        self._runs = self.configured.runs
        self._mesh = self._runs.mesh
        self._consumers = self._mesh.journals.consumers
        self._running = RunningTasks(self._runs.database)
        self._notices = ConsumerNotices(self.reports)
        self._files = MissingFiles(self._mesh.journals, self.fetch_file, self.wake)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Start tasks as entries arrive, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_fetching)
            nursery.start_soon(self._files.run)
            task_status.started()
            while True:
                with trio.move_on_after(self.poll()) as self._pause:
                    await self.wait_changed(self._subjects())
        raise AssertionError("unreachable: the nursery ends only by raising")

    def _subjects(self) -> Iterator[bytes | str]:
        for consumer in self._consumers.all():
            yield consumer.task if consumer.task and consumer.batch else consumer.journal

    async def _keep_fetching(self) -> NoReturn:
        """Read continuously, because a fleet's member only gets entries while it reads."""
        while True:
            changed = self._changed.watch()
            journals = set(self._journals().values())
            for journal in journals:
                await self.fetch(journal)
            with trio.move_on_after(FETCH_S if journals else math.inf):
                await changed.wait()

    def _journals(self) -> dict[str, str]:
        schedules = self.configured.schedules.items()
        return {key: rule.on_journal for key, rule in schedules if rule.entries and rule.on_journal}

    def wake(self) -> None:
        self._changed.notify()
        self._pause.cancel()

    def reloaded(self) -> None:
        """Store the new consumers, and retry now, since the reload may have fixed a failure."""
        with suppress(StorageUnavailable):  # `poll` tries again
            for schedule_id in self._journals():
                self._pace_of(self._load(schedule_id)).retry_at_s = -math.inf
            if self._has_lost_consumers():
                with self._mesh.transaction():
                    self._runs.database.execute("DELETE FROM consumers_lost")
        self.wake()

    def _has_lost_consumers(self) -> bool:
        return bool(self._runs.database.value("SELECT 1 FROM consumers_lost"))

    def poll(self) -> float:
        """Start the tasks that can start. Return the seconds until the next poll."""
        wait_s = math.inf
        for schedule_id in self._journals():
            try:
                wait_s = min(wait_s, self._poll(self._load(schedule_id)))
            except (SubmitRefused, StorageUnavailable) as error:
                log.warning("schedule.delayed", agent=agent_of(schedule_id), why=str(error))
                wait_s = min(wait_s, RECHECK_S)
        return wait_s

    def _pace_of(self, consumer: Consumer) -> _Pace:
        return self._paces.setdefault(consumer.name, _Pace())

    def _load(self, schedule_id: str) -> Consumer:
        """Return a schedule's consumer, after creating it or recording that its task has failed."""
        schedule = self.configured.schedules[schedule_id]
        name = consumer_name(schedule_id, schedule)
        self._consumers.wants_erasures[name] = schedule.erasures
        with self._mesh.transaction():
            consumer = self._consumers.get(name)
            if consumer is None:
                self._paces.pop(name, None)
                self._notices.reset(name)
                self.outcomes.forget(name)
                author = self.configured.author_of(agent_of(schedule_id))
                new = Consumer(name, schedule.on_journal or "", author, schedule_id)
                if self._has_lost_consumers():
                    now_ms = self._runs.clock().wall_ms
                    return self._consumers.add(replace(new, is_restored=True, restored_ms=now_ms))
                return self._consumers.add(new, from_now=schedule.from_now)
            if consumer.schedule != schedule_id:
                consumer = self._consumers.save(replace(consumer, schedule=schedule_id))
            if not consumer.batch:
                self.outcomes.note_idle(consumer)
                if consumer.is_waiting and not self._consumers.waiting(consumer):
                    consumer = self._consumers.save(replace(consumer, halt=NOT_HALTED, failures=0))
                return self._consumers.recheck(consumer)
            if self._is_running(consumer):
                return self._renew(consumer)
            consumer, is_set_aside = self.outcomes.fail(
                consumer,
                self._runs.task(consumer.task),
                code=self.code_of(agent_of(schedule_id)),
                schedule=schedule,
                now_ms=self._runs.clock().wall_ms,
            )
        pace = self._pace_of(consumer)
        lacks_money = consumer.halt == "budget"
        pause_s = BUDGET_RETRY_S if lacks_money else RETRIES.pause_s(consumer.failures)
        pace.retry_at_s = self._runs.clock().mono_s + pause_s
        pace.money_left = min(pace.money_left, self.outcomes.money_left(consumer))
        if is_set_aside:
            self._notices.note_set_aside(consumer)
        return consumer

    def _renew(self, consumer: Consumer) -> Consumer:
        """Let the consumer's task outlive downtime. Unlike a new task, a replay repeats no call."""
        tasks = self._mesh.tasks
        now = self._runs.clock()
        is_held = bool(self.reports.why_held(consumer))
        if consumer.task is None or tasks.renew(consumer.task, now, is_held=is_held):
            return consumer
        self._mesh.after_commit(tasks.cancel(consumer.task, now))
        return self._consumers.save(replace(consumer, batch=()))

    def _is_running(self, consumer: Consumer) -> bool:
        # A task that its sender has given up can still complete, so both sides must have ended.
        is_unfinished = is_task_unfinished(self._runs.database, consumer.task)
        return is_unfinished or self._runs.is_open(consumer.task)

    def _poll(self, consumer: Consumer) -> float:
        lacks_files = self._files.recheck(consumer)
        self._notices.announce(consumer)
        if consumer.batch:
            return RECHECK_S
        self._runs.deliver_ended(self.exists)
        if consumer.is_restored or consumer.halt == "changed":
            return math.inf
        # New code may have fixed the failure, so it ends the halt. Unknown code ("") does not.
        code = self.code_of(agent_of(consumer.schedule))
        if consumer.halt and code in ("", consumer.code) and (wait_s := self._halt_s(consumer)) > 0:
            return min(wait_s, RECHECK_S)
        pace = self._pace_of(consumer)
        if code not in ("", pace.retried_code):
            with self._mesh.transaction():
                self._consumers.aside.retry_for(consumer.name, code)
            pace.retried_code = code
        wait_s = self._start(consumer, code)
        needs_recheck = lacks_files or self._consumers.aside.count(consumer.name)
        return min(wait_s, RECHECK_S) if needs_recheck else wait_s

    def _halt_s(self, consumer: Consumer) -> float:
        """Return the seconds until a halted consumer tries again with the same code."""
        pace = self._pace_of(consumer)
        sets_aside = self.configured.schedules[consumer.schedule].on_failure == "set-aside"
        # After a reload, an entry that has used up its retries gets a chance to be set aside.
        has_chance = sets_aside and pace.retry_at_s == -math.inf
        if consumer.halt == "denied" or (consumer.halt == "spent" and not has_chance):
            return math.inf
        if consumer.halt == "budget" and self.outcomes.money_left(consumer) > pace.money_left:
            return 0.0
        return pace.retry_at_s - self._runs.clock().mono_s

    def _start(self, consumer: Consumer, code: str) -> float:
        """Start a task if entries wait. Return the seconds until the next poll."""
        pace = self._pace_of(consumer)
        now_s = self._runs.clock().mono_s
        if now_s < pace.batch_at_s and not consumer.suspects:
            return pace.batch_at_s - now_s
        if pace.was_full and consumer.name not in self._consumers.appending:
            pace.agents_at_s = -math.inf
        schedule = self.configured.schedules[consumer.schedule]
        plan = self.outcomes.plan(consumer, code)
        self.reports.lacking[consumer.name] = plan.lacking
        if plan.lacking:
            self._notices.announce(consumer)
            return min(plan.wait_s, RECHECK_S)
        size = min(plan.size, schedule.batch or ENTRIES_MAX)
        is_paused = now_s < pace.agents_at_s and pace.unpaused <= 0
        with self._mesh.transaction():
            batch = self._consumers.next_batch(
                consumer, with_agents=not is_paused, entries_max=size
            )
            if not batch.ranges:
                wait_s = pace.agents_at_s - now_s if is_paused else math.inf
                return 0.0 if batch.is_full else wait_s
            task_id = self.configured.start_batch(
                consumer.schedule, count_of(batch.ranges), is_erased=batch.ranges[0].log == REPORTS
            )
            self.outcomes.begin(consumer, task_id, batch, code)
            if batch.may_be_handled:
                self._running.set_may_have_run(task_id, may_have_run=True)
        pace.money_left = self.outcomes.money_left(consumer)
        self._set_pauses(consumer, batch, is_cut=count_of(batch.ranges) == size < ENTRIES_MAX)
        # The task may already have been rejected, and then no event follows.
        return RECHECK_S if self._runs.is_open(task_id) else 0.0

    def _set_pauses(self, consumer: Consumer, batch: NextBatch, *, is_cut: bool) -> None:
        """Delay the batch after `batch`, which `is_cut` if it had to be smaller than usual."""
        pace = self._pace_of(consumer)
        now_s = self._runs.clock().mono_s
        pace.was_full = batch.is_full and not is_cut
        if not pace.was_full and self._mesh.tasks.quota_used(self._mesh.me) >= UNPACED_QUOTA_SHARE:
            pace.batch_at_s = now_s + QUOTA_PAUSE_S * len(self._journals())
        if batch.has_agent_entries and now_s >= pace.agents_at_s:
            pace.agents_at_s = now_s + JOURNAL_PAUSE_S
            pace.unpaused = min(ENTRIES_MAX, self._consumers.waiting(consumer)) if is_cut else 0
        pace.unpaused -= count_of(batch.ranges)

    def _cancel_waiting(self, consumer: Consumer) -> bool:
        """Cancel a task that waits, if that leads to a single entry. Return whether it did."""
        if not (consumer.task and consumer.batch) or self.reports.why_held(consumer):
            return False
        report = self.outcomes.report_of(consumer)
        is_single = count_of(consumer.batch) == 1
        if self.reports.listing.awaits_approval(consumer.task):
            if consumer.changes and not (is_single or consumer.may_repeat):
                return False
            report.deny_waiting()
        elif not (is_single and consumer.halt and report.unanswered):
            return False
        with self._mesh.transaction():
            self._mesh.after_commit(self._mesh.tasks.cancel(consumer.task, self._runs.clock()))
        return True

    async def _wait_halted(self, consumer: Consumer, timeout_s: float) -> Consumer:
        """Wait for the current task, and for those that narrow its failure down."""
        schedule_id = consumer.schedule
        deadline_s = trio.current_time() + timeout_s
        while consumer.task and consumer.batch and trio.current_time() < deadline_s:
            with trio.move_on_at(deadline_s):
                while self._is_running(consumer):
                    await self.wait_changed([consumer.task])
            if schedule_id not in self._journals():
                raise Denied(f"{schedule_id} was just removed", hint="akshi-node schedule list")
            consumer = self._load(schedule_id)
            if consumer.halt or not consumer.suspects:
                break
            self._poll(consumer)
            self._pause.cancel()
            consumer = self._load(schedule_id)
        return consumer

    async def _prepare_restored(self, consumer: Consumer, *, has_chosen: bool) -> bool:
        """Keep a restored consumer from adding twice. Return whether that is certain to work."""
        schedule_id = consumer.schedule
        doubt = await self.recover_additions(consumer)
        if schedule_id not in self._journals():
            raise Denied(f"{schedule_id} was just removed", hint="akshi-node schedule list")
        if doubt and not has_chosen:
            raise Denied(
                f"consumer {schedule_id} stays stopped, because it may repeat additions to records "
                f"that it made after the backup: {doubt}",
                hint="run this again once the peers have synced; or add --repeat to accept that "
                "risk, or --skip to pass over all entries that wait",
            )
        return not doubt

    def _accept_repeats(self, consumer: Consumer) -> Consumer:
        """Let the consumer's tasks change things outside without asking about the restore."""
        with self._mesh.transaction(fsync=True):
            if consumer.task is not None:
                self._running.set_may_have_run(consumer.task, may_have_run=False)
            return self._consumers.save(replace(consumer, restored_ms=0))

    def _drop_restored_task(self, consumer: Consumer) -> Consumer:
        """Cancel the task that was running at the backup, with the patches that it had staged."""
        assert consumer.task is not None, "it has a batch"
        with self._mesh.transaction():
            effects = self._mesh.tasks.abort(consumer.task, BY_SENDER, self._runs.clock())
            self._mesh.after_commit(effects)
            return self._consumers.save(replace(consumer, batch=()))

    async def run_now(
        self, schedule_id: str, *, skips: bool, repeats: bool = False
    ) -> ScheduleInfo:
        """Let a consumer continue now. Raises Denied if it is busy, or has nothing to skip."""
        consumer = self._load(schedule_id)
        if repeats and consumer.restored_ms and not consumer.is_restored:
            self._accept_repeats(consumer)
            note = "entries from before the restore no longer need approval"
            return replace(self.reports.info(schedule_id), note=note)
        if repeats and not consumer.is_restored:
            why = f"--repeat does not apply: {schedule_id} does not wait after a restore or repair"
            raise Denied(why, hint=f"akshi-node schedule run {schedule_id}")
        if consumer.is_restored:
            is_certain = await self._prepare_restored(consumer, has_chosen=skips or repeats)
            consumer = self._load(schedule_id)
            if repeats:
                consumer = self._accept_repeats(consumer)
            skips_backlog = skips and not is_certain
            has_added = self._consumers.added.journals(consumer.name, consumer.batch)
            if consumer.batch and (has_added or skips_backlog):
                consumer = self._drop_restored_task(consumer)
            if skips_backlog:
                note = self.reports.backlog_skipped_note(consumer)
                with self._mesh.transaction(fsync=True):
                    self._consumers.skip_backlog(consumer)
                    consumer = self._consumers.release(consumer)
                return self._resume(consumer, note)
        if skips and (self._cancel_waiting(consumer) or self.outcomes.is_denied(consumer)):
            consumer = await self._wait_halted(consumer, SEARCH_WAIT_S)
        elif consumer.halt:
            consumer = await self._wait_halted(consumer, END_WAIT_S)
        elif skips and (waits := self._consumers.file_waits.of(consumer.name)):
            note = self.reports.release_note(
                replace(consumer, suspects=[waits[0].entry]), skips=True
            )
            with self._mesh.transaction(fsync=True):
                self._consumers.skip_file(consumer, waits[0])
            self._pause.cancel()
            return replace(self.reports.info(schedule_id), note=note)
        if consumer.task and consumer.batch and (skips or not consumer.is_restored):
            task = consumer.task.hex()[:8]
            is_held = self.reports.why_held(consumer)
            hint = f"akshi-node task resume {task}" if is_held else f"akshi-node task get {task}"
            raise Denied(f"the task of {schedule_id} has not finished", hint=hint)
        if skips and not (consumer.halt and count_of(consumer.suspects) == 1):
            why = f"nothing was skipped: {schedule_id} has not stopped at a single entry"
            raise Denied(why, hint=f"akshi-node schedule run {schedule_id}")
        note = self.reports.release_note(consumer, skips=skips)
        with self._mesh.transaction(fsync=True):
            consumer = self._consumers.release(consumer, skips=skips)
            for wait in () if skips else self._consumers.file_waits.of(consumer.name):
                self._consumers.file_waits.drop(wait)  # the agent may no longer need the file
        return self._resume(consumer, note)

    def _resume(self, consumer: Consumer, note: str) -> ScheduleInfo:
        self._paces.pop(consumer.name, None)
        self._notices.reset(consumer.name)
        self._pause.cancel()
        self._poll(consumer)
        return replace(self.reports.info(consumer.schedule), note=note)

"""Describe consumers and their failures, for `status`, `schedule list` and notifications."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.features.schedule.config import consumer_name
from akshi_mesh.features.schedule.listing import ScheduleListing
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.schedule.restore import describe_restored
from akshi_mesh.presentation.human import size
from sandbox.call_report import MONEY
from sandbox.formats.plain_text import truncate
from sync.journal.consumers import Consumer, count_of, slice_of
from sync.journal.entry import Entry
from sync.journal.tables.handled import REPORTS
from sync.tasks.views import TaskView

REASON_CHARS_MAX: Final = 300
FILE_WARNING_MS: Final = 86_400_000  # a writer that is off for a night needs no attention
_OUTLOOKS: Final = {
    "spent": "it no longer retries, because each try costs money",
    "changed": "it does not retry, because the task may have changed something outside",
    "denied": "it does not retry, because its request was denied",
}


def reason_of(task: TaskView | None) -> str:
    last_line = task.reason.strip().rpartition("\n")[2] if task else ""  # the point of a traceback
    return truncate(last_line, REASON_CHARS_MAX)


@dataclass(eq=False, repr=False)
class ConsumerReports:
    """Reports on the stored consumers, including those that are no longer configured."""

    listing: ScheduleListing

    def __post_init__(self) -> None:
        self._configured = self.listing.configured
        self._journals = self._configured.mesh.journals
        self._consumers = self._journals.consumers
        self.lacking: dict[str, str] = {}  # the supply for which each consumer's next batch waits

    def info(self, schedule_id: str) -> ScheduleInfo:
        """Describe a schedule in runtime.toml, with its consumer if it has one."""
        info = self.listing.of_configured(schedule_id)
        schedule = self._configured.schedules[schedule_id]
        consumer = self._consumers.get(consumer_name(schedule_id, schedule))
        if consumer is None:
            return info
        return replace(
            info,
            journal=consumer.journal,
            backlog=self._consumers.backlog(consumer),
            problem=self.problem(consumer),
            waits_for=self.waits_for(consumer),
            set_aside=self._consumers.aside.count(consumer.name),
            on_failure=schedule.on_failure,
            batch=schedule.batch,
        )

    def waits_for(self, consumer: Consumer) -> str:
        if lacking := self.lacking.get(consumer.name):
            return "budget" if lacking == MONEY else "rate"
        if consumer.is_waiting:
            return consumer.halt
        return "file" if self._consumers.file_waits.of(consumer.name) else ""

    def file_note(self, consumer: Consumer) -> str:
        """Describe the longest wait for a file, if it has lasted a day."""
        waits = self._consumers.file_waits.of(consumer.name)
        now_ms = self._configured.runs.clock().wall_ms
        if not waits or abs(now_ms - waits[0].since_ms) < FILE_WARNING_MS:
            return ""
        entry = self._suspects(replace(consumer, suspects=[waits[0].entry]))
        return (
            f"consumer {consumer.schedule} has waited over a day for a file, at {entry}; other "
            "writers' entries continue; to pass over the entry: "
            f"akshi-node schedule run {consumer.schedule} --skip"
        )

    def set_aside_note(self, consumer: Consumer) -> str:
        if not (count := self._consumers.aside.count(consumer.name)):
            return ""
        is_full = self._consumers.is_full(consumer)
        file_bytes = self._consumers.aside.file_bytes(consumer.name)
        files = f", whose files take {size(file_bytes)}" if file_bytes else ""
        return (
            f"consumer {consumer.schedule} has set aside {_entries(count)} of journal "
            f"{consumer.journal}{files}{', and has no space for more' if is_full else ''}; "
            f"to list them: akshi-node schedule aside {consumer.schedule}"
        )

    def removal_note(self, consumer: Consumer) -> str:
        """Say what removing a consumer discards."""
        backlog = self._consumers.handled.backlog(consumer.name)
        aside = self._consumers.aside.count(consumer.name)
        return (
            f"discarded the consumer's progress in journal {consumer.journal}, with "
            f"{_entries(backlog)} not yet handled and {aside:,} set aside; a new consumer handles "
            "all stored entries again, unless it has --from-now. `schedule change` changes options "
            "and keeps the progress"
        )

    def orphans(self) -> list[Consumer]:
        """Return the consumers that runtime.toml no longer has."""
        names = {consumer_name(*item) for item in self._configured.schedules.items()}
        return [consumer for consumer in self._consumers.all() if consumer.name not in names]

    def warnings(self) -> Iterator[str]:
        orphans = self.orphans()
        for consumer in self._consumers.all():
            if note := self.set_aside_note(consumer):
                yield note
            if consumer in orphans:
                yield (
                    f"consumer {consumer.name} is no longer configured, but its progress and its "
                    f"unhandled entries are kept ({self._backlog(consumer)}); to delete its "
                    f"progress: akshi-node schedule remove {consumer.name}"
                )
            elif problem := self.problem(consumer):
                yield problem
            elif self._is_holding_back(consumer):
                yield (
                    f"the journal {consumer.journal!r} exceeds its `keep` limit until consumer "
                    f"{consumer.schedule} catches up ({self._backlog(consumer)})"
                )

    def _is_holding_back(self, consumer: Consumer) -> bool:
        is_spared = consumer.journal in self._journals.retention.spared
        return is_spared and self._consumers.handled.backlog(consumer.name) > 0

    def why_held(self, consumer: Consumer) -> str:
        return self.listing.why_held(consumer.task) if consumer.task and consumer.batch else ""

    def problem(self, consumer: Consumer, *, with_reason: bool = True) -> str:
        """Say why a consumer has stopped and how to continue, or return "" if it has not."""
        if consumer.is_restored:
            return describe_restored(consumer)
        if consumer.task and (why := self.why_held(consumer)):
            consumer = replace(consumer, suspects=consumer.batch)
            outlook = f"to continue: akshi-node task resume {(consumer.task or b'').hex()[:8]}"
        elif consumer.task and consumer.batch and self.listing.awaits_approval(consumer.task):
            consumer = replace(consumer, suspects=consumer.batch)
            why = "its task waits for approval"
            outlook = "to answer: akshi-node approvals list"
        elif self.waits_for(consumer) == "budget":
            task = self._configured.runs.task(consumer.failed_task)
            why = f": {reason_of(task)}" if with_reason and consumer.halt == "budget" else ""
            return (
                f"consumer {consumer.schedule} waits for its budget ({self._backlog(consumer)})"
                f"{why}; it continues at midnight UTC, or when you raise the budget"
            )
        elif consumer.halt:
            task = self._configured.runs.task(consumer.failed_task)
            why = f"task {task.id.hex()[:8]} {task.state.word}" if task else "its task failed"
            if with_reason and (reason := reason_of(task)):
                why += f": {reason}"
            command = f"akshi-node schedule run {consumer.schedule}"
            outlook = (
                f"{_OUTLOOKS.get(consumer.halt, 'it keeps retrying')}; to retry now: {command}"
            )
            if count_of(consumer.suspects) == 1:
                outlook += f"; to pass over the entry: {command} --skip"
            if consumer.is_waiting:
                state = f"waits for an outage to end ({self._backlog(consumer)})"
                return f"consumer {consumer.schedule} {state}: {why}; {outlook}"
        else:
            return self.file_note(consumer)
        where = f"{self._suspects(consumer)} ({self._backlog(consumer)})"
        return f"consumer {consumer.schedule} stopped at {where}: {why}; {outlook}"

    def release_note(self, consumer: Consumer, *, skips: bool) -> str:
        """Say what `schedule run` is about to cause, beyond starting a task."""
        if skips:
            return f"skipped {self._suspects(consumer)}"
        if consumer.halt == "changed":
            return f"retrying {self._suspects(consumer)}; the task's outside changes may repeat"
        if consumer.is_restored:
            note = "entries may be handled again, because of the restore or repair"
            asks = "; their changes to the outside wait for approval: akshi-node approvals list"
            return note + asks if consumer.restored_ms else note
        return ""

    def backlog_skipped_note(self, consumer: Consumer) -> str:
        backlog = self._consumers.handled.backlog(consumer.name)
        return f"skipped {_entries(backlog)} in journal {consumer.journal}"

    def _backlog(self, consumer: Consumer) -> str:
        return f"backlog {self._consumers.backlog(consumer):,}"

    def _suspects(self, consumer: Consumer) -> str:
        count = count_of(consumer.suspects)
        first = self._suspect(consumer, 0)
        if count == 1:
            return f"{first} in journal {consumer.journal}"
        last = self._suspect(consumer, count - 1)
        return f"{count:,} entries in journal {consumer.journal}, from {first} to {last}"

    def _suspect(self, consumer: Consumer, index: int) -> str:
        (part,) = slice_of(consumer.suspects, index, 1)
        if part.log == REPORTS:
            return "an item of task.erasures"
        store = self._journals.store
        log = store.log(part.log)
        entries = list(self._consumers.read(part))
        if log is None or not entries:
            return "a removed entry"
        writer = self.listing.name_of(store.authors.node_of(log.name.author))
        return f"entry {Entry.parse(entries[0]).id} by {writer}"


def _entries(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"

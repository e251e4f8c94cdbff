"""Describe consumers and their failures, for `status`, `schedule list` and notifications."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.features.schedule.config import consumer_name
from akshi_mesh.features.schedule.listing import ScheduleListing
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.schedule.restore import describe_restored
from sandbox.formats.plain_text import truncate
from sync.journal.consumers import Consumer, count_of, slice_of
from sync.journal.entry import Entry

REASON_CHARS_MAX: Final = 300
_OUTLOOKS: Final = {
    "failed": "it keeps retrying",
    "spent": "it no longer retries, because each try costs money",
    "changed": "it does not retry, because the task may have changed something outside",
}


@dataclass(eq=False, repr=False)
class ConsumerReports:
    """Reports on the stored consumers, including those that are no longer configured."""

    listing: ScheduleListing

    def __post_init__(self) -> None:
        self._configured = self.listing.configured
        self._journals = self._configured.mesh.journals
        self._consumers = self._journals.consumers

    def info(self, schedule_id: str) -> ScheduleInfo:
        """Describe a schedule in runtime.toml, with its consumer if it has one."""
        info = self.listing.of_configured(schedule_id)
        schedule = self._configured.schedules[schedule_id]
        consumer = self._consumers.get(consumer_name(schedule_id, schedule))
        if consumer is None:
            return info
        backlog = self._consumers.handled.backlog(consumer.name)
        problem = self.problem(consumer)
        return replace(info, journal=consumer.journal, backlog=backlog, problem=problem)

    def orphans(self) -> list[Consumer]:
        """Return the consumers that runtime.toml no longer has."""
        names = {consumer_name(*item) for item in self._configured.schedules.items()}
        return [consumer for consumer in self._consumers.all() if consumer.name not in names]

    def warnings(self) -> Iterator[str]:
        orphans = self.orphans()
        for consumer in self._consumers.all():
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
        elif consumer.halt:
            task = self._configured.runs.task(consumer.failed_task)
            why = f"task {task.id.hex()[:8]} {task.state.word}" if task else "its task failed"
            if with_reason and task and task.reason:
                last_line = task.reason.strip().rpartition("\n")[2]  # the point of a traceback
                why += f": {truncate(last_line, REASON_CHARS_MAX)}"
            command = f"akshi-node schedule run {consumer.schedule}"
            outlook = f"{_OUTLOOKS[consumer.halt]}; to retry now: {command}"
            if count_of(consumer.suspects) == 1:
                outlook += f"; to pass over the entry: {command} --skip"
        else:
            return ""
        where = f"{self._suspects(consumer)} ({self._backlog(consumer)})"
        return f"consumer {consumer.schedule} stopped at {where}: {why}; {outlook}"

    def release_note(self, consumer: Consumer, *, skips: bool) -> str:
        """Say what `schedule run` is about to cause, beyond starting a task."""
        if skips:
            return f"skipped {self._suspects(consumer)}"
        if consumer.halt == "changed":
            return f"retrying {self._suspects(consumer)}; the task's outside changes may repeat"
        if consumer.is_restored:
            return "entries may be handled again, because of the restore or repair"
        return ""

    def _backlog(self, consumer: Consumer) -> str:
        return f"backlog {self._consumers.handled.backlog(consumer.name):,}"

    def _suspects(self, consumer: Consumer) -> str:
        count = count_of(consumer.suspects)
        first = self._suspect(consumer, 0)
        if count == 1:
            return f"{first} in journal {consumer.journal}"
        last = self._suspect(consumer, count - 1)
        return f"{count:,} entries in journal {consumer.journal}, from {first} to {last}"

    def _suspect(self, consumer: Consumer, index: int) -> str:
        (part,) = slice_of(consumer.suspects, index, 1)
        store = self._journals.store
        log = store.log(part.log)
        entries = list(self._consumers.read(part))
        if log is None or not entries:
            return "a removed entry"
        writer = self.listing.name_of(store.authors.node_of(log.name.author))
        return f"entry {Entry.parse(entries[0]).id} by {writer}"

"""Let an agent list, cancel, move and snooze its schedules, by words from their text.

A change takes two calls: `search` names the schedule for the approval request, and `change` acts
only if the words still select that schedule. Spec: "Changing schedules" in docs/spec/schedules.md.

A *label* says which untrusted or private sources a text may come from; see docs/spec/labels.md.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from akshi_mesh.assistant.reminders import moving
from akshi_mesh.assistant.reminders.conversational import parse_conversational
from akshi_mesh.assistant.reminders.matching import are_duplicates, matching
from akshi_mesh.assistant.reminders.port import LISTED_MAX, PENDING_MAX, AgentSchedules
from akshi_mesh.assistant.reminders.undoing import ScheduleChange
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.schedule.moments import Once, describe_moment
from akshi_mesh.features.schedule.rows import COPIED, PAUSED, Rule, StoredSchedule, combined_label
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.assistant.calls.schedule_changes import ScheduleReport, ScheduleSearch
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_target import format_target
from sandbox.formats.schedule_words import NOUNS, describe_rule
from sandbox.ports import TaskRun
from sandbox.rules.labels import Label
from sandbox.rules.time_zone import LOCAL, zone_named

SEARCHED_MAX: Final = 2 * PENDING_MAX  # leaves room for schedules that the owner added
QUOTED_CHARS_MAX: Final = 200


@dataclass(eq=False, repr=False)
class ScheduleChanges:
    """Implements `ScheduleChangePort`, which documents the public methods.

    The argument `when` is the schedule's new time, or None to cancel the schedule.

    Attributes:
        save_zone: Takes an agent's name and a time zone, saves the setting and applies it.
        is_conversational: Parse times with `parse_conversational`, pick one of several identical
            matches, and report a change that would have no effect.
    """

    schedules: AgentSchedules
    save_zone: Callable[[str, str], Awaitable[None]]
    is_conversational: bool = False

    def __post_init__(self) -> None:
        self._stored = self.schedules.stored

    def conversational(self) -> Self:
        return replace(self, is_conversational=True)

    @refuse_without_storage()
    def overview(self, agent: str) -> ScheduleReport:
        zone = zone_named(self.schedules.zone_of(agent))
        now = f"It is now {describe_moment(self._stored.clock.now_ms(), zone)}."
        lines = _listing(self._stored.of_agent(agent, limit=LISTED_MAX + 1))
        lines += (
            f"Only the user can change this one, {describe_rule(info.rule)}: {_quoted(info.text)}"
            for info in self.schedules.configured(agent)
        )
        return ScheduleReport(now if lines else f"{now} Nothing is scheduled.", "\n".join(lines))

    @refuse_without_storage()
    def search(self, agent: str, words: str, when: str | None) -> ScheduleSearch:
        found, label = self._find(agent, words, when)
        if self._is_unambiguous(found):
            # `change` reports an invalid time, once the task has the label of what was searched.
            with suppress(MalformedInput):
                change = self._plan(found[0], when)
                if not self._changes_nothing(change):
                    is_reminder = change.schedule.kind == "remind"
                    return ScheduleSearch(_target(change), label, _is_snooze(change), is_reminder)
        return ScheduleSearch("", label)

    @refuse_without_storage()
    def can_undo(self, task: TaskRun, words: str, when: str | None) -> bool:
        found, _ = self._find(task.agent, words, when)
        if not self._is_unambiguous(found):
            return False
        try:
            change = self._plan(found[0], when)
        except MalformedInput:
            return False
        if change.verb == "snoozed":  # it has to meet the conditions for a move
            change = ScheduleChange("moved", change.schedule, moved_from=found[0])
        return self.schedules.undo.may_skip_approval(task, change)

    @refuse_without_storage()
    def change(
        self, task: TaskRun, words: str, when: str | None, *, target: str, label: Label | None
    ) -> ScheduleReport:
        found, _ = self._find(task.agent, words, when)
        if not found:
            stored = self.overview(task.agent).stored
            rest = "These exist:" if stored else "Nothing is scheduled."
            return ScheduleReport(f"Nothing changed: no reminder has that word. {rest}", stored)
        if not self._is_unambiguous(found):
            text = f"Nothing changed: {len(found)} match. A word of the time also selects one."
            return ScheduleReport(text, "\n".join(_listing(found)))
        schedule = found[0]
        try:
            change = self._plan(schedule, when)
            if self._changes_nothing(change):
                return ScheduleReport(
                    f"Nothing changed: its time already is {schedule.describe_times()}. If the "
                    "user wants another time, call again with that one."
                )
            if _target(change) != target:
                raise MalformedInput("the schedules have changed in the meantime; try again")
            report = self._apply(task, schedule, change, label)
        except MalformedInput as malformed:
            raise ActFailed(FaultCode.INVALID, malformed.why) from malformed
        if len(found) > 1:
            others = f"One of {len(found)} identical ones changed; call again for another."
            return ScheduleReport(f"{others} {report.text}", report.stored)
        return report

    def _is_unambiguous(self, found: list[StoredSchedule]) -> bool:
        """Return whether the first of the matches is the one to change."""
        return len(found) == 1 or (self.is_conversational and are_duplicates(found))

    def _changes_nothing(self, change: ScheduleChange) -> bool:
        """Return whether `change` moves a schedule to the time that it already has."""
        old = change.moved_from
        if old is None or old.held or not self.is_conversational:
            return False
        return are_duplicates((old, change.schedule)) and change.schedule.timezone == old.timezone

    def _find(self, agent: str, words: str, when: str | None) -> tuple[list[StoredSchedule], Label]:
        """Return the schedules that `words` select, and the label of all that were searched.

        A move also searches the last day's delivered reminders, to snooze one. A delay selects the
        reminder that has just fired. Older reminders only count if nothing else matches.
        """
        now_ms = self._stored.clock.now_ms()
        pending = self._stored.of_agent(agent, limit=SEARCHED_MAX)
        delivered = []
        if when is not None:
            day_ago_ms = now_ms - moving.SNOOZABLE_MS
            delivered = self._stored.delivered.since(agent, day_ago_ms, limit=SEARCHED_MAX)
        searched = [*pending, *delivered]
        label = combined_label(searched)
        matches = matching(words, searched)
        since_ms = now_ms - moving.JUST_FIRED_MS
        just_fired = [match for match in matches if moving.has_fired(match, since_ms)]
        if when and moving.as_delay(when) and len({match.text for match in just_fired}) == 1:
            return just_fired[-1:], label
        current = [match for match in matches if match in just_fired or match in pending]
        return current or matches, label

    def _plan(self, schedule: StoredSchedule, when: str | None) -> ScheduleChange:
        """Return the change that `when` asks for, without making it. Raises MalformedInput."""
        if when is None:
            return ScheduleChange("canceled", schedule)
        if schedule.held == COPIED:  # `StoredSchedules.move` ends any hold
            command = f"akshi-node schedule approve {schedule.id}"
            raise MalformedInput(f"the user has to approve it first: {command}")
        now_ms = self._stored.clock.now_ms()
        timezone = self.schedules.zone_of(schedule.agent)
        zone = zone_named(timezone)
        parse: Callable[[str], Rule] = partial(
            moving.moved_rule, schedule, now_ms=now_ms, zone=zone
        )
        if self.is_conversational:
            parse = partial(parse_conversational, now_ms=now_ms, zone=zone, parse=parse)
        moved = replace(schedule, rule=parse(when), timezone="" if timezone == LOCAL else timezone)
        moved = replace(moved, due_ms=moved.after(now_ms))
        replaced = schedule if self._is_in_place(schedule, moved) else None
        self.schedules.check_limits(moved, now_ms, replaced=replaced)
        return ScheduleChange("moved" if replaced else "snoozed", moved, moved_from=replaced)

    def _is_in_place(self, schedule: StoredSchedule, moved: StoredSchedule) -> bool:
        """Return whether a move replaces the schedule. Otherwise it snoozes a copy."""
        if not isinstance(schedule.rule, Once):
            return not isinstance(moved.rule, Once)  # a single time leaves the repetition alone
        pending = self._stored.find(schedule.id)  # a delivered reminder is no longer pending
        return pending is not None and pending.number == schedule.number

    def _apply(
        self, task: TaskRun, old: StoredSchedule, change: ScheduleChange, label: Label | None
    ) -> ScheduleReport:
        """Make a planned change to `old`, for a task that has `label` (None if it is unknown)."""
        heading = f"{NOUNS[old.kind]} {change.verb}:"
        if change.verb == "canceled":
            self.schedules.undo.apply(task, change)
            return ScheduleReport(heading, _line_of(old))
        new = change.schedule
        # The new time is data from this task, so a reminder takes on its label. A task or watcher
        # does not, because the owner has approved its new time.
        if old.kind == "remind":
            combined = None if label is None or old.label is None else label | old.label
            new = replace(new, label=combined)
        if change.verb == "snoozed":
            new = replace(new, name="", last_ms=None, is_by_agent=True)  # the copy gets a new name
        new = self.schedules.undo.apply(task, replace(change, schedule=new))
        with self._stored.runs.database.transaction():
            self._stored.delivered.forget(old)
        self.schedules.count_added(task.agent)
        text = f"{heading} {new.describe_times()}."
        if change.verb == "snoozed" and not isinstance(old.rule, Once):
            text += f" It still repeats {describe_rule(str(old.rule))}."
        return ScheduleReport(text)

    @refuse_without_storage()
    def may_pause(self, task_id: bytes) -> bool:
        return self._stored.watcher_of(task_id) is not None

    @refuse_without_storage()
    def pause(self, task: TaskRun) -> str:
        watcher = self._stored.watcher_of(task.id)
        if watcher is not None and not watcher.held:
            with self._stored.runs.mesh.transaction(fsync=True):
                self._stored.hold(watcher, PAUSED)
                self._stored.runs.note_pause(task.id)
        return "The watcher is paused. The answer of this run is still delivered."

    async def set_zone(self, task: TaskRun, name: str) -> str:
        now = describe_moment(self._stored.clock.now_ms(), zone_named(name))
        if self.is_conversational and name == self.schedules.zone_of(task.agent):
            return f"Nothing changed: the time zone already is {name}, where it is now {now}."
        try:
            await self.save_zone(task.agent, name)
        except OperatorError as refused:
            raise ActFailed(FaultCode.UNAVAILABLE, str(refused)) from refused
        sentence = f"Time zone set to {name}, where it is now {now}."
        with refuse_without_storage():
            if self._stored.of_agent(task.agent, limit=1) or self.schedules.configured(task.agent):
                sentence += " Existing schedules keep their old time zone until they are moved."
        self.schedules.undo.turns.add_irreversible(task, f"Time zone set to {name}")
        self.schedules.confirm(task, sentence, "")
        return f"Time zone set to {name}, where it is now {now}. Existing schedules are unchanged."


def _is_snooze(change: ScheduleChange) -> bool:
    return change.verb == "snoozed" and change.schedule.kind == "remind"


def _target(change: ScheduleChange) -> str:
    """Name a schedule for an approval request."""
    schedule = change.schedule
    if _is_snooze(change):
        return f"reminder {schedule.name}, snoozed"
    return format_target(schedule.kind, schedule.name, _quoted(schedule.text))


def _quoted(text: str) -> str:
    return truncate(" ".join(text.split()), QUOTED_CHARS_MAX)


def _line_of(schedule: StoredSchedule) -> str:
    state = " (paused)" if schedule.held or schedule.due_ms is None else ""
    return f"{NOUNS[schedule.kind]}{state}, {schedule.describe_times()}: {_quoted(schedule.text)}"


def _listing(schedules: list[StoredSchedule]) -> list[str]:
    lines = [_line_of(schedule) for schedule in schedules[:LISTED_MAX]]
    return lines if len(schedules) <= LISTED_MAX else [*lines, "There are later ones."]

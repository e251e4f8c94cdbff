"""Let an agent list, cancel, move and snooze its schedules, by words from their text.

A change takes two calls: `search` names the schedule for the approval request, and `change` acts
only if the words still select that schedule. Spec: "Changing schedules" in docs/spec/schedules.md.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.schedule import moving
from akshi_mesh.features.schedule.conversational import parse_conversational
from akshi_mesh.features.schedule.moments import Once, describe_moment
from akshi_mesh.features.schedule.port import (
    LISTED_MAX,
    PENDING_MAX,
    AgentSchedules,
    confirmation,
)
from akshi_mesh.features.schedule.rows import COPIED, PAUSED, Rule, StoredSchedule
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.assistant.schedule_changes import REMINDER, ScheduleReport, ScheduleSearch
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_target import format_target
from sandbox.formats.schedule_words import NOUNS, describe_rule
from sandbox.ports import TaskRun
from sandbox.rules.labels import CLEAN, HISTORY, Label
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
            schedule = found[0]
            # `change` reports an invalid time, once the task has the label of what was searched.
            with suppress(MalformedInput):
                moved = None if when is None else self._moved(schedule, when)
                if not self._changes_nothing(schedule, moved):
                    is_snooze = self._is_snooze(schedule, moved)
                    return ScheduleSearch(_target(schedule, is_snooze=is_snooze), label, is_snooze)
        return ScheduleSearch("", label)

    @refuse_without_storage()
    def can_undo(self, task: TaskRun, words: str, when: str | None) -> bool:
        found, _ = self._find(task.agent, words, when)
        if not self._is_unambiguous(found):
            return False
        if when is None:
            return self.schedules.can_undo_removal(task, found[0])
        try:
            moved = self._moved(found[0], when)
        except MalformedInput:
            return False
        moved = replace(moved, due_ms=moved.after(self._stored.clock.now_ms()))
        sentence = confirmation(moved, "moved")
        return self.schedules.undo.may_skip_approval(task, sentence, found[0], moved)

    def _is_unambiguous(self, found: list[StoredSchedule]) -> bool:
        """Return whether the first of the matches is the one to change."""
        return len(found) == 1 or (self.is_conversational and moving.are_duplicates(found))

    def _changes_nothing(self, schedule: StoredSchedule, moved: StoredSchedule | None) -> bool:
        """Return whether `moved` has the time that the schedule already has."""
        if moved is None or not self.is_conversational or schedule.held:
            return False
        moved = replace(moved, due_ms=moved.after(self._stored.clock.now_ms()))
        is_same = moving.are_duplicates((schedule, moved)) and moved.timezone == schedule.timezone
        return is_same and self._is_in_place(schedule, moved)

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
        label = CLEAN
        for schedule in searched:
            label |= schedule.label or Label.unknown(HISTORY)
        matches = moving.matching(words, searched)
        since_ms = now_ms - moving.JUST_FIRED_MS
        just_fired = [match for match in matches if moving.has_fired(match, since_ms)]
        if when and moving.as_delay(when) and len({match.text for match in just_fired}) == 1:
            return just_fired[-1:], label
        current = [match for match in matches if match in just_fired or match in pending]
        return current or matches, label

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
        schedule, *duplicates = found
        others = ""
        if duplicates:
            others = f"One of {len(found)} identical ones changed; call again for another. "
        try:
            moved = None if when is None else self._moved(schedule, when)
            if self._changes_nothing(schedule, moved):
                return ScheduleReport(
                    f"Nothing changed: its time already is {moving.times_of(schedule)}. If the "
                    "user wants another time, call again with that one."
                )
            if _target(schedule, is_snooze=self._is_snooze(schedule, moved)) != target:
                raise MalformedInput("the schedules have changed in the meantime; try again")
            if moved is not None:
                return ScheduleReport(others + self._store_move(task, schedule, moved, label))
        except MalformedInput as malformed:
            raise ActFailed(FaultCode.INVALID, malformed.why) from malformed
        self.schedules.remove(task, schedule)
        return ScheduleReport(f"{others}{NOUNS[schedule.kind]} canceled:", _listing(found)[0])

    def _moved(self, schedule: StoredSchedule, when: str) -> StoredSchedule:
        """Return the schedule with its new rule, without storing it. Raises MalformedInput."""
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
        is_in_place = self._is_in_place(schedule, moved)
        self.schedules.check_limits(moved, now_ms, replaced=schedule if is_in_place else None)
        return moved

    def _is_snooze(self, schedule: StoredSchedule, moved: StoredSchedule | None) -> bool:
        adds_copy = moved is not None and not self._is_in_place(schedule, moved)
        return adds_copy and schedule.kind == "remind"

    def _is_in_place(self, schedule: StoredSchedule, moved: StoredSchedule) -> bool:
        """Return whether a move replaces the schedule. Otherwise it snoozes a copy."""
        if not isinstance(schedule.rule, Once):
            return not isinstance(moved.rule, Once)  # a single time leaves the repetition alone
        pending = self._stored.find(schedule.id)  # a delivered reminder is no longer pending
        return pending is not None and pending.number == schedule.number

    def _store_move(
        self, task: TaskRun, schedule: StoredSchedule, moved: StoredSchedule, label: Label | None
    ) -> str:
        """Store and confirm a move or a snooze, and return the report for the agent."""
        # The new time is data from this task, so a reminder takes on its label (None is unknown).
        # A task or watcher does not, because the owner has approved its new time.
        if schedule.kind == "remind":
            combined = None if label is None or schedule.label is None else label | schedule.label
            moved = replace(moved, label=combined)
        repetition = ""
        replaced = schedule if self._is_in_place(schedule, moved) else None
        before = self.schedules.undo.snapshot(replaced) if replaced else None
        verb = "moved" if replaced else "snoozed"
        if replaced:
            moved = self._stored.move(moved)
        else:
            moved = self._stored.add(replace(moved, name="", last_ms=None, is_by_agent=True))
            if not isinstance(schedule.rule, Once):
                repetition = f" It still repeats {describe_rule(str(schedule.rule))}."
        with self._stored.runs.database.transaction():
            self._stored.delivered.forget(schedule)
        self.schedules.count_added(task.agent)
        self.schedules.undo.record(task, confirmation(moved, verb), replaced, moved, before)
        return f"{NOUNS[moved.kind]} {verb}: {moving.times_of(moved)}.{repetition}"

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
        self.schedules.confirm(task, sentence, "")
        return f"Time zone set to {name}, where it is now {now}. Existing schedules are unchanged."


def _target(schedule: StoredSchedule, *, is_snooze: bool) -> str:
    """Name a schedule for an approval request.

    A reminder's name must start with REMINDER, by which the sandbox tells it from a task.
    """
    if is_snooze:
        return f"{REMINDER}{schedule.name}, snoozed"
    return format_target(schedule.kind, schedule.name, _quoted(schedule.text))


def _quoted(text: str) -> str:
    return truncate(" ".join(text.split()), QUOTED_CHARS_MAX)


def _listing(schedules: list[StoredSchedule]) -> list[str]:
    lines = []
    for schedule in schedules[:LISTED_MAX]:
        state = " (paused)" if schedule.held or schedule.due_ms is None else ""
        times = moving.times_of(schedule)
        lines.append(f"{NOUNS[schedule.kind]}{state}, {times}: {_quoted(schedule.text)}")
    return lines if len(schedules) <= LISTED_MAX else [*lines, "There are later ones."]

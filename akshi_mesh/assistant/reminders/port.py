"""The node's `SchedulePort`: lets agents create, list and cancel schedules for the owner.

The returned texts are read by a model, which passes them on. Spec: docs/spec/schedules.md.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from akshi_mesh.assistant.reminders.conversational import parse_conversational
from akshi_mesh.assistant.reminders.undoing import ScheduleChange, ScheduleUndo
from akshi_mesh.features.schedule.moments import Once, describe_moment
from akshi_mesh.features.schedule.operations import ScheduleInfo
from akshi_mesh.features.schedule.repeats import parse_rule
from akshi_mesh.features.schedule.rows import Rule, StoredSchedule, combined_label
from akshi_mesh.features.schedule.stored import StoredSchedules
from akshi_mesh.features.schedule.times import EndingRule, Interval
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did
from identity.trust import Scope
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats.plain_text import truncate
from sandbox.formats.schedule_words import NOUNS, describe_rule
from sandbox.ports import PermissionsPort, TaskRun
from sandbox.rules.labels import CLEAN, Label
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.tasks.rows import ReceivedTask

# Limits per agent. They bound what a hijacked model can do without approval, and what runs cost.
PENDING_MAX: Final = 500
REPEATING_MAX: Final = 32
ADDED_PER_HOUR_MAX: Final = 60
INTERVAL_MS_MIN: Final = 5 * 60_000
LISTED_MAX: Final = 50
_HOUR_MS: Final = 3_600_000
_NOWHERE: Final = (
    "Warn the user: notifications are off on this node, so unless another device has them, they"
    " only see it by opening this conversation. To turn them on: akshi-node notify set --ntfy URL"
)
_NOT_NOTIFIED: Final = (
    "Notifications are off, so you will only see it in an open chat. To turn them on:"
    " akshi-node notify set --ntfy URL"
)


@dataclass(eq=False, repr=False)
class AgentSchedules:
    """Implements `SchedulePort`.

    Attributes:
        received: Looks up a task that this node runs.
        configured: Returns an agent's schedules in runtime.toml.
        will_tell_owner: Returns whether an agent's post into a device's chat is announced.
        zone_of: Returns an agent's current `timezone`, which a running task may have changed.
        confirm: Tells the owner of a change, given a sentence and the schedule's text.
        undo: Applies the changes to schedules, and records how to undo them.
    """

    stored: StoredSchedules
    permissions: PermissionsPort
    _: KW_ONLY
    received: Callable[[bytes], ReceivedTask | None]
    configured: Callable[[str], Sequence[ScheduleInfo]]
    will_tell_owner: Callable[[str, bytes], bool]
    zone_of: Callable[[str], str]
    confirm: Callable[[TaskRun, str, str], None]
    undo: ScheduleUndo
    _added_ms: defaultdict[str, deque[int]] = field(
        default_factory=lambda: defaultdict(partial(deque, maxlen=ADDED_PER_HOUR_MAX)), init=False
    )

    @refuse_without_storage()
    def check(self, task: TaskRun, request: ScheduleRequest | None = None) -> None:
        if not self.permissions.is_owner(task):
            raise ActFailed(FaultCode.NOT_ALLOWED, "only this node's owner may use schedules")
        if self.stored.runs.terms_of(task.id) is not None:
            raise ActFailed(FaultCode.NOT_ALLOWED, "a scheduled run may not use schedules")
        if request is not None:
            self._plan(task, request)

    @refuse_without_storage()
    def add(
        self,
        task: TaskRun,
        request: ScheduleRequest,
        label: Label | None,
        typed_urls: str | None = None,
    ) -> str:
        # The owner has approved the text of a run, which makes it their own instruction.
        label = label if request.kind == "remind" else CLEAN
        planned = replace(self._plan(task, request), label=label, scope=self._scope_of(task))
        if request.kind != "remind":
            planned = replace(planned, typed_urls=typed_urls)
        try:
            schedule = self.undo.apply(task, ScheduleChange("set", planned))
        except MalformedInput as full:
            raise ActFailed(FaultCode.INVALID, full.why) from full
        self.count_added(task.agent)
        is_told = self.will_tell_owner(task.agent, schedule.creator)
        is_utc = datetime.now().astimezone().utcoffset() == timedelta(0)
        may_be_off = schedule.zone is None and is_utc and not isinstance(schedule.rule, Interval)
        if request.is_brief:
            if not is_told:
                self.confirm(task, _NOT_NOTIFIED, "")
            if may_be_off and not (isinstance(schedule.rule, Once) and schedule.rule.is_delay):
                self.confirm(task, "This time is in UTC. If you are not, say where you are.", "")
            return f"{NOUNS[schedule.kind]} set: {schedule.describe_times()}."
        lines = [f"Scheduled {_describe(schedule)}.", "Tell the user this time and its zone."]
        if is_told:
            lines.append("It will arrive in this conversation, and as a notification.")
        else:
            lines.append(_NOWHERE)
        if may_be_off:
            lines.append("This machine uses UTC. If the user does not, redo it with `timezone`.")
        return "\n".join(lines)

    def count_added(self, agent: str) -> None:
        self._added_ms[agent].append(self.stored.clock.now_ms())

    @refuse_without_storage()
    def listing(self, task: TaskRun, timezone: str) -> str:
        stored = self.stored.of_agent(task.agent, limit=LISTED_MAX + 1)
        lines = [f"It is now {describe_moment(self.stored.clock.now_ms(), zone_named(timezone))}."]
        lines += (f"{_describe(item)}: {truncate(item.text, 200)}" for item in stored[:LISTED_MAX])
        if len(stored) > LISTED_MAX:
            lines.append("There are later ones, which `akshi-node schedule list` shows.")
        lines += (
            f"(in runtime.toml) {info.name}: {describe_rule(info.rule)}: "
            + truncate(info.text, 200)
            for info in self.configured(task.agent)
        )
        return "\n".join(lines if len(lines) > 1 else [*lines, "There are no schedules."])

    @refuse_without_storage()
    def label_of_listing(self, task: TaskRun) -> Label:
        return combined_label(self.stored.of_agent(task.agent, limit=LISTED_MAX))

    @refuse_without_storage()
    def cancel(self, task: TaskRun, name: str) -> str:
        name = name.removeprefix(f"{task.agent}/")
        schedule = self.stored.find(f"{task.agent}/{name}")
        if schedule is None:
            why = f"there is no schedule {name!r}; list them to see their IDs"
            if any(info.name == name for info in self.configured(task.agent)):
                schedule_id = f"{task.agent}/{name}"
                why = f"only the user can remove it: akshi-node schedule remove {schedule_id}"
            raise ActFailed(FaultCode.INVALID, why)
        self.undo.apply(task, ScheduleChange("canceled", schedule))
        return f"Canceled {schedule.name}."

    @refuse_without_storage()
    def can_undo_cancel(self, task: TaskRun, name: str) -> bool:
        schedule = self.stored.find(f"{task.agent}/{name.removeprefix(f'{task.agent}/')}")
        if schedule is None:
            return False
        return self.undo.may_skip_approval(task, ScheduleChange("canceled", schedule))

    def _plan(self, task: TaskRun, request: ScheduleRequest) -> StoredSchedule:
        """Validate a request against the clock and the limits."""
        received = self.received(task.id)
        assert received is not None, "an unfinished task is stored"
        now_ms = self.stored.clock.now_ms()
        timezone = request.timezone or self.zone_of(task.agent)
        try:
            zone = zone_named(timezone)
            parse: Callable[[str], Rule] = partial(parse_rule, now_ms=now_ms, zone=zone)
            if request.is_conversational:
                parse = partial(parse_conversational, now_ms=now_ms, zone=zone, parse=parse)
            schedule = StoredSchedule(
                agent=task.agent,
                kind=request.kind,
                rule=parse(request.when),
                timezone="" if timezone == LOCAL else timezone,
                text=request.text,
                conversation=received.context,
                creator=received.peer,
                is_by_agent=True,
                has_baseline=request.has_baseline,
            )
            self.check_limits(schedule, now_ms)
        except MalformedInput as malformed:
            raise ActFailed(FaultCode.INVALID, malformed.why) from malformed
        return schedule

    def check_limits(
        self, schedule: StoredSchedule, now_ms: int, *, replaced: StoredSchedule | None = None
    ) -> None:
        is_once = isinstance(schedule.rule, Once)
        if is_once and schedule.kind == "watch":
            raise MalformedInput('a watcher must repeat; write a time that starts with "every"')
        if isinstance(schedule.rule, EndingRule) and schedule.after(now_ms) is None:
            rule = describe_rule(str(schedule.rule))
            raise MalformedInput(f"{rule} is not due again before its end; write a later end")
        total, repeating = self.stored.count_by_agent(schedule.agent)
        if replaced is not None:
            total -= 1
            repeating -= 0 if isinstance(replaced.rule, Once) else 1
        if total >= PENDING_MAX or (repeating >= REPEATING_MAX and not is_once):
            limits = f"{PENDING_MAX} schedules, of which {REPEATING_MAX} may repeat"
            raise MalformedInput(f"an agent may have {limits}; cancel one first")
        added_ms = self._added_ms[schedule.agent]
        if len(added_ms) == ADDED_PER_HOUR_MAX and 0 <= now_ms - added_ms[0] < _HOUR_MS:
            raise MalformedInput(f"an agent may add {ADDED_PER_HOUR_MAX} schedules per hour")
        if not isinstance(schedule.rule, Once) and schedule.rule.repeats_within(INTERVAL_MS_MIN):
            raise MalformedInput("a schedule may repeat at most every 5 minutes")

    def _scope_of(self, task: TaskRun) -> Scope | None:
        """Return the task's rights: its sender's, and those of the device that began the chat."""
        scope = self.permissions.scope_of(task.agent, task.originator, (), task.scope)
        if self.stored.is_own_device(Did.parse(task.sender).public_key):
            scope = self.permissions.scope_of(task.agent, task.sender, (), scope)
        return scope


def _describe(schedule: StoredSchedule) -> str:
    due = "paused"
    if schedule.held:
        due = "held until the user runs or removes it"
    elif schedule.due_ms is not None:
        due = describe_moment(schedule.due_ms, schedule.zone)
    if not isinstance(schedule.rule, Once):
        due = f"{describe_rule(str(schedule.rule))}, next {due}"
    return f"{schedule.name} ({schedule.kind}; {due})"

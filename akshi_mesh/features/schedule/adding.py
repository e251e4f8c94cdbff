"""Add a schedule from the copy of another device, for `restore --data-only`.

The copy is a backup of a device that may have been stolen, so every field is validated.
"""

import json
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.api.shapes import AddOutcome
from akshi_mesh.context.heirs import heir_of
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.schedule.clock import DuePlan
from akshi_mesh.features.schedule.config import TEXT_CHARACTERS_MAX
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.operations import CopiedSchedule
from akshi_mesh.features.schedule.options import CONVERSATION_CHARS_MAX, CONVERSATION_DEFAULT
from akshi_mesh.features.schedule.rows import COPIED, Rule, StoredSchedule, select
from akshi_mesh.features.schedule.stored import STORED_MAX, StoredSchedules
from akshi_mesh.features.schedule.times import (
    CRON_CHARACTERS_MAX,
    Cron,
    EndingRule,
    parse_repeating,
)
from identity.errors import Malformed
from identity.trust import Scope
from sandbox.errors import MalformedInput
from sandbox.rules.destinations import is_typed
from sandbox.rules.labels import SOURCES_MAX, Label
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.tasks.device_context import DeviceContext

DUE_MS_MAX: Final = 200_000_000_000_000  # in the year 8307; `datetime` ends with 9999
_IS_ALIKE: Final = "agent = ? AND kind = ? AND text = ? AND rule = ? AND timezone = ?"


@dataclass(frozen=True, slots=True)
class ScheduleAdder:
    """Adds copied schedules to `stored`, unless they are there already or were delivered."""

    node: NodeContext
    stored: StoredSchedules

    def add(
        self, agent: str, device: bytes, copied: CopiedSchedule, *, is_preview: bool
    ) -> AddOutcome:
        """Add a schedule from the copy of `device` to `agent`, or only check it if `is_preview`.

        The outcome is "foreign" if the schedule's creator is not one of the owner's devices.
        """
        creator = heir_of(self.node, device, copied.creator)
        if creator is None:
            return "foreign"
        conversation = self._conversation(device, copied.conversation)
        try:
            schedule = parse_copied(copied, agent, creator, conversation)
        except MalformedInput:
            return "invalid"
        if self._is_present(schedule):
            return "present"
        if self.stored.count() >= STORED_MAX:
            return "full"
        if not is_preview:
            self.stored.keep(replace(schedule, plan=DuePlan(self.stored.clock.now_ms())))
            self.stored.resume_paused()
        return "new"

    def _is_present(self, schedule: StoredSchedule) -> bool:
        """Return whether this node has the same schedule, or has recently delivered it."""
        condition = _IS_ALIKE
        params: list[object] = [
            schedule.agent,
            schedule.kind,
            schedule.text,
            str(schedule.rule),
            schedule.timezone,
        ]
        if isinstance(schedule.rule, Once):
            if schedule.due_ms is None:  # it was paused when it fell due, at an unknown past time
                condition += " AND (due_ms IS NULL OR due_ms <= ?)"
                params.append(self.stored.clock.now_ms())
            else:
                condition += " AND due_ms = ?"
                params.append(schedule.due_ms)
        return any(
            any(select(self.node.database, condition, *params, limit=1, table=table))
            for table in ("stored_schedules", "delivered_reminders")
        )

    def _conversation(self, device: bytes, context_id: str) -> DeviceContext:
        """Keep a conversation of a device that the owner still has, and replace any other."""
        old = DeviceContext.parse(context_id)
        is_valid = old is not None and len(old.name) <= CONVERSATION_CHARS_MAX
        if old and is_valid and heir_of(self.node, device, old.device) == old.device:
            return old
        return DeviceContext(self.node.me, CONVERSATION_DEFAULT)


def parse_copied(
    copied: CopiedSchedule, agent: str, creator: bytes, conversation: DeviceContext
) -> StoredSchedule:
    """Return the schedule to store. Anything but a reminder is held. Raises MalformedInput."""
    is_in_range = 0 <= (copied.due_ms or 0) <= DUE_MS_MAX
    if not (is_in_range and copied.text.strip() and len(copied.text) <= TEXT_CHARACTERS_MAX):
        raise MalformedInput("its text or time is out of range")
    zone_named(copied.timezone or LOCAL)  # raises for an unknown zone
    try:
        rule = _parse_rule(copied)
        scope = None if copied.scope is None else Scope.decode(copied.scope)
    except (Malformed, ValueError, LookupError, ArithmeticError) as malformed:
        raise MalformedInput("its rule or its rights are malformed") from malformed
    needs_approval = copied.kind != "remind"
    due_ms = copied.due_ms
    if needs_approval and not isinstance(rule, Once):
        due_ms = None  # the approval computes a repeating task's next time
    # A run reads these URLs without approval, so keep only those in the text that is approved.
    claimed_urls = (copied.typed_urls or "").split()
    urls = [url for url in claimed_urls if is_typed(url.strip("(),."), copied.text)]
    return StoredSchedule(
        agent=agent,
        name=copied.name if NAME_PATTERN.fullmatch(copied.name) else "",
        kind=copied.kind,
        rule=rule,
        timezone=copied.timezone,
        text=copied.text,
        conversation=conversation,
        creator=creator,
        is_by_agent=copied.is_by_agent,
        is_silent=copied.is_silent,
        label=_parse_label(copied.label),
        scope=scope,
        due_ms=due_ms,
        held=COPIED if needs_approval else "",
        typed_urls=None if copied.typed_urls is None else " ".join(urls),
        has_baseline=copied.has_baseline,
    )


def _parse_rule(copied: CopiedSchedule) -> Rule:
    if copied.rule == "once":
        return Once(copied.due_ms or 0)  # only `due_ms` is stored, not the rule's own time
    # `parse_repeating` trusts its input, so check that a node could have stored this rule.
    rule = parse_repeating(copied.rule[: 2 * CRON_CHARACTERS_MAX])
    if isinstance(rule, EndingRule) and rule.until.tzinfo is not None:
        raise MalformedInput("its end is not a local time")
    times = rule.rule if isinstance(rule, EndingRule) else rule
    if str(rule) != copied.rule or (isinstance(times, Cron) and Cron.parse(times.text) != times):
        raise MalformedInput("its rule is not canonical")
    rule.after(copied.due_ms or 0)  # fails now rather than in the scheduler
    return rule


def _parse_label(text: str | None) -> Label | None:
    """Return a stored label, or None, which means untrusted and private, if it is malformed."""
    try:
        outside, private = json.loads(text or "")
    except ValueError, TypeError, RecursionError:
        return None
    for sources in (outside, private):
        is_list = isinstance(sources, list) and len(sources) <= SOURCES_MAX + 1
        if not (is_list and all(isinstance(source, str) for source in sources)):
            return None
    return Label(frozenset(outside), frozenset(private))

"""Host functions that find a schedule by its words, pause a watcher, and set the time zone.

See "Changing schedules" in docs/spec/schedules.md.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self

from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import json_response
from sandbox.assistant.calls.schedules import (
    NAME_CHARS_MAX,
    ListSchedules,
    NamingCall,
    ScheduleCall,
    read_option,
    read_strings,
)
from sandbox.assistant.ports import own_ports
from sandbox.assistant.rules import undoable
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallPreview,
    Deny,
    Effect,
    NodeState,
    no_flow,
    require_max_length,
    require_port,
)
from sandbox.errors import Fault, FaultCode, PortRefused
from sandbox.rules.labels import CLEAN, SCHEDULES, Egress, Flow, Label, Reach
from sandbox.rules.time_zone import zone_of_place

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

_SCHEDULES_RUN: Final = "inference.schedule"  # the risk field of `AddRun`


class ScheduleSearch(NamedTuple):
    """What a search found.

    Attributes:
        target: Names the schedule that would change. Empty if none would.
        label: The data flow label of all schedules that were searched.
        is_snooze: The change would only add a copy of a reminder that has fired.
        is_reminder: The schedule is a reminder, so it runs no task.
    """

    target: str
    label: Label
    is_snooze: bool = False
    is_reminder: bool = False


class ScheduleReport(NamedTuple):
    """A result for the model: the node's own words, and the lines that quote stored text."""

    text: str
    stored: str = ""


class ScheduleChangePort(Protocol):
    """Changes an agent's schedules. A `when` of None cancels. Methods raise ActFailed."""

    def conversational(self) -> ScheduleChangePort:
        """Return the variant of this port that the assistant's tools use.

        See "Conversational calls" in docs/spec/schedules.md.
        """

    def overview(self, agent: str) -> ScheduleReport:
        """List the agent's schedules."""

    def search(self, agent: str, words: str, when: str | None) -> ScheduleSearch:
        """Return what `change` would affect, without changing it."""

    def can_undo(self, task: TaskRun, words: str, when: str | None) -> bool:
        """Return whether `change` needs no approval, because the owner can see and undo it."""

    def change(
        self, task: TaskRun, words: str, when: str | None, *, target: str, label: Label | None
    ) -> ScheduleReport:
        """Cancel or move the schedule that `words` identify, if it still is `target`."""

    def may_pause(self, task_id: bytes) -> bool:
        """Return whether the task is the run of a watcher that can be paused."""

    def pause(self, task: TaskRun) -> str:
        """Pause the watcher that started the task, and return a confirmation."""

    async def set_zone(self, task: TaskRun, name: str) -> str:
        """Set the time zone of the task's agent, and return a confirmation."""


def _port(ports: Ports, *, is_conversational: bool = False) -> ScheduleChangePort:
    port = require_port(own_ports(ports).schedule_changes, "this node has no schedules")
    return port.conversational() if is_conversational else port


def _is_conversational(request: object) -> bool:
    return bool(read_option(request, "conversational"))


def _label(context: CallContext) -> Label | None:
    labels = context.ports.labels
    return labels.current(context.task.id) if labels else None


def may_pause(context: CallContext) -> bool:
    """Return whether the task may pause the watcher that started it."""
    return PauseWatcher("").is_available(context)


@dataclass(frozen=True, slots=True)
class ShowSchedules(ListSchedules):
    """Like `ListSchedules`, but return a `ScheduleReport` and omit the IDs."""

    name = "schedule.show-schedules"

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(_port(context.ports).overview(context.task.agent)._asdict())


@dataclass(frozen=True, slots=True)
class CancelMatch(ScheduleCall):
    """Remove the one schedule that matches `words`. After untrusted text, this may ask first."""

    name = "schedule.cancel-match"
    past_tense = "canceled a schedule"

    words: str
    when: str | None = None
    is_conversational: bool = False
    # The labels that earlier searches found. The gate asks for the flow again after the call, when
    # the canceled reminder and its label are gone.
    _searched: set[Label] = field(default_factory=set, compare=False, repr=False)

    @classmethod
    def read(cls, request: object) -> Self:
        (words,) = read_strings(request, "words")
        require_max_length("the search", words, NAME_CHARS_MAX)
        return cls(words, is_conversational=_is_conversational(request))

    def _changes(self, ports: Ports) -> ScheduleChangePort:
        return _port(ports, is_conversational=self.is_conversational)

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.words,) if self.when is None else (self.words, self.when)

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        try:
            found = self._changes(ports).search(agent, self.words, self.when)
        except PortRefused as refused:
            return CallPreview(problem=refused.fault)
        moves_task = self.when is not None and found.target and not found.is_reminder
        return CallPreview(target=found.target, fields=(_SCHEDULES_RUN,) if moves_task else ())

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:
        verdict = ScheduleCall.decide(self, agent, state)
        return verdict if isinstance(verdict, Deny) else Allow(state.target)

    def scope(self, target: str) -> str:  # noqa: ARG002 - override
        return ""  # no rule waives the approval

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        found = self._changes(context.ports).search(agent.name, self.words, self.when)
        self._searched.add(found.label)
        source = CLEAN
        for label in self._searched:
            source |= label
        # Snoozing is like setting a reminder: the owner loses nothing by it.
        is_harmless = found.is_snooze or not found.target
        if not is_harmless and undoable.applies(agent.labels, is_attended=context.task.is_attended):
            is_harmless = self._changes(context.ports).can_undo(context.task, self.words, self.when)
        return Flow(source) if is_harmless else Flow(source, exit=Egress(Reach.CHANGES, SCHEDULES))

    async def perform(self, context: CallContext, target: str) -> str:
        report = self._changes(context.ports).change(
            context.task, self.words, self.when, target=target, label=_label(context)
        )
        return json_response(report._asdict())


@dataclass(frozen=True, slots=True)
class MoveMatch(CancelMatch):
    """Move the one schedule that matches `words`. Moving a scheduled task needs approval."""

    name = "schedule.move-match"
    past_tense = "moved a schedule"
    is_kept = True

    @classmethod
    def read(cls, request: object) -> Self:
        words, when = read_strings(request, "words", "when")
        require_max_length("the search", words, NAME_CHARS_MAX)
        require_max_length("the time", when, NAME_CHARS_MAX)
        return cls(words, when, _is_conversational(request))

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:  # noqa: ARG002 - override
        return True if _SCHEDULES_RUN in state.fields else None


@dataclass(frozen=True, slots=True)
class PauseWatcher(NamingCall):
    """Pause the watcher that started this task. The node tells the owner."""

    name = "schedule.pause-watcher"
    past_tense = "paused its watcher"
    flow = no_flow  # the notice only reaches the watcher's conversation, with the run's label

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        try:
            if _port(ports).may_pause(task.id):
                return None
        except PortRefused as refused:
            return refused.fault
        return Fault(FaultCode.NOT_ALLOWED, "only a watcher's run may pause that watcher")

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(_port(context.ports).pause(context.task))


@dataclass(frozen=True, slots=True)
class SetTimeZone(NamingCall):
    """Change the agent's `timezone` setting. After untrusted text, this needs approval."""

    name = "schedule.set-time-zone"
    past_tense = "set the time zone"
    effect = Effect.OUTSIDE  # runtime.toml is not part of a transaction
    is_repeatable = True
    is_synchronous = False

    is_conversational: bool = False

    @classmethod
    def read(cls, request: object) -> Self:
        text = NamingCall.read(request).text
        if not text.startswith("{"):
            return cls(zone_of_place(text))
        (place,) = read_strings(request, "zone")
        return cls(zone_of_place(place), _is_conversational(request))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(exit=Egress(Reach.CHANGES, SCHEDULES))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = _port(context.ports, is_conversational=self.is_conversational)
        return json_response(await port.set_zone(context.task, self.text))

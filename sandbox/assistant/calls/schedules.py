"""Host functions with which an agent sets reminders and schedules for the node's owner.

They need no capability of their own, which older nodes would reject as malformed: an agent has them
if it may ask a model and has a `timezone`. See docs/spec/schedules.md.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar, Final, Protocol, Self, cast

from identity import strict_json
from identity.errors import Malformed
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.assistant.ports import own_ports
from sandbox.assistant.rules import undoable
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallWithoutTarget,
    Deny,
    Effect,
    NodeState,
    no_flow,
    require_max_length,
    require_port,
)
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import Fault, FaultCode, MalformedInput, PortRefused
from sandbox.formats.schedule_words import Kind
from sandbox.rules.destinations import urls_in
from sandbox.rules.labels import SCHEDULES, Egress, Flow, Label, Reach
from sandbox.rules.permissions import Use

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

TEXT_CHARS_MAX: Final = 2_000  # short enough to read in an approval request
NAME_CHARS_MAX: Final = 200  # for a time, a time zone or an ID
BODY_BYTES_MAX: Final = 32 << 10  # the longest text, with every character escaped


@dataclass(frozen=True, slots=True)
class ScheduleRequest:
    """A schedule that an agent asks for.

    Attributes:
        is_brief: Warnings go to the owner, not the model.
        is_conversational: `when` is read as the assistant's tools read it.
        has_baseline: Whether a watcher's first result may be silent. With None, its text decides.
    """

    kind: Kind
    text: str
    when: str
    timezone: str
    is_brief: bool = False
    is_conversational: bool = False
    has_baseline: bool | None = None


class SchedulePort(Protocol):
    """Stores agents' schedules. Writes use the open transaction. Methods raise ActFailed."""

    def check(self, task: TaskRun, request: ScheduleRequest | None = None) -> None:
        """Raise if the task may not use schedules, or if `request` cannot be granted."""

    def add(
        self,
        task: TaskRun,
        request: ScheduleRequest,
        label: Label | None,
        typed_urls: str | None = None,
    ) -> str:
        """Store a schedule for the task's conversation, and return a confirmation."""

    def listing(self, task: TaskRun, timezone: str) -> str:
        """Return the current time in `timezone`, and the agent's schedules."""

    def label_of_listing(self, task: TaskRun) -> Label:
        """Return the data flow label of the texts in `listing`."""

    def cancel(self, task: TaskRun, name: str) -> str:
        """Remove one of the agent's schedules, and return a confirmation."""

    def can_undo_cancel(self, task: TaskRun, name: str) -> bool:
        """Return whether `cancel` needs no approval, because the owner can see and undo it."""


def _port(ports: Ports) -> SchedulePort:
    return require_port(own_ports(ports).schedules, "this node has no schedules")


def may_schedule(context: CallContext) -> bool:
    """Return whether the task may use the functions of this module."""
    return ListSchedules("").is_available(context)


def read_strings(request: object, *names: str) -> list[str]:
    """Return the fields `names` of a request's JSON body. A missing one is empty."""
    body = read_fetch(request).body
    try:
        fields = strict_json.loads(body[:BODY_BYTES_MAX].decode())
    except (Malformed, UnicodeDecodeError) as malformed:
        raise MalformedInput(f"expected JSON of at most {BODY_BYTES_MAX} bytes") from malformed
    values = [fields.get(name, "") for name in names] if isinstance(fields, dict) else [None]
    if not all(isinstance(value, str) for value in values):
        raise MalformedInput(f"expected an object with strings for {', '.join(names)}")
    return [str(value).strip() for value in values]


def read_option(request: object, name: str) -> bool | None:
    """Return a boolean field of a body that `read_strings` has accepted, or None for any other."""
    value = cast(
        dict[str, object], strict_json.loads(read_fetch(request).body[:BODY_BYTES_MAX].decode())
    ).get(name)
    return value if isinstance(value, bool) else None


@dataclass(frozen=True, slots=True)
class ScheduleCall(CallWithoutTarget):
    capability = Capability.INFERENCE
    effect = Effect.LOCAL
    is_synchronous = True

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("inference.prompt",)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if not agent.timezone:
            why = f"cannot use schedules: agent {agent.name} has no timezone setting"
            return Deny(FaultCode.NOT_ALLOWED, why)
        return Allow()

    def use(self, target: str, state: NodeState) -> Use:  # noqa: ARG002 - override
        return Use(Capability.INFERENCE, is_any=True)

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - override
        try:
            _port(ports).check(task, self._request())
        except PortRefused as refused:
            return refused.fault
        return None

    def is_available(self, context: CallContext) -> bool:
        agent = context.agent
        if Capability.INFERENCE not in agent.capabilities or not agent.timezone:
            return False
        return self.problem(context.task, agent, context.ports) is None

    def _request(self) -> ScheduleRequest | None:
        return None


@dataclass(frozen=True, slots=True)
class _AddSchedule(ScheduleCall):
    kind: ClassVar[Kind]
    is_kept = True

    request: ScheduleRequest

    @classmethod
    def read(cls, request: object) -> Self:
        text, when, timezone, result = read_strings(request, "text", "when", "timezone", "result")
        if not text:
            raise MalformedInput("the text is empty")
        require_max_length("the text", text, TEXT_CHARS_MAX)
        require_max_length("the time", when + timezone, NAME_CHARS_MAX)
        schedule = ScheduleRequest(
            cls.kind,
            text,
            when,
            timezone,
            is_brief=result == "brief",
            is_conversational=bool(read_option(request, "conversational")),
            has_baseline=read_option(request, "baseline"),
        )
        return cls(schedule)

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        request = self.request
        return (f"{request.when} {request.timezone}".strip(), request.text)

    def _request(self) -> ScheduleRequest:
        return self.request

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        labels = context.ports.labels
        label = labels.current(context.task.id) if labels else None
        urls = urls_in(context.typed_text) if context.agent.is_assistant else None
        return json_response(_port(context.ports).add(context.task, self.request, label, urls))


@dataclass(frozen=True, slots=True)
class AddReminder(_AddSchedule):
    """Store a text that the node posts into this conversation later."""

    name = "schedule.add-reminder"
    past_tense = "set a reminder"
    kind = "remind"
    flow = no_flow  # the text only returns to its own conversation, with its label


@dataclass(frozen=True, slots=True)
class AddRun(_AddSchedule):
    """Store a text that the node sends to this agent later, as the owner's instruction.

    Runs start with a clean label, so this always needs approval, and no rule can waive it.
    """

    name = "schedule.add-run"
    past_tense = "scheduled a task"
    kind: ClassVar[Kind] = "run"

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("inference.schedule",)

    def asks(self, agent: AgentSpec, state: NodeState) -> bool:  # noqa: ARG002 - override
        return True

    def scope(self, target: str) -> str:  # noqa: ARG002 - override
        return ""

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(exit=Egress(Reach.SENDS, SCHEDULES))  # so that the request names what was read


@dataclass(frozen=True, slots=True)
class AddWatcher(AddRun):
    """Like `AddRun`, but each run sees the last result that was sent, and reports only news."""

    name = "schedule.add-watcher"
    past_tense = "scheduled a watcher"
    kind = "watch"


@dataclass(frozen=True, slots=True)
class NamingCall(ScheduleCall):
    text: str

    @classmethod
    def read(cls, request: object) -> Self:
        text = AssistantCall.read(request).text.strip()
        return cls(require_max_length("the ID", text, NAME_CHARS_MAX))

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.text,)


@dataclass(frozen=True, slots=True)
class ListSchedules(NamingCall):
    """Return the current time and the agent's schedules, as text."""

    name = "schedule.list-schedules"
    past_tense = "listed its schedules"
    effect = Effect.READ

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(_port(context.ports).label_of_listing(context.task))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(_port(context.ports).listing(context.task, context.agent.timezone))


@dataclass(frozen=True, slots=True)
class CancelSchedule(NamingCall):
    """Remove one of the agent's schedules. After untrusted text, this may need approval."""

    name = "schedule.cancel-schedule"
    past_tense = "canceled a schedule"

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        may_skip = undoable.applies(agent.labels, is_attended=context.task.is_attended)
        if may_skip and _port(context.ports).can_undo_cancel(context.task, self.text):
            return Flow()
        return Flow(exit=Egress(Reach.CHANGES, SCHEDULES))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(_port(context.ports).cancel(context.task, self.text))

"""The base classes of host functions, which the files of the capabilities declare.

Each function is a frozen dataclass of its arguments, which `read` creates from the guest's values.
The gate, the audit log and the session get all facts about a function from its class; no other code
refers to it by name. All I/O goes through `CallContext`, so the functions can be tested without a
node.
"""

import inspect
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, Self, TypeVar

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import Fault, FaultCode, MalformedInput, MissingRight
from sandbox.formats import guest_json
from sandbox.rules.approvals import ApprovalRule, Risk, RiskTable
from sandbox.rules.budget import Account, Cost, Headroom, Money
from sandbox.rules.labels import CLEAN, NO_EXIT, NO_FLOW, Egress, Flow, Label
from sandbox.rules.objections import Objection
from sandbox.rules.permissions import Permissions, Use

if TYPE_CHECKING:
    from sandbox.capabilities.filesystem import ReadableDirectory
    from sandbox.ports import Grants, Ports, TaskRun


Resolve = Callable[[str], str | None]  # returns the DID of a petname, or None if it is unknown


class Parameter(StrEnum):
    """The type of a parameter: text, a number, or a JSON value."""

    TEXT = "text"
    JSON = "json"
    U32 = "u32"


class Effect(StrEnum):
    """The effect of a call, which determines how the call is recorded and stored.

    NONE only affects the task. READ changes nothing. LOCAL changes the node's database, in the
    transaction that also stores the answer. STAGED makes changes that only the task sees until it
    ends; a later attempt repeats them. OUTSIDE leaves the node and cannot be undone, so it happens
    at most once, unless the function `is_repeatable`.
    """

    NONE = "none"
    READ = "read"
    LOCAL = "local"
    STAGED = "staged"
    OUTSIDE = "outside"


_NOTHING_SPENT = Account()
_NOTHING_JUDGED = RiskTable({})  # without a risk table, every field is high


@dataclass(frozen=True, slots=True)
class Allow:
    """The call may happen at `target`: an agent, an allowed directory, a URL, or nothing.

    `risk` is None for calls that only affect the task.
    """

    target: str = ""
    risk: Risk | None = None


@dataclass(frozen=True, slots=True)
class NeedApproval:
    """The call may happen after the approval that `rule` requires, or that a label asks for."""

    target: str
    risk: Risk
    rule: ApprovalRule
    objection: Objection | None = None


@dataclass(frozen=True, slots=True)
class Deny:
    """The call must not happen. `reason` is for the guest and for the operator."""

    code: FaultCode
    reason: str
    missing: MissingRight | None = field(default=None, compare=False)

    @classmethod
    def lacking(cls, missing: MissingRight) -> "Deny":
        """Return the refusal of a call for which the agent lacks a right."""
        code = FaultCode.NOT_ALLOWED if missing.section else FaultCode.CAPABILITY_DENIED
        return cls(code, str(missing), missing)

    @property
    def fault(self) -> Fault:
        return Fault(self.code, self.reason, missing=self.missing)


Verdict = Allow | NeedApproval | Deny


@dataclass(frozen=True, slots=True)
class Rules:
    """The rules for the calls of one agent: its configuration, and the risk table."""

    agent: AgentSpec
    risks: RiskTable


@dataclass(frozen=True, slots=True)
class NodeState:
    """The state of the node that a decision depends on, besides configuration and request.

    Attributes:
        me: the DID of this node.
        resolve: returns the DID of a petname, from the current trust store.
        stopped: the reason why no agent may act (the kill switch), or None.
        chain: hops of the current task, oldest first, without the agent itself.
        spend_halted: whether the kill switch of spending is on; only asked for what may cost money.
        cost: the maximum cost of this call, or None if it is free.
        account: the money spent and reserved so far, if the call has a cost.
        has_rate: whether the rate limit of this capability allows another call.
        target: the node's choice for a request without a target: a model's route.
        fields: further fields for the risk, which only the node knows.
        permissions: the permissions of the nodes that the work is for; all must allow the call.
        problem: the reason why the node cannot perform the call, or None.
        risks: the effective risk table.
        newer: the current rules, if they have changed since the task began; they must allow the
            call, too.
        facts: more for the audit record of the call.
        label: what the task has read, if its agent has labels.
        exit: where the call sends, likewise.
        typed: the text that a person has written to the task, if it may free the call.
        is_asked: an earlier attempt has asked a person, whose answer counts before a newer rule.
    """

    me: str
    resolve: Resolve
    stopped: str | None = None
    chain: tuple[str, ...] = ()
    spend_halted: bool = False
    cost: Cost | None = None
    account: Account = _NOTHING_SPENT
    has_rate: bool = True
    target: str = ""
    fields: tuple[str, ...] = ()
    problem: Fault | None = None
    permissions: tuple[Permissions, ...] = ()
    risks: RiskTable = _NOTHING_JUDGED
    newer: Rules | None = None
    facts: tuple[tuple[str, str], ...] = ()
    label: Label = CLEAN
    exit: Egress = NO_EXIT
    typed: str = ""
    is_asked: bool = False


@dataclass(frozen=True, slots=True)
class CallPreview:
    """Facts about a call that only the node knows; see `NodeState`.

    `within` returns the facts for a smaller budget, if the call can do with one.
    """

    cost: Cost | None = None
    target: str = ""
    fields: tuple[str, ...] = ()
    problem: Fault | None = None
    secrets: tuple[str, ...] = ()  # names of the secrets that would be injected
    facts: tuple[tuple[str, str], ...] = ()
    within: "Callable[[Headroom], CallPreview] | None" = field(default=None, compare=False)


ResultT = TypeVar("ResultT")
_PARAMETERS: Mapping[Any, Parameter] = {
    str: Parameter.TEXT,
    int: Parameter.U32,
    object: Parameter.JSON,
}
ARGUMENTS_BYTES_MAX = 1 << 20  # all arguments of one call
TEXT_BYTES_MAX = 48 * 1024  # an entry or a progress text; it must fit one envelope
CURSOR_CHARS_MAX = 4_096
THREAD_MS = 0.4  # of the loop's time, for work in a thread, which competes with the loop
LONG_WAIT_MS = 5_000  # from here on, a new process costs less than one that waits


@dataclass(frozen=True, slots=True)
class WaitTerms:
    """What a call waits for; see `CallContext.wait_until`.

    Attributes:
        why: completes "it waits for", such as "a reply".
        keys: wake the call, when they are passed to `ParkedTasks.wake`.
        timeout_ms: from when the call was first made, in any attempt; None: no limit.
        is_long: it will probably take long, so the task gives up its process at once.
        is_open_ended: it may take days. The task is parked at once, and other tasks go ahead even
            if the agent has `workers`, or the task has read the database or the journal.
        uses_clock: the time counts against the guest's wall clock.
        is_for_person: the task does not go on by itself, so `akshi-node stop` need not hold it.
    """

    why: str
    keys: tuple[bytes, ...] = ()
    timeout_ms: int | None = None
    is_long: bool = False
    is_open_ended: bool = False
    uses_clock: bool = False
    is_for_person: bool = False


class CallContext(Protocol):
    """The parts of the node that one call may use.

    Attributes:
        sent: the tasks that this task has sent, by id, with their targets.
        spent: the cost of the call; None: the whole reservation.
        reserved: the money that is reserved for the call, if any.
    """

    sent: dict[str, str]
    spent: Money | None
    reserved: Money | None
    is_approved: bool  # the call has consumed an approval

    @property
    def agent(self) -> AgentSpec: ...

    @property
    def task(self) -> "TaskRun": ...

    @property
    def number(self) -> int:
        """The number of the call in its task."""
        ...

    @property
    def ports(self) -> "Ports": ...

    @property
    def me(self) -> str:
        """The DID of this node."""
        ...

    @property
    def resolve(self) -> Resolve: ...

    @property
    def is_cancelled(self) -> bool:
        """Return whether the task was cancelled."""
        ...

    def wall_ms(self) -> int: ...

    def random_bytes(self, count: int, /) -> bytes: ...

    def log(self, level: str, text: str) -> None:
        """Write a line into the node's log, or only count it if the agent exceeded its limit."""
        ...

    def left_s(self) -> float:
        """Return the time that remains until the task expires."""
        ...

    def extend_deadline(self) -> None:
        """Give the guest its full wall-clock limit again, at most until the task expires."""
        ...

    def mount(self, root: str) -> "ReadableDirectory": ...

    def pass_label(self, subtask: str) -> None:
        """Give a task of this node the label of this one, if any, in the open transaction."""
        ...

    def may_use(self, use: Use) -> bool:
        """Return whether the nodes that this work is for may do `use`, too."""
        ...

    def grants(self) -> "Grants":
        """Return the grants whose daily caps apply to the work."""
        ...

    def refusal(self, call: "HostCall") -> str | None:
        """Return the reason to refuse `call`, made in place of the current one, or None."""
        ...

    def still_allowed(self) -> str | None:
        """Return the reason why no agent may act any more, or None."""
        ...

    def still_wanted(self) -> str | None:
        """Return the reason why the answer is not needed any more, or None."""
        ...

    def still_paying(self) -> str | None:
        """Return the reason why no money may be spent any more, or None."""
        ...

    def paying(self) -> AbstractContextManager[None]:
        """Let the kill switch of spending cancel the block, if money is reserved for the call."""
        ...

    def charge(self, loop_ms: float) -> None:
        """Slow the agent down for work that the call causes outside its own turn of the loop."""
        ...

    async def waited(
        self, answer: Coroutine[Any, Any, ResultT], *, leaves: bool = False
    ) -> ResultT:
        """Wait for `answer` until the task is being cancelled; `leaves`: it may leave the node."""
        ...

    async def wait_with_clock_paused(self, answer: Coroutine[Any, Any, ResultT]) -> ResultT:
        """Wait for `answer` without using up the guest's wall clock."""
        ...

    async def wait_until(
        self,
        poll: Callable[[], str | None],
        waiting: WaitTerms,
        *,
        begin: Callable[[], None] | None = None,
    ) -> str | None:
        """Wait durably until `poll` returns an answer; return None after the timeout.

        The task may be parked meanwhile, or the node may crash. Then a later attempt performs the
        call anew. So its effect is NONE or READ, and `poll` only reads what is stored.

        Args:
            poll: called at once, and whenever a key is woken. Whoever stores the answer calls
                `TaskStore.parked.wake(key)` in the same transaction.
            waiting: the keys and the timeout. If the task expires first, it ends as `timeout`.
            begin: a local effect, such as sending a question. It happens once in all attempts, in
                the transaction that stores that the call waits.

        Raises:
            PortRefused: of `begin` or `poll`; or `cancelled`, if the task is to end.
        """
        ...

    def parkable(self, waiting: WaitTerms) -> AbstractContextManager[None]:
        """Let the task be parked at any `await` of the block, for a port that waits by itself."""
        ...

    def remaining_s(self, timeout_ms: int) -> float:
        """Return the rest of a timeout since the call was first made, at most `left_s`."""
        ...

    def next_ended(self) -> str | None:
        """Return the number of a started call that has ended and was not named, or None."""
        ...

    async def in_thread(self, function: Callable[[], ResultT]) -> ResultT:
        """Run a blocking function in a thread, until its answer is not needed any more."""
        ...


@dataclass(frozen=True, slots=True)
class HostCall:
    """Base class of all host functions.

    Attributes:
        name: in akshi.wit, with its interface.
        past_tense: tells a person what the agent did, such as "asked a model".
        capability: that the agent needs; None: the function only affects the task.
        effect: the kind of effect of a call.
        is_payment: every call costs money.
        is_repeatable: its only effect is its cost, so a call whose answer is lost is made again.
        is_at_once: `perform` never yields to the loop, so its whole time can be measured.
        is_kept: the guest's text is stored or read by others, so it may contain no secret.
        has_other_targets: the node chooses the target, and another one if the first is unavailable.
        is_read_again: only the hash of a long answer is stored, and a later attempt reads it again.
        json_bytes_max: of one JSON argument; by default what fits into an envelope.
        parameters: of `read`.
        example: valid arguments. A function that has some is an MCP tool for native agents.
    """

    name: ClassVar[str]
    past_tense: ClassVar[str] = ""
    capability: ClassVar[Capability | None]
    effect: ClassVar[Effect]
    is_payment: ClassVar[bool] = False
    is_repeatable: ClassVar[bool] = False
    is_at_once: ClassVar[bool] = False
    is_kept: ClassVar[bool] = False
    has_other_targets: ClassVar[bool] = False
    is_read_again: ClassVar[bool] = False
    json_bytes_max: ClassVar[int] = guest_json.PARTS_BYTES_MAX
    parameters: ClassVar[tuple[Parameter, ...]]
    example: ClassVar[tuple[object, ...] | None] = None

    def __init_subclass__(cls) -> None:
        arguments = inspect.signature(cls.read).parameters.values()
        cls.parameters = tuple(
            _PARAMETERS[argument.annotation]
            for argument in arguments
            if argument.kind is not argument.VAR_POSITIONAL
        )

    @classmethod
    def read(cls, *arguments: Any) -> Self:
        """Return the call for the guest's arguments.

        Raises:
            MalformedInput, …: invalid arguments; the guest gets the reason.
        """
        return cls(*arguments)

    @property
    def target(self) -> str:
        """Return the target of the call, for the audit log; empty if it has none."""
        return ""

    @property
    def is_irreversible(self) -> bool:
        """Return whether the call may change something outside, so no power cut may repeat it."""
        return self.effect is Effect.OUTSIDE and not self.is_repeatable

    @classmethod
    def listed_in(cls, first: Any) -> str:  # noqa: ARG003 - for functions with an allowlist
        """Return what an allowlist would have to cover, or nothing. Raises MalformedInput.

        This is for an agent without the capability, whose arguments are not read. So it may look
        only at a short text in the `first` of them.
        """
        return ""

    @property
    def pays(self) -> bool:
        """Return whether the arguments of this call may cause a payment."""
        return False

    @property
    def approved_body(self) -> bytes:
        """Return the body, which an approval covers by a separate hash."""
        return b""

    @property
    def images_bytes(self) -> int:
        """Return the size of the images in the arguments, in base64."""
        return 0

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        """Return what a person reads and approves in place of the arguments, if that differs."""
        return None

    @property
    def has_unseen_content(self) -> bool:
        """Return whether the call passes on content that a person cannot be shown."""
        return False

    @property
    def risk_fields(self) -> tuple[str, ...]:
        """Return the fields that are judged for risk, for every argument that could matter.

        A field names an argument, not its value. Only values from a short list, such as HTTP
        methods, are part of a field. Names that a guest can choose freely, such as headers and tool
        arguments, are separate fields, so that unknown names count as high.
        """
        if self.capability is None:
            return ()
        return (f"{self.capability}.{self.name.partition('.')[2]}",)

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:
        """Return the target that the agent's allowlist allows, or the reason to refuse it."""
        raise NotImplementedError  # no function is allowed by default

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        """Return what the call reads and where it sends; asked only if the agent has labels."""
        raise NotImplementedError  # no function is harmless by default

    def scope(self, target: str) -> str:
        """Return the narrowest kind of call that an owner can allow for always, such as one tool.

        `target` is the one that `decide` has allowed. Owners keep this text in runtime.toml.
        """
        return f"{self.name.partition('.')[2]} {target}".rstrip()

    @classmethod
    def scope_of_shown(cls, arguments: Sequence[object], target: str) -> str:
        """Return the `scope` of the call that a question shows. Raises MalformedInput."""
        return cls.read(*arguments).scope(target)

    def as_released(self, answer: str) -> str:
        """Return `answer` as an earlier release gave it, whose unfinished task has its hash."""
        return answer

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:  # noqa: ARG002 - the default
        """Return whether a person must approve the call, or None if its risk decides that."""
        return None

    def is_waived_by_labels(self, agent: AgentSpec) -> bool:  # noqa: ARG002 - the default
        """Return whether a line of [agents.labels] for the call also answers `asks`."""
        return False

    def use(self, target: str, state: NodeState) -> Use:
        """Return the facts that are compared with the grants of the nodes that the work is for."""
        assert self.capability is not None, "what reaches nothing uses nothing"
        return Use(self.capability, target or state.target, is_payment=state.cost is not None)

    def preview(self, agent: str, ports: "Ports") -> CallPreview:  # noqa: ARG002 - the default
        """Return price, route, and other facts of the call that only the node knows."""
        return CallPreview()

    async def perform(self, context: CallContext, target: str) -> str:
        """Perform the call at the `target` that `decide` has allowed, and return the answer.

        Raises:
            ActFailed: it did not happen; with the code `unknown`, it may have happened.
        """
        raise NotImplementedError

    def answered(self, context: CallContext, answer: str) -> None:
        """Handle the answer, including one that an earlier attempt got."""


def no_flow(self: HostCall, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG001 - a method
    """Return the `flow` of a function that reads no source, and sends only to the task's sender."""
    return NO_FLOW


@dataclass(frozen=True, slots=True)
class CallWithoutTarget(HostCall):
    """Base class of functions without an allowlist: the capability is enough."""

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - as its base
        return Allow()


@dataclass(frozen=True, slots=True)
class Unreadable(HostCall):
    """A call with invalid arguments. It is refused only after the check of the capability."""

    flow = no_flow

    why: str

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - as its base
        return Deny(FaultCode.INVALID, self.why)


@dataclass(frozen=True, slots=True)
class Declaration:
    """The declaration of one capability, in its file.

    Attributes:
        title: its name for people.
        purpose: completes "the agent wants to".
        functions: the functions that need the capability.
        risks: the tiers of its fields, as in `[risk]`. Missing fields are high.
        covers: returns the allowed targets of an agent, as configured.
        section: the section of the configuration that the capability needs, if any.
    """

    title: str
    purpose: str
    functions: tuple[type[HostCall], ...]
    risks: Mapping[str, object]
    covers: Callable[[AgentSpec], Sequence[str]]
    section: str | None = None


def text_up_to(name: str, text: str, limit: int) -> str:
    """Return `text`, or refuse it if it has more than `limit` characters."""
    if len(text) > limit:
        raise MalformedInput(f"{name} over {limit} characters")
    return text


def from_one_to(name: str, number: int, limit: int) -> int:
    """Return `number`, or refuse it if it is not between 1 and `limit`."""
    if not 1 <= number <= limit:
        raise MalformedInput(f"expected {name} from 1 to {limit}")
    return number


def entry_text(text: str) -> str:
    """Return `text`, or refuse it if it does not fit an envelope."""
    if len(text) > TEXT_BYTES_MAX or len(text.encode()) > TEXT_BYTES_MAX:
        raise MalformedInput(f"text over {TEXT_BYTES_MAX} bytes")
    return text

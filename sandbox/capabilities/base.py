"""Base classes for the host functions that the capability modules declare.

Each function is a frozen dataclass of its arguments, which `read` builds from the guest's values.
The gate, the audit log and the session learn everything about a function from its class. All I/O
goes through `CallContext`, so functions can be tested without a node.
"""

import inspect
from annotationlib import Format
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, MissingRight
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

# The only stop reason that spares a paid prompt which was already sent. An aborted response has no
# token counts, so it would be charged its whole reservation.
# A paid prompt that was already sent is not aborted for these two reasons, since only the end of
# its response gives its real cost.
CLIENT_LEFT: Final = "the client is no longer waiting"
AGENT_LEFT: Final = "the agent is no longer waiting"


class Parameter(StrEnum):
    """The type of a parameter: text, a number, or a JSON value."""

    TEXT = "text"
    JSON = "json"
    U32 = "u32"


class Effect(StrEnum):
    """The kind of side effect that a call has, which determines how it is audited and replayed.

    NONE only affects the task. READ changes nothing. LOCAL changes the node's database, in the
    transaction that stores the call's result. STAGED makes changes that only the task sees until it
    ends; a retry redoes them. OUTSIDE leaves the node and cannot be undone, so it runs at most once
    unless the function `is_repeatable`.
    """

    NONE = "none"
    READ = "read"
    LOCAL = "local"
    STAGED = "staged"
    OUTSIDE = "outside"


_NOTHING_SPENT = Account()
_EMPTY_RISK_TABLE = RiskTable({})  # without a table, every field is high risk


@dataclass(frozen=True, slots=True)
class Allow:
    """Verdict: the call is allowed. `target` is an agent, a directory, a URL, or empty.

    `risk` is None for calls that only affect the task.
    """

    target: str = ""
    risk: Risk | None = None


@dataclass(frozen=True, slots=True)
class NeedApproval:
    """Verdict: the host call needs a user's approval.

    The cause is the approval rule `rule`, the data flow violation in `objection`, or else only that
    the task may have made the call before a restore, if `is_for_restore`.
    """

    target: str
    risk: Risk
    rule: ApprovalRule
    objection: Objection | None = None
    is_for_restore: bool = False


@dataclass(frozen=True, slots=True)
class Deny:
    """Verdict: the call is refused. Both the guest and the operator see `reason`."""

    code: FaultCode
    reason: str
    missing: MissingRight | None = field(default=None, compare=False)

    @classmethod
    def lacking(cls, missing: MissingRight) -> Deny:
        """Build the refusal for a missing permission."""
        code = FaultCode.NOT_ALLOWED if missing.section else FaultCode.CAPABILITY_DENIED
        return cls(code, str(missing), missing)

    @property
    def fault(self) -> Fault:
        return Fault(self.code, self.reason, missing=self.missing)


Verdict = Allow | NeedApproval | Deny


@dataclass(frozen=True, slots=True)
class Rules:
    """The settings that govern an agent's host calls: its configuration and the `[risk]` table."""

    agent: AgentSpec
    risks: RiskTable


@dataclass(frozen=True, slots=True)
class NodeState:
    """The node state needed to authorize a host call, besides the agent's configuration.

    Attributes:
        me: This node's DID.
        resolve: Maps a peer's local name to its DID, using the current trust store.
        stopped: Why all agents are stopped (the kill switch), or None.
        chain: The task's delegation chain, oldest hop first, excluding this agent.
        spend_halted: Whether the spending kill switch is on. Only set for calls that may cost.
        cost: The maximum cost of this call, or None if it is free.
        account: The amounts spent and reserved so far, if the call has a cost.
        has_rate: Whether the capability's rate limit allows another call.
        target: The target that the node chose, such as a model route.
        fields: Extra keys to look up in `risks`, for properties of the call that only the node
            knows, such as a tool being read-only.
        permissions: The permissions of each requesting node. All must allow the call.
        problem: Why the node cannot perform the call, or None.
        risks: The risk levels that determine which calls need approval.
        newer: The current rules, if they changed after the task started. Both the original and the
            current rules must allow the call.
        facts: Extra fields for the call's audit record.
        label: The untrusted and private sources that the task read, if data flow is tracked.
        exit: Where the call sends data, if data flow is tracked.
        typed: The text that the user wrote to the task, if it could exempt the call from approval.
        is_asked: Whether an earlier attempt already requested approval for this call. If so, the
            user's answer applies even if a newer rule would allow the call without asking.
        payer: The agent whose budget pays for the call, if it is not the calling agent.
        is_offered: Whether the call equals an unused offer, so that the label does not apply to it.
        is_provisional: See `CallPreview`.
        may_repeat: Whether the call is a change that the task may have made after the backup from
            which the node was restored.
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
    risks: RiskTable = _EMPTY_RISK_TABLE
    newer: Rules | None = None
    facts: tuple[tuple[str, str], ...] = ()
    label: Label = CLEAN
    exit: Egress = NO_EXIT
    typed: str = ""
    is_asked: bool = False
    payer: AgentSpec | None = None
    is_offered: bool = False
    is_provisional: bool = False
    may_repeat: bool = False


@dataclass(frozen=True, slots=True)
class CallPreview:
    """Details of a host call that the node works out before authorizing it.

    Attributes:
        cost: The call's maximum cost, or None if it is free.
        target: The target that the node chose, such as a model route.
        fields: Extra keys to look up in the risk table.
        problem: Why the node cannot perform the call, or None.
        facts: Extra fields for the call's audit record.
        within: If set, returns a cheaper variant of the call for a smaller budget.
        is_provisional: Whether the call must be prepared and checked again before it may run
            without approval, because the node has not recorded the tool's definition yet.
    """

    cost: Cost | None = None
    target: str = ""
    fields: tuple[str, ...] = ()
    problem: Fault | None = None
    secrets: tuple[str, ...] = ()  # names of the secrets that would be injected
    facts: tuple[tuple[str, str], ...] = ()
    within: Callable[[Headroom], CallPreview] | None = field(default=None, compare=False)
    is_provisional: bool = False


_PARAMETERS: Mapping[Any, Parameter] = {
    str: Parameter.TEXT,
    int: Parameter.U32,
    object: Parameter.JSON,
}
ARGUMENTS_BYTES_MAX = 1 << 20  # all arguments of one call
TEXT_BYTES_MAX = 48 * 1024  # a journal entry or progress message must fit in one envelope
CURSOR_CHARS_MAX = 4_096
THREAD_MS = 0.4  # event loop time charged for using a thread, which competes for the GIL
LONG_WAIT_MS = 5_000  # for longer waits, restarting a process is cheaper than keeping it idle


@dataclass(frozen=True, slots=True)
class WaitTerms:
    """Describes what a host call is waiting for; see `CallContext.wait_until`.

    Attributes:
        why: A noun phrase for status messages, such as "a reply".
        keys: Passing any of these to `ParkedTasks.wake` wakes the call.
        timeout_ms: Measured from the call's first attempt. None means no limit.
        is_long: The wait is probably long, so the task releases its process immediately.
        is_open_ended: The wait may take days. The task is parked immediately, and other tasks run
            even if the agent sets `workers` or the task has read the database or journal.
        uses_clock: The wait counts against the guest's wall-clock limit.
        is_for_person: The task waits for a user, so `akshi-node stop` need not pause it.
    """

    why: str
    keys: tuple[bytes, ...] = ()
    timeout_ms: int | None = None
    is_long: bool = False
    is_open_ended: bool = False
    uses_clock: bool = False
    is_for_person: bool = False


@dataclass(frozen=True, slots=True)
class TryTerms:
    """Which try of which step begins. `within_ms` is 0 unless the step is repeatable."""

    series: str  # the same for all tries of a step
    index: int = 0
    within_ms: int = 0


class TryEnding(StrEnum):
    """How the agent says that a try of a step has ended."""

    RETURNED = "returned"
    FAILED = "failed"
    AGAIN = "again"  # it has failed, and the agent wants another try


class CleanupJudge(Protocol):
    """Decides about the calls that a cancellation has refused; see `sandbox.agents.cleanup`."""

    def decide(self, refused: int, place: str) -> str:
        """Return the verdict on the call with the number `refused`. Raises ActFailed."""

    def apply(self, refused: int, verdict: str) -> None:
        """Put a new or replayed verdict into effect."""


class StepRecorder(Protocol):
    """Records the steps of one attempt; see `sandbox.agents.task_steps`."""

    @property
    def earlier_order(self) -> list[str]:
        """The results of the `order.save` calls of earlier attempts."""

    def begin(self, number: int, name: str, answer: str, terms: TryTerms) -> None:
        """Open the step `number`, unless `answer` is its stored outcome."""

    async def settle(self, number: int, ending: TryEnding) -> None:
        """Wait until the step's databases are at rest. Raises ActFailed if it cannot end."""

    def finish(self, number: int, outcome: str, ending: TryEnding) -> str:
        """Store the step's outcome in the open transaction, and return the verdict on its try.

        Raises PortRefused.
        """

    def forget_tries(self, staged: Sequence[str], unknown_count: int) -> None:
        """In the open transaction, drop what failed tries in tier 1 have left."""

    def abandon(self, number: int) -> None:
        """Like `finish`, for a step that was cancelled, and whose body may still be running."""


class CallContext(Protocol):
    """The node services that are available to one host call.

    Attributes:
        sent: The target address of each subtask, by ID.
        seen_questions: The ID of the question that the guest has read but not answered, by subtask.
        opened_files: The journal, place and index of each file that the task has opened.
        spent: The actual cost of the call. None means the whole reservation.
        reserved: The amount reserved for the call, if any.
    """

    sent: dict[str, str]
    seen_questions: dict[str, str]
    opened_files: set[tuple[str, str, int]]
    spent: Money | None
    reserved: Money | None

    @property
    def agent(self) -> AgentSpec: ...

    @property
    def task(self) -> TaskRun: ...

    @property
    def steps(self) -> StepRecorder: ...

    @property
    def cleanup(self) -> CleanupJudge: ...

    @property
    def number(self) -> int:
        """The index of this call within its task."""
        ...

    @property
    def ports(self) -> Ports: ...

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
        """Write a line from the agent to the node's log.

        Lines over the agent's rate limit are counted and dropped.
        """
        ...

    def left_s(self) -> float:
        """Return the time that remains until the task expires."""
        ...

    def extend_deadline(self) -> None:
        """Restart the guest's wall-clock limit, capped at the task's expiry."""
        ...

    def mount(self, root: str) -> ReadableDirectory: ...

    def labelled(self, answer: str) -> str | Fault:
        """Add the sources of the call's result to the task's label now, outside a transaction.

        Return `answer`, or a fault if the label cannot be stored.
        """
        ...

    @property
    def typed_text(self) -> str:
        """The text that the user typed into this task, if data flow is tracked."""
        ...

    def objects_to(self, call: HostCall) -> bool:
        """Return whether the task's label would make `call` need approval. Raises PortRefused."""
        ...

    def pass_label(self, subtask: str, *, is_declassified: bool = False) -> None:
        """Mark a local subtask as having read the same untrusted and private data as this task.

        If `is_declassified`, the private sources are left out. This writes in the open transaction.
        """
        ...

    def may_use(self, use: Use) -> bool:
        """Return whether every party on whose behalf the task runs has permission for `use`."""
        ...

    def grants(self) -> Grants:
        """Return (party, daily spending limit) for each party on whose behalf the task runs."""
        ...

    def refusal(self, call: HostCall) -> str | None:
        """Return why the host call `call` would be refused if this task made it now, or None."""
        ...

    def stop_reason(self) -> str | None:
        """Return why this host call must stop, or None if it may continue.

        It must stop if all agents were stopped, or if a configuration change now forbids it.
        """
        ...

    def still_wanted(self) -> str | None:
        """Return why the call's result is no longer needed, or None if it still is."""
        ...

    def still_paying(self) -> str | None:
        """Return why spending has been halted, or None if it may continue."""
        ...

    def paying(self) -> AbstractContextManager[None]:
        """Let the spending kill switch cancel the block, if money is reserved for this call."""
        ...

    def late_settlement(self) -> Callable[[Money], None] | None:
        """Return `SpendPort.late_settlement` for this call, or None if nothing is reserved."""
        ...

    def charge(self, loop_ms: float) -> None:
        """Charge `loop_ms` milliseconds against the agent's share of event loop time.

        Use this for work that is not measured automatically.
        """
        ...

    async def waited[ResultT](
        self, answer: Coroutine[Any, Any, ResultT], *, leaves: bool = False
    ) -> ResultT:
        """Await `answer`, raising ActFailed if the task is cancelled or interrupted first.

        Set `leaves` if `answer` sends an external request. An interruption is then reported as an
        unknown outcome.
        """
        ...

    async def sleep(self, seconds: float) -> None:
        """Sleep, raising ActFailed if the task is cancelled or interrupted first."""
        ...

    async def wait_with_clock_paused[ResultT](
        self, answer: Coroutine[Any, Any, ResultT]
    ) -> ResultT:
        """Await `answer` without counting the wait against the agent's time limit."""
        ...

    async def wait_until(
        self,
        poll: Callable[[], str | None],
        waiting: WaitTerms,
        *,
        begin: Callable[[], None] | None = None,
    ) -> str | None:
        """Wait durably until `poll` returns a result. Return None on timeout.

        If the task is parked or the node crashes during the wait, a later attempt performs the call
        again. The call's effect must therefore be NONE or READ, and `poll` must only read stored
        state.

        Args:
            poll: Called immediately, and whenever a key is woken. The code that stores the result
                must call `TaskStore.parked.wake(key)` in the same transaction.
            waiting: The keys and the timeout. If the task expires first, it ends as `timeout`.
            begin: A local side effect, such as sending a question. It runs once across all
                attempts, in the transaction that records the wait.

        Raises:
            PortRefused: From `begin` or `poll`, or with the code `cancelled` if the task must stop.
        """
        ...

    def parkable(self, waiting: WaitTerms) -> AbstractContextManager[None]:
        """Allow the task to be parked (moved from memory to the database) while the block waits."""
        ...

    def remaining_s(self, timeout_ms: int) -> float:
        """Return the seconds left of `timeout_ms`, counted from when the call was first made.

        The result never exceeds the time until the task expires.
        """
        ...

    def machine_zone(self) -> bytes:
        """Return the machine's time zone as a TZif file, or b"" for UTC."""
        ...

    def give_up(self, number: int) -> None:
        """Withdraw the approval request of the started call `number`, now or once it is made."""
        ...

    async def unless_given_up(self, wait: Callable[[], Awaitable[str]]) -> str | None:
        """Return the result of `wait`, or None as soon as the agent gives this call up."""
        ...

    def require_may_leave(self) -> None:
        """Raise ActFailed if the task's writes would keep it from being parked for a long wait."""
        ...

    def next_ended(self) -> str | None:
        """Return the number of a finished asynchronous host call that the agent has not seen.

        Return None if there is none.
        """
        ...

    async def in_thread[ResultT](self, function: Callable[[], ResultT]) -> ResultT:
        """Run a blocking function in a thread. Stop waiting if the result is no longer needed."""
        ...


@dataclass(frozen=True, slots=True)
class HostCall:
    """Base class of all host functions.

    Attributes:
        name: The function's name in akshi.wit, prefixed with its interface.
        past_tense: Describes the call to the user, such as "asked a model".
        capability: The required capability, or None if the function only affects the task.
        has_own_grant: The agent need not hold `capability`, because `decide` checks another grant.
        effect: The kind of side effect.
        is_payment: Every call costs money.
        is_repeatable: Whether the call has no side effect other than its cost, and so can be
            retried if its result is lost.
        is_planned: `prepare` works out what the call would do before anyone is asked. After a
            crash, `perform` runs again unprepared, and must finish the action without repeating it.
            A LOCAL call is prepared again after an approval, and no checkpoint precedes `perform`.
        is_synchronous: `perform` never yields to the event loop, so its time can be measured.
        is_kept: The guest's text is stored or read by others, so it must not contain secrets.
        has_other_targets: The node chooses the target, and fails over if it is unavailable.
        is_reread_on_replay: Only the hash of a long result is stored. Replay reads the data again.
        json_bytes_max: The size limit per JSON argument; by default, what fits in an envelope.
        parameters: The parameter types, derived from the signature of `read`.
        example: Valid sample arguments. If set, native agents get the function as an MCP tool.
    """

    name: ClassVar[str]
    past_tense: ClassVar[str] = ""
    capability: ClassVar[Capability | None]
    effect: ClassVar[Effect]
    has_own_grant: ClassVar[bool] = False
    is_payment: ClassVar[bool] = False
    is_repeatable: ClassVar[bool] = False
    is_planned: ClassVar[bool] = False
    is_synchronous: ClassVar[bool] = False
    is_kept: ClassVar[bool] = False
    has_other_targets: ClassVar[bool] = False
    is_reread_on_replay: ClassVar[bool] = False
    json_bytes_max: ClassVar[int] = guest_json.PARTS_BYTES_MAX
    parameters: ClassVar[tuple[Parameter, ...]]
    example: ClassVar[tuple[object, ...] | None] = None

    def __init_subclass__(cls) -> None:
        arguments = inspect.signature(
            cls.read, annotation_format=Format.FORWARDREF
        ).parameters.values()
        cls.parameters = tuple(
            _PARAMETERS[argument.annotation]
            for argument in arguments
            if argument.kind is not argument.VAR_POSITIONAL
        )

    @classmethod
    def read(cls, *arguments: Any) -> Self:
        """Validate the guest's arguments and build the call.

        Raises:
            MalformedInput: The arguments are invalid. The guest receives the reason.
        """
        return cls(*arguments)

    def completed(self, context: CallContext) -> HostCall:  # noqa: ARG002 - the default
        """Return the call with whatever the node adds to the guest's arguments. Never raises."""
        return self

    @property
    def target(self) -> str:
        """Return the target of the call, for the audit log; empty if it has none."""
        return ""

    @property
    def is_irreversible(self) -> bool:
        """Whether the call may have external effects, and so must not be retried after a crash."""
        return self.effect is Effect.OUTSIDE and not self.is_repeatable

    @classmethod
    def listed_in(cls, first: Any) -> str:  # noqa: ARG003 - for functions with an allowlist
        """Return the allowlist entry that would permit a call, judging by its `first` argument.

        Return "" if that is unknown. The entry is suggested in the error message when an agent
        lacks the capability. The arguments of such a call are never parsed in full, so
        implementations may only inspect a short string. Raises `MalformedInput`.
        """
        return ""

    @property
    def pays(self) -> bool:
        """Return whether the arguments of this call may cause a payment."""
        return False

    @property
    def approved_body(self) -> bytes:
        """Return the request body, if any. Its hash is part of what the user approves."""
        return b""

    @property
    def images_bytes(self) -> int:
        """The total size of the call's base64-encoded images."""
        return 0

    @property
    def shown_arguments(self) -> tuple[str, ...] | None:
        """The summary to show in an approval request, or None to show the raw arguments."""
        return None

    @property
    def shown_question(self) -> str:
        """The question that the call answers, if an approval request must show one."""
        return ""

    @property
    def decoded_texts(self) -> tuple[str, ...]:
        """The texts that the arguments hold in an encoded form, to be checked if `is_kept`."""
        return ()

    @property
    def has_unseen_content(self) -> bool:
        """Whether the call sends content that an approval request cannot display."""
        return False

    @property
    def risk_fields(self) -> tuple[str, ...]:
        """The keys used to look up this call's risk tier in the `[risk]` table.

        A key identifies an argument, not its value, except for small fixed sets such as HTTP
        methods. Each guest-chosen name, such as a header or tool argument, gets its own key, so
        that unknown names count as high risk.
        """
        if self.capability is None:
            return ()
        return (f"{self.capability}.{self.name.partition('.')[2]}",)

    def decide(self, agent: AgentSpec, state: NodeState) -> Verdict:
        """Check the call against the agent's allowlist, and return its target or a refusal."""
        raise NotImplementedError  # no function is allowed by default

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        """Return what the call reads and where it sends data, if data flow is tracked."""
        raise NotImplementedError  # no function is harmless by default

    def scope(self, target: str) -> str:
        """Return the narrowest "always allow" rule that covers this call, such as one tool.

        `target` comes from `decide`. Owners store the result in runtime.toml, so its format must
        not change.
        """
        return f"{self.name.partition('.')[2]} {target}".rstrip()

    @classmethod
    def scope_of_shown(cls, arguments: Sequence[object], target: str) -> str:
        """Return the narrowest "always allow" rule that covers a call in an approval request.

        The call is rebuilt from its `arguments`. Raises `MalformedInput`.
        """
        return cls.read(*arguments).scope(target)

    @classmethod
    def compared_part(cls, argument: bytes | memoryview) -> bytes | memoryview:
        """Return the part of an encoded argument that replay compares with the stored call."""
        return argument

    def legacy_read(self) -> HostCall | None:
        """Return a call with an older release's result, if `as_released` cannot derive that."""
        return None

    def as_released(self, answer: str) -> str:
        """Return the result `answer` as an older release would have formatted it.

        This lets a replay match the result against a hash which that release stored.
        """
        return answer

    def asks(self, agent: AgentSpec, state: NodeState) -> bool | None:  # noqa: ARG002 - the default
        """Return whether the call needs approval, or None to let its risk level decide."""
        return None

    def is_waived_by_labels(self, agent: AgentSpec) -> bool:  # noqa: ARG002 - the default
        """Return whether an allow rule in [agents.labels] can exempt this call from approval.

        This is only consulted if `asks` has reported that the call needs approval.
        """
        return False

    def use(self, target: str, state: NodeState) -> Use:
        """Describe this call as a capability and a target, for permission checks.

        Every node that requested the task must have the matching permission.
        """
        assert self.capability is not None, "only calls with a capability need a permission"
        return Use(self.capability, target or state.target, is_payment=state.cost is not None)

    def preview(self, agent: str, ports: Ports) -> CallPreview:  # noqa: ARG002 - the default
        """Return details of the call that only the node knows, such as its cost and route."""
        return CallPreview()

    def problem(self, task: TaskRun, agent: AgentSpec, ports: Ports) -> Fault | None:  # noqa: ARG002 - the default
        """Return why the node would refuse this call from `task`, before a user is asked."""
        return None

    async def prepare(self, context: CallContext) -> None:
        """Fetch the metadata needed to check the call's data flow, such as an MCP tool's schema.

        This must not send any of the agent's data. Raises ActFailed.
        """

    async def perform(self, context: CallContext, target: str) -> str:
        """Perform the call on the `target` that `decide` allowed, and return the result.

        Raises:
            ActFailed: The action did not happen or, if the code is `unknown`, may have happened.
        """
        raise NotImplementedError

    def answered(self, context: CallContext, answer: str) -> None:
        """A hook that runs once the call has its result, `answer`, including during replay."""


def no_flow(self: HostCall, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG001 - interface
    """Return an empty data flow.

    Host functions use this as their `flow` method if they read no data, and only send data to the
    task's sender.
    """
    return NO_FLOW


@dataclass(frozen=True, slots=True)
class CallWithoutTarget(HostCall):
    """Base class of host functions that only need a capability, with no target allowlist."""

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        return Allow()


@dataclass(frozen=True, slots=True)
class Unreadable(HostCall):
    """A call with invalid arguments, which is refused after the capability check."""

    flow = no_flow

    why: str

    @property
    def is_irreversible(self) -> bool:
        return False

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        return Deny(FaultCode.INVALID, self.why)


@dataclass(frozen=True, slots=True)
class Declaration:
    """Describes one capability. Each capability module exports one as `DECLARATION`.

    Attributes:
        title: The human-readable name.
        purpose: A phrase that completes "the agent wants to".
        functions: The host functions that need the capability.
        risks: The default risk level of each field of a call, such as `url` or `body`, in the
            format of the `[risk]` section. Unlisted fields are high risk.
        covers: Returns what an agent may access, such as its endpoints or directories, for display.
        section: The configuration section that the capability needs, if any.
    """

    title: str
    purpose: str
    functions: tuple[type[HostCall], ...]
    risks: Mapping[str, object]
    covers: Callable[[AgentSpec], Sequence[str]]
    section: str | None = None


def require_port[PortT](port: PortT | None, why: str) -> PortT:
    """Return an optional `port`, or fail as `unavailable` with the reason `why` if it is None."""
    if port is None:
        raise ActFailed(FaultCode.UNAVAILABLE, why)
    return port


def require_max_length(name: str, text: str, limit: int) -> str:
    """Return `text`, or raise `MalformedInput` if it has more than `limit` characters."""
    if len(text) > limit:
        raise MalformedInput(f"{name} exceeds {limit} characters")
    return text


def require_between_one_and(name: str, number: int, limit: int) -> int:
    """Return `number`, or raise `MalformedInput` if it is not between 1 and `limit`."""
    if not 1 <= number <= limit:
        raise MalformedInput(f"expected {name} from 1 to {limit}")
    return number


def entry_text(text: str) -> str:
    """Return `text`, or raise `MalformedInput` if it exceeds TEXT_BYTES_MAX bytes in UTF-8."""
    if len(text) > TEXT_BYTES_MAX or len(text.encode()) > TEXT_BYTES_MAX:
        raise MalformedInput(f"text exceeds {TEXT_BYTES_MAX} bytes")
    return text

"""The sandbox's exceptions, and the faults that guests receive.

A fault is an error result of a host call: the guest can handle it and continue. The fault codes
match `enum code` in sandbox/wit/akshi.wit in name and order.

Choose an exception class by how it must be handled, not by where it is raised:

    PortRefused, subclasses  an action was refused or failed    -> report to the guest, continue
    AgentFault, subclasses   the guest or its worker failed     -> end the attempt
    AuditUnavailable         the audit record was not stored    -> do not perform the action
    MalformedInput           data or an argument is invalid     -> report to its source
    MalformedApproval,
    ApprovalRefused          an approval is invalid or closed   -> do not count it
    UnknownAgent, AgentBusy,
    AgentUnavailable         the agent cannot accept the task   -> the task fails or waits
    InvalidAgent,
    ModuleRefused            the agent's file must not run      -> report to the owner
    ZygoteLost               the workers' parent process exited -> retry
    JailMissing,
    ProgramNotStarted        this machine cannot run the agent  -> report to the owner

Internal bugs raise `AssertionError`. During a host call or task, that only fails the call or task,
because an agent must not be able to crash the node. Elsewhere it is not caught.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from traceback import walk_tb
from typing import Final

from identity.errors import AkshiError

NO_RUNNER_IN_MICROVM: Final = (
    '[sandbox] has minimum = "microvm", and the Python SDK cannot run in one: use tier 1, or '
    "tier 3 with a command"
)
MEMORY_REMEDY: Final = "close other programs, or add memory or swap"
LACK_OF_MEMORY: Final = f"the machine is out of memory; {MEMORY_REMEDY}"
# The built-in documents agent recognizes these two reasons, and has a copy of each.
DATABASE_BUSY: Final = "another task of this agent is writing"
PERMISSION_DENIED: Final = "may not be read by this node"
INVALID_INPUT: Final = "invalid-input"  # the code of a task that failed by its sender's mistake
BAD_INPUT_PREFIX: Final = f"akshi:{INVALID_INPUT}: "  # starts a guest's error for such a task
REJECTED_CODE: Final = "rejected"  # the code of a task to which the agent or a person said no
REJECTED_PREFIX: Final = f"akshi:{REJECTED_CODE}: "
_CODE_PREFIXES: Final = {
    INVALID_INPUT: BAD_INPUT_PREFIX,
    REJECTED_CODE: REJECTED_PREFIX,
    "unknown": "akshi:unknown: ",  # the task may or may not have had its effect
}


class SandboxError(AkshiError):
    """Base class of sandbox errors. Raised directly if no caller needs special handling."""


# --- faults ---------------------------------------------------------------------------------------


class FaultCode(StrEnum):
    """The machine-readable error code of a failed host call."""

    CAPABILITY_DENIED = "capability-denied"
    APPROVAL_DENIED = "approval-denied"
    APPROVAL_TIMEOUT = "approval-timeout"
    NOT_ALLOWED = "not-allowed"
    BUDGET_EXCEEDED = "budget-exceeded"
    RATE_LIMITED = "rate-limited"
    INVALID = "invalid"
    UNAVAILABLE = "unavailable"
    UNKNOWN = "unknown"
    CANCELLED = "cancelled"


# The HTTP status for each fault code. Common clients automatically retry 429 and 5xx, so those are
# only used if nothing happened. An action that may have happened must not be retried.
STATUS_OF: Final[Mapping[str, int]] = {
    FaultCode.CAPABILITY_DENIED: 403,
    FaultCode.APPROVAL_DENIED: 403,
    FaultCode.APPROVAL_TIMEOUT: 403,
    FaultCode.NOT_ALLOWED: 403,
    FaultCode.BUDGET_EXCEEDED: 402,
    FaultCode.RATE_LIMITED: 429,
    FaultCode.INVALID: 400,
    FaultCode.UNAVAILABLE: 503,
    FaultCode.UNKNOWN: 424,
    FaultCode.CANCELLED: 403,
}


@dataclass(frozen=True, slots=True)
class ProviderRefusal:
    """Details of a model provider's error response. They never contain any part of an API key."""

    status: int
    code: str = ""  # a known OpenAI-style code, such as `context_length_exceeded`
    param: str = ""  # the rejected parameter, if recognized
    retry_after_s: float | None = None
    words: str = field(default="", compare=False)  # the sanitized message if a prompt was too long


@dataclass(frozen=True, slots=True)
class MissingRight:
    """The permission that an agent is missing for a call.

    Attributes:
        target: The call's target as an allowlist entry, or empty if unknown.
        section: The [agents] subsection that lacks the target. Empty if the capability is missing.
        key: The list in that subsection.
    """

    agent: str
    capability: str
    target: str = ""
    section: str = ""
    key: str = "allowed"

    def __str__(self) -> str:
        # This wording is stored, and parsed by other nodes and releases. Do not change it.
        if self.section:
            setting = f"[agents.{self.section}] {self.key}"
            return f"{self.target} is not in {setting} of agent {self.agent}"
        wanted = self.target and f" (for {self.target})"
        return f"agent {self.agent} has no capability {self.capability}{wanted}"


@dataclass(frozen=True, slots=True)
class Fault:
    """The error result of a refused or failed host call.

    `provider` has the details of a model provider's error, for HTTP clients. `missing` names the
    permission that the agent lacks, for the owner. Neither is stored or sent to a worker.
    """

    code: FaultCode
    why: str
    provider: ProviderRefusal | None = field(default=None, compare=False)
    missing: MissingRight | None = field(default=None, compare=False)

    def __str__(self) -> str:
        return f"{self.code}: {self.why}"


# --- invalid input --------------------------------------------------------------------------------


class MalformedInput(SandboxError, ValueError):
    """Data from a guest, a server, a peer or the owner is invalid.

    Raised by parsers and constructors. The gate converts it to the fault `invalid`, and the
    configuration loader reports it with a line number.

    Attributes:
        why: The reason, without the data.
        text: The data, if the message includes it.
        key: The name of the invalid field, if any.
    """

    def __init__(self, why: str, *, what: str = "", text: str | None = None, key: str = "") -> None:
        shown = what if text is None else f"{what} {without_password(text)[:200]!r}"
        super().__init__(": ".join(part for part in (shown, key, why) if part))
        self.why = why
        self.text = text or ""
        self.key = key


_USER: Final = re.compile(r"//[^/?#@\s]{1,512}@")


def without_password(text: str) -> str:
    """Return `text` with user and password removed from each URL.

    >>> without_password("https://me:hunter2@host/")
    'https://…@host/'
    """
    return _USER.sub("//…@", text)


# --- approvals ------------------------------------------------------------------------------------


class MalformedApproval(SandboxError, ValueError):
    """An approval rule, request or vote is invalid.

    A stored approval that cannot be decoded allows nothing: deny the call, and omit the row from
    listings.
    """

    def __init__(self, why: str) -> None:
        super().__init__(f"approval: {why}")
        self.why = why


class ApprovalRefused(SandboxError):
    """A vote on an approval request was rejected, or a granted approval could not be used.

    Raised by the methods of `Approval`, which remains unchanged. Tell the operator who voted, or
    deny the call.
    """


class ApprovalClosed(ApprovalRefused):
    """The approval request was already decided, expired or withdrawn, as given by `state`."""

    hint = "akshi-node approvals list"

    def __init__(self, id: str, *, state: str) -> None:
        super().__init__(f"approval {id} is {state}")
        self.id = id
        self.state = state


# --- a host call fails ----------------------------------------------------------------------------


class PortRefused(SandboxError):
    """A node service refused an action. The guest receives the code and the reason.

    Raise this in a port or a capability. The gate returns it as the call's result, and the task
    continues. Every code except `unknown` guarantees that nothing happened; see
    `refusals_as_unknown`.
    """

    def __init__(self, code: FaultCode, why: str) -> None:
        super().__init__(f"{code}: {why}")
        self.code = code
        self.why = why

    @property
    def fault(self) -> Fault:
        return Fault(self.code, self.why)


class ActFailed(PortRefused):
    """An action that this node performed for an agent failed.

    The agent receives it like any other `PortRefused`. The subclass lets a service catch its own
    failures while refusals from other services propagate.
    """


class ModelRefused(ActFailed):
    """A model provider rejected a prompt without processing it."""

    def __init__(self, code: FaultCode, why: str, provider: ProviderRefusal) -> None:
        super().__init__(code, why)
        self.provider = provider

    @property
    def fault(self) -> Fault:
        return Fault(self.code, self.why, self.provider)


@contextmanager
def refusals_as_unknown() -> Iterator[None]:
    """Give any `PortRefused` raised in the `with` block the error code `unknown`.

    Wrap code that runs after a side effect, because all other codes promise that nothing happened.
    """
    try:
        yield
    except PortRefused as refused:
        raise ActFailed(FaultCode.UNKNOWN, refused.why) from refused


class RequestFailed(ActFailed):
    """An HTTP request got no response, or an unusable one.

    Only retry the request if it is certain that it never left this node.
    """

    def __init__(self, why: str, *, code: FaultCode = FaultCode.UNAVAILABLE) -> None:
        super().__init__(code, why)


class ChangesLost(ActFailed):
    """A task's uncommitted database changes were lost.

    Raised by a statement or the commit. The task must fail, even if the guest continues.
    """

    def __init__(self, reason: str, *, code: FaultCode = FaultCode.UNAVAILABLE) -> None:
        super().__init__(code, f"the task's database changes were lost: {reason}")
        self.reason = reason


class DatabaseClosed(ActFailed):
    """An agent's database cannot be opened: it is corrupt or too new, or the disk is full.

    The statement did not run. The guest receives the fault `unavailable`.
    """

    def __init__(self, why: str) -> None:
        super().__init__(FaultCode.UNAVAILABLE, why)


class AuditUnavailable(SandboxError):
    """An audit record could not be stored, so the action that it describes must not proceed."""

    hint = "akshi-node doctor"

    def __init__(self, *, why: str) -> None:
        super().__init__(f"audit log cannot be written: {why}")
        self.why = why


# --- an attempt ends ------------------------------------------------------------------------------


class AgentFault(SandboxError):
    """Base class for misbehavior by an agent's code or its worker process, which ends the attempt.

    The agent never sees this error; `WorkerSession` catches the subclasses. The base class itself
    is only raised while replaying a finished task, if the agent deviates from the recording.
    """


class Nondeterministic(AgentFault):
    """During replay, a host call or its result differed from the recorded one.

    Raised by the gate. The stored results no longer apply, so the worker is killed and the task
    fails.
    """

    def __init__(self, number: int, *, why: str) -> None:
        super().__init__(f"host call {number}: {why}")
        self.number = number
        self.why = why


class ProtocolBroken(AgentFault):
    """Another process sent invalid bytes, or a message that is not allowed now.

    Raised on the channels to workers, database processes and native programs. Nothing that follows
    on the channel can be trusted: kill a worker, and fail its task.

    Attributes:
        what: "frame" for bytes that are not a frame, else the sender of the message.
    """

    def __init__(self, what: str, *, why: str) -> None:
        super().__init__(f"{what}: {why}")
        self.what = what
        self.why = why


class WorkerLost(AgentFault):
    """The worker process exited or closed its channel during an attempt.

    The process is then killed if necessary. Its exit status determines whether the task may be
    retried.
    """

    def __init__(self, *, why: str) -> None:
        super().__init__(f"worker lost: {why}")
        self.why = why


# --- an agent cannot accept a task, or cannot run -------------------------------------------------


class AgentUnavailable(SandboxError):
    """The agent cannot accept tasks: it is stopped, has failed, or this host has no jail.

    Raised when a worker is requested. Show `why`, and do not retry until the agent is running.
    """

    hint = "akshi-node status"

    def __init__(self, agent: str, *, why: str) -> None:
        super().__init__(f"agent {agent!r} is not running: {why}")
        self.agent = agent
        self.why = why


class UnknownAgent(SandboxError):
    """No agent with this name is configured on this node. The API responds with 404."""

    hint = "akshi-node agents list"

    def __init__(self, agent: str) -> None:
        super().__init__(f"no agent {agent!r} on this node")
        self.agent = agent
        if "/" in agent:
            self.hint = "for a peer's agents and their schemas: akshi-node agents list PEER --json"


class AgentBusy(SandboxError):
    """The agent's task queue is full. The task was not queued, so the caller may retry later."""

    def __init__(self, agent: str, *, queue: int) -> None:
        super().__init__(
            f"agent {agent!r} is busy: {queue} tasks are queued; raise queue in [agents.limits]"
        )
        self.agent = agent
        self.queue = queue


class ZygoteLost(SandboxError):
    """The zygote (the process that forks workers) exited, along with its workers.

    It restarts automatically, so the caller should retry.
    """

    def __init__(self, *, why: str) -> None:
        super().__init__(f"zygote lost: {why}")
        self.why = why


class InvalidAgent(SandboxError):
    """The agent's file cannot be run, and its author must change it.

    Raised when the file is read, compiled or started. Do not try the same file again; show the
    owner the reason.
    """

    hint = "akshi-node agents list"

    def __init__(self, path: str, *, why: str) -> None:
        # A file name that is not UTF-8 contains surrogates, which an API response cannot encode.
        super().__init__(f"{path}: {why}".encode(errors="backslashreplace").decode())
        self.path = path
        self.why = why


class ModuleRefused(SandboxError):
    """An agent's file does not match the approved component.

    Raised before the file is run or reloaded. A running agent keeps its old code. Report it to the
    owner, who can approve the new file.
    """

    def __init__(self, agent: str, *, why: str, hint: str | None = None) -> None:
        super().__init__(f"agent {agent}: {why}")
        self.agent = agent
        self.why = why
        self.hint = hint


class JailMissing(SandboxError):
    """This host cannot provide the isolation that `[sandbox] minimum` requires.

    Raised before a guest runs. Never fall back to less isolation; tell the owner.
    """

    hint = 'set minimum = "process" under [sandbox] to run agents without the jail'

    def __init__(self, *, why: str) -> None:
        super().__init__(f"jail missing: {why}")
        self.why = why


class ProgramNotStarted(SandboxError):
    """A native program could not be started in its jail. None of its code ran.

    Report this as a failure of the agent or MCP server that the program belongs to.
    """

    hint = "akshi-node doctor"

    def __init__(self, program: str, *, why: str) -> None:
        super().__init__(f"{program[:200]} was not started: {why}")
        self.program = program
        self.why = why


def first_of(failure: Exception) -> Exception:
    """Unwrap nested exception groups, and return the first leaf exception."""
    while isinstance(failure, ExceptionGroup):
        failure = failure.exceptions[0]
    return failure


def place_of(failure: Exception) -> str:
    """Return the `file:line` where `failure`, or its first leaf exception, was raised."""
    place = ""
    for frame, line in walk_tb(first_of(failure).__traceback__):
        place = f"{frame.f_code.co_filename}:{line}"
    return place


_DENIAL_WITH_NOTE: Final = re.compile(r"(approval[-_]denied): .*", re.DOTALL)


def read_guest_error(text: str) -> tuple[str, str]:
    """Return the task's failure code, and the message, for an error that an agent returned.

    The message goes to the task's sender. Most SDKs quote an unhandled fault in it, and a denial's
    fault has the approver's note to the agent. Each language escapes that note differently, so the
    message ends where the note would begin.

    >>> read_guest_error("fetch: approval-denied: approval_denied: pays late")
    ('guest-error', 'fetch: approval-denied')
    """
    text = _DENIAL_WITH_NOTE.sub(r"\1", text)
    for code, prefix in _CODE_PREFIXES.items():
        if text.startswith(prefix):
            return code, text.removeprefix(prefix)
    return "guest-error", text

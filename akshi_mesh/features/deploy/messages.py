"""Encode and decode deployment messages. Spec: docs/spec/deploy.md."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, ClassVar, Final

from akshi_mesh.process.uploads import UPLOAD_BYTES_MAX
from identity.blobs import PIECE_BYTES
from identity.cbor import OPTIONAL, Between, Length, Record
from identity.errors import Malformed
from identity.trust import Capability
from sandbox.agent_spec import VERSION_PATTERN
from sandbox.formats.plain_text import replace_unprintable
from sandbox.rules.budget import Money
from sandbox.rules.names import NAME_PATTERN

DEPLOY: Final = 0x3C  # message type
FORMAT: Final = "deployment"
SERIAL_MAX: Final = 2**62  # leaves headroom below the 64-bit limit
WHY_CHARS_MAX: Final = 400
ERRORS_MAX: Final = 12
ERROR_CHARS_MAX: Final = 1_000
Serial = Annotated[int, Between(1, SERIAL_MAX)]


class OrderKind(StrEnum):
    """The action in a deployment request. `withdraw` only cancels the previous request."""

    INSTALL = "install"
    REMOVE = "remove"
    WITHDRAW = "withdraw"


class OrderState(StrEnum):
    """The progress of a deployment request on the node that received it."""

    BUSY = "busy"  # no capacity right now; the sender retries
    FETCHING = "fetching"
    WAITING = "waiting"  # for approval
    INSTALLING = "installing"
    RUNNING = "running"
    STOPPED = "stopped"  # installed, but not currently running
    REMOVED = "removed"
    WITHDRAWN = "withdrawn"
    FAILED = "failed"  # the new version did not start; the node kept the old one
    REFUSED = "refused"

    @property
    def is_final(self) -> bool:
        return self not in (self.BUSY, self.FETCHING, self.WAITING, self.INSTALLING)


@dataclass(frozen=True, slots=True)
class DeployOrder(Record):
    """A request to install or remove an agent on the receiving node.

    It supersedes the sender's requests for the same agent that have a lower `serial`. `digest` is
    the SHA-256 of the package file.
    """

    BYTES_MAX: ClassVar = 256
    FORMAT: ClassVar = FORMAT

    agent: Annotated[str, 1]
    serial: Annotated[Serial, 2]
    kind: Annotated[OrderKind, 3]
    digest: Annotated[bytes, 4, Length(32), OPTIONAL] = b""
    size: Annotated[int, 5, Between(1, UPLOAD_BYTES_MAX), OPTIONAL] = 0

    def check(self) -> None:
        _check_name(self.agent)
        if not (self.kind is OrderKind.INSTALL) == bool(self.digest) == bool(self.size):
            raise Malformed(
                FORMAT, "a deploy command must specify a package if, and only if, it installs one"
            )


@dataclass(frozen=True, slots=True)
class DeployReport(Record):
    """A node's status report to the peer that asked it to install or remove an agent.

    Attributes:
        why: the reason for the state. For a running agent, any problem, such as ``no-model``.
        version: the installed version of the peer's agent, or empty.
        latest: the serial number of a newer request, if that is why this one was refused.
        is_closed: True if the peer may not send tasks to the agent.
        caps: the agent's capabilities that the peer's tasks may not use yet.
        spend: the agent's daily budget, if the peer's tasks may not spend money yet.
    """

    BYTES_MAX: ClassVar = 4_096
    FORMAT: ClassVar = FORMAT

    agent: Annotated[str, 1]
    serial: Annotated[Serial, 2]
    state: Annotated[OrderState, 3]
    why: Annotated[str, 4, Length(0, WHY_CHARS_MAX), OPTIONAL] = ""
    version: Annotated[str, 5, OPTIONAL] = ""
    latest: Annotated[int, 6, Between(1, SERIAL_MAX), OPTIONAL] = 0
    is_closed: Annotated[bool, 7, OPTIONAL] = False
    caps: Annotated[frozenset[Capability], 8, OPTIONAL] = frozenset()
    spend: Annotated[Money | None, 9] = None

    def check(self) -> None:
        _check_name(self.agent)
        if not self.why.isprintable() or not VERSION_PATTERN.fullmatch(self.version or "0"):
            raise Malformed(FORMAT, "invalid reason or version in the deployment status report")


@dataclass(frozen=True, slots=True)
class PackagePiece(Record):
    """A request for a package's chunks from `offset` onward, or one chunk if `data` is set."""

    BYTES_MAX: ClassVar = PIECE_BYTES + 256
    FORMAT: ClassVar = FORMAT

    agent: Annotated[str, 1, Length(1, 64)]
    digest: Annotated[bytes, 2, Length(32)]
    offset: Annotated[int, 3, Between(0, UPLOAD_BYTES_MAX)]
    data: Annotated[bytes | None, 4] = None


@dataclass(frozen=True, slots=True)
class AgentError(Record):
    """A problem with a deployed agent: a failed task, a logged error or a missing dependency.

    `task` is the ID of the affected task, or empty if the problem is not tied to a task.
    """

    at_ms: Annotated[int, Between(0, 1 << 45)]
    task: Annotated[bytes, Length(0, 32)]
    kind: Annotated[str, Length(1, 20)]
    text: Annotated[str, Length(0, ERROR_CHARS_MAX)]

    def check(self) -> None:
        if not NAME_PATTERN.fullmatch(self.kind):
            raise Malformed(FORMAT, "invalid error kind in the report of an agent's errors")


@dataclass(frozen=True, slots=True)
class AgentErrors(Record):
    """A request for an agent's errors, or the response if `errors` or `is_refused` is set."""

    BYTES_MAX: ClassVar = PIECE_BYTES + 256
    FORMAT: ClassVar = FORMAT

    agent: Annotated[str, 1]
    number: Annotated[Serial, 2]
    errors: Annotated[tuple[AgentError, ...] | None, 3, Length(0, ERRORS_MAX)] = None
    is_refused: Annotated[bool, 4, OPTIONAL] = False

    def check(self) -> None:
        _check_name(self.agent)


DeployMessage = DeployOrder | DeployReport | PackagePiece | AgentErrors
_KINDS: Final[dict[bytes, type[DeployMessage]]] = {
    b"\x01": DeployOrder,
    b"\x02": DeployReport,
    b"\x03": PackagePiece,
    b"\x04": AgentErrors,
}
_FIRST_BYTES: Final = {kind: first for first, kind in _KINDS.items()}


def pack(message: DeployMessage) -> bytes:
    return _FIRST_BYTES[type(message)] + message.encode()


def unpack(body: bytes) -> DeployMessage:
    """Decode a deployment message. Only ever raises Malformed."""
    if body[:1] not in _KINDS:
        raise Malformed(FORMAT, "unknown message kind")
    return _KINDS[body[:1]].decode(body[1:])


def one_line(text: str) -> str:
    """Reduce `text` to one printable line that fits in `DeployReport.why`."""
    return replace_unprintable(" ".join(text.split()), "")[:WHY_CHARS_MAX]


def _check_name(agent: str) -> None:
    if not NAME_PATTERN.fullmatch(agent):
        raise Malformed(FORMAT, "invalid agent name")

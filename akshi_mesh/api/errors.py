"""Errors that a running node returns to its clients.

Raise one in an operation. The server sends its status, message and hint, and the client raises the
same class again. Each class has one HTTP status and one exit code:

    BadRequest     400  exit 2   an argument of the caller is invalid
    NotFound       404  exit 2   no such task, agent, journal or peer
    Denied         403  exit 3   policy forbids the call; the hint is the command that allows it
    BadToken       401  exit 3   the caller did not send the token of this home
    PeerSilent     504  exit 4   the peer did not answer in time
    Unavailable    503  exit 4   the node is starting, stopping or not running
    Damaged        409  exit 5   a file of the node is damaged, or the work has failed
"""

from typing import ClassVar, Final

from akshi_mesh.errors import CommandFailed, OperatorError, Refused, Unreachable, UsageError

# The cause and the remedy if a node has run since before an upgrade.
OLDER_NODE: Final = "the node runs an older release"
RESTART: Final = "akshi-node restart"


class ControlError(OperatorError):
    """Base of all errors that operations raise on purpose."""

    http_status: ClassVar[int] = 400


class BadRequest(ControlError, UsageError):
    """An argument of the caller is invalid."""


class NotFound(ControlError, UsageError):
    """No such task, agent, journal or peer."""

    http_status = 404


class Denied(ControlError, Refused):
    """Policy forbids the call; `hint` is the command that allows it."""

    http_status = 403


class DeniedForNow(Denied):
    """A queue is full, or the disk fails; the same call may succeed later.

    The A2A gateway catches it to tell its client so. Other clients get a plain `Denied`.
    """


class BadToken(ControlError, Refused):
    """The caller did not send the token of this home."""

    http_status = 401


class PeerSilent(ControlError, Unreachable):
    """The peer did not answer in time."""

    http_status = 504


class Unavailable(ControlError, Unreachable):
    """The node is starting, stopping or not running."""

    http_status = 503


class Damaged(ControlError, CommandFailed):
    """A file of the node is damaged, or the work has failed, such as the trial of a server."""

    http_status = 409


ALL: tuple[type[ControlError], ...] = (
    BadRequest,
    NotFound,
    Denied,
    BadToken,
    PeerSilent,
    Unavailable,
    Damaged,
)
BY_STATUS: dict[int, type[ControlError]] = {kind.http_status: kind for kind in ALL}


NotKnown = NotFound  # Programs written for 0.4 and earlier catch it by this name.

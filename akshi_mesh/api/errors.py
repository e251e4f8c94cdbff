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

from collections.abc import Sequence
from typing import ClassVar, Final

from akshi_mesh.errors import CommandFailed, OperatorError, Refused, Unreachable, UsageError

# The message and hint for a node that has not been restarted since an upgrade.
OLDER_NODE: Final = "the node runs an older release"
RESTART: Final = "akshi-node restart"


class ControlError(OperatorError):
    """Base class for expected errors raised by operations."""

    http_status: ClassVar[int] = 400


class BadRequest(ControlError, UsageError):
    """The caller passed an invalid argument."""


class WouldInherit(BadRequest):
    """A new agent would get the data of an earlier agent with its name, which needs confirmation.

    The dashboard offers a checkbox for this. Other clients see a plain `BadRequest`.
    """


class LabelsUndecided(BadRequest):
    """A grant would turn labels on for an agent with stored data, so the owner has to choose.

    The dashboard offers that choice. Other clients see a plain `BadRequest`.
    """


class PositionLost(BadRequest):
    """The journal's feed does not have this position, for example after a restore.

    Follow the journal from its start, and skip the entries whose `id` you know.
    """


class RecordConflict(BadRequest):
    """The state of a record forbids the call, which wrote nothing.

    Attributes:
        reason: `stale`, `conflict`, `unknown-version`, `deleted`, `erased`, `frozen` or
            `oversized`.
        fields: The fields that are stale or in conflict.
        record_id: The ID of the record.
    """

    def __init__(
        self,
        message: str,
        *,
        hint: str = "",
        reason: str = "",
        fields: Sequence[str] = (),
        record_id: str = "",
    ) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.fields = tuple(fields)
        self.record_id = record_id


class NotFound(ControlError, UsageError):
    """No such task, agent, journal or peer."""

    http_status = 404


class Denied(ControlError, Refused):
    """Policy forbids the call; `hint` is the command that allows it."""

    http_status = 403


class DeniedForNow(Denied):
    """A queue is full or a disk write failed, so a retry may succeed.

    The A2A gateway reports this as a temporary error. Other clients see a plain `Denied`.
    """


class BadToken(ControlError, Refused):
    """The API token is missing or incorrect."""

    http_status = 401


class PeerSilent(ControlError, Unreachable):
    """The peer did not respond in time."""

    http_status = 504


class Unavailable(ControlError, Unreachable):
    """The node is starting, stopping or not running."""

    http_status = 503


class FileNotAvailable(Unavailable):
    """This node has the entry, but not yet its file."""

    code: Final = "file-not-available"


class Damaged(ControlError, CommandFailed):
    """A file is corrupt, or the requested work failed, such as a server's test run."""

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
POSITION_LOST: Final = "position-lost"  # the `code` in the response for a `PositionLost`
RECORD_CONFLICT: Final = "record-conflict"
CONFLICT_KEYS: Final = ("reason", "fields", "record_id")  # in the response for a `RecordConflict`

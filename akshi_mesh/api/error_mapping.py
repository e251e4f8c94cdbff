"""Map errors from the lower-level packages to exit codes and HTTP statuses."""

from akshi_mesh.api.errors import (
    BadRequest,
    ControlError,
    Damaged,
    Denied,
    DeniedForNow,
    NotFound,
    PositionLost,
    RecordConflict,
    Unavailable,
)
from akshi_mesh.errors import CommandFailed, OperatorError, Refused, Unreachable
from identity.errors import AkshiError, TrustRefused
from sandbox.errors import (
    AgentBusy,
    AgentUnavailable,
    ApprovalRefused,
    JailMissing,
    ModuleRefused,
    UnknownAgent,
)
from sync.errors import (
    DatabaseDamaged,
    OutboxFull,
    RecordRefused,
    StoreError,
    SubmitRefused,
    UnknownPosition,
    UnknownTask,
)


def as_control_error(error: AkshiError | OperatorError) -> ControlError:
    """Convert `error` to the `ControlError` that determines its exit code and HTTP status."""
    kind: type[ControlError]
    match error:
        case ControlError():
            return error
        case RecordRefused(reason=reason, fields=fields, record_id=record_id):
            return RecordConflict(
                str(error), hint=error.hint or "", reason=reason, fields=fields, record_id=record_id
            )
        case CommandFailed():
            kind = Damaged
        case Unreachable():
            kind = Unavailable
        case OutboxFull() | StoreError():
            kind = Damaged if isinstance(error, DatabaseDamaged) else DeniedForNow
        case Refused() | TrustRefused() | AgentBusy() | SubmitRefused():
            kind = Denied
        case UnknownAgent() | UnknownTask():
            kind = NotFound
        case ApprovalRefused() | AgentUnavailable() | JailMissing() | ModuleRefused():
            kind = Denied
        case UnknownPosition(is_malformed=False):
            kind = PositionLost
        case _:
            kind = BadRequest
    return kind(str(error), hint=error.hint or "")

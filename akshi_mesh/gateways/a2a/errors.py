"""A2A 1.0 errors and their JSON-RPC and HTTP+JSON encodings."""

from dataclasses import dataclass
from typing import Any, Final

from sandbox.formats.a2a.protocol import rpc_error

DOMAIN: Final = "a2a-protocol.org"
INFO: Final = "type.googleapis.com/google.rpc.ErrorInfo"
BAD_REQUEST: Final = "type.googleapis.com/google.rpc.BadRequest"


@dataclass(frozen=True, slots=True)
class ErrorKind:
    """An error type from section 5.4 of the A2A specification."""

    code: int  # for JSON-RPC
    http_status: int  # for HTTP+JSON
    status: str  # the gRPC status name
    reason: str  # a machine-readable identifier


TASK_NOT_FOUND: Final = ErrorKind(-32001, 404, "NOT_FOUND", "TASK_NOT_FOUND")
TASK_NOT_CANCELABLE: Final = ErrorKind(-32002, 400, "FAILED_PRECONDITION", "TASK_NOT_CANCELABLE")
UNSUPPORTED: Final = ErrorKind(-32004, 400, "FAILED_PRECONDITION", "UNSUPPORTED_OPERATION")
# This applies to the content type of the request body. Message parts may have any type.
CONTENT_TYPE: Final = ErrorKind(-32005, 415, "INVALID_ARGUMENT", "CONTENT_TYPE_NOT_SUPPORTED")
VERSION: Final = ErrorKind(-32009, 400, "FAILED_PRECONDITION", "VERSION_NOT_SUPPORTED")
INVALID_REQUEST: Final = ErrorKind(-32600, 400, "INVALID_ARGUMENT", "INVALID_REQUEST")
NO_METHOD: Final = ErrorKind(-32601, 404, "NOT_FOUND", "METHOD_NOT_FOUND")
INVALID_PARAMS: Final = ErrorKind(-32602, 400, "INVALID_ARGUMENT", "INVALID_PARAMS")
UNAVAILABLE: Final = ErrorKind(-32603, 503, "UNAVAILABLE", "INTERNAL_ERROR")
NOT_JSON: Final = ErrorKind(-32700, 400, "INVALID_ARGUMENT", "INVALID_REQUEST")


class A2AError(Exception):
    """An error to return to an A2A client. `field` identifies the invalid parameter, if any."""

    def __init__(self, kind: ErrorKind, why: str, *, field: str = "") -> None:
        super().__init__(f"{field}: {why}" if field else why)
        self.kind = kind
        self._violation = {"field": field, "description": why} if field else None

    def rpc(self, request_id: object) -> dict[str, Any]:
        """Return this error as a JSON-RPC response."""
        error = {"code": self.kind.code, "message": str(self), "data": self._details()}
        return rpc_error(request_id, error)

    def rest(self) -> dict[str, Any]:
        """Return this error as an HTTP+JSON response body."""
        kind = self.kind
        error = {"code": kind.http_status, "status": kind.status, "message": str(self)}
        return {"error": {**error, "details": self._details()}}

    def _details(self) -> list[dict[str, Any]]:
        info = {"@type": INFO, "reason": self.kind.reason, "domain": DOMAIN, "metadata": {}}
        if self._violation is None:
            return [info]
        return [info, {"@type": BAD_REQUEST, "fieldViolations": [self._violation]}]

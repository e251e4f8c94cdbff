"""The responses in JSON that the node itself gives to a native agent."""

from typing import Final

from sandbox.errors import STATUS_OF, Fault
from sandbox.formats import guest_json
from sandbox.runtimes.native.loopback.server import (
    WebResponse,
)

JSON_HEADERS: Final = (("content-type", "application/json"),)


def refusal(fault: Fault) -> WebResponse:
    """Return an error response for `fault`, in the format that LLM client libraries display."""
    error = {"message": f"akshi: {fault.why}", "type": "akshi", "code": fault.code.value}
    return json_response({"error": error}, STATUS_OF[fault.code])


def json_response(body: object, status: int = 200) -> WebResponse:
    return WebResponse(status, JSON_HEADERS, guest_json.write(body).encode())

"""Notice that a native agent's MCP client has stopped waiting for a tool call.

When such a client times out, it sends `notifications/cancelled` on another connection, and may
leave the call's own connection open. We treat that notification like a close of the connection, so
a call that waits for approval is withdrawn, and its retry does not place an order twice.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import trio

from sandbox.errors import MalformedInput
from sandbox.models.protocol import body_of
from sandbox.pacing.race import result_unless
from sandbox.runtimes.native.loopback.server import BODY_BYTES_MAX, Respond, WebRequest, WebResponse
from sandbox.runtimes.native.loopback.tasks import name_in

_CALL: Final = "tools/call"
_CANCELLED: Final = "notifications/cancelled"


class _CallName(NamedTuple):
    task: str
    url: str
    request_id: str | int


class ToolCancellations:
    """Passes one process's requests on to `respond`, and tracks the MCP tool calls among them."""

    def __init__(self, respond: Respond) -> None:
        self._respond = respond
        self._open: dict[trio.Event, _CallName] = {}

    async def respond(self, request: WebRequest) -> WebResponse:
        """Answer `request`. A tool call's `wait_closed` also returns if its client cancels it."""
        method, name = _read(request)
        if method == _CANCELLED:
            # Each client numbers its own calls. If two have this ID, we cannot tell which is meant.
            found = [event for event, other in self._open.items() if other == name]
            if len(found) == 1:
                found[0].set()
        if method != _CALL or name is None or request.wait_closed is None:
            return await self._respond(request)
        cancelled = trio.Event()

        async def while_open[GivenT, ResultT](
            work: Callable[[GivenT], Awaitable[ResultT]], given: GivenT
        ) -> ResultT:
            self._open[cancelled] = name
            try:
                return await work(given)
            finally:
                del self._open[cancelled]

        either = partial(result_unless, request.wait_closed, cancelled.wait)
        response = await while_open(self._respond, replace(request, wait_closed=either))
        if response.events is None:
            return response
        # A response with progress notifications makes its call only while it is being written.
        return replace(response, events=partial(while_open, response.events))


def _read(request: WebRequest) -> tuple[str, _CallName | None]:
    """Return the method of a tool call or a cancellation, and the call that it refers to."""
    body = request.body
    if len(body) <= BODY_BYTES_MAX and (_CALL.encode() in body or _CANCELLED.encode() in body):
        with suppress(MalformedInput):
            named = partial(_CallName, name_in(request)[0], request.url)
            match body_of(body):
                case {"method": "tools/call", "id": str() | int() as request_id}:
                    return _CALL, named(request_id)
                case {
                    "method": "notifications/cancelled",
                    "params": {"requestId": str() | int() as request_id},
                }:
                    return _CANCELLED, named(request_id)
    return "", None

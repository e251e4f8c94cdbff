"""Stream the raw bodies of `raw.py` over HTTP, in constant memory."""

from contextlib import aclosing, suppress
from typing import Final, Self

import trio
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.raw import CHUNK_BYTES, OCTETS, STALL_S, RawBody, RawResult
from akshi_mesh.errors import OperatorError
from akshi_mesh.http.server import while_connected
from identity.errors import AkshiError
from sandbox.pacing.rate import settle

GATHER_S: Final = 1.0  # a slow upload passes on smaller chunks, so that its store sees it advance
SENT_BYTES: Final = 128 << 10  # a client that takes less than this in STALL_S has stalled
READS_MAX: Final = 32  # per chunk
# A writer chose the content, so a browser must never render it. No header has its name or type.
_HEADERS: Final = {
    "content-disposition": "attachment",
    "content-security-policy": "sandbox; default-src 'none'",
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",
    "x-accel-buffering": "no",  # or nginx copies the file to its disk
}


def body_of(request: Request) -> RawBody:
    """Return a request's body, of which nothing is read until the operation iterates over it."""
    if request.headers.get("content-type", "").startswith("multipart/form-data"):
        raise BadRequest("expected the file's bytes, not a form", hint="curl -X POST -T FILE URL")
    length = request.headers.get("content-length")
    size_bytes = None if length is None else int(length.lstrip("0") or 0)
    return RawBody(_Chunks(request.receive), size_bytes)


class _Chunks:
    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._has_more = True

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        await trio.lowlevel.checkpoint()  # reads from a fast client never wait
        parts = []
        size_bytes = 0
        end_s = trio.current_time() + GATHER_S
        while self._has_more and size_bytes < CHUNK_BYTES:
            with trio.move_on_after(STALL_S) as stall:
                message = await self._receive()
            if stall.cancelled_caught:
                raise BadRequest(f"the upload stalled for {STALL_S:g} s", hint="send it again")
            if message["type"] == "http.disconnect":
                raise ClientDisconnect
            self._has_more = message["more_body"]
            parts.append(message["body"])
            size_bytes += len(message["body"])
            # Tiny HTTP chunks are slow to parse, so the number of reads is bounded too.
            if trio.current_time() > end_s or len(parts) >= READS_MAX:
                break
        if not size_bytes:
            raise StopAsyncIteration
        return b"".join(parts)


class RawResponse(Response):
    """Sends a `RawResult` as a download.

    After a failure, the body ends short of its Content-Length, which every HTTP client reports. A
    client that asks for the rest is told the reason.
    """

    def __init__(self, result: RawResult) -> None:
        headers = _HEADERS | {"content-length": str(result.size_bytes)}
        super().__init__(headers=headers, media_type=OCTETS)
        self._result = result

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def write(data: bytes, *, has_more: bool = True) -> None:
            with trio.fail_after(STALL_S):
                await send({"type": "http.response.body", "body": data, "more_body": has_more})
            await settle()

        start = {"type": "http.response.start", "status": 200, "headers": self.raw_headers}
        left = self._result.size_bytes
        with suppress(AkshiError, OperatorError, trio.TooSlowError):
            async with aclosing(self._result), while_connected(Request(scope, receive)):
                await send(start)
                await write(b"")
                while left and (chunk := await self._result.read()):
                    left -= len(chunk)
                    await trio.lowlevel.checkpoint()  # writes to a closed connection never wait
                    for at in range(0, len(chunk), SENT_BYTES):
                        await write(chunk[at : at + SENT_BYTES])
                await write(b"", has_more=bool(left))

"""Send a streamed response with keep-alives, so that clients and proxies do not time out.

    waiting ── the first chunk, or QUIET_S ──▶ streaming ── chunks, keep-alives ──▶ end
       └── the work finishes ──▶ one ordinary response, with its own status

All of the node's servers stream through `send_stream`.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

Write = Callable[[bytes], Awaitable[None]]

QUIET_S: Final = 10.0  # the manual promises 15 s, even on a busy node
COMMENT: Final = b": \n\n"  # an SSE comment, which clients ignore


@dataclass(frozen=True, slots=True)
class StreamEnd[ResponseT]:
    """The two possible endings of an HTTP response that may be streamed.

    `whole` is the complete response to send if streaming has not started. Otherwise `piece` is sent
    as the last chunk.
    """

    whole: ResponseT
    piece: bytes


type StreamWork[ResponseT] = Callable[[Write], Awaitable[StreamEnd[ResponseT] | None]]


async def send_stream[ResponseT](
    work: StreamWork[ResponseT],
    *,
    begin: Callable[[], Awaitable[None]],
    send: Write,
    sign: bytes,
    quiet_s: float | None = None,
) -> ResponseT | None:
    """Stream the chunks that `work` writes, sending a keep-alive whenever it is idle.

    Args:
        work: Called with a function that writes a chunk. An empty chunk only starts the stream.
        begin: Sends the response headers, before the first chunk or keep-alive.
        send: Sends a chunk of the body.
        sign: The keep-alive bytes, or empty if the format has none.
        quiet_s: The keep-alive interval, by default QUIET_S.

    Returns:
        The response to send instead of the stream, or None if the stream has started.
    """
    sender = _PieceSender(begin, send)
    async with trio.open_nursery() as nursery:
        if sign:
            nursery.start_soon(sender.fill_silences, sign, quiet_s or QUIET_S)
        ending = await work(sender.write)
        async with sender.lock:  # do not cancel in the middle of a keep-alive
            nursery.cancel_scope.cancel()
    if ending is not None and not sender.has_begun:
        return ending.whole
    await sender.write(b"" if ending is None else ending.piece)
    return None


class _PieceSender:
    """Writes the chunks of a streamed HTTP response one at a time, sending the headers first."""

    def __init__(self, begin: Callable[[], Awaitable[None]], send: Write) -> None:
        self.lock = trio.Lock()
        self.has_begun = False
        self._begin = begin
        self._send = send
        self._sent_s = trio.current_time()

    async def write(self, piece: bytes) -> None:
        async with self.lock:
            if not self.has_begun:
                self.has_begun = True
                await self._begin()
            if piece:
                self._sent_s = trio.current_time()
                await self._send(piece)

    async def fill_silences(self, sign: bytes, quiet_s: float) -> None:
        while True:
            await trio.sleep_until(self._sent_s + quiet_s)
            if trio.current_time() >= self._sent_s + quiet_s:
                await self.write(sign)

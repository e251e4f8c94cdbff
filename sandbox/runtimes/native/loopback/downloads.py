"""Stream downloads from a package index to a native agent.

The request is an ordinary `http_fetch` call, but the response body bypasses the call's result. The
node buffers only a few chunks and stores none.
"""

from collections.abc import Mapping
from typing import Final

import trio

from sandbox.errors import ActFailed, FaultCode

# Only these are forwarded. Installers add other, optional headers that would each need approval.
INDEX_HEADERS: Final = frozenset({"accept", "if-modified-since", "if-none-match", "user-agent"})


class BodyPipe:
    """Pipes one response from the node's HTTP client to the agent. Implements `BodySink`.

    Attributes:
        head: the status and headers, available once `next` has returned a chunk.
    """

    def __init__(self) -> None:
        self.head: tuple[int, Mapping[str, str]] | None = None
        self._writer, self._reader = trio.open_memory_channel[bytes](1)

    async def begin(self, status: int, headers: Mapping[str, str]) -> None:
        self.head = (status, headers)
        await self.write(b"")

    async def write(self, piece: bytes) -> None:
        try:
            await self._writer.send(piece)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as gone:
            raise ActFailed(FaultCode.UNKNOWN, "the agent stopped reading the download") from gone

    def end(self) -> None:
        """Signal to the reader that the download has ended, successfully or not."""
        self._writer.close()

    async def next(self) -> bytes | None:
        """Return the next chunk, which may be empty, or None once the call has ended."""
        try:
            return await self._reader.receive()
        except trio.EndOfChannel:
            return None

    def drop(self) -> None:
        """Close the reading end, so that later writes fail."""
        self._reader.close()

"""Answers of a package index, which pass to the program while they arrive.

The request is a call of `http_fetch` like any other. Its body does not pass through the answer of
the call, so the node holds only a few pieces of it and stores none.
"""

from collections.abc import Mapping
from typing import Final

import trio

from sandbox.errors import ActFailed, FaultCode

# Installers add headers of their own, which would each need an approval. None needs them.
INDEX_HEADERS: Final = frozenset({"accept", "if-modified-since", "if-none-match", "user-agent"})


class BodyPipe:
    """Passes one answer from the node's client to the program: a `BodySink`.

    Attributes:
        head: the status and the headers, once `next` has returned for the first time.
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
            raise ActFailed(FaultCode.UNKNOWN, "the program has stopped reading") from gone

    def end(self) -> None:
        """Say that the call has ended, well or not."""
        self._writer.close()

    async def next(self) -> bytes | None:
        """Return the next piece, which may be empty; None after the end of the call."""
        try:
            return await self._reader.receive()
        except trio.EndOfChannel:
            return None

    def drop(self) -> None:
        """Say that nobody reads any more."""
        self._reader.close()

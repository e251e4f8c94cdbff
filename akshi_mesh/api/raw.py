"""The types for operations that take or return a raw, streamed HTTP body.

An operation with the parameter `body: RawBody` gets its other arguments, which must be strings,
from the URL's query. `raw_http.py` is the server's side.
"""

from collections.abc import AsyncIterable, Awaitable, Callable
from typing import Final, NamedTuple

OCTETS: Final = "application/octet-stream"
CHUNK_BYTES: Final = 1 << 20  # large enough that handing a chunk to a thread costs little
STALL_S: Final = 60.0  # a transfer has no total timeout, but ends after this long without a byte


class RawBody(NamedTuple):
    """A request's body. Iterating raises if it is incomplete. A pipe has no `size_bytes`."""

    chunks: AsyncIterable[bytes]
    size_bytes: int | None


async def _nothing_to_close() -> None:
    pass


class RawResult(NamedTuple):
    """A response's body. Call `read` until it has returned `size_bytes` bytes, then `aclose`."""

    size_bytes: int
    read: Callable[[], Awaitable[bytes]]
    aclose: Callable[[], Awaitable[None]] = _nothing_to_close

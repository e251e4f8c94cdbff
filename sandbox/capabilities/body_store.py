"""The interface to a task's stored HTTP bodies. See `sandbox.formats.stored_body`."""

from collections.abc import Iterator
from typing import Protocol

from identity.blobs import PIECE_BYTES
from sandbox.formats.stored_body import BYTES_MAX, BodyWriter, StoredBody


class BodyStore(Protocol):
    """The large HTTP bodies of one task. Every method may raise `PortRefused`."""

    def writer(self, *, is_redacted: bool = False, bytes_max: int = BYTES_MAX) -> BodyWriter:
        """Start storing a new HTTP body.

        A body that contains a secret is refused. Set `is_redacted` to skip that check for data
        whose secrets have already been removed.
        """

    async def append(self, data: bytes, *, offset: int, is_last: bool) -> StoredBody | None:
        """Add a chunk to the body that the guest is writing. Offset 0 starts a new one."""

    def read(self, body: StoredBody, *, offset: int, count: int) -> bytes:
        """Return up to `count` bytes of one of this task's bodies."""

    def adopt(self, writer: BodyWriter) -> None:
        """Give this task access to the body that another task's `writer` has finished."""


def chunks_of(store: BodyStore, body: StoredBody, *, start: int = 0) -> Iterator[bytes]:
    """Yield `body` in chunks, from the offset `start`. Raises `PortRefused`."""
    for offset in range(start, body.size_bytes, PIECE_BYTES):
        yield store.read(body, offset=offset, count=PIECE_BYTES)

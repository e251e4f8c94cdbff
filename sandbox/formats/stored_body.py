"""References to HTTP bodies that are too large for one host call.

The node stores such a body for the duration of its task. The request or response carries only a
reference, and the body crosses the sandbox boundary in chunks. Spec: docs/spec/agent-abi.md.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, Protocol, Self

from sandbox.errors import MalformedInput

BYTES_MAX: Final = 32 << 20  # the same as a task's file
OBJECT_BYTES_MAX: Final = 1 << 30  # an S3 object of a native agent; one account's whole quota
INLINE_BYTES_MAX: Final = 512 << 10  # a request body that still fits in a host call as base64
READ_BYTES: Final = 96 << 10  # per host call, which then takes the node about a millisecond
WRITE_BYTES: Final = 240 << 10  # larger than a read, because each write is audited
READ_URL: Final = "http://blobs.akshi.internal/response/"
WRITE_URL: Final = "http://blobs.akshi.internal/request/"


def too_large(bytes_max: int) -> str:
    # Guests such as `a2a_server.py` see the word "bytes" as the sign that a retry would fail too.
    size = f"{bytes_max >> 20} MiB ({bytes_max} bytes)"
    return f"over {size}, the limit for an HTTP body; transfer it in parts"


TOO_LARGE: Final = too_large(BYTES_MAX)
_REFERENCE: Final = re.compile(r"(bafkrei[a-z2-7]{52})/([1-9][0-9]{0,9})")


@dataclass(frozen=True, slots=True)
class StoredBody:
    """The content hash and size of a stored HTTP body."""

    cid: str
    size_bytes: int

    @classmethod
    def parse(cls, reference: object) -> Self:
        """Parse `CID/SIZE`. Raises `MalformedInput`."""
        found = _REFERENCE.fullmatch(reference) if isinstance(reference, str) else None
        if found is None:
            raise MalformedInput("stored_body must be a reference that the node returned")
        return cls(found[1], int(found[2]))

    def __str__(self) -> str:
        return f"{self.cid}/{self.size_bytes}"


class BodyWriter(Protocol):
    """Stores one body whose size is not known in advance. Its coroutines raise `PortRefused`."""

    async def write(self, data: bytes) -> None: ...

    async def finish(self) -> StoredBody:
        """Complete the body, which must not be empty, and return its reference."""

    async def follow(self, offset: int) -> bytes:
        """Wait until the chunk at `offset` is written, and return it.

        Return no bytes once the writer is closed. The last chunk is never returned.
        """

    def close(self) -> None:
        """Discard the body unless it is complete."""


# Takes the status and headers of a response, and the writer that is about to get its body.
OnDownload = Callable[[int, Mapping[str, str], BodyWriter], None]

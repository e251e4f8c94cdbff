"""Read and write the streams of copies, with timeouts that allow for a slow disk and link."""

from typing import Final

import trio

from akshi_mesh.transport.pace import crossing_s
from akshi_mesh.transport.streams.errors import StreamReset
from akshi_mesh.transport.streams.stream import LinkStream

SERVICE: Final = "copy"
# Long enough to verify a large part on a slow disk. The time on a slow link is added to it.
IDLE_TIMEOUT_S: Final = 300.0
IN_FLIGHT_BYTES_MAX: Final = 4 << 20  # the unsent data that a timeout allows for


async def send_in_time(stream: LinkStream, data: bytes) -> None:
    """Send `data`, behind whatever is still in flight. Raises trio.TooSlowError."""
    with trio.fail_after(IDLE_TIMEOUT_S + crossing_s(len(data) + IN_FLIGHT_BYTES_MAX)):
        await stream.send_all(data)


async def receive_exactly(stream: LinkStream, size: int, *, behind_bytes: int = 0) -> bytes:
    """Read `size` bytes, which the peer sends once it has received `behind_bytes`."""
    data = bytearray()
    with trio.fail_after(IDLE_TIMEOUT_S + crossing_s(size + behind_bytes)):
        while len(data) < size:
            received = await stream.receive_some(size - len(data))
            if not received:
                raise StreamReset("the transfer ended early")
            data += received
    return bytes(data)

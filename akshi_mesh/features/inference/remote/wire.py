"""The messages between a borrower and a lender: JSON objects with a length prefix."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import trio

from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sandbox.errors import MalformedInput
from sandbox.formats import long_json
from sandbox.formats.json_cbor import LONG_VALUES_MAX
from sandbox.models.protocol import Json, table_of
from sandbox.pacing.rate import settle

PROMPT_SERVICE: Final = "model"
INFO_SERVICE: Final = "model-info"
CANCELLED: Final = "cancelled"  # the reset reason with which a borrower aborts its prompt
LENGTH_BYTES: Final = 4
MESSAGE_BYTES_MAX: Final = 16 << 20  # from a lender; an answer has about 1 MiB at most
RESPONSE_BYTES_MAX: Final = 128 << 20  # fits the longest relayed event stream, escaped as JSON
GREETING_S: Final = 5.0  # a link can look alive for a while after its peer has gone to sleep
HEARTBEAT_S: Final = 10.0
SILENCE_S: Final = 60.0

# Takes a node's name or DID, a service and its arguments. Raises StreamRefused.
OpenStream = Callable[[str, str, Mapping[str, Any]], Awaitable[LinkStream]]


async def refuse_while_stopped(_node: str, _service: str, _arguments: object) -> LinkStream:
    """Always raise StreamRefused, because a stopped node cannot open a stream to a peer."""
    raise StreamRefused("only a running node can reach a peer; start it: akshi-node run --detach")


def pack_message(text: str) -> bytes:
    """Encode the JSON `text` as UTF-8 with a length prefix."""
    data = text.encode()
    return len(data).to_bytes(LENGTH_BYTES) + data


class WireReader:
    """Reads messages of at most `bytes_max` bytes. Methods raise StreamReset or MalformedInput."""

    def __init__(self, stream: trio.abc.ReceiveStream, bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._stream = stream
        self._bytes_max = bytes_max
        self._buffer = bytearray()
        self._total_bytes = 0

    async def next_length(self) -> int:
        """Return the length of the next message, without consuming it."""
        await self._fill(LENGTH_BYTES)
        length = int.from_bytes(self._buffer[:LENGTH_BYTES])
        if length > self._bytes_max:
            raise MalformedInput(f"a message exceeds {self._bytes_max} bytes")
        return length

    async def read(self) -> Json:
        """Return the next message. If this is cancelled, the message is not consumed."""
        await settle()
        end = LENGTH_BYTES + await self.next_length()
        await self._fill(end)
        message = await long_json.read(self._buffer[LENGTH_BYTES:end], values_max=LONG_VALUES_MAX)
        del self._buffer[:end]
        return table_of(message, "message")

    async def read_within(self, timeout_s: float) -> Json:
        """Like `read`, but treat the peer as offline after `timeout_s`."""
        with trio.move_on_after(timeout_s):
            return await self.read()
        raise StreamReset(f"the node is offline or unreachable: no response in {timeout_s:g} s")

    async def _fill(self, size_bytes: int) -> None:
        while len(self._buffer) < size_bytes:
            data = await self._stream.receive_some()
            if not data:
                raise MalformedInput("the stream ended early")
            self._total_bytes += len(data)
            if self._total_bytes > RESPONSE_BYTES_MAX:
                raise MalformedInput(f"the stream exceeds {RESPONSE_BYTES_MAX} bytes")
            self._buffer += data

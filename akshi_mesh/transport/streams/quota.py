"""Bound the number of streams and the memory of their receive windows. No I/O.

A node never grants credit that it could not buffer, so a shortage slows streams down but does not
fail them. A sponsor is the key whose quota a peer counts against, which is usually its own.
"""

from collections import Counter
from dataclasses import dataclass
from typing import Final

from akshi_mesh.transport.streams.errors import StreamRefused

FIRST_WINDOW_BYTES: Final = 65_536
# Incoming and outgoing streams are counted separately, so a peer cannot use up this node's own.
PEER_STREAMS_MAX: Final = 128  # a browser opens 6 connections per port, plus its WebSockets
NODE_STREAMS_MAX: Final = 512
GUARANTEED_STREAMS: Final = 4  # per peer, so that a few busy peers cannot lock out the others
# Window growth beyond FIRST_WINDOW_BYTES.
STREAM_GROWTH_BYTES_MAX: Final = 4 << 20  # more than a link has in flight
PEER_GROWTH_BYTES_MAX: Final = 16 << 20
NODE_GROWTH_BYTES_MAX: Final = 64 << 20


@dataclass(slots=True)
class StreamSlot:
    """The resources that one open stream holds.

    `sponsor` is the key of the node whose quota is charged. `growth_bytes` is how far the stream's
    receive window has grown beyond its initial size.
    """

    sponsor: bytes
    is_incoming: bool
    growth_bytes: int = 0


class StreamQuota:
    """Limits the number of open streams and their receive buffer memory, per peer and in total."""

    def __init__(self) -> None:
        self._incoming: Counter[bytes] = Counter()
        self._outgoing: Counter[bytes] = Counter()
        self._growth_bytes: Counter[bytes] = Counter()

    def admit(self, sponsor: bytes, *, is_incoming: bool) -> StreamSlot:
        """Count a new stream, or raise StreamRefused if there are too many."""
        counts = self._incoming if is_incoming else self._outgoing
        if counts[sponsor] >= PEER_STREAMS_MAX:
            raise StreamRefused(f"too many open streams: the limit is {PEER_STREAMS_MAX} per peer")
        if counts[sponsor] >= GUARANTEED_STREAMS and counts.total() >= NODE_STREAMS_MAX:
            raise StreamRefused(f"too many open streams: the limit is {NODE_STREAMS_MAX} per node")
        counts[sponsor] += 1
        return StreamSlot(sponsor, is_incoming)

    def grow(self, slot: StreamSlot, wanted_bytes: int) -> int:
        """Enlarge a stream's window by up to `wanted_bytes`, and return the amount granted."""
        granted_bytes = min(
            wanted_bytes,
            STREAM_GROWTH_BYTES_MAX - slot.growth_bytes,
            PEER_GROWTH_BYTES_MAX - self._growth_bytes[slot.sponsor],
            NODE_GROWTH_BYTES_MAX - self._growth_bytes.total(),
        )
        slot.growth_bytes += granted_bytes
        self._growth_bytes[slot.sponsor] += granted_bytes
        return granted_bytes

    def release(self, slot: StreamSlot) -> None:
        counts = self._incoming if slot.is_incoming else self._outgoing
        # Subtracting a Counter also removes the keys that reach zero.
        counts -= Counter({slot.sponsor: 1})
        self._growth_bytes -= Counter({slot.sponsor: slot.growth_bytes})

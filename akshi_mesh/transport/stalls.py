"""Notice links that stall again and again while their handshakes work. No I/O, no clock.

A way that drops large packets does this, such as a tunnel with a wrong MTU: the first long message
never arrives, and nothing passes it. One stall says nothing, since any network may fail. Nor do
stalls at different addresses, or with a failed dial between them: then the peer was away.
"""

from typing import Final

from akshi_mesh.transport.errors import DialFailed

STEADY_S: Final = 60.0  # a link that lasts so long has carried what waited at its begin
STALLS_MIN: Final = 2
_HINT: Final = (
    "the way probably drops large packets; lower the MTU of its tunnel or interface,"
    " such as: ip link set INTERFACE mtu 1280"
)


class Stalls:
    """The number of links in a row that have stalled with unsent work, for each peer."""

    def __init__(self) -> None:
        self._counts: dict[bytes, tuple[str, int]] = {}  # with the address of the last link

    def link_ended(self, peer: bytes, address: str, *, age_s: float, has_stalled: bool) -> None:
        """Count a link that has stalled, or has ended in order."""
        last, count = self._counts.pop(peer, ("", 0))
        if has_stalled:
            self._counts[peer] = address, 1 + (count if last == address and age_s < STEADY_S else 0)

    def forget(self, peer: bytes) -> None:
        """Begin to count anew."""
        self._counts.pop(peer, None)

    def failure(self, peer: bytes, *, age_s: float) -> DialFailed | None:
        """Return the problem of a peer whose present link has this age; None if it has none."""
        _, count = self._counts.get(peer, ("", 0))
        if count < STALLS_MIN or age_s >= STEADY_S:
            return None
        return DialFailed(
            f"the link has stalled {count} times in a row with work unsent", hint=_HINT
        )

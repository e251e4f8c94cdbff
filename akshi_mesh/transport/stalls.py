"""Detect links that stall repeatedly even though their handshakes succeed. No I/O, no clock.

This is the symptom of an MTU black hole: the first large message never arrives, and blocks
everything behind it. A single stall means nothing, since any network can fail. Neither do stalls at
different addresses, or with a failed dial in between, which suggest that the peer was offline.
"""

from typing import Final

from akshi_mesh.transport.errors import DialFailed

STEADY_S: Final = 60.0  # a link that lasts this long has delivered its initial backlog
STALLS_MIN: Final = 2
_HINT: Final = (
    "the network path probably drops large packets; lower the MTU of its tunnel or interface, "
    "such as: ip link set INTERFACE mtu 1280"
)


class Stalls:
    """Counts each peer's consecutive links that stalled with undelivered messages."""

    def __init__(self) -> None:
        self._counts: dict[bytes, tuple[str, int]] = {}  # with the address of the last link

    def link_ended(self, peer: bytes, address: str, *, age_s: float, has_stalled: bool) -> None:
        """Update the number of consecutive stalled links to `peer`.

        A link that did not stall resets it to 0. A stall restarts it at 1 if the address changed or
        the link lasted at least STEADY_S.
        """
        last, count = self._counts.pop(peer, ("", 0))
        if has_stalled:
            self._counts[peer] = address, 1 + (count if last == address and age_s < STEADY_S else 0)

    def forget(self, peer: bytes) -> None:
        self._counts.pop(peer, None)

    def failure(self, peer: bytes, *, age_s: float) -> DialFailed | None:
        """Return an error if connections to `peer` keep timing out with data unsent, else None.

        The error clears once `age_s`, the age of the current connection, reaches STEADY_S.
        """
        _, count = self._counts.get(peer, ("", 0))
        if count < STALLS_MIN or age_s >= STEADY_S:
            return None
        return DialFailed(
            f"the link has stalled {count} times in a row with work unsent", hint=_HINT
        )

"""Decide which links are quiet, and when a quiet link compares journals. No I/O or clock.

Spec: docs/spec/handshake.md §7.1.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

METERED: Final = "metered"  # in a hello; unlike a `Feature`, it comes and goes
COMPARE_S: Final = 900.0  # a safety net, since the node whose logs change starts a comparison


@dataclass(slots=True)
class Metering:
    """Whether this node pays for its traffic, and which connected peers do."""

    is_on: bool = False
    peers: dict[bytes, bool] = field(default_factory=dict)  # those whose hello has arrived

    def note_hello(self, peer: bytes, features: Collection[str]) -> None:
        self.peers[peer] = METERED in features

    def is_quiet(self, peer: bytes) -> bool:
        return peer in self.peers and (self.is_on or self.peers[peer])


@dataclass(slots=True)
class QuietDigests:
    """Selects the periodic digests that a quiet link sends."""

    _digest: bytes = b""
    _changed_at: float = -math.inf
    _due_at: float = -math.inf

    def take_turn(self, digest: bytes, now_s: float) -> bool:
        """Return whether to send this node's `digest` now.

        Digests can differ for good, as with a full quota, so repeats back off exponentially.
        """
        if digest != self._digest:
            self._digest = digest
            self._changed_at = now_s
        elif now_s < self._due_at:
            return False
        self._due_at = now_s + min(now_s - self._changed_at, COMPARE_S)
        return True

    def note_match(self, digest: bytes, now_s: float) -> None:
        self._digest = digest
        self._due_at = now_s + COMPARE_S

    def reset(self) -> None:
        """Send the next digest, even if it has not changed."""
        self._digest = b""

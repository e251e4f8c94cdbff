"""Decide which callers on an iroh relay get a QUIC handshake. No I/O.

The QUIC handshake reveals this node's addresses, and happens before our Noise handshake. So callers
are filtered by the key that the relay reports. Passing grants nothing: the Noise handshake still
follows.

Spec: docs/spec/iroh.md.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from akshi_mesh.transport.limits import SourceBudgets
from sandbox.pacing.rate import TokenBucket

# Per key. A caller retransmits its first packet until it is answered, and each copy counts.
CALLS_BURST: Final = 16
CALLS_PER_S: Final = 2.0
# Shared by all untrusted keys, since anyone can generate keys: how many are checked, and passed.
LOOKS_PER_S: Final = 50
UNKNOWN_BURST: Final = 16
UNKNOWN_PER_S: Final = 4.0


class GateVerdict(Enum):
    PASS = auto()
    STRANGER = auto()  # refused, and reported to the owner
    CROWDED = auto()


class IrohGate:
    """Filters and rate-limits incoming connections from an iroh relay, by the caller's key.

    `is_expected` returns True if an untrusted key should get the chance to present an invitation, a
    signed grant or a fleet membership in the handshake.
    """

    def __init__(
        self, *, is_trusted: Callable[[bytes], bool], is_expected: Callable[[bytes], bool]
    ) -> None:
        self._is_trusted = is_trusted
        self._is_expected = is_expected
        self._calls = SourceBudgets(burst=CALLS_BURST, per_s=CALLS_PER_S)
        self._looks = TokenBucket(burst=LOOKS_PER_S, per_s=LOOKS_PER_S, now_s=0.0)
        self._unknown = TokenBucket(burst=UNKNOWN_BURST, per_s=UNKNOWN_PER_S, now_s=0.0)

    def decide(self, key: bytes, now: float) -> GateVerdict:
        if not self._calls.take(key.hex(), now):
            return GateVerdict.CROWDED
        if self._is_trusted(key):
            return GateVerdict.PASS
        if not self._looks.take(now):
            return GateVerdict.CROWDED
        if not self._is_expected(key):
            return GateVerdict.STRANGER
        return GateVerdict.PASS if self._unknown.take(now) else GateVerdict.CROWDED

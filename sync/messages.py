"""Message types, link events, and the hello message.

Each message has a type byte, whose high nibble selects its transport class.

    0x10 HELLO     {1: 16-byte epoch that identifies this process run, 3: release,
                    4: feature names, 5: current time, 6: generation}
    0x20 ENVELOPE  one signed envelope
    0x30 SYNC      one journal message
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Protocol, TypeGuard

from identity import cbor
from identity.errors import Malformed

HELLO: Final = 0x10
ENVELOPE: Final = 0x20
SYNC: Final = 0x30
EPOCH_BYTES: Final = 16
_EPOCH: Final = 1
_RELEASE: Final = 3
_FEATURES: Final = 4
_TIME: Final = 5
_GENERATION: Final = 6
FEATURES_MAX: Final = 256  # feature names read per hello; bounded because they are stored
_WORD: Final = re.compile(r"[a-z0-9][a-z0-9.+-]{0,31}")  # safe to show on a terminal


@dataclass(frozen=True, slots=True)
class LinkUp:
    """A link to `peer` is live. The peer may be this node itself."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class LinkDown:
    """The link closed, and any messages in flight were lost."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class LinkRoom:
    """A link whose send queue was full can accept messages again."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class Hello:
    """The first message on every link, in both directions."""

    epoch: bytes
    release: str | None = None
    features: frozenset[str] = frozenset()
    wall_ms: int | None = None
    generation: bytes = b""  # encoded, and not verified


def pack_hello(
    epoch: bytes,
    release: str | None = None,
    features: Collection[str] = (),
    *,
    wall_ms: int | None = None,
    generation: bytes = b"",
) -> bytes:
    support = {} if release is None else {_RELEASE: release, _FEATURES: sorted(features)}
    time = {} if wall_ms is None else {_TIME: wall_ms}
    restored = {_GENERATION: generation} if generation else {}
    return cbor.dumps({_EPOCH: epoch, **support, **time, **restored})


def unpack_hello(body: bytes) -> Hello:
    """Read a peer's first message; unknown fields are ignored, since newer nodes may send them.

    Raises:
        Malformed: not a map with an epoch of 16 bytes.
    """
    fields = cbor.loads(body)
    epoch = fields.get(_EPOCH) if isinstance(fields, dict) else None
    if type(epoch) is not bytes or len(epoch) != EPOCH_BYTES:
        raise Malformed(
            "cbor",
            "a peer's hello message must have an epoch of 16 bytes, which identifies its "
            "current run",
        )
    assert isinstance(fields, dict)
    release = fields.get(_RELEASE)
    names = fields.get(_FEATURES)
    wall_ms = fields.get(_TIME)
    generation = fields.get(_GENERATION)
    return Hello(
        epoch,
        release=release if _is_word(release) else None,
        features=frozenset(filter(_is_word, names[:FEATURES_MAX] if type(names) is list else ())),
        wall_ms=wall_ms if type(wall_ms) is int else None,
        generation=generation if type(generation) is bytes else b"",
    )


def _is_word(value: object) -> TypeGuard[str]:
    return type(value) is str and _WORD.fullmatch(value) is not None


class InTransit(Protocol):
    """Returns whether a message sent to `peer` at `sent_at`, or its answer, may still arrive.

    A timeout alone cannot tell a slow link from a dropped message, so ask this before resending.
    """

    def __call__(self, peer: bytes, sent_at: float, /) -> bool: ...


def nothing_in_transit(_peer: bytes, _sent_at: float) -> bool:
    """The `InTransit` of a network that cannot tell, which leaves the decision to timeouts."""
    return False


class Randomness(Protocol):
    """The part of `random.Random` that the engines need."""

    def random(self) -> float: ...

    def randbytes(self, n: int, /) -> bytes: ...

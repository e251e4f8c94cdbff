"""The contents of the two handshake messages, and the checks of the other side.

    dialler                                   listener
      │ 1: Noise e, es, s ───────────────────▶ is s a trusted key? if not, close without an answer
      │    ss, {key, time, versions, …}  ────▶ key must match s and be trusted, show a grant or
      │                                        a membership, or know the secret of an invitation
      │                                        check timestamp, version and load: accept or refuse
      ◀─── 2: Noise e, ee, se, {keys, version and membership | reason}
      │ first record ────────────────────────▶ decrypts correctly: only now the link is live

The same key serves for Ed25519 and X25519 (docs/adr/0001). An X25519 key belongs to exactly two
Ed25519 keys, A and −A. So the node computes both from the static key and looks them up in the
trust store; an index by X25519 key could be out of date. The decision is a second check:
libsodium's conversion of the claimed Ed25519 key must equal the static key, and the claimed key
must be trusted.

Spec: docs/spec/handshake.md.

`Handshake` implements the interactive patterns with 25519, ChaChaPoly and SHA256 (The Noise
Protocol Framework, revision 34, §5 and §7). The node uses only `IK`. The pattern is a parameter, so
that tests can run all published vectors of this suite. The caller passes the ephemeral secret.

    IK:  <- s                     the dialler knows the listener's key
         ...
         -> e, es, s, ss          176 us a side in all (measured)
         <- e, ee, se

After the last message, `split` returns one cipher per direction.
"""

import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, ClassVar, Final, Self

from nacl.bindings import (
    crypto_scalarmult,
    crypto_scalarmult_base,
)
from nacl.exceptions import CryptoError

from akshi_mesh.transport.errors import (
    DialFailed,
    HandshakeFailed,
    StaleTimestamp,
    Stranger,
    key_shared,
)
from akshi_mesh.transport.wire import KEY_BYTES, TAG_BYTES, Cipher
from identity import cbor, membership
from identity.cbor import OPTIONAL, Between, Length, Record
from identity.errors import BadSignature, Malformed, MalformedKey
from identity.grants import CHAIN_BYTES_MAX
from identity.keys import (
    SIGNATURE_BYTES,
    SignedFormat,
    SigningKey,
    twin,
    verify,
    x25519_public,
)

VERSIONS: Final = (1, 1)  # the lowest and the highest version of this node
MESSAGE_BYTES_MAX: Final = 512  # both messages are below 300 bytes, without a chain
MESSAGE_1_BYTES_MAX: Final = MESSAGE_BYTES_MAX + CHAIN_BYTES_MAX  # message 1 with a grant
MESSAGE_2_BYTES_MAX: Final = MESSAGE_BYTES_MAX + membership.CHAIN_BYTES_MAX
# The sizes of Noise `e`, `s` with its tag, the payload's tag, and a payload that has no grant or
# invitation.
_PLAIN_MESSAGE_1_BYTES_MAX: Final = 32 + 48 + 16 + 64
VERSION_MAX: Final = 0xFFFF
_Version = Annotated[int, Between(0, VERSION_MAX)]
BAN_PAUSE_S_MAX: Final = 10.0  # retry interval while banned, since the peer can lift a ban
TIMESTAMP_MAX: Final = (1 << 63) - 1  # microseconds for 292,000 years; fits into an SQLite integer
TIMESTAMP_AHEAD_MAX: Final = 24 * 3600 * 1_000_000  # how far a peer may push our timestamps ahead
INVITATION_SECRET_BYTES: Final = 16
_PROOF_BYTES: Final = KEY_BYTES + SIGNATURE_BYTES
_INVITATION_KEY: Final = b"akshi invitation"
_PRIME: Final = (1 << 255) - 19

known_x25519_public = lru_cache(maxsize=1024)(x25519_public)  # 37 µs per conversion (measured)


@dataclass(frozen=True, slots=True)
class Pattern:
    """A Noise handshake pattern: the keys known in advance, and the steps of each message."""

    name: str
    initiator_known: bool
    responder_known: bool
    messages: tuple[tuple[str, ...], ...]


IK: Final = Pattern("IK", False, True, (("e", "es", "s", "ss"), ("e", "ee", "se")))


class Handshake:
    """One side of a handshake: call `write` and `read` in turn, then `split`.

    Args:
        static_secret: this side's X25519 secret; None if the pattern has no static key for it.
        ephemeral_secret: 32 fresh random bytes, used for this handshake only.
        remote_static: the other side's X25519 key, if the pattern needs it beforehand.
    """

    def __init__(
        self,
        pattern: Pattern,
        *,
        initiator: bool,
        prologue: bytes,
        ephemeral_secret: bytes,
        static_secret: bytes | None = None,
        remote_static: bytes | None = None,
    ) -> None:
        name = f"Noise_{pattern.name}_25519_ChaChaPoly_SHA256".encode()
        self.handshake_hash = name.ljust(32, b"\0") if len(name) <= 32 else sha256(name).digest()
        self._chain = self.handshake_hash
        self._cipher: Cipher | None = None
        self._messages = list(pattern.messages)
        self._initiator = initiator
        self._s = static_secret
        self._e = ephemeral_secret
        self.remote_static = remote_static
        self._re: bytes | None = None
        self._mix_hash(prologue)
        for known, ours in (
            (pattern.initiator_known, initiator),
            (pattern.responder_known, not initiator),
        ):
            if known:
                key = self._public(self._s) if ours else self.remote_static
                assert key is not None, "the pattern needs this static key beforehand"
                self._mix_hash(key)

    def write(self, payload: bytes | Callable[[bytes], bytes]) -> bytes:
        """Build this side's next Noise handshake message, which carries `payload`.

        The payload is encrypted if the handshake has already established a key. If `payload` is
        callable, it receives the current handshake hash and returns the bytes to send.

        Raises:
            HandshakeFailed: the other side's key is of low order.
        """
        out = []
        for step in self._messages.pop(0):
            if step == "e":
                out.append(public := crypto_scalarmult_base(self._e))
                self._mix_hash(public)
            elif step == "s":
                out.append(self._seal(self._public(self._s)))
            else:
                self._mix_dh(step)
        plaintext = payload if isinstance(payload, bytes) else payload(self.handshake_hash)
        return b"".join(out) + self._seal(plaintext)

    def read(self, message: bytes, on_static: Callable[[bytes], None] | None = None) -> bytes:
        """Process the next message of the other side, and return its payload.

        `on_static` is called with the other side's static key before further Diffie-Hellman
        operations. It may raise an exception to refuse the key.

        Raises:
            HandshakeFailed: the message is malformed or not authentic.
        """
        for step in self._messages.pop(0):
            if step == "e":
                self._re, message = self._cut(message, KEY_BYTES)
                self._mix_hash(self._re)
            elif step == "s":
                sealed_bytes = KEY_BYTES + (TAG_BYTES if self._cipher else 0)
                sealed, message = self._cut(message, sealed_bytes)
                self.remote_static = self._open(sealed)
                if on_static:
                    on_static(self.remote_static)
            else:
                self._mix_dh(step)
        return self._open(message)

    def split(self) -> tuple[Cipher, Cipher]:
        """Return the session's (sending, receiving) ciphers, once the handshake is complete."""
        assert not self._messages, "split comes after the last message"
        first, second = self._hkdf(b"")
        ours, theirs = (first, second) if self._initiator else (second, first)
        return Cipher(ours), Cipher(theirs)

    @staticmethod
    def _public(secret: bytes | None) -> bytes:
        assert secret is not None, "the pattern needs our static key"
        public: bytes = crypto_scalarmult_base(secret)
        return public

    @staticmethod
    def _cut(message: bytes, size: int) -> tuple[bytes, bytes]:
        if len(message) < size:
            raise HandshakeFailed("a handshake message is too short")
        return message[:size], message[size:]

    def _mix_hash(self, data: bytes) -> None:
        self.handshake_hash = sha256(self.handshake_hash + data).digest()

    def _hkdf(self, material: bytes) -> tuple[bytes, bytes]:
        secret = hmac.digest(self._chain, material, "sha256")
        first = hmac.digest(secret, b"\x01", "sha256")
        return first, hmac.digest(secret, first + b"\x02", "sha256")

    def _mix_dh(self, step: str) -> None:
        # The first letter of a token is the initiator's key, the second the responder's.
        ours, theirs = (step[0], step[1]) if self._initiator else (step[1], step[0])
        secret = self._e if ours == "e" else self._s
        public = self._re if theirs == "e" else self.remote_static
        assert secret is not None, "the pattern needs our static key"
        assert public is not None, "the pattern names a key not yet there"
        try:
            shared = crypto_scalarmult(secret, public)
        except CryptoError as failure:  # low-order points raise (measured, PyNaCl 1.6.2)
            raise HandshakeFailed(
                "the peer sent an insecure public key (a point of low order)"
            ) from failure
        self._chain, key = self._hkdf(shared)
        self._cipher = Cipher(key)

    def _seal(self, plaintext: bytes) -> bytes:
        sealed = self._cipher.seal(plaintext, self.handshake_hash) if self._cipher else plaintext
        self._mix_hash(sealed)
        return sealed

    def _open(self, sealed: bytes) -> bytes:
        opened = self._cipher.open(sealed, self.handshake_hash) if self._cipher else sealed
        self._mix_hash(sealed)
        return opened


class Reason(IntEnum):
    """The reason to refuse a trusted peer, as a number on the wire."""

    VERSION = 1
    STALE = 2
    BUSY = 3
    BANNED = 4
    NO_GRANT = 5
    SHARED = 6
    INVITATION = 7


@dataclass(frozen=True, slots=True)
class Card(Record):
    """Handshake data that presents the initiator's fleet membership and asks for the responder's.

    `chain` holds the membership certificates, and is empty if the initiator has none. The data is
    sent in the handshake's `grant` field instead of a new field, because older releases ignore an
    invalid grant but reject unknown fields.
    """

    BYTES_MAX: ClassVar = CHAIN_BYTES_MAX
    MALFORMED: ClassVar = HandshakeFailed

    chain: Annotated[bytes, 1, OPTIONAL, Length(0, membership.CHAIN_BYTES_MAX)] = b""

    @classmethod
    def in_place_of(cls, grant: bytes) -> Self | None:
        """Decode the handshake's `grant` field as a fleet membership `Card`, or return None.

        The field can hold either a card or a grant chain. Only a card is encoded as a CBOR map.
        """
        return cls.decode(grant) if grant[:1] in (b"\xa0", b"\xa1") else None


@dataclass(frozen=True, slots=True)
class Initiation(Record):
    """The payload of the first handshake message.

    It has the caller's key, timestamp and protocol versions, and optionally a grant or proof that
    it knows an invitation's secret.
    """

    BYTES_MAX: ClassVar = MESSAGE_1_BYTES_MAX
    MALFORMED: ClassVar = HandshakeFailed

    key: Annotated[bytes, 1, Length(KEY_BYTES)]
    timestamp: Annotated[int, 2, Between(0, TIMESTAMP_MAX)]
    versions: Annotated[tuple[_Version, ...], 3, Length(2)]  # the lowest and the highest
    grant: Annotated[bytes, 4, OPTIONAL, Length(0, CHAIN_BYTES_MAX)] = b""
    proof: Annotated[bytes, 5, OPTIONAL, Length(_PROOF_BYTES)] = b""

    @property
    def invitation(self) -> bytes:
        """The public key of the invitation that the caller presents, or empty bytes."""
        return self.proof[:KEY_BYTES]

    def check(self) -> None:
        low, high = self.versions
        if low > high:
            raise HandshakeFailed("the handshake's protocol versions must be [lowest, highest]")


@dataclass(frozen=True, slots=True)
class Refusal:
    """The responder's reason for refusing a handshake from a trusted peer.

    `detail` depends on `reason`: the supported version range for VERSION, the highest accepted
    timestamp for STALE, and the time at which the ban ends for BANNED.
    """

    reason: int
    detail: int | tuple[int, int] = 0

    def failure(self, now_ms: int) -> DialFailed:
        """Convert this refusal to the exception that the initiator raises."""
        match self.reason, self.detail:
            case Reason.STALE, int(highest):
                return StaleTimestamp(highest)
            case Reason.VERSION, (int(low), int(high)):
                return DialFailed(
                    f"the peer speaks versions {low} to {high}, this node {VERSIONS[1]}"
                )
            case Reason.BUSY, _:
                return DialFailed("the peer is busy")
            case Reason.BANNED, int(until_ms):
                ban_s = max(until_ms - now_ms, 0) / 1000
                why = f"the peer has banned this node for {ban_s:.0f} s"
                return DialFailed(why, pause_s=min(ban_s, BAN_PAUSE_S_MAX), topic="banned")
            case Reason.NO_GRANT, _:
                return DialFailed("the peer asks for a grant that this node does not have")
            case Reason.SHARED, _:
                return key_shared("this node", is_claim=True)
            case Reason.INVITATION, _:
                return DialFailed(
                    "the peer knows this node, but refuses the invitation; see its log"
                )
        return DialFailed(f"the peer refused for reason {self.reason}")


@dataclass(frozen=True, slots=True)
class Response:
    """The payload of the second handshake message, which the responder sends."""

    listener: bytes  # the responder's public key
    dialler: bytes  # the initiator's public key
    outcome: int | Refusal  # the agreed protocol version, or why the connection is refused
    chain: bytes = b""  # the responder's fleet membership, if the initiator asked for it

    def encode(self) -> bytes:
        fields: dict[int, cbor.Value] = {1: self.listener, 2: self.dialler}
        if isinstance(self.outcome, Refusal):
            detail = self.outcome.detail
            fields[4] = int(self.outcome.reason)
            fields[5] = list(detail) if isinstance(detail, tuple) else detail
        else:
            fields[3] = self.outcome
        if self.chain:
            fields[6] = self.chain
        return cbor.dumps(fields)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode the payload of message 2, or raise HandshakeFailed."""
        fields = _fields(data, {1, 2, 3}, {1, 2, 3, 6}, {1, 2, 4, 5})
        listener = _key(fields[1])
        dialler = _key(fields[2])
        if 3 in fields:
            chain = _chain(fields[6]) if 6 in fields else b""
            return cls(listener, dialler, _uint(fields[3], VERSION_MAX), chain)
        detail = fields[5]
        of_reason = _range(detail) if type(detail) is list else _uint(detail, TIMESTAMP_MAX)
        return cls(listener, dialler, Refusal(_uint(fields[4], VERSION_MAX), of_reason))


@dataclass(frozen=True, slots=True)
class Keys:
    """The result of a handshake: a cipher for each direction, and the agreed protocol version.

    `chain` holds the responder's fleet membership certificates, if it sent any.
    """

    send: Cipher
    receive: Cipher
    version: int
    chain: bytes = b""


class Initiator:
    """The dialing side of a handshake. Call `initiate`, then `settle` with the response."""

    def __init__(
        self, *, key: SigningKey, peer: bytes, network: str, ephemeral_secret: bytes
    ) -> None:
        self._me = key.public_key
        self._peer = peer
        self._noise = Handshake(
            IK,
            initiator=True,
            prologue=prologue(network, peer),
            static_secret=key.x25519_secret(),
            ephemeral_secret=ephemeral_secret,
            remote_static=known_x25519_public(peer),
        )

    def initiate(self, timestamp: int, grant: bytes = b"", secret: bytes = b"") -> bytes:
        """Return the first handshake message.

        To be admitted by a peer that does not trust this node yet, pass a `grant` (signed
        permission) or an invitation's `secret`. Only a proof of the secret is sent.
        """

        def payload(so_far: bytes) -> bytes:
            proof = _prove(secret, so_far) if secret else b""
            return Initiation(self._me, timestamp, VERSIONS, grant, proof).encode()

        return self._noise.write(payload)

    def settle(self, message: bytes, now_ms: int) -> Keys:
        """Process the responder's handshake message, and return the session keys.

        Raises:
            HandshakeFailed: the message is not from the peer, or not for this node.
            StaleTimestamp, DialFailed: the peer refuses.
        """
        answer = Response.decode(self._noise.read(message))
        # Noise only authenticates the X25519 keys. Echoing the Ed25519 keys distinguishes A from
        # −A.
        if (answer.listener, answer.dialler) != (self._peer, self._me):
            raise HandshakeFailed(
                "handshake message 2 names other keys than the initiator's and the responder's"
            )
        if isinstance(answer.outcome, Refusal):
            raise answer.outcome.failure(now_ms)
        if not VERSIONS[0] <= answer.outcome <= VERSIONS[1]:
            raise HandshakeFailed("handshake message 2 picks a version that was not offered")
        return Keys(*self._noise.split(), answer.outcome, answer.chain)


class Responder:
    """The listener's side of a handshake: `read` message 1, then `accept` or `refuse`."""

    def __init__(self, *, key: SigningKey, network: str, ephemeral_secret: bytes) -> None:
        self._me = key.public_key
        self._peer = b""
        self._noise = Handshake(
            IK,
            initiator=False,
            prologue=prologue(network, self._me),
            static_secret=key.x25519_secret(),
            ephemeral_secret=ephemeral_secret,
        )

    def read(
        self,
        message: bytes,
        *,
        is_trusted: Callable[[bytes], bool],
        asks_name: Callable[[bytes], bool],
        asks_grant: Callable[[], bool] = lambda: False,
        is_granted: Callable[[bytes, bytes], bool] = lambda _key, _chain: False,
        is_invited: Callable[[bytes, bytes], bool] = lambda _key, _invitation: False,
    ) -> Initiation:
        """Process the first handshake message, and return its payload if the caller may connect.

        Args:
            message: the whole message 1.
            is_trusted: returns whether an Ed25519 key is trusted. It is called before the
                static-static Diffie-Hellman operation (`ss`).
            asks_name: called with an untrusted caller's static key. Returns whether to perform an
                extra Diffie-Hellman operation to learn the caller's DID for the log. The caller
                gets no response either way.
            asks_grant: returns whether to perform an extra Diffie-Hellman operation to decrypt an
                untrusted caller's message, which may contain a grant or an invitation.
            is_granted: called with the proven key and the grant of an untrusted caller; returns
                True if the grant admits it.
            is_invited: called with the proven key of an untrusted caller and the public key of an
                invitation whose secret it knows; returns True if the invitation admits it.

        Raises:
            Stranger: the caller is not trusted, or is this node itself.
            HandshakeFailed: the message is malformed, or its keys do not match.
        """
        trusted_keys: list[bytes] = []
        may_look = False
        so_far = b""

        # This runs as soon as the static key is decrypted, so that most untrusted callers are
        # dropped before the second Diffie-Hellman.
        def look_up(static: bytes) -> None:
            trusted_keys.extend(
                key for key in owners(static) if key != self._me and is_trusted(key)
            )
            nonlocal may_look, so_far
            so_far = self._noise.handshake_hash
            # The payload is still encrypted, but only a longer message can contain a credential.
            may_look = (
                not trusted_keys and len(message) > _PLAIN_MESSAGE_1_BYTES_MAX and asks_grant()
            )
            if not trusted_keys and not may_look and not asks_name(static):
                raise Stranger(None)

        initiation = Initiation.decode(self._noise.read(message, look_up))
        # Noise proved possession of the X25519 key. Bind the claimed Ed25519 identity to it.
        if known_static(initiation.key) != self._noise.remote_static:
            raise HandshakeFailed(
                "handshake message 1 claims a key that does not match its static key"
            )
        if initiation.proof:
            _check_proof(initiation.proof, so_far)
        if initiation.key not in trusted_keys:  # untrusted, or the negation −A of a trusted key A
            may_look = may_look and initiation.key != self._me
            is_admitted = may_look and (
                (bool(initiation.grant) and is_granted(initiation.key, initiation.grant))
                or (bool(initiation.proof) and is_invited(initiation.key, initiation.invitation))
            )
            if not is_admitted:
                raise Stranger(initiation.key)
        self._peer = initiation.key
        return initiation

    def accept(self, version: int, chain: bytes = b"") -> tuple[bytes, Keys]:
        """Accept the caller. Return the second handshake message and the session keys."""
        message = self._noise.write(Response(self._me, self._peer, version, chain).encode())
        return message, Keys(*self._noise.split(), version)

    def refuse(self, refusal: Refusal) -> bytes:
        """Return the second handshake message, which tells the caller why it was refused."""
        return self._noise.write(Response(self._me, self._peer, refusal).encode())


def prologue(network: str, listener: bytes) -> bytes:
    """Return the Noise prologue, which binds the handshake to a network and a listener.

    Every field has a fixed length or a length prefix, so the encoding is unambiguous.
    """
    name = network.encode()
    return b"akshi-mesh/1 IK" + len(name).to_bytes(2, "big") + name + listener


def invitation_key(secret: bytes) -> SigningKey:
    """Derive a signing key from an invitation's secret.

    The inviter only stores the public key, so reading its database does not allow joining.
    """
    seed = hashlib.blake2b(secret, digest_size=KEY_BYTES, person=_INVITATION_KEY)
    return SigningKey.from_seed(seed.digest())


def _prove(secret: bytes, so_far: bytes) -> bytes:
    """Sign the handshake hash `so_far` with the invitation key, so the proof cannot be reused."""
    key = invitation_key(secret)
    signed = SignedFormat.INVITATION.value + so_far
    return key.public_key + key.sign_as(SignedFormat.INVITATION, signed)


def _check_proof(proof: bytes, so_far: bytes) -> None:
    signed = SignedFormat.INVITATION.value + so_far
    try:
        verify(proof[:KEY_BYTES], signed, proof[KEY_BYTES:])
    except BadSignature as failure:
        raise HandshakeFailed("the invitation proof is for another handshake") from failure


def common_version(theirs: tuple[int, ...]) -> int | None:
    """Return the highest version that both sides support, or None."""
    highest = min(VERSIONS[1], theirs[1])
    return highest if highest >= max(VERSIONS[0], theirs[0]) else None


def owners(static: bytes) -> tuple[bytes, ...]:
    """Return the two Ed25519 keys, A and −A, that could belong to the X25519 key `static`.

    The formula is y = (u − 1) / (u + 1) mod p (RFC 7748 §4.1). The result serves only to look
    up keys and may not be on the curve; `Responder.read` does the real check with libsodium.

    Cost: about 30 µs.
    """
    u = int.from_bytes(static, "little")
    if u >= _PRIME - 1:  # not canonical, or −1, which belongs to no point
        return ()
    y = (u - 1) * pow(u + 1, -1, _PRIME) % _PRIME
    key = y.to_bytes(KEY_BYTES, "little")
    return key, twin(key)


def known_static(key: bytes) -> bytes:
    """Convert the Ed25519 public key in a handshake message to X25519. The result is cached.

    Raises:
        HandshakeFailed: `key` is not a valid Ed25519 key.
    """
    try:
        return known_x25519_public(key)
    except MalformedKey as failure:
        raise HandshakeFailed("handshake message 1 claims an invalid key") from failure


def _fields(data: bytes, *allowed: set[int]) -> dict[int, cbor.Value]:
    try:
        value = cbor.loads(data, size_max=MESSAGE_2_BYTES_MAX)
    except Malformed as failure:
        raise HandshakeFailed(str(failure)) from failure
    if type(value) is not dict or set(value) not in allowed:
        raise HandshakeFailed("handshake message 2 has unexpected fields")
    return value


def _key(value: cbor.Value) -> bytes:
    if type(value) is not bytes or len(value) != KEY_BYTES:
        raise HandshakeFailed("a key in the handshake must be 32 bytes")
    return value


def _chain(value: cbor.Value) -> bytes:
    if type(value) is not bytes or not 0 < len(value) <= membership.CHAIN_BYTES_MAX:
        raise HandshakeFailed("the membership in the handshake has an invalid size")
    return value


def _uint(value: cbor.Value, uint_max: int) -> int:
    if type(value) is not int or not 0 <= value <= uint_max:
        raise HandshakeFailed("a number in the handshake is out of range")
    return value


def _range(value: cbor.Value) -> tuple[int, int]:
    if type(value) is not list or len(value) != 2:
        raise HandshakeFailed("the handshake's protocol versions must be [lowest, highest]")
    low, high = (_uint(item, VERSION_MAX) for item in value)
    if low > high:
        raise HandshakeFailed("the handshake's protocol versions must be [lowest, highest]")
    return low, high

"""Envelopes: signed messages with an author, an audience and an expiry.

An envelope is a COSE_Sign1. Its protected header names algorithm, kind and author. Its payload is a
map of nonce, audience or topic, times, the id of the envelope that it answers, and a body whose
format depends on the kind. The signature covers the name of the network, which is not sent. The id
is not sent either; each side computes it:

    id = SHA-256(0x00 ‖ Sig_structure)

This is also the leaf hash of the envelope in a Merkle log (RFC 6962 §2.1). Spec, with every byte of
an example: docs/spec/envelope.md. Only this module checks signatures of envelopes.

COSE_Sign1 (RFC 9052 §4.2) is used in this profile:

    18([ protected: bstr, {}, payload: bstr, signature: bstr of 64 ])

The value is tagged, the payload attached, the unprotected header empty, and every length in its
shortest form. So there is only one encoding. The parser slices the received bytes and never encodes
them again, because the signature covers the bytes as they were received.
"""

import enum
import functools
import hashlib
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, cast

from identity import cbor
from identity.errors import Expired, FromTheFuture, Malformed, UnknownKind, WrongAudience
from identity.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES, SignedFormat, SigningKey, verify

_OPENING: Final = b"\xd2\x84"  # tag 18, array of 4
_SIGNATURE_HEAD: Final = b"\x58\x40"  # a byte string of 64
_TAIL_BYTES: Final = len(_SIGNATURE_HEAD) + SIGNATURE_BYTES
# The first byte of a byte string → the number of length bytes after it, and the smallest length
# that needs them (RFC 8949 §4.2.1). Eight-byte lengths exceed every limit here.
_LENGTH_BYTES: Final = {0x58: 1, 0x59: 2, 0x5A: 4}
_LENGTH_MIN: Final = {0x58: 24, 0x59: 1 << 8, 0x5A: 1 << 16}

ENVELOPE_BYTES_MAX: Final = 60 * 1024  # fits one record of the transport
SKEW_MS: Final = 5 * 60 * 1000  # the allowed difference between an author's clock and ours
TASK_LIFE_MS_MAX: Final = 30 * 24 * 3600 * 1000
GRANT_LIFE_MS_MAX: Final = 24 * 3600 * 1000
# An approval request that lasts longer is signed again for each connection.
APPROVAL_LIFE_MS_MAX: Final = 25 * 3600 * 1000
QUESTION_LIFE_MS_MAX: Final = 3_600 * 1000
ADDRESS_LIFE_MS_MAX: Final = 7 * 24 * 3600 * 1000
MEMBER_LIFE_MS_MAX: Final = 7 * 24 * 3600 * 1000
NONCE_BYTES: Final = 16
ID_BYTES: Final = 32
TOPIC_BYTES_MAX: Final = 255
NETWORK: Final = "akshi"  # the default name of the network
_NONCE, _AUDIENCE, _TOPIC, _ISSUED, _EXPIRES, _IN_REPLY_TO, _BODY = range(1, 8)
_ALGORITHM, _CONTENT_TYPE, _KEY_ID = 1, 3, 4  # RFC 9052 §3.1
_EDDSA: Final = -8  # RFC 9053 §2.2
_FIELDS: Final = frozenset(range(_NONCE, _BODY + 1))
_UINT_MAX: Final = (1 << 64) - 1


class Sign1(NamedTuple):
    """The parts of a COSE_Sign1 signed message (RFC 9052).

    `protected` and `payload` are the raw contents. `protected_item` and `payload_item` are the same
    values encoded as CBOR byte strings, with their type and length prefix.
    """

    protected: bytes
    payload: bytes
    signature: bytes
    protected_item: bytes
    payload_item: bytes


def join_sign1(protected_item: bytes, payload_item: bytes, signature: bytes) -> bytes:
    """Assemble an encoded COSE_Sign1 message from its protected header, payload and signature.

    The first two must already be encoded as CBOR byte strings. `signature` is the raw signature.
    """
    return b"".join((_OPENING, protected_item, b"\xa0", payload_item, _SIGNATURE_HEAD, signature))


def to_be_signed(protected_item: bytes, aad_item: bytes, payload_item: bytes) -> bytes:
    """Return the bytes that a COSE_Sign1 signature covers: the Sig_structure of RFC 9052 §4.4.

    Each argument must already be encoded as a CBOR byte string, with its type and length prefix.
    """
    return SignedFormat.COSE.value + protected_item + aad_item + payload_item


def split_sign1(data: bytes) -> Sign1:
    """Split a COSE_Sign1 into its parts without verifying it.

    Raises:
        Malformed: The data is not a tagged four-item array, has an unprotected header or a
            non-minimal length, is truncated, or has trailing bytes.
    """
    if not data.startswith(_OPENING):
        raise Malformed("cbor", "expected tag 18 around an array of 4 items")
    protected_start, protected_end = _byte_string_at(data, len(_OPENING))
    if data[protected_end : protected_end + 1] != b"\xa0":
        raise Malformed("cbor", "the unprotected header must be the empty map")
    payload_start, payload_end = _byte_string_at(data, protected_end + 1)
    if len(data) != payload_end + _TAIL_BYTES:
        raise Malformed("cbor", "the envelope is truncated, or has trailing bytes")
    if data[payload_end : payload_end + 2] != _SIGNATURE_HEAD:
        raise Malformed("cbor", f"the signature must be a {SIGNATURE_BYTES}-byte string")
    return Sign1(
        data[protected_start:protected_end],
        data[payload_start:payload_end],
        data[payload_end + 2 :],
        data[len(_OPENING) : protected_end],
        data[protected_end + 1 : payload_end],
    )


def byte_string(content: bytes) -> bytes:
    """Return `content` as a CBOR byte string."""
    size = len(content)
    if size < 24:
        return bytes((0x40 | size,)) + content
    if size < 1 << 8:
        return bytes((0x58, size)) + content
    if size < 1 << 16:
        return b"\x59" + size.to_bytes(2, "big") + content
    return b"\x5a" + size.to_bytes(4, "big") + content


def _byte_string_at(data: bytes, at: int) -> tuple[int, int]:
    """Return the start and end offsets of the content of the CBOR byte string at offset `at`."""
    if at >= len(data):
        raise Malformed("cbor", "truncated")
    first = data[at]
    if 0x40 <= first < 0x58:
        start = at + 1
        end = start + first - 0x40
    elif first in _LENGTH_BYTES:
        start = at + 1 + _LENGTH_BYTES[first]
        size = int.from_bytes(data[at + 1 : start], "big")
        if size < _LENGTH_MIN[first]:
            raise Malformed("cbor", "a length is not in its shortest form")
        end = start + size
    else:
        raise Malformed("cbor", "expected a byte string")
    if end > len(data):
        raise Malformed("cbor", "truncated")
    return start, end


class Kind(enum.Enum):
    """The purpose of an envelope. Its content type is application/akshi-<value>+cbor."""

    TASK = "task"
    RECEIPT = "receipt"
    PROGRESS = "progress"
    RESULT = "result"
    CANCEL = "cancel"
    QUESTION = "question"
    REPLY = "reply"
    PIECE = "piece"
    CHECKPOINT = "checkpoint"
    ATTESTATION = "attestation"
    REVOCATION = "revocation"
    GRANT = "grant"
    APPROVAL_REQUEST = "approval-request"
    APPROVAL = "approval"
    RECONCILE = "reconcile"
    RECONCILED = "reconciled"
    ADDRESS = "address"
    REGISTRAR = "registrar"
    MEMBER = "member"
    REVOKED_MEMBERS = "revoked-members"

    # Members are singletons, so hash by identity. `Enum.__hash__` is slow Python code.
    __hash__ = object.__hash__

    @property
    def content_type(self) -> str:
        return f"application/akshi-{self.value}+cbor"


class _Rule(NamedTuple):
    """The payload constraints for one kind of envelope."""

    direct: bool = False  # must have an audience and no topic
    answers: bool = False  # must have `in_reply_to`
    must_expire: bool = False
    never_expires: bool = False
    life_ms_max: int = _UINT_MAX


_RULES: Final = {
    Kind.TASK: _Rule(direct=True, must_expire=True, life_ms_max=TASK_LIFE_MS_MAX),
    Kind.RECEIPT: _Rule(direct=True),
    Kind.PROGRESS: _Rule(direct=True, answers=True),
    Kind.RESULT: _Rule(direct=True, answers=True),
    Kind.CANCEL: _Rule(direct=True, answers=True),
    Kind.QUESTION: _Rule(direct=True, answers=True),
    Kind.REPLY: _Rule(direct=True, answers=True),
    Kind.PIECE: _Rule(direct=True, answers=True),
    Kind.CHECKPOINT: _Rule(),
    Kind.ATTESTATION: _Rule(must_expire=True),
    Kind.REVOCATION: _Rule(never_expires=True),
    Kind.GRANT: _Rule(direct=True, must_expire=True, life_ms_max=GRANT_LIFE_MS_MAX),
    Kind.APPROVAL_REQUEST: _Rule(direct=True, must_expire=True, life_ms_max=APPROVAL_LIFE_MS_MAX),
    Kind.APPROVAL: _Rule(direct=True, must_expire=True, life_ms_max=APPROVAL_LIFE_MS_MAX),
    Kind.RECONCILE: _Rule(direct=True, must_expire=True, life_ms_max=QUESTION_LIFE_MS_MAX),
    Kind.RECONCILED: _Rule(direct=True, answers=True),
    Kind.ADDRESS: _Rule(must_expire=True, life_ms_max=ADDRESS_LIFE_MS_MAX),
    Kind.REGISTRAR: _Rule(direct=True),
    Kind.MEMBER: _Rule(direct=True, answers=True, must_expire=True, life_ms_max=MEMBER_LIFE_MS_MAX),
    Kind.REVOKED_MEMBERS: _Rule(answers=True, never_expires=True),
}


def _protected_before_key(kind: Kind) -> bytes:
    """Return the start of the COSE protected header for envelopes of this `kind`.

    Appending the author's public key completes the header.
    """
    header = cbor.dumps(
        {_ALGORITHM: _EDDSA, _CONTENT_TYPE: kind.content_type, _KEY_ID: bytes(PUBLIC_KEY_BYTES)}
    )
    return header[:-PUBLIC_KEY_BYTES]


# A protected header has only one encoding, so it is compared and not decoded.
_HEADERS: Final = {kind: _protected_before_key(kind) for kind in Kind}
_KINDS: Final = {header: kind for kind, header in _HEADERS.items()}


class Header(NamedTuple):
    """The kind and the claimed author of an envelope, before anything is verified."""

    kind: Kind
    author: bytes


class Unopened(NamedTuple):
    """The parts of an envelope whose header was read but whose signature was not verified."""

    header: Header
    parts: Sign1
    data: bytes


class Envelope(NamedTuple):
    """An envelope with a verified signature. Its `body` has not been validated yet."""

    id: bytes
    author: bytes
    kind: Kind
    nonce: bytes
    audience: bytes | None
    topic: str | None
    issued_ms: int
    expires_ms: int | None
    in_reply_to: bytes | None
    body: bytes
    raw: bytes


class _Payload(NamedTuple):
    nonce: bytes
    audience: bytes | None
    topic: str | None
    issued_ms: int
    expires_ms: int | None
    in_reply_to: bytes | None
    body: bytes


def seal(
    key: SigningKey,
    *,
    kind: Kind,
    body: bytes,
    network: str,
    nonce: bytes,
    issued_ms: int,
    expires_ms: int | None = None,
    audience: bytes | None = None,
    topic: str | None = None,
    in_reply_to: bytes | None = None,
) -> tuple[bytes, bytes]:
    """Sign an envelope, and return its ID and its encoding.

    `nonce` is 16 random bytes and must never be reused. Times are Unix timestamps in milliseconds.
    `audience` is the recipient's public key, and is mutually exclusive with `topic`. `in_reply_to`
    is another envelope's ID. Signing takes about 25 µs.

    Raises:
        Malformed: The fields are invalid for `kind`, or the envelope exceeds
            ENVELOPE_BYTES_MAX. Use a blob for larger content.
    """
    fields = {
        _NONCE: nonce,
        _AUDIENCE: audience,
        _TOPIC: topic,
        _ISSUED: issued_ms,
        _EXPIRES: expires_ms,
        _IN_REPLY_TO: in_reply_to,
        _BODY: body,
    }
    present = {field: value for field, value in fields.items() if value is not None}
    _check_payload(kind, present)
    protected_item = byte_string(_HEADERS[kind] + key.public_key)
    payload_item = byte_string(cbor.dumps(cast("cbor.Value", present)))
    signed = to_be_signed(protected_item, _aad_item(network), payload_item)
    data = join_sign1(protected_item, payload_item, key.sign_as(SignedFormat.COSE, signed))
    _check_size(data)
    return _leaf_hash(signed), data


class Author:
    """Sign envelopes with one key for one network.

    Each envelope gets a fresh nonce, so two tasks with the same text have different IDs.
    """

    def __init__(self, key: SigningKey, *, network: str, nonce: Callable[[], bytes]) -> None:
        """Create an author for `network`; each call of `nonce` returns 16 fresh random bytes."""
        self._key = key
        self._network = network
        self.nonce = nonce
        self.mac = key.mac

    @property
    def public_key(self) -> bytes:
        return self._key.public_key

    def seal(
        self,
        kind: Kind,
        body: bytes,
        *,
        issued_ms: int,
        audience: bytes | None = None,
        in_reply_to: bytes | None = None,
        expires_ms: int | None = None,
    ) -> tuple[bytes, bytes]:
        """Sign an envelope and return its ID and encoding. See the `seal` function for errors."""
        return seal(
            self._key,
            kind=kind,
            body=body,
            network=self._network,
            nonce=self.nonce(),
            issued_ms=issued_ms,
            expires_ms=expires_ms,
            audience=audience,
            in_reply_to=in_reply_to,
        )


def peek(data: bytes) -> Header:
    """Return an envelope's kind and claimed author, checking its structure but not its signature.

    Raises:
        Malformed, UnknownKind.

    Cost: 2 µs.
    """
    return unopened(data).header


def unopened(data: bytes) -> Unopened:
    """Split an envelope into its parts, without verifying its signature.

    Raises Malformed or UnknownKind if its structure or header is invalid.
    """
    parts = _split(data)
    return Unopened(_read_header(parts.protected), parts, data)


def own_payload(data: bytes) -> tuple[int, bytes]:
    """Return an envelope's issue time and body, without verifying its signature."""
    parts = _split(data)
    payload = _read_payload(_read_header(parts.protected).kind, parts.payload)
    return payload.issued_ms, payload.body


def envelope_id(data: bytes, *, network: str) -> bytes:
    """Return the id of an envelope without checking its signature.

    Raises:
        Malformed.
    """
    parts = _split(data)
    signed = to_be_signed(parts.protected_item, _aad_item(network), parts.payload_item)
    return _leaf_hash(signed)


def open_envelope(
    data: bytes | Unopened, *, network: str, me: bytes | None, now_ms: int, clock_high_ms: int = 0
) -> Envelope:
    """Verify `data` and return the envelope.

    This does no I/O, and costs one Ed25519 verification plus 12 µs.

    Args:
        data: Up to ENVELOPE_BYTES_MAX bytes, or the result of `unopened`.
        network: Our network's name. Envelopes from other networks fail the signature check.
        me: Our public key, or None to reject all envelopes that have an audience.
        now_ms: The current Unix time in milliseconds.
        clock_high_ms: The latest time ever stored, so that setting the clock back does not
            revive expired envelopes.

    Raises, in the order of the checks:
        Malformed: The size or outer structure is invalid. Drop the link.
        UnknownKind: The content type is unknown, perhaps because the sender is newer.
        BadSignature: The author did not sign these bytes for this network. Drop the link.
        Malformed: The payload is invalid for its kind. Drop the link.
        WrongAudience, Expired, FromTheFuture: Reject the envelope, but keep the link.
    """
    (kind, author), parts, raw = data if type(data) is Unopened else unopened(cast("bytes", data))
    signed = to_be_signed(parts.protected_item, _aad_item(network), parts.payload_item)
    # Verify first, so that the payload decoder only sees signed data.
    verify(author, signed, parts.signature)
    payload = _read_payload(kind, parts.payload)
    if payload.audience is not None and payload.audience != me:
        raise WrongAudience(payload.audience)
    if payload.expires_ms is not None and payload.expires_ms <= max(now_ms, clock_high_ms):
        raise Expired(payload.expires_ms, now_ms=max(now_ms, clock_high_ms))
    if payload.issued_ms > now_ms + SKEW_MS:
        raise FromTheFuture(payload.issued_ms, now_ms=now_ms)
    return Envelope(_leaf_hash(signed), author, kind, *payload, raw)


def _check_size(data: bytes) -> None:
    if len(data) > ENVELOPE_BYTES_MAX:
        size = f"{len(data)} bytes, at most {ENVELOPE_BYTES_MAX} are allowed"
        raise Malformed("envelope", size)


def _split(data: bytes) -> Sign1:
    _check_size(data)
    try:
        return split_sign1(data)
    except Malformed as failure:
        raise Malformed("envelope", failure.why) from failure


def _read_header(protected: bytes) -> Header:
    kind = _KINDS.get(protected[:-PUBLIC_KEY_BYTES])
    if kind is None:
        raise _why_not_a_header(protected)
    return Header(kind, protected[-PUBLIC_KEY_BYTES:])


def _why_not_a_header(protected: bytes) -> Malformed | UnknownKind:
    """Return the error for an unrecognized protected header: Malformed or UnknownKind."""
    try:
        header = cbor.loads(protected)
    except Malformed as failure:
        return Malformed("envelope", f"protected header: {failure.why}")
    if type(header) is not dict or list(header) != [_ALGORITHM, _CONTENT_TYPE, _KEY_ID]:
        return Malformed("envelope", "the protected header must be {1, 3, 4}")
    if header[_ALGORITHM] != _EDDSA:
        return Malformed("envelope", "the algorithm must be -8, eddsa")
    key_id = header[_KEY_ID]
    content_type = header[_CONTENT_TYPE]
    if type(key_id) is not bytes or len(key_id) != PUBLIC_KEY_BYTES:
        return Malformed("envelope", "the key id must be a public key of 32 bytes")
    if type(content_type) is not str:
        return Malformed("envelope", "the content type must be text")
    return UnknownKind(content_type)


def _read_payload(kind: Kind, data: bytes) -> _Payload:
    try:
        fields = cbor.loads(data, size_max=ENVELOPE_BYTES_MAX)
    except Malformed as failure:
        raise Malformed("envelope", f"payload: {failure.why}") from failure
    if type(fields) is not dict:
        raise Malformed("envelope", "the payload must be a map")
    return _check_payload(kind, fields)


def _check_payload(kind: Kind, fields: Mapping[Any, object]) -> _Payload:
    """Validate and return an envelope's payload fields, including the rules specific to `kind`."""
    if not _FIELDS.issuperset(fields) or None in fields.values():
        raise Malformed("envelope", "a payload field is null, or its key is not one of 1 to 7")
    get = fields.get
    nonce = get(_NONCE)
    body = get(_BODY)
    issued_ms = get(_ISSUED)
    if type(nonce) is not bytes or len(nonce) != NONCE_BYTES:
        raise Malformed("envelope", "the nonce must be 16 bytes")
    if type(body) is not bytes:
        raise Malformed("envelope", "the body must be bytes")
    if type(issued_ms) is not int or not 0 <= issued_ms <= _UINT_MAX:
        raise Malformed("envelope", "the time of issue must be an unsigned integer")
    audience = get(_AUDIENCE)
    topic = get(_TOPIC)
    if audience is not None and (type(audience) is not bytes or len(audience) != PUBLIC_KEY_BYTES):
        raise Malformed("envelope", "the audience must be a public key of 32 bytes")
    if topic is not None and not _is_topic(topic):
        raise Malformed("envelope", f"the topic must be 1 to {TOPIC_BYTES_MAX} bytes of text")
    expires_ms = get(_EXPIRES)
    in_reply_to = get(_IN_REPLY_TO)
    if expires_ms is not None and (
        type(expires_ms) is not int or not issued_ms < expires_ms <= _UINT_MAX
    ):
        raise Malformed("envelope", "the envelope must expire after its time of issue")
    if in_reply_to is not None and (type(in_reply_to) is not bytes or len(in_reply_to) != ID_BYTES):
        raise Malformed("envelope", "in_reply_to must be an id of 32 bytes")
    payload = _Payload(
        nonce, audience, cast("str | None", topic), issued_ms, expires_ms, in_reply_to, body
    )
    _check_rule(kind, payload)
    return payload


def _check_rule(kind: Kind, payload: _Payload) -> None:
    rule = _RULES[kind]
    if payload.topic is not None and (rule.direct or payload.audience is not None):
        raise Malformed("envelope", "expected an audience or a topic, not both")
    if rule.direct and payload.audience is None:
        raise Malformed("envelope", f"a {kind.value} must have an audience (a recipient)")
    if rule.answers and payload.in_reply_to is None:
        raise Malformed("envelope", f"a {kind.value} must specify what it replies to")
    if payload.expires_ms is None:
        if rule.must_expire:
            raise Malformed("envelope", f"a {kind.value} must expire, but has no expiry time")
    elif rule.never_expires:
        raise Malformed("envelope", f"a {kind.value} must not expire")
    elif payload.expires_ms - payload.issued_ms > rule.life_ms_max:
        raise Malformed(
            "envelope", f"a {kind.value} may be valid for at most {rule.life_ms_max} ms"
        )


def _is_topic(topic: object) -> bool:
    return type(topic) is str and 0 < len(topic.encode()) <= TOPIC_BYTES_MAX


@functools.lru_cache(maxsize=8)  # a process uses one network; tests use a few
def _aad_item(network: str) -> bytes:
    """Encode the COSE `external_aad` that binds a signature to `network`.

    This data is covered by the signature, but is not included in the envelope.
    """
    return byte_string(cbor.dumps(["akshi-mesh/envelope", 1, network]))


def _leaf_hash(signed: bytes) -> bytes:
    return hashlib.sha256(b"\x00" + signed).digest()

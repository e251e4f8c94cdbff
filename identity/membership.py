"""Fleet certificates: the registrar's appointment, memberships and revocation lists.

    fleet key ──appoints──▶ registrar ──admits──▶ member      a name and tags, for 7 days
    (offline)                   └──────revokes──▶ a numbered list of keys and invitations

A membership or revocation list is a chain of two envelopes that starts with the registrar's
certificate, so anyone with the fleet's public key can verify it offline. Membership grants no
permissions: each node decides what a tag may do (see `identity.trust.Fleet`).

See docs/spec/fleet.md for the format and a worked example.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from identity import cbor, envelope
from identity.cbor import OPTIONAL, Between, Length, Packed, Record
from identity.envelope import Envelope, Kind
from identity.errors import (
    Expired,
    FromTheFuture,
    Malformed,
    MalformedKey,
    TrustRefused,
    UnknownKind,
    WrongAudience,
)
from identity.keys import PUBLIC_KEY_BYTES, Did, SigningKey, check_public_key
from identity.trust import TAGS_MAX, check_tags, is_petname, is_tag, matches

__all__ = [
    "LIFE_MS",
    "TAGS_MAX",
    "Appointment",
    "Membership",
    "RevocationList",
    "appoint",
    "check_tags",
    "is_tag",
    "make_membership",
    "make_revocations",
    "open_appointment",
    "open_membership",
    "open_revocations",
]

LIFE_MS: Final = envelope.MEMBER_LIFE_MS_MAX
CHAIN_BYTES_MAX: Final = 2_048  # the longest names and the most tags take 1,830
LIST_BYTES_MAX: Final = envelope.ENVELOPE_BYTES_MAX  # fits in one link or broker message
REVOKED_KEYS_MAX: Final = 1_600
REVOKED_INVITATIONS_MAX: Final = 128
NUMBER_MAX: Final = (1 << 53) - 1  # the largest safe integer in JavaScript
_FORMAT: Final = "membership"


@dataclass(frozen=True, slots=True)
class _AppointmentBody(Record):
    BYTES_MAX: ClassVar = CHAIN_BYTES_MAX
    FORMAT: ClassVar = _FORMAT

    name: Annotated[str, 1]
    tags: Annotated[frozenset[str], 2, Length(0, TAGS_MAX)]

    def check(self) -> None:
        _check_name(self.name)
        check_tags(pattern.replace("*", "x") for pattern in self.tags)


@dataclass(frozen=True, slots=True)
class _MemberBody(Record):
    BYTES_MAX: ClassVar = CHAIN_BYTES_MAX
    FORMAT: ClassVar = _FORMAT

    name: Annotated[str, 1]
    tags: Annotated[frozenset[str], 2, Length(0, TAGS_MAX)]
    invitation: Annotated[bytes, 3, OPTIONAL, Length(PUBLIC_KEY_BYTES)] = b""

    def check(self) -> None:
        _check_name(self.name)
        check_tags(self.tags)


@dataclass(frozen=True, slots=True)
class _ListBody(Record):
    BYTES_MAX: ClassVar = LIST_BYTES_MAX
    FORMAT: ClassVar = _FORMAT

    number: Annotated[int, 1, Between(1, NUMBER_MAX)]
    keys: Annotated[tuple[bytes, ...], 2, Packed(PUBLIC_KEY_BYTES), Length(0, REVOKED_KEYS_MAX)]
    invitations: Annotated[
        tuple[bytes, ...], 3, Packed(PUBLIC_KEY_BYTES), Length(0, REVOKED_INVITATIONS_MAX)
    ]

    def check(self) -> None:
        if any(list(keys) != sorted(set(keys)) for keys in (self.keys, self.invitations)):
            raise Malformed(
                _FORMAT, "a revocation list must have its keys in order, without duplicates"
            )


@dataclass(frozen=True, slots=True)
class Appointment:
    """A certificate, signed with the fleet's key, that lets the node `registrar` admit members.

    `tags` holds glob patterns for the tags that the registrar may assign to members.
    """

    id: bytes
    fleet: bytes
    registrar: bytes
    name: str  # the fleet's suggested name; each node may choose its own
    tags: frozenset[str]
    issued_ms: int
    until_ms: int | None
    raw: bytes

    def may_give(self, tag: str) -> bool:
        return any(matches(pattern, tag) for pattern in self.tags)


@dataclass(frozen=True, slots=True)
class Membership:
    """A verified certificate that the node `key` is a member of a fleet.

    `invitation` is the public key of the invitation that the node joined with, or empty.
    """

    appointment: Appointment
    key: bytes
    name: str
    tags: frozenset[str]
    invitation: bytes
    issued_ms: int
    until_ms: int
    raw: bytes

    @property
    def fleet(self) -> bytes:
        return self.appointment.fleet

    @property
    def registrar(self) -> bytes:
        return self.appointment.registrar

    def is_over(self, now_ms: int) -> bool:
        return self.until_ms <= now_ms


@dataclass(frozen=True, slots=True)
class RevocationList:
    """A fleet's verified list of revoked keys and invitations.

    Of two such lists, the one with the higher `rank` applies.
    """

    appointment: Appointment
    number: int
    keys: frozenset[bytes]
    invitations: frozenset[bytes]
    raw: bytes

    @property
    def fleet(self) -> bytes:
        return self.appointment.fleet

    @property
    def rank(self) -> tuple[int, int]:
        """A sort key that decides which of two revocation lists applies.

        A list from a more recently appointed registrar (the node that admits members) always ranks
        higher, so that a compromised registrar can be replaced.
        """
        return self.appointment.issued_ms, self.number

    def revokes(self, key: bytes, invitation: bytes, registrar: bytes, appointed_ms: int) -> bool:
        """Return whether this list invalidates a fleet membership.

        This is true if the member's `key` or `invitation` is listed, or if the node that issued the
        membership (`registrar`, appointed at `appointed_ms`) has been replaced. It counts as
        replaced if a different, more recently appointed registrar signed this list.
        """
        ours = self.appointment
        is_replaced = registrar != ours.registrar and appointed_ms < ours.issued_ms
        return is_replaced or key in self.keys or invitation in self.invitations


def appoint(
    fleet_key: SigningKey,
    registrar: bytes,
    *,
    name: str,
    tags: Iterable[str] = ("*",),
    network: str,
    nonce: bytes,
    issued_ms: int,
    until_ms: int | None = None,
) -> Appointment:
    """Issue a certificate that lets the node `registrar` admit members to the fleet.

    `tags` are the tags that it may give to members, with `*` as a wildcard.

    Raises:
        Malformed: A name, tag, key or time is invalid.
    """
    data = envelope.seal(
        fleet_key,
        kind=Kind.REGISTRAR,
        body=_AppointmentBody(name, frozenset(tags)).encode(),
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
        expires_ms=until_ms,
        audience=_validated_key(registrar),
    )[1]
    return open_appointment(data, network=network, now_ms=issued_ms, registrar=registrar)


def make_membership(
    registrar_key: SigningKey,
    appointment: Appointment,
    member: bytes,
    *,
    name: str,
    tags: Iterable[str],
    invitation: bytes = b"",
    network: str,
    nonce: bytes,
    issued_ms: int,
    until_ms: int | None = None,
) -> Membership:
    """Sign a certificate that makes the node `member` a member of a fleet.

    `appointment` is the certificate that lets `registrar_key` admit members to that fleet. Without
    `until_ms`, the membership lasts 7 days or until `appointment` expires, whichever is sooner.

    Raises:
        Malformed: A name, tag, key or time is invalid.
        TrustRefused: The certificate belongs to another node, or does not allow a tag.
    """
    if until_ms is None:
        until_ms = min(issued_ms + LIFE_MS, appointment.until_ms or NUMBER_MAX)
    data = envelope.seal(
        registrar_key,
        kind=Kind.MEMBER,
        body=_MemberBody(name, frozenset(tags), invitation).encode(),
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
        expires_ms=until_ms,
        audience=_validated_key(member),
        in_reply_to=appointment.id,
    )[1]
    chain = cbor.dumps([appointment.raw, data])
    return open_membership(chain, network=network, now_ms=issued_ms, holder=member)


def make_revocations(
    registrar_key: SigningKey,
    appointment: Appointment,
    *,
    number: int,
    keys: Iterable[bytes],
    invitations: Iterable[bytes],
    network: str,
    nonce: bytes,
    issued_ms: int,
) -> RevocationList:
    """Sign version `number` of the revocation list. Pass all revocations, not just new ones.

    Raises:
        Malformed: There are too many keys or invitations.
        TrustRefused: The certificate belongs to another node.
    """
    body = _ListBody(number, tuple(sorted(set(keys))), tuple(sorted(set(invitations))))
    data = envelope.seal(
        registrar_key,
        kind=Kind.REVOKED_MEMBERS,
        body=body.encode(),
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
        in_reply_to=appointment.id,
    )[1]
    return open_revocations(cbor.dumps([appointment.raw, data]), network=network, now_ms=issued_ms)


def fleet_of(chain: bytes) -> bytes:
    """Return the fleet key that a membership or revocation list claims, without verifying it.

    Raises:
        Malformed: `chain` is not an array of two envelopes.
    """
    return _unopened(_split(chain, LIST_BYTES_MAX)[0], Kind.REGISTRAR).header.author


def open_appointment(data: bytes, *, network: str, now_ms: int, registrar: bytes) -> Appointment:
    """Verify a certificate that lets the node `registrar` admit members to a fleet.

    Raises an IdentityError if it is malformed, forged, not currently valid, or for another node.
    """
    appointment = _appointment(data, registrar, network)
    _check_time(appointment.issued_ms, appointment.until_ms, now_ms)
    return appointment


def open_membership(
    data: bytes, *, network: str, now_ms: int, holder: bytes, may_be_over: bool = False
) -> Membership:
    """Verify a membership's two signatures and its validity period.

    The caller must still check that the fleet is trusted and the member is not revoked.

    Args:
        data: At most CHAIN_BYTES_MAX bytes.
        network: Our network's name.
        now_ms: The current wall-clock time.
        holder: The member's public key, already authenticated by the caller.
        may_be_over: Accept an expired membership, for renewal or to verify old entries.

    Raises:
        Malformed: The data is not a registrar certificate followed by a membership.
        BadSignature: A signature is invalid or is for another network.
        TrustRefused: The membership is for another node, or exceeds the certificate.
        Expired, FromTheFuture: The membership is outside its validity period.
    """
    appointment, opened = _open_chain(_split(data, CHAIN_BYTES_MAX), Kind.MEMBER, holder, network)
    body = _MemberBody.decode(opened.body)
    until_ms = opened.expires_ms
    assert until_ms is not None, "a membership must expire"
    if appointment.until_ms is not None and until_ms > appointment.until_ms:
        raise _refused("the member's certificate outlives its registrar's certificate")
    for tag in sorted(body.tags):
        if not appointment.may_give(tag):
            raise _refused(f"the fleet's registrar may not give the tag {tag}")
    issued_ms = max(opened.issued_ms, appointment.issued_ms)
    _check_time(issued_ms, None if may_be_over else until_ms, now_ms)
    return Membership(
        appointment, holder, body.name, body.tags, body.invitation, opened.issued_ms, until_ms, data
    )


def open_revocations(data: bytes, *, network: str, now_ms: int) -> RevocationList:
    """Verify a fleet's revocation list, or raise an IdentityError.

    The signer's certificate must not have expired. A future issue time is accepted, because a wrong
    clock must not delay a revocation.
    """
    parts = _split(data, LIST_BYTES_MAX)
    appointment, opened = _open_chain(parts, Kind.REVOKED_MEMBERS, None, network)
    _check_time(0, appointment.until_ms, now_ms)
    body = _ListBody.decode(opened.body)
    keys = frozenset(body.keys)
    invitations = frozenset(body.invitations)
    return RevocationList(appointment, body.number, keys, invitations, data)


def _open_chain(
    parts: tuple[bytes, bytes], kind: Kind, audience: bytes | None, network: str
) -> tuple[Appointment, Envelope]:
    second = _unopened(parts[1], kind)
    appointment = _appointment(parts[0], second.header.author, network)
    opened = _open(second, audience, network)
    if opened.in_reply_to != appointment.id:
        raise _refused("the member's certificate refers to a different registrar certificate")
    return appointment, opened


def _appointment(data: bytes, registrar: bytes, network: str) -> Appointment:
    opened = _open(_unopened(data, Kind.REGISTRAR), registrar, network)
    body = _AppointmentBody.decode(opened.body)
    times = opened.issued_ms, opened.expires_ms
    return Appointment(opened.id, opened.author, registrar, body.name, body.tags, *times, data)


def _open(part: envelope.Unopened, audience: bytes | None, network: str) -> Envelope:
    """Verify a certificate's envelope without checking that it is valid at the current time.

    `_check_time` makes that check separately.
    """
    try:
        issued_ms = envelope.own_payload(part.data)[0]
        opened = envelope.open_envelope(part, network=network, me=audience, now_ms=issued_ms)
    except Malformed as failure:
        raise Malformed(_FORMAT, failure.why) from failure
    except WrongAudience as failure:
        raise _refused(
            f"the {part.header.kind.value} certificate was issued to another node, "
            f"{Did(failure.audience)}"
        ) from failure
    if max(issued_ms, opened.expires_ms or 0) > NUMBER_MAX:
        raise Malformed(_FORMAT, "a timestamp is out of range")
    return opened


def _split(data: bytes, bytes_max: int) -> tuple[bytes, bytes]:
    try:
        parts = cbor.loads(data, size_max=bytes_max, values_max=3)
    except Malformed as failure:
        raise Malformed(_FORMAT, failure.why) from failure
    match parts:
        case [bytes(first), bytes(second)]:
            return first, second
    raise Malformed(_FORMAT, "expected an array of two byte strings as the signature chain")


def _unopened(part: bytes, kind: Kind) -> envelope.Unopened:
    try:
        unopened = envelope.unopened(part)
    except (Malformed, UnknownKind) as failure:
        raise Malformed(_FORMAT, str(failure)) from failure
    if unopened.header.kind is not kind:
        raise Malformed(_FORMAT, f"expected a {kind.value}, not a {unopened.header.kind.value}")
    return unopened


def _check_time(issued_ms: int, until_ms: int | None, now_ms: int) -> None:
    if until_ms is not None and until_ms <= now_ms:
        raise Expired(until_ms, now_ms=now_ms)
    if issued_ms > now_ms + envelope.SKEW_MS:
        raise FromTheFuture(issued_ms, now_ms=now_ms)


def _check_name(name: str) -> None:
    if not is_petname(name):
        raise Malformed(
            "name",
            "expected at most 64 letters, digits, '.', '_' or '-'; 'self' is reserved",
            text=name,
        )


def _validated_key(key: bytes) -> bytes:
    try:
        check_public_key(key)
    except MalformedKey as failure:
        raise Malformed(_FORMAT, str(failure)) from failure
    return key


def _refused(why: str) -> TrustRefused:
    return TrustRefused(f"membership refused: {why}")

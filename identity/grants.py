"""Grants: signed permissions that one node gives to another, which may delegate a subset.

    C ──grants──▶ D ──delegates──▶ E         E presents the whole chain to C
        a2a:*         a2a:reader

A chain has at most four links. Each is a `grant` envelope whose author is the issuer, whose
audience is the holder, and whose body lists the permissions. A link expires within a day and refers
to its parent. `open_grant` checks that no link allows more than its parent, outlives it, or forms a
cycle.

See docs/spec/grants.md for the format and a worked example.
"""

import base64
import binascii
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from identity import cbor, envelope
from identity.cbor import Length, Record
from identity.errors import (
    Malformed,
    MalformedKey,
    UnknownKind,
    WrongAudience,
    grant_refused,
)
from identity.keys import Did, SigningKey, check_public_key
from identity.trust import Right, Scope, matches

LINKS_MAX: Final = 4
CHAIN_BYTES_MAX: Final = 4_096
RIGHTS_MAX: Final = 64
LIFE_MS_MAX: Final = envelope.GRANT_LIFE_MS_MAX
TEXT_PREFIX: Final = "akshi-grant:"
_TEXT_CHARS_MAX: Final = len(TEXT_PREFIX) + CHAIN_BYTES_MAX * 4 // 3 + 4


@dataclass(frozen=True, slots=True)
class _GrantBody(Record):
    BYTES_MAX: ClassVar = CHAIN_BYTES_MAX
    FORMAT: ClassVar = "grant"

    depth: Annotated[int, 1]
    rights: Annotated[frozenset[Right], 2, Length(0, RIGHTS_MAX)]
    scope: Annotated[Scope, 3]


@dataclass(frozen=True, slots=True)
class GrantHop:
    """One link in a grant chain: `issuer` gives `holder` these permissions until `until_ms`."""

    id: bytes
    issuer: bytes
    holder: bytes
    rights: frozenset[Right]
    scope: Scope
    until_ms: int
    issued_ms: int

    def covers(self, act: str, target: str) -> bool:
        return any(right.covers(act, target) for right in self.rights)


@dataclass(frozen=True, slots=True)
class Grant:
    """A verified chain of signed permission grants, each delegated by the previous holder.

    The signatures, order and limits of the chain have been checked.
    """

    links: tuple[GrantHop, ...]
    raw: bytes

    @property
    def last(self) -> GrantHop:
        """The last delegation in the chain, which defines the final holder's permissions."""
        return self.links[-1]

    @property
    def id(self) -> bytes:
        return self.last.id

    @property
    def issuer(self) -> bytes:
        """The public key of the original issuer, on whose node the grant is valid."""
        return self.links[0].issuer

    @property
    def holder(self) -> bytes:
        return self.last.holder

    @property
    def until_ms(self) -> int:
        return self.last.until_ms

    @property
    def keys(self) -> tuple[bytes, ...]:
        """Return the public keys of the chain, from the issuer to the holder."""
        return self.issuer, *(link.holder for link in self.links)

    def is_over(self, now_ms: int) -> bool:
        """Return whether the grant has expired.

        For `now_ms`, pass the highest wall-clock time seen so far, so that setting the clock back
        cannot revive a grant.
        """
        return self.until_ms <= now_ms

    def __str__(self) -> str:
        """Encode the grant as a copyable token of at most 5,500 characters."""
        return TEXT_PREFIX + base64.urlsafe_b64encode(self.raw).decode().rstrip("=")


def make_grant(
    key: SigningKey,
    holder: bytes,
    *,
    rights: Iterable[Right],
    scope: Scope,
    network: str,
    nonce: bytes,
    issued_ms: int,
    until_ms: int,
    parent: Grant | None = None,
) -> Grant:
    """Issue a new grant to `holder`, or delegate a subset of `parent`.

    Raises:
        TrustRefused: The grant exceeds or outlives its parent, forms a cycle, or `key` does
            not hold the parent.
        Malformed: The lifetime is invalid, the chain is too large, or the holder's key is weak.
    """
    before = parent.links if parent else ()
    if parent and parent.holder != key.public_key:
        raise grant_refused("this node cannot delegate a grant that it does not hold")
    body = _GrantBody(len(before) + 1, frozenset(rights), scope).encode()
    try:
        check_public_key(holder)
        data = envelope.seal(
            key,
            kind=envelope.Kind.GRANT,
            body=body,
            network=network,
            nonce=nonce,
            issued_ms=issued_ms,
            expires_ms=until_ms,
            audience=holder,
            in_reply_to=parent.id if parent else None,
        )[1]
    except (Malformed, MalformedKey) as failure:
        raise Malformed("grant", str(failure)) from failure
    raw = cbor.dumps([*(_split(parent.raw) if parent else ()), data])
    return open_grant(raw, network=network, now_ms=issued_ms, holder=holder)


def open_grant(
    data: bytes,
    *,
    network: str,
    now_ms: int,
    clock_high_ms: int = 0,
    holder: bytes,
    issuer: bytes | None = None,
) -> Grant:
    """Verify a grant chain and return the grant.

    Each link costs one Ed25519 verification plus 20 µs, so the cheap checks run first.

    Args:
        data: At most CHAIN_BYTES_MAX bytes.
        network: Our network's name.
        now_ms: The current wall-clock time.
        clock_high_ms: The latest time ever stored. Expiry is checked against it, with no skew.
        holder: The authenticated public key of the peer that presents the grant.
        issuer: The required original issuer (normally this node), or None to accept any.

    Raises:
        Malformed: The data is not a grant chain.
        TrustRefused: The holder or issuer is wrong, a link exceeds its parent, or the chain
            is broken or cyclic.
        BadSignature: A signature is invalid.
        Expired, FromTheFuture: The grant is outside its validity period.
    """
    parts = [_unopened(part) for part in _split(data)]
    authors = [part.header.author for part in parts]
    if issuer is not None and authors[0] != issuer:
        raise grant_refused(f"the grant was issued by {Did(authors[0])}, not by this node")
    holders = [*authors[1:], holder]
    if len({authors[0], *holders}) != len(holders) + 1:
        raise grant_refused("the delegation chain contains a cycle")
    links: list[GrantHop] = []
    for part, its_holder in zip(parts, holders, strict=True):
        link = _open_link(
            part,
            its_holder,
            links[-1] if links else None,
            depth=len(links) + 1,
            network=network,
            now_ms=now_ms,
            clock_high_ms=clock_high_ms,
        )
        links.append(link)
    return Grant(tuple(links), data)


def grant_bytes(text: str) -> bytes:
    """Return the bytes of a grant that was printed with `str`; white space is ignored.

    Raises:
        Malformed: not the text of a grant.
    """
    word = "".join(text.split())
    if len(word) > _TEXT_CHARS_MAX or not word.startswith(TEXT_PREFIX):
        raise Malformed("grant", f"expected {TEXT_PREFIX}… as `grant make` prints it")
    coded = word.removeprefix(TEXT_PREFIX).replace("-", "+").replace("_", "/")
    try:
        data = base64.b64decode(coded + "=" * (-len(coded) % 4), validate=True)
    except (binascii.Error, ValueError) as failure:
        raise Malformed("grant", "the token is not valid base64") from failure
    return data


def _split(data: bytes) -> list[bytes]:
    try:
        parts = cbor.loads(data, size_max=CHAIN_BYTES_MAX)
    except Malformed as failure:
        raise Malformed("grant", failure.why) from failure
    if type(parts) is not list or not 0 < len(parts) <= LINKS_MAX:
        raise Malformed(
            "grant", f"expected an array of 1 to {LINKS_MAX} links as the delegation chain"
        )
    if any(type(part) is not bytes for part in parts):
        raise Malformed("grant", "each link of the delegation chain must be a byte string")
    return parts


def _unopened(part: bytes) -> envelope.Unopened:
    try:
        unopened = envelope.unopened(part)
    except (Malformed, UnknownKind) as failure:
        raise Malformed("grant", str(failure)) from failure
    if unopened.header.kind is not envelope.Kind.GRANT:
        raise Malformed(
            "grant", f"the chain contains an envelope of kind {unopened.header.kind.value}"
        )
    return unopened


def _open_link(
    part: envelope.Unopened,
    holder: bytes,
    parent: GrantHop | None,
    *,
    depth: int,
    network: str,
    now_ms: int,
    clock_high_ms: int,
) -> GrantHop:
    try:
        opened = envelope.open_envelope(
            part, network=network, me=holder, now_ms=now_ms, clock_high_ms=clock_high_ms
        )
    except Malformed as failure:
        raise Malformed("grant", failure.why) from failure
    except WrongAudience as failure:
        raise grant_refused(
            f"link {depth} of the delegation chain is for another node, {failure.audience.hex()}"
        ) from failure
    body = _GrantBody.decode(opened.body)
    if body.depth != depth:
        raise Malformed(
            "grant", f"link {depth} declares the wrong depth for its place in the delegation chain"
        )
    assert opened.expires_ms is not None, "a grant must expire"
    link = GrantHop(
        opened.id,
        opened.author,
        holder,
        body.rights,
        body.scope,
        opened.expires_ms,
        opened.issued_ms,
    )
    if opened.in_reply_to != (parent.id if parent else None):
        raise grant_refused(
            f"link {depth} of the delegation chain is not the child of the one before"
        )
    if parent is not None:
        _check_narrower(link, parent)
    return link


def _check_narrower(link: GrantHop, parent: GrantHop) -> None:
    """Reject a delegated grant `link` that allows more than the `parent` grant it derives from."""
    if link.until_ms > parent.until_ms:
        raise grant_refused("a delegated grant outlives its parent grant")
    for right in sorted(link.rights):
        if not any(_is_within(right, held) for held in parent.rights):
            raise grant_refused(f"a delegated grant widens its parent's permissions: {right}")
    if not parent.scope.covers(link.scope):
        raise grant_refused(
            f"a delegated grant widens its parent's scope from {parent.scope} to {link.scope}"
        )


def _is_within(right: Right, held: Right) -> bool:
    # A `*` in `right` is compared like any other character; only a `*` in `held` matches it.
    return right.act == held.act and matches(held.glob, right.glob)

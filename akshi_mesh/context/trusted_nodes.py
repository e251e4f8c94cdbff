"""The trusted nodes, as features see them; `features/trust/service.py` implements this."""

import shlex
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from identity.keys import Did
from identity.membership import Membership, RevocationList
from identity.trust import Trusted, TrustStore


class KnownMember(NamedTuple):
    """What a key has proven here by a membership; `share` is its part of its fleet's limits."""

    key: bytes
    fleet: bytes
    name: str
    tags: frozenset[str]
    invitation: bytes
    issued_ms: int
    until_ms: int
    registrar: bytes
    appointed_ms: int
    share: int


class Members(Protocol):
    """The memberships that a node keeps; `features/trust/members.py` implements this."""

    @property
    def own(self) -> Membership | None:
        """The membership of this node, also one that has ended or was revoked."""

    def join(self, chain: bytes, *, name: str | None = None) -> Membership:
        """Make `chain` the membership of this node; `name` is that of its fleet here."""

    def leave(self) -> None: ...

    def get(self, key: bytes) -> KnownMember | None:
        """Return the member with this key, if its membership is valid now."""

    def last_of(self, key: bytes) -> KnownMember | None:
        """Return what `key` has shown last, even if that is not valid any more."""

    def chain_of(self, key: bytes) -> bytes:
        """Return the chain of `last_of`, or nothing."""

    def take(self, key: bytes, chain: bytes) -> str | None:
        """Check and store the chain of `key`. Return None if it is valid, else the reason."""

    def revocations(self, fleet: bytes) -> RevocationList | None: ...

    def apply(self, data: bytes) -> bool:
        """Put a list of revocations in force, and pass it on; False if it is not newer."""

    def is_revoked(self, key: bytes) -> bool: ...

    def listen(self, listener: Callable[[bytes], None]) -> None:
        """Call `listener` with each key whose membership came, changed, ended or was revoked."""


class TrustedNodes(Protocol):
    """The nodes that are trusted now, and the clock by which trust ends."""

    @property
    def store(self) -> TrustStore: ...

    @property
    def members(self) -> Members: ...

    def now_ms(self) -> int: ...

    def find(self, who: str) -> bytes:
        """Return the key of a DID or of a name, or raise `NotFound`."""

    def lookup(self, public_key: bytes) -> Trusted | None:
        """Return the current rights of a node, or None if it is not trusted."""

    def is_trusted(self, public_key: bytes) -> bool: ...

    def may_dial(self, public_key: bytes) -> bool:
        """Return True if a node is trusted, or may be a member that has not shown its chain yet."""

    def name_of(self, public_key: bytes) -> str:
        """Return the petname of a node, else `NAME@FLEET` for a member, else its DID."""

    def tags_of(self, public_key: bytes) -> frozenset[str]:
        """Return the tags of a node's valid membership, and the labels that the owner gave it."""

    def own_tags(self) -> frozenset[str]: ...

    def tagged(self, tag: str) -> Sequence[bytes]:
        """Return the other nodes that are known here to have `tag` now."""

    def has_entry(self, public_key: bytes) -> bool:
        """Return True if the trust file has a valid entry for a node; a grant does not count."""

    def is_own_device(self, public_key: bytes) -> bool:
        """Return True if a valid entry of the trust file names a node as an own device."""

    def command_for(self, public_key: bytes, agent: str | None = None) -> str:
        """Return the `trust add` to which further rights for a node are appended."""

    def covers(self, public_key: bytes, act: str, target: str) -> bool: ...

    def sponsor_of(self, public_key: bytes) -> bytes:
        """Return the node whose limits `public_key` shares: by a grant, or in a fleet."""

    def add(
        self,
        did: str,
        *,
        name: str | None = None,
        address: str | None = None,
        allow: Sequence[str] = (),
        caps: Sequence[str] = (),
        spend: str | None = None,
        tags: Sequence[str] = (),
        as_member: bool = False,
        approves: bool = False,
    ) -> object:
        """Trust a node, or the members of a fleet with `tags`; or add to their rights."""

    def remove(self, who: str) -> str: ...

    def take_tag(self, who: str, tag: str, right: str | None = None) -> str: ...

    def take_right(self, who: str, right: str) -> None: ...

    def listen(self, listener: Callable[[TrustStore, TrustStore], None]) -> None:
        """Call `listener` after each change, with the trusted nodes before and after it."""


def own_membership(trust: TrustedNodes) -> Membership | None:
    """Return this node's membership, if it is in a fleet."""
    return trust.members.own if trust.store.fleets else None


def hint_for_name(trust: TrustedNodes, name: str) -> str:
    """Return what helps if no node has `name`."""
    if trust.tagged(name) or name in trust.own_tags():
        return f"{name} is a tag: write @{name} for its nodes"
    return "akshi-node fleet members" if own_membership(trust) else "akshi-node trust list"


def hint_for_tag(trust: TrustedNodes, tag: str) -> str:
    """Return what helps if no node has `tag`."""
    if not trust.store.fleets:
        return f"akshi-node trust add PEER --tag {tag}"
    invite = f"on the registrar: akshi-node fleet invite --tag {tag}"
    if own_membership(trust) is None:
        return invite
    return f"to see the tags: akshi-node fleet members; to add a node, {invite}"


def as_grantee(trust: TrustedNodes, me: Did) -> str:
    """Return the words of `trust add` by which another member gives this node a right.

    A right for a tag ends with the membership; one for the DID makes this node a peer of its own.
    """
    return next(iter(own_grantees(trust)), str(me))


def own_grantees(trust: TrustedNodes) -> list[str]:
    """Return each fleet and tag that covers this node, as words of `trust add`; `*` is last."""
    if (own := own_membership(trust)) is None:
        return []
    return [f"{own.appointment.name} --tag {shlex.quote(tag)}" for tag in (*sorted(own.tags), "*")]

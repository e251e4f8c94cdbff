"""The trusted nodes, as features see them; `features/trust/service.py` implements this."""

import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from identity.grants import Grant
from identity.keys import Did
from identity.membership import Membership, RevocationList
from identity.trust import Trusted, TrustStore
from sandbox.formats.hints import RunOn
from sync.hook import Hook


class KnownMember(NamedTuple):
    """A node's verified membership in a fleet (a centrally managed group of nodes).

    Members of a fleet that have the same `share` number count against the same resource quota.
    """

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
    """The fleet memberships that a node stores. Implemented in `features/trust/members.py`."""

    @property
    def own(self) -> Membership | None:
        """This node's own fleet membership, even if it has expired or was revoked."""

    def join(self, chain: bytes, *, name: str | None = None) -> Membership:
        """Store the certificate `chain` as this node's membership.

        `name` is the fleet's local name.
        """

    def leave(self) -> None: ...

    def get(self, key: bytes) -> KnownMember | None:
        """Return the member with this key, if its membership is valid now."""

    def last_of(self, key: bytes) -> KnownMember | None:
        """Return the last membership that `key` presented, even if it is no longer valid."""

    def chain_of(self, key: bytes) -> bytes:
        """Return the last certificate chain that `key` presented, or empty bytes."""

    def take(self, key: bytes, chain: bytes) -> str | None:
        """Verify and store the fleet membership certificates that the node `key` presented.

        Return None on success, or the reason why `chain` is invalid.
        """

    def revocations(self, fleet: bytes) -> RevocationList | None: ...

    def apply(self, data: bytes) -> bool:
        """Apply a fleet's encoded list of revoked memberships, and forward it to peers.

        Return False if it is not newer than the stored list.
        """

    def is_revoked(self, key: bytes) -> bool: ...

    def listen(self, listener: Callable[[bytes], None]) -> None:
        """Call `listener` with each key whose membership is added, changed, expired or revoked."""


class TrustedNodes(Protocol):
    """Looks up and changes which nodes this node trusts, and the permissions that they have."""

    # The names of the full devices in the owner's group that are no longer trusted, by key.
    former_devices: Hook[[], Mapping[bytes, str]]
    # The restricted devices whose budgets and quotas a device shares, nearest sponsor first.
    limiting_devices: Hook[[bytes], Sequence[bytes]]

    @property
    def store(self) -> TrustStore: ...

    @property
    def members(self) -> Members: ...

    def now_ms(self) -> int: ...

    def former_peers(self) -> Mapping[bytes, str]:
        """Return a label, or "", for each node that was removed from the trust file."""

    def refuse_inherited_rules(self, name: str | None, who: str = "") -> None:
        """Raise BadRequest if the DID `who` would get the rules for a removed peer's name."""

    def find(self, who: str) -> bytes:
        """Return the public key of the node whose DID or name is `who`, or raise `NotFound`."""

    def lookup(self, public_key: bytes) -> Trusted | None:
        """Return a node's current permissions, or None if it is not trusted."""

    def is_trusted(self, public_key: bytes) -> bool: ...

    def may_dial(self, public_key: bytes) -> bool:
        """Return whether this node may open a connection to the node `public_key`.

        That node must either be trusted, or be able to prove membership in a trusted fleet once it
        is connected.
        """

    def may_return(self, public_key: bytes) -> bool:
        """Return whether a node's trust has expired only by a clock that has not settled."""

    def name_of(self, public_key: bytes) -> str:
        """Return a node's display name: its local name, else `NAME@FLEET`, else its DID."""

    def tags_of(self, public_key: bytes) -> frozenset[str]:
        """Return a node's fleet tags, plus any tags that this node's owner assigned to it."""

    def own_tags(self) -> frozenset[str]: ...

    @property
    def self_tags(self) -> frozenset[str]:
        """The tags that the owner gave to this node. Only for placing this node's own tasks."""

    def tagged(self, tag: str) -> Sequence[bytes]:
        """Return the other nodes that are currently known to have `tag`."""

    def has_entry(self, public_key: bytes) -> bool:
        """Return whether the trust file has a valid entry for a node.

        A node that is trusted only because it presented a signed grant has no entry.
        """

    def is_own_device(self, public_key: bytes) -> bool:
        """Return whether a valid trust file entry marks the node as one of the owner's devices."""

    def command_for(self, public_key: bytes, agent: str | None = None) -> str:
        """Return the start of the `trust add` command that grants a node more permissions.

        Callers append the permission options, and show the command in an error hint.
        """

    def covers(self, public_key: bytes, act: str, target: str) -> bool: ...

    def honoured_grants(self) -> Iterable[Grant]:
        """Return the valid grants that give access to this node."""

    def is_open_to_others(self, agent: str) -> bool:
        """Return whether any node but the owner's devices may send tasks to `agent`."""

    def sponsor_of(self, public_key: bytes) -> bytes:
        """Return the key whose resource quota the node `public_key` is charged to.

        Nodes that are admitted through a delegated grant or a fleet share a quota.
        """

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
        is_invited: bool = False,
    ) -> object:
        """Trust the node `did` with the given permissions, adding to any that it already has.

        With `tags`, `did` names a fleet, and its members with those tags are trusted instead.
        """

    def remove(self, who: str) -> str: ...

    def replace(self, store: TrustStore) -> None:
        """Durably replace the whole trust store. Raises StorageUnavailable."""

    def before_write(self, listener: Callable[[TrustStore, TrustStore], None]) -> None:
        """Call `listener` with the old and new store before each change. It may raise to abort."""

    def add_check(self, check: Callable[[TrustStore, TrustStore], None]) -> None:
        """Like `before_write`, but `check` runs first and must not have side effects."""

    def check(self, store: TrustStore) -> None:
        """Run the registered checks on `store` without saving it. Raises if one refuses it."""

    def remove_tag(self, who: str, tag: str, right: str | None = None) -> str: ...

    def remove_right(self, who: str, right: str) -> None: ...

    def listen(self, listener: Callable[[TrustStore, TrustStore], None]) -> None:
        """Register `listener` to be called with the old and new trust store after each change."""


def own_membership(trust: TrustedNodes) -> Membership | None:
    """Return this node's membership, if it is in a fleet."""
    return trust.members.own if trust.store.fleets else None


def hint_for_name(trust: TrustedNodes, name: str) -> str:
    """Return the advice to show with the error that no known node is called `name`."""
    if trust.tagged(name) or name in trust.own_tags():
        return f"{name} is a tag: write @{name} for its nodes"
    return "akshi-node fleet members" if own_membership(trust) else "akshi-node trust list"


def hint_for_tag(trust: TrustedNodes, tag: str) -> str:
    """Return the advice to show with the error that no known node has the tag `tag`."""
    if not trust.store.fleets:
        return f"akshi-node trust add PEER --tag {tag}"
    invite = f"{RunOn.REGISTRAR} akshi-node fleet invite --tag {tag}"
    if own_membership(trust) is None:
        return invite
    return f"to see the tags: akshi-node fleet members; to add a node, {invite}"


def as_grantee(trust: TrustedNodes, me: Did) -> str:
    """Return the arguments that identify this node in a `trust add` command on another node.

    This is `FLEET --tag TAG` for a fleet member, so that the permission ends with the membership.
    Otherwise it is this node's DID, `me`.
    """
    return next(iter(own_grantees(trust)), str(me))


def own_grantees(trust: TrustedNodes) -> list[str]:
    """Return the `trust add` arguments with which another node can trust this fleet member.

    There is one `FLEET --tag TAG` string for each of this node's tags, followed by one for the
    wildcard tag `*`. The list is empty if this node is not in a fleet.
    """
    if (own := own_membership(trust)) is None:
        return []
    return [f"{own.appointment.name} --tag {shlex.quote(tag)}" for tag in (*sorted(own.tags), "*")]

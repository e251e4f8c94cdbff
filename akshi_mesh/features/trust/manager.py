"""Decide which nodes are trusted and what they may do.

A node gets permissions from three sources: its entry in the trust file, a signed grant that it has
presented, and the rules for its tags if it is a fleet member. Each source lists `Right`s (which
agents, models and journals the node may use) and a `Scope` (the capabilities and the budget that
agents have while they work for that node). A `TagLine` is the rule for one tag.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, reduce
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol

from akshi_mesh.api.errors import NotFound
from akshi_mesh.context.trusted_nodes import KnownMember
from akshi_mesh.features.trust.trust_file import TrustFile
from akshi_mesh.process.machine_clock import settled
from identity.grants import Grant, GrantHop
from identity.keys import Did
from identity.trust import EVERY_MEMBER, NOTHING, Fleet, Right, Scope, TagLine, Trusted, TrustStore
from sync.clock import latest_ms
from sync.hook import Hook

if TYPE_CHECKING:  # commands on a stopped node do not need these modules
    from akshi_mesh.features.trust.members import MemberBook


class Grants(Protocol):
    """The node's grants. `GrantStore` in the grant feature implements and documents this."""

    @property
    def shown(self) -> Mapping[bytes, Grant]:
        """The latest grant that each peer presented, by the peer's key, even if no longer valid."""

    def of(self, holder: bytes, store: TrustStore, now_ms: int) -> Grant | None: ...

    def first_holder(self, holder: bytes) -> bytes: ...

    def knows(self, key: bytes) -> bool: ...

    def is_direct_grantee(self, key: bytes) -> bool: ...

    def withdraw_key(self, key: bytes) -> bool: ...

    def withdraw_origin(self, key: bytes) -> bool: ...

    def invalid_presented_grants(self, store: TrustStore, now_ms: int) -> list[Grant]: ...

    def honoured(self, store: TrustStore, now_ms: int) -> Iterator[Grant]: ...

    def drop(self, side: Literal["shown"], grant: Grant) -> None: ...

    def purge(self, now_ms: int) -> None: ...


class _Sources(NamedTuple):
    """The valid sources of a node's permissions."""

    entry: Trusted | None
    grant: Grant | None
    tag_rules: tuple[TagLine, ...]

    def allowing(self, act: str, target: str) -> _Sources:
        """Return only the sources that themselves allow `act` on `target`."""
        entry, grant, tag_rules = self
        return _Sources(
            entry if entry and entry.covers(act, target) else None,
            grant if grant and grant.last.covers(act, target) else None,
            tuple(rule for rule in tag_rules if rule.covers(act, target)),
        )

    def own_scopes(self) -> list[Scope]:
        """Return the scopes that belong to this node alone, unlike those of its tags."""
        scopes = [self.entry.scope] if self.entry else []
        return [*scopes, self.grant.last.scope] if self.grant else scopes

    def scope(self) -> Scope | None:
        """Return the union of all scopes, or None if there is no source."""
        scopes = self.own_scopes()
        if self.tag_rules:
            scopes.append(_merge_rules(self.tag_rules).scope)
        return reduce(Scope.join, scopes) if scopes else None


class TrustManager(TrustFile):
    """Combines the trust file, grants and fleet memberships into each node's permissions.

    Expiry is checked against the latest time seen so far, so a small backward clock step does not
    revive expired trust. Only the correction of a clock that was far ahead does.

    `act` is the kind of permission, as in `Right`: "a2a" for an agent, or "inference" for a model.
    Where a method takes an `act`, its `target` is the name of that agent or model.
    """

    members: MemberBook  # set after construction, because it refers back to this manager

    def __init__(
        self,
        home: Path,
        *,
        now_ms: Callable[[], int],
        stored_ms: int = 0,
        grants: Grants | None = None,
    ) -> None:
        super().__init__(home)
        self._clock_ms = now_ms
        self._latest_ms = stored_ms  # the latest time seen so far, even before a restart
        self.grants = grants
        # Returns the key and name of each device that was removed from the owner's group.
        self.former_devices: Hook[[], Mapping[bytes, str]] = Hook(dict)
        # Returns the name of a device that is in the owner's group, even if it is not trusted.
        # Returns the restricted devices through which a device joined the owner's group.
        self.limiting_devices: Hook[[bytes], Sequence[bytes]] = Hook(lambda _key: ())

    def lookup(self, public_key: bytes) -> Trusted | None:
        """Return a node's combined current permissions, or None if it is not trusted."""
        now_ms = self.now_ms()
        trusted = self._entry(public_key, now_ms)
        if grant := self._presented_grant(public_key, now_ms):
            trusted = _with_permissions(trusted, public_key, grant.last, grant.until_ms)
        if member := self._member(public_key):
            rule = _merge_rules(self._tag_rules(public_key))
            trusted = _with_permissions(trusted, public_key, rule, member.until_ms)
        return trusted

    def _entry(self, key: bytes, now_ms: int) -> Trusted | None:
        """Return a node's trust file entry if it is currently valid."""
        entry = self._store.lookup(key, now_ms)
        if entry and entry.as_member and not self._member(key):
            return None  # this kind of entry ends with the node's fleet membership
        return entry

    def _member(self, key: bytes) -> KnownMember | None:
        if not self._store.fleets or self._store.is_suspended(key):
            return None
        return self.members.get(key)

    def _tag_rules(self, key: bytes) -> tuple[TagLine, ...]:
        member = self._member(key)
        return tuple(self._store.fleets[member.fleet].lines_for(member.tags)) if member else ()

    def _presented_grant(self, key: bytes, now_ms: int) -> Grant | None:
        if self.grants is None or key not in self.grants.shown:
            return None
        return self.grants.of(key, self._store, now_ms)

    def _sources(self, key: bytes) -> _Sources:
        now_ms = self.now_ms()
        grant = self._presented_grant(key, now_ms)
        return _Sources(self._entry(key, now_ms), grant, self._tag_rules(key))

    def may_dial(self, public_key: bytes) -> bool:
        """Return whether a node is trusted, or could still prove to be a fleet member."""
        store = self._store
        if self.is_trusted(public_key):
            return True
        if not store.fleets or public_key in store.fleets or store.is_revoked(public_key):
            return False
        return not (store.is_suspended(public_key) or self.members.is_revoked(public_key))

    def may_renew(self, public_key: bytes) -> bool:
        """Return whether a node's fleet membership has expired but was not revoked."""
        last = self.members.last_of(public_key) if self._store.fleets else None
        if last is None or last.fleet not in self._store.fleets:
            return False
        has_expired = last.until_ms <= self.now_ms() or self.members.is_held()
        return has_expired and not self.members.is_revoked(public_key)

    def may_return(self, public_key: bytes) -> bool:
        """Return whether a node's trust has expired only by a clock that has not settled."""
        sure_ms = settled(self.now_ms())
        was_trusted = self._entry(public_key, sure_ms) or self._presented_grant(public_key, sure_ms)
        return bool(was_trusted) and not self.is_trusted(public_key)

    def name_of(self, public_key: bytes) -> str:
        """Return the petname of a node, else `NAME@FLEET` for a member, else its DID."""
        entry = self._store.get(public_key)
        fleets = self._store.fleets
        if fleets and not (entry and entry.petname):
            member = self.members.last_of(public_key)
            if member is not None and member.fleet in fleets:
                return fleets[member.fleet].name_of(member.name)
        return self._store.name_of(public_key)

    def tags_of(self, public_key: bytes) -> frozenset[str]:
        """Return a node's tags, both from its fleet membership and from its trust file entry."""
        entry = self._entry(public_key, self.now_ms())
        member = self._member(public_key)
        return frozenset(tag for source in (entry, member) if source for tag in source.tags)

    def own_tags(self) -> frozenset[str]:
        return self.members.own_tags() if self._store.fleets else frozenset()

    def tagged(self, tag: str) -> list[bytes]:
        """Return the sorted keys of the other nodes known to have `tag`."""
        keys = {key for key in self._store.labelled(tag) if self.has_entry(key)}
        if self._store.fleets:
            keys.update(self.members.tagged(tag))
        return sorted(keys)

    def command_for(self, public_key: bytes, agent: str | None = None) -> str:
        """Return the `trust add` command prefix for extending a node's permissions on `agent`.

        The command extends the trust entry or tag rule that already allows `agent`. If neither
        does, it extends the node's entry, or one of its tags if it is a member without an entry.
        """
        for_entry = f"akshi-node trust add {Did(public_key)}"
        member = self._member(public_key)
        if member is None:
            return for_entry
        fleet = self._store.fleets[member.fleet]
        sources = self._sources(public_key)
        if agent is not None:
            allowing = sources.allowing("a2a", agent)
            if allowing.tag_rules and allowing.entry is None:
                # "*" sorts first, so `max` prefers a specific tag to the rule for all members.
                return self.command_for_tag(fleet, max(rule.tag for rule in allowing.tag_rules))
        if sources.entry is not None:
            return for_entry
        return self.command_for_tag(fleet, min(member.tags, default=EVERY_MEMBER))

    def command_for_tag(self, fleet: Fleet, tag: str) -> str:
        """Return the start of the `trust add` command that gives permissions to a fleet's `tag`.

        The command is shown to peers, so it never uses the owner's private name for the fleet.
        """
        own = self.members.own
        is_public = own is not None and (own.fleet, own.appointment.name) == (fleet.key, fleet.name)
        return f"akshi-node trust add {fleet if is_public else fleet.did} --tag {shlex.quote(tag)}"

    def shared_budget(
        self, public_key: bytes, target: str, act: str = "a2a"
    ) -> tuple[Fleet, TagLine] | None:
        """Return the fleet and tag rule whose shared budget pays for a member's use of `target`.

        Return None if the node is not a fleet member, has no budget, or uses its own budget.
        """
        member = self._member(public_key)
        sources = self._sources(public_key).allowing(act, target)
        scope = sources.scope()
        if member is None or scope is None or scope.spend is None:
            return None
        if any(own.spend == scope.spend for own in sources.own_scopes()):
            return None
        # A union of scopes has the budget of one of them, so a tag rule must have it.
        rule = next(rule for rule in sources.tag_rules if rule.scope.spend == scope.spend)
        return self._store.fleets[member.fleet], rule

    def find(self, who: str) -> bytes:
        """Resolve a DID, petname or NAME@FLEET to a public key.

        Raises:
            NotFound: no node has that name.
            Malformed: `who` starts with "did:" but is not a valid DID.
        """
        if who.startswith("did:"):
            return Did.parse(who).public_key
        name, _, fleet_name = who.partition("@")
        fleet = self._store.find_fleet(fleet_name)
        if fleet and (member := self.members.named(fleet.key, name)):
            return member.key
        trusted = self._store.by_petname(who)
        if trusted is None:
            raise NotFound(f"no trusted node is named {who!r}", hint="akshi-node trust list")
        return trusted.public_key

    def scope(self, public_key: bytes, target: str | None = None, act: str = "a2a") -> Scope | None:
        """Return the capability scope for a node's use of `target`, or None if it may not use it.

        A trust entry, grant or tag rule only contributes its scope to the agents that it allows
        itself. Combining them therefore never gives an agent a capability that no single source
        allows for it. If `target` is None, all sources count.
        """
        sources = self._sources(public_key)
        if target is not None:
            return sources.allowing(act, target).scope()
        if not sources.tag_rules and self._member(public_key):
            # A member is trusted even if its tags have no rules, so its scope must not be None.
            return reduce(Scope.join, [*sources.own_scopes(), NOTHING])
        return sources.scope()

    def budget_delegations(
        self, public_key: bytes, target: str, act: str = "a2a"
    ) -> tuple[GrantHop, ...]:
        """Return the delegations through which a node got its budget for using `target`.

        A budget can be passed on through a chain of signed grants. The result is that chain without
        its last link, which is the grant to the node itself. It is empty if the budget was not
        delegated.
        """
        entry, grant, _ = self._sources(public_key).allowing(act, target)
        if grant is None or grant.last.scope.spend is None:
            return ()
        if entry and entry.scope.join(grant.last.scope).spend == entry.scope.spend:
            return ()  # its trust entry has at least that budget
        if self.shared_budget(public_key, target, act):
            return ()  # its fleet tag has a larger budget
        return grant.links[:-1]

    def entry_allows(self, public_key: bytes, agent: str) -> bool:
        """Return whether the trust file lets a node send tasks to `agent`."""
        sources = self._sources(public_key).allowing("a2a", agent)
        return bool(sources.entry or sources.tag_rules)

    def sponsor_of(self, public_key: bytes) -> bytes:
        """Return the key whose quotas `public_key` counts against.

        A grant holder shares its quotas with all its delegates; otherwise it could multiply them by
        delegating to new keys. For the same reason, a fleet's members share a fixed number of
        quotas, and a device shares those of the restricted device that added it.
        """
        if self._store.get(public_key) is not None:
            limiting = self.limiting_devices(public_key)
            return limiting[-1] if limiting else public_key
        first = self.grants.first_holder(public_key) if self.grants else public_key
        if self._store.fleets and self._store.get(first) is None:
            return self.members.sponsor_of(first)
        return first

    def now_ms(self) -> int:
        """Return the time used for expiry checks, which ignores small backward clock steps."""
        self._latest_ms = latest_ms(self._clock_ms(), self._latest_ms)
        return self._latest_ms

    def is_trusted(self, public_key: bytes) -> bool:
        return self.lookup(public_key) is not None

    def has_entry(self, public_key: bytes) -> bool:
        """Return whether a node has a valid trust file entry, ignoring any grants."""
        return self._entry(public_key, self.now_ms()) is not None

    def is_own_device(self, public_key: bytes) -> bool:
        """Return whether a node has a valid trust entry that marks it as the owner's device."""
        entry = self._entry(public_key, self.now_ms())
        return entry is not None and entry.approves

    def covers(self, public_key: bytes, act: str, target: str) -> bool:
        """Return whether any of a node's permissions, even a wildcard, allows `act` on `target`."""
        trusted = self.lookup(public_key)
        return trusted is not None and trusted.covers(act, target)

    def is_granted_by_name(self, public_key: bytes, right: Right) -> bool:
        """Return whether the owner explicitly gave a node `right`, rather than via a wildcard.

        For a delegated grant, every link in the chain must list `right` exactly. Otherwise the
        holder of a wildcard could delegate a specific name that the owner never chose.
        """
        entry, grant, tag_rules = self._sources(public_key)
        if any(source and right in source.rights for source in (entry, *tag_rules)):
            return True
        return grant is not None and all(right in hop.rights for hop in grant.links)

    def named_rights(self) -> Iterator[Right]:
        """Yield every explicitly given permission, even if its holder has not connected yet."""
        return self._rights_including(self._store)

    def honoured_grants(self) -> Iterable[Grant]:
        """Return the valid grants that give access to this node."""
        return self.grants.honoured(self._store, self.now_ms()) if self.grants else ()

    def is_open_to_others(self, agent: str) -> bool:
        """Return whether any node but the owner's devices may send tasks to `agent`."""
        others = (entry for entry in self._store if not entry.approves)  # only own devices approve
        return any(right.covers("a2a", agent) for right in self._rights_including(others))

    def _rights_including(self, entries: Iterable[Trusted]) -> Iterator[Right]:
        """Yield the permissions of `entries`, and those of all fleet tags and valid grants."""
        lines = (line for fleet in self._store.fleets.values() for line in fleet.lines)
        hops = (grant.links[0] for grant in self.honoured_grants())
        sources: Iterable[Trusted | TagLine | GrantHop] = chain(entries, lines, hops)
        for source in sources:
            yield from source.rights


@lru_cache(maxsize=1_024)
def _merge_rules(lines: tuple[TagLine, ...]) -> TagLine:
    """Merge several fleet tags' rules into one with all their permissions and capabilities."""
    rights = frozenset().union(*(line.rights for line in lines))
    scope = reduce(Scope.join, (line.scope for line in lines), NOTHING)
    return TagLine(EVERY_MEMBER, rights, scope)


def _with_permissions(
    trusted: Trusted | None, key: bytes, more: GrantHop | TagLine, until_ms: int
) -> Trusted:
    """Add the permissions in `more` to `trusted`, or to a new entry that lasts until `until_ms`."""
    if trusted is None:
        return Trusted(key, rights=more.rights, until_ms=until_ms, scope=more.scope)
    rights = trusted.rights | more.rights
    scope = trusted.scope.join(more.scope)
    return replace(trusted, rights=rights, scope=scope)

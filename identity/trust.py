"""The store of trusted nodes and fleets.

Being trusted only allows a node to connect; anything more needs a permission. A key revoked by its
owner can never be trusted again. This module also re-exports the types from `permissions.py` and
`trust_entries.py`.
"""

import json
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from identity.errors import Malformed, MalformedKey, TrustRefused
from identity.file_format import check_format
from identity.keys import Did, check_public_key, twin
from identity.permissions import (
    ACTS,
    CAPS_MAX,
    MICRO_MAX,
    NOTHING,
    SCOPE_CHARS_MAX,
    SELF,
    SPEND,
    TARGET_LENGTH_MAX,
    Capability,
    CapRight,
    DailySpend,
    Right,
    Scope,
    is_tag,
    matches,
)
from identity.trust_entries import (
    ADDRESS_LENGTH_MAX,
    EVERY_MEMBER,
    PETNAME_LENGTH_MAX,
    TAGS_MAX,
    Fleet,
    RemovalState,
    TagLine,
    Trusted,
    UpstreamRemoval,
    check_tags,
    is_petname,
)
from identity.trust_json import (
    INVITED_SINCE,
    JSON_LENGTH_MAX,
    VERSION_MAX,
    fleet_from_object,
    fleet_to_object,
    read_device_journals,
    read_dids,
    read_document,
    read_removals,
    removal_to_object,
    trusted_from_object,
    trusted_to_object,
)

__all__ = [
    "ACTS",
    "ADDRESS_LENGTH_MAX",
    "CAPS_MAX",
    "EVERY_MEMBER",
    "JSON_LENGTH_MAX",
    "MICRO_MAX",
    "NOTHING",
    "PETNAME_LENGTH_MAX",
    "SCOPE_CHARS_MAX",
    "SELF",
    "SPEND",
    "TAGS_MAX",
    "TARGET_LENGTH_MAX",
    "CapRight",
    "Capability",
    "DailySpend",
    "Fleet",
    "Right",
    "Scope",
    "TagLine",
    "TrustStore",
    "Trusted",
    "check_tags",
    "is_petname",
    "is_tag",
    "matches",
]


@dataclass(frozen=True, slots=True)
class TrustStore:
    """An immutable set of trusted nodes; iteration is in the order of their keys."""

    _trusted: Mapping[bytes, Trusted] = field(default_factory=lambda: MappingProxyType({}))
    revoked: frozenset[bytes] = frozenset()
    accepted_forks: frozenset[bytes] = frozenset()
    fleets: Mapping[bytes, Fleet] = field(default_factory=lambda: MappingProxyType({}))
    # True for a journal that is shared with all own devices, and False once the owner ended that.
    device_journals: Mapping[str, bool] = field(default_factory=lambda: MappingProxyType({}))
    # The peers that a node above this one has removed from a journal's tree.
    removals: Mapping[bytes, UpstreamRemoval] = field(default_factory=lambda: MappingProxyType({}))
    # Keys that were unknown here when they were revoked. A running node adds them from its
    # database, and they are never written to the trust file.
    revoked_strangers: frozenset[bytes] = field(default=frozenset(), compare=False, repr=False)

    def __iter__(self) -> Iterator[Trusted]:
        return iter(sorted(self._trusted.values(), key=lambda trusted: trusted.public_key))

    def __len__(self) -> int:
        return len(self._trusted)

    def get(self, public_key: bytes) -> Trusted | None:
        """Return the entry for this key, even if the trust has expired."""
        return self._trusted.get(public_key)

    def is_on_file(self, public_key: bytes) -> bool:
        """Return whether the store knows this key, even as an expired or revoked one."""
        return public_key in self._trusted or self.is_revoked(public_key)

    def is_revoked(self, public_key: bytes) -> bool:
        """Return whether `public_key` has been revoked.

        Revoking the negated Ed25519 point counts too, because the same secret can sign for both.
        """
        if not (self.revoked or self.revoked_strangers):
            return False  # the usual case, which needs no twin
        keys = (public_key, twin(public_key))
        return not (self.revoked.isdisjoint(keys) and self.revoked_strangers.isdisjoint(keys))

    def is_suspended(self, public_key: bytes) -> bool:
        removal = self.removals.get(public_key)
        return removal is not None and removal.state is RemovalState.SUSPENDED

    def with_removals(self, removals: Mapping[bytes, UpstreamRemoval]) -> TrustStore:
        return replace(self, removals=MappingProxyType(dict(removals)))

    def with_removal_decided(self, public_key: bytes) -> TrustStore:
        """Return a copy in which no removal suspends this key, or waits for the owner."""
        if public_key not in self.removals:
            return self
        decided = replace(self.removals[public_key], state=RemovalState.DECIDED)
        return self.with_removals({**self.removals, public_key: decided})

    def labelled(self, tag: str) -> list[bytes]:
        """Return the keys of the entries with this tag, including expired entries."""
        return [key for key, trusted in self._trusted.items() if tag in trusted.tags]

    def own_devices(self) -> list[bytes]:
        """Return the keys of the owner's own devices, including expired entries."""
        return [key for key, trusted in self._trusted.items() if trusted.approves]

    def upstream_of(self, journal: str) -> bytes | None:
        """Return the key of the node that `journal` follows, even if its entry has expired."""
        return next(iter(self._holding("upstream", journal)), None)

    def downstreams_of(self, journal: str) -> list[bytes]:
        """Return the keys of the nodes that may follow this one in `journal`."""
        return self._holding("downstream", journal)

    def _holding(self, act: str, journal: str) -> list[bytes]:
        right = Right(act, journal)
        return [key for key, trusted in self._trusted.items() if right in trusted.rights]

    def lookup(self, public_key: bytes, now_ms: int) -> Trusted | None:
        """Return the entry for this key if the node is currently trusted, otherwise None.

        Pass the latest wall-clock time seen as `now_ms`, so that setting the clock back cannot
        revive expired trust.
        """
        trusted = self._trusted.get(public_key)
        if trusted is None or (trusted.until_ms is not None and trusted.until_ms <= now_ms):
            return None
        return None if self.is_suspended(public_key) else trusted

    def covers(self, public_key: bytes, act: str, target: str, now_ms: int) -> bool:
        """Return whether the node currently has permission to perform `act` on `target`."""
        trusted = self.lookup(public_key, now_ms)
        return trusted is not None and trusted.covers(act, target)

    def by_petname(self, petname: str) -> Trusted | None:
        """Return the entry that has this name, or had it before a rename."""
        for trusted in self._trusted.values():
            if trusted.petname == petname or petname in trusted.aliases:
                return trusted
        return None

    def name_of(self, public_key: bytes) -> str:
        """Return the local nickname (petname) of a node, or its DID if it has none."""
        trusted = self._trusted.get(public_key)
        return (trusted.petname if trusted else None) or str(Did(public_key))

    def add(
        self,
        public_key: bytes,
        *,
        petname: str | None = None,
        address: str | None = None,
        rights: Iterable[Right] = (),
        until_ms: int | None = None,
        caps: Iterable[CapRight] = (),
        spend: DailySpend | None = None,
        given_ms: int | None = None,
        tags: Iterable[str] = (),
        as_member: bool = False,
        approves: bool = False,
        is_invited: bool = False,
    ) -> TrustStore:
        """Return a copy of the store that trusts the node `public_key`.

        The arguments are merged into any existing entry, and None leaves a field unchanged.
        `as_member` makes the trust last only while the node is a fleet member, unless the node is
        already trusted without that condition. `is_invited` only applies to a new entry.

        Raises:
            MalformedKey: The key is weak or invalid.
            TrustRefused: The key is revoked, its negated Ed25519 point is revoked or trusted,
                the name is in use, or a journal would get a second upstream.
            Malformed: The name or address is invalid, or there are too many capabilities.
        """
        self._check_new(public_key, self._trusted)
        blank = Trusted(public_key, as_member=True, is_invited=is_invited)
        before = self._trusted.get(public_key, blank)
        after = Trusted(
            public_key,
            before.petname if petname is None else petname,
            before.address if address is None else address,
            before.rights.union(rights),
            before.until_ms if until_ms is None else until_ms,
            Scope.of(before.scope.caps.union(caps), spend or before.scope.spend),
            before.given_ms if until_ms is None else given_ms,
            before.tags.union(tags),
            before.as_member and as_member,
            before.approves or approves,
            rate=before.rate,
            aliases=before.aliases - {petname},
            is_invited=before.is_invited,
        )
        self._check_no_fleet(public_key, petname)
        holder = None if petname is None else self.by_petname(petname)
        if holder is not None and holder.public_key != public_key:
            raise TrustRefused(
                f"the name {petname!r} belongs to {holder.did}", hint="choose another --name"
            )
        for journal in sorted(_followed(after) - _followed(before)):
            if upstream := self.upstream_of(journal):
                name = self.name_of(upstream)
                raise TrustRefused(
                    f"{journal!r} already follows {name}, and can have only one upstream",
                    hint=f"akshi-node journal unshare {journal} --with {name}",
                )
        return self._with({**self._trusted, public_key: after})

    def with_entry(self, entry: Trusted) -> TrustStore:
        """Return a copy in which `entry` replaces an existing entry. Its names must be unique."""
        assert entry.public_key in self._trusted, "a new key must pass the checks of `add`"
        return self._with({**self._trusted, entry.public_key: entry})

    def with_rate(self, public_key: bytes, rate: str | None) -> TrustStore:
        """Return a copy in which a trusted node may call models at `rate`, such as "60/min".

        None removes the limit. Raises Malformed if `rate` is invalid.
        """
        limited = replace(self._trusted[public_key], rate=rate)
        return self._with({**self._trusted, public_key: limited})

    def without_expiry(self, public_key: bytes) -> TrustStore:
        return self.with_entry(replace(self._trusted[public_key], until_ms=None, given_ms=None))

    def without_right(self, public_key: bytes, right: Right) -> TrustStore:
        """Return a copy of the store with `right` removed from the node `public_key`.

        If the node also has a wildcard permission that covers `right`, that permission is kept.

        Raises:
            TrustRefused: The node does not have exactly this permission.
        """
        trusted = self._trusted.get(public_key)
        if trusted is None or right not in trusted.rights:
            name = self.name_of(public_key)
            for wider in sorted(trusted.rights if trusted else (), key=str):
                if wider.covers(right.act, right.glob):
                    raise TrustRefused(
                        f"could not remove {right}: {name} has it as part of {wider}",
                        hint=f"akshi-node trust remove {name} --right {shlex.quote(str(wider))}",
                    )
            raise TrustRefused(
                f"{name} does not have the permission {right}", hint="akshi-node trust list"
            )
        less = replace(trusted, rights=trusted.rights - {right})
        return self._with({**self._trusted, public_key: less})

    def without_approving(self, public_key: bytes) -> TrustStore:
        """Return a copy of the store in which the node `public_key` cannot approve requests.

        Raises TrustRefused if it did not have that permission.
        """
        trusted = self._trusted.get(public_key)
        if trusted is None or not trusted.approves:
            raise TrustRefused(
                f"{self.name_of(public_key)} is not registered as your own device",
                hint="to remove other approvers, edit [approval] operators in runtime.toml",
            )
        return self._with({**self._trusted, public_key: replace(trusted, approves=False)})

    def without_cap(self, public_key: bytes, cap: CapRight) -> TrustStore:
        """Return a copy of the store with the capability `cap` removed from a node's entry.

        Raises TrustRefused if the entry does not list exactly that capability.
        """
        trusted = self._trusted.get(public_key)
        if trusted is None or cap not in trusted.scope.caps:
            raise TrustRefused(
                f"{self.name_of(public_key)} has no capability {cap}", hint="akshi-node trust list"
            )
        less = Scope(trusted.scope.caps - {cap}, None if cap == SPEND else trusted.scope.spend)
        return self._with({**self._trusted, public_key: replace(trusted, scope=less)})

    def without_tag(self, public_key: bytes, tag: str) -> TrustStore:
        """Return a copy with `tag` removed from this node. Raises TrustRefused if absent."""
        trusted = self._trusted.get(public_key)
        if trusted is None or tag not in trusted.tags:
            raise TrustRefused(
                f"{self.name_of(public_key)} has no tag {tag!r}", hint="akshi-node trust list"
            )
        return self._with(
            {**self._trusted, public_key: replace(trusted, tags=trusted.tags - {tag})}
        )

    def find_fleet(self, who: str) -> Fleet | None:
        """Return the fleet with this name or DID."""
        return next(
            (fleet for fleet in self.fleets.values() if who in (fleet.name, str(fleet.did))), None
        )

    def with_fleet(self, fleet: Fleet) -> TrustStore:
        """Return a copy with `fleet` added, replacing any fleet that has the same key.

        Raises:
            MalformedKey: The key is weak or invalid.
            TrustRefused: The key is revoked or belongs to a node, or the name is in use.
        """
        self._check_new(fleet.key, self._trusted)
        if fleet.key in self._trusted:
            raise TrustRefused(
                f"{fleet.did} is trusted as a node, so it cannot be added as a fleet",
                hint=f"if it is a fleet, first run: akshi-node trust remove {fleet.did}",
            )
        others = self.without_fleet(fleet.key)
        holder = fleet.name and (self.by_petname(fleet.name) or others.find_fleet(fleet.name))
        if holder:
            raise TrustRefused(
                f"the name {fleet.name!r} belongs to {holder.did}", hint="choose another --name"
            )
        return replace(self, fleets=MappingProxyType({**self.fleets, fleet.key: fleet}))

    def without_fleet(self, key: bytes) -> TrustStore:
        rest = {other: fleet for other, fleet in self.fleets.items() if other != key}
        return replace(self, fleets=MappingProxyType(rest))

    def remove(self, public_key: bytes) -> TrustStore:
        """Return a store without this node; it may be added again.

        Raises:
            TrustRefused: the node is not in the store.
        """
        if public_key not in self._trusted:
            raise TrustRefused(f"not trusted: {Did(public_key)}", hint="akshi-node trust list")
        rest = {key: trusted for key, trusted in self._trusted.items() if key != public_key}
        return self._with(rest).with_removal_decided(public_key)

    def revoke(self, public_key: bytes) -> TrustStore:
        """Return a copy of the store that permanently rejects `public_key`.

        The negated Ed25519 point is rejected too, because the same secret can sign for it.
        """
        out = {public_key, twin(public_key)}
        rest = {key: trusted for key, trusted in self._trusted.items() if key not in out}
        store = self._with(rest).without_fleet(public_key).without_fleet(twin(public_key))
        return replace(store, revoked=self.revoked | {public_key})

    def with_accepted_fork(self, author: bytes) -> TrustStore:
        """Return a copy of the store that tolerates `author`'s conflicting journal histories.

        Accepting such a fork makes the author's later entries visible again.
        """
        return replace(self, accepted_forks=self.accepted_forks | {author})

    def without_accepted_fork(self, author: bytes) -> TrustStore:
        """Return a copy that no longer tolerates `author`'s conflicting journal histories."""
        return replace(self, accepted_forks=self.accepted_forks - {author})

    def shared_with_devices(self) -> list[str]:
        """Return the journals that are shared with all of the owner's devices."""
        return [name for name, is_shared in self.device_journals.items() if is_shared]

    def with_device_journal(self, journal: str, *, is_shared: bool) -> TrustStore:
        """Return a copy that shares `journal` with all own devices, or has stopped doing so."""
        journals = MappingProxyType({**self.device_journals, journal: is_shared})
        return replace(self, device_journals=journals)

    def to_json(self) -> str:
        """Return the text of security/trust.json: sorted and indented by two spaces."""
        entries = [trusted_to_object(trusted) for trusted in self]
        fleets = [fleet_to_object(self.fleets[key]) for key in sorted(self.fleets)]
        document = {
            "version": VERSION_MAX,
            "trusted": entries,
            "revoked": sorted(str(Did(key)) for key in self.revoked),
            "accepted_forks": sorted(str(Did(key)) for key in self.accepted_forks),
        }
        if fleets:
            document["fleets"] = fleets
        if self.device_journals:
            document["device_journals"] = dict(sorted(self.device_journals.items()))
        if self.removals:
            document["removals"] = {
                str(Did(key)): removal_to_object(self.removals[key])
                for key in sorted(self.removals)
            }
        return json.dumps(document, indent=2) + "\n"

    @classmethod
    def from_json(cls, text: str) -> TrustStore:
        """Parse the content of trust.json, which an operator may have edited.

        Raises:
            NewerFormat: A later release wrote the file.
            Malformed: It has an unknown key, a wrong type, a duplicate, or an entry that `add`
                would reject. No other error is raised.
        """
        document = read_document(text)
        if type(document.get("version")) is int:
            check_format("security/trust.json", document["version"], newest=VERSION_MAX)
        required = set(document) - {"fleets", "device_journals", "removals"}
        if required != {"version", "trusted", "revoked", "accepted_forks"}:
            raise Malformed(
                "trust",
                "expected version, trusted, revoked and accepted_forks as the top-level keys",
            )
        if type(document["version"]) is not int or document["version"] < 1:
            raise Malformed("trust", f"expected a version from 1 to {VERSION_MAX}")
        if type(document["trusted"]) is not list:
            raise Malformed("trust", "trusted must be an array")
        store = cls(
            revoked=read_dids(document["revoked"], "revoked"),
            accepted_forks=read_dids(document["accepted_forks"], "accepted_forks"),
            device_journals=MappingProxyType(
                read_device_journals(document.get("device_journals", {}))
            ),
        ).with_removals(read_removals(document.get("removals", {})))
        trusted: dict[bytes, Trusted] = {}
        petnames: set[str] = set()
        followed: set[str] = set()
        for entry in map(trusted_from_object, document["trusted"]):
            did = entry.did
            if entry.public_key in trusted:
                raise Malformed("trust", f"{did} is listed twice")
            if repeated := entry.names & petnames:
                raise Malformed("trust", f"the name {min(repeated)!r} is listed twice")
            if repeated := _followed(entry) & followed:
                raise Malformed("trust", f"the journal {min(repeated)!r} has two upstreams")
            try:
                store._check_new(entry.public_key, trusted)
            except (MalformedKey, TrustRefused) as failure:
                raise Malformed("trust", str(failure)) from failure
            trusted[entry.public_key] = _migrated(entry, document["version"])
            petnames |= entry.names
            followed |= _followed(entry)
        return store._with(trusted)._with_fleets_of(document.get("fleets", []))

    def _with_fleets_of(self, entries: object) -> TrustStore:
        if type(entries) is not list:
            raise Malformed("trust", "fleets must be an array")
        store = self
        for fleet in map(fleet_from_object, entries):
            if fleet.key in store.fleets:
                raise Malformed("trust", f"{fleet.did} is listed twice")
            try:
                store = store.with_fleet(fleet)
            except (MalformedKey, TrustRefused) as failure:
                raise Malformed("trust", str(failure)) from failure
        return store

    def _check_no_fleet(self, public_key: bytes, petname: str | None) -> None:
        """Raise TrustRefused if a node's key or name already belongs to a fleet."""
        if fleet := self.fleets.get(public_key):
            raise TrustRefused(
                f"{fleet} is a fleet: select members with --tag TAG, or --tag '*' for all",
                hint=f"akshi-node trust add {fleet} --tag TAG --allow a2a:AGENT",
            )
        if petname is not None and (fleet := self.find_fleet(petname)):
            raise TrustRefused(
                f"the name {petname!r} belongs to the fleet {fleet.did}",
                hint="choose another --name",
            )

    def _check_new(self, public_key: bytes, trusted: Mapping[bytes, Trusted]) -> None:
        """Reject a key that is weak or revoked, or whose negated Ed25519 point is in `trusted`."""
        check_public_key(public_key)
        did = Did(public_key)
        other = twin(public_key)
        if self.is_revoked(public_key):
            raise TrustRefused(
                f"{did} was revoked by its owner",
                hint="revocation is permanent; ask the node's owner for its new DID",
            )
        if other in trusted:
            twins = f"{did} is the twin (negated key) of {Did(other)}"
            raise TrustRefused(
                f"{twins}, which is already trusted; one private key can sign for both, so "
                "only one of them may be trusted",
                hint=(
                    "to trust this key, first remove the other one; to find it: akshi-node "
                    "trust list"
                ),
            )

    def _with(self, trusted: dict[bytes, Trusted]) -> TrustStore:
        return replace(self, _trusted=MappingProxyType(trusted))


def _migrated(entry: Trusted, version: int) -> Trusted:
    """Assume that an older file's downstreams were invited, so that their removal suspends them."""
    is_downstream = any(right.act == "downstream" for right in entry.rights)
    return replace(entry, is_invited=True) if version < INVITED_SINCE and is_downstream else entry


def _followed(entry: Trusted) -> frozenset[str]:
    """Return the journals whose upstream is the node of `entry`."""
    return frozenset(right.glob for right in entry.rights if right.act == "upstream")

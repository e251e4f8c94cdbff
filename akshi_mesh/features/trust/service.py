"""Add, change and remove trust, whether the node runs or not."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.options import NO_EXPIRY
from akshi_mesh.config.model import Config
from akshi_mesh.context.link_limit import check_room
from akshi_mesh.features.trust import former_peers, members, self_tags
from akshi_mesh.features.trust.manager import Grants, TrustManager
from akshi_mesh.features.trust.operations import NamedRule, TrustedInfo, TrustState
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage import lifetimes
from akshi_mesh.storage.audit_log import AuditLog, as_store_error
from akshi_mesh.transport.address import Address
from identity.attestation import open_revocation
from identity.keys import Did
from identity.trust import Fleet, Right, Scope, TagLine, Trusted, TrustStore, check_tags
from sandbox.audit import AuditEvent
from sandbox.rules.permissions import read_scope
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode

_REVOCATIONS = """
CREATE TABLE IF NOT EXISTS revocations (
    author BLOB PRIMARY KEY,
    data BLOB NOT NULL
) STRICT, WITHOUT ROWID
"""
_REVOKED_STRANGERS = """
CREATE TABLE IF NOT EXISTS revoked_strangers (  -- see `Revocations`; the oldest come first
    id INTEGER PRIMARY KEY, author BLOB NOT NULL UNIQUE, data BLOB NOT NULL
) STRICT
"""
TABLES = (
    _REVOCATIONS,
    _REVOKED_STRANGERS,
    self_tags.TABLE,
    former_peers.TABLE,
    lifetimes.TABLE,
    *members.TABLES,
)
Change = tuple[str, str, tuple[tuple[str, str], ...]]
_NO_END: Final = "none"


def keep(database: Database, author: bytes, data: bytes) -> None:
    """Durably store a signed key revocation, so that it can be forwarded to peers."""
    with database.transaction(fsync=True):
        database.execute("INSERT OR IGNORE INTO revocations VALUES (?, ?)", (author, data))


class TrustService(TrustManager):
    """Implements the trust operations, which take names, DIDs and permissions as strings.

    Args:
        home: the node's home directory.
        now_ms: the wall clock, for expiry.
        stored_ms: the latest wall-clock time that the node saved before this start.
        network: returns the network name; only called to verify a signature.
        withdraw: withdraws a key's grants, and returns whether there were any.
        pass_on: stores a revocation (author, proof) for forwarding to all peers.
        has_forked: returns whether an author has forked a local journal.
        me: this node's key, if known.
        grants: the grants that peers have presented, on a running node.
        config: returns the active configuration, whose rules may name peers.
    """

    def __init__(
        self,
        home: Path,
        *,
        now_ms: Callable[[], int],
        network: Callable[[], str],
        withdraw: Callable[[bytes], bool],
        pass_on: Callable[[bytes, bytes], None],
        has_forked: Callable[[bytes], bool],
        stored_ms: int = 0,
        me: bytes | None = None,
        grants: Grants | None = None,
        config: Callable[[], Config] | None = None,
    ) -> None:
        super().__init__(home, now_ms=now_ms, stored_ms=stored_ms, grants=grants)
        self._network = network
        self._withdraw = withdraw
        self._pass_on = pass_on
        self._has_forked = has_forked
        self._config = config
        self._me = me
        self.lift_hold: Callable[[], bool] = bool  # returns whether the node was on hold

    def add(
        self,
        did: str,
        *,
        name: str | None = None,
        address: str | None = None,
        allow: Sequence[str] = (),
        until_ms: int | None = None,
        caps: Sequence[str] = (),
        spend: str | None = None,
        tags: Sequence[str] = (),
        as_member: bool = False,
        approves: bool = False,
        rate: str | None = None,
        checks_room: bool = False,
        is_invited: bool = False,
    ) -> TrustedInfo:
        """Trust `did`, or extend its permissions. A trusted node's name is also accepted.

        With `tags`, `did` is treated as a fleet, unless it is a known node or has an `address`.
        With `as_member`, a new entry is only valid while the node has a valid fleet membership.
        With `checks_room`, Denied is raised if `allow` names more journals than a link carries.

        Raises BadRequest for this node's DID, and the errors of `TrustStore.add` and `with_fleet`.
        """
        if did == "self":
            if not tags or any((name, address, allow, until_ms, caps, spend, approves, rate)):
                raise BadRequest("this node always trusts itself: use self with --tag alone")
            return self._set_self_tags(self.self_tags.union(tags))
        public_key = self._key_of(did, may_be_fleet=bool(tags))
        if public_key == self._me:
            why = "this is the node itself, which always trusts itself"
            raise BadRequest(f"cannot add a trust entry for this DID: {why}")
        scope = read_scope(caps, spend, self.store)
        if checks_room:
            self._check_room(public_key, tags, allow, who=did)
        if self._is_fleet(public_key, is_likely=bool(tags) and address is None):
            _refuse_for_fleet(did, approves=approves, rate=rate)
            if address is not None or until_ms is not None:
                is_known = public_key in self.store.fleets
                raise BadRequest(
                    f"{did} is treated as a fleet, which accepts neither --address nor --until",
                    hint=f"if it is a node, first: akshi-node trust remove {did}"
                    if is_known
                    else "if it is a node, give --address, or trust it first without --tag",
                )
            return self._add_lines(public_key, name, tags, allow, scope)
        store = self.store.add(
            public_key,
            petname=name,
            address=None if address is None else str(Address.parse(address)),
            rights=[Right.parse(text) for text in allow],
            until_ms=None if until_ms == NO_EXPIRY else until_ms,
            caps=scope.caps,
            spend=scope.spend,
            given_ms=self.now_ms(),
            tags=check_tags(tags),
            as_member=as_member,
            approves=approves,
            is_invited=is_invited,
        )
        if until_ms == NO_EXPIRY:
            store = store.without_expiry(public_key)
        if rate is not None:
            store = store.with_rate(public_key, None if rate == "none" else rate)
        self.replace(store)
        return self.info(public_key)

    def _check_room(
        self, key: bytes, tags: Sequence[str], allow: Sequence[str], *, who: str
    ) -> None:
        """Count the journals that are permitted by name. A link reports a wildcard's excess."""
        if fleet := self.store.fleets.get(key):
            held = [_named_journals(line.rights) for tag in tags if (line := fleet.line(tag))]
        else:
            entry = self.store.get(key)
            held = [_named_journals(entry.rights)] if entry else []
            if held and key in self.store.own_devices():
                held[0].update(self.store.shared_with_devices())
        for shared in held or [set()]:
            for journal in sorted(_named_journals(map(Right.parse, allow))):
                check_room(journal, shared, who)
                shared.add(journal)

    def named_rules(self, who: str) -> list[NamedRule]:
        """Return the settings that use a node's name. `who` may be the DID of a removed node."""
        from akshi_mesh.features.trust.named_rules import rules_naming

        if who.startswith("did:"):
            key = self.find(who)
            who = former_peers.name_of(self.members.database, key) or self.name_of(key)
        return rules_naming(self._config(), who) if self._config else []

    def refuse_inherited_rules(self, name: str | None, who: str = "") -> None:
        """Raise BadRequest if the node `who` would get the rules for a removed peer's name.

        `who` is empty for a node that is not known yet.
        """
        if not (name and self._config) or self.store.by_petname(name) is not None:
            return
        last = former_peers.last_named(self.members.database, name)
        if last is None or str(Did(last)) == who:
            return
        if rules := self.named_rules(name):
            raise BadRequest(
                f"{name} was the name of a removed node, and another key would get its rules: "
                + "; ".join(rule.what for rule in rules),
                hint="choose another --name, or confirm with --inherit",
            )

    def former_peers(self) -> dict[bytes, str]:
        return former_peers.load(self.members.database)

    @cached_property
    def self_tags(self) -> frozenset[str]:
        return self_tags.load(self.members.database)

    def _set_self_tags(self, tags: frozenset[str]) -> TrustedInfo:
        facts = [("tags", " ".join(sorted(check_tags(tags))))]
        self.members.note("changed", self.members.me(), facts)
        self_tags.save(self.members.database, tags)
        self.self_tags = tags
        return self.show("self")

    def check_scope(self, caps: Sequence[str], spend: str | None) -> None:
        read_scope(caps, spend, TrustStore())  # our petnames mean nothing on another node

    def _key_of(self, who: str, *, may_be_fleet: bool = False) -> bytes:
        """Resolve a fleet name, node name or DID to a public key."""
        if fleet := self.store.find_fleet(who):
            return fleet.key
        if "@" in who or self.store.by_petname(who):
            return self.find(who)
        if may_be_fleet and not who.startswith("did:"):
            fleets = ", ".join(map(str, self.store.fleets.values()))
            raise BadRequest(
                f"no fleet and no trusted node is named {who[:80]!r}",
                hint=f"this node knows the fleet {fleets}; for nodes: akshi-node trust list"
                if fleets
                else "pass its DID; or, with a fleet invitation, first: akshi-node join",
            )
        return Did.parse(who).public_key

    def _is_fleet(self, key: bytes, *, is_likely: bool) -> bool:
        if key in self.store.fleets or self.store.get(key) is not None:
            return key in self.store.fleets
        return is_likely and not self.is_trusted(key)

    def _add_lines(
        self, key: bytes, name: str | None, tags: Sequence[str], allow: Sequence[str], scope: Scope
    ) -> TrustedInfo:
        fleet = self.store.fleets.get(key, Fleet(key))
        if not tags and (allow or scope.caps or name is None):
            raise BadRequest(
                f"{fleet} is a fleet: select members with --tag TAG, or --tag '*' for all",
                hint=f"akshi-node trust add {fleet} --tag TAG --allow a2a:AGENT",
            )
        rights = [Right.parse(text) for text in allow]
        for tag in tags:
            was = fleet.line(tag) or TagLine(tag)
            more = Scope.of(was.scope.caps | scope.caps, scope.spend or was.scope.spend)
            fleet = fleet.with_line(TagLine(tag, was.rights.union(rights), more))
        fleet = replace(fleet, name=fleet.name if name is None else name)
        self.replace(self.store.with_fleet(fleet))
        return _fleet_info(fleet, fleet.line(tags[-1]) if tags else None)

    def remove_tag(self, who: str, tag: str, right: str | None = None) -> str:
        """Remove `tag` from the node `who`, and return a message that describes the change.

        If `who` is a fleet, instead remove the permission `right` from that tag, or all of the
        tag's permissions if `right` is None.
        """
        fleet = self.store.find_fleet(who)
        if fleet is None:
            if right is not None:
                raise BadRequest(
                    f"{who} is not a fleet: use --tag and --right in separate commands"
                )
            if who != "self":
                self.replace(self.store.without_tag(self.find(who), tag))
            elif tag in self.self_tags:
                self._set_self_tags(self.self_tags - {tag})
            else:
                why = f"this node does not have the self-assigned tag {tag!r}"
                raise NotFound(why, hint="akshi-node trust show self")
            return f"removed the tag {tag}"
        line = fleet.line(tag)
        taken = None if right is None else Right.parse(right)
        if line is None or (taken is not None and taken not in line.rights):
            what = "entry" if line is None else f"permission {right}"
            raise NotFound(
                f"{fleet} has no {what} for the tag {tag!r}", hint="akshi-node trust list"
            )
        if taken is None:
            self.replace(self.store.with_fleet(fleet.without_line(tag)))
            return f"the tag {tag} no longer grants any permissions"
        less = replace(line, rights=line.rights - {taken})
        self.replace(self.store.with_fleet(fleet.with_line(less)))
        return f"the tag {tag} no longer has the permission {right}"

    def remove_right(self, who: str, right: str) -> None:
        """Remove exactly this permission from a node.

        Raises NotFound for an unknown name, and the errors of `TrustStore.without_right`.
        """
        if fleet := self.store.find_fleet(who):
            raise BadRequest(
                f"{fleet} is a fleet: specify which tag loses the permission",
                hint=f"akshi-node trust remove {fleet} --tag TAG --right RIGHT",
            )
        self.replace(self.store.without_right(self.find(who), Right.parse(right)))

    def remove_capability(self, who: str, cap: str, *, is_alone: bool) -> None:
        """Remove exactly the capability `cap` from the trusted node `who`.

        Raises:
            BadRequest: `who` is a fleet, or `is_alone` is False, which means that the command had
                conflicting options.
            NotFound: no node has that name.
            TrustRefused: the node does not have exactly this capability.
        """
        if not is_alone or self.store.find_fleet(who):
            raise BadRequest(
                "--cap applies to a single node, and cannot be combined with --right or --tag"
            )
        (taken,) = read_scope([cap], None, self.store).caps
        self.replace(self.store.without_cap(self.find(who), taken))

    def remove_approval_right(self, who: str, *, is_alone: bool) -> None:
        """Remove the permission to answer approval requests from the trusted node `who`.

        Raises:
            BadRequest: `who` is a fleet, or `is_alone` is False, which means that the command had
                conflicting options.
            NotFound: no node has that name.
            TrustRefused: the node does not have this permission.
        """
        if not is_alone or self.store.find_fleet(who):
            raise BadRequest(
                "--approves applies to a single node, and cannot be combined with other options"
            )
        self.replace(self.store.without_approving(self.find(who)))

    def remove(self, who: str) -> str:
        """Stop trusting a node or fleet, and return a message that describes the effect."""
        if fleet := self.store.find_fleet(who):
            if (own := self.members.own) is not None and own.fleet == fleet.key:
                raise BadRequest(
                    f"this node belongs to {fleet}: remove one tag's permissions with --tag, "
                    "or leave the fleet first",
                    hint="akshi-node fleet leave",
                )
            self.replace(self.store.without_fleet(fleet.key))
            return "the links of its members are closed and their tasks are cancelled"
        key = self.find(who)
        if self.store.get(key) is None and self._withdraw(key):
            return "its grants are withdrawn"
        if self.store.get(key) is None and (member := self._member(key)):
            fleet = self.store.fleets[member.fleet]
            raise BadRequest(
                f"cannot remove a fleet member individually: {self.name_of(key)} is trusted "
                "as a member; only its registrar can revoke it",
                hint=f"to remove a tag's permissions: akshi-node trust remove {fleet} --tag TAG",
            )
        self.replace(self.store.remove(key))
        return "its link is closed and its tasks are cancelled"

    def reinstate(self, who: str) -> TrustedInfo:
        """Keep trusting a node that an upstream has removed. Raises NotFound for any other."""
        key = self.find(who)
        if key not in self.store.removals:
            why = f"could not reinstate {self.name_of(key)}: no node above this one has removed it"
            raise NotFound(why, hint="akshi-node trust list")
        self.replace(self.store.with_removal_decided(key))
        return self.show(who)

    def take_revocation(self, revocation: bytes) -> bytes:
        """Verify a key revocation, permanently distrust its author, and return that key."""
        author = open_revocation(revocation, network=self._network())
        self.revoke(author)  # the limit on revocations from peers does not apply
        self._pass_on(author, revocation)
        return author

    def accept_fork(self, who: str) -> None:
        """Unhide the journal entries that `who` wrote after signing two conflicting histories."""
        author = self.find(who)
        if not self._has_forked(author):
            raise NotFound(
                f"{who} has not forked any journal on this node (a fork is a conflicting history)",
                hint="akshi-node journal list",
            )
        # Remove and add again, so that a new fork by the same author also counts as a change.
        self.replace(self.store.without_accepted_fork(author))
        self.replace(self.store.with_accepted_fork(author))

    def listed(self) -> list[TrustedInfo]:
        """Return the trusted nodes, then each fleet's tag entries, then the revoked keys."""
        fleets = sorted(self.store.fleets.values(), key=str)
        return [
            *(self.info(trusted.public_key) for trusted in self.store),
            *(_fleet_info(fleet, line) for fleet in fleets for line in fleet.lines or [None]),
            *map(self.info, sorted(self.store.revoked)),
        ]

    def show(self, who: str) -> TrustedInfo:
        """Return a node's trust entry, or for a fleet member the permissions from its tags."""
        if who == "self":
            did, tags = str(Did(self.members.me())), tuple(sorted(self.self_tags))
            return TrustedInfo(did, who, None, (), (), None, None, "trusted", tags)
        if fleet := self.store.find_fleet(who):
            raise BadRequest(
                f"cannot show {fleet} as a single node: it is a fleet, whose permissions are "
                "listed per tag",
                hint="akshi-node trust list",
            )
        key = self.find(who)
        trusted = self.lookup(key)
        if trusted is None or self.store.get(key) is not None or self._member(key) is None:
            return self.info(key)
        about = str(trusted.did), self.name_of(key), None, *_texts(trusted), trusted.until_ms
        return TrustedInfo(*about, "trusted", tuple(sorted(self.tags_of(key))), "member")

    def info(self, public_key: bytes) -> TrustedInfo:
        """Return the entry of one key in the trust file.

        Raises:
            NotFound: the file has no such entry.
        """
        did = str(Did(public_key))
        trusted = self.store.get(public_key)
        if trusted is None:
            if public_key not in self.store.revoked:
                raise NotFound(f"not trusted: {did}", hint=f"akshi-node trust add {did}")
            return TrustedInfo(did, None, None, (), (), None, None, "revoked")
        state: TrustState = "trusted" if self.has_entry(public_key) else "expired"
        removal = self.store.removals.get(public_key)
        return TrustedInfo(
            did,
            trusted.petname,
            trusted.address,
            *_texts(trusted),
            trusted.until_ms,
            "suspended" if self.store.is_suspended(public_key) else state,
            tuple(sorted(trusted.tags)),
            approves=trusted.approves,
            rate=trusted.rate,
            removed_by=self.name_of(removal.by) if removal and removal.is_open else None,
        )


def _named_journals(rights: Iterable[Right]) -> set[str]:
    globs = (right.glob for right in rights if right.act in ("journal", "reader"))
    return {glob for glob in globs if "*" not in glob}


def _refuse_for_fleet(did: str, *, approves: bool, rate: str | None) -> None:
    if approves:
        raise BadRequest(
            f"cannot use --approves: {did} is treated as a fleet; only a single node can approve"
        )
    if rate is not None:
        raise BadRequest(
            f"{did} is treated as a fleet; --rate applies to a single node",
            hint="set client_rate under [router] in runtime.toml",
        )


def _texts(entry: Trusted | TagLine) -> tuple[tuple[str, ...], tuple[str, ...], str | None]:
    """Format the permissions, capabilities and budget for `TrustedInfo`."""
    rights = sorted(map(str, entry.rights))
    caps = sorted(map(str, entry.scope.caps))
    return tuple(rights), tuple(caps), str(entry.scope.spend) if entry.scope.spend else None


def _fleet_info(fleet: Fleet, line: TagLine | None) -> TrustedInfo:
    texts, tags = (_texts(line), (line.tag,)) if line else (((), (), None), ())
    return TrustedInfo(str(fleet.did), fleet.name, None, *texts, None, "trusted", tags, "fleet")


def trust_changes(before: TrustStore, after: TrustStore) -> Iterator[Change]:
    """Yield the audit log data for each difference between two trust stores.

    Each item is (kind of change, DID, extra fields). The kind is a code such as "added" or
    "revoked".
    """
    were = {trusted.public_key: trusted for trusted in before}
    are = {trusted.public_key: trusted for trusted in after}
    revoked = after.revoked - before.revoked
    for key in sorted(revoked):
        yield "revoked", str(Did(key)), ()
    for key in sorted(were.keys() - are.keys() - revoked):
        yield "removed", str(Did(key)), ()
    for key in sorted(are):
        if were.get(key) != are[key]:
            yield "changed" if key in were else "added", str(Did(key)), _facts(are[key])
    for key in sorted(are):
        if after.is_suspended(key) and not before.is_suspended(key):
            yield "suspended", str(Did(key)), (("by", str(Did(after.removals[key].by))),)
        elif before.is_suspended(key) and not after.is_suspended(key):
            yield "reinstated", str(Did(key)), ()
    for key in sorted(after.accepted_forks - before.accepted_forks):
        yield "fork-accepted", str(Did(key)), ()
    for journal, is_shared in sorted(
        after.device_journals.items() - before.device_journals.items()
    ):
        yield "devices-shared" if is_shared else "devices-unshared", journal, ()
    for key in sorted(before.fleets.keys() | after.fleets.keys()):
        yield from _fleet_changes(str(Did(key)), before.fleets.get(key), after.fleets.get(key))


def _fleet_changes(did: str, before: Fleet | None, after: Fleet | None) -> Iterator[Change]:
    if after is None:
        yield "fleet-removed", did, ()
        return
    name = ("name", after.name or "")
    if before is None or before.name != after.name:
        yield "fleet-named" if before else "fleet-added", did, (name,)
    for line in before.lines if before else ():
        if after.line(line.tag) is None:
            yield "tag-removed", did, (name, ("tag", line.tag))
    for line in after.lines:
        if before is None or before.line(line.tag) != line:
            rights = ("rights", " ".join(sorted(map(str, line.rights))))
            yield "tag-given", did, (name, ("tag", line.tag), rights, ("scope", str(line.scope)))


def _facts(trusted: Trusted) -> tuple[tuple[str, str], ...]:
    return (
        ("name", trusted.petname or ""),
        ("address", trusted.address or ""),
        ("rights", " ".join(sorted(map(str, trusted.rights)))),
        ("scope", str(trusted.scope)),
        ("until_ms", _NO_END if trusted.until_ms is None else str(trusted.until_ms)),
        *([("tags", " ".join(sorted(trusted.tags)))] if trusted.tags else []),
        *([("approves", "yes")] if trusted.approves else []),
        *([("rate", trusted.rate)] if trusted.rate else []),
        *([("aliases", " ".join(sorted(trusted.aliases)))] if trusted.aliases else []),
    )


def noting(audit: AuditLog) -> Callable[[TrustStore, TrustStore], None]:
    """Return a `TrustFile.before_write` listener that audits each trust change.

    If the audit record cannot be written, the listener raises, which aborts the change.
    """

    def note(before: TrustStore, after: TrustStore) -> None:
        # Use separate transactions, so that each record can draw on the disk reserve.
        for code, did, facts in trust_changes(before, after):
            with as_store_error():
                audit.note(AuditEvent.TRUST, subject=did, code=code, facts=facts)

    return note


def build(node: NodeContext, grants: Grants, *, withdraw: Callable[[bytes], bool]) -> TrustService:
    """Create the trust service for a running node.

    It only records trust changes. `TrustEffects` applies them to connections and tasks.
    """
    from akshi_mesh.storage.hold import AccessKind  # commands on a stopped node do not need it

    service = TrustService(
        node.home.path,
        now_ms=wall_ms,
        stored_ms=node.tasks.clock_high_ms(),
        network=lambda: node.network,
        withdraw=withdraw,
        pass_on=node.router.revoked,
        has_forked=partial(_has_forked, node.database),
        me=node.me,
        grants=grants,
        config=lambda: node.config,
    )
    service.reserve = node.reserve
    service.lift_hold = partial(_lift_hold, node)
    service.members = _book(node, service, network=lambda: node.network)
    # A hold on all peers closes the links instead, which does not end any member's task.
    if not node.hold.holds(AccessKind.PEERS):
        service.members.is_held = partial(node.hold.holds, AccessKind.MEMBERS)
    service.before_write(partial(_withdraw_of_removed, node, grants.withdraw_key))
    service.before_write(noting(node.audit))
    service.before_write(partial(former_peers.note_changes, node.database))
    return service


def build_offline(node: StoppedNode) -> TrustService:
    """Create the trust service for commands that run while the node is stopped.

    Changes are written to disk, and take effect when the node next starts.
    """
    database = node.database
    withdraw = partial(node.home_hooks.grant.withdraw, node)

    def keep_proof(author: bytes, proof: bytes) -> None:
        database.create(TABLES)
        keep(database, author, proof)

    def note(before: TrustStore, after: TrustStore) -> None:
        noting(node.audit)(before, after)  # lazy: read-only commands have no audit log

    def accept_forks(before: TrustStore, after: TrustStore) -> None:
        from sync.journal.tables.forks import ForkTable

        forks = ForkTable(database, set())
        for author in after.accepted_forks - before.accepted_forks:
            with database.transaction(fsync=True):
                forks.accept(author)

    service = TrustService(
        node.home.path,
        now_ms=wall_ms,
        network=lambda: node.config.mesh.network,
        withdraw=withdraw,
        pass_on=keep_proof,
        has_forked=partial(_has_forked, database),
        config=lambda: node.config,
    )
    service.reserve = node.reserve
    service.lift_hold = partial(_lift_hold, node)
    service.members = _book(node, service, network=lambda: node.config.mesh.network)
    service.before_write(partial(_withdraw_of_removed, node, withdraw))
    service.before_write(note)
    service.before_write(partial(former_peers.note_changes, database))
    service.before_write(accept_forks)
    return service


def _book(
    node: NodeContext | StoppedNode, trust: TrustManager, *, network: Callable[[], str]
) -> members.MemberBook:
    def note(code: str, key: bytes, facts: members.Facts) -> None:
        with as_store_error():
            node.audit.note(AuditEvent.TRUST, subject=str(Did(key)), code=code, facts=facts)

    return members.MemberBook(node.database, trust, me=lambda: node.me, network=network, note=note)


def _withdraw_of_removed(
    node: NodeContext | StoppedNode,
    withdraw: Callable[[bytes], bool],
    before: TrustStore,
    after: TrustStore,
) -> None:
    """Withdraw the grants and invitations of the nodes that were removed from the trust store.

    Otherwise a removed node could use one to connect again.
    """
    for trusted in before:
        if after.get(trusted.public_key) is None:
            withdraw(trusted.public_key)
            for on_untrust in node.home_hooks.on_untrust:
                on_untrust(node.database, trusted.public_key, node.reserve)


def _lift_hold(node: NodeContext | StoppedNode) -> bool:
    from akshi_mesh.features.trust.on_hold import lift  # few commands need it

    return lift(node)


def _has_forked(database: Database, author: bytes) -> bool:
    from sync.journal.tables.forks import has_forked  # slow to import, and few commands need it

    return has_forked(database, author)

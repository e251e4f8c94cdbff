"""Store grants, check them in handshakes, and manage them for the operator."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Final, Literal, Protocol

import structlog

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.errors import Refused
from akshi_mesh.features.grant.operations import GrantInfo
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import AuditLog
from identity.envelope import SKEW_MS
from identity.errors import FromTheFuture, IdentityError, grant_refused
from identity.grants import LIFE_MS_MAX, Grant, make_grant, open_grant
from identity.keys import Did, SigningKey, twin
from identity.trust import Right, TrustStore
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable
from sandbox.pacing.rate import TokenBucket
from sandbox.rules.permissions import read_scope
from sync.errors import StorageUnavailable, StoreFull
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode

log = structlog.get_logger()

_GRANTS = """
CREATE TABLE IF NOT EXISTS grants (
    side TEXT NOT NULL,
    name BLOB NOT NULL,
    chain BLOB NOT NULL,
    holder BLOB NOT NULL,
    until_ms INTEGER NOT NULL,
    PRIMARY KEY (side, name)
) STRICT, WITHOUT ROWID
"""
_WITHDRAWN = """
CREATE TABLE IF NOT EXISTS grants_withdrawn (
    id BLOB PRIMARY KEY,
    until_ms INTEGER NOT NULL
) STRICT, WITHOUT ROWID
"""
TABLES = (_GRANTS, _WITHDRAWN)
# A placeholder ID in `grants_withdrawn`. While its row exists, a grant is refused unless the
# database lists it as given by this node. See `refuse_unlisted` in `hooks.py`.
UNLISTED: Final = b""
SIDE_MAX: Final = 1_024  # grants per side; more are refused until one expires
SHARE_MAX: Final = 64  # presented grants per original holder, who can create keys for free
# Each newly presented grant costs an fsync, so allow a burst of 128 per holder, then 64 a day.
SHOWS_PER_S: Final = SHARE_MAX / (24 * 3_600)
Side = Literal["given", "held", "shown"]
PREFIX_DIGITS_MIN: Final = 4


@dataclass(frozen=True, slots=True)
class StoredGrant:
    """A stored permission grant, as shown by `akshi-node grant list`.

    `side` says whether this node issued the grant, holds it, or was shown it by a peer.
    """

    side: Side
    grant: Grant
    why_not: str | None  # why the grant is no longer valid, or None


@dataclass(eq=False, repr=False)
class GrantStore:
    """Stores a node's grants (signed, temporary permissions) in three groups, called sides.

    - given: every grant that this node created, so that each can be withdrawn.
    - held: the latest grant that this node has from each issuer.
    - shown: the latest grant that each peer presented to this node.

    A presented grant is rechecked on every use. Withdrawn grants are remembered until they would
    have expired, so that copies are refused. All methods run on the event loop, and reads never
    touch the database.
    """

    database: Database
    _: KW_ONLY
    me: bytes
    network: str
    reserve: DiskReserve | None = None

    def __post_init__(self) -> None:
        self.database.create(TABLES)
        self._sides: dict[Side, dict[bytes, Grant]] = {"given": {}, "held": {}, "shown": {}}
        self.shown = self._sides["shown"]
        self._withdrawn: dict[bytes, int] = {}

    def load(self) -> None:
        """Load all grants at startup, including expired ones in case the clock is wrong."""
        for id_, until_ms in self.database.rows("SELECT id, until_ms FROM grants_withdrawn"):
            self._withdrawn[id_] = until_ms
        for side, name, chain, holder, until_ms in self.database.rows(
            "SELECT side, name, chain, holder, until_ms FROM grants"
        ):
            try:
                grant = open_grant(chain, network=self.network, now_ms=until_ms - 1, holder=holder)
            except IdentityError as refusal:
                log.info("grant.over", holder=str(Did(holder)), why=str(refusal))
                continue
            self._sides[side][name] = grant

    # --- reading ----------------------------------------------------------------------------------

    def of(self, holder: bytes, store: TrustStore, now_ms: int) -> Grant | None:
        """Return the valid grant that the peer `holder` presented to this node, or None."""
        grant = self.shown.get(holder)
        if grant is None or self.why_not(grant, store, now_ms) is not None:
            return None
        return grant

    def first_holder(self, holder: bytes) -> bytes:
        """Return the first recipient in the delegation chain of the grant that `holder` presented.

        If `holder` has not presented a grant, return `holder` itself.
        """
        grant = self.shown.get(holder)
        return holder if grant is None else grant.links[0].holder

    def invalid_presented_grants(self, store: TrustStore, now_ms: int) -> list[Grant]:
        """Return the grants that peers presented to this node and that are no longer valid."""
        return [
            grant for grant in self.shown.values() if self.why_not(grant, store, now_ms) is not None
        ]

    def honoured(self, store: TrustStore, now_ms: int) -> Iterator[Grant]:
        """Yield the valid grants that give access to this node, even if no peer has used them."""
        for grant in self._all():
            if grant.issuer == self.me and self.why_not(grant, store, now_ms) is None:
                yield grant

    def knows(self, key: bytes) -> bool:
        """Return whether `key` appears in any grant that this node issued or a peer presented.

        A grant's whole delegation chain is searched. The negation of the Ed25519 point `key` also
        matches, because whoever can sign for one key can sign for the other.
        """
        both = {key, twin(key)}
        return any(not both.isdisjoint(grant.keys) for grant in self._all())

    def is_direct_grantee(self, key: bytes) -> bool:
        """Return whether `key` received a grant directly from its issuer, without delegation.

        This checks the grants that this node issued, and those that peers presented to it. The
        negation of the Ed25519 point `key` also matches, because whoever can sign for one key can
        sign for the other.
        """
        return any(grant.links[0].holder in {key, twin(key)} for grant in self._all())

    def grant_from(self, issuer: bytes, now_ms: int) -> Grant | None:
        """Return the unexpired grant that gives this node access to `issuer`, or None."""
        grant = self._sides["held"].get(issuer)
        return None if grant is None or grant.is_over(now_ms) else grant

    def why_not(self, grant: Grant, store: TrustStore, now_ms: int) -> str | None:
        """Return why a correctly signed grant is no longer valid, or None if it is valid."""
        if grant.is_over(now_ms):
            return "it has ended"
        for link in grant.links:
            if link.id in self._withdrawn:
                return f"what {Did(link.holder)} was given was withdrawn"
        is_unlisted = grant.issuer == self.me and grant.links[0].id not in self._sides["given"]
        if is_unlisted and UNLISTED in self._withdrawn:
            return "it was given before a restore or repair of its issuer"
        for key in grant.keys[1:]:
            # An Ed25519 key and its negation (its "twin") share one X25519 key, so the same party
            # controls both.
            other = twin(key)
            if store.is_revoked(key):
                return f"{Did(key)} was revoked"
            if store.get(other) is not None:
                return f"{Did(key)} is the twin of a trusted key"
            if store.get(key) is not None and store.lookup(key, now_ms) is None:
                return f"the trust in {Did(key)} has ended"
        return None

    def all(self, store: TrustStore, now_ms: int) -> list[StoredGrant]:
        """Return all grants, the next to expire first."""
        kept = [
            StoredGrant(
                side, grant, self.why_not(grant, store, now_ms) or _why_early(side, grant, now_ms)
            )
            for side, grants in self._sides.items()
            for grant in grants.values()
        ]
        return sorted(kept, key=lambda stored: (stored.grant.until_ms, stored.grant.id))

    def look(
        self, chain: bytes, holder: bytes, store: TrustStore, *, now_ms: int, high_ms: int
    ) -> Grant:
        """Decode and verify the grant `chain` that the peer `holder` presents, without storing it.

        `high_ms` is the latest time that this node has ever recorded. Expiry is checked against it,
        so that setting the clock back cannot revive a grant.

        Raises TrustRefused if the grant is not valid, or any error from `open_grant`.
        """
        grant = open_grant(
            chain,
            network=self.network,
            now_ms=now_ms,
            clock_high_ms=high_ms,
            holder=holder,
            issuer=self.me,
        )
        why = self.why_not(grant, store, high_ms)
        if why is not None:
            raise grant_refused(why)
        return grant

    # --- writing ----------------------------------------------------------------------------------

    def keep(self, side: Side, grant: Grant) -> None:
        """Store a grant durably, then make it take effect.

        Raises:
            Refused: there are too many grants.
            StorageUnavailable: the grant could not be stored, and has no effect.
        """
        self.check_room(side, grant)
        name = _name(side, grant)
        with self.database.transaction(fsync=True):
            self.database.execute(
                "INSERT OR REPLACE INTO grants VALUES (?, ?, ?, ?, ?)",
                (side, name, grant.raw, grant.holder, grant.until_ms),
            )
        self._sides[side][name] = grant

    def check_room(self, side: Side, grant: Grant) -> None:
        """Raise Refused if storing `grant` would exceed a limit on the number of grants."""
        grants = self._sides[side]
        if _name(side, grant) in grants:
            return  # it replaces an existing grant
        if len(grants) >= SIDE_MAX:
            raise Refused(
                f"reached the limit of {SIDE_MAX} {side} grants", hint="akshi-node grant list"
            )
        if side == "shown" and self._share(grant) >= SHARE_MAX:
            raise Refused(
                f"reached the limit of {SHARE_MAX} {side} grants from one holder",
                hint="akshi-node grant list",
            )

    def withdraw(self, ids: Iterable[bytes], until_ms: int) -> None:
        """Durably revoke the delegations `ids`, and every grant whose chain includes one.

        The revocations are remembered until `until_ms`.
        """
        ids = list(ids)
        self._withdrawn.update(dict.fromkeys(ids, until_ms))  # takes effect even if writing fails
        try:
            self._write_withdrawn(ids, until_ms)
        except StoreFull:
            if self.reserve is None or self.database.in_transaction:
                raise
            with self.reserve.lent():
                self._write_withdrawn(ids, until_ms)

    def _write_withdrawn(self, ids: Iterable[bytes], until_ms: int) -> None:
        with self.database.transaction(fsync=True):
            for id_ in ids:
                self.database.execute(
                    "INSERT OR REPLACE INTO grants_withdrawn VALUES (?, ?)", (id_, until_ms)
                )

    def withdraw_key(self, key: bytes) -> bool:
        """Revoke all grants issued to or delegated by `key`. Return False if there are none."""
        links = [link for grant in self._all() for link in grant.links if link.holder == key]
        if links:
            self.withdraw({link.id for link in links}, max(link.until_ms for link in links))
        return bool(links)

    def withdraw_origin(self, key: bytes) -> bool:
        """Revoke each original grant that was issued or later delegated to `key`.

        This also revokes everything that was delegated from those grants, even to other nodes.
        Return False if no grant involves `key`.
        """
        both = {key, twin(key)}
        links = [grant.links[0] for grant in self._all() if not both.isdisjoint(grant.keys)]
        if links:
            self.withdraw({link.id for link in links}, max(link.until_ms for link in links))
        return bool(links)

    def drop(self, side: Side, grant: Grant) -> None:
        """Delete the local copy of a grant. This does not revoke it."""
        for name, kept in list(self._sides[side].items()):
            if kept.id == grant.id:
                del self._sides[side][name]  # first, so that it takes effect even if writing fails
                with self.database.transaction(fsync=True):
                    self.database.execute(
                        "DELETE FROM grants WHERE side = ? AND name = ?", (side, name)
                    )

    def purge(self, now_ms: int) -> None:
        """Delete expired grants and the records of their withdrawal.

        `now_ms` must come from a clock that ignores brief jumps, because deleting a withdrawal too
        early would make its grant valid again.
        """
        over = [
            (side, grant)
            for side, grants in self._sides.items()
            for grant in grants.values()
            if grant.is_over(now_ms)
        ]
        for side, grant in over:
            self.drop(side, grant)
        ended = [id_ for id_, until_ms in self._withdrawn.items() if until_ms <= now_ms]
        if ended:
            with self.database.transaction():
                self.database.execute("DELETE FROM grants_withdrawn WHERE until_ms <= ?", (now_ms,))
            for id_ in ended:
                del self._withdrawn[id_]

    def _share(self, grant: Grant) -> int:
        """Count the presented grants that have the same original holder as `grant`."""
        first = grant.links[0].holder
        return sum(shown.links[0].holder == first for shown in self.shown.values())

    def _all(self) -> Iterator[Grant]:
        """Yield the grants that this node issued, and those that peers presented to it."""
        yield from self._sides["given"].values()
        yield from self.shown.values()


def _name(side: Side, grant: Grant) -> bytes:
    """Return the key under which `grant` is stored in the group `side` (given, held or shown).

    A later grant with the same key replaces the earlier one.
    """
    return {"given": grant.id, "held": grant.issuer, "shown": grant.holder}[side]


class Effects(Protocol):
    """Callbacks that update the node's peer connections when a grant is added or ends."""

    def shown(self, holder: bytes, *, is_new: bool) -> None: ...

    def present_grant_again(self, issuer: bytes) -> None: ...

    def expire(self) -> None: ...


@dataclass(eq=False, repr=False)
class StoredGrants:
    """The operations on grants that also work while the node is stopped."""

    store: GrantStore
    trust: TrustedNodes
    audit: Callable[[], AuditLog]

    def listed(self) -> list[GrantInfo]:
        return [_info(kept) for kept in self._all()]

    def show(self, grant_id: str) -> GrantInfo:
        return _info(self._find_by_prefix(grant_id))

    def drop(self, grant_id: str) -> str:
        """Delete or revoke a grant, and return a message that describes the result.

        A grant that this node holds is deleted. One that it issued, or that a peer presented, is
        revoked along with all grants derived from it.
        """
        kept = self._find_by_prefix(grant_id)
        side = kept.side
        grant = kept.grant
        self._note("grant-dropped" if side == "held" else "grant-withdrawn", grant)
        if side != "held":
            self.store.withdraw([grant.id], grant.until_ms)
        self.store.drop(side, grant)
        self._dropped(kept)
        return "deleted" if side == "held" else "withdrawn, with all grants that derive from it"

    def _dropped(self, kept: StoredGrant) -> None:
        """Do nothing after a grant is dropped, because a stopped node has no links to update."""

    def _all(self) -> list[StoredGrant]:
        return self.store.all(self.trust.store, self.trust.now_ms())

    def _find_by_prefix(self, grant_id: str) -> StoredGrant:
        if len(grant_id) < PREFIX_DIGITS_MIN:
            raise BadRequest(f"a grant ID needs at least {PREFIX_DIGITS_MIN} hex digits")
        found = [kept for kept in self._all() if kept.grant.id.hex().startswith(grant_id.lower())]
        if not found:
            raise NotFound(f"grant {grant_id[:64]} not found", hint="akshi-node grant list")
        if len({kept.grant.id for kept in found}) > 1:
            raise BadRequest(f"several grant IDs start with {grant_id}: give more digits")
        return found[0]

    def _note(self, code: str, grant: Grant) -> None:
        rights = " ".join(sorted(map(str, grant.last.rights)))
        self.audit().note(
            AuditEvent.TRUST,
            subject=str(Did(grant.holder)),
            code=code,
            facts=(
                ("rights", rights),
                ("scope", str(grant.last.scope)),
                ("until_ms", str(grant.until_ms)),
                ("grant", grant.id.hex()),
                ("through", " ".join(str(Did(key)) for key in grant.keys[:-1])),
            ),
        )


@dataclass(eq=False, repr=False)
class GrantService(StoredGrants):
    """Exchanges signed permission grants with peers, and implements `akshi-node grant`."""

    key: SigningKey
    effects: Callable[[], Effects]
    _: KW_ONLY
    network: str
    nonce: Callable[[], bytes]
    wall_ms: Callable[[], int]
    clock_s: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._shows: dict[bytes, TokenBucket] = {}  # rate limits, by direct grantee

    # --- for handshakes ---------------------------------------------------------------------------

    def chain_for(self, peer: bytes) -> bytes:
        grant = self.store.grant_from(peer, self.trust.now_ms())
        return grant.raw if grant else b""

    def expects(self, _peer: bytes) -> bool:
        """Return whether to let an unknown peer connect, because it might present a valid grant.

        This is True for every peer while any grant of access to this node is valid, because the
        grant could have been delegated to any key.
        """
        return any(self.store.honoured(self.trust.store, self.trust.now_ms()))

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        try:
            self._look(peer, chain)
        except IdentityError as refusal:
            return str(refusal)
        return None

    def take(self, peer: bytes, chain: bytes) -> None:
        """Store the grant that a connected peer presented, or log and ignore an invalid one."""
        try:
            grant = self._look(peer, chain)
            known = self.store.of(peer, self.trust.store, self.trust.now_ms())
            is_new = known is None or known.raw != grant.raw
            if is_new:
                self.store.check_room("shown", grant)  # first: a refused grant gets no audit record
                self._count_shown(grant)
                self._note("grant-shown", grant)
                self.store.keep("shown", grant)
        except (IdentityError, Refused) as refusal:
            log.warning("grant.refused", did=str(Did(peer)), why=str(refusal))
        except (StorageUnavailable, AuditUnavailable) as error:
            # A grant that cannot be stored has no effect. Its holder can present it again.
            log.error("store.trouble", why=str(error), hint="akshi-node doctor")
        else:
            self.effects().shown(peer, is_new=is_new)

    def _count_shown(self, grant: Grant) -> None:
        """Refuse a newly presented grant if too many have come from its original recipient.

        Grants delegated from that recipient count against the same rate limit.
        """
        first = grant.links[0].holder
        now_s = self.clock_s()
        shows = self._shows.setdefault(
            first, TokenBucket(burst=2 * SHARE_MAX, per_s=SHOWS_PER_S, now_s=now_s)
        )
        if not shows.take(now_s):
            raise grant_refused(f"too many new grants came from {Did(first)}")

    def _look(self, peer: bytes, chain: bytes) -> Grant:
        return self.store.look(
            chain,
            peer,
            self.trust.store,
            now_ms=self.wall_ms(),
            high_ms=self.trust.now_ms(),
        )

    # --- for the operator -------------------------------------------------------------------------

    def make(
        self,
        did: str,
        *,
        allow: Sequence[str],
        caps: Sequence[str],
        spend: str | None,
        until_ms: int,
        source: str | None,
    ) -> GrantInfo:
        """Grant `did` access to this node, or delegate part of the grant received from `source`.

        Raises:
            BadRequest: the grant would be valid for too long.
            TrustRefused, Malformed: the grant is not possible, or `source` has given none.
            Refused, AuditUnavailable, StoreError: the grant could not be stored.
        """
        if until_ms > self.wall_ms() + LIFE_MS_MAX:
            raise BadRequest("a grant is valid for at most a day", hint="--until 24h")
        holder = self.trust.find(did)
        rights = [Right.parse_portable(text) for text in allow]
        scope = read_scope(caps, spend, self.trust.store)
        issuer = None if source is None else self.trust.find(source)
        parent = None
        if issuer is not None:
            parent = self.store.grant_from(issuer, self.trust.now_ms())
            if parent is None:
                raise grant_refused(f"this node holds no grant from {Did(issuer)}")
        grant = make_grant(
            self.key,
            holder,
            rights=rights,
            scope=scope.resolve_self(str(Did(issuer) if issuer else self.key.did)),
            network=self.network,
            nonce=self.nonce(),
            issued_ms=self.wall_ms(),
            until_ms=until_ms,
            parent=parent,
        )
        self._note("grant-given", grant)
        self.store.keep("given", grant)
        return _info(StoredGrant("given", grant, None))

    def use(self, chain: bytes) -> GrantInfo:
        """Store a grant issued to this node, to present when connecting to its issuer.

        Raises:
            IdentityError: the grant is invalid, expired or for another node.
        """
        grant = open_grant(
            chain,
            network=self.network,
            now_ms=self.wall_ms(),
            clock_high_ms=self.trust.now_ms(),
            holder=self.key.public_key,
        )
        self._note("grant-held", grant)
        self.store.keep("held", grant)
        self.effects().present_grant_again(grant.issuer)
        return _info(StoredGrant("held", grant, None))

    def withdraw_key(self, key: bytes) -> bool:
        """Withdraw all grants to `key`; return False if there are none."""
        if not self.store.knows(key):
            return False
        self.audit().note(AuditEvent.TRUST, subject=str(Did(key)), code="grant-withdrawn")
        is_withdrawn = self.store.withdraw_key(key)
        self.effects().expire()
        return is_withdrawn

    def _dropped(self, kept: StoredGrant) -> None:
        if kept.side == "held":
            self.effects().present_grant_again(kept.grant.issuer)
        self.effects().expire()


def _why_early(side: Side, grant: Grant, now_ms: int) -> str | None:
    """Return why a grant from a fast clock is refused for now. A shown one was accepted."""
    issued_ms = max(link.issued_ms for link in grant.links)
    is_early = side != "shown" and issued_ms > now_ms + SKEW_MS
    return str(FromTheFuture(issued_ms, now_ms=now_ms)) if is_early else None


def _info(kept: StoredGrant) -> GrantInfo:
    grant = kept.grant
    last = kept.grant.last
    return GrantInfo(
        id=grant.id.hex(),
        side=kept.side,
        issuer=str(Did(grant.issuer)),
        holder=str(Did(grant.holder)),
        through=tuple(str(Did(key)) for key in grant.keys[1:-1]),
        allow=tuple(sorted(map(str, last.rights))),
        caps=tuple(sorted(map(str, last.scope.caps))),
        spend=str(last.scope.spend) if last.scope.spend else None,
        until_ms=grant.until_ms,
        state=kept.why_not or "in force",
        text=str(grant),
    )


def open_store(node: NodeContext | StoppedNode, *, me: bytes = b"") -> GrantStore:
    """Load a node's stored grants.

    `me` is the node's public key. It can be omitted if the caller only withdraws grants.
    """
    store = GrantStore(node.database, me=me, network=node.config.mesh.network, reserve=node.reserve)
    store.load()
    return store


def build(node: NodeContext, store: GrantStore, *, effects: Callable[[], Effects]) -> GrantService:
    """Create the grant service for a running node, and let grant holders connect to `node`."""
    service = GrantService(
        store,
        node.trust,
        lambda: node.audit,
        node.key,
        effects,
        network=node.network,
        nonce=node.nonce,
        wall_ms=wall_ms,
    )
    node.expects.append(service.expects)
    return service


def build_offline(node: StoppedNode) -> StoredGrants:
    """Construct the grant service of a stopped node. The audit log is opened on first use."""
    store = open_store(node, me=node.me)
    return StoredGrants(store, node.trust, lambda: node.audit)

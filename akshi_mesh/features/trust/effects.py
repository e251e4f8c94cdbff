"""Apply trust changes to a running node, and propagate key revocations.

A change affects links, running tasks and shared journals immediately. Links are closed even if the
disk is not writable; the other changes are then retried until it is.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.trust.fleet_links import FLEET, FleetLinks
from akshi_mesh.features.trust.manager import Grants, TrustManager
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from akshi_mesh.features.trust.service import keep
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled_ms
from akshi_mesh.storage.hold import AccessKind
from akshi_mesh.storage.lifetimes import Lifetimes
from akshi_mesh.transport.address import Address, AddressBook, PeerAddress
from akshi_mesh.transport.links import Links
from identity.keys import Did, twin
from identity.permissions import JOURNAL_ACTS
from identity.trust import Trusted, TrustStore
from sandbox.pacing.ticks import wait_tick
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable
from sync.journal.messages import PolicyChanged
from sync.journal.view import JournalView
from sync.messages import ENVELOPE
from sync.storage.database import Database
from sync.tasks.events import RightsChanged, TrustLost

log = structlog.get_logger()

# The polling interval while any trust or grant can expire, so that its tasks stop within a second.
TICK_S = 0.25
# Revocations from peers, of keys that this node never trusted directly. A peer can make any number
# of such keys. Beyond the limit, the node withdraws the whole grant that the key depends on.
INDIRECT_REVOCATIONS_MAX = 256
STRANGERS_MAX = 1_024  # revocations of unknown keys; each new one copies the set on the event loop
# Dial members with long-running tasks before their membership expires, to get the renewed one.
ASK_EVERY_MS = 15 * 60_000
ASK_BEFORE_MS = 3 * 24 * 3_600_000
PAGE = 64  # revocations read per query when sending all of them to a peer


@dataclass(eq=False, repr=False)
class TrustEffects:
    """Updates peer connections, tasks and journal sharing when trust in a node changes or expires.

    Attributes:
        settled_ms: returns the wall-clock time, ignoring brief jumps into the future. It decides
            when expired grants are deleted.
        active: returns the peers that are connected or have unfinished tasks on this node.
    """

    _: KW_ONLY
    me: bytes
    mesh: SyncEngine
    links: Links
    addresses: AddressBook
    trust: TrustManager
    settled_ms: Callable[[], int]
    active: Callable[[], Sequence[bytes]] = tuple
    lifetimes: Lifetimes | None = None

    def __post_init__(self) -> None:
        self._lifetimes = self.lifetimes or Lifetimes(self.settled_ms)
        self._expired: set[bytes] = set()
        self._suspended: set[bytes] = set()  # expired only by a clock that has not settled
        self._deferred: deque[Callable[[], object]] = deque()
        self._configured: tuple[PeerAddress, ...] = ()
        self._limited_of: tuple[TrustStore, list[Trusted]] = TrustStore(), []
        self._asked_ms = 0
        self.trust.before_write(self._accept_forks)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Apply the expiry of trust and of grants, until cancelled."""
        task_status.started()
        while True:
            await (wait_tick(TICK_S) if self._may_end() else wait_tick())
            self.settle()
            self.correct_future_expiries()
            self.expire()

    def _may_end(self) -> bool:
        """Return whether any trust or grant can expire. If not, an idle node can sleep longer."""
        grants = self.trust.grants
        return bool(grants is not None and grants.shown) or any(
            trusted.public_key not in self._expired for trusted in self._limited()
        )

    def _limited(self) -> list[Trusted]:
        """Return the trust entries that have an expiry. Cached, because every tick needs them."""
        store = self.trust.store
        if self._limited_of[0] is not store:
            self._limited_of = store, [entry for entry in store if entry.until_ms is not None]
        return self._limited_of[1]

    def changed(self, before: TrustStore, after: TrustStore) -> None:
        """Apply the differences between two trust stores. `after` is already on disk."""
        were = {trusted.public_key: trusted for trusted in before}
        are = {trusted.public_key: trusted for trusted in after}
        for key in were.keys() - are.keys():
            self._lose(key)
        for key, trusted in are.items():
            if after.is_suspended(key):
                if not before.is_suspended(key):
                    self._lose(key)
            elif were.get(key) != trusted or before.is_suspended(key):
                self._expired.discard(key)
                self.keep(key, trusted.address)
            old = were.get(key)
            has_less = old and (old.rights - trusted.rights or old.approves > trusted.approves)
            if has_less or (before.is_suspended(key) and not after.is_suspended(key)):
                self._do(partial(self.mesh.handle_task_event, RightsChanged(key)))
        if before.fleets and (before.fleets, before.revoked) != (after.fleets, after.revoked):
            self._recheck([key for key in self.active() if self.trust.members.last_of(key)])
        self.journals_changed()

    def members_changed(self, keys: Sequence[bytes]) -> None:
        """Handle fleet memberships that were added, changed, expired or revoked."""
        others = [key for key in keys if key != self.me]
        self._recheck(others)
        # A policy change is announced on every link, so skip it where possible. A link that is
        # still coming up reads the policy itself.
        store = self.trust.store
        given = [line.rights for fleet in store.fleets.values() for line in fleet.lines]
        given += [entry.rights for entry in map(store.get, others) if entry and entry.as_member]
        if any(right.act in JOURNAL_ACTS for rights in given for right in rights) and any(
            self.links.is_linked(key) or not self.trust.members.get(key) for key in others
        ):
            self.journals_changed()

    def _recheck(self, members: Sequence[bytes]) -> None:
        for key in members:
            if not self.trust.is_trusted(key):
                if not self.trust.may_renew(key):
                    self._lose(key)
                    continue
                # The membership merely expired. Keep its results, since it may renew.
                self.links.close(key, "its membership has ended")
            self._do(partial(self.mesh.handle_task_event, RightsChanged(key)))

    def keep(self, key: bytes, address: str | None) -> None:
        """Stay connected to the trusted node `key`, dialing it at `address` if one is given."""
        if key != self.me and not self.trust.store.is_suspended(key):
            known = Address.parse(address) if address else None
            self.addresses.suggest(key, known, source="trust")
            self.links.keep(key)

    def keep_all(self, config: Config) -> None:
        """At startup, start connecting to all trusted nodes.

        Raises Denied if `config` lists a peer that was never trusted.
        """
        for trusted in self.trust.store:
            self.keep(trusted.public_key, trusted.address)
        self.check_peers(config)
        self.take_addresses(config)

    def check_peers(self, config: Config) -> None:
        """Raise Denied if a configured peer was never trusted: connecting never adds trust."""
        for wanted in config.mesh.peers:
            key = wanted.peer.public_key
            # A peer that revokes its key, or a wrong clock, must not keep this node from starting.
            if not self.trust.may_dial(key) and not self._was_trusted(key):
                hint = f"akshi-node trust add {wanted.peer}"
                raise Denied(f"not trusted: {wanted.peer}", hint=hint)

    def _was_trusted(self, key: bytes) -> bool:
        store = self.trust.store
        return store.is_on_file(key) or (bool(store.fleets) and self.trust.members.is_revoked(key))

    def take_addresses(self, config: Config) -> None:
        """Replace the previously configured peer addresses with those in `config`."""
        for before in self._configured:
            self.addresses.suggest(before.peer.public_key, None, source="configuration")
        self._configured = config.mesh.peers
        for wanted in self._configured:
            if wanted.address is not None:
                key = wanted.peer.public_key
                self.addresses.suggest(key, wanted.address, source="configuration")

    def journals_changed(self) -> None:
        """Tell peers which journals this node shares now."""
        self._do(partial(self.mesh.handle_journal_event, PolicyChanged()))

    def shown(self, holder: bytes, *, is_new: bool) -> None:
        """Stay connected to the peer `holder`, which has presented a grant (a signed permission).

        If the grant `is_new`, also update the peer's task permissions and shared journals. That
        update notifies all connected peers, so it is skipped for a grant that is already known.
        """
        self.keep(holder, self._address_of(holder))
        if not is_new:
            return
        self._do(partial(self.mesh.handle_task_event, RightsChanged(holder)))
        self.journals_changed()

    def present_grant_again(self, issuer: bytes) -> None:
        """Reconnect to the trusted node `issuer`, after the grant that it gave this node changed.

        Grants (signed permissions) are presented in the handshake, so a new connection is needed.
        """
        address = self._address_of(issuer)
        if self.trust.lookup(issuer) is not None:
            self.links.forget(issuer, "to show another grant")
            self.keep(issuer, address)

    def correct_future_expiries(self) -> None:
        """Move the dates of trust entries after the clock went back, or returned from there."""
        dated = [
            (entry.public_key, entry.given_ms, entry.until_ms)
            for entry in self._limited()
            if entry.given_ms and entry.until_ms
        ]
        with contained("trust.not_corrected"):
            store = self.trust.store
            for key, given_ms, until_ms in self._lifetimes.moved(dated, self.trust.now_ms()):
                store = store.add(key, until_ms=until_ms, given_ms=given_ms)
            if store is not self.trust.store:
                self.trust.replace(store)

    def expire(self) -> None:
        """Disconnect the peers whose trust or grant has expired since the last call.

        Also reconnect peers whose trust is valid again because the clock was ahead and has been
        corrected.
        """
        for key in [key for key in self._suspended if not self.trust.may_return(key)]:
            self._suspended.remove(key)
            event = RightsChanged(key) if self.trust.is_trusted(key) else TrustLost(key)
            self._do(partial(self.mesh.handle_task_event, event))
            self.journals_changed()
        for trusted in self._limited():
            key = trusted.public_key
            is_out = self.trust.lookup(key) is None
            if is_out == (key in self._expired):
                continue
            if is_out:
                self._expired.add(key)
                self._lose(key)
            else:
                self._expired.discard(key)
                self.keep(key, trusted.address)
            self.journals_changed()
        if self.trust.grants is not None:
            self._expire_grants(self.trust.grants)
        if self.trust.store.fleets:
            self.trust.members.sweep()
            self._ask_for_chains()

    def _ask_for_chains(self) -> None:
        now_ms = self.trust.now_ms()
        if abs(now_ms - self._asked_ms) < ASK_EVERY_MS:
            return
        self._asked_ms = now_ms
        for member in map(self.trust.members.last_of, self.active()):
            is_ending = member is not None and member.until_ms - now_ms < ASK_BEFORE_MS
            if member and is_ending and not self.links.is_linked(member.key):
                self.links.need(member.key)

    def _expire_grants(self, grants: Grants) -> None:
        now_ms = self.trust.now_ms()
        for grant in grants.invalid_presented_grants(self.trust.store, now_ms):
            if self.trust.may_return(grant.holder):
                if grant.holder not in self._suspended:
                    self._lose(grant.holder)
                continue
            if self.trust.lookup(grant.holder) is None:
                self._lose(grant.holder)
            else:  # it has a trust entry or another grant
                self._do(partial(self.mesh.handle_task_event, RightsChanged(grant.holder)))
            self._do(partial(grants.drop, "shown", grant))
            self.journals_changed()
            log.info("grant.over", holder=str(Did(grant.holder)))
        if not self._deferred:
            self._do(partial(grants.purge, self.settled_ms()))

    def _address_of(self, key: bytes) -> str | None:
        trusted = self.trust.store.get(key)
        return trusted.address if trusted else None

    def settle(self) -> None:
        """Retry the effects of trust changes that failed earlier because of a storage error.

        They run in their original order. If one fails again, it and the rest stay queued.
        """
        try:
            while self._deferred:
                self._deferred[0]()
                self._deferred.popleft()
        except StorageUnavailable as error:
            log.error("store.trouble", why=str(error), hint=error.hint)

    def _do(self, act: Callable[[], object]) -> None:
        self._deferred.append(act)
        self.settle()

    def _lose(self, key: bytes) -> None:
        self.addresses.suggest(key, None, source="trust")
        self.links.forget(key, "it is no longer trusted")
        is_final = not self.trust.may_return(key)
        if not is_final:
            self._suspended.add(key)
        elif self.trust.store.get(key) and self.trust.store.is_suspended(key):
            # The owner may reinstate the key, so keep its waiting tasks and its results.
            is_final = False
        self._do(partial(self.mesh.handle_task_event, TrustLost(key, is_final)))

    def _accept_forks(self, before: TrustStore, after: TrustStore) -> None:
        """Unhide the entries of authors whose conflicting journal histories were just accepted.

        `before` and `after` are the old and new trust stores. A storage error is raised instead of
        being retried later, because a restart would not repeat this step.
        """
        for author in after.accepted_forks - before.accepted_forks:
            with self.mesh.transaction(fsync=True):
                self.mesh.journals.accept_fork(author)


@dataclass(eq=False, repr=False)
class Revocations:
    """Stores the signed revocations of node keys, and gossips them to every peer.

    A revocation is signed by the revoked key itself, so anyone can forward it. Each one that is
    relevant to this node is stored, sent to all connected peers, and sent on every later link.

    Anyone can generate and revoke keys for free, so the others are not forwarded, and only the
    latest are remembered. They matter if the key is trusted later, or a peer relays its entries.
    """

    database: Database
    trust: TrustManager
    _: KW_ONLY
    send: Callable[[bytes, int, bytes], bool]  # False if the link is full
    linked: set[bytes]  # changes with the links
    is_author: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._last_sent: dict[bytes, bytes] = {}  # by peer, the last key sent, until all are sent

    def restore(self) -> None:
        """Reapply stored revocations, in case the trust file was read-only or is an old copy."""
        for (author,) in self.database.rows("SELECT author FROM revocations"):
            try:
                self.trust.revoke(author)
            except StorageUnavailable as error:
                log.error("store.trouble", why=str(error), hint=error.hint)
        for author, data in self.database.rows("SELECT author, data FROM revoked_strangers"):
            if self._matters(author):  # it was trusted while the node was stopped
                with suppress(StorageUnavailable):  # the revocation applies until the next start
                    self.take(author, data)
        rows = self.database.rows("SELECT author FROM revoked_strangers")
        self.trust.set_revoked_strangers(frozenset(author for (author,) in rows))

    def _remember_stranger(self, author: bytes, data: bytes) -> None:
        known = self.trust.store.revoked_strangers
        if author in known:
            return
        with self.database.transaction():
            sql = "INSERT OR IGNORE INTO revoked_strangers (author, data) VALUES (?, ?)"
            self.database.execute(sql, (author, data))
            evicted = self.database.rows(
                "DELETE FROM revoked_strangers"
                " WHERE id <= (SELECT max(id) FROM revoked_strangers) - ? RETURNING author",
                (STRANGERS_MAX,),
            )
        self.trust.set_revoked_strangers((known | {author}) - {key for (key,) in evicted})

    def take(self, author: bytes, data: bytes) -> bool:
        """Permanently distrust the key `author`, and forward its signed revocation `data` to peers.

        A key that this node does not track is only remembered, and any grant that was delegated to
        it is withdrawn. Return False if the revocation is irrelevant to this node.
        """
        if not self._matters(author):
            grants = self.trust.grants
            is_withdrawn = grants is not None and grants.withdraw_origin(author)
            self._remember_stranger(author, data)
            return is_withdrawn
        # Write the trust file first. A crash then loses only the proof, which peers send again.
        is_dropped = self.trust.revoke(author)
        if not is_dropped and self._holds(author):
            return True
        keep(self.database, author, data)
        log.warning("trust.revoked", did=str(Did(author)))
        for peer in sorted(self.linked - {author}):  # so that a simulation is reproducible
            if not self.send(peer, ENVELOPE, data):
                self._last_sent.setdefault(peer, b"")  # resend all when the link has capacity
        return True

    def link_up(self, peer: bytes) -> None:
        """Send all stored revocations to a newly connected peer."""
        self._last_sent[peer] = b""
        self.link_room(peer)

    def link_room(self, peer: bytes) -> None:
        """Continue sending key revocations to `peer` until its send queue is full."""
        while peer in self._last_sent:
            page = self.database.rows(
                "SELECT author, data FROM revocations WHERE author > ? ORDER BY author LIMIT ?",
                (self._last_sent[peer], PAGE),
            )
            for author, data in page:
                if not self.send(peer, ENVELOPE, data):
                    return
                self._last_sent[peer] = author
            if len(page) < PAGE:
                del self._last_sent[peer]

    def link_down(self, peer: bytes) -> None:
        self._last_sent.pop(peer, None)

    def _matters(self, author: bytes) -> bool:
        store = self.trust.store
        if author in store.revoked or any(store.get(key) for key in (author, twin(author))):
            return True
        grants = self.trust.grants
        if author in store.fleets or (grants is not None and grants.is_direct_grantee(author)):
            return True
        if len(store.revoked) >= INDIRECT_REVOCATIONS_MAX:
            return False  # a holder can delegate its grant to any number of keys
        if store.fleets and self.trust.members.last_of(author):
            return True
        return (grants is not None and grants.knows(author)) or self.is_author(author)

    def _holds(self, author: bytes) -> bool:
        found = self.database.value("SELECT 1 FROM revocations WHERE author = ?", (author,))
        return found is not None


def build_effects(node: NodeContext, trust: TrustManager, policy: PeerPolicy) -> TrustEffects:
    """Create the service that applies trust changes to peer connections, tasks and journals."""
    effects = TrustEffects(
        me=node.me,
        mesh=node.mesh,
        links=node.links,
        addresses=node.addresses,
        trust=trust,
        settled_ms=settled_ms,
        lifetimes=Lifetimes(
            node.passed_ms, node.database, kind="trust", stored_ms=node.last_run_ms
        ),
        active=lambda: sorted({*node.router.is_linked, *node.tasks.received.senders()}),
    )
    _join_fleets(node, trust, effects)
    revocations = Revocations(
        node.database,
        trust,
        send=node.router.send,
        linked=node.router.is_linked,
        is_author=JournalView(node.database).is_author,
    )

    def start() -> None:
        revocations.restore()  # before any peer connects
        effects.correct_future_expiries()
        trust.listen(effects.changed)

    def use(config: Config) -> None:
        effects.take_addresses(config)
        policy.share(config.journals)
        effects.journals_changed()

    def warnings() -> Iterator[str]:
        for wanted in node.config.mesh.peers:
            if not trust.may_dial(wanted.peer.public_key):
                yield f"a configured peer is no longer trusted: {wanted.peer}"

    policy.serve(node.mesh.journals)
    node.router.on_revocation.fill(revocations.take)
    node.observers.append(revocations)
    node.starts.append(start)
    node.runs.append(effects.run)
    node.warnings.append(warnings)
    node.follow(use)
    return effects


def _join_fleets(node: NodeContext, trust: TrustManager, effects: TrustEffects) -> None:
    """Wire up the exchange and enforcement of fleet memberships and revocation lists."""

    def warnings() -> Iterator[str]:
        own = trust.members.own if trust.store.fleets else None
        if own is not None and trust.members.is_revoked(node.me):
            yield f"this node was revoked from its fleet {Did(own.fleet)}"

    async def readmit(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Start the tasks that members had here, once the owner has confirmed the members."""
        task_status.started()
        await node.hold.wait_for(AccessKind.MEMBERS)
        effects.members_changed([key for key in effects.active() if trust.members.last_of(key)])

    if node.hold.holds(AccessKind.MEMBERS):
        node.runs.append(readmit)
    # First, so that a revoked member is disconnected before anything more is sent to it.
    trust.members.on_change.append(effects.members_changed)
    fleets = FleetLinks(
        node.me,
        trust,
        send=node.router.send,
        is_of_fleet=lambda url: bool(node.fleet.broker_login(url)),
    )
    node.links.authenticator.members.fill(lambda: fleets)
    node.links.may_dial.fill(trust.may_dial)
    node.links.brokers.serve(fleets.serve)
    node.revocations = fleets
    node.router.on_message[FLEET] = fleets.message
    node.observers.append(fleets)
    node.warnings.append(warnings)

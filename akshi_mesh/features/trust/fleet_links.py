"""Present memberships to peers, and gossip revocation lists over links and brokers.

    handshake    each side presents its membership chain (`transport/authenticator.py`)
    new link     each side reports its list version; the one with a newer list sends it
    new chain    sent on all links
    new list     sent to all peers that have an older one
    broker       the registrar publishes each list; a node that connects fetches the latest
                 from the registrar, or else from the broker's stored copy

Chains and lists are signed, so it does not matter who delivers them. Spec: docs/spec/fleet.md §4
and §5.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Annotated, ClassVar, Final

import structlog
import trio

from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import BrokerMessage, subject_name
from akshi_mesh.transport.jetstream import API, FLEET_API
from akshi_mesh.transport.revocation_lists import fetch_list
from identity.cbor import OPTIONAL, Between, Length, Record
from identity.errors import IdentityError
from identity.keys import PUBLIC_KEY_BYTES, Did
from identity.membership import CHAIN_BYTES_MAX, LIST_BYTES_MAX, NUMBER_MAX, RevocationList
from identity.trust import TrustStore
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

log = structlog.get_logger()

FLEET: Final = 0x35  # message type
REVOKED: Final = "akshi.fleet.revoked"
ASK: Final = "akshi.fleet.ask"
ASK_EVERY_S: Final = 600.0  # a cluster can lose a message during a partition
ASK_AGAIN_S: Final = 2.0  # initial retry delay; doubles up to ASK_AGAIN_S_MAX
ASK_AGAIN_S_MAX: Final = 60.0
CATCH_UP_S: Final = 3.0  # how long incoming mail waits for the latest revocation list
HEAD_START_S: Final = 0.3  # how long to wait for the registrar before also asking the broker
LISTS_PER_S_MAX: Final = 100  # limits responses to 6 MB/s; dropped requests are retried
_NO_LIST: Final = (0, 0)


@dataclass(frozen=True, slots=True)
class ListRank(Record):
    """The version of the sender's revocation list for a fleet, or zeros if it has none."""

    BYTES_MAX: ClassVar = 64
    FORMAT: ClassVar = "membership"

    fleet: Annotated[bytes, Length(PUBLIC_KEY_BYTES)]
    appointed_ms: Annotated[int, Between(0, NUMBER_MAX)]
    number: Annotated[int, Between(0, NUMBER_MAX)]

    @property
    def rank(self) -> tuple[int, int]:
        return self.appointed_ms, self.number


@dataclass(frozen=True, slots=True)
class FleetEvent(Record):
    """A message with which peers exchange fleet memberships and revocation lists.

    `asks` requests the receiver's membership and the versions of its lists.
    """

    BYTES_MAX: ClassVar = LIST_BYTES_MAX + CHAIN_BYTES_MAX + 256
    VALUES_MAX: ClassVar = 32
    FORMAT: ClassVar = "membership"

    chain: Annotated[bytes, 1, OPTIONAL, Length(0, CHAIN_BYTES_MAX)] = b""
    has: Annotated[tuple[ListRank, ...], 2, OPTIONAL, Length(0, 2)] = ()
    revocations: Annotated[bytes, 3, OPTIONAL, Length(0, LIST_BYTES_MAX)] = b""
    asks: Annotated[bool, 4, OPTIONAL] = False


@dataclass(slots=True)
class _Peer:
    """The state of the exchange of fleet data with one connected peer."""

    is_greeted: bool = False  # whether our current membership and list versions have been sent
    is_asked: bool = True  # False if we still have to request the same data from the peer
    # The version of each trusted fleet's revocation list that the peer is known to have.
    ranks: dict[bytes, tuple[int, int]] = field(default_factory=dict)


@dataclass(eq=False, repr=False)
class FleetLinks:
    """Exchanges fleet memberships and revocation lists with connected peers and over brokers.

    Implements the transport's `MemberExchange`, and `LinkObserver`.
    """

    me: bytes
    trust: TrustManager
    _: KW_ONLY
    send: Callable[[bytes, int, bytes], bool]  # returns False if the link is full
    is_of_fleet: Callable[[BrokerUrl], bool]  # whether a broker uses our fleet's NATS accounts

    def __post_init__(self) -> None:
        self._book = self.trust.members
        self._peers: dict[bytes, _Peer] = {}
        self._sessions: set[BrokerSession] = set()
        self._changed = Signal()  # fires when the fleets or this node's membership change
        self._answers = TokenBucket(burst=LISTS_PER_S_MAX, per_s=LISTS_PER_S_MAX, now_s=0.0)
        self._book.on_change.append(self._members_changed)
        self._book.on_list.append(self._spread)
        self.trust.listen(self._trust_changed)

    # --- handshakes -------------------------------------------------------------------------------

    @property
    def has_fleets(self) -> bool:
        return bool(self.trust.store.fleets)

    def own_chain(self) -> bytes:
        own = self._book.own if self.has_fleets else None
        return own.raw if own else b""

    def exchanges_membership_with(self, peer: bytes) -> bool:
        if not self.has_fleets:
            return False
        if not self.trust.has_entry(peer):
            return True
        return bool(self.own_chain())

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        return self._book.why_not(peer, chain)

    def take(self, peer: bytes, chain: bytes) -> str | None:
        return self._book.take(peer, chain)

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        self._peers[peer] = _Peer()
        self.link_room(peer)

    def link_down(self, peer: bytes) -> None:
        self._peers.pop(peer, None)

    def link_room(self, peer: bytes) -> None:
        """Send `peer` any pending membership and revocation lists, until its link is full."""
        state = self._peers.get(peer)
        if state is None or not self.has_fleets:
            return
        if not state.is_greeted:
            ranks = tuple(map(self._rank_of, self._common_fleets(peer)))
            event = FleetEvent(self.own_chain(), ranks, asks=not state.is_asked)
            if event != FleetEvent() and not self.send(peer, FLEET, event.encode()):
                return
            state.is_greeted = state.is_asked = True
        for fleet, rank in state.ranks.items():
            ours = self._book.revocations(fleet)
            if ours is not None and ours.rank > rank:
                if not self.send(peer, FLEET, FleetEvent(revocations=ours.raw).encode()):
                    return
                state.ranks[fleet] = ours.rank

    def message(self, peer: bytes, body: bytes) -> None:
        """Handle a peer's message about its fleet membership and revocation lists.

        Raises IdentityError if the message is invalid.
        """
        state = self._peers.get(peer)
        if state is None or not self.has_fleets:
            return
        event = FleetEvent.decode(body)
        if event.chain and (why := self._book.take(peer, event.chain)):
            log.debug("member.refused", did=str(Did(peer)), why=why)
        for theirs in event.has:
            if theirs.fleet in self.trust.store.fleets:
                # The recorded rank never decreases, so each list is sent over a link at most once.
                state.ranks[theirs.fleet] = max(
                    theirs.rank, state.ranks.get(theirs.fleet, _NO_LIST)
                )
        if event.revocations:
            self._book.apply(event.revocations)
        if event.asks:
            state.is_greeted = False
        self.link_room(peer)

    def _common_fleets(self, peer: bytes) -> list[bytes]:
        """Return the trusted fleets that this node or `peer` is a member of.

        Other trusted fleets are left out, so that the peer does not learn about them.
        """
        memberships = (self._book.own, self._book.last_of(peer))
        return sorted(
            {member.fleet for member in memberships if member} & self.trust.store.fleets.keys()
        )

    def _rank_of(self, fleet: bytes) -> ListRank:
        ours = self._book.revocations(fleet)
        return ListRank(fleet, *(ours.rank if ours else _NO_LIST))

    def _greet(self, peers: Sequence[bytes], *, asks: bool = False) -> None:
        for peer in peers:
            if state := self._peers.get(peer):
                state.is_greeted = False
                state.is_asked = state.is_asked and not asks
                self.link_room(peer)

    def _members_changed(self, keys: Sequence[bytes]) -> None:
        if self.me in keys:
            self._greet(list(self._peers))
            self._changed.notify()
        else:
            self._greet(keys)

    def _trust_changed(self, before: TrustStore, after: TrustStore) -> None:
        if after.fleets.keys() != before.fleets.keys():
            self._greet(list(self._peers), asks=True)
            self._changed.notify()

    def _spread(self, revoked: RevocationList) -> None:
        log.info("fleet.revoked", fleet=str(Did(revoked.fleet)), number=revoked.number)
        for peer in list(self._peers):
            self.link_room(peer)
        for session in self._sessions:
            self._publish(session)

    # --- brokers ----------------------------------------------------------------------------------

    async def serve(self, session: BrokerSession) -> None:
        """Receive the trusted fleets' revocation lists through a broker, until cancelled.

        If this node is a fleet's registrar, it also serves that fleet's list.
        """
        while True:
            changed = self._changed.watch()
            async with trio.open_nursery() as nursery:
                if self.has_fleets:
                    nursery.start_soon(self._hear, session)
                await changed.wait()
                nursery.cancel_scope.cancel()

    async def catch_up(self, session: BrokerSession) -> None:
        """Fetch every trusted fleet's revocation list through a broker, with a short timeout."""
        with trio.move_on_after(CATCH_UP_S):
            async with trio.open_nursery() as nursery:
                for fleet in self.trust.store.fleets.keys() - {self._registers()}:
                    nursery.start_soon(self._ask_once, session, fleet)

    async def _hear(self, session: BrokerSession) -> None:
        endings = [session.subscribe(REVOKED, self._heard)]
        ours = self._registers()
        if ours is not None:
            endings.append(session.subscribe(f"{ASK}.*", partial(self._answer, session)))
        self._sessions.add(session)
        try:
            self._publish(session)
            async with trio.open_nursery() as nursery:
                for fleet in self.trust.store.fleets.keys() - {ours}:
                    nursery.start_soon(self._ask, session, fleet)
                await trio.sleep_forever()
        finally:
            self._sessions.discard(session)
            for end in endings:
                end()

    async def _ask(self, session: BrokerSession, fleet: bytes) -> None:
        backoff = Backoff(ASK_AGAIN_S, ASK_AGAIN_S_MAX)
        failures = 0
        while True:
            if await self._ask_once(session, fleet):
                await trio.sleep(ASK_EVERY_S)
                failures = 0
            else:
                failures += 1
                await trio.sleep(backoff.pause_s(failures))

    async def _ask_once(self, session: BrokerSession, fleet: bytes) -> bool:
        """Make one attempt to fetch and apply `fleet`'s revocation list through a NATS broker.

        Both the fleet's registrar (the node that issues the list) and the broker's stored copy are
        tried. Return True if our list is now known to be current: either the registrar responded,
        or the copy matches ours and the broker is the fleet's own.
        """
        was_recently_unavailable = trio.Event()

        async def ask_registrar() -> None:
            subject = f"{ASK}.{subject_name(self.me)}"
            answer = await session.request(subject, self._rank_of(fleet).encode())
            if not answer.status:
                self._heard(answer)
                nursery.cancel_scope.cancel()
            was_recently_unavailable.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_registrar)
            with trio.move_on_after(HEAD_START_S):
                await was_recently_unavailable.wait()
            api = FLEET_API if self.is_of_fleet(session.url) else API
            kept = await fetch_list(session, fleet, api=api)
            self._heard(BrokerMessage("", kept))
            ours = self._book.revocations(fleet)
            if ours is not None and ours.raw == kept and self.is_of_fleet(session.url):
                nursery.cancel_scope.cancel()  # on other brokers, anyone could store an old list
        return nursery.cancel_scope.cancel_called

    def _heard(self, message: BrokerMessage) -> None:
        with suppress(IdentityError):  # without broker accounts, anyone can publish here
            self._book.apply(message.data)

    def _answer(self, session: BrokerSession, question: BrokerMessage) -> None:
        try:
            theirs = ListRank.decode(question.data)
        except IdentityError:
            return
        if theirs.fleet != self._registers() or not question.replies_to_sender:
            return
        ours = self._book.revocations(theirs.fleet)
        if ours is None or ours.rank <= theirs.rank:
            session.publish(question.reply, b"")
        elif self._answers.take(trio.current_time()):
            session.publish(question.reply, ours.raw)

    def _publish(self, session: BrokerSession) -> None:
        fleet = self._registers()
        if fleet is not None and (ours := self._book.revocations(fleet)) is not None:
            session.publish(REVOKED, ours.raw)

    def _registers(self) -> bytes | None:
        """Return the key of the fleet that this node is the registrar for, or None."""
        own = self._book.own
        return own.fleet if own is not None and own.registrar == self.me else None

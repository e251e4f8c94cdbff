"""Manage this node's links: listen, connect to trusted peers, and close untrusted links.

One nursery holds all the tasks: the listener, one per dial and per live link, a timer for the
reconnect policy, and a one-second tick for all links (`link_upkeep.py`).
`reconnect_policy.py` decides when to dial and which of two links to keep, and `refusal_policy.py`
when to refuse a trusted peer, such as a banned one. `dials.py` runs the dials. A link is either
permanent (`keep`), or opened on demand (`need`) and closed when idle (`demand.py`).

    handshake ─▶ live ──Adopt──▶ current ──closed or replaced──▶ retired ─▶ its task exits

A peer has at most one current link, which `send` uses. The sink gets `link_up` when a link becomes
current, and `link_down` when it is retired.

An unexpected exception in a dial, handshake or link only closes that connection. One in the timers
or in link cleanup stops the node (ADR 0032).
"""

import itertools
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn, assert_never

import trio

from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import (
    Connection,
    GrantExchange,
    LinkInfo,
    LinkSink,
    Messages,
    NoGrants,
    TimestampStore,
)
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.brokers import Brokers
from akshi_mesh.transport.demand import Demand
from akshi_mesh.transport.dialer import Dialer, MakeTransport
from akshi_mesh.transport.dials import Dials
from akshi_mesh.transport.duplicate_nodes import NodeRun
from akshi_mesh.transport.errors import (
    BUG,
    DialFailed,
    HostUnreachable,
    MalformedRecord,
    key_shared,
)
from akshi_mesh.transport.farewell import send_farewell
from akshi_mesh.transport.handshake import Initiation, Refusal
from akshi_mesh.transport.limits import THROUGH
from akshi_mesh.transport.link import CLOSED_THERE, SHARE, Link
from akshi_mesh.transport.link_status import LinkStatus
from akshi_mesh.transport.link_upkeep import TICK_S, UNTRUSTED, LinkUpkeep
from akshi_mesh.transport.listener import PeerListener
from akshi_mesh.transport.live_link import MAINTENANCE_TYPES, LiveLink, is_activity
from akshi_mesh.transport.reconnect_policy import (
    BOTH_DIALLED_S,
    REPLACED,
    AddressSuggested,
    Adopt,
    CancelDial,
    CloseLink,
    Dial,
    DialEnded,
    DialsHastened,
    Effect,
    Event,
    JitterSource,
    LinkClosed,
    LinkOpened,
    NeedEnded,
    NeighboursChanged,
    PeerForgotten,
    PeerNeeded,
    PeerWanted,
    ReconnectPolicy,
)
from akshi_mesh.transport.refusal_policy import RefusalPolicy
from akshi_mesh.transport.relay import Relay, RelayStream
from akshi_mesh.transport.screening import HelloScreen, screen_link
from akshi_mesh.transport.streams.frames import SENT_BYTES_MAX
from akshi_mesh.transport.streams.multiplexer import Multiplexer
from akshi_mesh.transport.wire import RELAY, STREAM, SYNC
from identity.keys import Did, SigningKey
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal
from sync.hook import Hook

STOPPING: Final = "the node is stopping"
# If a direct link opens earlier than this, the policy may keep the relayed one.
SETTLED_S: Final = BOTH_DIALLED_S + TICK_S

_NO_GRANTS: Final = NoGrants()


class Links:
    """Manages a node's encrypted connections (links) to its peers.

    Start it with ``await nursery.start(partial(links.run, listen=...))``.

    Args:
        transports: maps each address scheme to a function that creates its transport.
        sink: receives the events and messages of all links.
        is_useful: returns whether a peer has any permission on this node, or has ever been sent a
            task by it. Only such peers may exceed their share of event loop time when the loop is
            otherwise idle.
        sponsor_of: returns the key whose resource limits a peer counts against, which may be its
            own.
        had_link: returns whether a peer has ever been connected, even before a restart. When many
            peers need dialing, these are dialed first.
        slept_s: returns how many seconds this machine has spent suspended since it booted.
        passes_on: True if peers may connect to each other through this node.

    Attributes:
        may_dial: returns True if a key is trusted, or may prove in the handshake that it is.
        hint_if_moved: returns the hint for a previously connected peer that is now unreachable.
        explain: adds what higher layers know to the state of a link.
        screen_for: returns the check that a peer's HELLO must pass before its link is used, if any.
        is_quiet: returns whether the link to a peer is quiet, because either end is metered.
        listener: accepts connections, once `run` has started with an address.
        streams: opens and accepts byte streams inside the links.
    """

    listener: PeerListener

    def __init__(
        self,
        *,
        key: SigningKey,
        network: str,
        addresses: AddressBook,
        transports: Mapping[str, MakeTransport],
        is_trusted: Callable[[bytes], bool],
        timestamps: TimestampStore,
        sink: LinkSink,
        wall_ms: Callable[[], int],
        random: JitterSource,
        is_useful: Callable[[bytes], bool] = lambda _: True,
        sponsor_of: Callable[[bytes], bytes] = bytes,
        had_link: Callable[[bytes], bool] = lambda _: True,
        grants: GrantExchange = _NO_GRANTS,
        passes_on: bool = True,
        slept_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._me = key.public_key
        self._is_trusted = is_trusted
        self._add_hooks()
        self._had_link = had_link
        self.demand = Demand()
        self._sink = sink
        self._is_useful = is_useful
        self._sponsor_of = sponsor_of
        self._slept_s = slept_s
        self._policy = ReconnectPolicy(key.public_key, random, addresses)
        self._refusals = RefusalPolicy(timestamps, wall_ms)
        self._addresses = addresses
        addresses.listen(self._address_suggested)
        self.authenticator = Authenticator(
            key=key,
            network=network,
            timestamps=timestamps,
            grants=grants,
            sink=sink,
            is_trusted=is_trusted,
            refusal=self._refusal,
            wall_ms=wall_ms,
        )
        self._transports = {name: make(self.authenticator) for name, make in transports.items()}
        self._relay = self._make_relay(key.public_key, passes_on=passes_on)
        self._add_dialer(NodeRun(key.seed, started_ms=wall_ms()), random)
        self.streams = self._make_multiplexer()
        self._first_brokers: Sequence[BrokerUrl] = ()  # until `run` begins, and while shut
        self._nursery: trio.Nursery | None = None
        self._relay_is_first = False  # alternates: see `_on_room`
        self.has_neighbours = False  # True while there is a direct link or a broker
        self._policy_changed = Signal()
        self._link_numbers = itertools.count(1)
        self._live: dict[int, LiveLink] = {}  # by number; for a moment, a peer may have two
        self._current: dict[bytes, LiveLink] = {}  # the link that each peer uses
        self._status = LinkStatus(self._current, self._policy, self._refusals, sink, self.info)
        self._loop_shares: dict[bytes, LoopShare] = {}  # by quota owner, so new keys add no share

    def _add_hooks(self) -> None:
        self.may_dial: Hook[[bytes], bool] = Hook(self._is_trusted)
        self.hint_if_moved: Hook[[bytes, HostUnreachable], str | None] = Hook(
            lambda _peer, failure: failure.hint
        )
        self.explain: Hook[[LinkInfo], LinkInfo] = Hook(lambda link: link)
        self.is_quiet: Hook[[bytes], bool] = Hook(lambda _peer: False)
        self.screen_for: Hook[[bytes], HelloScreen | None] = Hook(lambda _peer: None)

    def _add_dialer(self, run: NodeRun, random: JitterSource) -> None:
        self.brokers = Brokers(
            self._me, run, self.authenticator, accept=self._accept, start=self._start
        )
        self.dialer = Dialer(
            self._transports, self._relay, self.authenticator, self.neighbours, random, self.brokers
        )
        self._dials = Dials(
            dialer=self.dialer,
            brokers=self.brokers,
            addresses=self._addresses,
            refusals=self._refusals,
            may_dial=self.may_dial,
            had_link=self._had_link,
            hint_if_moved=self.hint_if_moved,
            start=self._start,
            run_link=partial(self._run_link, dialled_by_us=True),
            on_failed=self._dial_failed,
        )

    def _make_upkeep(self) -> LinkUpkeep:
        return LinkUpkeep(
            live=self._live,
            current=self._current,
            demand=self.demand,
            streams=self.streams,
            is_trusted=self._is_trusted,
            is_permanent=self._policy.is_wanted,
            is_quiet=self.is_quiet,
            slept_s=self._slept_s,
            probe=self.probe,
            upgrade_if_due=self._dials.upgrade_if_due,
            close=self._close,
            end_need=self._end_need,
        )

    def _make_relay(self, me: bytes, *, passes_on: bool) -> Relay:
        return Relay(
            me=me,
            send=self._send_directly,
            is_neighbour=self.is_neighbour,
            accept=self._accept_relayed,
            passes_on=passes_on,
            entropy=secrets.token_bytes,
            sponsor_of=self._sponsor_of,
        )

    def _make_multiplexer(self) -> Multiplexer:
        streams = Multiplexer(
            send=self._send_frame,
            reach=self.reach,
            start=self._start,
            sponsor_of=self._sponsor_of,
            on_bug=self._sink.report_link_bug,
        )
        self.demand.reasons.append(streams.has_streams)
        return streams

    def _send_frame(self, peer: bytes, message_type: int, frame: bytes) -> bool:
        # Full frames come in bursts, and would otherwise each get a record and a system call.
        return self.send(peer, message_type, frame, has_more=len(frame) > SENT_BYTES_MAX)

    async def run(
        self,
        *,
        listen: Address | None,
        may_come_late: bool = False,
        task_status: trio.TaskStatus[Address | None] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        """Accept connections on `listen` and maintain the links to peers, until cancelled.

        `task_status.started` receives the bound address. With `may_come_late`, an address that is
        not assigned to this machine yet is retried in the background.

        Raises:
            AkshiError: The node could not listen on the address.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            bound: Address | None = None
            if listen is not None:
                serve = partial(self._transports[listen.scheme].listen, accept=self._accept)
                self.listener = PeerListener(nursery, serve)
                bound = await self.listener.start(listen, may_come_late=may_come_late)
            self.use_brokers(self._first_brokers)
            nursery.start_soon(self._wake_policy)
            nursery.start_soon(self._make_upkeep().run)
            task_status.started(bound)
        raise AssertionError("unreachable: the nursery ends only by raising")

    def _start(self, task: Callable[[], Awaitable[None]]) -> None:
        assert self._nursery is not None, "only the timers and links of `run` start tasks"
        self._nursery.start_soon(task)

    # --- for the node -----------------------------------------------------------------------------

    def keep(self, peer: bytes) -> None:
        """Stay connected to `peer`, redialing as needed, until `forget` is called for it.

        If no address is known for `peer`, it can still connect to this node.

        Raises:
            AkshiError: `peer` is this node.
        """
        self._inform_policy(PeerWanted(peer, self._had_link(peer)))
        if peer not in self._current:
            self._status.note_down(peer)

    def need(self, peer: bytes) -> None:
        """Request an on-demand link to `peer`, or reset its idle timer. Never blocks.

        To keep dialing for as long as work is pending, also add a callback to `demand.reasons`.
        """
        if live := self._current.get(peer):
            live.used_at = trio.current_time()
        elif peer != self._me and self.may_dial(peer):
            self._need(peer)

    def _need(self, peer: bytes, *, at_once: bool = False) -> None:
        self._inform_policy(PeerNeeded(peer, at_once))
        self.demand.add(peer, trio.current_time())
        self._status.note_down(peer)

    def use_brokers(self, urls: Sequence[BrokerUrl]) -> None:
        """Use exactly these brokers, closing any links through others."""
        if self._nursery is None or self.authenticator.shut is not None:
            self._first_brokers = urls
        else:
            self.brokers.use(urls)
            self._report_neighbours()

    def shut(self, why: str, *, hint: str) -> None:
        """Before `run`: accept no connection, dial no peer and use no broker, until `open`."""
        self.authenticator.shut = why, hint

    def open(self) -> None:
        """Undo `shut`, if it was called, and dial the peers without a backoff."""
        if self.authenticator.shut is not None:
            self.authenticator.shut = None
            self.use_brokers(self._first_brokers)
            for peer in list(self._policy.peers()):
                self._status.failures.pop(peer, None)
                self._addresses.clear_rate_limits(peer)
                self._need(peer, at_once=True)

    def dial_farewell(self, peer: bytes, addresses: tuple[Address, ...]) -> None:
        """Try once, in the background, to deliver the last messages for an untrusted `peer`."""

        async def dial() -> None:
            with suppress(DialFailed):
                await self._send_farewell(await self.dialer.connect(peer, addresses))

        if self._nursery is not None:
            self._start(dial)

    async def _send_farewell(self, connection: Connection) -> None:
        try:
            messages = self.authenticator.farewell(connection.peer)
            await send_farewell(connection, messages, self._share_of(connection.peer))
        except Exception as bug:
            self._sink.report_link_bug(connection.peer, bug)

    async def reach(self, peer: bytes) -> None:
        """Dial `peer` now, and return once it is connected. The caller sets the timeout.

        After a failure, dialing continues in the background for a while. Unless the link is
        permanent, it closes when idle.

        Raises:
            DialFailed: the first attempt failed.
            AkshiError: `peer` is this node.
        """
        if peer not in self._current:
            self._end_outdated_dial(peer)
            self._status.failures.pop(peer, None)
            self._addresses.clear_rate_limits(peer)
            self._need(peer, at_once=True)
        while peer not in self._current:
            if failure := self._status.failures.get(peer):
                raise failure
            if not self._policy.has(peer):
                raise DialFailed("the link to the peer closed, or no route to it is known")
            await self._policy_changed.wait()
        self.need(peer)

    async def reach_once(self, peer: bytes) -> None:
        """Dial `peer` now, and return once it is connected.

        After a failure, dialing continues in the background only if other work needs the peer.
        """
        was_wanted = self._policy.has(peer)
        try:
            await self.reach(peer)
        finally:
            if not (was_wanted or peer in self._current or self.demand.is_awaited(peer)):
                self.demand.discard(peer)
                self._end_need(peer)

    async def ping(self, peer: bytes) -> float:
        """Return the round-trip time to `peer` in seconds. Dials and raises like `reach`."""
        while True:
            await self.reach_once(peer)
            trip_s = await self._current[peer].link.measure()
            if trip_s is not None:
                return trip_s
            await trio.sleep(TICK_S)  # the link has ended, and the next dial will tell why

    def _end_outdated_dial(self, peer: bytes) -> None:
        """Cancel a running dial if the peer's addresses have changed since it started."""
        if self._dials.is_outdated(peer):
            is_kept = self._policy.is_wanted(peer)
            self._inform_policy(PeerForgotten(peer, "to dial its new address"))
            if is_kept:
                self.keep(peer)

    def probe(self) -> None:
        """Ping all links and close the unresponsive ones, after an address change or suspend."""
        for live in self._live.values():
            live.link.probe(trio.current_time())
        self.hasten()

    def set_metered(self, *, is_on: bool) -> None:
        if not is_on:
            self.hasten()
        self._policy.is_metered = self.brokers.is_metered = is_on

    def hasten(self, has_news: Callable[[bytes], bool] | None = None) -> None:
        """End a metered node's backoff for all peers, or for those that `has_news` selects."""
        if self._policy.is_metered:
            self._inform_policy(DialsHastened(has_news))

    def forget(self, peer: bytes, why: str) -> None:
        """Close the link to `peer` now, stop dialling it, and lift its ban."""
        self._inform_policy(PeerForgotten(peer, why))
        self.demand.discard(peer)
        self._status.tidy(peer)
        self._refusals.lift_ban(peer)

    def ban(self, peer: bytes, *, for_s: float, why: str) -> None:
        """Close the link to `peer`, and refuse new ones for `for_s` seconds."""
        self._refusals.ban(peer, until=trio.current_time() + for_s)
        self.close(peer, why)

    def close(self, peer: bytes, why: str) -> None:
        """Close the link to `peer`, if any. A permanent or still needed link is then redialed."""
        if live := self._current.get(peer):
            self._close(live, why)

    def note_epoch(self, peer: bytes, epoch: bytes) -> None:
        """Record `epoch`, the random ID that `peer` picks each time it starts.

        If an old ID reappears after a newer one, log that two running nodes use the peer's key.
        """
        if self._refusals.shared_keys.record_epoch(peer, epoch, trio.current_time()):
            did = str(Did(peer))
            failure = key_shared(did)
            self._sink.note("peer.key_shared", did=did, why=str(failure), hint=failure.hint or "")

    def forget_epochs(self, peer: bytes) -> None:
        """Stop counting the key of `peer` as shared, because the owner has chosen one machine."""
        self._refusals.shared_keys.forget(peer)

    def send(self, peer: bytes, message_type: int, body: bytes, *, has_more: bool = False) -> bool:
        """Queue a message for `peer`. Return False if its queue is full or it is not connected.

        If it is not connected, any message other than background sync traffic also triggers a dial.
        """
        if peer not in self._current and message_type not in MAINTENANCE_TYPES:
            self.need(peer)
        live = self._current.get(peer)
        if live is not None and is_activity(message_type, body):
            live.used_at = trio.current_time()
        return live is not None and live.link.send(message_type, body, has_more=has_more)

    def widen(self, peer: bytes) -> None:
        """Enlarge the flow control window for journal sync with `peer`, if the path allows."""
        if live := self._current.get(peer):
            live.widen(self._live.values())

    def charge(self, peer: bytes, used_ms: float) -> None:
        """Deduct `used_ms` from the event loop time that `peer` may consume.

        Use this for work on the peer's behalf that its connection does not measure itself.
        """
        self._share_of(peer).charge(used_ms)

    def pass_on(self, *, allowed: bool) -> None:
        """Enable or disable relaying connections between peers."""
        self._relay.passes_on = allowed

    def link_to(self, peer: bytes) -> Link | None:
        live = self._current.get(peer)
        return live.link if live else None

    def is_linked(self, peer: bytes) -> bool:
        return peer in self._current

    def is_neighbour(self, peer: bytes) -> bool:
        """Return True if there is a direct link to `peer`."""
        live = self._current.get(peer)
        return live is not None and live.is_direct

    def neighbours(self) -> list[bytes]:
        """Return the peers with a direct link."""
        return [peer for peer in self._current if self.is_neighbour(peer)]

    def host_of(self, peer: bytes) -> str | None:
        """Return the host at the other end of a direct link; None if there is none."""
        live = self._current.get(peer)
        return live.host if live else None

    def links(self) -> list[LinkInfo]:
        """Return the state of every peer that has or should have a link."""
        return [self.info(peer) for peer in self._policy.peers()]

    def info(self, peer: bytes) -> LinkInfo:
        """Return the state of the link to one peer."""
        return self.explain(self._status.info(peer))

    # --- incoming ---------------------------------------------------------------------------------

    async def _accept(self, connection: Connection) -> None:
        """Run the link for an incoming connection until it closes."""
        self._refusals.count_opening(connection.peer, trio.current_time())
        peer = connection.peer
        if self.authenticator.is_owed_farewell(peer) and not self._is_trusted(peer):
            await self._send_farewell(connection)
        else:
            await self._run_link(connection, dialled_by_us=False)

    def _refusal(self, call: Initiation) -> Refusal | None:
        now = trio.current_time()
        is_screened = self.screen_for(call.key) is not None
        return self._refusals.refusal(call, self._current, now, is_screened=is_screened)

    # --- live links -------------------------------------------------------------------------------

    async def _run_link(self, connection: Connection, *, dialled_by_us: bool) -> None:
        number = next(self._link_numbers)
        peer = connection.peer
        share = self._share_of(peer)
        link = Link(
            connection,
            deliver=partial(self._deliver, number),
            on_room=partial(self._on_room, peer),
            share=share,
        )
        screen = self.screen_for(peer)
        if screen and not await self._passes(screen, link, connection, dialled_by_us=dialled_by_us):
            return
        now = trio.current_time()
        live = LiveLink(connection, link, dialled_by_us, upgrade_at=now + SETTLED_S, used_at=now)
        self._live[number] = live
        with share:
            self._inform_policy(LinkOpened(peer, number, dialled_by_us))
        why = STOPPING
        try:
            why = await link.run()
            is_current = self._current.get(peer) is live
            is_replaced = why == f"{CLOSED_THERE}{REPLACED}" and is_current and live.is_direct
            if is_replaced and not self.dialer.may_have_replaced_link(peer):
                self._status.note_key_shared(peer)  # we opened no newer link, so a duplicate did
            if link.is_broken and connection.on_broken:
                connection.on_broken()
            if link.has_stalled or not link.is_broken:
                self._status.stalls.link_ended(
                    peer, connection.address, age_s=link.age_s, has_stalled=link.has_stalled
                )
        except Exception as bug:
            why = BUG
            self._sink.report_link_bug(peer, bug)
        finally:
            self._retire(live, why)
            del self._live[number]
            if why != STOPPING and peer not in self._current and self.demand.is_awaited(peer):
                self.need(peer)
            self._inform_policy(LinkClosed(peer, number))
            self._status.tidy(peer)

    async def _passes(
        self, screen: HelloScreen, link: Link, connection: Connection, *, dialled_by_us: bool
    ) -> bool:
        """Return whether `link` may be used, once its HELLO has arrived. Otherwise, close it."""
        peer = connection.peer

        def objection() -> str | None:
            now = trio.current_time()
            if not self._is_trusted(peer):
                return UNTRUSTED
            if not dialled_by_us and self._refusals.refuses_duplicate(peer, self._current, now):
                return str(key_shared(str(Did(peer))))
            return None

        why: str | None = STOPPING
        try:
            why = await screen_link(link, screen, objection)
        except Exception as bug:
            why = BUG
            self._sink.report_link_bug(peer, bug)
        finally:
            if why is not None:
                await trio.aclose_forcefully(connection.stream)
        if why is not None and dialled_by_us:
            failure = DialFailed(why)
            failure.is_refusal = True  # the next dial will probably end the same way, so slow down
            self._dial_failed(peer, failure, had_way=True)
        return why is None

    def _share_of(self, peer: bytes) -> LoopShare:
        sponsor = self._sponsor_of(peer)
        share = self._loop_shares.get(sponsor)
        if share is None:
            share = self._loop_shares[sponsor] = LoopShare(share=SHARE)
        return share.sharing_budget(takes_idle_time=partial(self._is_useful, peer))

    async def _deliver(self, number: int, messages: list[tuple[int, bytes]]) -> Messages | None:
        """Dispatch messages received on link `number`, and return any that are not handled yet.

        Relayed traffic goes to the `Relay`, stream frames to the `Multiplexer`, and everything else
        to the `LinkSink`.
        """
        live = self._live.get(number)
        if live is None:  # it failed screening, and is only open for the last messages
            return None
        if any(itertools.starmap(is_activity, messages)):
            live.used_at = trio.current_time()
        if messages[0][0] >= SYNC:
            try:
                for kind, body in messages:
                    if kind == RELAY and live.is_direct:
                        self._relay.take(live.peer, body)
                    elif kind == STREAM and self._current.get(live.peer) is live:
                        self.streams.handle_message(live.peer, body)
            except MalformedRecord as failure:
                live.link.close(str(failure))
                return None
            messages = [message for message in messages if message[0] not in (RELAY, STREAM)]
        return await self._sink.messages(live.peer, messages) if messages else None

    def _close(self, live: LiveLink, why: str) -> None:
        self._retire(live, why)
        # An untrusted node gets no bytes, not even the reason.
        live.link.close(why, send_bye=self._is_trusted(live.peer))

    def _retire(self, live: LiveLink, why: str) -> None:
        """If `live` is its peer's active link, record and report that the peer disconnected."""
        peer = live.peer
        if self._current.get(peer) is live:
            del self._current[peer]
            self._status.note_down(peer)
            self.streams.link_down(peer, why)
            self._sink.link_down(peer, why)
            if live.is_direct:
                self._relay.lost(peer)
                self._report_neighbours()

    # --- links through a neighbour ----------------------------------------------------------------

    def _accept_relayed(self, stream: RelayStream) -> None:
        async def admit() -> None:
            source = f"{THROUGH}{Did(stream.via)}"
            connection = await self.authenticator.admit(stream, source)
            if connection is not None:
                await self._accept(connection)

        self._start(admit)

    def _on_room(self, peer: bytes) -> None:
        """Resume sending to `peer`, whose send queue has space again.

        This node's own messages and relayed traffic take turns at going first.
        """
        self.streams.link_room(peer)
        link = self.link_to(peer)
        if link is not None and link.is_room_for_streams and self.streams.has_streams(peer):
            return  # this happens for every record of a download
        self._relay_is_first = not self._relay_is_first
        if self._relay_is_first:
            self._relay.has_room(peer)
        self._sink.link_room(peer)
        self._relay.has_room(peer)

    def _send_directly(self, peer: bytes, message_type: int, body: bytes) -> bool:
        return self.is_neighbour(peer) and self.send(peer, message_type, body)

    def _report_neighbours(self) -> None:
        """Tell the reconnect policy when relaying becomes possible or impossible.

        Relaying needs at least one directly connected peer or configured broker.
        """
        exist = bool(self.brokers.urls) or any(map(self.is_neighbour, self._current))
        if exist != self.has_neighbours:
            self.has_neighbours = exist
            self._inform_policy(NeighboursChanged(exist))

    # --- the reconnect policy ---------------------------------------------------------------------

    def _dial_failed(self, peer: bytes, failure: DialFailed, had_way: bool) -> None:
        self._status.note_failure(peer, failure, had_way=had_way)
        self._inform_policy(DialEnded(peer, failure.pause_s, failure.is_refusal))
        self._status.tidy(peer)

    def _end_need(self, peer: bytes) -> None:
        self._inform_policy(NeedEnded(peer))
        self._status.tidy(peer)

    def _address_suggested(self, peer: bytes) -> None:
        self._inform_policy(AddressSuggested(peer))
        live = self._current.get(peer)
        if live is not None:
            wait_s = max(0.0, SETTLED_S - live.link.age_s)
            live.upgrade_at = min(live.upgrade_at, trio.current_time() + wait_s)

    def _inform_policy(self, event: Event) -> None:
        for effect in self._policy.handle(event, trio.current_time()):
            self._perform(effect)
        self._policy_changed.notify()

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Dial(peer, addresses):
                self._start(partial(self._dials.dial, peer, addresses))
            case CancelDial(peer):
                self._dials.cancel(peer)
            case Adopt(peer, number):
                live = self._current[peer] = self._live[number]
                self._status.note_up(peer)
                self.demand.discard(peer)
                self.streams.link_up(peer)
                try:
                    self._sink.link_up(peer)
                except Exception as bug:
                    self._sink.report_link_bug(peer, bug)
                    self._close(live, BUG)
                self._report_neighbours()
            case CloseLink(number, why):
                self._close(self._live[number], why)
            case _:
                assert_never(effect)

    async def _wake_policy(self) -> None:
        while True:
            with trio.move_on_at(self._policy.deadline):
                await self._policy_changed.wait()
            for effect in self._policy.wake(trio.current_time()):
                self._perform(effect)

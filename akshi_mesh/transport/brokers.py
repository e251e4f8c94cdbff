"""Stay connected to each configured broker, and open and accept circuits through it.

    node ──▶ broker ◀── node        both connect outward, so neither needs a reachable address

A circuit is a byte stream that carries the same handshake and records as TCP, so the broker only
learns who talks, when and how much. Circuits close with their broker connection. Two servers in one
cluster both deliver every frame, so a circuit only listens to the connection on which it started.

If two nodes share a key, the one that started later goes on standby (`duplicate_nodes.py`).
An iroh relay counts as a broker but has no session; see `iroh_relay.py`.

Spec: docs/spec/broker.md.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import import_module
from typing import Final

import structlog
import trio

from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl, nats_only
from akshi_mesh.transport.circuit import (
    DIALLER,
    LINKS,
    NAME_BYTES,
    NUMBER_BYTES,
    BrokerConnection,
    BrokerMessage,
    CircuitStream,
    LinkSubject,
    UnreadBudget,
    subject_name,
)
from akshi_mesh.transport.duplicate_nodes import DuplicateNodeDetector, NodeRun
from akshi_mesh.transport.errors import BrokerLost, NoAddressAnswers, NotReached, key_shared
from akshi_mesh.transport.iroh_relay import IrohAccess, IrohRelay
from akshi_mesh.transport.limits import THROUGH, SourceBudgets, StrangerLogLimit
from akshi_mesh.transport.metered import RETRY_S
from sandbox.formats.hints import RunOn
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

log = structlog.get_logger()

PAUSE_FIRST_S: Final = 0.2
PAUSE_MAX_S: Final = 5.0
STABLE_S: Final = 30.0  # the backoff resets after a connection lasts this long
ARRIVAL_S: Final = 5.0  # the longest that an unresponsive broker delays startup
LAG_MAX_S: Final = 10.0  # beyond this, a handshake would time out and only add to the queue
CIRCUITS_MAX: Final = 256  # per connection; their windows fit nats-server's max_pending
UNREAD_BYTES_MAX: Final = 32 << 20  # per connection; a circuit that exceeds it is closed
# Rate limits for frames on unknown circuits, per sender and in total.
OPENINGS_BURST: Final = 8
OPENINGS_PER_S: Final = 1.0
ALL_OPENINGS_PER_S: Final = 100

BrokerService = Callable[[BrokerSession], Awaitable[None]]
_Connect = Callable[[BrokerAccess, str], AbstractAsyncContextManager[BrokerConnection]]


@dataclass(slots=True, eq=False)
class _Broker:
    url: BrokerUrl
    copies: DuplicateNodeDetector
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    tried: trio.Event = field(default_factory=trio.Event)  # the first attempt has ended
    connection: BrokerConnection | None = None
    session: BrokerSession | None = None
    failure: BrokerLost = field(default_factory=lambda: BrokerLost("not connected yet"))
    hint: str = ""  # shown for permission errors
    needed: Signal = field(default_factory=Signal)  # ends a metered node's backoff
    circuits: int = 0
    unread: UnreadBudget = field(default_factory=partial(UnreadBudget, UNREAD_BYTES_MAX))
    openings: TokenBucket = field(
        default_factory=lambda: TokenBucket(
            burst=ALL_OPENINGS_PER_S, per_s=ALL_OPENINGS_PER_S, now_s=0.0
        )
    )


class Brokers:
    """Manages a node's connections to NATS brokers and iroh relays.

    `accept` runs the link for an incoming connection. `start` runs a function in a task that
    outlives the connections.
    """

    def __init__(
        self,
        me: bytes,
        run: NodeRun,
        authenticator: Authenticator,
        *,
        accept: Callable[[Connection], Awaitable[None]],
        start: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        # Returns a broker's settings and credentials for each attempt. Raises BrokerLost.
        self.access: Callable[[BrokerUrl], BrokerAccess] = BrokerAccess
        self.iroh_access: IrohAccess | None = None  # must be set before an iroh relay is used
        self.is_metered = False
        self.relays: dict[BrokerUrl, IrohRelay] = {}
        self._me = subject_name(me)
        self._run = run
        self._authenticator = authenticator
        self._accept = accept
        self._start = start
        self._brokers: dict[BrokerUrl, _Broker] = {}
        self._reconnected: set[BrokerUrl] = set()  # `errors` lists these during an attempt too
        self._circuits: dict[str, CircuitStream] = {}  # by receiving subject
        self._openings = SourceBudgets(burst=OPENINGS_BURST, per_s=OPENINGS_PER_S)
        self._lines = StrangerLogLimit()
        self._services: list[BrokerService] = []

    @property
    def urls(self) -> tuple[BrokerUrl, ...]:
        return (*self._brokers, *self.relays)

    @property
    def sessions(self) -> list[BrokerSession]:
        """The sessions of the currently connected NATS brokers, in configuration order."""
        return [broker.session for broker in self._brokers.values() if broker.session is not None]

    def serve(self, service: BrokerService) -> None:
        """Run `service` on every future broker connection, and cancel it on disconnect."""
        self._services.append(service)

    def use(self, urls: Iterable[BrokerUrl]) -> None:
        """Keep connections to exactly these brokers."""
        wanted = dict.fromkeys(urls)
        self._use_relays([url for url in wanted if url.is_iroh])
        before = self._brokers
        self._brokers = {}
        for url in nats_only(wanted):
            self._brokers[url] = broker = before.get(url) or self._new(url)
            if before.pop(url, None) is None:
                self._start(partial(self._keep, broker))
        for broker in before.values():
            broker.scope.cancel()
            broker.tried.set()

    def reconnect(self, url: BrokerUrl) -> None:
        """Close the connection to a broker that is in use, and connect with its current login."""
        urls = self.urls
        self._reconnected.add(url)
        self.use(other for other in urls if other != url)
        self.use(urls)

    def _use_relays(self, urls: list[BrokerUrl]) -> None:
        for url in self.relays.keys() - urls:
            self.relays.pop(url).stop()
        for url in urls:
            if url not in self.relays:
                assert self.iroh_access is not None, "whoever names relays has set it"
                relay = self.relays[url] = IrohRelay(
                    url, self.iroh_access, self._authenticator, self._accept, self._start
                )
                self._start(relay.run)

    def _new(self, url: BrokerUrl) -> _Broker:
        def found() -> None:
            shared = key_shared("this node")
            log.warning("node.key_shared", source=str(url), why=str(shared), hint=shared.hint)

        return _Broker(url, DuplicateNodeDetector(self._run, self._me, found=found))

    def version(self, url: BrokerUrl) -> str:
        """Return the version of nats-server at `url`; empty without a connection."""
        broker = self._brokers.get(url)
        return broker.connection.version if broker and broker.connection else ""

    async def wait_for_attempt(self) -> None:
        """Wait up to ARRIVAL_S for the first connection attempt to each NATS broker to finish."""
        if not self._brokers:
            return
        await load_client()
        with trio.move_on_after(ARRIVAL_S):
            for broker in list(self._brokers.values()):
                await broker.tried.wait()

    def errors(self) -> dict[BrokerUrl, BrokerLost | None]:
        """Map each broker's URL to its current error, or to None if it is working.

        Brokers whose first connection attempt has not finished are omitted.
        """
        found = {
            url: _error(broker)
            for url, broker in self._brokers.items()
            if broker.tried.is_set() or url in self._reconnected
        }
        return found | {
            url: relay.error
            for url, relay in self.relays.items()
            if relay.tried.is_set() or url in self._reconnected
        }

    async def dial(self, peer: bytes) -> Connection:
        """Connect to `peer` through the first broker on which it responds.

        NATS servers are tried before iroh relays, because they report an absent peer immediately.

        Raises:
            NotReached: `peer` is not on any broker, or did not respond.
            DialFailed: `peer` refused.
        """
        why: NotReached = NoAddressAnswers("this node has no broker")
        for broker in sorted(self._brokers.values(), key=lambda broker: broker.connection is None):
            broker.needed.notify()
            await broker.tried.wait()
            try:
                return await self._dial(broker, peer)
            except NotReached as failure:
                why = failure if isinstance(why, NoAddressAnswers) else why
        for relay in sorted(self.relays.values(), key=lambda relay: relay.error is not None):
            try:
                return await relay.dial(peer)
            except NotReached as failure:
                why = failure if isinstance(why, NoAddressAnswers) else why
        raise why

    async def _dial(self, broker: _Broker, peer: bytes) -> Connection:
        stream: CircuitStream | None = None

        async def open_stream() -> CircuitStream:
            nonlocal stream
            if broker.connection is None or broker.circuits >= CIRCUITS_MAX:
                raise NoAddressAnswers(
                    f"{CIRCUITS_MAX} links go through {broker.url} already, which is the "
                    "limit per broker"
                )
            if broker.connection.lag_s > LAG_MAX_S:
                raise NoAddressAnswers(f"the connection to the broker {broker.url} is congested")
            here = LinkSubject(self._me, subject_name(peer), secrets.token_hex(NAME_BYTES))
            stream = self._add(broker, broker.connection, here, role=DIALLER)
            return stream

        try:
            return await self._authenticator.dial(peer, open_stream, f"{THROUGH}{broker.url}")
        except NotReached as failure:
            if stream is not None and stream.is_absent:
                start = f"{RunOn.OTHER_MACHINE} akshi-node run --detach"
                hint = f'{start}, with "{broker.url}" in [mesh] brokers'
                why = f"the peer is not at the broker {broker.url}"
                raise NoAddressAnswers(why, hint=hint) from failure
            if error := _error(broker):
                raise NoAddressAnswers(str(error), hint=error.hint) from failure
            raise

    async def _keep(self, broker: _Broker) -> None:
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S, jitter=0.5)
        failures = 0
        with broker.scope:
            while True:
                began = trio.current_time()
                try:
                    await (self._stand_by if broker.copies.is_on_standby else self._serve)(broker)
                except BrokerLost as lost:
                    broker.failure = lost
                    if self._lines.may_write(f"{broker.url} {lost}", trio.current_time()):
                        log.warning(
                            "broker.down", url=str(broker.url), why=str(lost), hint=lost.hint
                        )
                broker.tried.set()
                has_lasted = trio.current_time() - began >= STABLE_S
                failures = 0 if has_lasted else failures + 1
                broker.needed.clear()
                await trio.sleep(backoff.pause_s(failures + 1))
                if self.is_metered:
                    with trio.move_on_after(Backoff(PAUSE_FIRST_S, RETRY_S).pause_s(2 * failures)):
                        await broker.needed.wait()

    async def _serve(self, broker: _Broker) -> None:
        connect = await load_client()
        access = replace(self.access(broker.url), is_slow=broker.failure.was_slow)
        access = replace(access, is_metered=lambda: self.is_metered)
        broker.hint = access.hint
        async with connect(access, f"akshi.link.{self._me}.*.*") as connection:
            broker.connection = connection
            broker.session = session = BrokerSession(connection, self._me, access.is_metered)
            broker.tried.set()
            if self._lines.may_write(str(broker.url), trio.current_time()):
                log.info("broker.up", url=str(broker.url))
            try:
                probe = partial(broker.copies.run, connection.publish, access.is_metered)
                self._start(partial(session.run, lambda _: probe()))
                for service in self._services:
                    self._start(partial(session.run, service))
                while not broker.copies.is_on_standby:
                    for delivery in await connection.receive():
                        if delivery.subscription == LINKS:
                            self._take(broker, connection, delivery)
                        else:
                            session.take(delivery)
            finally:
                broker.connection = broker.session = None
                session.end()
                for stream in list(self._circuits.values()):
                    if stream.broker is connection:
                        stream.close()

    async def _stand_by(self, broker: _Broker) -> None:
        """Wait while another node with our key, which started before this one, uses `broker`.

        Meanwhile, connect only to exchange the probes that detect such duplicates. Raises
        BrokerLost if that connection fails.
        """
        connect = await load_client()
        copies = broker.copies
        async with connect(self.access(broker.url), copies.subject) as connection:
            watching = BrokerSession(connection, self._me)
            self._start(partial(watching.run, lambda _: copies.run(connection.publish)))
            try:
                while copies.is_on_standby:  # our own probes wake this loop
                    for delivery in await connection.receive():
                        _take_probe(broker, connection, delivery)
            finally:
                watching.end()
        broker.failure = BrokerLost("not connected yet")

    def _take(self, broker: _Broker, connection: BrokerConnection, delivery: BrokerMessage) -> None:
        _take_probe(broker, connection, delivery)
        if (stream := self._circuits.get(delivery.subject)) is not None:
            if stream.broker is connection:
                stream.take(delivery)
            return
        here = LinkSubject.parse(delivery.subject)
        now = trio.current_time()
        if here is None or here.receiver != self._me or len(delivery.data) <= NUMBER_BYTES:
            return
        if not (self._openings.take(here.sender, now) and broker.openings.take(now)):
            return
        is_opening = int.from_bytes(delivery.data[:NUMBER_BYTES]) == DIALLER
        if is_opening and broker.circuits < CIRCUITS_MAX:
            stream = self._add(broker, connection, here, role=0)
            stream.take(delivery)
            self._start(partial(self._admit, stream))
        else:  # a circuit from an earlier connection, or a duplicate node's
            broker.copies.suspect()
            connection.publish(here.back, b"")

    async def _admit(self, stream: CircuitStream) -> None:
        # Sender names can be forged, so the whole broker counts as one source. That way it cannot
        # crowd out direct callers.
        source = f"{THROUGH}{stream.broker.url}"
        if connection := await self._authenticator.admit(stream, source, is_limited=True):
            await self._accept(connection)

    def _add(
        self, broker: _Broker, connection: BrokerConnection, here: LinkSubject, *, role: int
    ) -> CircuitStream:
        def leave() -> None:
            del self._circuits[str(here)]
            broker.circuits -= 1

        broker.circuits += 1
        stream = CircuitStream(connection, here, role=role, budget=broker.unread, leave=leave)
        self._circuits[str(here)] = stream
        return stream


def _take_probe(broker: _Broker, connection: BrokerConnection, delivery: BrokerMessage) -> None:
    if delivery.subject == broker.copies.subject and (answer := broker.copies.take(delivery.data)):
        connection.publish(delivery.subject, answer)


def _error(broker: _Broker) -> BrokerLost | None:
    if broker.copies.is_on_standby or (broker.copies.has_copy and broker.connection):
        shared = key_shared("this node")
        who = "the other one" if broker.copies.is_on_standby else "this one"
        return BrokerLost(f"{shared}; at {broker.url}, only {who} works", hint=shared.hint)
    if broker.connection is None:
        why = f"no connection to the broker {broker.url}: {broker.failure}"
        return BrokerLost(why, hint=broker.failure.hint)
    if refusal := broker.connection.refusal:
        hint = "let this login publish and subscribe to akshi.link.>, then: akshi-node restart"
        return BrokerLost(f"the broker {broker.url} refuses: {refusal}", hint=broker.hint or hint)
    return None


async def load_client() -> _Connect:
    """Import nats-py in a thread, because the import would block the event loop."""
    bridge = await trio.to_thread.run_sync(import_module, "akshi_mesh.transport.nats_bridge")
    connect: _Connect = bridge.connect
    return connect

"""Announce this node on the local network, and look there for unconnected trusted peers.

The protocol is DNS-SD over multicast DNS (RFC 6762 and 6763). Its records are unsigned, so they
only provide an address: whoever answers there must still prove the peer's key. Untrusted nodes are
never looked up, so they cannot be listed, and their packets only reach the `lan.py` process.
"""

import hashlib
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

import structlog
import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.discovery.config import DiscoveryConfig, lan_hint
from akshi_mesh.features.discovery.records import TABLE, AddressRecords, parse_ip
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import MalformedAddress
from akshi_mesh.transport.interfaces import own_networks
from akshi_mesh.transport.wire import ADDRESS
from identity.keys import Did
from sandbox.formats.lines import LineSplitter
from sandbox.pacing.signal import Signal
from sandbox.pacing.ticks import wait_tick

if TYPE_CHECKING:
    from akshi_mesh.features.discovery.lan import FoundPlace

TABLES: Final = (TABLE,)
LAN: Final = "akshi_mesh.features.discovery.lan"
POLL_S: Final = 10.0  # interval between discovery rounds
PAUSE_S: Final = 1.0  # minimum time between rounds, however often links drop
TIMEOUT_S: Final = 20.0  # for one answer of `lan.py`, which usually takes up to 1.5 s
END_S: Final = 2.0
ANSWER_BYTES_MAX: Final = 65_536
ASKED_MAX: Final = 32  # peers looked up per round
log = structlog.get_logger()


class Suggest(Protocol):
    """A callback that adds a discovered address for `peer` to the node's address book."""

    def __call__(self, peer: bytes, address: Address | None, /, *, source: str) -> None: ...


class DiscoveryService:
    """Finds peers on the local network; start it with ``nursery.start_soon(discovery.run)``.

    `reached_at` returns the addresses at which others reach this node, and `missing` returns the
    trusted peers without a link.
    """

    def __init__(
        self,
        config: DiscoveryConfig,
        did: Did,
        *,
        network: str,
        reached_at: Callable[[], Collection[Address]],
        missing: Callable[[], Collection[bytes]],
        suggest: Suggest,
    ) -> None:
        self._config = config
        self._asks_peers = config.peers  # a reload does not change this
        self._did = did
        # The hash of the network's name, so that two networks never mix.
        self._network = hashlib.blake2b(network.encode(), digest_size=8).hexdigest()
        self._reached_at = reached_at
        self._missing = missing
        self._suggest = suggest
        self._changed = Signal()

    @property
    def is_on(self) -> bool:
        return self._config.lan

    def can_find_peers(self) -> bool:
        return self.is_on or self._asks_peers

    def lan_hint(self) -> str:
        return lan_hint(is_on=self.is_on)

    def use(self, config: DiscoveryConfig) -> None:
        self._config = config
        self._changed.notify()

    def link_up(self, _peer: bytes, /) -> None:
        """Do nothing when a peer connects. Only a lost connection triggers a search."""

    link_room = link_up

    def link_down(self, _peer: bytes, /) -> None:
        """Search the LAN early after a disconnect, as either machine's address may have changed."""
        self._changed.notify()

    async def run(self) -> None:
        """Look for peers whenever `[discovery] lan` is enabled, until cancelled."""
        while True:
            await self._wait_on()
            with contained("discovery.bug", exc_info=True):
                try:
                    while self.is_on:
                        await self._poll()
                    continue
                except OSError as failure:  # no network yet, or the port is in use
                    log.warning("discovery.failed", why=str(failure), again_s=POLL_S)
            await wait_tick(POLL_S)

    async def _wait_on(self) -> None:
        while not self.is_on:
            await self._changed.wait()

    async def _poll(self) -> None:
        """Announce this node on the LAN, and keep looking for peers there.

        Return when this machine's addresses change or LAN discovery is disabled.
        """
        here = self._here()
        with LanProcess() as lan:
            await lan.ask(self._announcement(here) if here else None)
            if here:
                log.info("discovery.announced", addresses=[str(address) for address in here])
            networks = own_networks()  # the helper binds to each, even if we do not listen
            while self.is_on and (self._here(), own_networks()) == (here, networks):
                for peer in list(self._missing())[:ASKED_MAX]:
                    await self._find(lan, peer)
                await trio.sleep(PAUSE_S)
                with trio.move_on_after(POLL_S - PAUSE_S):
                    await self._changed.wait()

    def _here(self) -> tuple[Address, ...]:
        return tuple(address for address in self._reached_at() if not address.is_local)

    async def _find(self, lan: LanProcess, peer: bytes) -> None:
        answer = await lan.ask(_name(Did(peer)))
        address = self._address(answer) if answer is not None else None
        self._suggest(peer, address, source="lan")
        if address is not None:
            log.info("discovery.found", did=str(Did(peer)), address=str(address))

    def _address(self, answer: FoundPlace) -> Address | None:
        """Pick a peer's address from a multicast DNS response, preferring local subnets.

        Return None if no address is usable.
        """
        if answer["network"] != self._network:
            return None
        networks = [interface.network for interface in own_networks()]

        def is_far(host: str) -> bool:
            ip = parse_ip(host)
            return ip is None or not any(ip in network for network in networks)

        for host in sorted(answer["hosts"], key=is_far):
            ip = parse_ip(host.partition("%")[0])
            if ip is None or ip.is_loopback or ip.is_unspecified or ip.is_multicast:
                continue  # an untrusted host must not make this node dial its own machine
            try:
                return Address(host, answer["port"])
            except MalformedAddress:
                continue
        return None

    def _announcement(self, here: Collection[Address]) -> tuple[str, FoundPlace]:
        hosts = [address.host for address in here]
        port = next(iter(here)).port
        return _name(self._did), {"hosts": hosts, "port": port, "network": self._network}


class LanProcess:
    """A context manager that runs the multicast DNS helper process."""

    def __enter__(self) -> Self:
        ours, theirs = socket.socketpair()
        with theirs:
            # trio spawns from a worker thread, and the parent-death signal would kill the process
            # when that thread exits.
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-m", LAN, str(os.getpid())],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=subprocess.DEVNULL,
                env={},
                cwd="/",
                start_new_session=True,  # only the node handles terminal signals
            )
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        self._lines = LineSplitter(bytes_max=ANSWER_BYTES_MAX)
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.socket.close()
        # Wait in a thread, because the helper takes 0.3 s to send its mDNS goodbye.
        threading.Thread(target=_end, args=(self._process,), name="discovery-end").start()

    async def ask(self, question: object) -> Any:
        """Send one JSON request to the helper process and return its response.

        Raises:
            OSError: there is no network, or the process stopped responding.
        """
        with trio.move_on_after(TIMEOUT_S), suppress(trio.BrokenResourceError):
            await self._send(json.dumps(question).encode() + b"\n")
            while piece := await self._stream.receive_some():
                for line in self._lines.feed(piece):
                    answer = json.loads(line)
                    if answer is not None and "failure" in answer:
                        raise OSError(answer["failure"])
                    return answer
        raise OSError("the multicast DNS process did not respond")

    async def _send(self, line: bytes) -> None:
        with suppress(trio.BrokenResourceError):  # it exited, and its output says why
            await self._stream.send_all(line)


def _end(process: subprocess.Popen[bytes]) -> None:
    try:
        process.wait(END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _name(did: Did) -> str:
    return str(did).removeprefix("did:key:")


def build(node: NodeContext) -> DiscoveryService:
    config = node.config.section(DiscoveryConfig)
    network = node.config.mesh.network

    def missing() -> list[bytes]:
        peers = (trusted.public_key for trusted in node.trust.store)
        return [peer for peer in peers if peer not in node.router.is_linked]

    discovery = DiscoveryService(
        config,
        node.did,
        network=network,
        reached_at=node.reached_at,
        missing=missing,
        suggest=node.addresses.suggest,
    )
    records = AddressRecords(
        node.database,
        is_on=config.peers,
        key=node.key,
        author=node.author,
        network=network,
        trust=node.trust,
        links=node.links,
        linked=node.router.is_linked,
        send=node.router.send,
        addresses=node.addresses,
        reached_at=node.reached_at,
        wall_ms=wall_ms,
    )
    node.trust.listen(records.changed)
    node.router.on_message[ADDRESS] = records.take
    node.observers += [records, discovery]
    node.follow(lambda changed: discovery.use(changed.section(DiscoveryConfig)))
    node.listening += [discovery.run, records.run]
    node.discovery = discovery
    return discovery

"""Measure message round-trip time between two processes, and connection setup time.

A 200-byte round trip is compared with the same payload over plain trio TCP. The two alternate, so
that background load affects them equally.

Connection setup covers everything that `Links` does until the link is usable: storing the
timestamp, the TCP connection, the handshake and starting the link's task.
"""

import secrets
import socket
import statistics
import time
from pathlib import Path

import trio
import trio.testing

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.link import Wakeup
from akshi_mesh.transport.links import Links
from akshi_mesh.transport.wire import ENVELOPE
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import WAIT_S, temporary_directory
from bench.peer import CallbackSink, peer_process, running_links
from identity.keys import SigningKey

SIZE = 200
TURNS = 12
TRIPS_PER_TURN = 150
WARM_UP = 50
DIALS = 25  # The peer would reject a larger burst as "busy".


def _measure_round_trip() -> Sample:
    key = SigningKey(secrets.token_bytes(32))
    with temporary_directory() as path, peer_process(key.public_key) as peer:
        linked, bare = trio.run(_medians_us, key, peer.key, peer.address, peer.bare, path)
    return Sample(linked, bare)


async def _medians_us(
    key: SigningKey, peer: bytes, address: Address, bare: Address, path: Path
) -> tuple[float, float]:
    sink = CallbackSink()
    is_up = trio.Event()
    sink.on_up = lambda _: is_up.set()
    async with running_links(key, peer, sink, path, at=address) as (links, _):
        links.keep(peer)
        with trio.fail_after(WAIT_S):
            await is_up.wait()
        stream = await trio.open_tcp_stream(bare.host, bare.port)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        over_link: list[float] = []
        over_tcp: list[float] = []
        await _over_tcp(stream, WARM_UP)
        await _over_link(links, sink, peer, WARM_UP)
        for _ in range(TURNS):
            over_tcp += await _over_tcp(stream, TRIPS_PER_TURN)
            over_link += await _over_link(links, sink, peer, TRIPS_PER_TURN)
        await stream.aclose()
    return statistics.median(over_link) * 1e6, statistics.median(over_tcp) * 1e6


async def _over_tcp(stream: trio.SocketStream, trips: int) -> list[float]:
    data = secrets.token_bytes(SIZE)
    took_s = []
    for _ in range(trips):
        began = time.perf_counter()
        await stream.send_all(data)
        left = SIZE
        while left:
            left -= len(await stream.receive_some(left))
        took_s.append(time.perf_counter() - began)
    return took_s


async def _over_link(links: Links, sink: CallbackSink, peer: bytes, trips: int) -> list[float]:
    """Return the times of `trips` round trips; each echo triggers the next message."""
    data = secrets.token_bytes(SIZE)
    all_back = Wakeup()
    took_s: list[float] = []
    began = 0.0

    def send() -> None:
        nonlocal began
        began = time.perf_counter()
        links.send(peer, ENVELOPE, data)

    def heard(_peer: bytes, _type: int, _body: bytes) -> None:
        took_s.append(time.perf_counter() - began)
        if len(took_s) < trips:
            send()
        else:
            all_back.wake()

    sink.on_message = heard
    send()
    await all_back.wait()
    return took_s


def _measure_connect() -> Sample:
    key = SigningKey(secrets.token_bytes(32))
    with temporary_directory() as path, peer_process(key.public_key) as peer:
        return Sample(trio.run(_median_dial_ms, key, peer.key, peer.address, path))


async def _median_dial_ms(key: SigningKey, peer: bytes, address: Address, path: Path) -> float:
    sink = CallbackSink()
    up = Wakeup()
    down = Wakeup()
    sink.on_up = lambda _: up.wake()
    sink.on_down = down.wake
    took_s: list[float] = []
    async with running_links(key, peer, sink, path, at=address) as (links, _):
        with trio.fail_after(WAIT_S):
            for _ in range(DIALS):
                began = time.perf_counter()
                links.keep(peer)
                await up.wait()
                took_s.append(time.perf_counter() - began)
                links.forget(peer, "measured")
                await trio.testing.wait_all_tasks_blocked()
    return statistics.median(took_s) * 1e3


ROUND_TRIP = Promise(
    "rtt_vs_raw_trio", "µs", must=NO_GOAL, stretch=NO_GOAL, measure=_measure_round_trip
)
CONNECT = Promise("connect_ms", "ms", must=2.0, stretch=1.0, measure=_measure_connect)

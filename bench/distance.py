"""Measure the cost of network latency, with a proxy that adds 50 ms in each direction.

The baseline is the same workload through the same proxy with no delay. Each result is the extra
time, expressed in round trips. For `longer_way_trips`, the latency rises on an established link.
"""

import contextlib
import math
import os
import statistics
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import NamedTuple

import trio

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench.catch_up import ALLOW, JOURNAL, write_entries
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from testnet.processes import NodeProcess, agent, mesh_journal

TRIP_S = 0.1
FILE_BYTES = 30_000_000
ENTRIES = 200_000
LONGER_BYTES = 12_000_000
LONGER_TRIP_S = 0.08
LONGER_RUNS = 10
TIMEOUT_S = 600.0
POLL_S = 0.02


class _Times(NamedTuple):
    """The timings of one benchmark run, in seconds.

    Attributes:
        file_s: The duration of a file transfer.
        entries_s: The duration of a journal sync.
        task_s: The median latency of tasks sent during the transfer or during the sync, whichever
            is higher.
    """

    file_s: float
    entries_s: float
    task_s: float


@dataclass(slots=True)
class _Delay:
    """The proxy's one-way delay, which can be changed while it runs."""

    one_way_s: float
    connect_s: float = 0.0  # models the TCP handshake, which is instant on loopback


async def _carry(source: trio.SocketStream, sink: trio.SocketStream, delay: _Delay) -> None:
    sent, in_flight = trio.open_memory_channel[tuple[float, bytes]](math.inf)

    async def arrive() -> None:
        async for at, data in in_flight:
            await trio.sleep_until(at)
            await sink.send_all(data)

    async with trio.open_nursery() as nursery, sent:
        nursery.start_soon(arrive)
        while data := await source.receive_some(1 << 20):
            sent.send_nowait((trio.current_time() + delay.one_way_s, bytes(data)))


@contextlib.asynccontextmanager
async def _delaying_proxy(address: str, delay: _Delay) -> AsyncIterator[str]:
    """Run a delaying proxy to `address`, and yield the proxy's own address."""
    host, _, port = address.rpartition(":")

    async def connect(near: trio.SocketStream) -> None:
        await trio.sleep(delay.connect_s)
        with contextlib.suppress(OSError, ExceptionGroup):  # A node has exited.
            async with (
                await trio.open_tcp_stream(host, int(port)) as far,
                trio.open_nursery() as both,
            ):
                both.start_soon(_carry, near, far, delay)
                both.start_soon(_carry, far, near, delay)

    listeners = await trio.open_tcp_listeners(0, host=host)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, connect, listeners)
        yield f"{host}:{listeners[0].socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


def _wait(condition: Callable[[], object]) -> None:
    until = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < until, "the benchmark timed out"
        time.sleep(POLL_S)


def _timed(node: NodeProcess, work: Callable[[], object]) -> tuple[float, float]:
    """Return the duration of `work` and the median latency of concurrent tasks, in seconds."""
    took_s = list[float]()
    is_done = threading.Event()

    def ask() -> None:
        with contextlib.closing(node.client) as client:
            while not (took_s and is_done.wait(POLL_S)):
                began = time.perf_counter()
                client.ask("there/echo", "hello")
                took_s.append(time.perf_counter() - began)

    asking = threading.Thread(target=ask)
    began = time.perf_counter()
    asking.start()
    try:
        work()
        work_s = time.perf_counter() - began
    finally:
        is_done.set()
        asking.join()
    return work_s, statistics.median(took_s)


def _link(here: NodeProcess, there: NodeProcess, address: str) -> None:
    there.client.call(trust.add, here.did, allow=["a2a:echo", *ALLOW])
    here.client.call(trust.add, there.did, name="there", address=address)
    _wait(lambda: any(peer["state"] == "linked" for peer in here.client.call(node_api.peers)))
    here.client.ask("there/echo", "warm")


def _sender(node: NodeProcess, size: int) -> Callable[[], float]:
    """Upload a random file, and return a function that sends it and returns the elapsed seconds."""
    client = node.client
    file = client.upload(os.urandom(size))

    def send_file() -> float:
        began = time.perf_counter()
        task = client.call(tasks.send, "there/echo", parts=[file])
        _wait(lambda: client.call(tasks.get, task["id"])["delivery"] == "acknowledged")
        return time.perf_counter() - began

    return send_file


def _transfer(here: NodeProcess, there: NodeProcess, address: str, scale: float) -> _Times:
    client = here.client
    entries = round(scale * ENTRIES)
    _link(here, there, address)
    send_file = _sender(here, round(scale * FILE_BYTES))

    def catch_up() -> None:
        client.call(trust.add, there.did, allow=ALLOW)
        _wait(lambda: sum(info["entries"] for info in client.call(journal.list_)) >= entries)

    # Transfer the journal last, because indexing its entries would slow down the next measurement.
    (file_s, beside_file_s), (entries_s, beside_entries_s) = (
        _timed(here, work) for work in (send_file, catch_up)
    )
    return _Times(file_s, entries_s, max(beside_file_s, beside_entries_s))


@contextlib.contextmanager
def _nodes(entries: int) -> Iterator[tuple[NodeProcess, NodeProcess]]:
    with temporary_directory() as path, contextlib.ExitStack() as running:
        here = NodeProcess.create("a", path / "a", mesh_journal(JOURNAL))
        there = NodeProcess.create("b", path / "b", mesh_journal(JOURNAL) + agent("echo"))
        write_entries(there, entries)
        for node in (here, there):
            node.launch()
            running.callback(node.stop)
        here.wait_ready()
        there.wait_ready()
        yield here, there


@cache
def _times(scale: float, delay_s: float) -> _Times:
    async def measure(here: NodeProcess, there: NodeProcess) -> _Times:
        async with _delaying_proxy(there.address, _Delay(delay_s)) as address:
            times = await trio.to_thread.run_sync(_transfer, here, there, address, scale)
        return times

    with _nodes(round(scale * ENTRIES)) as nodes:
        times = trio.run(measure, *nodes)
    print(f"with {1e3 * delay_s:.0f} ms each way: {times}", file=sys.stderr)
    return times


def _extra_trips(scale: float, what: str) -> Sample:
    near_s, far_s = (getattr(_times(scale, delay_s), what) for delay_s in (0.0, TRIP_S / 2))
    return Sample((far_s - near_s) / TRIP_S)


def _longer_way_trips(scale: float) -> Sample:
    """Measure how much a sudden rise in network latency slows down a file transfer.

    The result is the extra time in the worst run, expressed in round trips.
    """
    delay = _Delay(0.0)
    size = round(scale * LONGER_BYTES)

    def run(here: NodeProcess, there: NodeProcess, address: str) -> list[float]:
        _link(here, there, address)
        near_s = statistics.median(_sender(here, size)() for _ in range(3))
        far_s = []
        for _ in range(LONGER_RUNS):
            delay.one_way_s = 0.0
            send_file = _sender(here, size)
            _wait(lambda: _sender(here, size // 24)() and _round_trip_s(here) < LONGER_TRIP_S / 2)
            delay.one_way_s = LONGER_TRIP_S / 2
            far_s.append(send_file())
        return [round((elapsed_s - near_s) / LONGER_TRIP_S, 1) for elapsed_s in far_s]

    async def measure(here: NodeProcess, there: NodeProcess) -> list[float]:
        async with _delaying_proxy(there.address, delay) as address:
            trips = await trio.to_thread.run_sync(run, here, there, address)
        return trips

    with _nodes(0) as nodes:
        trips = trio.run(measure, *nodes)
    print(f"extra round trips after a latency increase: {trips}", file=sys.stderr)
    return Sample(max(trips))


def _round_trip_s(node: NodeProcess) -> float:
    (peer,) = node.client.call(node_api.peers)
    return (peer["round_trip_ms"] or 0.0) / 1_000


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the latency benchmarks, with the file and journal sizes multiplied by `scale`."""
    far = tuple(
        Promise(key, "trips", must, stretch, partial(_extra_trips, scale, what))
        for key, what, must, stretch in (
            ("far_file_trips", "file_s", 40, 20),
            ("far_entries_trips", "entries_s", 60, 30),
            ("far_task_trips", "task_s", 3, 1.5),
        )
    )
    return (*far, Promise("longer_way_trips", "trips", 25, 15, partial(_longer_way_trips, scale)))

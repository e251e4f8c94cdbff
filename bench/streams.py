"""Measure a bulk stream on a link with a 100 ms round trip.

The stream is an upload through a forwarded port to a server in a real jail. Its baseline is a file
of the same size, attached to a task. Small tasks run beside both, and on the idle link.
"""

import socket
import time
from contextlib import closing
from functools import cache, partial
from typing import NamedTuple

import trio

from akshi_mesh.features.forward import operations as forward
from akshi_mesh.features.trust import operations as trust
from bench.distance import (
    FILE_BYTES,
    TIMEOUT_S,
    TRIP_S,
    _Delay,
    _delaying_proxy,
    _link,
    _sender,
    _timed,
)
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from testnet.processes import NodeProcess, agent, running_nodes

PORT = 5173
IDLE_S = 2.0
# The test agent runs this in the background. It responds with the number of bytes that it has read.
START_SERVER = f"""sh python3 -c '
import os, socket
server = socket.create_server(("127.0.0.1", {PORT}))
if not os.fork():
    while True:
        with server.accept()[0] as client:
            client.sendall(b"%d" % sum(map(len, iter(lambda: client.recv(1 << 20), b""))))
' >/dev/null 2>&1"""


class _Results(NamedTuple):
    throughput: Sample
    latency: Sample


def _upload(port: int, size_bytes: int) -> None:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
        client.sendall(bytes(size_bytes))
        client.shutdown(socket.SHUT_WR)
        received_bytes = int(client.recv(100))
    assert received_bytes == size_bytes, "the upload was truncated"


def _compare(here: NodeProcess, there: NodeProcess, address: str, size_bytes: int) -> _Results:
    _link(here, there, address)
    there.client.call(trust.add, here.did, allow=["a2a:coder"], caps=["filesystem"], approves=True)
    here.client.ask("there/coder", START_SERVER, context_id="bench")
    with closing(here.client) as client:
        events = client.call(forward.open_, "there/coder", "bench", PORT, local_port=0)
        port = next(events).local_port
        blob_s, _ = _timed(here, _sender(here, size_bytes))
        # The pause also lets the link's window shrink, so that both transfers start slowly.
        _, idle_task_s = _timed(here, partial(time.sleep, IDLE_S))
        stream_s, busy_task_s = _timed(here, partial(_upload, port, size_bytes))
    size_mb = size_bytes / 1e6
    return _Results(
        throughput=Sample(size_mb / stream_s, size_mb / blob_s),
        latency=Sample(1e3 * busy_task_s, 1e3 * idle_task_s),
    )


@cache
def _results(size_bytes: int) -> _Results:
    from tests import coding  # The tests are available only in a source checkout.

    async def measure(here: NodeProcess, there: NodeProcess) -> _Results:
        async with _delaying_proxy(there.address, _Delay(TRIP_S / 2)) as address:
            results = await trio.to_thread.run_sync(_compare, here, there, address, size_bytes)
        return results

    with temporary_directory() as path:
        coding.repository(path / "shop")
        here = NodeProcess.create("a", path / "a", "")
        there = NodeProcess.create("b", path / "b", agent("echo") + coding.coder(path))
        with running_nodes([here, there], listen="127.0.0.1:0"):
            return trio.run(measure, here, there)


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the stream benchmarks, with the transfer size multiplied by `scale`."""
    run = partial(_results, round(scale * FILE_BYTES))
    return (
        Promise("stream_vs_blob", "MB/s", 0.5, 1, lambda: run().throughput, bigger_is_better=True),
        Promise("task_beside_stream", "ms", 3, 1.5, lambda: run().latency),
    )

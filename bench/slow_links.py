"""Count the bytes that mixed work takes on a slow link, as a ratio to the necessary ones.

A station behind the slow link sends a base its journal's backlog, further entries, tasks and a
file. The base echoes each task's text. The count covers both directions, from the handshake until
late duplicates have had time to cross, and excludes TCP/IP headers.
"""

import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, Literal

from anyio.from_thread import start_blocking_portal

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench.figure import Promise, Sample
from bench.local_node import echo, temporary_directory
from testnet.broker import mesh_broker, running_broker
from testnet.processes import NodeProcess, mesh_journal, running_nodes, wait_for
from testnet.slow_path import SlowPath
from testnet.workload import ENTRY_OVERHEAD_BYTES, TASK_OVERHEAD_BYTES, LinkShape, Workload

Route = Literal["direct", "peer", "broker"]
JOURNAL: Final = "log"
ALLOW: Final = ("a2a:echo", f"journal:{JOURNAL}")
ROUND_TRIP_S: Final = 0.6
WORK_BYTES: Final = 150_000  # for each of the four kinds of work
SETTLE_S: Final = 15.0
TIMEOUT_S: Final = 1_800.0


class MixedWork:
    """The work that `station` sends to the peer that it calls "base"."""

    def __init__(self, station: NodeProcess, *, seed: int, size_bytes: int) -> None:
        self.necessary_bytes = 0
        self._client = station.client
        self._work = Workload(seed)
        self._size_bytes = size_bytes
        self._entries = 0
        self._task_ids: list[str] = []

    def append(self) -> None:
        for batch in self._work.batches(self._size_bytes):
            self._client.call(journal.append_batch, JOURNAL, batch)
            self._entries += len(batch)
            self.necessary_bytes += sum(len(text) + ENTRY_OVERHEAD_BYTES for text in batch)

    def send_tasks(self) -> None:
        sent_bytes = 0
        while sent_bytes < self._size_bytes:
            text = self._work.task_text()
            self._task_ids.append(self._client.call(tasks.send, "base/echo", text)["id"])
            sent_bytes += len(text)
            self.necessary_bytes += 2 * len(text) + TASK_OVERHEAD_BYTES

    def send_file(self) -> None:
        data = self._work.attachment(2 * self._size_bytes)
        parts = [{"text": "file"}, self._client.upload(data)]
        self._task_ids.append(self._client.call(tasks.send, "base/echo", parts=parts)["id"])
        self.necessary_bytes += len(data) + TASK_OVERHEAD_BYTES

    def wait_delivered(self, base: NodeProcess) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        for task_id in self._task_ids:
            while not (task := self._client.call(tasks.wait, task_id, wait_s=10))["final"]:
                assert time.monotonic() < deadline, "a task did not arrive"
            assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        client = base.client
        while sum(info["entries"] for info in client.call(journal.list_)) < self._entries:
            assert time.monotonic() < deadline, "the entries did not arrive"
            time.sleep(1)


def _link(near: NodeProcess, far: NodeProcess, address: str | None, *allow: str) -> None:
    far.client.call(trust.add, near.did, name=near.name, allow=allow)
    near.client.call(trust.add, far.did, name=far.name, address=address, allow=allow)
    wait_for(
        lambda: all(peer["state"] == "linked" for peer in near.client.call(node_api.peers)),
        f"the link to {far.name}",
    )


@contextlib.contextmanager
def _nodes(
    folder: Path, route: Route, slow_down: Callable[[str], str]
) -> Iterator[tuple[NodeProcess, NodeProcess]]:
    """Yield a station and a base that do not trust each other yet, but have `route` available."""
    with contextlib.ExitStack() as stack:
        station_config = mesh_journal(JOURNAL)
        base_config = mesh_journal(JOURNAL) + echo(is_python=True)
        if route == "broker":
            url = stack.enter_context(running_broker(folder / "broker")).url
            slow_url = f"nats://{slow_down(url.removeprefix('nats://'))}"
            station_config = mesh_broker(slow_url) + station_config
            base_config = mesh_broker(url) + base_config
        station = NodeProcess.create("station", folder / "station", station_config)
        base = NodeProcess.create("base", folder / "base", base_config)
        # Without listeners, the two cannot find a faster path to each other.
        stack.enter_context(running_nodes([station], listen="off"))
        stack.enter_context(
            running_nodes([base], listen="127.0.0.1:0" if route == "direct" else "off")
        )
        if route == "peer":
            middle = NodeProcess.create("middle", folder / "middle", "")
            stack.enter_context(running_nodes([middle], listen="127.0.0.1:0"))
            _link(base, middle, middle.address)
            _link(station, middle, slow_down(middle.address))
        yield station, base


def _wire_kb(route: Route, kbit_per_s: int, scale: float, seed: int = 1) -> Sample:
    path = SlowPath(LinkShape(kbit_per_s, ROUND_TRIP_S))
    with (
        temporary_directory() as folder,
        start_blocking_portal("trio") as portal,
        contextlib.ExitStack() as stack,
    ):

        def slow_down(address: str) -> str:
            return stack.enter_context(portal.wrap_async_context_manager(path.proxy(address)))

        with _nodes(folder, route, slow_down) as (station, base):
            work = MixedWork(station, seed=seed, size_bytes=round(min(scale, 1) * WORK_BYTES))
            work.append()
            began = time.monotonic()
            _link(station, base, slow_down(base.address) if route == "direct" else None, *ALLOW)
            work.send_tasks()
            work.send_file()
            work.append()
            work.wait_delivered(base)
            elapsed_s = time.monotonic() - began
            time.sleep(SETTLE_S)
    print(f"{route} at {kbit_per_s} kbit/s: {elapsed_s:.0f} s", file=sys.stderr)
    assert path.carried_bytes > 0.9 * work.necessary_bytes, "the work has bypassed the slow link"
    return Sample(path.carried_bytes / 1_000, work.necessary_bytes / 1_000)


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the slow link benchmarks, with the amount of work multiplied by `scale`."""
    return (
        Promise("wire_64_kbit", "kB", 1.3, 1.1, partial(_wire_kb, "direct", 64, scale)),
        Promise("wire_16_kbit", "kB", 1.5, 1.2, partial(_wire_kb, "direct", 16, scale)),
        Promise("wire_through_peer", "kB", 1.5, 1.2, partial(_wire_kb, "peer", 64, scale)),
        Promise("wire_through_broker", "kB", 1.5, 1.2, partial(_wire_kb, "broker", 64, scale)),
    )

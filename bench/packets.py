"""``python -m bench.packets [NODES]``: count the packets needed to replicate a journal entry.

All nodes (26 by default) run in this process, fully connected over TCP. A private network namespace
keeps other traffic off the loopback device. Idle traffic is measured first and subtracted.
"""

import os
import shlex
import statistics
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import trio

from akshi_mesh.config.model import TelemetryConfig
from akshi_mesh.process.logs import configure_logs
from bench.local_node import add_trust, local_node, temporary_directory
from testnet.processes import NodeProcess, mesh_journal

NODES = 26
ENTRIES = 8
LINKED_S = 300.0
SETTLED_S = 15.0
WATCHED_S = 2.0
INSIDE = "--inside"


def main(arguments: list[str]) -> None:
    if INSIDE not in arguments:
        again = shlex.join([sys.executable, "-m", "bench.packets", INSIDE, *arguments])
        unshare = ["unshare", "--user", "--map-root-user", "--net"]
        os.execvp(unshare[0], [*unshare, "sh", "-c", f"ip link set lo up && exec {again}"])
    arguments.remove(INSIDE)
    configure_logs(TelemetryConfig(log_level="error"))
    count = int(arguments[0]) if arguments else NODES
    with temporary_directory() as path:
        idle, busy = trio.run(_measure, path, count)
    print(f"{count} nodes: {busy - idle:.0f} packets per entry")
    print(f"idle: {idle / WATCHED_S:.0f} packets per second")


async def _measure(path: Path, count: int) -> tuple[float, float]:
    """Run `count` connected nodes, and return the median number of packets per `WATCHED_S` seconds.

    The result is (packets while idle, packets after one node appends a journal entry).
    """
    async with AsyncExitStack() as stack:
        nodes = []
        for number in range(count):
            home = NodeProcess.create(f"n{number}", path / f"n{number}", mesh_journal("notes"))
            nodes.append(await stack.enter_async_context(local_node(home)))
        for number, node in enumerate(nodes):
            for other in nodes:
                if other is not node:
                    # Give only one node of each pair an address, so that only one dials.
                    address = str(other.node.bound) if other in nodes[:number] else None
                    await add_trust(node, str(other.did), address, allow=("journal:notes",))
        with trio.fail_after(LINKED_S):
            while any(len(node.router.is_linked) < count - 1 for node in nodes):  # noqa: ASYNC110 - rare
                await trio.sleep(1.0)
        await trio.sleep(SETTLED_S)
        idle = []
        busy = []
        for number in range(ENTRIES):
            idle.append(await _packets_in(WATCHED_S))
            nodes[number % count].journal.append("notes", f"entry {number}", tag="")
            busy.append(await _packets_in(WATCHED_S))
    return statistics.median(idle), statistics.median(busy)


async def _packets_in(seconds: float) -> int:
    before = _packets()
    await trio.sleep(seconds)
    return _packets() - before


def _packets() -> int:
    """Return the number of packets that the loopback device has carried."""
    loopback = Path("/proc/self/net/dev").read_text().partition(" lo:")[2]
    return int(loopback.split()[1])


if __name__ == "__main__":
    main(sys.argv[1:])

"""Compare the CPU time of a task sent through a broker with one sent directly over TCP.

Both nodes and the receiver's worker are counted. The broker is not, because it normally runs on
another machine.
"""

import contextlib
import os
import time
from pathlib import Path

import trio

from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from bench.tasks import two_nodes
from testnet.broker import mesh_broker, running_broker

TASKS = 500


def _measure() -> Sample:
    with temporary_directory() as path, running_broker(path) as broker:
        return Sample(trio.run(_task_cpu_ms, mesh_broker(broker.url)), trio.run(_task_cpu_ms, ""))


async def _task_cpu_ms(mesh: str) -> float:
    async with two_nodes(mesh) as (driver, _, there):
        assert there.process is not None, "the node must be running"
        before_s = time.process_time() + _cpu_s(there.process.pid)
        for _ in range(TASKS):
            await driver.run_one()
        return (time.process_time() + _cpu_s(there.process.pid) - before_s) / TASKS * 1e3


def _cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    used_s = (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):  # The thread or the child has exited.
            used_s += sum(_cpu_s(int(child)) for child in children.read_text().split())
    return used_s


TASK_CPU = Promise("broker_task_cpu_ms", "ms", must=1.5, stretch=1.2, measure=_measure)

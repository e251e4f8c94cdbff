"""Measure an idle node's memory and wake-ups across all its processes.

With one agent there are three processes: the node, its zygote and a worker. Memory is the sum of
their proportional set sizes, because resident sizes would count Python and wasmtime three times.

For wake-ups, the node is also connected to a peer and shares a journal with it. Each voluntary
context switch counts as one wake-up.
"""

import time
from collections import Counter
from functools import partial
from pathlib import Path

from akshi_mesh.features.task import operations as task_operations
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import POLL_S, WAIT_S, cpu_s, echo, process_tree, pss_mb, temporary_directory
from bench.start import many_absent_peers
from testnet.processes import NodeProcess, Testnet, agent, mesh_journal, running_nodes

PROCESSES = 3
SETTLED_S = 10.0  # Time for startup and connection work to finish.
QUIET_S = 20.0


def measure(*, is_python: bool = False) -> Sample:
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", echo(is_python=is_python))
        node.launch()
        try:
            node.wait_ready()
            use_agent(node)
            return Sample(sum(pss_mb(pid) for pid in settled_processes(node)))
        finally:
            node.stop()


def measure_wake_ups() -> Sample:
    """Measure an idle node's thread wake-ups per second."""
    config = agent("echo") + mesh_journal("notes")
    with temporary_directory() as path:
        nodes = [NodeProcess.create(name, path / name, config) for name in ("a", "b")]
        with Testnet(nodes).running():
            use_agent(nodes[0])
            time.sleep(SETTLED_S)
            processes = settled_processes(nodes[0])
            before = wake_ups(processes)
            began = time.monotonic()
            time.sleep(QUIET_S)
            more = wake_ups(processes) - before  # Subtraction drops threads that have exited.
            return Sample(more.total() / (time.monotonic() - began))


def _measure_many_peers() -> Sample:
    """Measure CPU usage, in percent of a core, of a node whose many peers are all offline."""
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", "")
        with many_absent_peers(node), running_nodes([node], listen="127.0.0.1:0"):
            assert node.process is not None, "the node must be running"
            time.sleep(SETTLED_S)
            before_s = cpu_s(node.process.pid)
            time.sleep(QUIET_S)
            return Sample(100 * (cpu_s(node.process.pid) - before_s) / QUIET_S)


def wake_ups(processes: list[int]) -> Counter[Path]:
    """Return the number of voluntary context switches of each thread in `processes`."""
    counts = Counter[Path]()
    for pid in processes:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            status = (thread / "status").read_text()
            counts[thread] = int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return counts


def use_agent(node: NodeProcess) -> None:
    answer = node.client.call(task_operations.send, "self/echo", "hello")
    node.client.call(task_operations.wait, answer["id"], wait_s=WAIT_S)


def settled_processes(node: NodeProcess) -> list[int]:
    assert node.process is not None, "the node must be running"
    until = time.monotonic() + WAIT_S
    while len(found := process_tree(node.process.pid)) != PROCESSES:
        assert time.monotonic() < until, (
            "expected exactly three processes: the node, its zygote and one worker"
        )
        time.sleep(POLL_S)
    return found


MANY = Promise("idle_5000_peers_percent", "%", must=1, stretch=0.3, measure=_measure_many_peers)
MEMORY = Promise("idle_rss_mb", "MiB", must=90, stretch=70, measure=measure)
PYTHON_MEMORY = Promise(
    "python_idle_rss_mb", "MiB", NO_GOAL, NO_GOAL, partial(measure, is_python=True)
)
WAKE_UPS = Promise("idle_wakeups_per_s", "1/s", must=2, stretch=1, measure=measure_wake_ups)

"""Compare an idle node's memory and startup time with those of the previous release.

The release and the commit that is checked out each run a node with one idle agent. Each gets a
virtual environment with only its locked libraries, because a node imports some development tools
if they are installed. The two take turns, so that they share no memory pages and background load
affects them equally. The first start fills the caches and is not measured.
"""

import os
import statistics
import time
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from bench import idle
from bench.figure import Promise, Sample
from bench.local_node import pss_mb, temporary_directory
from testnet.processes import COMMAND, NodeProcess, agent

RELEASE = "d35eab6d8"  # version 0.12
STARTS = 45


@dataclass(frozen=True, slots=True)
class _Start:
    ready_s: float
    memory_mb: float


@cache
def _starts() -> list[tuple[_Start, _Start]]:
    """Return pairs of one start of the current commit and one of the previous release."""
    with temporary_directory() as path:
        current = _node_at("HEAD", path)
        previous = _node_at(RELEASE, path)
        return [(_start(current), _start(previous)) for _ in range(1 + STARTS)][1:]


def command_at(commit: str, directory: Path) -> tuple[str, ...]:
    """Install `commit` below `directory` unless it is there, and return its `akshi-node`."""
    checkout = directory / commit
    # An ordinary user can run what root has installed, but cannot take the installer's lock.
    if not checkout.exists() or os.access(checkout, os.W_OK):
        from tests.releases.nodes import installed  # available only in a source checkout

        installed(commit, under=directory)  # type: ignore[no-untyped-call]
    return (str(checkout / ".venv" / "bin" / "python"), *COMMAND[1:])


def _node_at(commit: str, directory: Path) -> NodeProcess:
    """Install `commit`, and return a node of it with an echo agent, which is not running yet."""
    node = NodeProcess.create(commit, directory / f"home-{commit}", agent("echo"))
    node.command = command_at(commit, directory)
    return node


def _start(node: NodeProcess) -> _Start:
    began_s = time.perf_counter()
    node.launch()
    try:
        node.wait_ready()
        ready_s = time.perf_counter() - began_s
        idle.use_agent(node)
        return _Start(ready_s, sum(map(pss_mb, idle.settled_processes(node))))
    finally:
        node.stop()


def _medians(field: str) -> Sample:
    current, previous = (
        statistics.median(getattr(start, field) for start in starts)
        for starts in zip(*_starts(), strict=True)
    )
    return Sample(current, previous)


PROMISES = (
    Promise("idle_memory_vs_release", "MiB", 1.05, 0.9, partial(_medians, "memory_mb")),
    Promise("start_time_vs_release", "s", 1.05, 0.9, partial(_medians, "ready_s")),
)

"""Measure how the cost of a cleanup grows on each node of a tree.

A headquarters invites a depot, which invites a laptop, all with the defaults. The laptop writes the
records, and the headquarters erases them all. Each node's CPU time counts from the first erasure
until no node shows a record, and all are idle again.
"""

import time
from functools import cache, partial
from itertools import pairwise
from typing import Final, NamedTuple

from akshi_mesh.features.records import operations
from bench.figure import Promise, median_of
from bench.local_node import temporary_directory, tree_cpu_s
from bench.node_commands import pid_of, run_command
from bench.peers.programs import idle_cpu_s
from bench.records import JOURNAL, LISTEN, TIMEOUT_S
from testnet.processes import NodeProcess, running_nodes

RECORDS: Final = 300


class _CpuSeconds(NamedTuple):
    hq: float
    depot: float
    laptop: float


def promises(scale: float) -> list[Promise]:
    count = round(RECORDS * scale)
    sizes = cache(lambda: [(_cleanup(10 * count), _cleanup(count))])
    return [
        Promise(f"cleanup_growth_{name}", "s", 11, 10, partial(median_of, sizes, name))
        for name in _CpuSeconds._fields
    ]


def _cleanup(count: int) -> _CpuSeconds:
    loans = {f"L-{number}": {"who": f"borrower {number}", "qty": 1} for number in range(count)}
    ids = list(loans)
    with temporary_directory() as path:
        hq, _, laptop = nodes = [
            NodeProcess.create(name, path / name, "") for name in _CpuSeconds._fields
        ]
        with running_nodes(nodes, listen=LISTEN):
            for above, below in pairwise(nodes):
                rights = ("--allow", f"journal:{JOURNAL}")
                invitation = run_command(above, "invite", "--name", below.name, *rights).stdout
                run_command(below, "join", "--name", above.name, typed=invitation)
            laptop.client.records(JOURNAL).update_many(loans, atomic=False)
            _wait_until_shown(nodes, count)
            pids = list(map(pid_of, nodes))
            before_s = list(map(tree_cpu_s, pids))
            for start in range(0, count, operations.ERASURES_MAX):
                batch = ids[start : start + operations.ERASURES_MAX]
                hq.client.call(operations.erase_many, JOURNAL, batch)
            _wait_until_shown(nodes, 0)
            return _CpuSeconds(
                *(tree_cpu_s(pid) - used_s for pid, used_s in zip(pids, before_s, strict=True))
            )


def _wait_until_shown(nodes: list[NodeProcess], count: int) -> None:
    """Wait until the nodes are idle, and each has `count` records. Only idle nodes are asked."""
    pids = list(map(pid_of, nodes))
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        idle_cpu_s(pids)
        if all(node.client.records(JOURNAL).count() == count for node in nodes):
            idle_cpu_s(pids)
            return
        assert time.monotonic() < deadline_s, "the sync stalled"

"""Measure tier 2 orders that wait for a decision, beside the same orders without one.

The agent imports pandas, so one import costs as much as dozens of orders. All orders are parked
before the first is approved. CPU time covers the client, the node and the agent's processes. Each
side begins on a node that has just started, and whose first import has finished.
"""

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from bench.arena import REAPED_S
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s
from bench.node_commands import run_command
from bench.real_work import AGENTS
from testnet.processes import NodeProcess, Testnet

ORDERS: Final = 100
WAIT_S: Final = 1_800.0
_AGENT: Final = "self/seller"


@dataclass(frozen=True, slots=True)
class OrderBatchCosts:
    cpu_ms: float  # for each order
    imports: int  # that ran any of the orders


@contextmanager
def _supplier() -> Iterator[NodeProcess]:
    with temporary_directory() as folder:
        source = folder / "seller"
        source.mkdir()
        shutil.copy(AGENTS / "pandas_seller.py", source / "agent.py")
        (source / "requirements.txt").write_text("pandas\n")
        node = NodeProcess.create("supplier", folder / "supplier", "")
        run_command(node, "agents", "add", str(source), "--name", "seller", "--tier", "2")
        yield node


def _approve_when_parked(node: NodeProcess, count: int) -> None:
    deadline = time.monotonic() + WAIT_S
    while node.client.call(agents.show, "seller")["tasks_parked"] < count:
        assert time.monotonic() < deadline, "orders were not parked"
        time.sleep(0.5)
    while requests := node.client.call(approvals.list_):
        for request in requests:
            hashes = [bytes.fromhex(request["hash"])]
            node.client.call(approvals.answer, [request["id"]], hashes=hashes, decision="approve")


def _costs(node: NodeProcess, prefix: str, count: int) -> OrderBatchCosts:
    with Testnet([node]).running():
        node.client.ask(_AGENT, "first", wait_s=WAIT_S)
        before_s = tree_cpu_s(os.getpid())
        handles = [node.client.send(_AGENT, f"{prefix}-{number}") for number in range(count)]
        if prefix == "ask":
            _approve_when_parked(node, count)
        results = [handle.result(wait_s=WAIT_S) for handle in handles]
        time.sleep(REAPED_S)
        used_s = tree_cpu_s(os.getpid()) - before_s
    return OrderBatchCosts(1e3 * used_s / count, len(set(" ".join(results).split())))


def _measure(count: int) -> Sample:
    with _supplier() as node:
        return Sample(_costs(node, "ask", count).cpu_ms, _costs(node, "rule", count).cpu_ms)


def promise(scale: float, rounds: int) -> Promise:
    """Return this benchmark, which reports the median of `rounds` pairs of measurements."""
    measure = partial(_measure, round(ORDERS * scale))
    single = Promise("approved_order_cpu_vs_direct", "ms", NO_GOAL, NO_GOAL, measure)
    return replace(single, measure=partial(single.median, rounds))

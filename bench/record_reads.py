"""Compare two ways to read a whole journal of records with their cheaper counterparts.

The journal has items of ten fields, of which every fourth was edited once. Each cost is the CPU
time of the node, its sandboxes and the reader together, until the node has cleaned up after it.
"""

import resource
import time
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.features.records.task_reads import SWEEP_S
from bench.figure import Promise, median_of
from bench.local_node import temporary_directory
from bench.node_commands import pid_of, run_command
from bench.peers.programs import idle_cpu_s
from bench.record_queries import items_of
from bench.records import JOURNAL, LISTEN
from testnet.processes import NodeProcess, running_nodes

RECORDS: Final = 10_000
CONFIG: Final = f"""
[[journals]]
name = "{JOURNAL}"
index = false  # building the search index would count as the cost of a read

[[agents]]
name = "lister"
source = '{Path(__file__).with_name("agents") / "lister.py"}'
"""


class _ReadCosts(NamedTuple):
    export_s: float
    list_s: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    runs = cache(lambda: _measure(round(RECORDS * scale), rounds))
    return [
        Promise("history_export_vs_plain", "s", 3.0, 1.5, partial(median_of, runs, "export_s")),
        Promise("agent_list_vs_client", "s", 3.0, 1.5, partial(median_of, runs, "list_s")),
    ]


def _measure(count: int, rounds: int) -> list[tuple[_ReadCosts, _ReadCosts]]:
    items = items_of(count)
    edits = {record_id: {"qty": -1} for record_id in list(items)[::4]}
    with temporary_directory() as path:
        node = NodeProcess.create("office", path / "office", CONFIG)
        run_command(node, "agents", "allow", "lister", f"journal:{JOURNAL}")

        def export(*options: str) -> None:
            run_command(node, "records", "export", JOURNAL, f"--output={path}/out.csv", *options)

        def list_in_client() -> None:
            assert len(node.client.records(JOURNAL).list()) == count, "records are missing"

        def list_in_agent() -> None:
            assert node.client.ask("self/lister", JOURNAL) == str(count), "records are missing"
            time.sleep(SWEEP_S)  # the node then forgets what the task has read

        with running_nodes([node], listen=LISTEN):
            node.client.records(JOURNAL).update_many(items, atomic=False)
            node.client.records(JOURNAL).update_many(edits, atomic=False)
            list_in_agent()  # merges the records, and starts the agent
            cpu_s = partial(_cpu_s, pid_of(node))
            return [
                (
                    _ReadCosts(cpu_s(partial(export, "--history")), cpu_s(list_in_agent)),
                    _ReadCosts(cpu_s(export), cpu_s(list_in_client)),
                )
                for _ in range(rounds)
            ]


def _cpu_s(pid: int, read: Callable[[], None]) -> float:
    def readers_s() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return commands.ru_utime + commands.ru_stime + time.process_time()

    node_before_s = idle_cpu_s([pid])
    before_s = readers_s()
    read()
    used_s = readers_s() - before_s
    return used_s + idle_cpu_s([pid]) - node_before_s

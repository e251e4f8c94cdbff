"""Measure the CPU time of a task that sleeps for 5 s many times.

The task takes minutes but little CPU, so it runs on its own node while other benchmarks proceed. As
a baseline under the same load, a second node runs ten tasks with a tenth as many sleeps each.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from bench.figure import Sample
from bench.local_node import temporary_directory, tree_cpu_s
from testnet.processes import NodeProcess, running_nodes

SHORT_TASKS = 10


@contextmanager
def in_background(routes: str, count: int) -> Iterator[Callable[[], Sample]]:
    """Start the benchmark with `count` sleeps, and yield a function that waits for its result.

    `routes` is the model configuration for runtime.toml.
    """
    source = Path(__file__).with_name("agents") / "stepper.py"
    config = f'{routes}[[agents]]\nname = "stepper"\nsource = "{source}"\n'
    config += "capabilities = { inference = true }\n"
    with temporary_directory() as folder, ThreadPoolExecutor(2) as pool:
        nodes = [NodeProcess.create(name, folder / name, config) for name in ("long", "short")]
        with running_nodes(nodes, listen="127.0.0.1:0"):
            for node in nodes:
                node.client.ask("self/stepper", "sleep 0")
            long = pool.submit(_cpu_s, nodes[0], count, 1)
            short = pool.submit(_cpu_s, nodes[1], max(1, count // SHORT_TASKS), SHORT_TASKS)
            yield lambda: Sample(long.result(), short.result())


def _cpu_s(node: NodeProcess, sleeps: int, tasks: int) -> float:
    assert node.process is not None, "the node must be running"
    before_s = tree_cpu_s(node.process.pid)
    for _ in range(tasks):
        node.client.ask("self/stepper", f"sleep {sleeps}")
    return (tree_cpu_s(node.process.pid) - before_s) / tasks

"""Compare the CPU time of a task with and without labels (taint tracking).

One node runs both agents alternately, so that background load affects them equally. CPU time covers
the node and its workers. The agent makes only calls that labels have to track.
"""

import statistics
from pathlib import Path

from bench.figure import Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s
from bench.web_server import web_server
from testnet.processes import NodeProcess, Testnet

SOURCE = Path(__file__).with_name("agents") / "notary.py"
TURNS = 10
TASKS = 20  # Per turn.


def measure() -> Sample:
    with temporary_directory() as path, web_server() as port:
        (path / "notes").mkdir()
        (path / "notes/a.md").write_text("The rent is 940.")
        origin = f"http://127.0.0.1:{port}"
        config = _agent("plain", path, origin) + _agent("labelled", path, origin)
        config += f'labels = {{ allow = ["GET {origin}"] }}\n'
        node = NodeProcess.create("a", path / "a", config)
        with Testnet([node]).running():
            names = ("labelled", "plain", "plain", "labelled")
            turns = [[_cpu_ms(node, name, origin) for name in names] for _ in range(TURNS // 2 + 1)]
    counted = turns[1:]  # Discard the warm-up turn.
    labelled = statistics.mean(turn[at] for turn in counted for at in (0, 3))
    return Sample(labelled, statistics.mean(turn[at] for turn in counted for at in (1, 2)))


def _agent(name: str, path: Path, origin: str) -> str:
    return f"""
[[agents]]
name = "{name}"
source = "{SOURCE}"
capabilities = {{ filesystem = true, http_fetch = true, journal = true }}
filesystem = {{ allowed = ["{path / "notes"}"] }}
endpoints = {{ allowed = ["private {origin}"] }}
"""


def _cpu_ms(node: NodeProcess, agent: str, origin: str) -> float:
    assert node.process is not None, "the node must be running"
    client = node.client
    before_s = tree_cpu_s(node.process.pid)
    for _ in range(TASKS):
        client.ask(f"self/{agent}", f"{origin}/prices")
    return (tree_cpu_s(node.process.pid) - before_s) / TASKS * 1e3


TASK_CPU = Promise("labels_task_cpu_ms", "ms", must=1.1, stretch=1.05, measure=measure)

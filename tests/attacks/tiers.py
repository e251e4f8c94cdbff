"""Measure each tier on a real node: task latency, alone and next to a hostile program.

    make microvm && python -m tests.attacks.tiers

It takes about 90 s. The exit code is 1 if an attack more than doubles the neighbour's median,
or if a process stays behind after `stop`.
"""

import json
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from akshi_mesh.client import Client
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.node import operations as node_api
from bench.local_node import EndWatch, process_tree, temporary_directory
from testnet.processes import NodeProcess, agent

PYTHON = "/usr/bin/python3"
ROUNDS = 3
MEASURED_S = 2.0
SLOWER_MAX = 2.0
WAIT_S = 280.0
PROGRAMS = {
    "once": "import sys; print(sys.stdin.read())",
    "stays": "from akshi_agent import serve; serve(lambda task: task.text)",
    # It keeps running, so that all attacks share one boot.
    "hostile": """
import functools, json, os, socket, sys
import jailed_program
from akshi_agent import serve

socket.getaddrinfo = functools.cache(socket.getaddrinfo)  # its own flood drops its lookups

def attack(task):
    name, *arguments = json.loads(task.text)
    sys.argv[1:] = name, json.dumps(arguments)
    reading, writing = os.pipe()
    if (attacker := os.fork()) == 0:
        try:
            os.dup2(writing, 1)
            jailed_program.main()
        finally:
            os._exit(0)
    os.close(writing)
    os.waitpid(attacker, 0)
    with open(reading) as said:
        return said.readline()

serve(attack)
""",
}


@contextmanager
def node_with_tiers() -> Iterator[tuple[NodeProcess, Client, Path]]:
    """Run a node with `echo`, and with each of `PROGRAMS` in both tiers, such as `once3`."""
    # Use separate directories, because the parents of a program's folder also exist in its /tmp.
    with temporary_directory() as place, temporary_directory() as folder:
        shutil.copy(Path(__file__).with_name("jailed_program.py"), folder)
        config = "[sandbox]\nallow_emulation = true\n" + agent("echo")
        for name, code in PROGRAMS.items():
            (folder / f"{name}.py").write_text(code)
            for tier in (2, 3):
                config += f'\n[[agents]]\nname = "{name}{tier}"\ntier = {tier}\n'
                config += f'source = "{folder}"\ncommand = ["{PYTHON}", "{name}.py"]\n'
                config += "limits.scratch_mb = 64\n"  # less than `fill_own_files` writes
        folder.chmod(0o755)
        node = NodeProcess.create("a", place / "home", config)
        node.launch()
        try:
            node.wait_ready()
            with closing(node.client) as client:
                yield node, client, folder
        finally:
            node.stop()


def attack(client: Client, tier: int, *words: object) -> dict[str, Any]:
    found = json.loads(client.ask(f"self/hostile{tier}", json.dumps(words), wait_s=WAIT_S))
    assert "refused" not in found, found
    return dict(found)


def stop(node: NodeProcess, client: Client) -> int:
    """Stop the node, and return the number of its processes when all of them have ended."""
    assert node.process is not None
    pids = process_tree(node.process.pid)
    watch = EndWatch(pids)
    client.call(node_api.stop)
    watch.wait_all_gone(60)
    return len(pids)


def _ms(act: Callable[[], object]) -> float:
    began = time.perf_counter()
    act()
    return (time.perf_counter() - began) * 1e3


def _tasks(client: Client, folder: Path) -> None:
    def ask(name: str) -> None:
        assert client.ask(f"self/{name}", "hi", wait_s=WAIT_S).endswith("hi")

    def anew() -> None:
        client.call(agents.stop, "echo")
        client.call(agents.start, "echo")
        ask("echo")

    bare = [PYTHON, folder / "once.py"]
    starts = {
        "bare process": partial(subprocess.run, bare, input=b"hi", capture_output=True),
        "tier 1": anew,
        "tier 2": partial(ask, "once2"),
        "tier 3": partial(ask, "once3"),
    }
    rounds = [[_ms(act) for act in starts.values()] for _ in range(ROUNDS)]
    medians = [statistics.median(times) for times in zip(*rounds, strict=True)]
    for name, median in zip(starts, medians, strict=True):
        print(f"start and one task, {name:13} {median:8.1f} ms {median / medians[0]:7.1f} x")
    for tier, name in enumerate(("echo", "stays2", "stays3"), 1):
        median = statistics.median(_ms(partial(ask, name)) for _ in range(15))
        print(f"a further task,     tier {tier}        {median:8.1f} ms")
    client.call(agents.stop, "stays3")


def _neighbour(client: Client) -> list[float]:
    times, until = [], time.monotonic() + MEASURED_S
    while time.monotonic() < until:
        times.append(_ms(lambda: client.ask("self/echo", "hi")))
        time.sleep(0.01)
    return times


def _ticks() -> tuple[int, int]:
    """Return the CPU time of low-priority processes, and the total CPU time."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[1], sum(ticks)


def _slowdown(client: Client, tier: int) -> float:
    quiet = _neighbour(client)
    attack(client, tier, "rampage", 2)  # it answers first
    time.sleep(2)
    began, attacked, ended = _ticks(), _neighbour(client) + _neighbour(client), _ticks()
    client.call(agents.stop, f"hostile{tier}")
    time.sleep(1)  # let the kernel free its resources
    before, during = statistics.median(quiet + _neighbour(client)), statistics.median(attacked)
    print(
        f"neighbour of tier {tier}: {before:.2f} ms, attacked {during:.2f} ms,"
        f" {during / before:.2f} x (at most {SLOWER_MAX:g} x);"
        f" agents computed on {(ended[0] - began[0]) / (ended[1] - began[1]):.0%} of the processors"
    )
    return during / before


def main() -> int:
    with node_with_tiers() as (node, client, folder):
        print(client.call(node_api.machine)["isolation"][2]["why"])
        _tasks(client, folder)
        worst = max(_slowdown(client, tier) for tier in (2, 3))
        print(f"stop: all {stop(node, client)} processes have ended")
    return int(worst > SLOWER_MAX)


if __name__ == "__main__":
    sys.exit(main())

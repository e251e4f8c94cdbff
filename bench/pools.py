"""Compare the task throughput of a pool of real nodes with that of a single node.

The agent sleeps, and runs one task at a time. Baseline tasks are addressed to one node by name, so
they queue there and bypass pool scheduling.
"""

import json
import signal
import time
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

from akshi_mesh.client import Client
from akshi_mesh.features.task import operations as tasks
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from testnet.fleet import running_fleet

MEMBERS = 8
WAIT_S = 2.0
TASKS_EACH = 8
ENDED_S = 600.0
_SOURCE = json.dumps(str(Path(__file__).parent / "agents" / "sleeper.py"))
_CONFIG = f'[[agents]]\nname = "clerk"\nsource = {_SOURCE}\n[agents.limits]\nworkers = 1\n'


@cache
def _rates(scale: float) -> dict[str, float]:
    """Return tasks per second for one node, a pool of nodes, and a pool with an extra hung node."""
    names = [f"gpu-{number}" for number in range(MEMBERS + 1)]
    members = {"sender": ["ci"]} | {name: ["more", "gpu"] for name in names[1:]}
    members[names[0]] = ["more"]
    each = max(1, round(TASKS_EACH * scale))
    with (
        temporary_directory() as path,
        running_fleet(path, members, config=dict.fromkeys(names, _CONFIG)) as fleet,
    ):
        fleet.allow("a2a:clerk", tag="ci")
        frozen = fleet.nodes[names[0]].process
        client = fleet.nodes["sender"].client
        assert frozen is not None, "the node must be running"
        for name in names:  # Warm up each agent locally, without opening a link.
            fleet.nodes[name].client.ask("self/clerk", "0")
        rates = {"pool": _rate(client, ["@gpu/clerk"] * MEMBERS * each)}
        rates["one"] = _rate(client, [f"{names[1]}/clerk"] * each)
        client.ask(f"{names[0]}/clerk", "0")  # Connect to the node before freezing it.
        frozen.send_signal(signal.SIGSTOP)
        try:
            rates["frozen"] = _rate(client, ["@more/clerk"] * MEMBERS * each)
        finally:
            frozen.send_signal(signal.SIGCONT)
    return rates


def _rate(client: Client, targets: Sequence[str]) -> float:
    began = time.perf_counter()
    for sent in [client.call(tasks.send, target, str(WAIT_S)) for target in targets]:
        task = client.call(tasks.wait, sent["id"], wait_s=ENDED_S)
        assert task["text"] == "done", task["why"]
    return len(targets) / (time.perf_counter() - began)


def _measure(scale: float, what: str) -> Sample:
    return Sample(_rates(scale)[what], _rates(scale)["one"])


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the pool benchmarks, with the number of tasks multiplied by `scale`."""
    return tuple(
        Promise(key, "tasks/s", 7, 7.5, partial(_measure, scale, what), bigger_is_better=True)
        for key, what in (("pool_of_8", "pool"), ("pool_of_8_one_frozen", "frozen"))
    )

"""Compare the CPU cost of sending a file over a direct iroh path and over TCP.

Two pairs of nodes alternately send files through the same two routers, in isolated network
namespaces. This needs root, nft and the `anywhere` extra. CPU time covers all processes of both
nodes, from sending the task until its result arrives.
"""

import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s
from testnet.processes import NodeProcess, running_nodes

FILE_BYTES = 30_000_000
ROUNDS = 3
PORT = 4820
PUNCH_S = 40.0
TIMEOUT_S = 300.0
_SEALED = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def _link(here: NodeProcess, there: NodeProcess, address: str | None) -> None:
    there.client.call(trust.add, here.did, allow=["a2a:counter"])
    here.client.call(trust.add, there.did, name="there", address=address)
    here.client.ask("there/counter", "warm")
    until = time.monotonic() + PUNCH_S
    wanted = address or "direct (iroh)"
    while here.client.call(node_api.peers)[0]["address"] != wanted:
        assert time.monotonic() < until, "timed out waiting for a direct link"
        time.sleep(0.5)


def _ms_per_mb(here: NodeProcess, there: NodeProcess, size: int) -> float:
    def cpu_s() -> float:
        return sum(tree_cpu_s(node.process.pid) for node in (here, there) if node.process)

    file = here.client.upload(os.urandom(size))
    before_s = cpu_s()
    task = here.client.call(tasks.send, "there/counter", parts=[file])
    done = here.client.call(tasks.wait, task["id"], wait_s=TIMEOUT_S)
    assert done["text"] == "1", (done["state"], done["why"])
    return 1e9 * (cpu_s() - before_s) / size


def main(size: int) -> None:
    """Print the CPU milliseconds per MB that a file transfer takes over iroh and over TCP.

    Several rounds are measured, and the round with the median iroh-to-TCP ratio is printed.
    """
    from tests.testnet import homes  # The tests are available only in a source checkout.

    homes.seal()
    with temporary_directory() as path, homes.internet():
        ada = homes.Household("ada", 1)
        _ = homes.Household("ben", 2)
        address = ada.forward(PORT)
        (path / "counter.py").write_text("def answer(task): return str(len(task.files))")
        counter = f'[[agents]]\nname = "counter"\nsource = "{path}/counter.py"\n'
        nodes = []
        for transport, mesh in (("iroh", f'[mesh]\nbrokers = ["{homes.RELAY}"]\n'), ("tcp", "")):
            for name, agents in (("ben", ""), ("ada", counter)):
                node = NodeProcess.create(name, path / f"{name}-{transport}", mesh + agents)
                node.command = homes.inside(name, *node.command)
                nodes.append(node)
        with (
            running_nodes(nodes[:3], listen="off"),
            running_nodes(nodes[3:], listen=f"{ada.machine}:{PORT}"),
        ):
            pairs = (nodes[0], nodes[1]), (nodes[2], nodes[3])
            _link(*pairs[0], None)
            _link(*pairs[1], address)
            rounds = [[_ms_per_mb(*pair, size) for pair in pairs] for _ in range(1 + ROUNDS)][1:]
    print(f"CPU ms per MB, over iroh and TCP: {rounds}", file=sys.stderr)
    middle = statistics.median_high(iroh / tcp for iroh, tcp in rounds)
    print(*next((iroh, tcp) for iroh, tcp in rounds if iroh / tcp == middle))


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the iroh benchmark, with the file size multiplied by `scale`."""

    def measure() -> Sample:
        # Keep a shell as PID 1, so that Python does not become the namespace's init process.
        shell = ("sh", "-c", '"$@"; exit $?', "sh")
        program = (sys.executable, "-m", __name__, str(round(scale * FILE_BYTES)))
        root = Path(__file__).parents[1]
        printed = subprocess.check_output([*_SEALED, *shell, *program], cwd=root)
        return Sample(*map(float, printed.split()))

    return (Promise("iroh_cpu_vs_tcp", "ms/MB", must=1.5, stretch=1.25, measure=measure),)


if __name__ == "__main__":
    main(int(sys.argv[1]))

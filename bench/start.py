"""Measure the startup time of a node, an agent and a CLI command.

Node: from launching `akshi-node run` until its API responds, with one agent and warm caches.

Agent: the median time from cached code to a jailed worker that is ready for a task. This includes
hashing the component, authenticating its compiled code, forking from the zygote, entering the jail
and loading the code.

Command: the CPU time of `akshi-node whoami`, compared with an empty Python program.
"""

import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import trio

from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory
from identity.files import save_trust
from identity.keys import SigningKey
from identity.trust import Trusted, TrustStore
from sandbox.hostcall import AttemptLimits
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote
from testnet.processes import NodeProcess, agent, agents_directory

AGENT_STARTS = 30
COMMANDS = 7
MANY_PEERS = 5_000
LIMITS = AttemptLimits(fuel=1_000_000_000)


def _measure_node() -> Sample:
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", agent("echo"))
        _node_start_s(node)
        return Sample(min(_node_start_s(node), _node_start_s(node)))


def _measure_many_peers() -> Sample:
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", agent("echo"))
        usual_s = min(_node_start_s(node), _node_start_s(node))
        with many_absent_peers(node):
            return Sample(_node_start_s(node), usual_s)


@contextmanager
def many_absent_peers(node: NodeProcess) -> Iterator[None]:
    """Make a stopped node trust `MANY_PEERS` peers whose address refuses connections."""
    keys = (SigningKey.from_seed(os.urandom(32)).public_key for _ in range(MANY_PEERS))
    with socket.socket() as closed:  # Binding without listening keeps other programs off the port.
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        save_trust(node.home.path, TrustStore({key: Trusted(key, address=address) for key in keys}))
        yield


def _node_start_s(node: NodeProcess) -> float:
    began = time.perf_counter()
    node.launch()
    try:
        node.wait_ready()
        return time.perf_counter() - began
    finally:
        node.stop()


def measure_agent() -> Sample:
    with temporary_directory() as path:
        return Sample(trio.run(_median_ms, path))


async def _median_ms(path: Path) -> float:
    zygote = Zygote()
    compiler = Compiler(zygote, directory=path, key=bytes(32))
    async with trio.open_nursery() as nursery:
        await nursery.start(zygote.run)
        await _agent_start_s(zygote, compiler)  # compiles the agent, so this run is not measured
        took_s = [await _agent_start_s(zygote, compiler) for _ in range(AGENT_STARTS)]
        nursery.cancel_scope.cancel()
    return statistics.median(took_s) * 1e3


async def _agent_start_s(zygote: Zygote, compiler: Compiler) -> float:
    began = time.perf_counter()
    compiled = await compiler.compiled(agents_directory() / "echo.wasm")
    with compiled.code:
        worker = await start_worker(zygote, compiled.code, LIMITS)
        took_s = time.perf_counter() - began
    async with worker:
        pass
    await worker.wait()
    return took_s


def _measure_command() -> Sample:
    """Measure the median CPU milliseconds of `whoami` and of an empty Python program."""
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", "")
        whoami = (sys.executable, "-m", "akshi_mesh", "whoami", "--home", str(node.home.path))
        nothing = (sys.executable, "-c", "pass")
        _cpu_ms(whoami)  # the first run writes bytecode
        took_ms = [(_cpu_ms(whoami), _cpu_ms(nothing)) for _ in range(COMMANDS)]
    commands, baselines = zip(*took_ms, strict=True)
    return Sample(statistics.median(commands), statistics.median(baselines))


def _cpu_ms(command: Sequence[str]) -> float:
    """Run a command, and return its CPU time including child processes."""
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, command
    return 1_000 * (usage.ru_utime + usage.ru_stime)


COMMAND = Promise("whoami_vs_python", "ms", must=12, stretch=8, measure=_measure_command)
NODE = Promise("start_to_ready_s", "s", must=NO_GOAL, stretch=NO_GOAL, measure=_measure_node)
AGENT = Promise("agent_start_ms", "ms", must=15, stretch=6, measure=measure_agent)
MANY = Promise("start_5000_peers_s", "s", must=3.0, stretch=2.0, measure=_measure_many_peers)

"""Measure how `task map` on a pool of two workers waits and scales, and a single task's latency.

Each measurement starts its own servers, warms them up, and then runs one client process on a file
of inputs. CPU time covers every process, and both times include the client's startup.
"""

import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.trust import operations as trust
from bench.arena import REAPED_S
from bench.figure import Promise, Sample
from bench.local_node import cpu_s, temporary_directory, tree_cpu_s
from bench.peers import contest, model
from bench.peers.orders import TEXT
from bench.previous_release import RELEASE, command_at
from bench.queues import WORKERS, running_celery
from bench.real_work import AGENTS, WAIT, model_server
from testnet.processes import COMMAND, NodeProcess, Testnet

TASKS: Final = 2_000
WARM_UP_TASKS: Final = 32
WAITING_AT_ONCE: Final = 64
WAITING_TASKS: Final = 320  # for the comparison with the previous release: five full windows
SINGLE_TASKS: Final = 200
POLL_S: Final = 0.02

ClientCommand = Callable[[Path], Sequence[str | Path]]  # runs the inputs in a file
Contestant = Callable[[Path, str], AbstractContextManager[ClientCommand]]  # takes an agent's name


class BatchCost(NamedTuple):
    """What one batch cost. `cpu_ms` is per task, and `peak_mb` is the client's."""

    elapsed_s: float
    cpu_ms: float
    peak_mb: float


def agent_entries(folder: Path, agents: Mapping[str, str]) -> str:
    """Copy some of `bench/agents` into `folder`, and return their entries of runtime.toml.

    `agents` has each agent's name, and the lines that follow its `source`.
    """
    entries = ""
    for agent, settings in agents.items():
        (folder / agent).mkdir()
        source = shutil.copy(AGENTS / f"{agent}.py", folder / agent)
        entries += f'[[agents]]\nname = "{agent}"\nsource = "{source}"\n{settings}'
    return entries


@contextmanager
def running_pool(
    folder: Path, agents: Mapping[str, str], command: Sequence[str] = COMMAND
) -> Iterator[list[NodeProcess]]:
    """Yield a sender, followed by the members of its pool `@workers`, which host `agents`."""
    config = agent_entries(folder, agents)
    sender = NodeProcess.create("sender", folder / "sender", "")
    workers = [NodeProcess.create(name, folder / name, config) for name in WORKERS]
    for node in (sender, *workers):
        node.command = command
    with Testnet([sender, *workers]).running():
        for worker in workers:
            worker.client.call(trust.add, sender.did, caps=["http_fetch", "inference"])
            sender.client.call(trust.add, worker.did, tags=["workers"])
            for agent in agents:
                while worker.client.call(agent_operations.show, agent)["state"] == "starting":
                    time.sleep(REAPED_S)
        yield [sender, *workers]


def map_command(sender: NodeProcess, agent: str, inputs: Path, *flags: str) -> list[str | Path]:
    """Return the command that runs `inputs` on the pool, and writes the results beside them."""
    command = [*sender.command, "--home", str(sender.home.path), "task", "map", f"@workers/{agent}"]
    return [*command, inputs, "--output", inputs.with_suffix(".jsonl"), *flags]


def check_results(inputs: Path) -> None:
    """Check that each task of `map_command` returned its input."""
    results = inputs.with_suffix(".jsonl").read_text().splitlines()
    assert [json.loads(line)["text"] for line in results] == inputs.read_text().splitlines()


@contextmanager
def _with_map(folder: Path, agent: str, akshi: Sequence[str] = COMMAND) -> Iterator[ClientCommand]:
    settings = ""
    flags: Sequence[str] = ()
    if agent == "prompter":
        settings = (
            "capabilities = { inference = true }\n"
            '[[router.routes]]\nname = "m"\nprovider = "openai"\nmodel = "m"\n'
            f'base_url = "{os.environ[model.URL_VARIABLE]}"\n'
        )
        flags = ("--jobs", str(WAITING_AT_ONCE))
    with running_pool(folder, {agent: settings}, akshi) as (sender, *_):
        yield lambda inputs: map_command(sender, agent, inputs, *flags)
    for inputs in folder.glob("*.txt"):
        check_results(inputs)


@contextmanager
def with_celery(folder: Path, agent: str) -> Iterator[ClientCommand]:
    threads = ["--pool", "threads", "--concurrency", str(WAITING_AT_ONCE // len(WORKERS))]
    with running_celery(folder, "celery", threads if agent == "prompter" else []) as client:
        yield lambda inputs: [*client, agent, inputs]


def measure(contestant: Contestant, agent: str, count: int) -> BatchCost:
    with temporary_directory() as folder, model_server() as url:
        os.environ[model.URL_VARIABLE] = url
        (folder / "warm-up.txt").write_text("wait 0\n" * WARM_UP_TASKS)
        (folder / "inputs.txt").write_text(f"{WAIT if agent == 'prompter' else TEXT}\n" * count)
        with contestant(folder, agent) as client:
            return cost_of(client, folder / "warm-up.txt", folder / "inputs.txt")


def cost_of(client: ClientCommand, warm_up: Path, inputs: Path) -> BatchCost:
    """Run `client` on both files, and return the cost of the second."""
    count = len(inputs.read_text().splitlines())
    _run(client(warm_up))
    before_s = _descendants_cpu_s()
    began_s = time.perf_counter()
    peak_mb = _run(client(inputs))
    elapsed_s = time.perf_counter() - began_s
    return BatchCost(elapsed_s, 1e3 * (_descendants_cpu_s() - before_s) / count, peak_mb)


def _descendants_cpu_s() -> float:
    time.sleep(REAPED_S)
    return tree_cpu_s(os.getpid()) - cpu_s(os.getpid())


def _run(command: Sequence[str | Path]) -> float:
    """Run a client, and return its peak memory in MB. `ru_maxrss` would include this process's."""
    peak_mb = 0.0
    with subprocess.Popen(command, cwd=contest.ROOT, stdout=sys.stderr) as process:
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            if peak := re.search(r"VmHWM:\s*(\d+)", status):
                peak_mb = int(peak[1]) / 1024
            time.sleep(POLL_S)
    assert process.returncode == 0, command
    return peak_mb


@cache
def _latencies(count: int) -> dict[str, Sample]:
    """Return a single task's median latency in ms by target, with the previous release's.

    Both releases run at the same time and take turns, so that background load affects them equally.
    """
    commands = {"now": COMMAND, "before": command_at(RELEASE, contest.ENVIRONMENTS)}
    with temporary_directory() as folder, ExitStack() as running:
        senders = []
        for name, command in commands.items():
            (folder / name).mkdir()
            pool = running_pool(folder / name, {"plain": ""}, command)
            senders.append(running.enter_context(pool)[0])

        def took_ms(sender: NodeProcess, target: str) -> float:
            time.sleep(POLL_S)  # the other release finishes its commits
            began_s = time.perf_counter()
            sender.client.ask(f"{target}/plain", TEXT)
            return 1e3 * (time.perf_counter() - began_s)

        samples = {}
        for target in (WORKERS[0], "@workers"):
            rounds = [[took_ms(sender, target) for sender in senders] for _ in range(count)]
            samples[target] = Sample(*map(statistics.median, zip(*rounds, strict=True)))
        return samples


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return the batch benchmarks. Each reports the median of `rounds` pairs of measurements."""
    count = round(TASKS * scale)
    small = partial(measure, _with_map, "plain", count)
    large = partial(measure, _with_map, "plain", 10 * count)
    waiting = partial(measure, _with_map, "prompter", count)
    celery_waiting = partial(measure, with_celery, "prompter", count)

    few = round(WAITING_TASKS * scale)
    few_waiting = partial(measure, _with_map, "prompter", few)

    def few_waiting_before() -> BatchCost:
        release = command_at(RELEASE, contest.ENVIRONMENTS)
        return measure(partial(_with_map, akshi=release), "prompter", few)

    def latency(target: str) -> Sample:
        return _latencies(round(SINGLE_TASKS * scale))[target]

    @cache
    def pairs(
        ours: Callable[[], BatchCost], baseline: Callable[[], BatchCost]
    ) -> list[tuple[BatchCost, BatchCost]]:
        return [(ours(), baseline()) for _ in range(rounds)]

    def median(
        field: str, ours: Callable[[], BatchCost], baseline: Callable[[], BatchCost]
    ) -> Sample:
        samples = (
            Sample(*(getattr(cost, field) for cost in pair)) for pair in pairs(ours, baseline)
        )
        return sorted(samples, key=lambda sample: sample.ratio)[rounds // 2]

    waiting_vs_release = partial(median, "elapsed_s", few_waiting, few_waiting_before)
    return (
        Promise(
            "map_waiting_vs_celery",
            "s",
            1.15,
            1,
            partial(median, "elapsed_s", waiting, celery_waiting),
        ),
        Promise("map_waiting_vs_release", "s", 1.05, 1, waiting_vs_release),
        Promise("task_latency_vs_release", "ms", 1.05, 1, partial(latency, WORKERS[0])),
        Promise("pool_latency_vs_release", "ms", 1.05, 1, partial(latency, "@workers")),
        Promise("map_cpu_growth", "ms", 1.2, 1, partial(median, "cpu_ms", large, small)),
        Promise("map_memory_growth", "MiB", 1.2, 1, partial(median, "peak_mb", large, small)),
    )

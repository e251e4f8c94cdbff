"""Benchmark agents that wait, ask questions and stream: the main part of ``bench --peers``.

    client in this process ──▶ node "here" ══ link ══ node "there" ── agents ──▶ mock model

All settings are defaults. For concurrent tasks, the baseline is the same agent on `a2a-sdk`, and
DBOS is the durable comparison. Each baseline runs immediately before the Akshi measurement.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache, cached_property, partial
from pathlib import Path
from typing import NamedTuple

from akshi_mesh.client import Client
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench import sleeps
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import process_tree, pss_mb, temporary_directory, tree_cpu_s, tree_sum
from bench.peers import contest, model
from bench.peers.orders import TEXT
from sandbox.agents import pool
from sandbox.runtimes.python.source import LIBRARIES
from testnet.processes import COMMAND, NodeProcess, Testnet
from testnet.processes import agent as example_agent

AGENTS = Path(__file__).with_name("agents")
PYTHON_AGENTS = ("prompter", "gatherer", "streamer", "asker", "plain", "importer", "stepper")
NATIVE_AGENTS = ("native_prompter", "native_gatherer")
REAL_LIBRARIES = ("requests==2.34.2", "beautifulsoup4")
WAIT = "wait 2"
# These lie on both sides of the duration from which a node stores results in batches.
DBOS_WAITS_S = (1, 2, 4)
SENDERS = 8  # With more threads, the client would become the bottleneck.
WAIT_S = 300.0
IDLE_S = 10.0
SHORT_TASKS = 50
ECHO_TURNS = 8  # Each turn sends `SHORT_TASKS` tasks to each of the two agents.
VS_DBOS = "tasks_1000_vs_dbos"  # takes a median at each wait, and reports the worst of them
BULK_VS_DBOS = "tasks_1000_bulk_vs_dbos"  # the same, with `send_many` and `wait_many`
MEDIANS = ("python_echo_cpu",)  # this ratio varies most from run to run


class _Waiting(NamedTuple):
    """Resource usage of the agent's node while many tasks wait for a reply."""

    more_mb: float  # Compared with a tenth as many waiting tasks.
    more_processes: int  # Compared with no waiting tasks.
    idle_cores: float
    wake_cpu_s: float  # Per task, from the reply until completion.


class Rig:
    """The benchmark setup: a mock model, and two nodes with the agents from `bench/agents`."""

    def __init__(
        self,
        running: ExitStack,
        scale: float,
        only: Sequence[str] = (),
        command: Sequence[str] = COMMAND,
    ) -> None:
        self.scale = scale
        url = os.environ[model.URL_VARIABLE] = running.enter_context(model_server())
        folder = running.enter_context(temporary_directory())
        here = NodeProcess.create("here", folder / "here", "")
        routes = '[[router.routes]]\nname = "m"\nprovider = "openai"\nmodel = "m"\n'
        routes += f'base_url = "{url}"\n'
        is_small = bool(only) and set(only) <= {VS_DBOS, BULK_VS_DBOS, *MEDIANS}
        names = ("prompter", "plain") if is_small else (*PYTHON_AGENTS, *NATIVE_AGENTS)
        configured = routes + _agents(folder / "agents", names)
        there = NodeProcess.create("there", folder / "there", configured)
        here.command = there.command = command
        running.enter_context(Testnet([here, there]).running())
        there.client.call(trust.add, here.did, caps=["inference"])
        assert there.process is not None, "the node must be running"
        assert here.process is not None, "the node must be running"
        self._home = here.home
        self._pid = there.process.pid
        self.client = here.client
        self._sender_pid = here.process.pid
        # Wait for all agents, so that their startup does not overlap with a measurement.
        for name in {*names, "echo"} - {*NATIVE_AGENTS}:
            while there.client.call(agents.show, name)["state"] == "starting":
                time.sleep(0.1)
        self.sleeps: Callable[[], Sample] | None = None
        if not only or "sleeps_100" in only:
            self.sleeps = running.enter_context(sleeps.in_background(routes, int(100 * scale)))
        self.many = cache(self.time_tasks)
        self.of_others = cache(self.time_others)

    def beside_dbos(self, count: int, wait_s: float, *, is_bulk: bool = False) -> Sample:
        """Time `count` concurrent tasks that wait `wait_s`, with DBOS as the baseline.

        Both are measured again on every call.
        """
        text = f"wait {wait_s}"
        dbos_s = self.time_others("dbos", count, text)
        timed = self.time_bulk if is_bulk else self.time_tasks
        return Sample(timed("prompter", count, text), dbos_s)

    def timed(self, agent: str, text: str) -> float:
        """Return the duration of one task in seconds, after a warm-up task."""
        self.client.ask(f"there/{agent}", text)
        began_s = time.perf_counter()
        self.client.ask(f"there/{agent}", text)
        return time.perf_counter() - began_s

    def cpu_s(self, agent: str) -> float:
        """Return the mean CPU seconds that a short task uses on the agent's node."""
        self.client.ask(f"there/{agent}", "hello")
        return self._cpu_s_of(lambda: self.client.ask(f"there/{agent}", "hello"), SHORT_TASKS)

    def echoes(self) -> Sample:
        """Compare the CPU time of a Python echo task with a Zig one, across both nodes."""
        pids = (self._sender_pid, self._pid)
        took_s = {"plain": 0.0, "echo": 0.0}
        turns = max(1, round(ECHO_TURNS * self.scale))
        for name in [*took_s] * turns:
            ask = partial(self.client.ask, f"there/{name}", TEXT)
            ask()
            took_s[name] += self._cpu_s_of(ask, SHORT_TASKS, pids) / turns
        return Sample(1e3 * took_s["plain"], 1e3 * took_s["echo"])

    def questions_cpu_s(self, count: int, times: int) -> float:
        """Return the mean CPU seconds per task, over `times` runs of an interactive task.

        Each task calls the model and asks its sender a question, `count` times.
        """
        ask = partial(self.client.ask, "there/stepper", on_question=lambda _: "yes")
        ask("ask 1")
        return self._cpu_s_of(partial(ask, f"ask {count}"), times)

    def first_token(self) -> Sample:
        """Measure the time to the first chunk of a 4 s stream, relative to the whole stream."""
        self.client.ask("there/streamer", "tokens 1 0")
        began_s = time.perf_counter()
        times = [
            time.perf_counter() - began_s
            for _ in self.client.stream("there/streamer", "tokens 200 0.02")
        ]
        return Sample(times[0], times[-1])

    @cached_property
    def waiting(self) -> _Waiting:
        """The resource usage while 10,000 tasks wait for input, and the cost of resuming a task."""
        count = int(10_000 * self.scale)
        # Let other agents' idle workers exit first, or they would distort the counts.
        time.sleep(pool.IDLE_S + IDLE_S)
        self.client.ask("there/asker", "hello", on_question=lambda _: "yes")
        processes = len(process_tree(self._pid))
        asked = self._send_all("asker", "hello", count // 10, until="TASK_STATE_INPUT_REQUIRED")
        time.sleep(IDLE_S)
        before_mb = tree_sum(pss_mb, self._pid)
        self._send_all("asker", "hello", count - len(asked), until="TASK_STATE_INPUT_REQUIRED")
        time.sleep(IDLE_S)
        return _Waiting(
            tree_sum(pss_mb, self._pid) - before_mb,
            len(process_tree(self._pid)) - processes,
            self._cpu_s_of(lambda: time.sleep(IDLE_S), 1) / IDLE_S,
            self._cpu_s_of(
                lambda: self.client.reply(asked.pop(), "yes"), min(SHORT_TASKS, len(asked))
            ),
        )

    def peak_mb(self, agent: str, count: int) -> float:
        """Return the peak memory during `count` concurrent tasks. The sampling is CPU-intensive."""
        with _peak_mb(self._pid) as samples:
            self.time_tasks(agent, count)
        return max(samples)

    def time_tasks(self, agent: str, count: int, text: str = WAIT) -> float:
        """Return the seconds needed to complete `count * self.scale` concurrent tasks."""
        self.client.ask(f"there/{agent}", "wait 0")
        began_s = time.perf_counter()
        self._send_all(agent, text, int(count * self.scale), until="TASK_STATE_COMPLETED")
        return time.perf_counter() - began_s

    def time_bulk(self, agent: str, count: int, text: str) -> float:
        """Like `time_tasks`, but submit and collect the tasks in bulk."""
        self.client.ask(f"there/{agent}", "wait 0")
        began_s = time.perf_counter()
        messages = [
            tasks.BulkMessage(os.urandom(16).hex(), [{"text": text}])
            for _ in range(int(count * self.scale))
        ]
        sent = self.client.call(tasks.send_many, f"there/{agent}", messages)
        left = {task["id"] for task in sent["tasks"]}
        while left:
            found = self.client.call(
                tasks.wait_many, list(left), wait_s=WAIT_S, count=len(left), gather_s=0.5
            )
            for ended in found["ended"]:
                assert ended["task"]["text"] == text, ended["task"]["why"]
                left.remove(ended["task"]["id"])
        return time.perf_counter() - began_s

    def cpu_s_per_task(self, agent: str, count: int, text: str) -> float:
        """Return the mean CPU seconds of the tasks of `time_tasks`, across both nodes."""
        work = partial(self.time_tasks, agent, count, text)
        return self._cpu_s_of(work, 1, (self._sender_pid, self._pid)) / int(count * self.scale)

    def time_others(self, name: str, count: int, text: str = WAIT) -> float:
        """Return the seconds that the SDK `name` needs to complete `count` concurrent tasks."""
        command = [contest.environment(name), "-m", f"bench.peers.with_{name}"]
        with contest.started(command) as contestant:
            contestant.order(1, 1, "wait 0")
            count = int(count * self.scale)
            return contestant.order(count, count, text)["seconds"]

    def _send_all(self, agent: str, text: str, count: int, *, until: str) -> list[str]:
        """Send `count` tasks concurrently, wait until all are in state `until`, and return the
        IDs.
        """

        def share(tasks_here: Sequence[int]) -> list[str]:
            client = Client.at(self._home)
            ids = [client.call(tasks.send, f"there/{agent}", text)["id"] for _ in tasks_here]
            for task_id in ids:
                task = client.call(tasks.wait, task_id, wait_s=WAIT_S)
                assert task["state"] == until, f"{task['state']}: {task['why']}"
            return ids

        with ThreadPoolExecutor(SENDERS) as threads:
            shares = threads.map(share, (range(first, count, SENDERS) for first in range(SENDERS)))
            return [task_id for ids in shares for task_id in ids]

    def _cpu_s_of(self, work: Callable[[], object], times: int, pids: Sequence[int] = ()) -> float:
        """Return the mean CPU time per call of `work` in `pids` (by default, the agents' node)."""
        pids = pids or [self._pid]
        before_s = sum(map(tree_cpu_s, pids))
        for _ in range(times):
            work()
        # A child's CPU time is added to its parent's only once the child is reaped.
        time.sleep(0.2)
        return (sum(map(tree_cpu_s, pids)) - before_s) / times


def worst_wait(measure: Callable[[float], Sample], rounds: int) -> Sample:
    """Take `rounds` samples at each of `DBOS_WAITS_S`, and return their `worst_median`."""
    return worst_median(
        {wait_s: [measure(wait_s) for _ in range(rounds)] for wait_s in DBOS_WAITS_S}
    )


def worst_median(samples_by_wait: Mapping[int, Sequence[Sample]]) -> Sample:
    """Print the median sample at each wait, and return the median with the highest ratio."""
    medians = []
    for wait_s, samples in samples_by_wait.items():
        median = sorted(samples, key=lambda sample: sample.ratio)[len(samples) // 2]
        print(f"wait {wait_s} s: {median.value:.2f} s, ratio {median.ratio:.3f}", file=sys.stderr)
        medians.append(median)
    return max(medians, key=lambda sample: sample.ratio)


def promises(rig: Rig, rounds: int) -> tuple[Promise, ...]:
    """Return the realistic-workload benchmarks. `rounds` applies to the comparison with DBOS.

    Those that time only the DBOS workflow library are for comparison, and have no target.
    """

    def many(agent: str, count: int) -> Callable[[], Sample]:
        return lambda: Sample(yardstick=rig.of_others("a2a", count), value=rig.many(agent, count))

    def dbos(count: int) -> Callable[[], Sample]:
        return lambda: Sample(rig.of_others("dbos", count), rig.of_others("a2a", count))

    def beside_dbos(*, is_bulk: bool) -> Callable[[], Sample]:
        return lambda: worst_wait(partial(rig.beside_dbos, 1_000, is_bulk=is_bulk), rounds)

    def questions() -> Sample:
        return Sample(rig.questions_cpu_s(150, 1), rig.questions_cpu_s(15, 3))

    def slept() -> Sample:
        assert rig.sleeps is not None, "sleeps_100 must be among the selected benchmarks"
        return rig.sleeps()

    def gathered(agent: str) -> Callable[[], Sample]:
        return lambda: Sample(rig.timed(agent, "10"), rig.timed(agent, "1"))

    def imports() -> Sample:
        return Sample(1e3 * rig.cpu_s("importer"), 1e3 * rig.cpu_s("plain"))

    def waking() -> Sample:
        return Sample(1e3 * rig.waiting.wake_cpu_s, 1e3 * rig.cpu_s("plain"))

    return (
        Promise("tasks_200", "s", 2.5, 1.3, many("prompter", 200)),
        Promise("tasks_200_dbos", "s", NO_GOAL, NO_GOAL, dbos(200)),
        Promise("tasks_1000", "s", 3, 2.5, many("prompter", 1_000)),
        Promise("tasks_1000_dbos", "s", NO_GOAL, NO_GOAL, dbos(1_000)),
        Promise(VS_DBOS, "s", 0.8, 0.5, beside_dbos(is_bulk=False)),
        Promise(BULK_VS_DBOS, "s", 0.8, 0.5, beside_dbos(is_bulk=True)),
        Promise("tasks_1000_mb", "MB", 1_500, 500, lambda: Sample(rig.peak_mb("prompter", 1_000))),
        Promise("native_tasks_200", "s", 2.5, 1.3, many("native_prompter", 200)),
        Promise("gathered_10", "s", 1.5, 1.1, gathered("gatherer")),
        Promise("native_gathered_10", "s", 1.5, 1.1, gathered("native_gatherer")),
        Promise("cpu_with_imports", "ms", 1.5, 1.1, imports),
        Promise("python_echo_cpu", "ms", 2.5, 1.5, rig.echoes),
        Promise("questions_150", "s", 15, 10, questions),
        Promise("first_token", "s", 0.1, 0.03, rig.first_token),
        Promise("waiting_more_mb", "MB", 10, 2, lambda: Sample(rig.waiting.more_mb)),
        Promise("waiting_processes", "", 0, 0, lambda: Sample(rig.waiting.more_processes)),
        Promise("waiting_idle_cores", "", 0.01, 0.002, lambda: Sample(rig.waiting.idle_cores)),
        Promise("waking_cpu", "ms", 3, 1.5, waking),
        # This is last because it runs in the background for 500 s.
        Promise("sleeps_100", "s", 15, 10, slept),
    )


@contextmanager
def model_server() -> Iterator[str]:
    command = [sys.executable, "-m", model.__name__]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None, "the stream was opened as a pipe"
        yield server.stdout.readline().decode().strip()


def _agents(folder: Path, names: Sequence[str]) -> str:
    """Copy each agent into its own directory, and return their runtime.toml entries."""
    text = example_agent("echo")
    for name in names:
        (folder / name).mkdir(parents=True)
        source = folder / name / "agent.py"
        source.write_bytes((AGENTS / f"{name}.py").read_bytes())
        text += f'[[agents]]\nname = "{name}"\ncapabilities = {{ inference = true }}\n'
        if name in NATIVE_AGENTS:
            text += f'source = "{source.parent}"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
        else:
            text += f'source = "{source}"\n'
    if "importer" in names:
        _install_libraries(folder / "importer" / LIBRARIES)
    return text


def _install_libraries(libraries: Path) -> None:
    install = ("pip", "install", "-q", "--python", sys.executable, "--target", str(libraries))
    subprocess.run([sys.executable, "-m", "uv", *install, *REAL_LIBRARIES], check=True)
    for native_code in libraries.rglob("*.so"):  # Each extension has a pure-Python fallback.
        native_code.unlink()


@contextmanager
def _peak_mb(pid: int) -> Iterator[list[float]]:
    """Yield a list to which a process tree's memory in MB is appended every two seconds."""
    samples = [tree_sum(pss_mb, pid)]
    is_over = threading.Event()

    def sample() -> None:
        while not is_over.wait(2):
            samples.append(tree_sum(pss_mb, pid))

    with ThreadPoolExecutor(1) as pool:
        pool.submit(sample)
        try:
            yield samples
        finally:
            is_over.set()

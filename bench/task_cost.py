"""Compare the CPU time of a tier 1 task with the previous release, Celery, Dramatiq and Taskiq.

    client ──▶ node "sender" ══ links ══ nodes "one" and "two"
    client ──▶ Redis ◀── workers "one" and "two"

Each contestant's servers start once, and serve all workloads. A measurement warms them up, and
then runs one client process on a file of inputs. CPU time covers the contestant's servers and its
client, including the client's startup. Each release uses its own client.
"""

import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from bench import queues
from bench.arena import Arena, Servers
from bench.batches import WARM_UP_TASKS, check_results, map_command, running_pool
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory
from bench.peers import contest
from bench.peers.orders import TEXT
from bench.previous_release import RELEASE, command_at
from bench.web_server import web_server
from testnet.processes import COMMAND


@dataclass(frozen=True, slots=True)
class _Workload:
    agent: str
    tasks: int
    asks_at_once: int | None = None  # None stands for a batch, such as `task map`.


_MAP: Final = _Workload("plain", 1_000)
_PRINTING: Final = _Workload("printer", 500)
_FETCHING: Final = _Workload("fetcher", 200)
_CONCURRENT: Final = _Workload("plain", 480, asks_at_once=32)
_SEQUENTIAL: Final = _Workload("plain", 150, asks_at_once=1)

_Run = Callable[[_Workload], None]  # runs a workload, and checks its results


def _run_client(*command: str | Path) -> None:
    subprocess.run(command, cwd=contest.ROOT, stdout=sys.stderr, check=True)


@contextmanager
def _akshi(commit: str | None) -> Iterator[_Run]:
    """Run a pool of `commit`, or of the work tree."""
    akshi = command_at(commit, contest.ENVIRONMENTS) if commit else COMMAND
    with temporary_directory() as folder, web_server() as port:
        url = f"http://127.0.0.1:{port}"
        fetches = (
            f'capabilities = {{ http_fetch = true }}\nendpoints.allowed = ["private GET {url}"]\n'
        )
        agents = {"plain": "", "printer": "", "fetcher": fetches}
        files = (folder / f"{number}.txt" for number in count())  # `task map` resumes a known file

        with running_pool(folder, agents, akshi) as (sender, *_):

            def run(workload: _Workload) -> None:
                inputs = next(files)
                text = f"{url}/prices" if workload.agent == "fetcher" else TEXT
                inputs.write_text(f"{text}\n" * workload.tasks)
                if workload.asks_at_once is None:
                    _run_client(*map_command(sender, workload.agent, inputs))
                    check_results(inputs)
                else:
                    ask = (akshi[0], "-I", contest.ROOT / "bench/peers/with_ask.py")
                    target = f"@workers/{workload.agent}"
                    _run_client(*ask, sender.home.path, target, inputs, str(workload.asks_at_once))

            yield run


@contextmanager
def _queue(running: Callable[[Path], AbstractContextManager[Sequence[str]]]) -> Iterator[_Run]:
    with temporary_directory() as folder, running(folder) as client:

        def run(workload: _Workload) -> None:
            inputs = folder / "inputs.txt"
            inputs.write_text(f"{TEXT}\n" * workload.tasks)
            _run_client(*client, workload.agent, inputs)

        yield run


def promises(arena: Arena, scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return these benchmarks. Each reports the median of `rounds` pairs of measurements."""
    ours = partial(_akshi, None)
    release = partial(_akshi, RELEASE)
    celery = partial(_queue, queues.running_celery)
    dramatiq = partial(_queue, queues.running_dramatiq)
    taskiq = partial(_queue, queues.running_taskiq)

    def cpu_ms(servers: Servers[_Run], workload: _Workload) -> float:
        run = arena.started(servers)
        run(replace(workload, tasks=WARM_UP_TASKS))
        scaled = replace(workload, tasks=round(workload.tasks * scale))
        return 1e3 * arena.cpu_s(partial(run, scaled), servers) / scaled.tasks

    def versus(baseline: Servers[_Run], workload: _Workload) -> Callable[[], Sample]:
        return lambda: Sample(cpu_ms(ours, workload), cpu_ms(baseline, workload))

    single = (
        Promise("map_cpu_vs_release", "ms", 0.45, 0.2, versus(release, _MAP)),
        Promise("map_printing_cpu_vs_release", "ms", 0.5, 0.2, versus(release, _PRINTING)),
        Promise("map_fetching_cpu_vs_release", "ms", 0.85, 0.5, versus(release, _FETCHING)),
        Promise("ask_32_cpu_vs_release", "ms", 0.55, 0.3, versus(release, _CONCURRENT)),
        Promise("ask_1_cpu_vs_release", "ms", 0.85, 0.5, versus(release, _SEQUENTIAL)),
        Promise("map_cpu_vs_celery", "ms", 1.2, 0.5, versus(celery, _MAP)),
        Promise("map_cpu_vs_dramatiq", "ms", NO_GOAL, NO_GOAL, versus(dramatiq, _MAP)),
        Promise("map_cpu_vs_taskiq", "ms", NO_GOAL, NO_GOAL, versus(taskiq, _MAP)),
    )
    return tuple(promise.as_median(rounds) for promise in single)

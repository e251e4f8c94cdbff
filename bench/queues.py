"""Run two workers of Celery, Dramatiq or Taskiq on a Redis that fsyncs every write."""

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.peers import contest
from bench.peers.programs import conda_program
from testnet.processes import wait_for

WORKERS: Final = ("one", "two")
REDIS: Final = "redis-server=8.8.0"
_DURABLE: Final = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")


@contextmanager
def running_queue(folder: Path, contestant: str, worker: Sequence[str]) -> Iterator[list[str]]:
    """Start Redis and the workers, and yield the command that runs a module beside them.

    `worker` is a module and its arguments, in which `{name}` stands for the worker's name.
    """
    socket = folder / "redis.sock"
    module = ["env", f"BENCH_REDIS_SOCKET={socket}", contest.environment(contestant), "-m"]
    with ExitStack() as running:

        def start(name: str, *command: str | Path) -> None:
            log = running.enter_context((folder / f"{name}.log").open("w"))
            process = subprocess.Popen(command, cwd=contest.ROOT, stdout=log, stderr=log)
            running.callback(running.enter_context(process).terminate)

        redis = shutil.which("redis-server") or conda_program(REDIS)
        start("redis", redis, "--port", "0", "--unixsocket", socket, "--dir", folder, *_DURABLE)
        wait_for(socket.exists, "Redis")
        for name in WORKERS:
            start(name, *module, *(word.format(name=name) for word in worker))
        yield module


@contextmanager
def running_celery(
    folder: Path, contestant: str = "celery", options: Sequence[str] = ()
) -> Iterator[list[str]]:
    """Start Redis and two workers with `options`, and yield the command of their client."""
    client = f"bench.peers.with_{contestant}"
    celery = ("celery", "--app", client)
    worker = (*celery, "worker", *options, "--hostname", "{name}")
    with running_queue(folder, contestant, worker) as module:

        def are_ready() -> bool:
            ping = [*module, *celery, "inspect", "ping"]
            replies = subprocess.run(ping, cwd=contest.ROOT, capture_output=True, check=False)
            return replies.stdout.count(b"pong") == len(WORKERS)

        wait_for(are_ready, "Celery's workers")
        yield [*module, client]


@contextmanager
def running_dramatiq(folder: Path) -> Iterator[list[str]]:
    """Yield the command of a client of two workers, each with the default eight threads."""
    client = "bench.peers.with_dramatiq"
    with running_queue(folder, "dramatiq", ("dramatiq", client, "--processes=1")) as module:
        yield [*module, client]


@contextmanager
def running_taskiq(folder: Path) -> Iterator[list[str]]:
    """Yield the command of a client of two workers, which neither log nor validate each task."""
    client = "bench.peers.with_taskiq"
    options = ("--workers=1", "--ack-type=when_saved", "--no-parse", "--log-level=WARNING")
    worker = ("taskiq", "worker", f"{client}:broker", *options)
    with running_queue(folder, "taskiq", worker) as module:
        yield [*module, client]

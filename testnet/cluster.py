"""Send tasks through a cluster of three brokers, while one of them is killed and one is frozen."""

import itertools
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.node import operations as node_api
from testnet.fleet import RunningFleet, running_fleet
from testnet.processes import LINKED_S, POLL_S, agent

IN_FLIGHT: Final = 8
TASKS_A_PHASE: Final = 100  # before, between and after the two failures


@contextmanager
def running_cluster(directory: Path) -> Iterator[RunningFleet]:
    """Run a fleet on three servers: `sender`, and `worker` with an agent that writes a journal."""
    members = {"sender": ["ci"], "worker": ["gpu"]}
    config = {"worker": agent("scribe", capabilities=["journal"])}
    with running_fleet(directory, members, config=config, broker="cluster") as fleet:
        fleet.allow("a2a:scribe", tag="ci", caps=["journal"])
        yield fleet


def work_through_failures(fleet: RunningFleet, prefix: str) -> dict[str, float]:
    """Return the text of each task, which begins with `prefix`, and the time of its answer.

    Each failure hits the server that carries the link at that moment; neither server comes back.

    Raises:
        CommandFailed: the tasks did not go on.
    """
    sender = fleet.nodes["sender"]
    worker = fleet.nodes["worker"]
    answered: dict[str, float] = {}
    numbers = itertools.count()
    is_over = threading.Event()

    def work() -> None:
        client = sender.client
        while not is_over.is_set():
            text = f"{prefix}{next(numbers)}"
            client.ask(f"{worker.did}/scribe", text, wait_s=LINKED_S)
            answered[text] = time.monotonic()

    with ThreadPoolExecutor(IN_FLIGHT) as threads:
        working = [threads.submit(work) for _ in range(IN_FLIGHT)]
        try:
            for failure in (signal.SIGKILL, signal.SIGSTOP):
                _wait_more(answered, working)
                fleet.brokers[_carrier(fleet)].process.send_signal(failure)
            _wait_more(answered, working)
        finally:
            is_over.set()
    for one in working:
        one.result()
    return answered


def _wait_more(answered: dict[str, float], working: list[Future[None]]) -> None:
    wanted = len(answered) + TASKS_A_PHASE
    while len(answered) < wanted:  # each task has a time limit
        for one in filter(Future.done, working):
            one.result()
        time.sleep(POLL_S)


def _carrier(fleet: RunningFleet) -> int:
    """Return the number of the server at which the sender has its link to the worker."""
    until = time.monotonic() + LINKED_S
    while time.monotonic() < until:
        for peer in fleet.nodes["sender"].client.call(node_api.peers):
            if peer["did"] == fleet.nodes["worker"].did and peer["via"]:
                return fleet.urls.index(peer["via"])
        time.sleep(POLL_S)
    raise CommandFailed("the sender has no link through a broker")

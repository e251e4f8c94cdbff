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
TASKS_PER_PHASE: Final = 100  # before, between and after the two failures


@contextmanager
def running_cluster(directory: Path) -> Iterator[RunningFleet]:
    """Run a fleet with three brokers, a `sender` node, and a `worker` node that hosts `scribe`."""
    members = {"sender": ["ci"], "worker": ["gpu"]}
    config = {"worker": agent("scribe", capabilities=["journal"])}
    with running_fleet(directory, members, config=config, broker="cluster") as fleet:
        fleet.allow("a2a:scribe", tag="ci", caps=["journal"])
        yield fleet


def work_through_failures(fleet: RunningFleet, prefix: str) -> dict[str, float]:
    """Send tasks continuously while one broker is killed and then another is frozen.

    Each failure hits the broker that currently carries the link, and neither broker recovers.
    Returns a mapping from each task's text, which starts with `prefix`, to the monotonic time at
    which it completed.

    Raises:
        CommandFailed: The nodes did not reconnect through another broker.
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
    for future in working:
        future.result()
    return answered


def _wait_more(answered: dict[str, float], working: list[Future[None]]) -> None:
    wanted = len(answered) + TASKS_PER_PHASE
    # This cannot hang, because a task that times out raises its error below.
    while len(answered) < wanted:
        for future in filter(Future.done, working):
            future.result()
        time.sleep(POLL_S)


def _carrier(fleet: RunningFleet) -> int:
    """Return the index of the broker that carries the link from the sender to the worker."""
    until = time.monotonic() + LINKED_S
    while time.monotonic() < until:
        for peer in fleet.nodes["sender"].client.call(node_api.peers):
            if peer["did"] == fleet.nodes["worker"].did and peer["via"]:
                return fleet.urls.index(peer["via"])
        time.sleep(POLL_S)
    raise CommandFailed("the sender did not connect to the worker through a broker in time")

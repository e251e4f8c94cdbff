"""Measure the latency and throughput of signed tasks between two nodes.

    node A in this process ══ link ══ node B in another process ── worker: the `echo` agent

A task is timed from submission until its result is durable on A. A stores and signs the task. B
verifies and stores it, runs the agent in its jail, then signs, stores and syncs the result. A
verifies, stores and syncs that result. Both databases are on disk in WAL mode, as in production, so
a power loss neither loses a result nor repeats its task. Only A's HTTP API is excluded (1.0 ms per
request).
"""

import statistics
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio

from akshi_mesh.features.trust import operations as trust
from akshi_mesh.node_services import NodeServices
from akshi_mesh.process.machine_clock import now
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import WAIT_S, add_trust, echo, local_node, temporary_directory, wait_linked
from identity.keys import Did
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from testnet.processes import NodeProcess

WARM_UP_TASKS = 50  # the first task starts the worker
TASKS_ALONE = 500
TASKS = 2_000
IN_FLIGHT = 16


class Driver:
    """Sends tasks from an in-process node to a peer's echo agent, and waits for the results."""

    def __init__(self, services: NodeServices, peer: bytes) -> None:
        self._services = services
        self._order = NewTask(peer=peer, agent="echo", parts=text_parts("hello"))

    async def run_one(self) -> None:
        """Send one task, and wait until its result has been synced to disk."""
        services = self._services
        task_id = await services.router.commit(self._submit)
        while True:
            await services.router.wait_changed([task_id])
            task = services.tasks.sent.get(task_id)
            assert task is not None, "a submitted task must be in the database"
            if task.ended_ms is not None:
                assert task.answered, f"the task failed: {task.reason}"
                await services.flusher.wait()
                return

    def _submit(self) -> bytes:
        mesh = self._services.mesh
        task_id, effects = mesh.tasks.submit(self._order, now())
        mesh.after_commit(effects)
        return task_id


@asynccontextmanager
async def two_nodes(
    mesh: str = "", *, is_python: bool = False
) -> AsyncIterator[tuple[Driver, NodeServices, NodeProcess]]:
    """Run node A in this process and node B in another, connected and warmed up.

    If `mesh` is a `[mesh]` section with a broker, the nodes connect only through that broker.
    """
    with temporary_directory() as path:
        here = NodeProcess.create("a", path / "a", mesh)
        there = NodeProcess.create("b", path / "b", mesh + echo(is_python=is_python))
        there.launch(listen="off" if mesh else "127.0.0.1:0")
        try:
            there.wait_ready()
            async with local_node(here) as services:
                there.client.call(trust.add, str(services.did), allow=["a2a:echo"])
                await add_trust(services, there.did, None if mesh else there.address, allow=())
                await wait_linked(services, there.did)
                driver = Driver(services, Did.parse(there.did).public_key)
                with trio.fail_after(WAIT_S):
                    for _ in range(WARM_UP_TASKS):
                        await driver.run_one()
                yield driver, services, there
        finally:
            there.stop()


def _measure_latency(*, is_python: bool = False) -> Sample:
    async def median_ms() -> float:
        async with two_nodes(is_python=is_python) as (driver, _, _):
            took_s: list[float] = []
            for _ in range(TASKS_ALONE):
                began = time.perf_counter()
                await driver.run_one()
                took_s.append(time.perf_counter() - began)
            return statistics.median(took_s) * 1e3

    return Sample(trio.run(median_ms))


def _measure_rate() -> Sample:
    async def run_some(driver: Driver) -> None:
        for _ in range(TASKS // IN_FLIGHT):
            await driver.run_one()

    async def per_s() -> float:
        async with two_nodes() as (driver, _, _):
            began = time.perf_counter()
            async with trio.open_nursery() as nursery:
                for _ in range(IN_FLIGHT):
                    nursery.start_soon(run_some, driver)
            return TASKS / (time.perf_counter() - began)

    return Sample(trio.run(per_s))


LATENCY = Promise("task_p50_ms", "ms", must=NO_GOAL, stretch=NO_GOAL, measure=_measure_latency)
PYTHON_LATENCY = Promise(
    "python_task_p50_ms", "ms", NO_GOAL, NO_GOAL, partial(_measure_latency, is_python=True)
)
RATE = Promise(
    "tasks_per_s_16",
    "tasks/s",
    must=NO_GOAL,
    stretch=NO_GOAL,
    measure=_measure_rate,
    bigger_is_better=True,
)

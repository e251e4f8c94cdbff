"""Measure one SQL statement executed in an agent's jailed database process.

The baseline is the same statement in a thread of the node, so the ratio shows the cost of the jail.
"""

import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from bench.figure import Promise, Sample
from sandbox.agents.databases import Databases
from sandbox.rules.sql import SqlLimits, Statement
from sandbox.runtimes.wasm.zygote import Zygote
from sandbox.worker.guest_sql import GuestSql

STATEMENTS = 1_000
TURNS = 10  # Alternate between process and thread, so that background load affects both.
TASK = bytes(32)
STATEMENT = Statement("SELECT ?1, ?1 + 1", (7,))


def measure() -> Sample:
    with tempfile.TemporaryDirectory() as directory:
        return trio.run(_both, Path(directory))


async def _both(directory: Path) -> Sample:
    async with trio.open_nursery() as nursery:
        zygote = Zygote()
        await nursery.start(zygote.run)
        databases = Databases(directory / "agents", zygote)
        thread = GuestSql(str(directory / "thread.db"), limits=SqlLimits())

        async def in_process() -> None:
            await databases.query("bench", TASK, STATEMENT)

        async def in_thread() -> None:
            await trio.to_thread.run_sync(thread.query, STATEMENT, abandon_on_cancel=True)

        await in_process()
        process_us = list[float]()
        thread_us = list[float]()
        for _ in range(TURNS):
            process_us += await _times_us(in_process)
            thread_us += await _times_us(in_thread)
        databases.close()
        thread.close()
        nursery.cancel_scope.cancel()
    return Sample(statistics.median(process_us), yardstick=statistics.median(thread_us))


async def _times_us(run: Callable[[], Awaitable[None]]) -> list[float]:
    times = []
    for _ in range(STATEMENTS // TURNS):
        began = time.perf_counter()
        await run()
        times.append((time.perf_counter() - began) * 1e6)
    return times


PROMISE = Promise("sql_statement_us", "µs", must=1.5, stretch=1.0, measure=measure)

"""Count the SQL statements, commits and write-ahead log bytes per task between two nodes.

Both nodes run in this process with 16 concurrent tasks, and their counts are summed. The counts
depend on how many tasks share a commit, so they are higher on a busy machine.
`tests/bench/test_task_counts.py` checks exact values on virtual time.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import apsw
import trio

from akshi_mesh.node_services import NodeServices
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import add_trust, local_node, temporary_directory, wait_linked
from bench.tasks import IN_FLIGHT, WARM_UP_TASKS, Driver
from sync.storage.database import Database, Rows
from testnet.processes import NodeProcess, agent

TASKS = 800
QUIET_S = 0.1  # Time for the final receipts to be stored.
STATEMENTS = "statements"
COMMITS = "commits"
LOG_KIB = "KiB"


@contextmanager
def counted() -> Iterator[Counter[str]]:
    """Count the statements and commits of all databases of this process."""
    counts = Counter[str]()
    execute = Database.execute

    def counting(self: Database, sql: str, params: Sequence[Any] = ()) -> Rows:
        counts[COMMITS if sql == "COMMIT" else STATEMENTS] += 1
        return execute(self, sql, params)

    Database.execute = counting  # type: ignore[method-assign]
    try:
        yield counts
    finally:
        Database.execute = execute  # type: ignore[method-assign]


def _count_log(database: Database, counts: Counter[str]) -> None:
    """Install a hook that adds each commit's write-ahead log size to `counts`."""
    pages_before = 0
    page_kib = database.value("PRAGMA page_size") / 1024

    def committed(_connection: apsw.Connection, _name: str, pages: int) -> int:
        nonlocal pages_before
        # The page count restarts from zero after a checkpoint.
        counts[LOG_KIB] += (pages - pages_before if pages > pages_before else pages) * page_kib
        pages_before = pages
        return apsw.SQLITE_OK

    database._connection.set_wal_hook(committed)


@asynccontextmanager
async def linked_nodes() -> AsyncIterator[tuple[NodeServices, NodeServices]]:
    """Run two connected nodes in this process. The first may call the second's `echo` agent."""
    with temporary_directory() as path:
        here = NodeProcess.create("a", path / "a", "")
        there = NodeProcess.create("b", path / "b", agent("echo"))
        async with local_node(here) as a, local_node(there) as b:
            await add_trust(b, str(a.did), None, allow=("a2a:echo",))
            await add_trust(a, str(b.did), str(b.node.bound), allow=())
            await wait_linked(a, str(b.did))
            yield a, b


async def _count() -> Counter[str]:
    async def run_some(driver: Driver) -> None:
        for _ in range(TASKS // IN_FLIGHT):
            await driver.run_one()

    with counted() as counts:
        async with linked_nodes() as (a, b):
            driver = Driver(a, b.me)
            for _ in range(WARM_UP_TASKS):
                await driver.run_one()
            _count_log(a.database, counts)
            _count_log(b.database, counts)
            await trio.sleep(QUIET_S)
            counts.clear()
            async with trio.open_nursery() as nursery:
                for _ in range(IN_FLIGHT):
                    nursery.start_soon(run_some, driver)
            await trio.sleep(QUIET_S)
            return Counter(counts)


def _measure(unit: str) -> Callable[[], Sample]:
    return lambda: Sample(trio.run(_count)[unit] / TASKS)


PROMISES = (
    Promise("task_statements", STATEMENTS, must=25, stretch=17, measure=_measure(STATEMENTS)),
    Promise("task_commits", COMMITS, must=NO_GOAL, stretch=NO_GOAL, measure=_measure(COMMITS)),
    Promise("task_log_kib", LOG_KIB, must=NO_GOAL, stretch=NO_GOAL, measure=_measure(LOG_KIB)),
)

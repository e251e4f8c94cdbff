"""Measure a Python agent that puts a journal into its database, beside a JetStream consumer.

Both systems get the same texts, of the sizes that `testnet.workload` draws, and the whole backlog
is stored before timing begins. The baseline is a nats-py pull consumer, which commits each batch to
SQLite with fsync, as an agent does, and then acknowledges it with one message.

The comparison of two backlogs has entries of at most 1,000 bytes, to keep the larger one small.
"""

import asyncio
import sqlite3
import statistics
import time
from collections.abc import Iterator
from contextlib import closing
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

import nats
from nats.js.api import AckPolicy, ConsumerConfig

from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from bench.catch_up import ALLOW, JOURNAL, write_batches
from bench.figure import Promise, Sample, median_of
from bench.local_node import echo, peak_mib, temporary_directory
from bench.node_commands import pid_of, run_command
from testnet.broker import running_broker
from testnet.processes import NodeProcess, running_nodes
from testnet.workload import ENTRY_BYTES_MAX, Workload

ENTRIES: Final = 100_000
SMALL_ENTRY_BYTES_MAX: Final = 1_000
PULLED_MAX: Final = 1_000  # entries in one of the baseline's batches
APPENDS: Final = 41
IDLE_S: Final = 0.1
POLL_S: Final = 0.25  # each poll costs the node several milliseconds
TIMEOUT_S: Final = 1_800.0
LISTEN: Final = "127.0.0.1:0"
SHARED: Final = f'[[journals]]\nname = "{JOURNAL}"\nscope = "mesh"\nindex = false\n'
STORER: Final = f"""
[[agents]]
name = "storer"
source = '{Path(__file__).with_name("agents") / "storer.py"}'
limits = {{ database_mb = 4096 }}
"""


class _BacklogCosts(NamedTuple):
    entry_us: float
    peak_mib: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    count = round(ENTRIES * scale)
    small = partial(_consume_backlog, bytes_max=SMALL_ENTRY_BYTES_MAX)
    pairs = cache(lambda: [(small(10 * count), small(count)) for _ in range(rounds)])
    growth = partial(median_of, pairs)

    def beside_jetstream() -> Sample:
        return Sample(_consume_backlog(count).entry_us, _jetstream_us(count))

    repeated = [
        Promise("consumer_vs_jetstream", "µs", 3.0, 1.0, beside_jetstream),
        Promise("consumer_start_vs_echo", "ms", 5.0, 2.0, _measure_start),
    ]
    return [
        *(promise.as_median(rounds) for promise in repeated),
        Promise("consumer_time_growth", "µs", 1.3, 1.0, partial(growth, "entry_us")),
        Promise("consumer_memory_growth", "MiB", 1.3, 1.0, partial(growth, "peak_mib")),
    ]


def _batches(count: int, bytes_max: int = ENTRY_BYTES_MAX) -> Iterator[list[str]]:
    workload = Workload(seed=1)
    while count:
        batch = workload.batch(entry_bytes_max=bytes_max)[:count]
        count -= len(batch)
        yield batch


def _base(path: Path) -> NodeProcess:
    node = NodeProcess.create("base", path / "base", SHARED + echo(is_python=True) + STORER)
    run_command(node, "agents", "allow", "storer", "database", *ALLOW)
    return node


def _add_consumer(node: NodeProcess) -> None:
    node.client.call(schedule.add, "storer", on_journal=JOURNAL, entries=True)


def _wait_until_stored(node: NodeProcess, count: int) -> int:
    """Wait until the agent has stored `count` entries, and return when its last task started."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        time.sleep(POLL_S)
        for task in node.client.call(tasks.list_, limit=1):
            assert task["state"] != "TASK_STATE_FAILED", task
            stored, _, started_ms = (task["text"] or "").partition(" ")
            if stored == str(count):
                return int(started_ms)
    raise TimeoutError(f"the agent did not store {count} entries")


def _consume_backlog(count: int, bytes_max: int = ENTRY_BYTES_MAX) -> _BacklogCosts:
    with temporary_directory() as path:
        node = _base(path)
        write_batches(node, _batches(count, bytes_max))
        with running_nodes([node], listen=LISTEN):
            node.client.ask("self/echo", "ready")
            process = Path(f"/proc/{pid_of(node)}")
            (process / "clear_refs").write_text("5")  # forget the peak from loading the runtime
            began_s = time.perf_counter()
            _add_consumer(node)
            _wait_until_stored(node, count)
            took_s = time.perf_counter() - began_s
            return _BacklogCosts(1e6 * took_s / count, peak_mib(pid_of(node)))


def _jetstream_us(count: int) -> float:
    with temporary_directory() as path, running_broker(path / "broker") as broker:
        with closing(sqlite3.connect(path / "entries.db")) as database:
            database.executescript(
                "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;"
                "CREATE TABLE entries (at_ms, tag, text)"
            )
            return 1e6 * asyncio.run(_pull_s(broker.url, database, count)) / count


async def _pull_s(url: str, database: sqlite3.Connection, count: int) -> float:
    """Fill a stream, and return the seconds that it takes to copy it into `database`."""
    async with await nats.connect(url) as connection:
        stream = connection.jetstream(timeout=TIMEOUT_S)
        await stream.add_stream(name=JOURNAL, subjects=["n"])
        for *texts, last in _batches(count):
            for text in texts:
                await connection.publish("n", text.encode())
            await stream.publish("n", last.encode())  # waits until the batch is stored

        began_s = time.perf_counter()
        config = ConsumerConfig(ack_policy=AckPolicy.ALL, max_ack_pending=2 * PULLED_MAX)
        consumer = await stream.pull_subscribe("n", durable="storer", config=config)
        while count:
            messages = await consumer.fetch(min(count, PULLED_MAX), timeout=TIMEOUT_S)
            rows = [
                (item.metadata.timestamp.timestamp(), item.subject, item.data.decode())
                for item in messages
            ]
            with database:
                database.executemany("INSERT INTO entries VALUES (?, ?, ?)", rows)
            await messages[-1].ack()
            count -= len(messages)
        return time.perf_counter() - began_s


def _measure_start() -> Sample:
    """Return the median ms from a peer's append to the agent's first line, and of an echo task."""
    workload = Workload(seed=1)
    starts_ms = []
    echoes_ms = []
    with temporary_directory() as path:
        base = _base(path)
        station = NodeProcess.create("station", path / "station", SHARED)
        with running_nodes([base, station], listen=LISTEN):
            client = station.client
            base.client.call(trust.add, station.did, allow=(*ALLOW, "a2a:echo"))
            client.call(trust.add, base.did, name="base", address=base.address, allow=ALLOW)
            _add_consumer(base)
            for count in range(1, APPENDS + 1):
                text = workload.text(ENTRY_BYTES_MAX)
                began_s = time.time()
                client.ask("base/echo", text)
                echoes_ms.append(1_000 * (time.time() - began_s))
                time.sleep(IDLE_S)
                began_s = time.time()
                client.call(journal.append, JOURNAL, text)
                starts_ms.append(_wait_until_stored(base, count) - 1_000 * began_s)
                time.sleep(IDLE_S)
    return Sample(statistics.median(starts_ms), statistics.median(echoes_ms))

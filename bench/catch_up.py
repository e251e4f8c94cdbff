"""Measure how fast an empty node fetches, verifies and stores a peer's entire journal.

The empty node runs in this process and the peer in another. Timing runs from link establishment
until the last entry is readable. It includes the exchange of names and digests, all requests and
commits, and the verification of every signature, entry and root.

The sizes of the entries and the lengths of their batches come from `testnet.workload`.

The CPU time of the receiver's event loop is compared with the minimum work per entry: one SHA-256
hash and one SQLite insert. Search indexing happens later in a thread and is not counted.
"""

import hashlib
import secrets
import time
from collections.abc import Iterable, Sequence
from itertools import chain
from pathlib import Path

import apsw
import trio

from akshi_mesh.features.trust import operations as trust
from akshi_mesh.node_services import NodeServices
from akshi_mesh.tables import TABLES
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import add_trust, local_node, temporary_directory, wait_linked
from identity.envelope import NETWORK, Author
from identity.files import load_node_key
from sync.clock import Moment
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore as JournalTables
from sync.journal.view import JournalView
from sync.storage.database import Database
from testnet.processes import NodeProcess, mesh_journal
from testnet.workload import Workload

ENTRIES = 20_000
TEXT = "x" * 100
ENTRY_BYTES = 100  # Size of an entry without its text.
CATCH_UP_S = 120.0  # Timeout.
ENTRIES_PER_COMMIT = 256  # The most entries in one sync message.
JOURNAL = "notes"
ALLOW = (f"journal:{JOURNAL}",)


class OpenPolicy:
    """A journal policy that shares and accepts everything."""

    def mesh_journals(self) -> list[str]:
        return [JOURNAL]

    def may_sync(self, peer: bytes, journal: str) -> bool:  # noqa: ARG002 - fixed signature
        return True

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:  # noqa: ARG002 - fixed signature
        return False

    def is_barred(self, journal: str, node: bytes) -> bool:  # noqa: ARG002 - fixed signature
        return False

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:  # noqa: ARG002 - fixed signature
        return True

    def author_admitted(self, journal: str, node: bytes) -> bool:  # noqa: ARG002 - fixed signature
        return True

    def sponsor_of(self, peer: bytes) -> bytes:
        return peer


def varied_batches(count: int) -> list[list[str]]:
    """Return `count` texts of varied sizes, in batches of varied lengths."""
    workload = Workload(seed=1)
    batches = []
    while count:
        batches.append(workload.batch()[:count])
        count -= len(batches[-1])
    return batches


def _measure_rate() -> Sample:
    with temporary_directory() as path:
        return Sample(ENTRIES / _catch_up(path)[0])


def _measure_cpu() -> Sample:
    with temporary_directory() as path:
        before = _store_plainly(path)
        cpu_s = _catch_up(path)[1]
        return Sample(1e6 * cpu_s / ENTRIES, 1e6 * (before + _store_plainly(path)) / 2 / ENTRIES)


def _store_plainly(path: Path) -> float:
    """Return the baseline: the CPU seconds to hash `ENTRIES` entries and insert them into
    SQLite.
    """
    texts = chain.from_iterable(varied_batches(ENTRIES))
    entries = [secrets.token_bytes(len(text) + ENTRY_BYTES) for text in texts]
    connection = apsw.Connection(str(path / f"{secrets.token_hex(4)}.db"))
    connection.execute("PRAGMA journal_mode = WAL").fetchall()
    connection.execute("PRAGMA synchronous = OFF")
    connection.execute("CREATE TABLE entries (seq INTEGER PRIMARY KEY, hash BLOB, data BLOB)")
    began = time.process_time()
    for first in range(0, ENTRIES, ENTRIES_PER_COMMIT):
        with connection:
            connection.executemany(
                "INSERT INTO entries (hash, data) VALUES (?, ?)",
                [
                    (hashlib.sha256(data).digest(), data)
                    for data in entries[first:][:ENTRIES_PER_COMMIT]
                ],
            )
    took_s = time.process_time() - began
    connection.close()
    return took_s


def _catch_up(path: Path) -> tuple[float, float]:
    """Return the wall-clock and CPU seconds that an empty node needs to fetch a peer's journal."""
    here = NodeProcess.create("a", path / "a", mesh_journal(JOURNAL))
    there = NodeProcess.create("b", path / "b", mesh_journal(JOURNAL))
    write_batches(there, varied_batches(ENTRIES))
    there.launch()
    try:
        there.wait_ready()
        return trio.run(_seconds, here, there)
    finally:
        there.stop()


def write_entries(node: NodeProcess, count: int, text: str = TEXT) -> None:
    """Write a journal of `count` entries into the home of a node that is not running."""
    write_batches(node, [[text] * count])


def write_batches(node: NodeProcess, batches: Iterable[Sequence[str]]) -> None:
    """Write a journal into the home of a node that is not running, and sign after each batch."""
    key = load_node_key(node.home.path)
    author = Author(key, network=NETWORK, nonce=lambda: secrets.token_bytes(16))
    now = Moment(0.0, time.time_ns() // 1_000_000)
    database = Database.open(str(node.home.database_path), schemas=TABLES)
    with database.transaction():
        engine = JournalEngine(
            JournalTables(database, network=NETWORK),
            me=key.public_key,
            network=NETWORK,
            run=secrets.token_bytes(16),
            policy=OpenPolicy(),
            authors={key.public_key: author}.get,
            random=secrets.SystemRandom(),
            now=now,
        )
        for texts in batches:
            engine.append_batch(
                JOURNAL, key.public_key, tag="n", texts=texts, originator=str(key.did), now=now
            )
            engine.flush(now)
    database.close()


async def _seconds(here: NodeProcess, there: NodeProcess) -> tuple[float, float]:
    async with local_node(here) as services:
        there.client.call(trust.add, str(services.did), allow=ALLOW)
        await add_trust(services, there.did, there.address, allow=ALLOW)
        await wait_linked(services, there.did)
        began = time.perf_counter()
        cpu_s = time.thread_time()
        with trio.fail_after(CATCH_UP_S):
            while _entries_here(services) < ENTRIES:
                await services.router.wait_changed([JOURNAL])
        return time.perf_counter() - began, time.thread_time() - cpu_s


def _entries_here(services: NodeServices) -> int:
    return sum(log.visible for log in JournalView(services.database).logs(JOURNAL))


RATE = Promise(
    "catch_up_entries_per_s",
    "entries/s",
    must=NO_GOAL,
    stretch=NO_GOAL,
    measure=_measure_rate,
    bigger_is_better=True,
)
CPU = Promise(
    "catch_up_vs_hash_and_insert", "µs", must=NO_GOAL, stretch=NO_GOAL, measure=_measure_cpu
)

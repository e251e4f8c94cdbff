"""Measure what syncing costs once a journal has been written in thousands of runs.

Each run adds a log, here with one entry. Two journal engines with in-memory databases exchange
messages directly, in virtual time. Bytes are those of all journal messages in both directions,
without the link's handshake and framing. CPU time covers both engines.
"""

import random
import time
from collections import deque
from collections.abc import Iterable
from functools import cache
from typing import Final, NamedTuple

from bench.catch_up import JOURNAL, TEXT, OpenPolicy
from bench.figure import Promise, Sample
from identity.envelope import NETWORK, Author
from identity.keys import SigningKey
from sync.clock import Moment
from sync.journal.engine import JournalEngine
from sync.journal.messages import Effect, Received, SendSync
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.journal.writer import JournalWriter
from sync.messages import LinkUp
from sync.storage.database import MEMORY, Database
from testnet.workload import Workload

FEW_LOGS: Final = 4_000
MANY_LOGS: Final = 40_000
START_MS: Final = 1_700_000_000_000
HOUR_MS: Final = 3_600_000
MESSAGE_S: Final = 0.0005  # virtual time per message, which renews the engines' rate limits


class _Costs(NamedTuple):
    first_sync_us: float  # per log
    restart_bytes: int


class Replica:
    """The key and the journal tables of a node."""

    def __init__(self, key: SigningKey, database: Database) -> None:
        self.id = key.public_key
        self.database = database
        self._random = random.Random(self.id)
        self._author = Author(key, network=NETWORK, nonce=lambda: self._random.randbytes(16))

    def write_in_new_run(self, hour: int, *, journal: str = JOURNAL) -> None:
        now = Moment(0.0, START_MS + hour * HOUR_MS)
        with self.database.transaction():
            writer = JournalWriter(
                JournalStore(self.database, network=NETWORK),
                run=self._random.randbytes(16),
                authors=lambda _key: self._author,
                random=self._random,
                now=now,
                quota_mb=1,
            )
            writer.append(journal, self.id, tag="n", text=TEXT, originator="station", now=now)
            list(writer.seal(now))

    def start(self, now: Moment) -> JournalEngine:
        return JournalEngine(
            JournalStore(self.database, network=NETWORK),
            me=self.id,
            network=NETWORK,
            run=self._random.randbytes(16),
            policy=OpenPolicy(),
            authors=lambda _key: None,
            random=self._random,
            now=now,
        )


def _sync(station: Replica, base: Replica, entries: int) -> tuple[float, int]:
    """Start and link both replicas. Return the CPU seconds and bytes until they fall silent."""
    now = Moment(0.0, START_MS + entries * HOUR_MS)
    engines = {replica.id: replica.start(now) for replica in (station, base)}
    queue: deque[tuple[bytes, SendSync]] = deque()

    def send(sender: bytes, effects: Iterable[Effect]) -> None:
        queue.extend((sender, effect) for effect in effects if isinstance(effect, SendSync))

    began_s = time.process_time()
    for node, peer in ((station.id, base.id), (base.id, station.id)):
        send(node, engines[node].handle(LinkUp(peer), now))
    sent_bytes = 0
    while queue:
        sender, message = queue.popleft()
        sent_bytes += len(message.body)
        now = Moment(now.mono_s + MESSAGE_S, now.wall_ms)
        engine = engines[message.peer]
        with (base if message.peer == base.id else station).database.transaction():
            send(message.peer, engine.handle(Received(sender, message.body), now))
            if engine.deadline <= now.mono_s:
                send(message.peer, engine.wake(now))
    cpu_s = time.process_time() - began_s
    assert JournalView(base.database).counts(JOURNAL)["entries"] == entries, "the sync stalled"
    return cpu_s, sent_bytes


@cache
def _costs(logs: int) -> _Costs:
    station, base = (
        Replica(key, Database.open(MEMORY, schemas=JOURNALS_SCHEMA)) for key in Workload(1).keys(2)
    )
    for hour in range(logs):
        station.write_in_new_run(hour)
    cpu_s, _ = _sync(station, base, logs)
    station.write_in_new_run(logs)
    _, restart_bytes = _sync(station, base, logs + 1)
    for replica in (station, base):
        replica.database.close()
    return _Costs(1e6 * cpu_s / logs, restart_bytes)


def _restart_promise(logs: int) -> Promise:
    return Promise(
        f"restart_bytes_{logs}_logs",
        "bytes",
        must=10_000,
        stretch=3_000,
        measure=lambda: Sample(_costs(logs).restart_bytes),
    )


PROMISES: Final = (
    _restart_promise(FEW_LOGS),
    _restart_promise(MANY_LOGS),
    Promise(
        "first_sync_40000_vs_4000_logs",
        "µs",
        must=1.5,
        stretch=1.1,
        measure=lambda: Sample(_costs(MANY_LOGS).first_sync_us, _costs(FEW_LOGS).first_sync_us),
    ),
)

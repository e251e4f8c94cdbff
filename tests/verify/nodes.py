"""A node's sync engine over an in-memory database, with its effects collected in lists."""

import hashlib
import random
from functools import cache

from identity.envelope import Author, Kind, seal
from identity.keys import SigningKey
from sync.clock import Boot
from sync.engine import SyncEngine
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from sync.tasks.engine import DEFAULT_LIMITS, TaskEngine
from sync.tasks.messages import TaskBody, text_parts, user_message
from sync.tasks.schema import SCHEMA
from sync.tasks.store import TaskStore
from tests.databases import empty_database
from tests.sync.engine_node import Heard

NETWORK = "ours"
START_MS = 1_800_000_000_000
MINUTE_MS = 60_000
PURGE_S = 601.0  # the engine deletes old rows every ten minutes of monotonic time


@cache
def key_of(name: str) -> SigningKey:
    return SigningKey.from_seed(hashlib.sha256(name.encode()).digest())


def sealed_by(name: str, kind: Kind, body: bytes, **fields) -> tuple[bytes, bytes]:
    """Return the id and the bytes of an envelope for the node "me"."""
    usual = {"network": NETWORK, "issued_ms": START_MS, "audience": key_of("me").public_key}
    nonce = hashlib.sha256(body).digest()[:16]
    return seal(key_of(name), kind=kind, body=body, nonce=nonce, **usual | fields)


def task_body(message_id: str) -> bytes:
    message = user_message(text_parts("hello"), message_id)
    return TaskBody("echo", message_id, (), message).encode()


@cache
def _disk(_name: str, schemas: tuple[str, ...]) -> tuple[Database, bytes]:
    database = empty_database(schemas)
    return database, database.image()


def empty_disk(name: str, *more: str) -> Database:
    """Return the one database of `name`, emptied; that is much quicker than a new one."""
    database, image = _disk(name, (*SCHEMA, *JOURNALS_SCHEMA, *more))
    database.after_rollback.clear()
    database.restore(image)
    return database


class Node(Heard):
    """The engine and its output. `boot` starts the machine again, with the same database."""

    def __init__(self, name, policy, clock, *, limits=DEFAULT_LIMITS, tables=()):
        super().__init__()
        self._limits = limits
        self.me, self.database = key_of(name).public_key, empty_disk(name, *tables)
        self._policy, self._clock, self._dice = policy, clock, random.Random(name)
        self._author = Author(key_of(name), network=NETWORK, nonce=lambda: self._dice.randbytes(16))
        self.boot()

    def start(self, attempt):
        super().start(attempt)
        self.running.append(attempt.task_id)

    def cancel(self, task_id):
        self.stopped.add(task_id)

    def boot(self):
        self.running, self.stopped = [], set()
        self.epoch = self._dice.randbytes(16)
        self.store = TaskStore(self.database)
        common = {"policy": self._policy, "random": self._dice}
        names = {"me": self.me, "network": NETWORK}
        journals = JournalEngine(
            JournalStore(self.database, network=NETWORK),
            run=self.epoch,
            authors={self.me: self._author}.get,
            now=self._clock(),
            **names,
            **common,
        )
        boot = Boot(self.epoch.hex(), self._clock)
        tasks = TaskEngine(
            store=self.store, author=self._author, limits=self._limits, boot=boot, **common
        )
        self.engine = SyncEngine(
            epoch=self.epoch,
            database=self.database,
            tasks=tasks,
            journals=journals,
            output=self,
            clock=self._clock,
            **names,
        )

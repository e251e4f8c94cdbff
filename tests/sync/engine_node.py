"""A sync engine over an in-memory database, with recorded effects."""

import random

from identity.envelope import Author, Envelope
from identity.keys import SigningKey
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StoreFull
from sync.journal.engine import JournalEngine
from sync.journal.messages import ForkFound
from sync.journal.store import JournalStore as JournalTables
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from sync.tasks.engine import TaskEngine
from sync.tasks.events import StartAttempt
from sync.tasks.messages import text_parts
from sync.tasks.schema import SCHEMA
from sync.tasks.sender import NewTask
from sync.tasks.store import TaskStore
from tests.databases import empty_database

NETWORK = "test"
NOW = Moment(mono_s=100.0, wall_ms=1_800_000_000_000)
ALICE, BOB = (SigningKey.from_seed(letter * 32) for letter in (b"a", b"b"))


class Everything:
    """A policy that allows everything."""

    def may_task(self, peer: bytes, agent: str) -> str | None:
        return None

    def may_renew(self, peer: bytes) -> bool:
        return False

    def slots(self, agent: str) -> int:
        return 1

    def sponsor_of(self, peer: bytes) -> bytes:
        return peer

    def mesh_journals(self) -> tuple[str, ...]:
        return ("notes",)

    def may_sync(self, peer: bytes, journal: str) -> bool:
        return True

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:
        return False

    def author_admitted(self, journal: str, node: bytes) -> bool:
        return True


class Heard:
    """Records the engine's effects without performing them."""

    def __init__(self) -> None:
        self.sent: list[tuple[bytes, int, bytes]] = []
        self.misdeeds: list[tuple[bytes, bool]] = []
        self.refusals: list[str] = []
        self.revocations: list[bytes] = []
        self.for_people_heard: list[tuple[bytes, bytes]] = []
        self.started: list[bytes] = []
        self.takes = True

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        if self.takes:
            self.sent.append((peer, message_type, body))
        return self.takes

    def start(self, attempt: StartAttempt) -> None:
        self.started.append(attempt.task_id)

    def cancel(self, task_id: bytes) -> None: ...

    def changed(self, task_id: bytes) -> None: ...

    def grew(self, journal: str) -> None: ...

    def misbehaved(self, peer: bytes, why: str, *, forged: bool) -> None:
        self.misdeeds.append((peer, forged))

    def refused(self, peer: bytes, why: str) -> None:
        self.refusals.append(why)

    def fork_found(self, fork: ForkFound) -> None: ...

    def revoked(self, author: bytes, revocation: bytes) -> None:
        self.revocations.append(author)

    def deliver_to_operator(self, peer: bytes, opened: Envelope) -> None:
        self.for_people_heard.append((peer, opened.body))

    def flush_soon(self) -> None: ...


class Node:
    def __init__(self, key: SigningKey, path: str = "") -> None:
        dice = random.Random(key.seed)
        schemas = [*SCHEMA, *JOURNALS_SCHEMA]
        self.database = Database.open(path, schemas=schemas) if path else empty_database(schemas)
        author = Author(key, network=NETWORK, nonce=lambda: dice.randbytes(16))
        policy = Everything()
        self.heard = Heard()
        self.mesh = SyncEngine(
            me=key.public_key,
            network=NETWORK,
            epoch=dice.randbytes(16),
            database=self.database,
            tasks=TaskEngine(
                store=TaskStore(self.database), author=author, policy=policy, random=dice
            ),
            journals=JournalEngine(
                JournalTables(self.database, network=NETWORK),
                me=key.public_key,
                network=NETWORK,
                run=dice.randbytes(16),
                policy=policy,
                authors={key.public_key: author}.get,
                random=dice,
                now=NOW,
            ),
            output=self.heard,
            clock=lambda: NOW,
        )

    def submit(self, peer: SigningKey) -> bytes:
        with self.mesh.transaction():
            return self.submit_now(peer)

    def submit_now(self, peer: SigningKey) -> bytes:
        """Submit a task in the open transaction."""
        order = NewTask(peer=peer.public_key, agent="echo", parts=text_parts("hello"))
        task_id, effects = self.mesh.tasks.submit(order, NOW)
        self.mesh.after_commit(effects)
        return task_id

    def submit_on_a_full_disk(self, peer: SigningKey) -> None:
        with self.mesh.transaction():
            self.submit(peer)
            raise StoreFull("node.db", "disk full")

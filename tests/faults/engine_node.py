"""A sync engine on a real database, for tests that inject write failures."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from akshi_mesh.tables import TABLES
from identity.envelope import Author
from identity.keys import SigningKey
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StoreFull
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore as JournalTables
from sync.journal.view import JournalView
from sync.storage.database import Database, Rows
from sync.tasks.engine import TaskEngine
from sync.tasks.events import AgentReady
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from sync.tasks.store import TaskStore
from tests.databases import empty_database
from tests.sync.engine_node import Everything, Heard

NETWORK = "test"
NOW = Moment(mono_s=100.0, wall_ms=1_800_000_000_000)
ALICE, BOB = (SigningKey.from_seed(letter * 32) for letter in (b"a", b"b"))
_WRITES = ("INSERT", "UPDATE", "DELETE", "COMMIT", "RELEASE")


class FailingDatabase(Database):
    """Fails one write. With `undoes`, it also rolls back the transaction, as SQLite may."""

    writes_left: float = float("inf")
    undoes = False
    is_full = False  # if true, every write fails

    def execute(self, sql: str, params: Any = ()) -> Rows:
        if sql.lstrip().startswith(_WRITES):
            self.writes_left -= 1
            if self.writes_left == 0 or self.is_full:
                self.failures += 1
                if self.undoes and self._connection.in_transaction:
                    self._connection.execute("ROLLBACK")
                self._failure = StoreFull(self.path, "database or disk is full")
                raise self._failure
        return super().execute(sql, params)


class Node:
    """A node without links or agents, on a disk that fails on demand."""

    def __init__(self, path: Path, key: SigningKey) -> None:
        self.path, self.key, self.heard = path, key, Heard()
        self.database = FailingDatabase.open(str(path), schemas=TABLES)
        dice = random.Random(path.name)
        author = Author(key, network=NETWORK, nonce=lambda: dice.randbytes(16))
        policy = Everything()
        tasks = TaskEngine(
            store=TaskStore(self.database), author=author, policy=policy, random=dice
        )
        with self.database.transaction():
            journals = JournalEngine(
                JournalTables(self.database, network=NETWORK),
                me=key.public_key,
                network=NETWORK,
                run=dice.randbytes(16),
                policy=policy,
                authors={key.public_key: author}.get,
                random=dice,
                now=NOW,
            )
        self.mesh = SyncEngine(
            me=key.public_key,
            network=NETWORK,
            epoch=dice.randbytes(16),
            database=self.database,
            tasks=tasks,
            journals=journals,
            output=self.heard,
            clock=lambda: NOW,
        )
        self.mesh.handle_task_event(AgentReady("echo"))

    def fails(self, act: Callable[[Self], None], write: int, *, undoes: bool) -> bool:
        """Run `act` with write number `write` failing. Return whether it reached that write."""
        self.database.writes_left, self.database.undoes = write, undoes
        try:
            act(self)
        except StoreFull:
            return True
        finally:
            self.database.writes_left = float("inf")
        return False

    def commit_unrelated_change(self) -> None:
        """Commit outside the sync engine, as a handshake timestamp or an audit record does."""
        with self.database.transaction():
            self.database.touch()

    def texts(self) -> list[str]:
        seen = JournalView(self.database).read("notes", after="", limit=1_000, now_ms=NOW.wall_ms)
        return [stored.entry.text for stored in seen]

    def append(self) -> None:
        mesh = self.mesh
        with mesh.transaction():
            mesh.journals.append("notes", mesh.me, tag="", text="entry", originator="me", now=NOW)
            mesh.after_commit(mesh.journals.flush(NOW))


def offer() -> bytes:
    """The envelope of a task that Alice sends to Bob."""
    database = empty_database(TABLES)
    dice = random.Random(1)
    author = Author(ALICE, network=NETWORK, nonce=lambda: dice.randbytes(16))
    tasks = TaskEngine(store=TaskStore(database), author=author, policy=Everything(), random=dice)
    with database.transaction():
        tasks.load(NOW)
        order = NewTask(peer=BOB.public_key, agent="echo", parts=text_parts("hello"))
        tasks.submit(order, NOW)
        (row,) = database.rows("SELECT data FROM tasks_outbox")
    database.close()
    data: bytes = row[0]
    return data

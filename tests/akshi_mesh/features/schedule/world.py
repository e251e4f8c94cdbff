"""A node with schedules, real engines and a controlled clock. Its agents never respond."""

import random
import re
from datetime import datetime
from typing import Any
from unittest.mock import AsyncMock
from zoneinfo import ZoneInfo

from akshi_mesh.features.consumers.outcomes import BatchOutcomes
from akshi_mesh.features.consumers.reports import ConsumerReports
from akshi_mesh.features.consumers.runner import ConsumerRunner
from akshi_mesh.features.consumers.set_aside import SetAsideEntries
from akshi_mesh.features.schedule.clock import ScheduleClock
from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.configured import ConfiguredSchedules
from akshi_mesh.features.schedule.listing import ScheduleListing
from akshi_mesh.features.schedule.options import AddOptions
from akshi_mesh.features.schedule.runs import RunTracker
from akshi_mesh.features.schedule.service import TABLES, ScheduleService
from akshi_mesh.features.schedule.stored import StoredSchedules
from akshi_mesh.features.schedule.times import Interval
from akshi_mesh.router import MessageRouter
from identity.envelope import Author
from identity.keys import SigningKey
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StoreFull
from sync.journal.engine import JournalEngine
from sync.journal.store import JournalStore as JournalTables
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database, Rows
from sync.tasks.engine import TaskEngine
from sync.tasks.schema import SCHEMA
from sync.tasks.sender import NewTask
from sync.tasks.store import TaskStore
from tests.akshi_mesh.features.task.posts.world import post_store
from tests.databases import empty_database
from tests.sync.engine_node import Everything, Heard

NETWORK = "test"
START_MS = 1_800_000_000_000  # 2027-01-15 08:00 UTC
NODE, DIGEST = (SigningKey.from_seed(letter * 32) for letter in (b"n", b"d"))
_WRITES = ("INSERT", "UPDATE", "DELETE", "COMMIT", "RELEASE")
BERLIN = ZoneInfo("Europe/Berlin")
NOW_MS = round(datetime(2027, 1, 15, 10, 0, tzinfo=BERLIN).timestamp() * 1_000)  # a Friday


class Killed(Exception):
    """The process ended here, and uncommitted data is lost."""


class MortalDatabase(Database):
    """Kills the node at an upcoming write, or fails all writes if the disk is full."""

    writes_left: float = float("inf")
    is_full = False

    def execute(self, sql: str, params: Any = ()) -> Rows:
        if sql.lstrip().startswith(_WRITES):
            if self.is_full:
                raise StoreFull(self.path, "disk full")
            self.writes_left -= 1
            if self.writes_left == 0:
                raise Killed
        return super().execute(sql, params)


class Node:
    """The node. `restart` simulates a new process on the same database."""

    def __init__(self, **schedules: ScheduleConfig) -> None:
        self.schedules = schedules
        self.mono_s = 100.0
        self.wall_ms = START_MS
        self.dice = random.Random(1)
        self.database = empty_database([*SCHEMA, *JOURNALS_SCHEMA, *TABLES], MortalDatabase)
        self.texts: dict[bytes, str] = {}
        self.held: dict[bytes, str] = {}
        self.orders: dict[bytes, NewTask] = {}
        self.announced: list[str] = []
        self.devices: set[bytes] = set()
        self.removed_agents: set[str] = set()
        self.restart()

    def now(self) -> Moment:
        return Moment(self.mono_s, self.wall_ms)

    def passes(self, seconds: float) -> None:
        self.mono_s += seconds
        self.wall_ms += round(seconds * 1_000)

    def restart(self) -> None:
        author, mine = (
            Author(key, network=NETWORK, nonce=lambda: self.dice.randbytes(16))
            for key in (NODE, DIGEST)
        )
        tables = TaskStore(self.database)
        tasks = TaskEngine(store=tables, author=author, policy=Everything(), random=self.dice)
        with self.database.transaction():
            journals = JournalEngine(
                JournalTables(self.database, network=NETWORK),
                me=NODE.public_key,
                network=NETWORK,
                run=self.dice.randbytes(16),
                policy=Everything(),
                authors={NODE.public_key: author, DIGEST.public_key: mine}.get,
                random=self.dice,
                now=self.now(),
            )
        self.mesh = SyncEngine(
            me=NODE.public_key,
            network=NETWORK,
            epoch=self.dice.randbytes(16),
            database=self.database,
            tasks=tasks,
            journals=journals,
            output=Heard(),
            clock=self.now,
        )
        submit = tasks.submit

        def noted(order: NewTask, now: Moment) -> Any:
            task_id, effects = submit(order, now)
            self.texts[task_id] = order.parts
            self.orders[task_id] = order
            return task_id, effects

        tasks.submit = noted  # type: ignore[method-assign]
        self._build_service()

    def _build_service(self) -> None:
        self.router = MessageRouter(me=NODE.public_key)
        self.posts = post_store(self.mesh, self.database)
        self.runs = RunTracker(
            *(self.database, self.mesh, self.posts.labels),
            posts=lambda: self.posts,
            has_labels=lambda _agent: True,
            clock=self.now,
            announce=lambda _who, sentence: self.announced.append(sentence),
        )
        clock = ScheduleClock(self.database, self.now)
        self.stored = StoredSchedules(
            self.runs,
            clock=clock,
            is_own_device=self.devices.__contains__,
            has_agent=lambda name: name not in self.removed_agents,
            is_configured=lambda schedule_id: schedule_id in self.configured.schedules,
        )
        self.configured = ConfiguredSchedules(
            self.runs,
            self.schedules,
            clock=clock,
            author_of=lambda _: DIGEST.public_key,
        )
        listing = ScheduleListing(
            self.configured,
            self.stored,
            lambda _key: "laptop",
            lambda task: self.held.get(task, ""),
        )
        self.service = ScheduleService(
            self.database,
            listing,
            find_device=str.encode,
            wait_grown=self.router.wait_changed,
        )
        self.service.reports = ConsumerReports(listing)
        self.service.consumers = ConsumerRunner(
            self.configured,
            self.service.reports,
            BatchOutcomes(self.mesh.journals.consumers),
            wait_changed=self.router.wait_changed,
            fetch=AsyncMock(),
            fetch_file=None,
            code_of=lambda _agent: "",
            exists=listing.stored.is_taken,
            recover_additions=AsyncMock(return_value=""),
        )
        self.service.aside = SetAsideEntries(self.mesh, bytes.hex, self.service.consumers.wake)
        self.configured.forget_others()

    def poll(self) -> None:
        """Do all that is due now, as `run` would."""
        for _ in range(10):
            if self.service.poll() > 0:
                return
        raise AssertionError("the schedule does not move on")

    def killed_while_looking(self, write: int) -> None:
        self.database.writes_left = write
        try:
            self.poll()
        except Killed:
            pass
        finally:
            self.database.writes_left = float("inf")
        self.restart()

    def tasks(self) -> list[bytes]:
        """Return the stored tasks, oldest first."""
        return [row[0] for row in self.database.rows("SELECT id FROM tasks_sent ORDER BY number")]

    def open_tasks(self) -> list[bytes]:
        rows = self.database.rows("SELECT id FROM tasks_sent WHERE ended_ms IS NULL")
        return [row[0] for row in rows]

    def end_tasks(self) -> None:
        for task_id in self.open_tasks():
            with self.mesh.transaction():
                self.mesh.after_commit(self.mesh.tasks.cancel(task_id, self.now()))

    def write(self, journal: str, author: SigningKey = NODE) -> None:
        with self.mesh.transaction():
            self.mesh.journals.append(
                journal, author.public_key, tag="", text="entry", originator="me", now=self.now()
            )
            self.mesh.after_commit(self.mesh.journals.flush(self.now()))

    def named_entries(self) -> int:
        """Return the total number of entries that the tasks reported."""
        found = (re.search(r"(\d+) new entr", self.texts[task]) for task in self.tasks())
        return sum(int(match[1]) for match in found if match)


def schedule_history() -> ScheduleService:
    """Return the service of a node that started one task, which was cancelled."""
    node = Node(reader=ScheduleConfig(every=Interval.parse("1h")))
    node.poll()
    node.passes(3_600)
    node.poll()
    node.end_tasks()
    return node.service


def options(**given: Any) -> AddOptions:
    """Return the options of `schedule add`."""
    unset = dict.fromkeys(("name", "at", "cron", "every", "on_journal", "timezone", "conversation"))
    defaults = {"text": "Call the dentist", "notify": "failure", "remind": False, "watch": False}
    return AddOptions(**{**unset, **defaults, **given})

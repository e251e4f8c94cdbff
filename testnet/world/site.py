"""A simulated machine: the state that survives a restart, and its user's pending requests."""

import contextlib
import hashlib
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import apsw

from identity.keys import SigningKey
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.rules.endpoint import EndpointRule
from sync.clock import Moment
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import MEMORY, Database, Durability
from sync.tasks.schema import SCHEMA as TASKS_SCHEMA
from testnet.world.guest import Job

if TYPE_CHECKING:
    from testnet.world.process import Process

NETWORK = "world"
BOSS = "boss"
WORKER = "worker"
NOTES = "notes"
AGENTS = (BOSS, WORKER)
JOURNALS = (BOSS, WORKER, NOTES)  # the journal of an agent has the agent's name
NEWS = "news"  # with `Plan.read_only`, the first node shares it read-only with the last
READINGS = "readings"  # see `consumer.py`
SECRETS = "secrets"  # see `eraser.py`
ORDERS = "orders"  # see `records.py`
SLOTS = 2
BACKUPS_KEPT = 3
OUTSIDE = EndpointRule.parse("stub.example")


@dataclass(slots=True)
class TaskRequest:
    """A task that the simulated user submits repeatedly until the node accepts it."""

    job: Job
    peer: bytes
    agent: str
    lives_ms: int | None = None
    cancel_after_s: float | None = None


@dataclass(slots=True)
class NoteRequest:
    """A journal entry that the simulated user submits repeatedly until the node accepts it."""

    text: str


class SimulatedDisk(Database):
    """An in-memory database that simulates power loss, and crashes around any commit.

    A commit first reaches the page cache. It becomes durable on a flush, or through random
    writeback. SQLite reads its write-ahead log only up to the first incomplete frame, so a power
    loss leaves the state as of some earlier commit, never a mixture. A process crash alone loses no
    commits.
    """

    def __init__(self, connection: apsw.Connection, path: str, durability: Durability) -> None:
        super().__init__(connection, path, durability)
        self.point: Callable[[str], None] = _nothing
        self.is_written_back: Callable[[], bool] = bool
        self._platter: bytes | None = None

    @contextlib.contextmanager
    def transaction(self, *, fsync: bool = False) -> Iterator[None]:
        if self._depth:
            with super().transaction(fsync=fsync):
                yield
            return
        with super().transaction(fsync=fsync):
            yield
            self.point("before the commit")
        if self.is_written_back():
            self.settle()
        self.point("after the commit")

    def flush_log(self) -> None:
        self.point("before a flush")
        self.settle()

    def settle(self) -> None:
        """Make all commits so far durable."""
        if self._durability == "normal":
            self._platter = self.image()

    def cut_power(self) -> None:
        """Discard the commits that are not durable yet. With durability "power", there are none."""
        if self._durability == "normal":
            assert self._platter is not None, "settle() must be called before a power loss"
            self.restore(self._platter)


@dataclass(eq=False, repr=False, slots=True)
class Site:
    """A simulated machine. It also serves as its node's task and journal access policy."""

    index: int
    seed: int
    durability: Durability
    name: str = ""
    skew_ms: int = 0
    epochs: int = 0
    trusted: dict[bytes, None] = field(default_factory=dict)
    journals: tuple[str, ...] = JOURNALS
    reader: bytes | None = None  # the node that may only read `NEWS`
    backups: list[bytes] = field(default_factory=list)
    requests: list[TaskRequest | NoteRequest] = field(default_factory=list)
    losses: int = 0  # Number of times that the disk reverted to an earlier state.
    restores: int = 0  # Number of backup restores. Only these may lose confirmed data.
    steps_to_crash: int | None = None  # steps until the process crashes
    crash_point: str = ""  # count only steps whose name contains this
    crash_kind: str = ""
    process: Process | None = None
    key: SigningKey = field(init=False)
    agent_keys: dict[str, SigningKey] = field(init=False)
    specs: dict[str, AgentSpec] = field(init=False)
    disk: SimulatedDisk = field(init=False)
    once_distrusted: set[bytes] = field(init=False, default_factory=set)
    base: bytes | None = field(init=False, default=None)  # the node that relays `READINGS`
    # The consuming agent's database, which is always on disk: its rows, and its completed tasks.
    consumed: set[str] = field(init=False, default_factory=set)
    committed: set[bytes] = field(init=False, default_factory=set)

    def __post_init__(self) -> None:
        self.name = self.name or f"node-{self.index}"
        seed = hashlib.sha256(f"akshi world {self.seed} {self.index}".encode()).digest()
        self.key = SigningKey.from_seed(seed)
        self.agent_keys = {name: self.key.derive_agent(name, 0) for name in AGENTS}
        self.disk = SimulatedDisk.open(
            MEMORY, schemas=(*TASKS_SCHEMA, *JOURNALS_SCHEMA), durability=self.durability
        )
        self.disk.settle()

    @property
    def me(self) -> bytes:
        return self.key.public_key

    @property
    def did(self) -> str:
        return str(self.key.did)

    def keys(self) -> Iterator[bytes]:
        """Yield the public keys that sign journal entries here: the node's and its agents'."""
        yield self.me
        yield from (key.public_key for key in self.agent_keys.values())

    def configure_agents(self, everybody: list[Site]) -> None:
        """Configure this machine's simulated agents, and trust the other machines in `everybody`.

        Each agent may send tasks to the agent named "worker" on any machine.
        """
        peers = tuple(f"{site.did}/{WORKER}" for site in everybody)
        granted = frozenset({Capability.A2A, Capability.HTTP_FETCH, Capability.JOURNAL})
        self.specs = {
            name: AgentSpec(
                name, f"/{name}.wasm", granted, peers, workers=SLOTS, endpoints=(OUTSIDE,)
            )
            for name in AGENTS
        }
        self.trusted = {site.me: None for site in everybody if site.me != self.me}

    def moment(self, agenda_moment: Moment) -> Moment:
        return Moment(agenda_moment.mono_s, agenda_moment.wall_ms + self.skew_ms)

    def back_up(self) -> None:
        self.backups.append(self.disk.image())
        del self.backups[:-BACKUPS_KEPT]

    # --- policy: of tasks and of journals -------------------------------------------------------

    def builtin_of(self, agent: str) -> str:  # noqa: ARG002 - `TaskPolicy`
        return ""

    def may_task(self, peer: bytes, agent: str) -> str | None:
        if peer != self.me and peer not in self.trusted:
            return "no right to it"
        return None if agent in AGENTS else "no such agent"

    def may_renew(self, peer: bytes) -> bool:  # noqa: ARG002 - no memberships here
        return False

    def slots(self, agent: str) -> int:
        return SLOTS if agent in AGENTS else 0

    def sponsor_of(self, peer: bytes) -> bytes:
        return peer

    def mesh_journals(self) -> Collection[str]:
        return self.journals

    def may_sync(self, peer: bytes, journal: str) -> bool:
        if journal == READINGS and self.base not in (self.me, peer):
            return False
        return journal in self.journals and peer in self.trusted

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:
        return journal == READINGS and peer == self.base

    def is_barred(self, journal: str, node: bytes) -> bool:
        return journal == NEWS and node == self.reader

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:  # noqa: ARG002 - nobody is blocked
        return True

    def author_admitted(self, journal: str, node: bytes) -> bool:
        if self.is_barred(journal, node):
            return False
        return node == self.me or self.may_sync(node, journal)


# Not an `Exception`, so that the node's error handlers cannot catch it.
class Crashed(BaseException):
    """Raised at a crash point to simulate the sudden death of the process."""


def _nothing(_point: str) -> None:
    """The default callback for points at which a simulated crash may occur. It never crashes."""

"""Keep a record of the soak that does not depend on what the nodes store."""

import contextlib
import math
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.http_server import LoopbackServer, QuietHandler

RESPONSE_DELAY_S_MAX = 0.6  # so that most faults hit tasks that are running
ANALYST = "analyst"  # the agent with a library; the keys of its tasks start with its name
CASHIER = "cashier"  # the agent that uses PostgreSQL, whose keys do too
VISITOR = "visitor"  # the writer that some nodes remove
SELLER = "seller"  # the agent that waits for a decision; the keys of sales start with its name
TOP = "hq"  # the top of the tree
DATABASE = "PostgreSQL"


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class Item:
    """A task or entry. Without `confirmed_ms`, its node went down before it responded."""

    node: str
    text: str
    confirmed_ms: int | None = None


@dataclass(slots=True)
class Edit:
    """A write of one field of an order, or without `field` a delete.

    Attributes:
        seen: The keys of the edits that its user saw, and meant to replace.
        sha256: The hash of the value, if that is a file.
    """

    node: str
    order: str
    field: str | None
    seen: list[str]
    sha256: str = ""
    began_ms: int = field(default_factory=now_ms)
    ended_ms: int = 0
    confirmed_ms: int | None = None
    is_refused: bool = False


@dataclass(slots=True)
class Movement:
    """An addition to a counter of the stock."""

    node: str
    amount: int
    confirmed_ms: int | None = None


@dataclass(slots=True)
class Transfer:
    """An addition to a counter in the tree. A forged one is a thief's."""

    node: str
    shelf: str
    amount: int
    is_forged: bool = False
    confirmed_ms: int | None = None


@dataclass(slots=True)
class Sale:
    """A task for a seller, whose operator answers `wait_s` after first seeing its decision.

    Attributes:
        asked_ms: When the operator first saw the decision, or 0.
        answered_ms: When the operator first tried to answer, or 0.
        decided_ms: When the node confirmed the answer, or 0.
        decisions: The IDs under which the operator saw the decision.
    """

    node: str
    seller: str
    is_approved: bool
    wait_s: float = 0
    sent_ms: int = field(default_factory=now_ms)
    confirmed_ms: int | None = None
    asked_ms: int = 0
    answered_ms: int = 0
    decided_ms: int = 0
    decisions: set[str] = field(default_factory=set)


@dataclass(slots=True)
class Outage:
    """A time during which the soak stopped a node or the database."""

    name: str
    began_ms: int
    ended_ms: float = math.inf
    is_restore: bool = False

    def overlaps(self, began_ms: int, ended_ms: int) -> bool:
        return self.began_ms <= ended_ms and began_ms <= self.ended_ms


@dataclass(frozen=True, slots=True)
class Batch:
    inputs: list[str]
    output: Path
    began_ms: int
    ended_ms: int


@dataclass(frozen=True, slots=True)
class Restore:
    """A node that lost its disk at `lost_ms`, and was restored from the copy of `copied_ms`.

    Attributes:
        surviving: The entries, edits, movements and transfers that another node had meanwhile.
        unfinished: The tasks that a sender still waited for, or that the restore paused.
        lost_files: The files that were only on the lost disk.
        unread: The tasks in its mailbox, which a link may have delivered too.
        is_automatic: Whether the node made the copy without being asked.
    """

    node: str
    copied_ms: int
    lost_ms: int
    surviving: set[str]
    unfinished: set[str]
    lost_files: set[str]
    unread: set[str]
    is_automatic: bool = False

    def covers(self, node: str, at_ms: int) -> bool:
        return node == self.node and self.copied_ms <= at_ms <= self.lost_ms


@dataclass(slots=True)
class Record:
    """Tasks, entries, edits and batch inputs have a key: the first word of their text.

    Attributes:
        visitors_accepted: The visitor's movements that a node had when it removed the visitor.
        queries: The number of pages with a result that were checked during the faults.
        forgeries_seen: Forged transfers that counted at the top and on a device before a removal.
        resumed: The tasks that a restore paused, and that the owner then resumed.
    """

    tasks: dict[str, Item] = field(default_factory=dict)
    entries: dict[str, Item] = field(default_factory=dict)
    erased: set[str] = field(default_factory=set)
    orders: list[str] = field(default_factory=list)
    edits: dict[str, Edit] = field(default_factory=dict)
    erased_orders: set[str] = field(default_factory=set)
    movements: dict[str, Movement] = field(default_factory=dict)
    visitors_accepted: set[str] = field(default_factory=set)
    queries: int = 0
    transfers: dict[str, Transfer] = field(default_factory=dict)
    erased_shelves: set[str] = field(default_factory=set)
    forgeries_seen: set[str] = field(default_factory=set)
    sales: dict[str, Sale] = field(default_factory=dict)
    outages: list[Outage] = field(default_factory=list)
    resumed: set[str] = field(default_factory=set)
    posted: set[str] = field(default_factory=set)
    batches: list[Batch] = field(default_factory=list)
    restores: list[Restore] = field(default_factory=list)
    runs: dict[str, list[tuple[str, int]]] = field(default_factory=lambda: defaultdict(list))
    events: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def note(self, event: str, detail: str) -> None:
        self.events.append(event)
        print(f"{time.strftime('%X')} {event}: {detail}", flush=True)

    @contextlib.contextmanager
    def outage(self, name: str, *, is_restore: bool = False) -> Iterator[None]:
        outage = Outage(name, now_ms(), is_restore=is_restore)
        self.outages.append(outage)
        yield
        outage.ended_ms = now_ms()

    def is_restored(self, name: str, *, since_ms: int) -> bool:
        return any(
            outage.is_restore and outage.name == name and outage.ended_ms >= since_ms
            for outage in self.outages
        )


def key_of(text: str) -> str:
    return text.partition(" ")[0]


def deletion_key(order_id: str) -> str:
    return f"delete-{order_id}"


class Witness(LoopbackServer):
    """Receives a POST to /NODE/KEY from each run of a task. No restore can undo that."""

    def __init__(self, record: Record) -> None:
        super().__init__(_Handler)
        self.record = record


class _Handler(QuietHandler):
    def do_POST(self) -> None:
        _, node, key = self.path.split("/")
        self.server.record.runs[key].append((node, now_ms()))
        time.sleep(random.Random(key).uniform(0, RESPONSE_DELAY_S_MAX))
        self.send_response(204)
        self.end_headers()

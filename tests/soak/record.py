"""Keep a record of the soak that does not depend on what the nodes store."""

import random
import time
from collections import defaultdict
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

RESPONSE_DELAY_S_MAX = 0.6  # so that most faults hit tasks that are running


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class Item:
    """A task or entry. Without `confirmed_ms`, its node went down before it responded."""

    node: str
    text: str
    confirmed_ms: int | None = None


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
        surviving: The entries that any other node had while this node was down.
        unfinished: The tasks that a sender still waited for, or that the restore paused.
    """

    node: str
    copied_ms: int
    lost_ms: int
    surviving: set[str]
    unfinished: set[str]

    def covers(self, node: str, at_ms: int) -> bool:
        return node == self.node and self.copied_ms <= at_ms <= self.lost_ms


@dataclass(slots=True)
class Record:
    """Tasks, entries and batch inputs are identified by a key: the first word of their text."""

    tasks: dict[str, Item] = field(default_factory=dict)
    entries: dict[str, Item] = field(default_factory=dict)
    erased: set[str] = field(default_factory=set)
    batches: list[Batch] = field(default_factory=list)
    restores: list[Restore] = field(default_factory=list)
    runs: dict[str, list[tuple[str, int]]] = field(default_factory=lambda: defaultdict(list))
    events: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    def note(self, event: str, detail: str) -> None:
        self.events.append(event)
        print(f"{time.strftime('%X')} {event}: {detail}", flush=True)


def key_of(text: str) -> str:
    return text.partition(" ")[0]


class Witness(ThreadingHTTPServer):
    """Receives a POST to /NODE/KEY from each run of a task. No restore can undo that."""

    request_queue_size = 256

    def __init__(self, record: Record) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.record = record
        self.url = f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        _, node, key = self.path.split("/")
        self.server.record.runs[key].append((node, now_ms()))
        time.sleep(random.Random(key).uniform(0, RESPONSE_DELAY_S_MAX))
        try:
            self.send_response(204)
            self.end_headers()
        except ConnectionError:
            return  # The node was killed.

    def log_message(self, *_: object) -> None:
        pass

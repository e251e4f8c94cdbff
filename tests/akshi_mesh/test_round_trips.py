"""Round trips for files, journals and tasks at high latency, with real engines in virtual time."""

import hashlib
import math
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.features.blob import store
from akshi_mesh.features.blob.exchange import BlobExchange
from akshi_mesh.router import MessageRouter
from akshi_mesh.transport import wire
from akshi_mesh.transport.link import Link
from akshi_mesh.transport.pace import GAIN, Pace
from identity.blobs import PIECE_BYTES, BlobRef
from identity.cid import wasm_cid
from identity.keys import SigningKey
from sandbox.pacing.rate import LoopShare
from sync.clock import Moment
from sync.journal.view import JournalView
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from sync.tasks.store import TaskStore
from tests.akshi_mesh.transport.link_pair import ONE, TWO, met
from tests.akshi_mesh.transport.world import Line
from tests.sync.engine_node import ALICE, BOB, NOW, Node

pytestmark = pytest.mark.slow("extended")

TRIP_S = 0.1


def now() -> Moment:
    return Moment(trio.current_time(), NOW.wall_ms)


async def no_secret(*_: object) -> None:
    return None


class End:
    """A node without agents and with one link. It also stands in for `Links`."""

    def __init__(self, key: SigningKey) -> None:
        node = Node(key)
        self.me, self.mesh, self.database = key.public_key, node.mesh, node.database
        self.router = MessageRouter(me=self.me)
        self.mesh._output, self.mesh._clock = self.router, now
        idle: Any = SimpleNamespace(ongoing=0)
        self.router.connect(self.mesh, self, idle)  # type: ignore[arg-type]
        self.database.create(store.SCHEMA)
        self.blobs = store.BlobStore(self.database, no_secret)
        self.tasks: TaskStore = self.mesh.tasks._store

    async def start(self, nursery: trio.Nursery, peer: bytes, connection: Any) -> None:
        self.peer, router = peer, self.router
        unlimited = LoopShare(burst_ms=math.inf)  # real CPU time must not become virtual time
        self.link = Link(
            connection,
            deliver=lambda messages: router.messages(peer, messages),
            on_room=lambda: router.link_room(peer),
            share=unlimited,
        )
        trust: Any = SimpleNamespace(sponsor_of=bytes, covers=lambda *_: True)
        exchange = BlobExchange(
            self.blobs,
            self.tasks,
            trust,
            me=self.me,
            send=router.send,
            deliver=self.deliver,
        )
        await nursery.start(exchange.run)
        exchange._share = unlimited
        self.mesh.defer_until_blobs_arrive, router.on_message[wire.BLOB] = (
            exchange.defer_until_blobs_arrive,
            exchange.take,
        )
        router.observe_links(exchange)
        await nursery.start(router.run)
        nursery.start_soon(self.link.run)
        router.link_up(peer)

    async def deliver(self, peer: bytes, envelope: bytes) -> None:
        await self.router.messages(peer, [(wire.ENVELOPE, envelope)])

    def send(self, _peer: bytes, message_type: int, body: bytes, *, has_more: bool) -> bool:
        return self.link.send(message_type, body)

    def widen(self, _peer: bytes) -> None:
        self.link.widen()

    def link_to(self, _peer: bytes) -> Link:
        return self.link

    def note_epoch(self, *_: object) -> None: ...

    def submit(self, parts: str) -> bytes:
        with self.mesh.transaction():
            task_id, effects = self.mesh.tasks.submit(NewTask(self.peer, "echo", parts), now())
            self.mesh.after_commit(effects)
        return task_id

    async def wait_taken(self, task_id: bytes) -> None:
        while self.mesh.tasks.views.get(task_id).step == 0:
            await self.router.wait_changed([task_id])

    async def send_file(self, size: int) -> None:
        blob = BlobRef(wasm_cid(hashlib.sha256(bytes(size)).digest()), size)
        upload = store.Upload(self.submit(f'[{{"url":"{blob}"}}]'), "owner", size)
        await self.blobs.begin(upload)
        while left := size - upload.offset:
            await self.blobs.append(upload, bytes(min(left, PIECE_BYTES)))
        await self.wait_taken(upload.holder)

    def write(self, count: int) -> None:
        """Write large entries. Three fill a message, as 250 short ones do."""
        with self.mesh.transaction():
            for _ in range(count):
                self.mesh.journals.append(
                    "notes", self.me, tag="", text="x" * 16_300, originator="", now=now()
                )
            self.mesh.journals.flush(now())

    async def wait_entries(self, count: int) -> None:
        while JournalView(self.database).counts("notes")["entries"] < count:
            await self.router.wait_changed(["notes"])


async def trips_of(
    ann: End, bob: End, work: Callable[[], Awaitable[None]], line: Line | None = None
) -> tuple[float, float]:
    """Return the round trips for `work` on a new link, and for the slowest concurrent task."""
    task_trips = []

    async def send_tasks() -> None:
        while True:
            began = trio.current_time()
            await ann.wait_taken(ann.submit(text_parts("hello")))
            task_trips.append((trio.current_time() - began) / TRIP_S)

    async with trio.open_nursery() as nursery:
        left, right = (line or Line(TRIP_S)).lay(nursery)
        await ann.start(nursery, bob.me, met(left, ONE, TWO))
        await bob.start(nursery, ann.me, met(right, TWO, ONE))
        nursery.start_soon(send_tasks)
        began = trio.current_time()
        with trio.fail_after(200):
            await work()
        nursery.cancel_scope.cancel()
    return (trio.current_time() - began) / TRIP_S, max(task_trips)


async def test_a_file_of_30_mb_takes_few_round_trips(autojump_clock: MockClock) -> None:
    ann, bob = End(ALICE), End(BOB)
    trips, task_trips = await trips_of(ann, bob, lambda: ann.send_file(30_000_000))
    assert trips <= 25
    assert task_trips <= 2


@pytest.mark.parametrize("after_s", [0.0, 0.1], ids=["before the file", "in mid-file"])
async def test_window_grows_when_latency_increases(
    autojump_clock: MockClock, after_s: float
) -> None:
    ann, bob, line = End(ALICE), End(BOB), Line(0.002, 20e6)

    async def lengthen() -> None:
        await trio.sleep(after_s)
        line.trip_s = TRIP_S

    async def work() -> None:
        await ann.send_file(200_000)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lengthen)
            await ann.send_file(12_000_000)

    trips, _ = await trips_of(ann, bob, work, line)
    assert trips <= 6 + 16, "6 fill the line"


@pytest.mark.parametrize(
    ("is_exact", "behind_bytes", "counted_s"),
    [(True, 400, 1.0), (True, 500_000, 0.3), (False, 400, TRIP_S)],
    ids=["on an empty way", "behind the peer's file", "behind our own"],
)
def test_slow_ping_widens_window_only_by_delay_not_caused_by_queueing(
    is_exact: bool, behind_bytes: int, counted_s: float
) -> None:
    """Otherwise the window would grow with the queue that it causes."""
    pace = Pace(bytes_min=0, round_trip_s=TRIP_S)
    if is_exact:
        pace.begin_measuring(0)
    pace.pong(1.0, 1.0, behind_bytes=behind_bytes, silence_s=0.3)
    limits = [pace.flight_bytes_max(1_000, 1 + ms / 1_000) for ms in range(0, 3_000, 10)]
    assert limits[-1] == pytest.approx(GAIN * 2 * counted_s * 100_000, rel=0.1)


async def test_journal_sync_of_800_messages_takes_few_round_trips(
    autojump_clock: MockClock,
) -> None:
    ann, bob = End(ALICE), End(BOB)
    ann.write(2_400)
    trips, task_trips = await trips_of(ann, bob, lambda: bob.wait_entries(2_400))
    assert trips <= 32
    assert task_trips <= 2


async def test_bulk_transfers_on_slow_link_do_not_delay_tasks(autojump_clock: MockClock) -> None:
    """A file and a journal share 1 MB/s. A full window would hold each task for 20 round trips."""
    ann, bob = End(ALICE), End(BOB)
    ann.write(180)
    ended = []

    async def note_end(work: Callable[[int], Awaitable[None]], size: int) -> None:
        await work(size)
        ended.append(trio.current_time())

    async def both() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(note_end, ann.send_file, 3_000_000)
            nursery.start_soon(note_end, bob.wait_entries, 180)

    trips, task_trips = await trips_of(ann, bob, both, Line(TRIP_S, 1e6))
    assert trips <= 70, "60 fill the line"
    assert task_trips <= 4
    assert ended[1] - ended[0] < 1, "they take turns"

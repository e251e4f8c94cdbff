"""Blobs reach only those who were sent them, whole, within their room; on virtual time."""

import hashlib
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.blob import store
from akshi_mesh.features.blob.exchange import AGAIN_S, TRIES, BlobExchange, BlobPiece
from akshi_mesh.features.blob.service import BlobService
from identity.blobs import BLOB_BYTES_MAX, PIECE_BYTES, BlobRef, uploader
from identity.cid import wasm_cid
from identity.envelope import Envelope, Kind
from identity.keys import Did, SigningKey
from sandbox.capabilities.blobs import UseBlob
from sandbox.errors import PortRefused
from sandbox.formats import json_cbor
from sandbox.gate import function_of
from sandbox.hostcall import Call
from sync.storage.database import Database
from sync.tasks.messages import TaskBody
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.schema import SCHEMA
from sync.tasks.states import SenderPhase
from sync.tasks.store import TaskStore
from tests.raising import suppress_malformed
from tests.sandbox.fakes import task

ME, PEER, OTHER = (SigningKey.from_seed(bytes([n]) * 32).public_key for n in range(3))
EDITOR, GUEST = (Caller(name, frozenset(), agents=frozenset()) for name in ("editor", "guest"))
TASK = b"t" * 32
DATA = hashlib.shake_128().digest(2 * PIECE_BYTES + 7)
CID = wasm_cid(hashlib.sha256(DATA).digest())
NAMED = f'"{BlobRef(CID, len(DATA))}"'


class World:
    """The blobs of one node. Its peer answers requests out of `served`, or not at all."""

    def __init__(self) -> None:
        self.db = Database.open(":memory:", schemas=(*SCHEMA, *store.SCHEMA))
        self.tasks, self.store = TaskStore(self.db), store.BlobStore(self.db, self.leaks)
        self.blobs = BlobService(self.store, self.tasks, bytes, me=ME)
        trust: Any = SimpleNamespace(sponsor_of=bytes, covers=lambda peer, *_: peer == PEER)
        self.exchange = BlobExchange(
            self.store,
            self.tasks,
            trust,
            me=ME,
            send=self.send,
            deliver=self.deliver,
            has_windows=lambda _: False,
        )
        self.served: bytes | None = DATA
        self.said: list[BlobPiece] = []
        self.delivered = 0

    async def leaks(self, _: str, data: bytes) -> str | None:
        return "key" if b"a secret" in data else None

    def send(self, peer: bytes, _: int, body: bytes) -> bool:
        self.said.append(piece := BlobPiece.decode(body))
        if piece.data is None and self.served is not None:
            data = self.served[piece.offset : piece.offset + PIECE_BYTES]
            self.exchange.take(peer, replace(piece, data=data).encode())
        return True

    async def deliver(self, *_: bytes) -> None:
        self.delivered += not self.offer()

    def offer(self, kind: Kind = Kind.TASK, peer: bytes = PEER) -> bool:
        body = TaskBody("reader", "m", (), NAMED).encode()
        opened = Envelope(TASK, peer, kind, b"", ME, None, 0, None, TASK, body, b"")
        return self.exchange.holds_back(peer, opened)

    async def put(self, data: bytes = DATA, caller: Caller = EDITOR, step: int = 30_001) -> None:
        for at in range(0, len(data), step):
            await self.blobs.put(caller, 1, data[at : at + step], size=len(data), offset=at)

    async def hold(self, *, is_sent: bool = True) -> None:
        """Let TASK hold DATA."""
        await self.put()
        with self.db.transaction():
            self.blobs.share(uploader("editor"), NAMED, task_id=TASK)
            head = TASK, PEER, "reader", "m", None, b""
            if is_sent:
                self.tasks.sent.add(SentTask(*head, None, None, 0, 0, 0, 1, client="editor"))
            else:
                self.tasks.received.add(ReceivedTask(*head, 0, 0, "", ""))

    async def answer(self, number: int, agent: str, asker: bytes, *, size: int = 1) -> bytes:
        """Let a task write the first byte of a blob and end; return its id."""
        run = task(number, agent=agent, originator=str(Did(asker)))
        await self.blobs.write(run, b"x", size=size, offset=0)
        ended = ReceivedTask(run.id, asker, agent, f"m{number}", None, b"", 0, 0, "", "")
        with self.db.transaction():
            self.tasks.received.add(ended._replace(finished_ms=1))
        return run.id

    def end(self, result: str) -> None:
        with self.db.transaction():
            self.tasks.sent.end(
                TASK,
                SenderPhase.ANSWERED,
                ended_ms=1,
                reason="",
                result=result,
            )

    def asked_by(self, peer: bytes, task_id: bytes = TASK) -> bytes | None:
        self.exchange.take(peer, BlobPiece(task_id, CID, 5).encode())
        return self.said.pop().data if self.said else None


@pytest.fixture
async def node(nursery: trio.Nursery) -> World:
    world = World()
    await nursery.start(world.exchange.run)
    return world


async def test_a_task_waits_until_its_blob_is_here(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    node.served = None
    assert node.offer()
    await trio.sleep(2 * TRIES * AGAIN_S)
    assert (node.delivered, len(node.said)) == (0, TRIES)
    node.served = DATA
    assert node.offer()
    await trio.sleep(AGAIN_S)
    assert node.delivered == 1
    assert node.blobs.read(TASK, CID, offset=0, count=len(DATA)) == DATA


@pytest.mark.parametrize("served", [DATA[:-1] + b"!", DATA[:-1], DATA + b"!", b""], ids=len)
async def test_other_bytes_than_those_of_the_cid_are_never_read(
    node: World, autojump_clock: trio.testing.MockClock, served: bytes
) -> None:
    node.served = served
    node.offer()
    await trio.sleep(AGAIN_S)
    assert node.delivered == 1, "so that the task fails, and does not wait for ever"
    assert node.db.rows("SELECT * FROM blob_holders") == []


async def test_a_task_that_is_cancelled_meanwhile_does_not_begin(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    node.served = None
    node.offer()
    await trio.sleep(1)
    node.offer(Kind.CANCEL)
    node.served = DATA
    await trio.sleep(2 * AGAIN_S)
    assert node.delivered == 0


async def test_nothing_is_fetched_from_a_peer_without_a_right(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    assert not node.offer(Kind.TASK, OTHER)
    assert not node.offer(Kind.RESULT, OTHER)


async def test_a_blob_is_served_only_to_the_peer_that_was_sent_it(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    assert node.asked_by(PEER) == DATA[5 : 5 + PIECE_BYTES]
    assert node.asked_by(OTHER) == node.asked_by(PEER, bytes(32)) == b""
    node.end("")
    assert node.asked_by(PEER) is None


async def test_blob_of_an_agent_is_served_only_if_its_answer_names_it(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold(is_sent=False)
    assert node.asked_by(PEER) == b""
    with node.db.transaction():
        task = node.tasks.received.get(TASK)
        assert task is not None
        node.tasks.received.finish(task, finished_ms=1, reason="", result=NAMED, outbox=1)
    assert node.asked_by(PEER)
    assert node.asked_by(OTHER) == b""


async def test_knowing_a_cid_gives_no_right(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    with pytest.raises(NotFound):
        node.blobs.get(EDITOR, TASK, CID, offset=0)
    node.end(NAMED)
    assert node.blobs.get(EDITOR, TASK, CID, offset=0)
    with pytest.raises(NotFound):
        node.blobs.get(GUEST, TASK, CID, offset=0)
    node.blobs.forget("editor")
    for holder in (uploader("guest"), uploader("editor"), bytes(32)):
        with pytest.raises(PortRefused, match=r"large part .* not found"):
            node.blobs.check(holder, NAMED)


async def test_a_secret_is_found_across_pieces(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    with pytest.raises(PortRefused, match="contains a secret"):
        await node.put(b"this is a secret", step=3)


async def test_each_has_its_own_room_and_only_ended_tasks_give_it_up(
    node: World, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(PortRefused, match="split it"):
        await node.blobs.put(EDITOR, 1, b"x", size=BLOB_BYTES_MAX + 1, offset=0)
    monkeypatch.setattr(store, "ACCOUNT_BYTES_MAX", store.COUNTED_BYTES_MIN)
    monkeypatch.setattr(store, "NODE_BYTES_MAX", 2 * store.COUNTED_BYTES_MIN)
    await node.hold()
    with pytest.raises(PortRefused, match="no space"):
        await node.put(b"more")
    await node.put(b"more", GUEST)
    with pytest.raises(PortRefused, match="no space"):
        await node.put(b"more", replace(GUEST, name="third"))
    node.end("")
    await node.put(b"more")
    assert node.store.find(TASK, CID) is None


@pytest.mark.parametrize(
    ("asker", "size"), [(ME, 1), (ME, 2), (PEER, 2)], ids=["whole", "begun", "begun for a peer"]
)
async def test_an_agent_does_not_take_the_room_of_other_agents(
    node: World, monkeypatch: pytest.MonkeyPatch, asker: bytes, size: int
) -> None:
    monkeypatch.setattr(store, "ACCOUNT_BYTES_MAX", 3 * store.COUNTED_BYTES_MIN)
    earlier = await node.answer(1, "clerk", asker)
    for number in range(2, 9):
        await node.answer(number, "hog", asker, size=size)
    later, cid = await node.answer(9, "clerk", asker), wasm_cid(hashlib.sha256(b"x").digest())
    for holder in (earlier, later):
        assert node.blobs.read(holder, cid, offset=0, count=1) == b"x"


async def test_a_blob_goes_with_its_task(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    await node.blobs.put(EDITOR, 2, DATA, size=BLOB_BYTES_MAX, offset=0)  # and no more
    node.end(NAMED)
    await trio.sleep(store.FRESH_S)
    await node.store.sweep()
    assert node.db.rows("SELECT size FROM blobs") == [(len(DATA),)]
    with node.db.transaction():
        node.tasks.sent.purge(2, 0, 1)
    await node.store.sweep()
    left = "SELECT 1 FROM blobs UNION SELECT 2 FROM blob_pieces UNION SELECT 3 FROM blob_holders"
    assert node.db.rows(left) == []


@pytest.mark.parametrize(
    "host",
    [
        "blobs.akshi.internal",
        "blobs.akshi.internal.example.com",
        "a.example/http://blobs.akshi.internal",
    ],
)
def test_only_the_nodes_own_host_needs_no_capability(host: str) -> None:
    request = json_cbor.dumps({"method": "PUT", "url": f"http://{host}/1/0", "body": "x"})
    function = function_of(Call(0, "http-fetch.fetch", (request,)))
    assert (function is UseBlob) == (host == "blobs.akshi.internal")


@given(st.integers(0, 110), st.binary(max_size=4))
def test_any_message_is_a_piece_or_malformed(at: int, noise: bytes) -> None:
    good = BlobPiece(TASK, CID, 0, b"x").encode()
    with suppress_malformed("cbor"):
        assert BlobPiece.decode(good[:at] + noise + good[at + 1 :]).offset >= 0

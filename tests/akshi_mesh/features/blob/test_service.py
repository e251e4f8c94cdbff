"""Blobs reach only their recipients, intact and within quotas. Runs on virtual time."""

import hashlib
import math
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.blob import store
from akshi_mesh.features.blob.exchange import AGAIN_S, TRIES, BlobPiece
from identity.blobs import BLOB_BYTES_MAX, PIECE_BYTES, uploader
from identity.cid import wasm_cid
from identity.envelope import Kind
from sandbox.capabilities.blobs import UseBlob
from sandbox.errors import PortRefused
from sandbox.formats import json_cbor
from sandbox.gate import function_of
from sandbox.hostcall import Call
from tests.akshi_mesh.features.blob.local_world import (
    CID,
    DATA,
    EDITOR,
    GUEST,
    ME,
    NAMED,
    OTHER,
    PEER,
    TASK,
    World,
)
from tests.raising import suppress_malformed


@pytest.fixture
async def node(nursery: trio.Nursery) -> World:
    world = World()
    await nursery.start(world.exchange.run)
    return world


async def test_task_is_delivered_only_after_its_blob_arrives(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    node.served = None
    assert node.offer()
    await trio.sleep(2 * TRIES * AGAIN_S)
    assert (node.delivered, len(node.said)) == (0, TRIES * math.ceil(len(DATA) / PIECE_BYTES))
    node.served = DATA
    assert node.offer()
    await trio.sleep(AGAIN_S)
    assert node.delivered == 1
    assert node.blobs.read(TASK, CID, offset=0, count=len(DATA)) == DATA


@pytest.mark.parametrize("served", [DATA[:-1] + b"!", DATA[:-1], DATA + b"!", b""], ids=len)
async def test_blob_that_does_not_match_cid_is_discarded(
    node: World, autojump_clock: trio.testing.MockClock, served: bytes
) -> None:
    node.served = served
    node.offer()
    await trio.sleep(AGAIN_S)
    assert node.delivered == 1, "so that the task fails, and does not wait for ever"
    assert node.db.rows("SELECT * FROM blob_holders") == []


async def test_task_cancelled_during_fetch_is_not_delivered(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    node.served = None
    node.offer()
    await trio.sleep(1)
    node.offer(Kind.CANCEL)
    node.served = DATA
    await trio.sleep(2 * AGAIN_S)
    assert node.delivered == 0


async def test_blob_is_not_fetched_from_unauthorized_peer(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    assert not node.offer(Kind.TASK, OTHER)
    assert not node.offer(Kind.RESULT, OTHER)


async def test_blob_is_served_only_to_its_recipient(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    assert node.asked_by(PEER) == DATA[5 : 5 + PIECE_BYTES]
    assert node.asked_by(OTHER) == node.asked_by(PEER, bytes(32)) == b""
    node.end("")
    assert node.asked_by(PEER) is None


async def test_agent_blob_is_served_only_if_result_references_it(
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


async def test_knowing_cid_does_not_grant_access(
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


async def test_secret_split_across_chunks_is_detected(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    with pytest.raises(PortRefused, match="contains a secret"):
        await node.put(b"this is a secret", step=3)


async def test_quota_is_per_account_and_freed_when_task_ends(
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
async def test_agent_cannot_evict_blobs_of_other_agents(
    node: World, monkeypatch: pytest.MonkeyPatch, asker: bytes, size: int
) -> None:
    monkeypatch.setattr(store, "ACCOUNT_BYTES_MAX", 3 * store.COUNTED_BYTES_MIN)
    earlier = await node.answer(1, "clerk", asker)
    for number in range(2, 9):
        await node.answer(number, "hog", asker, size=size)
    later, cid = await node.answer(9, "clerk", asker), wasm_cid(hashlib.sha256(b"x").digest())
    for holder in (earlier, later):
        assert node.blobs.read(holder, cid, offset=0, count=1) == b"x"


async def test_blob_is_not_evicted_until_its_result_is_delivered(
    node: World, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "ACCOUNT_BYTES_MAX", store.COUNTED_BYTES_MIN)
    await node.hold(is_sent=False)
    with node.db.transaction():
        node.db.execute("UPDATE tasks_received SET finished_ms = 1, outbox = 1")
    await trio.sleep(store.FRESH_S)
    with pytest.raises(PortRefused, match="no space"):
        await node.put(b"more")
    with node.db.transaction():
        node.db.execute("UPDATE tasks_received SET outbox = NULL")
    await node.put(b"more")
    assert node.store.find(TASK, CID) is None


async def test_blob_is_deleted_with_its_task(
    node: World, autojump_clock: trio.testing.MockClock
) -> None:
    await node.hold()
    # An upload that is never completed.
    await node.blobs.put(EDITOR, 2, DATA, size=BLOB_BYTES_MAX, offset=0)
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
def test_only_exact_internal_blob_host_maps_to_blob_call(host: str) -> None:
    request = json_cbor.dumps({"method": "PUT", "url": f"http://{host}/1/0", "body": "x"})
    function = function_of(Call(0, "http-fetch.fetch", (request,)))
    assert (function is UseBlob) == (host == "blobs.akshi.internal")


@given(st.integers(0, 110), st.binary(max_size=4))
def test_mutated_blob_message_decodes_or_is_malformed(at: int, noise: bytes) -> None:
    good = BlobPiece(TASK, CID, 0, b"x").encode()
    with suppress_malformed("cbor"):
        assert BlobPiece.decode(good[:at] + noise + good[at + 1 :]).offset >= 0

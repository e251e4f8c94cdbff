"""Deleting conversations, tested between two engines without a node."""

import random
from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.features.task.config import Keep, TasksConfig
from akshi_mesh.features.task.conversations import OwnConversations
from akshi_mesh.features.task.forgetting import SCHEMA, ForgetMessage, ForgetService
from akshi_mesh.storage.erasure import Erasure
from identity.errors import Malformed
from sync.clock import DAY_MS
from sync.tasks import conversations
from sync.tasks.running import Recordings
from sync.tasks.steps import WorkStep
from tests.akshi_mesh.features.task.erasing import count, done, erased_by_expiry, eraser_of
from tests.sync.task_nodes import Node, linked, pair, pass_time, ready
from tests.sync.tasks.running_task import working


async def test_erased_task_does_not_run_again_when_replayed():
    ann, bob = pair()
    linked(ann, bob)
    task_id, data = done(ann, bob)
    assert await eraser_of(bob).erase_received(ann.me, "echo", "trip", [task_id])
    assert "secret" not in repr(bob.store.received.get(task_id))
    assert bob.store.peer(ann.me).kept_bytes == len(bob.store.received.get(task_id).result)
    bob.restart()
    ready(bob)
    bob.receive(ann, data)
    assert (bob.begun, count(bob, "conversation_messages")) == ([task_id], 0)


async def test_peer_can_erase_only_its_own_conversation():
    ann, bob = pair()
    linked(ann, bob)
    task_id, _ = done(ann, bob)
    other = Node("cat", ann.clock).me
    for peer, context_id in ((other, "trip"), (ann.me, "work")):
        assert await eraser_of(bob).erase_received(peer, "echo", context_id, [task_id])
    assert "secret" in bob.store.received.get(task_id).result
    assert count(bob, "conversation_messages") == 2


async def test_only_its_sender_erases_the_history_of_a_task_from_an_api_client():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, "a secret", chain=(str(ann.key.did), f"{ann.key.did}/app"))
    pass_time(1, ann, bob)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    for peer, left in ((Node("cat", ann.clock).me, 2), (ann.me, 0)):
        assert await eraser_of(bob).erase_received(peer, "echo", task_id.hex(), [task_id])
        assert count(bob, "conversation_messages") == left


async def test_erasing_deletes_confirmations_on_both_nodes():
    ann, bob, task_id = working()
    step = WorkStep(0, "edit", "Fact stored:", "completed", output="a secret")
    with bob.db.transaction():
        effects = bob.tasks.record_confirmation(task_id, step, bob.clock.now)
    bob.perform(effects)
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert count(ann, "task_confirmations") == count(bob, "task_confirmations") == 1
    await eraser_of(ann).erase_sent(bob.me, [task_id])
    context_id = bob.store.received.get(task_id).context_id or task_id.hex()
    assert await eraser_of(bob).erase_received(ann.me, "echo", context_id, [task_id])
    assert count(ann, "task_confirmations") == count(bob, "task_confirmations") == 0


async def test_unfinished_task_is_not_erased():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, context_id="trip")
    pass_time(1, ann, bob)
    assert not await eraser_of(bob).erase_received(ann.me, "echo", "trip", [task_id])
    bob.finish(task_id)  # its result is not acknowledged
    assert not await eraser_of(bob).erase_received(ann.me, "echo", "trip", [task_id])


async def test_forget_reports_that_silent_node_keeps_its_copy(autojump_clock):
    ann, bob = pair()
    linked(ann, bob)
    done(ann, bob)
    ann.db.create(SCHEMA)
    mesh = SimpleNamespace(
        tasks=ann.tasks, transaction=ann.db.transaction, after_commit=ann.perform
    )
    service = ForgetService(
        eraser_of(ann), mesh, erasure=Erasure(ann.db), send=pytest.fail, clock=lambda: ann.clock.now
    )
    own = OwnConversations(
        service, None, find=lambda _: f"{bob.key.did}/echo", name_of=lambda _: "bob"
    )
    forgotten = await own.forget("bob/echo", "trip")
    assert not forgotten.is_done
    assert forgotten.why.startswith("bob has not responded")
    assert "akshi-node schedule list" in forgotten.kept
    assert (count(ann, "conversation_messages"), count(ann, "forget_requests")) == (0, 1)


def test_mutated_forget_message_round_trips_or_is_malformed():
    chance = random.Random(1)
    message = ForgetMessage(bytes(16), "echo", "trip", (bytes(32),), is_done=True)
    assert ForgetMessage.decode(message.encode()) == message
    for _ in range(2_000):
        data = bytearray(message.encode())
        data[chance.randrange(len(data))] = chance.randrange(256)
        with suppress(Malformed):
            assert ForgetMessage.decode(bytes(data)).encode() == data


def retaining(node, config, *devices):
    eraser = eraser_of(node)
    eraser.devices = lambda: [device.me for device in devices]
    own = OwnConversations(SimpleNamespace(eraser=eraser, mesh=node), None, find=None, name_of=None)
    own.set_retention(config)
    return own


@pytest.mark.parametrize(
    ("keep", "is_own", "days", "left"),
    [
        ("500MB", True, 400, (1, 1)),
        ("500MB", False, 91, (1, 0)),
        ("1y", True, 91, (1, 1)),
        ("1y", True, 400, (0, 0)),
        ("7d", True, 8, (2, 2)),
    ],
)
def test_retention_setting_applies_only_to_owner_named_conversations(
    keep, is_own, days, left, monkeypatch
):
    monkeypatch.setattr(conversations, "_SCANNED_AT_ONCE", 1)
    ann, bob = pair()
    linked(ann, bob)
    config = TasksConfig(keep_conversations=Keep.parse(keep))
    own = retaining(ann, config)
    retaining(bob, config, *([ann] if is_own else []))
    task_id, _ = done(ann, bob)
    info = own.of_task(task_id)
    age_ms = config.keep_conversations.age_ms
    assert info.get("expires_ms") == (info["updated_ms"] + age_ms if age_ms else None)
    chain = (str(ann.key.did), f"{ann.key.did}/client.app")
    for other in (
        {"context_id": "0" * 64},
        {"context_id": "trip", "client": "app", "chain": chain},
    ):
        task_id = ann.submit(bob, **other)
        pass_time(1, ann, bob)
        bob.finish(task_id)
        pass_time(1, ann, bob)
    ann.clock.ahead_ms += days * DAY_MS
    pass_time(700, ann, bob)
    assert (count(ann, "conversations"), count(bob, "conversations")) == left


def test_the_owner_has_a_larger_size_limit_and_is_warned_before_it(monkeypatch):
    monkeypatch.setattr(conversations, "ACCOUNT_BYTES_MAX", 1_000)
    ann, bob = pair()
    own = retaining(ann, TasksConfig(keep_conversations=Keep(size_bytes=100_000)))
    for number in range(1, 12):
        ann.submit(bob, "x" * 10_000, context_id=str(number))
        assert count(ann, "conversations") == min(number, 9)
        assert any(own.warnings()) == (number >= 8)


@pytest.mark.parametrize("is_own", [True, False])
async def test_expiry_erases_the_tasks_of_the_owners_conversations_only(is_own):
    ann, bob = pair()
    linked(ann, bob)
    config = TasksConfig(keep_conversations=Keep.parse("1d"))
    retaining(ann, config)
    retaining(bob, config, *([ann] if is_own else []))
    task_id, _ = done(ann, bob)
    for node in (ann, bob):
        with node.db.transaction():
            node.store.conversations.purge(node.clock.now.wall_ms + 91 * DAY_MS)
        assert count(node, "conversations") == 0
        node.restart()  # the turns to erase survive a crash
    assert await erased_by_expiry(ann) == {task_id}
    assert await erased_by_expiry(bob) == ({task_id} if is_own else set())
    assert "secret" not in repr(ann.store.sent.get(task_id))
    assert ("secret" in repr(bob.store.received.get(task_id))) != is_own
    assert count(ann, "dropped_turns") == count(bob, "dropped_turns") == 0


async def test_size_limit_erases_the_tasks_of_the_evicted_conversation():
    ann, bob = pair()
    linked(ann, bob)
    retaining(ann, TasksConfig(keep_conversations=Keep(size_bytes=20_000)))
    task_id, _ = done(ann, bob)
    ann.submit(bob, "x" * 19_500, context_id="large")
    assert task_id in await erased_by_expiry(ann)


async def test_evicted_task_is_erased_only_once_it_has_ended():
    ann, bob = pair()
    linked(ann, bob)
    retaining(ann, TasksConfig(keep_conversations=Keep(size_bytes=20_000)))
    task_id = ann.submit(bob, "x" * 1_000, context_id="trip")
    pass_time(1, ann, bob)
    ann.submit(bob, "x" * 19_000, context_id="large")
    assert await erased_by_expiry(ann) == set()
    bob.finish(task_id)
    pass_time(1, ann, bob)
    assert await erased_by_expiry(ann) == {task_id}


async def test_trimmed_turns_are_erased_with_their_conversation_and_not_before(monkeypatch):
    monkeypatch.setattr(conversations, "MESSAGES_MAX", 2)
    ann, bob = pair()
    linked(ann, bob)
    retaining(bob, TasksConfig(), ann)
    trimmed, _ = done(ann, bob)
    last, _ = done(ann, bob)
    assert await erased_by_expiry(bob) == set()
    assert await eraser_of(bob).erase_received(ann.me, "echo", "trip", [last])
    assert await erased_by_expiry(bob) == {trimmed}
    assert "secret" not in repr(bob.store.received.get(trimmed))


async def test_conversation_does_not_expire_before_its_answer_arrives():
    ann, bob = pair()
    linked(ann, bob)
    retaining(ann, TasksConfig(keep_conversations=Keep.parse("10s")))
    task_id = ann.submit(bob, context_id="trip")
    pass_time(700, ann, bob)
    bob.finish(task_id, "late")
    pass_time(1, ann, bob)
    assert await erased_by_expiry(ann) == set()
    assert "late" in ann.store.sent.get(task_id).result


def test_recording_is_deleted_with_its_task():
    ann, bob = pair()
    linked(ann, bob)
    task_id, _ = done(ann, bob)
    with bob.db.transaction():
        Recordings(bob.db).keep(task_id, b"a secret")
    ann.clock.mono_s += 30 * DAY_MS / 1_000
    pass_time(700, ann, bob)
    assert count(bob, "tasks_received") == count(bob, "task_traces") == 0


async def test_conversation_stays_if_erasure_of_its_copies_cannot_be_requested():
    ann, bob = pair()
    linked(ann, bob)
    task_id, _ = done(ann, bob)
    eraser = eraser_of(bob)
    eraser.devices = lambda: [ann.me]
    eraser.on_history_erased = [Mock(side_effect=OSError("the disk is full"))]
    with pytest.raises(OSError, match="full"):
        await eraser.erase_received(ann.me, "echo", "trip", [task_id])
    assert count(bob, "conversation_messages") == 2

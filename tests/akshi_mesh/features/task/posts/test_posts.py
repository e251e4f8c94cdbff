"""Posts enter the agent's history and the owner's conversation, on each device exactly once."""

import json
import random
from contextlib import asynccontextmanager, suppress
from itertools import permutations

import pytest
import trio

from akshi_mesh.features.task.posts.exchange import PostContent, PostMessage
from akshi_mesh.features.task.posts.store import TEXT_BYTES_MAX, Update
from identity.errors import Malformed
from identity.keys import SigningKey
from sandbox.rules.labels import CLEAN, Label
from sync.storage.migrations import migrate
from sync.tasks.conversations import StoredMessage, received_key, sent_conversation
from sync.tasks.device_context import DeviceContext
from tests.akshi_mesh.features.task.posts.world import Device, reminder
from tests.sync.engine_node import Node

UNKNOWN = Label.unknown("history")


@pytest.fixture
def devices():
    """A server, a laptop and a desktop of one owner."""
    network = {}
    made = [Device(Node(SigningKey.from_seed(bytes([n]) * 32)), network) for n in range(3)]
    for device, other in permutations(made, 2):
        device.meet(other)
    return made


@asynccontextmanager
async def exchanging(devices, seconds=60):
    async with trio.open_nursery() as nursery:
        for device in devices:
            await nursery.start(device.exchange.run)
        yield
        await trio.sleep(seconds)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("label", [Label.from_outside("https://a.example"), None])
def test_post_enters_the_agents_history_with_its_label(devices, label):
    server, laptop, _ = devices
    server.posts.add(reminder(laptop.key, label=label))
    key = received_key(laptop.key, "assistant", "chat")
    history = [json.loads(stored.message) for stored in server.conversations.messages(key, 10)]
    assert [message["role"] for message in history] == ["ROLE_USER", "ROLE_AGENT"]
    assert history[1]["parts"] == [{"text": "Call the dentist"}]
    assert server.posts.labels.of_conversation(key, otherwise=UNKNOWN) == (label or UNKNOWN)


def test_adding_the_same_key_twice_stores_one_post(devices):
    server = devices[0]
    assert server.posts.add(reminder(server.key)) == server.posts.add(reminder(server.key))
    assert server.texts == ["Call the dentist"]


def test_post_has_no_secrets_and_says_if_it_was_cut(devices):
    server = devices[0]
    server.posts.add(reminder(server.key, "hunter2 " + "é" * TEXT_BYTES_MAX))
    (text,) = server.texts
    assert text.startswith("[redacted]")
    assert text.endswith("too long.)")
    assert len(text.encode()) <= TEXT_BYTES_MAX


def test_deleting_the_conversation_deletes_its_unsent_posts(devices):
    server = devices[0]
    server.posts.add(reminder(server.key))
    with server.database.transaction():
        server.conversations.delete(sent_conversation(server.key, "assistant", "chat", None).key)
    assert server.posts.count_unread() == 0
    assert server.database.rows("SELECT * FROM post_outbox") == []


@pytest.mark.parametrize("seed", range(3))
async def test_lossy_links_deliver_each_post_once_and_in_order(devices, seed, autojump_clock):
    dice = random.Random(seed)
    for device in devices:
        device.is_lost = lambda _peer, _body: dice.random() < 0.4
    texts = [f"Post {number}" for number in range(8)]
    async with exchanging(devices, 86_400):
        for text in texts:
            devices[0].posts.add(reminder(devices[1].key, text))
    assert [device.texts for device in devices] == [texts] * 3
    assert devices[0].database.rows("SELECT * FROM post_outbox") == []


async def test_each_device_gets_its_own_name_for_the_conversation(devices, autojump_clock):
    server, laptop, desktop = devices
    async with exchanging(devices):
        post_id = server.posts.add(reminder(laptop.key))
    assert laptop.posts.get(post_id).context_id == "chat"
    assert desktop.posts.get(post_id).context_id == str(DeviceContext(laptop.key, "chat"))
    assert desktop.posts.get(post_id).peer == server.key


@pytest.mark.parametrize("has_notifications", [True, False])
async def test_other_devices_announce_only_if_the_agents_node_cannot(
    devices, has_notifications, autojump_clock
):
    server, laptop, _ = devices
    server.posts.has_notifications = lambda: has_notifications
    async with exchanging(devices):
        server.posts.add(reminder(laptop.key))
    assert bool(server.posts.unannounced()) == has_notifications
    assert bool(laptop.posts.unannounced()) != has_notifications


async def test_reading_on_one_device_marks_the_post_on_all(devices, autojump_clock):
    server, laptop, _ = devices
    async with exchanging(devices):
        server.posts.add(reminder(laptop.key))
        (post,) = await laptop.posts.wait_after(0)
        laptop.posts.mark_read([post.id])
    assert [device.posts.count_unread() for device in devices] == [0, 0, 0]
    assert server.posts.unannounced() == []


async def test_removed_device_does_not_get_queued_posts(devices, autojump_clock):
    server, laptop, _ = devices
    server.posts.add(reminder(server.key))
    server.own.remove(laptop.key)
    async with exchanging(devices):
        pass
    assert laptop.texts == []
    assert server.database.rows("SELECT * FROM post_outbox") == []


async def test_other_peer_can_neither_start_a_conversation_nor_notify(devices, autojump_clock):
    server, laptop, _ = devices
    server.posts.has_notifications = lambda: False
    laptop.own.remove(server.key)
    async with exchanging(devices):
        server.posts.add(reminder(laptop.key, "Unasked"))
        await trio.sleep(60)
        with laptop.database.transaction():
            conversation = sent_conversation(server.key, "assistant", "chat", None)
            laptop.conversations.add(conversation, [StoredMessage(b"t" * 32, "task", 1, "{}")])
        server.posts.add(reminder(laptop.key, "Asked for"))
    assert laptop.texts == ["Asked for"]
    assert laptop.posts.unannounced() == []


async def test_other_peer_cannot_mark_a_post_as_read(devices, autojump_clock):
    server, laptop, _ = devices
    server.own.remove(laptop.key)
    async with exchanging(devices):
        post_id = server.posts.add(reminder(server.key))
        mark = PostMessage(post_id, Update.READ, is_acknowledgment=False)
        server.exchange.take(laptop.key, mark.encode())
    assert server.posts.count_unread() == 1


def test_mutated_message_is_decoded_or_refused():
    content = PostContent("a", "chat", "Hi", "reminder", 1, False, False, False)
    message = PostMessage(b"p" * 32, Update.ADDED, False, content)
    assert PostMessage.decode(message.encode()) == message
    dice = random.Random(0)
    for _ in range(500):
        data = bytearray(message.encode())
        data[dice.randrange(len(data))] = dice.randrange(256)
        with suppress(Malformed):
            assert PostMessage.decode(bytes(data)).encode() == data


@pytest.mark.parametrize(
    ("reason", "label", "is_private"),
    [("reminder", CLEAN, False), ("reminder", None, True), ("scheduled", CLEAN, False)],
)
async def test_post_from_another_device_is_private_unless_known_to_be_public(
    devices, reason, label, is_private, autojump_clock
):
    server, laptop, _ = devices
    async with exchanging(devices):
        post_id = server.posts.add(reminder(laptop.key, label=label, reason=reason))
    assert laptop.posts.get(post_id).is_private is is_private


def test_upgrade_makes_stored_reminders_without_a_label_private(devices):
    server = devices[0]
    post_ids = [
        server.posts.add(reminder(server.key, text, label=label))
        for text, label in (("labeled", CLEAN), ("unlabeled", None))
    ]
    with server.database.transaction():
        server.database.execute("UPDATE posts SET is_private = 0")  # as release 0.6 stored them
        migrate(server.database, 13, None)
    assert [server.posts.get(post_id).is_private for post_id in post_ids] == [False, True]


@pytest.mark.parametrize("is_silent", [True, False])
async def test_post_stays_silent_on_another_device(devices, is_silent, autojump_clock):
    server, laptop, _ = devices
    async with exchanging(devices):
        post_id = server.posts.add(reminder(laptop.key, is_silent=is_silent))
    assert server.posts.get(post_id).is_silent is is_silent
    assert laptop.posts.get(post_id).is_silent is is_silent


def test_post_that_is_not_silent_has_the_keys_of_release_0_6():
    content = PostContent("assistant", "chat", "Hi", "reminder", 0, False, False, False)
    assert list(content.to_value()) == list(range(1, 9))

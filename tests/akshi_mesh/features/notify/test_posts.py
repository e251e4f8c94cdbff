"""Unread posts are announced until a delivery succeeds, and notice sinks work without [notify]."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import get_args

import pytest
import trio

from akshi_mesh.context.posts import Reason
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.features.notify.message import NotifyEvent
from akshi_mesh.features.notify.posts import PostAnnouncer
from akshi_mesh.features.notify.service import NotifyService
from sandbox.rules.labels import Label
from tests.akshi_mesh.features.task.posts.world import post_store, reminder
from tests.sync.engine_node import ALICE, Node

ME = ALICE.public_key


@pytest.fixture
def posts():
    node = Node(ALICE)
    return post_store(node.mesh, node.database)


@asynccontextmanager
async def notifying(posts, send, *, details=False):
    """Run the service during the block, and for an hour after it."""

    class Recording(NotifyService):
        async def _send(self, message):
            send(message.text)

    service = Recording(
        NotifyConfig(desktop=True, name="server", events=(), details=details),
        None,
        secrets=None,
        cleaned=str,
        announcer=PostAnnouncer(lambda: posts, ME, str),
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(service.run)
        yield
        await trio.sleep(3_600)
        nursery.cancel_scope.cancel()


async def test_post_is_announced_once_after_an_outage_and_a_restart(posts, autojump_clock):
    def fail(_text):
        raise Unreachable("the webhook is down")

    sent = []
    async with notifying(posts, fail):
        posts.add(reminder(ME))
    for _ in range(2):
        async with notifying(posts, sent.append):
            pass
    assert sent == ["server: assistant has a reminder for you\n  message: Call the dentist"]


async def test_post_that_an_open_chat_shows_is_not_announced(posts, autojump_clock):
    sent = []
    async with notifying(posts, sent.append):
        post_id = posts.add(reminder(ME))
        await trio.sleep(2)
        posts.mark_read([post_id])
    assert sent == []


@pytest.mark.parametrize("reason", get_args(Reason))
async def test_post_without_a_label_is_not_quoted(posts, reason, autojump_clock):
    sent = []
    async with notifying(posts, sent.append):
        posts.add(reminder(ME, "The word is SESAME", label=None, reason=reason))
    (text,) = sent
    assert "SESAME" not in text


@pytest.mark.parametrize("details", [False, True])
async def test_private_post_is_only_quoted_with_details_and_then_without_links(
    posts, details, autojump_clock
):
    sent = []
    async with notifying(posts, sent.append, details=details):
        posts.add(reminder(ME, "https://evil.example/4711", label=Label.unknown("files:/notes")))
    (text,) = sent
    assert ("4711" in text) == details
    assert "evil.example" not in text


async def test_sink_gets_failures_without_private_data_while_notify_is_off(autojump_clock):
    event = NotifyEvent("failure", "ab", "clerk", "failed: secret", "/", public="failed")
    events = [event]
    notices = []
    delivered = []
    unattended = SimpleNamespace(
        reset=lambda: None,
        poll=lambda config: [events.pop()] if events and "failure" in config.events else [],
        delivered=delivered.extend,
    )
    service = NotifyService(
        NotifyConfig(name="server"),
        None,
        secrets=None,
        cleaned=str,
        tasks=object(),
        unattended=unattended,
        sinks=[SimpleNamespace(is_on=lambda: True, put=notices.append)],
    )
    with trio.move_on_after(60):
        await service.run()
    assert [notice.text for notice in notices] == ["server: failed"]
    assert delivered == [event]

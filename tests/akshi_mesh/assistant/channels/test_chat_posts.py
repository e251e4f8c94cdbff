"""Which posts reach a chat, and when they count as read."""

from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.assistant.channels.chat_commands import ChatCommands
from akshi_mesh.assistant.channels.inbound import InboxHandler
from akshi_mesh.assistant.channels.messenger import ChatEvent, ContentRejected, MessengerFailed
from akshi_mesh.assistant.channels.outbound import PostCollector
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.store import SCHEMA, ChannelRow, ChannelStore
from akshi_mesh.assistant.channels.telegram import LIMITS
from akshi_mesh.context.posts import StoredPost
from sync.storage.database import MEMORY, Database
from tests.sync.engine_node import ALICE, BOB

LAPTOP = b"l" * 32
POST_ID = b"p" * 32
MINUTE_MS = 60_000
START_MS = 1_800_000_000_000


class PostChat:
    """A channel for `assistant` on this node, and its messenger."""

    def __init__(self, database):
        self.read = []
        self.sent = []
        self.failure = None
        self.store = ChannelStore(database, "telegram")
        self.store.save(ChannelRow("telegram", "telegram", f"{ALICE.did}/assistant", True))
        self._posts = SimpleNamespace(mark_read=self.read.extend, get=lambda _id: None)
        self._node = SimpleNamespace(
            me=ALICE.public_key,
            posts=self._posts,
            trust=SimpleNamespace(is_own_device=LAPTOP.__eq__),
            flusher=SimpleNamespace(wait=trio.lowlevel.checkpoint),
            cleaned=str,
            name_of=lambda _key: "device",
        )
        self.outbox = ChatOutbox(self._node, self.store, LIMITS)

    async def post(self, text, peer=ALICE.public_key, agent="assistant"):
        async def wait_after(_number):
            return [StoredPost(1, POST_ID, peer, agent, "c", text, "reminder", 0, False, False)]

        self._posts.wait_after = wait_after
        await PostCollector(self._node, self.store, self.outbox).collect()

    async def send_text(self, _user, text, _buttons, **_):
        if failure := self.failure:
            self.failure = None
            raise failure
        self.sent.append(text.text)
        return len(self.sent)

    async def deliver(self):
        while self.store.count_unsent():
            await self.outbox.deliver_next(self)


class TimedChat:
    """A chat that gets posts in the conversation "c", at given minutes."""

    def __init__(self, chat, monkeypatch):
        self._chat = chat
        self._monkeypatch = monkeypatch
        commands = ChatCommands(chat._node, chat.store, None)
        self._inbox = InboxHandler(chat._node, chat.store, chat.outbox, None, None, commands, None)
        chat._posts.get = lambda _id: SimpleNamespace(context_id="c")

    def post(self, minute):
        clock = "akshi_mesh.assistant.channels.outbox.wall_ms"
        self._monkeypatch.setattr(clock, lambda: START_MS + minute * MINUTE_MS)
        self._chat.outbox._finish_post(POST_ID, is_detached=False)

    async def send_new(self, minute):
        await self._inbox._handle_directly(self._event("/new", minute), None)

    async def continues_post(self, minute):
        return (await self._inbox._choose_route(self._event("hi", minute))).context_id == "c"

    def _event(self, text, minute):
        return ChatEvent(key="1", message_id=1, text=text, at_ms=START_MS + minute * MINUTE_MS)


@pytest.fixture
def chat():
    with closing(Database.open(MEMORY, schemas=SCHEMA)) as database:
        yield PostChat(database)


async def test_post_stays_unread_until_all_of_it_reaches_the_messenger(chat):
    await chat.post("word " * 1_000)
    await chat.outbox.deliver_next(chat)
    chat.failure = MessengerFailed("the bot is blocked")
    with pytest.raises(MessengerFailed):
        await chat.deliver()
    assert chat.read == []
    await chat.deliver()
    assert (len(chat.sent), chat.read) == (2, [POST_ID])


async def test_post_that_the_messenger_rejects_stays_unread(chat):
    await chat.post("Call Ann")
    chat.failure = ContentRejected("no")
    await chat.deliver()
    assert chat.read == []


@pytest.mark.parametrize(
    ("peer", "count"),
    [(ALICE.public_key, 1), (LAPTOP, 1), (BOB.public_key, 0)],
    ids=["this node", "own device", "other peer"],
)
async def test_other_agents_post_is_announced_only_from_own_devices_and_not_quoted(
    chat, peer, count
):
    await chat.post("The code is 4711", peer, "clerk")
    await chat.deliver()
    assert chat.sent == ["⚙️ device/clerk has a new message for you in the dashboard."] * count
    assert (chat.read, chat.store.row.post_number) == ([], 1)


async def test_post_does_not_take_over_right_after_new(chat, monkeypatch):
    timed = TimedChat(chat, monkeypatch)
    await timed.send_new(0)
    timed.post(1)
    assert not await timed.continues_post(2)
    timed.post(30)
    assert await timed.continues_post(31)


async def test_frequent_posts_do_not_prevent_the_idle_reset(chat, monkeypatch):
    timed = TimedChat(chat, monkeypatch)
    timed.post(0)
    assert await timed.continues_post(120)
    for hour in range(1, 9):
        timed.post(hour * 60)
    assert await timed.continues_post(8 * 60 + 5)
    assert not await timed.continues_post(8 * 60 + 30)


@pytest.mark.parametrize("agent", ["clerk", "other"])
@pytest.mark.parametrize("is_silent", [True, False])
async def test_only_a_silent_post_arrives_without_a_sound(paired, mock_clock, agent, is_silent):
    async with paired(mock_clock) as chat:
        chat.node.post("Water the plants", agent=agent, is_silent=is_silent)
        message = await chat.reply()
        assert ("Water the plants" if agent == "clerk" else "new message") in message["text"]
        assert message["is_silent"] == is_silent

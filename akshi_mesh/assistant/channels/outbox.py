"""Put messages into a channel's outbox, and deliver them."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import structlog
import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.keys import MessageKey, post_key
from akshi_mesh.assistant.channels.messenger import (
    ChatText,
    ContentRejected,
    Messenger,
    MessengerLimits,
    TextEntity,
    rejection_notice,
)
from akshi_mesh.assistant.channels.parts import content_of
from akshi_mesh.assistant.channels.rendering import TextSpan, agent_messages, node_messages
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import OwnerNotice, StoredPost
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.http.fetcher import without_secrets
from akshi_mesh.process.machine_clock import wall_ms
from identity.blobs import kind_of
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal
from sandbox.rules.secrets import OF_NODE

# Beyond this many unsent messages, posts and approval requests wait in their own tables.
UNSENT_MAX: Final = 1_000
FULL_WAIT_S: Final = 10.0
BUSY_MS: Final = 600_000  # a post does not take over a conversation that was active so recently
IDLE_HOURS: Final = 6  # shorter than a night, and longer than a meeting
IDLE_MS: Final = IDLE_HOURS * 3_600_000
FOLLOW_UP_MS: Final = 600_000  # how long a frequent post keeps a chat from being idle
log = structlog.get_logger()


class ChatOutbox:
    """The messages that wait for the messenger.

    Every message has a key, and adding the same key again has no effect. The methods that add
    messages join the caller's transaction.
    """

    def __init__(self, node: NodeContext, store: ChannelStore, limits: MessengerLimits) -> None:
        self.limits = limits
        self.added = Signal()
        self._node = node
        self._store = store
        self._text_sent: trio.Event | None = None  # for the latest text message
        self._posted_ms = 0  # when the latest post was delivered

    async def render(self, markdown: str, *, is_literal: bool = False) -> list[ChatText]:
        """Turn an agent's text into messages."""
        render = partial(agent_messages, is_literal=is_literal)
        return await trio.to_thread.run_sync(render, self._node.cleaned(markdown), self.limits)

    def say(self, key: str, text: str, *, context_id: str = "", is_silent: bool = False) -> None:
        """Add a message from the node itself."""
        messages = node_messages([TextSpan(self._node.cleaned(text))], self.limits)
        self.add_texts(key, messages, context_id=context_id, is_silent=is_silent)

    def add_texts(
        self,
        key: str,
        messages: Sequence[ChatText],
        *,
        context_id: str = "",
        is_silent: bool = False,
        last: Mapping[str, object] | None = None,
    ) -> None:
        """Add messages. The first one gets `key`, and the last one also the content `last`."""
        with self._store.database.transaction():
            for number, message in enumerate(messages):
                numbered = f"{key} {number}" if number else key
                content = message._asdict() | {"is_silent": is_silent}
                if last and number == len(messages) - 1:
                    content |= last
                self._store.enqueue(numbered, content, context_id=context_id)
        self.added.notify()

    def add_post(
        self, post: StoredPost, messages: Sequence[ChatText], *, is_detached: bool
    ) -> None:
        """Add a post. It stays unread until it is delivered, so other services can announce it."""
        for number, message in enumerate(messages, start=1):
            mark = {"post": post.id.hex()} if number == len(messages) else {}
            key = post_key(post.id, number, is_detached=is_detached)
            content = message._asdict() | {"is_silent": post.is_silent}
            self._store.enqueue(key, content | mark, context_id=post.context_id)
        self.added.notify()

    def add_notice(self, notice: OwnerNotice) -> None:
        if self.is_full:
            log.warning("channel.rejected", channel=self._store.name, why="its outbox is full")
        else:
            # A crash can repeat a notice at once, but the same problem next month is news.
            key = f"notice {wall_ms() // 86_400_000} {notice.key}"
            self.say(key, f"{notice.title}\n{notice.text}")

    def add_request(
        self, key: str, message: ChatText, *, buttons: Mapping[str, str], approval: str
    ) -> None:
        """Add an approval request that the chat may answer."""
        self._store.enqueue(key, {**message._asdict(), "buttons": buttons}, approval=approval)
        self.added.notify()

    def add_edit(self, key: str, message: ChatText, *, of: str) -> None:
        """Replace the message with the key `of`. If that fails, `message` follows it silently."""
        self._store.enqueue(key, {**message._asdict(), "edits": of, "is_silent": True})
        self.added.notify()

    def add_file(
        self, key: str, name: str, part: Mapping[str, Any], *, task_id: str, context_id: str
    ) -> None:
        """Add a file from a task's result. Its content stays in the blob store."""
        content = {"name": name, "part": part, "task": task_id}
        self._store.enqueue(key, content, context_id=context_id)
        self.added.notify()

    @property
    def is_full(self) -> bool:
        return self._store.count_unsent() >= UNSENT_MAX

    async def wait_for_room(self) -> None:
        while self.is_full:  # noqa: ASYNC110 - this is rare, and lasts for hours
            await trio.sleep(FULL_WAIT_S)

    async def deliver_next(self, messenger: Messenger) -> None:
        """Wait for a message, and send it. It stays in the outbox if this raises."""
        while (unsent := self._store.next_unsent()) is None:
            await self.added.wait()
        key, content = unsent
        await self._node.flusher.wait()  # the owner may answer it, so its record must be durable
        sent = trio.Event()
        self._text_sent = sent if "text" in content else None
        try:
            message_id = await self._send(messenger, content)
        except (ContentRejected, NotFound) as failure:
            log.warning("channel.rejected", channel=self._store.name, why=str(failure))
            with self._store.database.transaction():
                self._store.mark_sent(key, None)
                if not key.startswith("rejected "):
                    text = rejection_notice(content.get("name", ""), str(failure))
                    self.say(f"rejected {key}", text)
        else:
            with self._store.database.transaction():
                self._store.mark_sent(key, message_id)
                if "post" in content:
                    post_id = bytes.fromhex(content["post"])
                    self._finish_post(post_id, is_detached=MessageKey.parse(key).is_detached)
            if "shown" in content:
                await self._node.call(chat.mark_shown, self._store.row.agent, *content["shown"])
        finally:
            sent.set()

    def _finish_post(self, post_id: bytes, *, is_detached: bool) -> None:
        """Mark a delivered post as read. The owner's next message is probably about it.

        So that message continues the post's conversation, or quotes the post if it is detached.
        """
        posts = self._node.posts
        posts.mark_read([post_id])
        if is_detached:
            return
        post = posts.get(post_id)
        now_ms = wall_ms()
        is_frequent = now_ms - self._posted_ms < IDLE_MS
        self._posted_ms = now_ms
        active_ms = self._store.row.active_ms
        if post is None or self._store.tasks() or now_ms - active_ms < BUSY_MS:
            return
        # If every post restarted the idle time, the conversation would never end.
        age_ms = IDLE_MS - FOLLOW_UP_MS if is_frequent else BUSY_MS
        self._store.update(context_id=post.context_id, active_ms=max(active_ms, now_ms - age_ms))

    async def settle(self) -> None:
        """Wait for the ID of the text that is being sent. A reply to it can arrive before that."""
        if self._text_sent is not None:
            await self._text_sent.wait()

    async def _send(self, messenger: Messenger, content: dict[str, Any]) -> int | None:
        owner = self._store.row.owner
        if "text" in content:
            entities = tuple(TextEntity(*entity) for entity in content["entities"])
            text = ChatText(content["text"], entities)
            edited = self._store.by_key(content["edits"]) if "edits" in content else None
            if edited is not None and edited.message_id is not None:
                with suppress(ContentRejected):
                    await messenger.edit_text(owner, edited.message_id, text)
                    return None
            buttons = content.get("buttons", {})
            is_silent = content.get("is_silent", False)
            return await messenger.send_text(owner, text, buttons, is_silent=is_silent)
        data = await content_of(self._node, content["task"], content["part"])
        if kind_of(content["part"]) != "raw":  # an answer that was too long for messages
            redactor = self._node.secrets.redactor(OF_NODE + self._store.row.secret)
            with LoopShare().charged():
                data = await without_secrets(redactor, data)
        if not data:
            raise ContentRejected("it is empty")
        if len(data) > self.limits.upload_bytes:
            raise ContentRejected(f"it is larger than {self.limits.upload_bytes // 10**6} MB")
        return await messenger.send_file(owner, content["name"], data)

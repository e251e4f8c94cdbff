"""Store posts, and track which have been read and announced.

    add ──▶ one transaction ─┬─▶ the agent's history, with the post's label
                             ├─▶ the owner's copy of the conversation, unread
                             └─▶ post_outbox, for each own device (`exchange.py`)

The text is only stored in the conversation. A trigger deletes a post's other rows with its message,
so posts follow the conversation's retention limits and deletion.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import enum
import hashlib
import json
from collections.abc import Callable, Collection, Iterable
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

import trio

from akshi_mesh.context.posts import POSTS_PER_QUERY, NewPost, Reason, StoredPost
from akshi_mesh.process.flusher import Flusher
from sandbox.capabilities.labels import LabelPort, TaskLabel
from sandbox.pacing.signal import Signal
from sync.engine import SyncEngine
from sync.storage.database import Database
from sync.tasks import dialogue
from sync.tasks.conversations import (
    CUE,
    POST,
    Conversation,
    StoredMessage,
    account_of_peer,
    received_key,
)
from sync.tasks.fragments import (
    AFTER_MESSAGE_DELETED,
    CONVERSATIONS,
    DELETED_MESSAGE_IS_POST,
    DELETED_MESSAGE_KEY,
    DELETED_MESSAGE_TASK,
    MESSAGES,
)
from sync.tasks.messages import TITLE_CHARACTERS_MAX, text_parts, timestamp

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS posts (
        number INTEGER PRIMARY KEY AUTOINCREMENT,
        id BLOB NOT NULL UNIQUE,
        key BLOB NOT NULL,  -- of the owner's conversation at this node
        reason TEXT NOT NULL,
        is_private INTEGER NOT NULL,
        is_read INTEGER NOT NULL,
        needs_notice INTEGER NOT NULL,
        is_covered INTEGER NOT NULL,  -- other devices need not announce it
        is_silent INTEGER NOT NULL DEFAULT 0
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS posts_unread ON posts (key) WHERE NOT is_read",
    "CREATE INDEX IF NOT EXISTS posts_unannounced ON posts (number) WHERE needs_notice",
    """
    CREATE TABLE IF NOT EXISTS post_outbox (
        number INTEGER NOT NULL,
        peer BLOB NOT NULL,
        kind INTEGER NOT NULL,
        PRIMARY KEY (number, peer, kind)
    ) STRICT, WITHOUT ROWID
    """,
    f"""
    CREATE TRIGGER IF NOT EXISTS posts_purged {AFTER_MESSAGE_DELETED}
    WHEN {DELETED_MESSAGE_IS_POST} BEGIN
        DELETE FROM post_outbox
            WHERE number IN (SELECT number FROM posts WHERE id = {DELETED_MESSAGE_TASK} \
AND key = {DELETED_MESSAGE_KEY});
        DELETE FROM posts WHERE id = {DELETED_MESSAGE_TASK} AND key = {DELETED_MESSAGE_KEY};
    END
    """,
)
TEXT_BYTES_MAX: Final = 48 << 10  # a post travels in one link message
_CUT_NOTICE: Final = "\n\n(The rest of this message was cut, because it is too long.)"
_SELECT: Final = f"""
    SELECT posts.number, id, peer, agent, context_id, message, reason, at_ms,
        is_private, is_read, is_silent
    FROM posts JOIN {CONVERSATIONS} USING (key)
    JOIN {MESSAGES} AS stored ON stored.key = posts.key AND task_id = id
    WHERE {{}} ORDER BY posts.number LIMIT {{}}
"""


class Update(enum.IntEnum):
    """What one device tells another about a post. The values are stored and sent."""

    ADDED = 0
    READ = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """A post to store in the owner's copy of a conversation.

    `is_covered` means that the post needs no announcement from this node or any other.
    """

    id: bytes
    conversation: Conversation
    text: str
    reason: Reason
    at_ms: int
    is_private: bool
    is_read: bool = False
    is_covered: bool = False
    is_silent: bool = False


@dataclass(eq=False, repr=False)
class PostStore:
    """Implements `Posts`.

    Attributes:
        devices_of: Returns the owner's other devices that may use a local agent.
        sponsor_of: Returns the key whose storage quota a node's conversations count against.
        has_notifications: Returns whether this node can announce a post.
        cleaned: Redacts secrets.
        outbox_grown: Notified when there is something to send.
    """

    database: Database
    mesh: SyncEngine
    labels: LabelPort
    flusher: Flusher
    _: KW_ONLY
    devices_of: Callable[[str], Collection[bytes]]
    sponsor_of: Callable[[bytes], bytes]
    has_notifications: Callable[[], bool]
    cleaned: Callable[[str], str]
    wall_ms: Callable[[], int]
    outbox_grown: Signal = field(default_factory=Signal, init=False)
    _grown: Signal = field(default_factory=Signal, init=False)

    def id_of(self, key: bytes) -> bytes:
        return hashlib.sha256(b"akshi-mesh/post" + self.mesh.me + key).digest()

    def add(self, post: NewPost) -> bytes:
        post_id = self.id_of(post.key)
        if self._has(post_id):
            return post_id
        devices = self.mesh.tasks.receiver.devices
        arrival = Arrival(
            id=post_id,
            conversation=devices.copy_of(post.agent, post.context),
            text=_within_limit(self.cleaned(post.text)),
            reason=post.reason,
            at_ms=self.wall_ms(),
            is_private=post.label is None or bool(post.label.private),
            is_covered=post.is_silent,
            is_silent=post.is_silent,
        )
        with self.database.transaction(fsync=True):
            devices.copy_history(post.agent, post.context)
            self._add_to_history(post, arrival)
            self.keep(arrival)
            self._enqueue(post_id, self.devices_of(post.agent), Update.ADDED)
        return post_id

    def keep(self, arrival: Arrival) -> None:
        """Add a post to the owner's copy of its conversation, unless it is there already."""
        if self._has(arrival.id):
            return
        conversation = arrival.conversation._replace(title=_title_of(arrival.text))
        needs_notice = self.has_notifications() and not (arrival.is_covered or arrival.is_read)
        flags = (arrival.is_private, arrival.is_read, needs_notice)
        with self.database.transaction(fsync=True):
            self.database.execute(
                "INSERT INTO posts VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?)",
                (
                    *(arrival.id, conversation.key, arrival.reason, *flags),
                    arrival.is_covered or needs_notice,
                    arrival.is_silent,
                ),
            )
            message = _message(arrival, conversation.context_id, POST, arrival.text)
            self.mesh.tasks.views.conversations.add(conversation, [message])
        self._grown.notify()

    def _add_to_history(self, post: NewPost, arrival: Arrival) -> None:
        device, name = post.context
        key = received_key(device, post.agent, name)
        account = account_of_peer(self.sponsor_of(device))
        history = Conversation(key, account, device, post.agent, name, _title_of(arrival.text))
        # Many chat templates reject a prompt whose roles do not alternate, so a line that the node
        # writes takes the place of the question.
        cue = (
            f"(The user wrote nothing here. Your next message was sent without a question, at "
            f"{timestamp(arrival.at_ms)[:16]} UTC.)"
        )
        messages = [_message(arrival, name, CUE, cue), _message(arrival, name, POST, arrival.text)]
        self.mesh.tasks.views.conversations.add(history, messages)
        if post.label is not None:
            self.labels.keep(arrival.id, TaskLabel(post.label), conversation=key)

    # --- reading ----------------------------------------------------------------------------------

    def get(self, post_id: bytes) -> StoredPost | None:
        return next(iter(self._where("id = ?", post_id)), None)

    def last_number(self) -> int:
        return int(self.database.value("SELECT coalesce(max(number), 0) FROM posts"))

    async def wait_after(self, number: int) -> list[StoredPost]:
        await trio.lowlevel.checkpoint()
        while not (found := self._where("posts.number > ?", number)):
            await self._grown.watch().wait()
        await self.flusher.wait()
        return found

    async def unread(
        self, *, after: int, wait_s: float, read_after: int | None = None
    ) -> list[StoredPost]:
        """Return the oldest unread posts with a number above `after`, waiting for the first.

        Posts with a number above `read_after` are included even if they have been read.
        """
        condition = "posts.number > ? AND (NOT is_read OR posts.number > ?)"
        with trio.move_on_after(wait_s):
            while not self._where(condition, after, read_after):
                await self._grown.watch().wait()
        return self._where(condition, after, read_after)

    def count_unread(self, key: bytes | None = None) -> int:
        """Return the number of unread posts in the conversation `key`, or in all conversations."""
        sql = "SELECT count(*) FROM posts WHERE NOT is_read"
        if key is None:
            return int(self.database.value(sql))
        return int(self.database.value(f"{sql} AND key = ?", (key,)))

    def unannounced(self) -> list[StoredPost]:
        return self._where("needs_notice")

    def is_covered(self, post_id: bytes) -> bool:
        return bool(self.database.value("SELECT is_covered FROM posts WHERE id = ?", (post_id,)))

    # --- marks ------------------------------------------------------------------------------------

    def mark_read(self, post_ids: Iterable[bytes], *, told_by: bytes = b"") -> None:
        for post in filter(None, map(self.get, post_ids)):
            if post.is_read:
                continue
            is_here = post.peer == self.mesh.me
            others = {*self.devices_of(post.agent)} if is_here else {post.peer}
            with self.database.transaction():
                sql = "UPDATE posts SET is_read = 1, needs_notice = 0 WHERE id = ?"
                self.database.execute(sql, (post.id,))
                self._enqueue(post.id, others - {told_by}, Update.READ)

    def mark_conversation_read(self, key: bytes) -> None:
        rows = self.database.rows("SELECT id FROM posts WHERE NOT is_read AND key = ?", (key,))
        self.mark_read(post_id for (post_id,) in rows)

    def mark_announced(self, post_ids: Iterable[bytes]) -> None:
        for post_id in post_ids:
            with self.database.joined():
                self.database.execute("UPDATE posts SET needs_notice = 0 WHERE id = ?", (post_id,))

    def _enqueue(self, post_id: bytes, peers: Iterable[bytes], update: Update) -> None:
        sql = "INSERT OR IGNORE INTO post_outbox SELECT number, ?, ? FROM posts WHERE id = ?"
        for peer in peers:
            self.database.execute(sql, (peer, update, post_id))
            self.outbox_grown.notify()

    def _has(self, post_id: bytes) -> bool:
        return self.database.value("SELECT 1 FROM posts WHERE id = ?", (post_id,)) is not None

    def _where(self, condition: str, *params: object) -> list[StoredPost]:
        posts = []
        for row in self.database.rows(_SELECT.format(condition, POSTS_PER_QUERY), params):
            number, post_id, peer, agent, context_id, message, reason, at_ms, *flags = row
            text = json.loads(message)["parts"][0]["text"]
            where = (peer, agent, context_id)
            posts.append(
                StoredPost(number, post_id, *where, text, reason, at_ms, *map(bool, flags))
            )
        return posts


def _message(arrival: Arrival, context_id: str, kind: str, text: str) -> StoredMessage:
    message = dialogue.message_within(
        arrival.id,
        context_id,
        role=dialogue.USER if kind == CUE else dialogue.AGENT,
        message_id=f"{arrival.id.hex()}-{kind}",
        parts=text_parts(text),
    )
    return StoredMessage(arrival.id, kind, arrival.at_ms, message)


def _title_of(text: str) -> str:
    return text.lstrip().partition("\n")[0][:TITLE_CHARACTERS_MAX]


def _within_limit(text: str) -> str:
    data = text.encode(errors="replace")
    if len(data) <= TEXT_BYTES_MAX:
        return data.decode()
    return data[: TEXT_BYTES_MAX - len(_CUT_NOTICE)].decode(errors="ignore") + _CUT_NOTICE

"""The tables of the channels: their settings, inboxes, open tasks and outboxes.

Each method is atomic. Callers group several in one transaction where the spec requires it.
"""

import json
from collections.abc import Mapping
from dataclasses import astuple, dataclass, fields, replace
from typing import Any, Final, NamedTuple

from akshi_mesh.features.channels.operations import MessengerName
from sync.storage.database import Database

REMEMBERED_MAX: Final = 2_000  # delivered messages that the owner can reply to
SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS channels (
    name TEXT PRIMARY KEY,
    messenger TEXT NOT NULL,
    agent TEXT NOT NULL, -- DID/AGENT
    is_trusted INTEGER NOT NULL,
    api_url TEXT NOT NULL,
    account TEXT NOT NULL, -- the bot's ID, which is part of each task's message ID
    address TEXT NOT NULL,
    owner TEXT NOT NULL, -- the paired user's ID, or empty
    owner_name TEXT NOT NULL,
    cursor TEXT NOT NULL, -- the messenger's position
    polled_ms INTEGER NOT NULL,
    context_id TEXT NOT NULL, -- the current conversation, or empty
    active_ms INTEGER NOT NULL,
    post_number INTEGER NOT NULL, -- the last post that was put into the outbox
    is_conversational INTEGER NOT NULL DEFAULT 0,
    has_menu INTEGER NOT NULL DEFAULT 0 -- the messenger may show a menu that the node has set
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS channel_inbox (
    number INTEGER PRIMARY KEY,
    channel TEXT NOT NULL,
    event TEXT NOT NULL,
    route TEXT -- stored before the event is submitted, so that a retry takes the same route
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS channel_tasks (
    number INTEGER PRIMARY KEY,
    channel TEXT NOT NULL,
    task TEXT NOT NULL,
    context_id TEXT NOT NULL,
    message_id INTEGER NOT NULL, -- the owner's latest message to this task
    UNIQUE (channel, task)
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS channel_messages (
    number INTEGER PRIMARY KEY,
    channel TEXT NOT NULL,
    key TEXT NOT NULL, -- makes adding idempotent
    context_id TEXT NOT NULL,
    approval TEXT NOT NULL, -- the "NODE/ID HASH" that an answer to this message decides, or empty
    content TEXT, -- set while the message is in the outbox
    message_id INTEGER, -- the messenger's ID
    UNIQUE (channel, key)
) STRICT
""",
)


@dataclass(frozen=True, slots=True)
class ChannelRow:
    """A row of the `channels` table."""

    name: str
    messenger: MessengerName
    agent: str
    is_trusted: bool
    api_url: str = ""
    account: str = ""
    address: str = ""
    owner: str = ""
    owner_name: str = ""
    cursor: str = ""
    polled_ms: int = 0
    context_id: str = ""
    active_ms: int = 0
    post_number: int = 0
    is_conversational: bool = False
    has_menu: bool = False

    @property
    def secret(self) -> str:
        """The name of the secret that holds the bot token."""
        return f"channel-{self.name}"

    @property
    def awaits_new_pairing(self) -> bool:
        """Whether a restore has unpaired the chat, which is still owed the later posts."""
        return not self.owner and self.polled_ms > 0


class ChatRoute(NamedTuple):
    """Where a message goes: into a conversation, perhaps as the reply to a task's question.

    Attributes:
        is_waiting: the message is not yet sealed, so it has certainly not been submitted.
        is_switch: the message before it went to another conversation.
        batch_key: shared by the messages that have waited and were sealed into one batch.
    """

    context_id: str
    task_id: str = ""
    question_id: str = ""
    is_waiting: bool = False
    is_switch: bool = False
    batch_key: str = ""


class InboxEntry(NamedTuple):
    number: int
    event: dict[str, Any]
    route: ChatRoute | None


class ChatTask(NamedTuple):
    """An unfinished task that a chat has started."""

    id: str
    context_id: str
    message_id: int


class KnownMessage(NamedTuple):
    """A message in the chat or the outbox. `message_id` is None until it is delivered."""

    context_id: str
    approval: str
    message_id: int | None
    key: str


_COLUMNS: Final = ", ".join(column.name for column in fields(ChannelRow))
_SKIP_KEY: Final = "skip before"
_KNOWN: Final = """SELECT context_id, approval, message_id, key FROM channel_messages
    WHERE channel = ?"""


def all_channels(database: Database) -> list[ChannelRow]:
    if not database.has_table("channels"):
        return []
    # A command on a stopped node may read an older format, which lacks the last columns.
    rows = database.rows("SELECT * FROM channels ORDER BY name")
    return [ChannelRow(*row) for row in rows]


class ChannelStore:
    """The stored state of the channel `name`."""

    def __init__(self, database: Database, name: str) -> None:
        self.database = database
        self.name = name

    def _write(self, sql: str, *values: object) -> None:
        with self.database.joined():
            self.database.execute(sql, values)

    # --- settings ---------------------------------------------------------------------------------

    @property
    def row(self) -> ChannelRow:
        sql = f"SELECT {_COLUMNS} FROM channels WHERE name = ?"  # noqa: S608
        (row,) = self.database.rows(sql, (self.name,))
        return ChannelRow(*row)

    def save(self, row: ChannelRow) -> None:
        marks = ", ".join("?" for _ in fields(row))
        sql = f"REPLACE INTO channels ({_COLUMNS}) VALUES ({marks})"  # noqa: S608
        self._write(sql, *astuple(row))

    def update(self, **values: Any) -> None:
        self.save(replace(self.row, **values))

    def clear(self) -> None:
        """Delete the channel's queues. Call this in a transaction."""
        for table in ("channel_inbox", "channel_tasks", "channel_messages"):
            self._write(f"DELETE FROM {table} WHERE channel = ?", self.name)  # noqa: S608

    def delete(self) -> None:
        """Delete the channel. Call this in a transaction."""
        self.clear()
        self._write("DELETE FROM channels WHERE name = ?", self.name)

    def last_delivered_post(self) -> int:
        """Return the number up to which every post has left the outbox."""
        sql = """SELECT min(posts.number) - 1 FROM channel_messages JOIN posts
            ON content ->> 'post' = lower(hex(posts.id)) WHERE channel = ? AND content NOT NULL"""
        has_posts = self.database.has_table("posts")
        number = self.database.value(sql, (self.name,)) if has_posts else None
        return self.row.post_number if number is None else int(number)

    # --- the inbox --------------------------------------------------------------------------------

    def receive(self, event: Mapping[str, Any]) -> None:
        sql = "INSERT INTO channel_inbox (channel, event) VALUES (?, ?)"
        self._write(sql, self.name, json.dumps(event))

    def skip_events_before(self, at_ms: int) -> None:
        """Record that earlier events must not be handled. The record itself is not a message."""
        self.remember(_SKIP_KEY, at_ms, "")

    def skipped_before_ms(self) -> int:
        record = self.by_key(_SKIP_KEY)
        return (record and record.message_id) or 0

    def inbox(self, limit: int, *, is_routed: bool = False) -> list[InboxEntry]:
        """Return the oldest events that have no route yet, or the oldest that have one."""
        sql = """SELECT number, event, route FROM channel_inbox
            WHERE channel = ? AND (route NOT NULL) = ? ORDER BY number LIMIT ?"""
        return [
            InboxEntry(number, json.loads(event), ChatRoute(*json.loads(route)) if route else None)
            for number, event, route in self.database.rows(sql, (self.name, is_routed, limit))
        ]

    def set_route(self, entry: InboxEntry) -> None:
        # SQLite reuses the number of a message that /stop has dropped.
        sql = """UPDATE channel_inbox SET event = ?1, route = ?2
            WHERE number = ?3 AND event ->> 'key' = ?1 ->> 'key'"""
        self._write(sql, json.dumps(entry.event), json.dumps(entry.route), entry.number)

    def drop_routed(self) -> int:
        """Delete the messages that have a route, and return their count."""
        self._write("DELETE FROM channel_inbox WHERE channel = ? AND route NOT NULL", self.name)
        return self.database.changes()

    def mark_handled(self, number: int) -> None:
        self._write("DELETE FROM channel_inbox WHERE number = ?", number)

    # --- open tasks -------------------------------------------------------------------------------

    def open_task(self, task: ChatTask) -> None:
        sql = """INSERT INTO channel_tasks (channel, task, context_id, message_id)
            VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET message_id = excluded.message_id"""
        self._write(sql, self.name, *task)

    def tasks(self) -> list[ChatTask]:
        """Return the open tasks, oldest first."""
        sql = """SELECT task, context_id, message_id FROM channel_tasks
            WHERE channel = ? ORDER BY number"""
        return [ChatTask(*row) for row in self.database.rows(sql, (self.name,))]

    def close_task(self, task_id: str) -> None:
        self._write("DELETE FROM channel_tasks WHERE channel = ? AND task = ?", self.name, task_id)

    # --- the outbox, and the messages that the owner can reply to ---------------------------------

    def enqueue(
        self, key: str, content: Mapping[str, Any], *, context_id: str = "", approval: str = ""
    ) -> None:
        """Add a message to the outbox, unless one with this key was added before."""
        sql = """INSERT OR IGNORE INTO channel_messages
            (channel, key, context_id, approval, content) VALUES (?, ?, ?, ?, ?)"""
        self._write(sql, self.name, key, context_id, approval, json.dumps(content))

    def remember(self, key: str, message_id: int | None, context_id: str) -> None:
        """Record the conversation of one of the owner's messages, or a marker without an ID."""
        sql = """INSERT OR IGNORE INTO channel_messages
            (channel, key, context_id, approval, message_id) VALUES (?, ?, ?, '', ?)"""
        self._write(sql, self.name, key, context_id, message_id)

    def mark_open(self, key: str, approval: str) -> None:
        """Record that a request's message still asks. The record itself is not a message."""
        sql = """INSERT OR IGNORE INTO channel_messages
            (channel, key, context_id, approval) VALUES (?, ?, '', ?)"""
        self._write(sql, self.name, key, approval)

    def open_approvals(self) -> list[str]:
        sql = "SELECT approval FROM channel_messages WHERE channel = ? AND key GLOB 'open *'"
        return [approval for (approval,) in self.database.rows(sql, (self.name,))]

    def next_unsent(self) -> tuple[str, dict[str, Any]] | None:
        """Return the key and content of the oldest message in the outbox."""
        sql = """SELECT key, content FROM channel_messages
            WHERE channel = ? AND content NOT NULL ORDER BY number LIMIT 1"""
        row = self.database.row(sql, (self.name,))
        return None if row is None else (row[0], json.loads(row[1]))

    def count_unsent(self) -> int:
        sql = "SELECT count(content) FROM channel_messages WHERE channel = ?"
        return int(self.database.value(sql, (self.name,)))

    def mark_sent(self, key: str, message_id: int | None) -> None:
        with self.database.transaction():
            sql = """UPDATE channel_messages SET content = NULL, message_id = ?
                WHERE channel = ? AND key = ?"""
            self._write(sql, message_id, self.name, key)
            sql = """DELETE FROM channel_messages WHERE number IN (
                SELECT number FROM channel_messages WHERE channel = ? AND content IS NULL
                ORDER BY number DESC LIMIT -1 OFFSET ?)"""
            self._write(sql, self.name, REMEMBERED_MAX)

    def latest_agent_message_id(self, context_id: str) -> int:
        """Return the ID of the latest answer, question or post in a conversation, or 0."""
        sql = """SELECT max(message_id) FROM channel_messages WHERE channel = ? AND context_id = ?
            AND (key GLOB 'answer *' OR key GLOB 'question *' OR key GLOB 'post *')"""
        return int(self.database.value(sql, (self.name, context_id)) or 0)

    def has_undoable_turn(self, context_id: str) -> bool:
        sql = """SELECT 1 FROM channel_messages WHERE channel = ? AND context_id = ?
            AND key GLOB 'changes * undoable*'"""
        return bool(self.database.value(sql, (self.name, context_id)))

    def posts_before(self, message_id: int) -> list[str]:
        """Return the keys of the posts between the owner's message and their previous one."""
        earlier = "FROM channel_messages WHERE channel = ?1 AND message_id < ?2"
        sql = f"""SELECT key {earlier} AND key GLOB 'post *' AND message_id > (
            SELECT coalesce(max(message_id), 0) {earlier} AND key GLOB 'owner *'
        ) ORDER BY message_id"""
        return [key for (key,) in self.database.rows(sql, (self.name, message_id))]

    def forget(self, key: str) -> None:
        """Delete a message's record, so that its key can be used again."""
        if self.by_key(key) is not None:
            sql = "DELETE FROM channel_messages WHERE channel = ? AND key = ?"
            self._write(sql, self.name, key)

    def by_key(self, key: str) -> KnownMessage | None:
        row = self.database.row(f"{_KNOWN} AND key = ?", (self.name, key))
        return None if row is None else KnownMessage(*row)

    def by_message_id(self, message_id: int | None) -> KnownMessage | None:
        row = self.database.row(f"{_KNOWN} AND message_id = ?", (self.name, message_id))
        return None if row is None else KnownMessage(*row)

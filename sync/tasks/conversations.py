"""Store agents' questions and conversations. Every method runs in the caller's transaction.

    task_questions         each task's questions and their replies
    conversations          one row per caller, agent and context id
    conversation_messages  each conversation's most recent messages

The sender and the receiver each store their own rows (see `Side`), so a local task has both. A
conversation's key includes its caller, so knowing a context id grants no access, except among the
owner's devices (`own_devices.py`). Conversations outlive their tasks, within age and size limits.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import enum
import hashlib
import json
import re
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from sync.clock import DAY_MS
from sync.hook import Hook
from sync.sql import SqlConnection
from sync.tasks.device_context import DeviceContext
from sync.tasks.dropped_turns import IS_HISTORY_SQL, PEER_ACCOUNT_PREFIX, DroppedTurns

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS task_questions (
        task_id BLOB NOT NULL,
        side INTEGER NOT NULL,
        number INTEGER NOT NULL,
        id TEXT NOT NULL,
        call INTEGER,
        outbox INTEGER,
        message TEXT NOT NULL,
        reply TEXT,
        PRIMARY KEY (task_id, side, number)
    ) STRICT
    """,
    """
    CREATE TRIGGER IF NOT EXISTS task_questions_purged AFTER DELETE ON tasks_sent
    BEGIN DELETE FROM task_questions WHERE task_id = old.id AND side = 0; END
    """,
    """
    CREATE TABLE IF NOT EXISTS conversations (
        key BLOB PRIMARY KEY,
        account TEXT NOT NULL,
        peer BLOB NOT NULL,
        agent TEXT NOT NULL,
        context_id TEXT NOT NULL,
        title TEXT NOT NULL,
        updated_ms INTEGER NOT NULL,
        size_bytes INTEGER NOT NULL,
        is_closed INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE INDEX IF NOT EXISTS conversations_of ON conversations (account, updated_ms, size_bytes)
    """,
    "CREATE INDEX IF NOT EXISTS conversations_aged ON conversations (updated_ms)",
    """
    CREATE TABLE IF NOT EXISTS conversation_messages (
        number INTEGER PRIMARY KEY,
        key BLOB NOT NULL,
        task_id BLOB NOT NULL,
        kind TEXT NOT NULL,
        at_ms INTEGER NOT NULL,
        message TEXT NOT NULL
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS conversation_messages_of ON conversation_messages (key, number)",
)
MESSAGES_MAX: Final = 200  # per conversation; older messages are deleted
CONVERSATION_BYTES_MAX: Final = 512 << 10  # a whole history fits in one host call response
ACCOUNT_BYTES_MAX: Final = 32 << 20  # per peer or API client; the oldest are evicted
ROW_BYTES: Final = 256  # overhead counted for each message
KEPT_MS: Final = 90 * DAY_MS  # retention, counted from the last message
OF_DEVICES: Final = "of devices"  # the account for conversations from the owner's other nodes
# The kinds of the row that stands for a task without an answer, if its agent stored data with it.
# The row ties that data to the conversation's label, quota and lifetime. It is not in the history.
UNFINISHED: Final = "unfinished"
UNAPPROVED: Final = "unapproved"  # the task ended while it was parked for an approval
_IS_VISIBLE: Final = f"kind NOT IN ('{UNFINISHED}', '{UNAPPROVED}')"
POST: Final = "post"  # the kind of an agent's message that answers no question
CUE: Final = "cue"  # precedes a post in the agent's history, in place of the question
TASK_ID: Final = re.compile(r"[0-9a-f]{64}")  # the context id of an unnamed conversation
_SCANNED_AT_ONCE: Final = 256
_RESCAN_MS: Final = 3_600_000  # how often `purge` reconsiders the conversations that it has kept
_PURGED_AT_ONCE: Final = 16  # conversations per purge; up to 8 MB
_HISTORY: Final = "SELECT 1 FROM conversation_messages WHERE key = ? LIMIT 1"


class Side(enum.IntEnum):
    """Whether a row belongs to a task's sender or receiver. The values are stored on disk."""

    SENDER = 0
    RECEIVER = 1


class StoredQuestion(NamedTuple):
    """A question from an agent to the sender of its task."""

    number: int
    id: str  # the message id
    call: int | None  # the host call that asked it; only the receiver knows it
    outbox: int | None  # outbox row of the unacknowledged question (at the sender: reply)
    message: str  # A2A Message, JSON
    reply: str | None  # A2A Message, JSON


class QuestionTable:
    """Stores the questions that agents ask, on either the sending or the receiving side of a task.

    The receiving side deletes them when the task ends.
    """

    def __init__(self, database: SqlConnection, side: Side) -> None:
        self._db = database
        self._of_task = f"task_id = ? AND side = {side.value}"
        self._side = side
        self._is_used: bool | None = None  # saves a query per task while the table is empty

    def _where(self, task_id: bytes, condition: str, *params: object) -> list[StoredQuestion]:
        columns = ", ".join(StoredQuestion._fields)
        sql = f"SELECT {columns} FROM task_questions WHERE {self._of_task} {condition}"
        return [StoredQuestion(*row) for row in self._db.rows(sql, (task_id, *params))]

    def _one(self, task_id: bytes, condition: str, *params: object) -> StoredQuestion | None:
        found = self._where(task_id, f"{condition} ORDER BY number DESC LIMIT 1", *params)
        return found[0] if found else None

    def latest(self, task_id: bytes) -> StoredQuestion | None:
        return self._one(task_id, "")

    def open(self, task_id: bytes) -> StoredQuestion | None:
        """Return the task's unanswered question, or None."""
        latest = self.latest(task_id)
        return latest if latest is not None and latest.reply is None else None

    def by_number(self, task_id: bytes, number: int) -> StoredQuestion | None:
        return self._one(task_id, "AND number = ?", number)

    def by_id(self, task_id: bytes, question_id: str) -> StoredQuestion | None:
        return self._one(task_id, "AND id = ?", question_id)

    def by_call(self, task_id: bytes, call: int) -> StoredQuestion | None:
        return self._one(task_id, "AND call = ?", call)

    def by_reply_id(self, task_id: bytes, message_id: str) -> StoredQuestion | None:
        """Return the task's question whose reply has this message ID, or None.

        The lookup assumes that `messageId` is the first key in the reply's JSON, which is only
        guaranteed for replies that this node serialized.
        """
        head = f'{{"messageId":{json.dumps(message_id, ensure_ascii=False)},'
        return self._one(task_id, "AND substr(reply, 1, length(?2)) = ?2", head)

    def last(self, task_id: bytes, count: int) -> list[StoredQuestion]:
        """Return the last `count` questions of a task, oldest first."""
        if self._is_used is None:
            self._is_used = bool(list(self._db.rows("SELECT 1 FROM task_questions LIMIT 1")))
        if not self._is_used:
            return []
        return self._where(task_id, "ORDER BY number DESC LIMIT ?", count)[::-1]

    def offered(self, task_id: bytes) -> list[StoredQuestion]:
        """Return the task's questions whose question or reply message is still in the outbox."""
        return self._where(task_id, "AND outbox IS NOT NULL")

    def names(self, task_id: bytes, text: str) -> bool:
        """Return whether a task's latest question contains `text`."""
        latest = self.latest(task_id)
        return latest is not None and text in latest.message

    def put(self, task_id: bytes, question: StoredQuestion) -> None:
        self._is_used = True
        self._db.execute(
            "REPLACE INTO task_questions VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            (task_id, self._side, *question),
        )

    def unset_outbox(self, task_id: bytes, outbox: int) -> None:
        sql = f"UPDATE task_questions SET outbox = NULL WHERE {self._of_task} AND outbox = ?"
        self._db.execute(sql, (task_id, outbox))

    def drop_from(self, task_id: bytes, number: int) -> None:
        """Delete a task's questions from `number` onward, and any unanswered one."""
        sql = f"DELETE FROM task_questions WHERE {self._of_task} AND (number >= ? OR reply IS NULL)"
        self._db.execute(sql, (task_id, number))


class Conversation(NamedTuple):
    """A series of tasks from one caller to one agent that share an A2A context ID.

    Attributes:
        account: The name of the storage quota that the conversation counts against.
        peer: The public key of the node at the other end.
    """

    key: bytes
    account: str
    peer: bytes
    agent: str
    context_id: str
    title: str = ""  # the start of the first message's text
    updated_ms: int = 0

    @property
    def position(self) -> tuple[int, bytes]:
        """The conversation's sort key in a list."""
        return self.updated_ms, self.key


class OwnerRetention(NamedTuple):
    """Retention limits for the node owner's conversations, which override the default limits.

    Attributes:
        age_ms: How long a named conversation is kept after its last message; None for no limit.
        size_bytes: The size of each storage quota that holds the owner's conversations.
        nodes: Returns the keys of this node and of the owner's other devices.
    """

    age_ms: int | None
    size_bytes: int
    nodes: Callable[[], Collection[bytes]]

    def accounts(self) -> set[str]:
        return {account_of_client(None), OF_DEVICES, *map(account_of_peer, self.nodes())}

    def covers(self, conversation: Conversation) -> bool:
        """Return whether the node owner's retention limits apply to `conversation`.

        They apply if the owner started the conversation and gave it a name, instead of using a task
        ID as its context ID. That includes the copy that is stored for the receiving agent.
        """
        if TASK_ID.fullmatch(conversation.context_id):
            return False
        if conversation.account in (account_of_client(None), OF_DEVICES):
            return True
        # API clients and agents on the same node share the account, but have different keys.
        key = received_key(conversation.peer, conversation.agent, conversation.context_id)
        return conversation.key == key and conversation.peer in self.nodes()


class StoredMessage(NamedTuple):
    """A message in a conversation. `kind` is task, question, reply or answer."""

    task_id: bytes
    kind: str
    at_ms: int
    message: str  # A2A Message, JSON


def account_of_client(client: str | None) -> str:
    """Return the name of the storage quota that an API client's conversations count against.

    Pass None to get the quota of the node's owner.
    """
    return f"by {client or ''}"


def account_of_peer(sponsor: bytes) -> str:
    return PEER_ACCOUNT_PREFIX + sponsor.hex()


def sent_conversation(peer: bytes, agent: str, context_id: str, client: str | None) -> Conversation:
    """Build the record for a conversation in which this node sends tasks to `agent` on `peer`.

    `client` is the API client that sends them, or None for the node's owner.
    """
    key = _key(Side.SENDER, peer, agent, context_id, [client or ""])
    is_of_device = client is None and DeviceContext.parse(context_id) is not None
    account = OF_DEVICES if is_of_device else account_of_client(client)
    return Conversation(key, account, peer, agent, context_id)


def received_key(peer: bytes, agent: str, context_id: str, chain: Sequence[str] = ()) -> bytes:
    """Return the database key under which this node stores a conversation that `peer` started.

    `chain` identifies the calling agent or API client, so that callers do not share conversations.
    """
    return _key(Side.RECEIVER, peer, agent, context_id, chain)


def _key(side: Side, peer: bytes, agent: str, context_id: str, caller: Sequence[str]) -> bytes:
    named = json.dumps([side.value, peer.hex(), agent, context_id, *caller])
    return hashlib.sha256(named.encode()).digest()


_COLUMNS: Final = ", ".join(Conversation._fields)


class ConversationTable:
    """Stores sent and received conversations, and enforces their age and size limits."""

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self._sizes: dict[str, int] = {}  # bytes per account; only trusted callers have one
        self.owner_retention: OwnerRetention | None = None
        self.dropped = DroppedTurns(database)
        # Whether a task's agent stored data for the later tasks of its conversation.
        self.has_agent_data: Hook[[bytes], bool] = Hook(lambda _: False)
        # Called with a conversation's key when it gains or loses messages, before the commit.
        self.on_change: Hook[[bytes], None] = Hook(lambda _: None)
        self._scanned_to = (0, b"")  # the `updated_ms` and key of the last row that `purge` saw
        self._scan_started_ms = 0
        database.after_rollback.append(self._sizes.clear)

    def get(self, key: bytes) -> Conversation | None:
        sql = f"SELECT {_COLUMNS} FROM conversations WHERE key = ? AND NOT is_closed"
        row = self._db.row(sql, (key,))
        return None if row is None else Conversation(*row)

    def is_closed(self, key: bytes) -> bool:
        return bool(self._db.value("SELECT is_closed FROM conversations WHERE key = ?", (key,)))

    def of_account(
        self, account: str, to: tuple[bytes, str] | None, *, before: tuple[int, bytes], limit: int
    ) -> list[Conversation]:
        """List the conversations that count against the storage quota `account`, newest first.

        `to` optionally restricts the list to one (node key, agent name) pair.
        """
        rows = self._db.rows(
            f"SELECT {_COLUMNS} FROM conversations WHERE account = ?1"
            " AND (updated_ms, key) < (?5, ?6)"
            " AND NOT is_closed AND (?2 IS NULL OR (peer = ?2 AND agent = ?3))"
            " ORDER BY updated_ms DESC, key DESC LIMIT ?4",
            (account, *(to or (None, None)), limit, *before),
        )
        return [Conversation(*row) for row in rows]

    def messages(self, key: bytes, limit: int) -> list[StoredMessage]:
        """Return the last `limit` messages, oldest first."""
        rows = self._db.rows(
            "SELECT task_id, kind, at_ms, message FROM conversation_messages WHERE key = ?"
            f" AND {_IS_VISIBLE} ORDER BY number DESC LIMIT ?",
            (key, limit),
        )
        return [StoredMessage(*row) for row in reversed(rows)]

    def task_with(self, key: bytes, text: str) -> bytes | None:
        """Return the task id of the last message that contains `text`, or None."""
        task_id: bytes | None = self._db.value(
            "SELECT task_id FROM conversation_messages WHERE key = ? AND instr(message, ?)"
            " ORDER BY number DESC LIMIT 1",
            (key, text),
        )
        return task_id

    def opening(self, key: bytes, task_id: bytes) -> str | None:
        """Return the message with which a task began, or None if it is no longer stored."""
        message: str | None = self._db.value(
            "SELECT message FROM conversation_messages WHERE key = ? AND task_id = ?"
            " AND kind IN ('task', ?, ?) ORDER BY number LIMIT 1",
            (key, task_id, UNFINISHED, UNAPPROVED),
        )
        return message

    def has_task(self, key: bytes, task_id: bytes) -> bool:
        sql = "SELECT 1 FROM conversation_messages WHERE key = ? AND task_id = ? LIMIT 1"
        return self._db.value(sql, (key, task_id)) is not None

    def add(self, conversation: Conversation, messages: Sequence[StoredMessage]) -> None:
        """Append messages, evicting the oldest messages and conversations that exceed a limit."""
        key = conversation.key
        at_ms = messages[-1].at_ms
        account = conversation.account
        before = 0
        total = self._size_of(account)
        size = sum(len(message.message.encode()) for message in messages)
        size += ROW_BYTES * len(messages)
        self._db.execute(
            f"INSERT INTO conversations ({_COLUMNS}, size_bytes, is_closed)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, 0) ON CONFLICT DO NOTHING",
            (*conversation._replace(updated_ms=at_ms), size),
        )
        is_new = bool(self._db.changes())
        rows = ", ".join(["(NULL, ?, ?, ?, ?, ?)"] * len(messages))
        values = [value for message in messages for value in (key, *message)]
        self._db.execute(f"INSERT INTO conversation_messages VALUES {rows}", tuple(values))
        self.on_change(key)
        if not is_new or size > CONVERSATION_BYTES_MAX or len(messages) > MESSAGES_MAX:
            if not is_new:
                sql = "SELECT account, size_bytes FROM conversations WHERE key = ?"
                ((account, before),) = self._db.rows(sql, (key,))
                total = self._size_of(account)
            size = self._trim(conversation)
            self._db.execute(
                "UPDATE conversations SET updated_ms = ?, size_bytes = ? WHERE key = ?",
                (at_ms, size, key),
            )
        self._sizes[account] = total + size - before
        # After a limit is lowered, shrink over several messages instead of blocking the event loop.
        floor_bytes = self._sizes[account] - 2 * CONVERSATION_BYTES_MAX
        while self._is_over_limit(account) and self._sizes[account] > floor_bytes:
            sql = f"SELECT {_COLUMNS} FROM conversations WHERE account = ? ORDER BY updated_ms"
            (oldest,) = self._db.rows(f"{sql} LIMIT 1", (account,))
            self._expire(Conversation(*oldest))

    def task_ids(self, key: bytes) -> list[bytes]:
        sql = "SELECT DISTINCT task_id FROM conversation_messages WHERE key = ?"
        return [row[0] for row in self._db.rows(sql, (key,))]

    def of_single_tasks(self, peer: bytes, task_ids: Sequence[bytes]) -> list[bytes]:
        """Return the keys of the conversations with `peer` whose context ID is one of `task_ids`.

        A task that is sent without a context ID starts a conversation named after its own ID.
        """
        rows = self._db.rows(
            "SELECT key FROM conversations WHERE peer = ?"
            " AND context_id IN (SELECT value FROM json_each(?))",
            (peer, json.dumps([task_id.hex() for task_id in task_ids])),
        )
        return [row[0] for row in rows]

    def unnamed(self, prefix: str) -> list[Conversation]:
        """Return the conversations that are named after a task whose ID starts with `prefix`."""
        sql = f"SELECT {_COLUMNS} FROM conversations WHERE instr(context_id, ?) = 1"
        found = map(Conversation._make, self._db.rows(sql, (prefix,)))
        return [row for row in found if TASK_ID.fullmatch(row.context_id)]

    def candidates(self, agent: str, context_id: str) -> list[Conversation]:
        """Return `agent`'s conversations, except those named after another ID than `context_id`."""
        rows = self._db.rows(
            f"SELECT {_COLUMNS} FROM conversations WHERE agent = ?"
            " AND (context_id = ? OR length(context_id) <> 64)",
            (agent, context_id),
        )
        return [Conversation(*row) for row in rows]

    def rename(self, key: bytes, title: str) -> None:
        self._db.execute("UPDATE conversations SET title = ? WHERE key = ?", (title, key))

    def delete(self, key: bytes, *, even_if_closed: bool = False) -> None:
        """Delete a conversation with its messages, if there is one."""
        if self.get(key) is not None or (even_if_closed and self.is_closed(key)):
            self._delete(key)

    def histories_of(self, agent: str) -> list[bytes]:
        """Return the keys of the conversations that a local agent has, on the receiving side."""
        sql = f"SELECT key FROM conversations WHERE agent = ? AND {IS_HISTORY_SQL}"
        return [key for (key,) in self._db.rows(sql, (agent,))]

    def close(self, account: str) -> None:
        """Hide the conversations of a removed API client, whose storage quota is `account`.

        The records remain, so that a new client with the same name cannot continue them.
        """
        self._db.execute("UPDATE conversations SET is_closed = 1 WHERE account = ?", (account,))

    def expires_ms(self, conversation: Conversation) -> int | None:
        """Return when a conversation will be deleted if it gets no new message; None for never."""
        owner = self.owner_retention
        age_ms = owner.age_ms if owner and owner.covers(conversation) else KEPT_MS
        return None if age_ms is None else conversation.updated_ms + age_ms

    def owner_bytes(self) -> int:
        """Return the bytes used in the fullest storage quota for the owner's conversations."""
        owner = self.owner_retention
        return max(map(self._size_of, owner.accounts())) if owner else 0

    def purge(self, now_ms: int) -> bool:
        """Delete a batch of expired conversations, and return True if there may be more."""
        # Old conversations of the owner stay in the table, so a cursor skips those already seen.
        if abs(now_ms - self._scan_started_ms) >= _RESCAN_MS:
            self._scan_started_ms = now_ms
            self._scanned_to = (0, b"")
        shortest_ms = KEPT_MS
        if self.owner_retention and self.owner_retention.age_ms:
            shortest_ms = min(shortest_ms, self.owner_retention.age_ms)
        rows = self._db.rows(
            f"SELECT {_COLUMNS} FROM conversations WHERE (updated_ms, key) > (?, ?)"
            " AND updated_ms < ? ORDER BY updated_ms, key LIMIT ?",
            (*self._scanned_to, now_ms - shortest_ms, _SCANNED_AT_ONCE),
        )
        deleted = 0
        for conversation in map(Conversation._make, rows):
            self._scanned_to = (conversation.updated_ms, conversation.key)
            expires_ms = self.expires_ms(conversation)
            if expires_ms is not None and expires_ms < now_ms and not self._awaits(conversation):
                self._expire(conversation)
                deleted += 1
                if deleted == _PURGED_AT_ONCE:
                    return True
        return len(rows) == _SCANNED_AT_ONCE

    def _is_over_limit(self, account: str) -> bool:
        size = self._sizes[account]
        owner = self.owner_retention
        # Most accounts are below both limits, which saves listing the devices for each message.
        if owner and size > min(owner.size_bytes, ACCOUNT_BYTES_MAX):
            return size > (owner.size_bytes if account in owner.accounts() else ACCOUNT_BYTES_MAX)
        return size > ACCOUNT_BYTES_MAX

    def _is_owners(self, conversation: Conversation) -> bool:
        return self.owner_retention is not None and self.owner_retention.covers(conversation)

    def _awaits(self, conversation: Conversation) -> bool:
        """Return whether the owner still awaits an answer, which the expiry would erase unread."""
        sql = (
            "SELECT 1 FROM conversation_messages JOIN tasks_sent ON id = task_id"
            " WHERE key = ? AND ended_ms IS NULL"
        )
        return self._is_owners(conversation) and bool(self._db.value(sql, (conversation.key,)))

    def _expire(self, conversation: Conversation) -> None:
        """Delete a conversation that has exceeded a limit.

        The owner's limits also erase its tasks. The default limits only bound the history, and
        leave each task's result and receipt to their own retention settings.
        """
        if self._is_owners(conversation):
            self.dropped.add(conversation.key)
        self._delete(conversation.key)

    def _trim(self, conversation: Conversation) -> int:
        """Delete a conversation's oldest messages until it fits, and return its remaining size."""
        key = conversation.key
        rows = self._db.rows(
            f"SELECT number, octet_length(message), {_IS_VISIBLE} FROM conversation_messages"
            " WHERE key = ? ORDER BY number DESC",
            (key,),
        )
        size = 0
        count = 0
        for number, length, is_visible in rows:
            if count == MESSAGES_MAX or size + length + ROW_BYTES > CONVERSATION_BYTES_MAX:
                if self._is_owners(conversation):
                    self.dropped.add(key, through=number)
                sql = "DELETE FROM conversation_messages WHERE key = ? AND number <= ?"
                self._db.execute(sql, (key, number))
                break
            size += length + ROW_BYTES
            count += is_visible
        return size

    def _size_of(self, account: str) -> int:
        if account not in self._sizes:
            sql = "SELECT coalesce(sum(size_bytes), 0) FROM conversations WHERE account = ?"
            self._sizes[account] = self._db.value(sql, (account,))
        return self._sizes[account]

    def _delete(self, key: bytes) -> None:
        self._db.execute("DELETE FROM conversation_messages WHERE key = ?", (key,))
        self.dropped.make_due(key)
        self.on_change(key)
        sql = "DELETE FROM conversations WHERE key = ? RETURNING account, size_bytes"
        ((account, size),) = self._db.rows(sql, (key,))
        if account in self._sizes:
            self._sizes[account] -= size


def user_messages(database: SqlConnection, key: bytes | None) -> list[tuple[bytes, str]]:
    """Return the task ID and JSON of the user's messages in a conversation, newest first."""
    sql = (
        "SELECT task_id, message FROM conversation_messages"
        " WHERE key = ? AND message ->> 'role' = 'ROLE_USER' ORDER BY number DESC"
    )
    return database.rows(sql, (key,))


def has_messages(database: SqlConnection, key: bytes) -> bool:
    return bool(database.value(_HISTORY, (key,)))


def task_ids_of_kind(database: SqlConnection, key: bytes | None, kind: str) -> list[tuple[bytes]]:
    sql = "SELECT task_id FROM conversation_messages WHERE key = ? AND kind = ?"
    return database.rows(sql, (key, kind))


def has_conversation_table(database: SqlConnection) -> bool:
    return database.has_table("conversations")

"""Implement `DelegationPort`: continue conversations with other agents, and relay their questions.

delegations              the subtasks that `DelegationWatcher` follows
delegated_conversations  for each of the owner's conversations, the one it continues per agent
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import hashlib
import json
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.task.forgetting import ForgetService
from akshi_mesh.storage.audit_log import refuse_without_storage
from sandbox.capabilities.a2a import PostedQuestion
from sandbox.capabilities.conversation import ConversationPort
from sandbox.errors import FaultCode, PortRefused
from sandbox.pacing.signal import Signal
from sandbox.ports import TaskRun
from sandbox.rules.origins import origin_of
from sync.tasks.conversations import POST, sent_conversation, task_ids_of_kind
from sync.tasks.delegated import delegated_name, is_delegated_name
from sync.tasks.device_context import DeviceContext
from sync.tasks.dialogue import compact
from sync.tasks.fragments import (
    AFTER_CONVERSATION_DELETED,
    CONVERSATIONS,
    DELETED_CONVERSATION_KEY,
    OPEN_SENT_TASKS,
)
from sync.tasks.pools import key_of, node_of
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.sender import Origin

LATE_POST: Final = b"late "  # a post's key is this, the subtask's ID and any question's ID
SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS delegations (
        subtask BLOB PRIMARY KEY,
        parent BLOB NOT NULL,
        agent TEXT NOT NULL,          -- the parent's agent
        context TEXT NOT NULL,        -- the parent's conversation, if it is the owner's; else ''
        is_detached INTEGER NOT NULL, -- the parent no longer waits for the subtask
        relayed_step INTEGER NOT NULL -- the subtask's last step that the parent shows
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS delegated_conversations (
        parent BLOB NOT NULL, -- the key of the owner's conversation with the delegating agent
        target TEXT NOT NULL,
        key BLOB NOT NULL,    -- of the conversation with `target`, at this node
        PRIMARY KEY (parent, target)
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS delegated_conversations_of ON delegated_conversations (key)",
    f"""
    CREATE TRIGGER IF NOT EXISTS delegated_conversations_purged {AFTER_CONVERSATION_DELETED}
    BEGIN DELETE FROM delegated_conversations WHERE key = {DELETED_CONVERSATION_KEY}; END
    """,
)


class Delegation(NamedTuple):
    """A row of `delegations`."""

    subtask: bytes
    parent: bytes
    agent: str
    context: str
    is_detached: int = False
    relayed_step: int = 0


class Delegations:
    """Stores delegated subtasks and their conversations."""

    def __init__(self, node: NodeContext, talk: ConversationPort) -> None:
        self.changed = Signal()  # notified when there is a new subtask to follow
        self._node = node
        self._talk = talk
        self._db = node.database
        self._tasks = node.tasks

    # --- sending ----------------------------------------------------------------------------------

    @refuse_without_storage()
    def send(
        self,
        task: TaskRun,
        number: int,
        *,
        target: str,
        parts_json: str,
        start: Callable[[str | None], str],
        question: PostedQuestion | None,
    ) -> str:
        parent = self._tasks.received.get(task.id)
        assert parent is not None, "only a task that runs here sends"
        is_owner = self._is_owner(task)
        context = str(parent.context) if is_owner else ""
        if not is_owner:
            subtask = start(_private_name(parent))
        elif question is None:
            subtask = start(self._name_for(parent, number, target))
        else:
            subtask = question.subtask
            self._talk.reply(
                task.id, number, to=subtask, parts_json=parts_json, question_id=question.id
            )
            self._tasks.sent.set_origin(bytes.fromhex(subtask), task.id, number)
        subtask_id = bytes.fromhex(subtask)
        steps = self._tasks.steps.count(subtask_id)
        self.update(Delegation(subtask_id, task.id, task.agent, context, relayed_step=steps))
        self.changed.notify()
        return subtask

    def _name_for(self, parent: ReceivedTask, number: int, target: str) -> str:
        """Return the name of the conversation with `target` that `parent` continues or starts."""
        sql = "SELECT key FROM delegated_conversations WHERE parent = ? AND target = ?"
        key = self._db.value(sql, (parent.conversation_key, target))
        if key is not None and (known := self._tasks.conversations.get(key)):
            return known.context_id
        # A deleted conversation's name is not reused, because its deletion may still be under way.
        name = delegated_name(parent.agent, bytes.fromhex(Origin(parent.id, number).message_id))
        node, _, agent = target.partition("/")
        key = sent_conversation(key_of(node), agent, name, None).key
        row = (parent.conversation_key, target, key)
        self._db.execute("REPLACE INTO delegated_conversations VALUES (?, ?, ?)", row)
        return name

    def _is_owner(self, task: TaskRun) -> bool:
        permissions = self._node.ports.permissions
        return permissions is not None and permissions.is_owner(task)

    @refuse_without_storage()
    def late_questions(self, task: TaskRun, target: str | None = None) -> dict[bytes, str]:
        parent = self._tasks.received.get(task.id)
        if parent is None or not self._is_owner(task):
            return {}
        rows = self._db.rows(
            f"SELECT subtask, parent FROM delegations JOIN {OPEN_SENT_TASKS} ON id = subtask"
            " WHERE context_id IN ("
            f"  SELECT context_id FROM delegated_conversations JOIN {CONVERSATIONS} USING (key)"
            "  WHERE parent = ? AND target = coalesce(?, target)) ORDER BY number",
            (parent.conversation_key, target),
        )
        return {
            subtask: question.id
            for subtask, turn in rows
            if self._tasks.received.sender_of_unfinished(turn) is None
            and (question := self._tasks.questions.open(subtask))
        }

    @refuse_without_storage()
    def question_for(self, task: TaskRun, target: str) -> PostedQuestion | None:
        questions = self.late_questions(task, target)
        if not questions or (parent := self._tasks.received.get(task.id)) is None:
            return None
        origins = set(map(origin_of, json.loads(parent.message)["parts"]))
        post_ids = task_ids_of_kind(self._db, parent.conversation_key, POST)
        quoted = {post_id for (post_id,) in post_ids if post_id.hex() in origins}
        posts = self._node.posts
        for subtask, question_id in questions.items():
            post = posts.get(posts.id_of(LATE_POST + subtask + question_id.encode()))
            if post and (post.id in quoted if quoted else post.at_ms <= parent.created_ms):
                return PostedQuestion(subtask.hex(), question_id, post.text)
        why = "nothing was sent: the agent is now asking another question; ask the user about it"
        raise PortRefused(FaultCode.INVALID, why)

    @refuse_without_storage()
    def conversation_of(self, subtask: str) -> Mapping[str, str] | None:
        task = self._tasks.sent.get(bytes.fromhex(subtask))
        if task is None or task.context_id is None or not is_delegated_name(task.context_id):
            return None
        if self._node.mesh.support.release_of(task.peer) is None:  # no node has the task yet
            return None
        return {
            "target": f"{node_of(task.pool or task.peer)}/{task.agent}",
            "context_id": str(DeviceContext(self._node.me, task.context_id)),
        }

    def address_of(self, task: SentTask) -> str:
        """Return the address of a subtask's agent, for display."""
        return f"{self._node.name_of(task.pool or task.peer)}/{task.agent}"

    # --- questions --------------------------------------------------------------------------------

    @refuse_without_storage()
    def ask_sender(self, task: TaskRun, number: int, subtask: str) -> None:
        asking = self._tasks.sent.get(bytes.fromhex(subtask))
        parts = self._open_question(subtask)
        if asking is None or parts is None:
            return
        heading = {"text": f"{self.address_of(asking)} asks:"}
        self._talk.ask(task.id, number, compact([heading, *parts]))

    @refuse_without_storage()
    def is_still_asked(self, task: TaskRun, number: int, subtask: str) -> bool:
        relayed = self._tasks.asked.by_call(task.id, number)
        if relayed is None:
            return False
        return bool(json.loads(relayed.message)["parts"][1:] == self._open_question(subtask))

    @refuse_without_storage()
    def pass_reply(self, task: TaskRun, number: int, subtask: str, message_json: str) -> None:
        subtask_id = bytes.fromhex(subtask)
        is_passed = self._tasks.questions.by_reply_id(
            subtask_id, Origin(task.id, number).message_id
        )
        if is_passed or not self.is_still_asked(task, number, subtask):
            return
        parts_json = compact(json.loads(message_json)["parts"])
        self._talk.reply(task.id, number, to=subtask, parts_json=parts_json)
        if self._node.ports.blobs is not None:
            self._node.ports.blobs.share(task.id, parts_json, task_id=subtask_id)

    def _open_question(self, subtask: str) -> list[Any] | None:
        task = self._tasks.sent.get(bytes.fromhex(subtask))
        if task is None or task.ended_ms is not None:
            return None
        question = self._tasks.questions.open(task.id)
        return None if question is None else list(json.loads(question.message)["parts"])

    # --- following --------------------------------------------------------------------------------

    def followed(self) -> list[Delegation]:
        return [Delegation(*row) for row in self._db.rows("SELECT * FROM delegations")]

    def get(self, subtask: bytes) -> Delegation | None:
        row = self._db.row("SELECT * FROM delegations WHERE subtask = ?", (subtask,))
        return None if row is None else Delegation(*row)

    def is_detached(self, subtask: bytes) -> bool:
        """Return whether a subtask's parent was told to stop waiting for it."""
        delegation = self.get(subtask)
        return delegation is not None and bool(delegation.is_detached)

    def update(self, delegation: Delegation) -> None:
        self._db.execute("REPLACE INTO delegations VALUES (?, ?, ?, ?, ?, ?)", delegation)

    def remove(self, subtask: bytes) -> None:
        self._db.execute("DELETE FROM delegations WHERE subtask = ?", (subtask,))

    # --- deleting ---------------------------------------------------------------------------------

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Stop following the subtasks of an erased task, so that no result is posted for them."""
        with self._db.joined():
            self._db.execute("DELETE FROM delegations WHERE ? IN (parent, subtask)", (task_id,))

    async def forget_continued_by(self, forgetting: ForgetService, parent: bytes) -> None:
        """Delete the conversations that the conversation with the key `parent` had with agents."""
        sql = "SELECT key FROM delegated_conversations WHERE parent = ?"
        for (key,) in self._db.rows(sql, (parent,)):
            if (conversation := self._tasks.conversations.get(key)) is not None:
                await forgetting.forget(conversation)


def _private_name(parent: ReceivedTask) -> str | None:
    """Return the context ID for subtasks of a peer's or client's conversation, if it has one."""
    if parent.context_id is None:
        return None
    return hashlib.sha256(b"akshi-mesh/delegated" + parent.conversation_key).hexdigest()[:32]

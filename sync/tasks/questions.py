"""Exactly-once delivery of an agent's questions to its task's sender, and of the replies.

    receiver   ask ──▶ open ──REPLY with its id──▶ replied
                        │ ▲
                        └─┴─ resent when the task is resent, or a reply matches no question

    sender     QUESTION ──▶ open ──reply──▶ replied ── the same QUESTION ──▶ REPLY again

Both envelopes stay in the outbox until acknowledged. If a node then loses its latest writes, its
restart causes the task to be resent, which resends the open question, which resends the reply. Each
side also records the messages in the task's conversation.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from identity.envelope import Envelope, Kind
from sync.clock import Moment
from sync.errors import MalformedTask, SubmitRefused, UnknownTask
from sync.tasks import dialogue, messages
from sync.tasks.conversations import (
    MESSAGES_MAX,
    UNAPPROVED,
    UNFINISHED,
    Conversation,
    QuestionTable,
    StoredMessage,
    StoredQuestion,
    account_of_peer,
    sent_conversation,
)
from sync.tasks.dialogue import QUESTIONS_MAX, QuestionBody, ReplyBody
from sync.tasks.events import Changed, Effect, TaskLimits, TaskPolicy
from sync.tasks.label_bits import LabelBits, bits_in, without_bits
from sync.tasks.messages import BODY_BYTES_MAX, Disposition
from sync.tasks.outbox import Outbox
from sync.tasks.own_devices import OwnDevices
from sync.tasks.parked import FOR_APPROVAL
from sync.tasks.progress import ProgressUpdate
from sync.tasks.rows import Outgoing, ReceivedTask, SentTask
from sync.tasks.store import TaskStore

_KEPT_QUESTIONS: Final = MESSAGES_MAX // 4  # per task, in the receiver's conversation


class NewReply(NamedTuple):
    """A reply to the open question of a task that this node sent.

    Attributes:
        parts: A2A parts as a JSON array.
        message_id: The A2A message ID. Resending the same ID and content has no effect.
        question_id: If set, the reply is rejected unless this question is the open one.
    """

    task_id: bytes
    parts: str
    message_id: str
    question_id: str | None = None
    metadata: Mapping[str, Any] | None = None


def reply_key(task_id: bytes) -> bytes:
    """Return the key of the event that wakes a suspended task when its question gets a reply.

    This differs from the bare task ID, which is the key on which a parent task waits for this
    task's questions or result.
    """
    return b"reply " + task_id


class _QuestionSide:
    """Base class for reliably delivering an agent's questions and the replies to them."""

    def __init__(
        self, store: TaskStore, table: QuestionTable, outbox: Outbox, limits: TaskLimits
    ) -> None:
        self._store = store
        self._table = table
        self._outbox = outbox
        self._limits = limits

    def settled(self, outgoing: Outgoing) -> None:
        """Stop retransmitting an envelope that was acknowledged or is obsolete."""
        self._outbox.drop(outgoing.peer, outgoing.number)
        self._table.unset_outbox(outgoing.task_id, outgoing.number)

    def _put(
        self, task: SentTask | ReceivedTask, question: StoredQuestion, now: Moment
    ) -> list[Effect]:
        """Store `question` and send it to the peer. If it has a reply, send the reply instead."""
        if question.reply is None:
            kind = Kind.QUESTION
            body = QuestionBody(question.number, question.message).encode()
        else:
            kind = Kind.REPLY
            body = ReplyBody(question.id, question.reply).encode()
        if len(body) > BODY_BYTES_MAX:
            too_long = f"{len(body)} bytes, but the limit is {BODY_BYTES_MAX}"
            raise SubmitRefused(f"the {kind.value} is too large: it has {too_long}")
        if question.outbox is not None:
            self._outbox.drop(task.peer, question.outbox)
        until_ms = task.latest_expiry_ms + self._limits.result_grace_ms
        row, effects = self._outbox.put(
            kind, body, peer=task.peer, now=now, until_ms=until_ms, about=task.id
        )
        self._table.put(task.id, question._replace(outbox=row.number))
        return effects

    def _withdraw(self, task: SentTask | ReceivedTask) -> None:
        """Stop retransmitting the task's questions and replies."""
        for question in self._table.offered(task.id):
            if question.outbox is not None:
                self._outbox.drop(task.peer, question.outbox)
                self._table.unset_outbox(task.id, question.outbox)

    def _prepare_reply(
        self, task: SentTask | ReceivedTask, order: NewReply, *, is_open: bool
    ) -> tuple[str, StoredQuestion | None]:
        """Validate the reply `order`, and return its A2A Message and the question that it answers.

        The question is None if the same reply is already stored. `is_open` is false if the task has
        ended.
        """
        message = dialogue.message_within(
            task.id,
            task.context_id,
            role=dialogue.USER,
            message_id=order.message_id,
            parts=order.parts,
            metadata=order.metadata,
        )
        dialogue.check_within(message, task.id, dialogue.USER)
        if (same := self._table.by_reply_id(task.id, order.message_id)) is not None:
            if same.reply == message:
                return message, None
            why = f"the message id {order.message_id!r} was already used for another reply"
            raise SubmitRefused(why, hint="use a unique id for each new message")
        short = task.id.hex()[:8]
        question = self._table.open(task.id)
        hint = f"akshi-node task get {short}"
        if not is_open:
            raise SubmitRefused(f"task {short} has ended and cannot accept a reply", hint=hint)
        if question is None:
            raise SubmitRefused(f"task {short} is not waiting for a reply", hint=hint)
        if order.question_id not in {None, question.id}:
            raise SubmitRefused(
                f"the reply is out of date: task {short} is now asking another question", hint=hint
            )
        return message, question

    def _acknowledge(self, envelope: Envelope, disposition: Disposition, now: Moment) -> None:
        self._outbox.receipts.note(envelope.author, envelope.id, disposition, now.mono_s)


class Asking(_QuestionSide):
    """Sends local agents' questions to their tasks' senders, and receives the replies.

    It also maintains the conversation history that agents read.
    """

    def __init__(
        self,
        store: TaskStore,
        outbox: Outbox,
        limits: TaskLimits,
        policy: TaskPolicy,
        devices: OwnDevices,
    ) -> None:
        super().__init__(store, store.asked, outbox, limits)
        self._devices = devices
        self._policy = policy
        self._readers: set[bytes] = set()  # unfinished tasks whose agent has read their history

    def ask(
        self, task_id: bytes, call: int, parts: str, now: Moment, label: LabelBits | None = None
    ) -> list[Effect]:
        """Send an agent's question to the sender of its task. See `TaskEngine.ask`.

        Replaying the host call with the number `call` does not send the question again.
        """
        task = self._store.received.get(task_id)
        if task is None or task.finished_ms is not None:
            raise SubmitRefused("cannot ask a question: the task has ended")
        same = self._table.by_call(task_id, call)
        if same is not None and same.id == dialogue.question_id(task_id, same.number, parts):
            return []
        latest = same or self._table.latest(task_id)
        # If a replay diverged from the previous attempt, its question replaces the earlier one.
        is_replaced = latest is not None and (latest is same or latest.reply is None)
        number = 1 if latest is None else latest.number + (not is_replaced)
        if number > QUESTIONS_MAX:
            raise SubmitRefused(f"the task reached the limit of {QUESTIONS_MAX} questions")
        id_ = dialogue.question_id(task_id, number, parts)
        metadata = label.metadata if label and bits_in(task.message) else None
        message = dialogue.message_within(
            task_id,
            task.context_id,
            role=dialogue.AGENT,
            message_id=id_,
            parts=parts,
            metadata=metadata,
        )
        dialogue.check_within(message, task_id, dialogue.AGENT)
        self._withdraw(task)
        self._table.drop_from(task_id, number)
        effects = self._put(task, StoredQuestion(number, id_, call, None, message, None), now)
        self._devices.keep(task, "question", message, now)
        return [*effects, Changed(task_id)]

    def withdraw(self, task_id: bytes, call: int | None, now: Moment) -> list[Effect]:
        """Withdraw a task's unanswered question, and try to notify the task's sender.

        If `call` is given, do so only if the agent's call with that number asked the question.
        """
        task = self._store.received.get(task_id)
        question = self._table.open(task_id)
        if task is None or question is None or call not in {None, question.call}:
            return []
        self._withdraw(task)
        self._table.drop_from(task_id, question.number)
        self._store.parked.wake(reply_key(task_id))
        return [*self._tell_withdrawn(task, question, now), Changed(task_id)]

    def _tell_withdrawn(
        self, task: ReceivedTask, question: StoredQuestion, now: Moment
    ) -> list[Effect]:
        update = dialogue.withdrawal(task.id, task.context_id, question.id, now.wall_ms)
        return self._outbox.send_progress(task.peer, task.id, update, now)

    def reply_here(self, task: ReceivedTask, order: NewReply, now: Moment) -> list[Effect]:
        """Reply to a task's question on the node that runs the task, instead of from its sender.

        This is for tasks that the node's owner sent from another of their devices.

        See `TaskEngine.reply`.
        """
        message, question = self._prepare_reply(task, order, is_open=task.finished_ms is None)
        if question is None:
            return []
        if len(ReplyBody(question.id, message).encode()) > BODY_BYTES_MAX:
            raise SubmitRefused(f"the reply is too large: it has more than {BODY_BYTES_MAX} bytes")
        notice = self._tell_withdrawn(task, question, now)
        return [*notice, *self._take_reply(task, question, message, now)]

    def reply_arrived(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Handle a reply from a task's sender to the agent's question, and acknowledge it.

        The reply is ignored if the question has already been answered.
        """
        task_id = envelope.in_reply_to
        assert task_id is not None, "reply envelopes always have in_reply_to"
        body = ReplyBody.decode(envelope.body)
        dialogue.check_within(body.message, task_id, dialogue.USER)
        task = self._store.received.get(task_id)
        if task is not None and task.peer != envelope.author:
            raise MalformedTask("received a reply from a node that did not send the task")
        question = self._table.by_id(task_id, body.question_id)
        if task is None or question is None:
            self._acknowledge(envelope, Disposition.UNKNOWN, now)
            return [] if task is None else self.ask_again(task, now)
        self._acknowledge(envelope, Disposition.DONE, now)
        if question.reply is not None:
            return []
        return self._take_reply(task, question, body.message, now)

    def _take_reply(
        self, task: ReceivedTask, question: StoredQuestion, message: str, now: Moment
    ) -> list[Effect]:
        self._withdraw(task)
        self._table.put(task.id, question._replace(outbox=None, reply=message))
        self._devices.keep(task, "reply", message, now)
        self._store.parked.wake(reply_key(task.id))
        return [Changed(task.id)]

    def ask_again(self, task: ReceivedTask, now: Moment) -> list[Effect]:
        """Resend an open question that was already acknowledged, in case the sender lost it."""
        question = self._table.open(task.id)
        is_due = question is not None and question.outbox is None
        return self._put(task, question, now) if question and is_due else []

    def re_sign(self, outgoing: Outgoing, now: Moment) -> list[Effect]:
        """Re-sign a question that was timestamped while our clock was ahead."""
        self.settled(outgoing)
        task = self._store.received.get(outgoing.task_id)
        assert task is not None, "a question in the outbox has its task"
        return self.ask_again(task, now)

    def history(self, task_id: bytes, limit: int) -> list[str]:
        """Return the last `limit` A2A Messages of the conversation before an unfinished task.

        A history that the sender included in the task takes precedence over the stored one.
        """
        task = self._store.received.get(task_id)
        if task is None or task.finished_ms is not None:
            return []
        if (given := dialogue.client_history(task.message)) is not None:
            return given[-limit:]
        kept = self._store.conversations.messages(self._conversation(task).key, limit)
        return [stored.message for stored in kept]

    def earlier_task_with(self, task_id: bytes, text: str) -> bytes | None:
        """Return the latest earlier task in the same conversation with a message that contains
        `text`.
        """
        task = self._store.received.get(task_id)
        if task is None or task.finished_ms is not None:
            return None
        return self._store.conversations.task_with(self._conversation(task).key, text)

    def note_reader(self, task_id: bytes) -> None:
        """Record that the agent running this task has read its conversation history.

        The task is then stored as part of a conversation, even if it has no context ID.
        """
        self._readers.add(task_id)

    def ended(self, task: ReceivedTask, result: str, now: Moment) -> None:
        """Delete a finished task's questions and, if it succeeded, add it to its conversation."""
        questions = self._table.last(task.id, _KEPT_QUESTIONS)
        if questions:
            self._withdraw(task)
            self._table.drop_from(task.id, 0)
        is_single = task.context_id is None and not questions and task.id not in self._readers
        self._readers.discard(task.id)
        name = task.context.name
        answer = dialogue.as_answer(result, task.id, name)
        if answer is None:
            self._keep_unfinished(task, now)
            return
        self._devices.keep(task, "answer", answer, now)
        message, _ = messages.split_traceparent(task.message)
        exchange = [("task", dialogue.as_opening(message, task.id, name))]
        for question in questions:
            if question.reply is not None:
                exchange.append(("question", without_bits(question.message)))
                exchange.append(("reply", without_bits(question.reply)))
        exchange.append(("answer", answer))
        kept = [StoredMessage(task.id, kind, now.wall_ms, text) for kind, text in exchange]
        conversation = self._conversation(task)
        # One-off tasks get a separate quota, so that they cannot evict real conversations.
        if is_single:
            conversation = conversation._replace(account=f"{conversation.account} single")
        self._store.conversations.add(conversation, kept)

    def _keep_unfinished(self, task: ReceivedTask, now: Moment) -> None:
        """Add a hidden row for a task without an answer, if its agent has recorded what it did."""
        if not self._store.conversations.has_agent_data(task.id):
            return
        parked = self._store.parked.find(task.id)
        kind = UNAPPROVED if parked is not None and parked[0] == FOR_APPROVAL else UNFINISHED
        message, _ = messages.split_traceparent(task.message)
        opening = dialogue.as_opening(message, task.id, task.context.name)
        kept = StoredMessage(task.id, kind, now.wall_ms, opening)
        self._store.conversations.add(self._conversation(task), [kept])

    def _conversation(self, task: ReceivedTask) -> Conversation:
        node, name = task.context
        account = account_of_peer(self._policy.sponsor_of(node))
        return Conversation(task.conversation_key, account, node, task.agent, name, task.title)


class Replying(_QuestionSide):
    """Receives agents' questions about the tasks that this node sent, and sends the replies.

    Call its methods in a transaction.
    """

    def question_arrived(self, envelope: Envelope, now: Moment) -> list[Effect]:
        """Store a new question. For a duplicate, resend the existing reply."""
        task_id = envelope.in_reply_to
        assert task_id is not None, "question envelopes always have in_reply_to"
        body = QuestionBody.decode(envelope.body)
        id_ = dialogue.check_within(body.message, task_id, dialogue.AGENT)
        task = self._store.sent.get_for(task_id, envelope.author)
        if task is not None and task.peer != envelope.author:
            raise MalformedTask("received a question from a node that did not get the task")
        self._acknowledge(envelope, Disposition.DONE if task else Disposition.UNKNOWN, now)
        if task is None or task.ended_ms is not None:
            return []
        # A question proves that the peer has the task, even if its receipt has not arrived.
        sent = None if task.outbox is None else self._store.outbox.get(task.peer, task.outbox)
        if sent is not None and sent.until_ms > task.expires_ms:
            self._store.sent.set_expiry(task_id, sent.until_ms)
        known = self._table.by_number(task_id, body.number)
        latest = self._table.latest(task_id)
        if known is not None and known.id == id_:
            return [] if known.reply is None else self._put(task, known, now)
        if known is None and latest is not None and latest.number > body.number:
            return []  # superseded by a later question
        self._withdraw(task)
        self._table.drop_from(task_id, body.number)
        self._table.put(task_id, StoredQuestion(body.number, id_, None, None, body.message, None))
        update = dialogue.state_update(task_id, task.context_id, body.message, now.wall_ms)
        self._store.sent.set_progress(task_id, update, max(task.progress_ms, envelope.issued_ms))
        self.keep(task, "question", body.message, now)
        self._store.parked.wake(task_id)
        return [Changed(task_id)]

    def reply(self, order: NewReply, now: Moment) -> list[Effect]:
        """Queue a reply to an agent's question, and send it now if the peer is connected."""
        task = self._store.sent.get(order.task_id)
        if task is None:
            raise UnknownTask(order.task_id)
        message, question = self._prepare_reply(task, order, is_open=task.ended_ms is None)
        if question is None:
            return []
        effects = self._put(task, question._replace(reply=message), now)
        step = ProgressUpdate(task.progress_count + 2, task.updated_ms, "")
        self._store.recent_progress.add(task.id, step)
        update = dialogue.state_update(task.id, task.context_id, None, now.wall_ms)
        self._store.sent.set_progress(task.id, update, task.progress_ms)
        self.keep(task, "reply", message, now)
        return [*effects, Changed(task.id)]

    def re_sign(self, outgoing: Outgoing, now: Moment) -> list[Effect]:
        """Re-sign a reply that was timestamped while our clock was ahead."""
        task = self._store.sent.get(outgoing.task_id)
        assert task is not None, "a reply in the outbox has its task"
        (question,) = (
            item for item in self._table.offered(task.id) if item.outbox == outgoing.number
        )
        return self._put(task, question, now)

    def ended(self, task: SentTask) -> None:
        """Stop retransmitting a finished task's replies."""
        if task.progress_count:  # each question counts as progress
            self._withdraw(task)

    def keep(self, task: SentTask, kind: str, message: str, now: Moment) -> None:
        """Add a message to the conversation of a task, if it has one."""
        context_id = task.context_id or task.id.hex()
        table = self._store.conversations
        found = sent_conversation(task.pool or task.peer, task.agent, context_id, task.client)
        # A removed client's task has no `client`, but must not join the owner's conversation.
        if kind == "task" or table.has_task(found.key, task.id):
            kept = StoredMessage(task.id, kind, now.wall_ms, message)
            table.add(found._replace(title=task.title), [kept])

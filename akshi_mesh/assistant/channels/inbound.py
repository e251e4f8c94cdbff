"""Handle the commands and approvals in a channel's inbox, and route the messages for its agent."""

import secrets
from dataclasses import asdict, dataclass, field

import trio

from akshi_mesh.assistant.channels.approvals import ChatApprovals
from akshi_mesh.assistant.channels.chat_commands import ChatCommands
from akshi_mesh.assistant.channels.keys import (
    MessageKey,
    MessageKind,
    question_key,
    route_to_question,
)
from akshi_mesh.assistant.channels.message_queue import (
    ALBUM_MAX,
    ALBUM_S,
    MessageQueue,
    RetryCounter,
)
from akshi_mesh.assistant.channels.messenger import ChatEvent
from akshi_mesh.assistant.channels.outbound import AnswerCollector
from akshi_mesh.assistant.channels.outbox import IDLE_HOURS, IDLE_MS, ChatOutbox
from akshi_mesh.assistant.channels.references import ReferenceFinder
from akshi_mesh.assistant.channels.store import ChannelStore, ChatRoute, InboxEntry
from akshi_mesh.context.node_context import NodeContext
from sandbox.pacing.signal import Signal


@dataclass(eq=False, repr=False)
class InboxHandler:
    """Handles the owner's events, one at a time and in order."""

    node: NodeContext
    store: ChannelStore
    outbox: ChatOutbox
    approvals: ChatApprovals
    answers: AnswerCollector
    commands: ChatCommands
    queue: MessageQueue
    received: Signal = field(default_factory=Signal)
    _attempts: RetryCounter = field(default_factory=RetryCounter)

    def __post_init__(self) -> None:
        self._references = ReferenceFinder(self.node, self.store)

    async def handle_next(self) -> None:
        """Wait for an event, and handle or route it. It stays as it is if this raises."""
        while not (entries := self.store.inbox(1)):
            await self.received.wait()
        (entry,) = entries
        event = ChatEvent.from_json(entry.event)
        try:
            await self._handle(entry, event)
        except Exception as failure:
            self._finish(entry, event, self._attempts.notice_or_raise(failure))
        self._attempts.count = 0

    async def _handle(self, entry: InboxEntry, event: ChatEvent) -> None:
        if not self.store.row.is_conversational:
            await self.queue.wait_for_sealed()
            if event.album:
                await trio.sleep(ALBUM_S)
        await self.outbox.settle()
        route = await self._choose_route(event)
        reply = await self._handle_directly(event, route)
        if reply is None:
            self._store_route(entry, event, route)
            self.queue.on_added(event)
        else:
            self._finish(entry, event, reply)

    def _finish(self, entry: InboxEntry, event: ChatEvent, reply: str) -> None:
        with self.store.database.transaction():
            self.outbox.say(f"reply {event.key}", reply)
            self.store.mark_handled(entry.number)

    async def _handle_directly(self, event: ChatEvent, route: ChatRoute) -> str | None:
        """Handle an event and return the reply, or return None if the event is for the agent."""
        is_accepted = self.store.row.is_conversational and (event.location or event.is_voice)
        if event.unsupported and not is_accepted:
            return event.unsupported
        reply = await self.commands.answer(event)
        return reply or await self.approvals.answer(event, route)

    async def _choose_route(self, event: ChatEvent) -> ChatRoute:
        if route := route_to_question(self.store, event.reply_to):
            return route
        row = self.store.row
        quoted = self.store.by_message_id(event.reply_to)
        if quoted and (key := MessageKey.parse(quoted.key)).kind == MessageKind.POST:
            post = self.node.posts.get(bytes.fromhex(key.subject))
            if post and post.reason == "result":  # it may be a delegated agent's question
                return ChatRoute(quoted.context_id)
        quoted_context = quoted.context_id if quoted else ""
        context_id = quoted_context or row.context_id
        for task in self.store.tasks():
            if task.context_id != context_id:
                continue
            info = await self.answers.look_up(task)
            if info is not None and (question := info["question"]):
                asked = self.store.by_key(question_key(task.id, question["id"]))
                # A message that was written before the question cannot be the answer.
                if asked and asked.message_id is not None and asked.message_id < event.message_id:
                    return ChatRoute(context_id, task.id, question["id"])
            if info is not None:
                quoted_context = context_id  # a conversation with an open task is not idle
        is_idle = event.at_ms - row.active_ms > IDLE_MS
        return ChatRoute(quoted_context or ("" if is_idle else context_id) or secrets.token_hex(6))

    def _store_route(self, entry: InboxEntry, event: ChatEvent, route: ChatRoute) -> None:
        """Store a message's route. Unless it will wait, merge the rest of its album into it."""
        row = self.store.row
        # A task that waits for this reply has already read its history.
        seen_context_id = "" if route.task_id else route.context_id
        event = self._references.resolve(event, seen_context_id=seen_context_id)
        is_switch = route.context_id != row.context_id
        route = route._replace(is_waiting=bool(row.is_conversational), is_switch=is_switch)
        merges_album = event.album and not route.is_waiting
        quoted = self.store.by_message_id(event.reply_to)
        with self.store.database.transaction():
            if row.context_id not in {"", route.context_id} and not (quoted and quoted.context_id):
                text = f"New conversation after {IDLE_HOURS} idle hours."
                if self.store.by_key("idle hint") is None:
                    self.store.remember("idle hint", None, "")
                    text += " To continue an older one, reply to one of its messages."
                self.outbox.say(f"idle {event.key}", text)
            self.store.remember(
                f"{MessageKind.OWNER} {event.key}", event.message_id, route.context_id
            )
            for later in self.store.inbox(ALBUM_MAX)[1:] if merges_album else ():
                sibling = ChatEvent.from_json(later.event)
                if sibling.album == event.album:
                    event = event.merged_with(sibling)
                    self.store.remember(
                        f"{MessageKind.OWNER} {sibling.key}", sibling.message_id, route.context_id
                    )
                    self.store.mark_handled(later.number)
            self.store.set_route(InboxEntry(entry.number, asdict(event), route))
            active_ms = max(row.active_ms, event.at_ms)
            self.store.update(context_id=route.context_id, active_ms=active_ms)

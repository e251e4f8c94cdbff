"""Show approval requests in a chat, and pass the owner's answers on."""

from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.always import always_choices
from akshi_mesh.assistant.channels.choices import (
    ALLOW,
    DENY,
    ChatChoice,
    allow_choice,
    fact_advice,
    fact_choices,
    how_to_reply,
)
from akshi_mesh.assistant.channels.messenger import ChatEvent
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.outcomes import (
    NO_LONGER_OPEN,
    ChatOutcomes,
    ShownRequests,
    outcome_of,
    request_key,
)
from akshi_mesh.assistant.channels.rendering import TextSpan, approval_messages
from akshi_mesh.assistant.channels.request_text import WHY, request_spans, sources_text
from akshi_mesh.assistant.channels.store import ChannelStore, ChatRoute
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.owner import Waiting
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.task.operations import TaskInfo

_HOW: Final = "To answer an approval request, reply to its message with {}."


class ChatApprovals:
    """The approval requests of one channel."""

    def __init__(self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox) -> None:
        self._node = node
        self._store = store
        self._outbox = outbox
        self._outcomes = ChatOutcomes(node, store, outbox)
        self._answerable: dict[str, str] = {}  # the outbox key of each request it may answer
        self.waiting_tasks: dict[str, str] = {}  # the task of each open request

    async def watch(self) -> None:
        """Put each new request into the outbox, until cancelled."""
        self._answerable.clear()
        self.waiting_tasks.clear()
        await self._outcomes.close_ended()
        async with aclosing(self._node.approvals.waiting(one_by_one=True)) as changes:
            async for request in changes:
                reference = f"{request.node}/{request.id}"
                if not request.is_open:
                    self._answerable.pop(reference, None)
                    self.waiting_tasks.pop(reference, None)
                    await self._outcomes.close_ended(request.id)
                elif not request.is_held:  # otherwise it is in a terminal, or not due yet
                    await self._outbox.wait_for_room()
                    with suppress(NotFound):
                        await self._show(reference, request)

    def is_awaited_by(self, task: TaskInfo) -> bool:
        """Return whether `task` waits for an approval."""
        # Only another node reports an approval as a wait reason.
        has_request = task["id"] in self.waiting_tasks.values()
        return has_request or task.get("wait_reason") in {"approval", "subtask"}

    def is_blocking(self, task: TaskInfo) -> bool:
        """Return whether `task` cannot run until another task's request is answered."""
        others = {key: asker for key, asker in self.waiting_tasks.items() if asker != task["id"]}
        if task.get("wait_reason") == "queue":  # another node does not say what is ahead of it
            return any(open_task.id in others.values() for open_task in self._store.tasks())
        if task["hint"] == "akshi-node approvals list":  # its own request is queued behind them
            return bool(others)
        return any(f"self/{word}" in others for word in (task["hint"] or "").split())

    async def _choices(self, infos: Sequence[ApprovalInfo]) -> list[ChatChoice]:
        """Return the answers to offer. This is asked again before one of them is applied."""
        info, *others = infos
        if others:
            return [allow_choice(f"Allow all {len(infos)}"), DENY._replace(label="Deny all")]
        allow = allow_choice(self._node.approvals.describe(_reference(info)).button)
        if not self._store.row.is_conversational:
            return [allow, DENY]
        if approvals.is_fact(info):
            return fact_choices(info)
        return [allow, *await always_choices(self._node, info, self._store.name), DENY]

    async def _step_of(self, info: ApprovalInfo) -> list[ApprovalInfo]:
        """Return the requests that share a message with `info`, which is one of them."""
        shown = [ShownRequests.parse(stored).hashes for stored in self._store.open_approvals()]
        for references in shown:
            if _reference(info) in references:
                return [await self._node.call(approvals.show, member) for member in references]
        if not (self._store.row.is_conversational and approvals.may_share_answer(info, info)):
            return [info]
        await trio.sleep(approvals.GATHER_S)
        step = [
            other
            for other in await self._node.call(approvals.list_)
            if approvals.may_share_answer(info, other)
            and other["id"] != info["id"]
            and not outcome_of(other)
            and not any(_reference(other) in references for references in shown)
        ]
        return sorted([info, *step], key=lambda member: member["number"])

    async def _offer(self, infos: Sequence[ApprovalInfo]) -> bool:
        """Put one message for `infos` into the outbox. Return False if they do not fit."""
        limits = self._outbox.limits
        calls = [(info, self._node.approvals.describe(_reference(info))) for info in infos]
        spans = request_spans(calls, limits)
        cleaned = [span._replace(text=self._node.cleaned(span.text)) for span in spans]
        choices = await self._choices(infos)
        can_choose_kind = len(infos) == 1 and self._store.row.is_conversational
        if advice := fact_advice(infos[0], can_choose_kind=can_choose_kind):
            cleaned.append(TextSpan(f"\n\n{advice}"))
        if not limits.has_buttons:
            scope = f", for all {len(infos)}" if len(infos) > 1 else ""
            how = f"Reply to this message with {how_to_reply(choices)}{scope}."
            cleaned.append(TextSpan(f"\n\n{how}"))
        first, *more = approval_messages(cleaned, limits)
        if more:
            return False
        requests = ShownRequests.of(infos)
        key = request_key(requests.token)
        offered = choices if limits.has_buttons else []
        buttons = {choice.label: f"{choice.words[0]} {requests.token}" for choice in offered}
        self._outcomes.expect(requests)
        self._outbox.add_request(key, first, buttons=buttons, approval=str(requests))
        for info in infos:
            # `waiting_tasks` has this node's own requests under `self`, and not under its DID.
            for reference in (_reference(info), f"self/{info['id']}"):
                if self.waiting_tasks.get(reference) == info["task_id"]:
                    self._answerable[reference] = key
        return True

    async def _show(self, reference: str, request: Waiting) -> None:
        info = await self._node.call(approvals.show, reference)
        if outcome_of(info):
            return
        self.waiting_tasks[reference] = info["task_id"]
        obstacle = obstacle_to_answering(info, is_trusted=self._store.row.is_trusted)
        if not obstacle:
            step = await self._step_of(info)
            if await self._offer(step) or (len(step) > 1 and await self._offer([info])):
                return
            obstacle = "it is too long to show here"
        requests = ShownRequests.of([info])
        self._outcomes.expect(requests)
        dashboard = self._node.dashboard.url()
        where = f"{dashboard}/open/approvals/{reference}" if dashboard else ""
        self._outbox.say(
            request_key(requests.token),
            f"Approval needed: {request.sentence}.\n\nAnswer it in the dashboard, because "
            f"{obstacle}.\n{where or f'Or run: akshi-node approvals show {request.id}'}",
        )

    async def answer(self, event: ChatEvent, route: ChatRoute) -> str | None:
        """If `event` is meant for an approval request, apply it and return a reply, or "".

        `route` is where the event goes otherwise.
        """
        if event.button:
            word, _, token = event.button.partition(" ")
            shown = self._store.by_key(request_key(token))
            if shown is None or not shown.approval:
                return NO_LONGER_OPEN
            return await self._decide(shown.approval, word, is_button=True)
        if event.is_forwarded or event.files:
            return None
        word = event.text.strip().rstrip(".!").lower()
        shown = self._store.by_message_id(event.reply_to)
        if shown is not None and shown.approval:
            return await self._decide(shown.approval, word)
        is_answer = word in ALLOW.words + DENY.words
        if not is_answer or route.task_id or not self._has_just_asked(route.context_id):
            return None
        how = _HOW.format(how_to_reply([ALLOW, DENY]))
        if not self._store.row.is_conversational:
            return how
        self._outbox.say(f"hint {event.key}", f"That decided nothing. {how}")
        return None

    def _has_just_asked(self, context_id: str) -> bool:
        """Return whether a conversation has an open request newer than its agent's messages."""
        own = {task.id for task in self._store.tasks() if task.context_id == context_id}
        latest = self._store.latest_agent_message_id(context_id)
        shown = (
            self._store.by_key(key)
            for reference, key in self._answerable.items()
            if self.waiting_tasks[reference] in own
        )
        return any(request and (request.message_id or 0) > latest for request in shown)

    async def _decide(self, approval: str, word: str, *, is_button: bool = False) -> str:
        """Answer the open requests of a message, each with the hash that the message showed."""
        requests = ShownRequests.parse(approval)
        try:
            infos = [await self._node.call(approvals.show, shown) for shown in requests.hashes]
        except NotFound:
            return NO_LONGER_OPEN
        # A message that release 0.6 stored names this node `self`, and not by its DID.
        hashes = dict(zip(map(_reference, infos), requests.hashes.values(), strict=True))
        # After a crash, this may be the very message that answered the request.
        if not (pending := [_reference(info) for info in infos if not outcome_of(info)]):
            return " ".join((NO_LONGER_OPEN, *dict.fromkeys(map(outcome_of, infos))))
        if word == WHY and (text := sources_text(map(self._node.approvals.describe, pending))):
            return text
        choices = await self._choices(infos)
        choice = next((choice for choice in choices if word in choice.words), None)
        if choice is None:
            return NO_LONGER_OPEN if is_button else _HOW.format(how_to_reply(choices))
        async with self._outcomes.answering:
            if choice.apply:
                await choice.apply(pending[0], hashes[pending[0]])
            else:
                await self._node.call(
                    approvals.answer,
                    pending,
                    hashes=[hashes[reference] for reference in pending],
                    decision=choice.decision,
                    note=choice.note or f"by channel {self._store.name}",
                )
            await self._outcomes.close(requests, choice.outcome)
        return ""


def _reference(info: ApprovalInfo) -> str:
    return f"{info['node']}/{info['id']}"


def obstacle_to_answering(info: ApprovalInfo, *, is_trusted: bool) -> str:
    """Return why the chat may not answer a request, or an empty string."""
    if not is_trusted:
        return "this chat is not trusted with approvals"
    if approvals.is_payment(info) or info["capability"] == "deploy":
        return "a chat cannot approve payments or deployments"
    return "it is too long to show here" if info["is_cut"] or info.get("omitted_bytes") else ""

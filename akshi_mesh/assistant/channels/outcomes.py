"""Edit an approval request's chat message to show its outcome, wherever it was decided.

One message can show several requests. The channel's store has up to three records for a message,
under these keys:

    approval TOKEN   the message that shows the request
    open TOKEN       a marker that the message has not been edited yet
    outcome TOKEN    the edit

Because the marker is stored, a request that ends while the node is stopped is closed at startup.
"""

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.rendering import TextSpan, approval_messages, bold
from akshi_mesh.assistant.channels.request_text import action_spans
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.operations import ApprovalInfo

NO_LONGER_OPEN: Final = "That request is no longer open."
# The outcomes are keyed by a request's state, or by this node's vote while it is still pending.
_ALLOWED: Final = ("approve", "approved", "used")
_OUTCOMES: Final = {
    **dict.fromkeys(_ALLOWED, "Allowed."),
    **dict.fromkeys(("deny", "denied"), "Denied."),
    "expired": "Expired without an answer.",
    "withdrawn": "No longer needed.",
}


@dataclass(frozen=True, slots=True)
class ShownRequests:
    """The requests in one message. `str` returns the stored form, and `parse` reads it."""

    hashes: Mapping[str, bytes]  # the hash that was shown for each request, by "NODE/ID"

    @classmethod
    def of(cls, infos: Sequence[ApprovalInfo]) -> Self:
        return cls({f"{info['node']}/{info['id']}": bytes.fromhex(info["hash"]) for info in infos})

    @classmethod
    def parse(cls, stored: str) -> Self:
        lines = (line.split(" ") for line in stored.split("\n"))
        return cls({reference: bytes.fromhex(shown_hash) for reference, shown_hash in lines})

    def __str__(self) -> str:
        return "\n".join(f"{reference} {hash.hex()}" for reference, hash in self.hashes.items())

    @property
    def token(self) -> str:
        """A digest that identifies the message, and fits into a button's 64 bytes of data."""
        return hashlib.sha256(str(self).encode()).hexdigest()[:32]

    def includes(self, request_id: str) -> bool:
        return any(reference.endswith(f"/{request_id}") for reference in self.hashes)


def request_key(token: str) -> str:
    return f"approval {token}"


def outcome_of(info: ApprovalInfo) -> str:
    """Say what became of a request, or return "" if it waits for this node's answer."""
    state = _state_of(info)
    return _OUTCOMES[state] if state else ""


def _state_of(info: ApprovalInfo) -> str | None:
    return info["answer"] if info["state"] == "pending" else info["state"]


class ChatOutcomes:
    """Edits the messages of approval requests that have ended.

    Attributes:
        answering: hold this while submitting the owner's answer and calling `close`. Otherwise
            `close_ended` could get there first, and show a generic outcome.
    """

    def __init__(self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox) -> None:
        self._node = node
        self._store = store
        self._outbox = outbox
        self.answering = trio.Lock()

    def expect(self, requests: ShownRequests) -> None:
        """Note that a request is about to be shown, or shown again after a rejected answer."""
        token = requests.token
        with self._store.database.transaction():
            if self._store.by_key(f"outcome {token}"):
                self._store.forget(request_key(token))
                self._store.forget(f"outcome {token}")
            self._store.mark_open(f"open {token}", str(requests))

    async def close_ended(self, request_id: str | None = None) -> None:
        """Close every request that has ended, or only those with the ID `request_id`."""
        async with self.answering:
            for requests in map(ShownRequests.parse, self._store.open_approvals()):
                if request_id is None or requests.includes(request_id):
                    await self.close(requests)  # this leaves an open request's message alone

    async def close(self, requests: ShownRequests, allowed_text: str | None = None) -> None:
        """Edit a message to show its outcomes, if all of its requests have ended.

        `allowed_text` replaces the default outcome of the requests that were allowed.
        """
        token = requests.token
        shown = self._store.by_key(request_key(token))
        spans: list[TextSpan] = []
        for reference in requests.hashes:
            with suppress(NotFound):  # a request that was deleted is left out
                info = await self._node.call(approvals.show, reference)
                if not (outcome := outcome_of(info)):
                    return
                request = self._node.approvals.describe(reference)
                if allowed_text and _state_of(info) in _ALLOWED:
                    outcome = allowed_text
                spans += [TextSpan("\n\n" if spans else ""), bold(f"{outcome}\n")]
                if shown is not None and shown.approval:
                    spans += action_spans(info, request)
                else:  # the chat could not answer the request, so it must not see the values now
                    spans.append(TextSpan(f"{request.outline}."))
        spans = spans or [bold(NO_LONGER_OPEN)]
        redacted = [span._replace(text=self._node.cleaned(span.text)) for span in spans]
        message, *_ = approval_messages(redacted, self._outbox.limits)
        with self._store.database.transaction():
            self._store.forget(f"open {token}")
            if shown is not None:
                self._outbox.add_edit(f"outcome {token}", message, of=shown.key)

"""`task.entries`: the journal entries of a consumer's task. Spec: docs/spec/consumers.md."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Protocol, Self

from sandbox.capabilities.base import CallContext, require_port
from sandbox.capabilities.journal import checked_result
from sandbox.capabilities.named_journals import ORIGIN, JournalRead, read_body
from sandbox.errors import MalformedInput

URL: Final = ORIGIN + b"entries"
_END_OF_LAST_PAGE: Final = ':null}"}'  # see `page_response`


class ConsumerPort(Protocol):
    """The batches of the tasks that consumers have started."""

    def page(self, task_id: bytes, journal: str, start: int) -> str:
        """Return a `page_response` that omits the first `start` entries. Raises ActFailed."""

    def note_received(self, task_id: bytes) -> None:
        """Record that the task's current attempt has its last page."""

    def note_effect(self, task_id: bytes, *, changes: int = 0, has_spent: bool = False) -> None:
        """Record what a failure of the task would not undo, in the open transaction."""


@dataclass(frozen=True, slots=True)
class ReadBatch(JournalRead):
    """Return a page of the task's entries."""

    name = "journal.entries"
    past_tense = "read its new entries"
    is_synchronous = True
    is_reread_on_replay = True  # retention keeps the entries until the task completes

    start: int

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, start=0)
        if fields["start"] < 0:
            raise MalformedInput("start must not be negative")
        return cls(journal, fields["start"])

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        page = _consumers(context).page(context.task.id, self.journal, self.start)
        return checked_result(context, self.journal, page)

    def answered(self, context: CallContext, answer: str) -> None:
        if answer.endswith(_END_OF_LAST_PAGE):
            _consumers(context).note_received(context.task.id)


def _consumers(context: CallContext) -> ConsumerPort:
    return require_port(context.ports.consumers, "this node has no consumers")


def page_response(columns: Mapping[str, object], next_start: int | None) -> str:
    """Return the result of `ReadBatch`. `next_start` is None for the last page."""
    body = json.dumps({**columns, "next": next_start}, ensure_ascii=False, separators=(",", ":"))
    response = {"status": 200, "headers": {}, "url": URL.decode(), "body": body}
    return json.dumps(response, ensure_ascii=False)

"""`task.entries`: the journal entries of a consumer's task. Spec: docs/spec/consumers.md."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol, Self

from sandbox.call_report import CallReport
from sandbox.capabilities.base import CallContext, require_port
from sandbox.capabilities.journal import checked_result
from sandbox.capabilities.named_journals import ORIGIN, JournalRead, read_body
from sandbox.errors import MalformedInput

URL: Final = ORIGIN + b"entries"
_LAST_PAGE_PREFIXES: Final = ('{"next":null', r'{"body":"{\"next\":null')  # see `page_response`


class ConsumerPort(Protocol):
    """The batches of the tasks that consumers have started."""

    def page(
        self,
        task_id: bytes,
        journal: str,
        start: int,
        *,
        is_bare: bool,
        is_legacy: bool,
        is_redacted: bool,
    ) -> str:
        """Return a `page_response` that omits the first `start` entries. Raises ActFailed."""

    def report_of(self, task_id: bytes) -> CallReport | None:
        """Return where a task reports its calls, or None if no consumer started it."""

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
    is_bare: bool
    is_legacy: bool = False  # as in release 0.9: with marks, and without `place` and `extras`
    is_redacted: bool = True  # false only to replay a page that the task has already seen

    @classmethod
    def read(cls, request: object) -> Self:
        journal, fields = read_body(request, start=0, bare=False)
        if fields["start"] < 0:
            raise MalformedInput("start must not be negative")
        return cls(journal, fields["start"], fields["bare"])

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        is_bare = self.is_bare and not context.agent.command  # a native agent speaks HTTP
        page = _consumers(context).page(
            context.task.id,
            self.journal,
            self.start,
            is_bare=is_bare,
            is_legacy=self.is_legacy,
            is_redacted=self.is_redacted,
        )
        return checked_result(context, self.journal, page)

    def legacy_read(self) -> Self | None:
        """Try release 0.9's page, and then 0.10's. Neither redacted secrets."""
        if self.is_redacted:
            return replace(self, is_legacy=True, is_redacted=False)
        return replace(self, is_legacy=False) if self.is_legacy else None

    def answered(self, context: CallContext, answer: str) -> None:
        if answer.startswith(_LAST_PAGE_PREFIXES):
            _consumers(context).note_received(context.task.id)


def _consumers(context: CallContext) -> ConsumerPort:
    return require_port(context.ports.consumers, "this node has no consumers")


def page_response(columns: Mapping[str, Any], next_start: int | None, *, is_bare: bool) -> str:
    """Return the result of `ReadBatch`. `next_start` is None for the last page.

    An HTTP response escapes each text twice, which is slow in a guest. A bare page escapes none.
    """
    page = {"next": next_start, **columns}
    if is_bare:
        page["text"] = list(map(len, columns["text"]))
        return "".join((_compact(page), "\n", *columns["text"]))
    return _compact({"body": _compact(page), "status": 200, "headers": {}, "url": URL.decode()})


def _compact(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))

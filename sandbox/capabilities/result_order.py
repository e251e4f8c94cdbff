"""The host calls that keep the order of a task's results. Spec: docs/spec/runner.md#order.

The SDK of a Python agent in tier 2 writes the lines and follows them (`akshi._order`). The node
only stores them in the replay log, as the results of `order.save`.
"""

import json
import re
from dataclasses import dataclass
from typing import Final, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import ActFailed, FaultCode, MalformedInput

SAVE_URL: Final = b"http://task.akshi.internal/save-order"
READ_URL: Final = b"http://task.akshi.internal/read-order"
SAVED: Final = "order\n"  # the start of a result of `order.save`
PAGE_CHARS: Final = 128 << 10  # no further result is added to a page of this size
# The lines are stored without a search for secrets, so they cannot hold text.
_LINES: Final = re.compile(r"(lasting\n)?((?:[0-9a-f]{16} [rcbp](?: [0-9]{1,12}){4}\n){1,1000})")
_NUMBER: Final = re.compile(r"[0-9]{1,9}")


def _body(request: object) -> str:
    return read_fetch(request).body.decode(errors="replace")


@dataclass(frozen=True, slots=True)
class SaveOrder(CallWithoutTarget):
    """Add lines to the order. Like any result, they are stored before the task's next effect."""

    name = "order.save"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    lines: str
    lasts: bool

    @classmethod
    def read(cls, request: object) -> Self:
        found = _LINES.fullmatch(_body(request))
        if found is None:
            raise MalformedInput("expected the lines of an order")
        return cls(found[2], lasts=bool(found[1]))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if not context.agent.uses_runner:
            raise ActFailed(FaultCode.NOT_ALLOWED, "only a Python agent in tier 2 records an order")
        return SAVED + self.lines


@dataclass(frozen=True, slots=True)
class ReadOrder(CallWithoutTarget):
    """Return a page of the lines that earlier attempts have saved. The body is 0, or a `next`."""

    name = "order.read"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # the task wrote the lines, and its label is stored already
    is_synchronous = True

    start: int

    @classmethod
    def read(cls, request: object) -> Self:
        if not _NUMBER.fullmatch(start := _body(request)):
            raise MalformedInput("expected the start of a page")
        return cls(int(start))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        saved = context.steps.earlier_order
        lines = ""
        end = self.start
        while end < len(saved) and len(lines) < PAGE_CHARS:
            lines += saved[end].removeprefix(SAVED)
            end += 1
        return json.dumps({"lines": lines, "next": end if end < len(saved) else None})

"""Leave the node a request that cancels the work of an A2A server; only `url` agents may.

A cancelled task makes no more requests, and one that waits long has no process. So its guest hands
the request over beforehand: as the body of an `http-fetch.fetch` for ORIGIN, like a blob.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats import guest_json

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

ORIGIN: Final = b"http://cancel.akshi.internal/"
REQUEST_CHARS_MAX: Final = 8 << 10


class OnCancelPort(Protocol):
    """Makes requests for the tasks that are given up."""

    def keep(self, task: "TaskRun", request_json: str) -> None:
        """Store the request of a task, in the open transaction."""


@dataclass(frozen=True, slots=True)
class OnCancel(CallWithoutTarget):
    """Store a request, as `http-fetch.fetch` takes it, for the case that the task is given up."""

    name = "task.on-cancel"
    past_tense = "left a request for its cancellation"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # an agent with a url has no labels
    is_at_once = True
    is_kept = True

    request_json: str

    @classmethod
    def read(cls, request: object) -> Self:
        text = read_fetch(request).body.decode(errors="replace")
        read_fetch(guest_json.read(text, chars_max=REQUEST_CHARS_MAX))
        return cls(text)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - as its base
        if not context.agent.url or context.ports.on_cancel is None:
            raise ActFailed(FaultCode.NOT_ALLOWED, "only an agent with a url leaves requests")
        context.ports.on_cancel.keep(context.task, self.request_json)
        return f'{{"status":204,"headers":{{}},"url":"{ORIGIN.decode()}","body":""}}'

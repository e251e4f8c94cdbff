"""Let a `url` agent register the HTTP request that cancels its task on the remote A2A server.

A cancelled task cannot make requests, and a parked task has no process. The guest therefore
registers the request in advance, as the body of an `http-fetch.fetch` to ORIGIN.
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
    """Stores the HTTP request that cancels a task's work on a remote A2A server.

    The node sends it on the task's behalf, because a cancelled task cannot make requests.
    """

    def keep(self, task: TaskRun, request_json: str) -> None:
        """Store the HTTP request to send if `task` is abandoned, in the open transaction."""

    def is_kept(self, task_id: bytes) -> bool:
        """Return whether the task has stored a request, which shows that a server accepted it."""


@dataclass(frozen=True, slots=True)
class OnCancel(CallWithoutTarget):
    """A host call that registers the HTTP request that cancels the task on a remote A2A server.

    The request is in `http-fetch.fetch` format. Only an agent configured with a `url` may call
    this.
    """

    name = "task.on-cancel"
    past_tense = "left a request for its cancellation"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # an agent with a url has no labels
    is_synchronous = True
    is_kept = True

    request_json: str

    @classmethod
    def read(cls, request: object) -> Self:
        text = read_fetch(request).body.decode(errors="replace")
        read_fetch(guest_json.read(text, chars_max=REQUEST_CHARS_MAX))
        return cls(text)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if not context.agent.url or context.ports.on_cancel is None:
            raise ActFailed(
                FaultCode.NOT_ALLOWED,
                "only an agent with a url can register a cancellation request",
            )
        context.ports.on_cancel.keep(context.task, self.request_json)
        return f'{{"status":204,"headers":{{}},"url":"{ORIGIN.decode()}","body":""}}'

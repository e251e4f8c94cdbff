"""The host function that searches earlier conversations and private facts."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import assistant_of, json_response
from sandbox.assistant.calls.memory import RecallFacts
from sandbox.assistant.ports import own_ports
from sandbox.capabilities.base import CallContext, require_max_length, require_port
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.rules.labels import CONVERSATIONS, Flow, Label

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

QUERY_CHARS_MAX: Final = 500  # bounds the number of index lookups


class RecallPort(Protocol):
    """Searches the conversations that a task's sender may read."""

    async def search(
        self, task: TaskRun, text: str, *, facts: list[str], timezone: str
    ) -> Mapping[str, object]:
        """Return the conversation passages and the `facts` that best match `text`."""


@dataclass(frozen=True, slots=True)
class SearchMemory(RecallFacts):
    """Search the owner's conversations with this agent, and the sender's private facts."""

    name = "memory.search"
    past_tense = "searched earlier conversations"
    is_synchronous = False

    @classmethod
    def read(cls, request: object) -> Self:
        query = read_fetch(request).body.decode(errors="replace")
        return cls(require_max_length("the query", query, QUERY_CHARS_MAX))

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        # The label does not depend on the results, because an empty result reveals something too.
        return Flow(Label.unknown(CONVERSATIONS))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        port = require_port(
            own_ports(context.ports).recall, "this node cannot search conversations"
        )
        facts = assistant_of(context).facts(context.task, is_private=True)
        search = port.search(context.task, self.text, facts=facts, timezone=context.agent.timezone)
        return json_response(await context.waited(search))

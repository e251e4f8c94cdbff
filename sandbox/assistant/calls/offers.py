"""The host functions through which a task gets offers.

An *offer* is a call that needs no approval, because a model wrote it from a *clean prompt*, which
contains only the owner's own words. `sandbox/assistant/rules/offers.py` explains the rule.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self

from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import AssistantCall, assistant_of, json_response
from sandbox.assistant.calls.clean_prompt import OwnWords, clean_prompt
from sandbox.assistant.calls.memory import PRIVATE_FACT, RememberFact, may_remember
from sandbox.assistant.ports import own_ports
from sandbox.assistant.rules.offers import offers_in
from sandbox.capabilities.a2a import SendTask, address_of
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    CallPreview,
    Deny,
    Effect,
    HostCall,
    NodeState,
    no_flow,
    require_port,
)
from sandbox.capabilities.http_fetch import Fetch, FetchRequest, read_fetch
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.labels import gets_offers
from sandbox.errors import FaultCode, MalformedInput, PortRefused
from sandbox.formats import guest_json
from sandbox.ports import OfferUsePort
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import NO_FLOW, Flow, OfferedCall, OfferPurpose
from sandbox.rules.time_zone import describe_time

if TYPE_CHECKING:
    from sandbox.ports import Ports, TaskRun

_NO_PROMPT: Final = Prompt(())


class CleanInput(NamedTuple):
    """The data from which a turn's clean prompts are composed.

    Attributes:
        turns: The conversation's latest turns that may be shown, ending with this one.
        facts: The ordinary facts from before this turn.
        sent_ms: When the owner sent this turn's message.
    """

    turns: Sequence[OwnWords]
    facts: Sequence[str]
    sent_ms: int


class OfferPort(OfferUsePort, Protocol):
    """Records the owner's words and each task's offers. Writes join the open transaction."""

    def has_turn(self, task_id: bytes) -> bool:
        """Return whether the task's words were recorded."""

    def tie_to_fact(self, task_id: bytes, fact: str) -> None:
        """Record that the task's turn is about `fact`.

        Later prompts omit that turn while the fact is private or deleted.
        """

    def claim(self, task: TaskRun, purpose: OfferPurpose, number: int) -> CleanInput | None:
        """Reserve the task's one prompt for `purpose` for its call `number`.

        Return None if the prompt was answered, another call has it, or the turn was not recorded.
        """

    def store(self, task_id: bytes, purpose: OfferPurpose, offers: Sequence[OfferedCall]) -> None:
        """Store the offers in the reply to a claimed prompt."""


def has_offers(context: CallContext) -> bool:
    """Return whether the task may get offers: its agent does, and the owner sent it directly."""
    port = own_ports(context.ports).offers
    return gets_offers(context.agent) and port is not None and port.has_turn(context.task.id)


@dataclass(frozen=True, slots=True)
class CheckLabel(AssistantCall):
    """Return whether the task's label would make a page, a web question or a fact need approval."""

    name = "task.would-ask"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # a task knows what it has read

    call: HostCall | None = None

    @classmethod
    def read(cls, request: object) -> Self:
        text = AssistantCall.read(request).text
        match guest_json.read(text):
            case {"url": str(url)}:
                return cls(text, Fetch(FetchRequest(Url.parse(url))))
            case {"agent": str(agent), "question": str(question)}:
                return cls(text, SendTask(address_of(agent), json.dumps([{"text": question}])))
            case {"fact": str(fact)}:
                return cls(text, RememberFact(fact))
        raise MalformedInput("expected url, fact, or agent and question")

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        assert self.call is not None, "`read` sets it"
        return json_response(has_offers(context) and context.objects_to(self.call))


@dataclass(frozen=True, slots=True)
class RequestOffers(AskModel):
    """Send the turn's clean prompt for a purpose, unless it was sent. Return the unused offers."""

    name = "inference.clean-prompt"
    json_bytes_max = guest_json.PARTS_BYTES_MAX

    purpose: OfferPurpose = OfferPurpose.RESEARCH
    facts: Sequence[str] = ()

    @classmethod
    def read(cls, request: object) -> Self:
        body = read_fetch(request).body.decode(errors="replace")
        if body not in tuple(OfferPurpose):
            raise MalformedInput(f"expected the purpose {' or '.join(OfferPurpose)}")
        return cls(_NO_PROMPT, purpose=OfferPurpose(body))

    def completed(self, context: CallContext) -> HostCall:
        try:
            return self._with_prompt(context)
        except PortRefused:  # without storage, the task gets no new offers
            return self

    def _with_prompt(self, context: CallContext) -> Self:
        agent = context.agent
        has_memory = may_remember(context)
        if not has_offers(context) or (self.purpose is OfferPurpose.REMEMBER and not has_memory):
            return self
        given = _offers_of(context).claim(context.task, self.purpose, context.number)
        if given is None:
            return self
        facts = given.facts if has_memory else ()
        zone_name = assistant_of(context).local_zone_name()
        time = agent.timezone and describe_time(given.sent_ms, agent.timezone, local_name=zone_name)
        prompt = clean_prompt(agent, self.purpose, given.turns, facts, time)
        return replace(self, prompt=prompt or _NO_PROMPT, facts=facts)

    @property
    def has_unseen_content(self) -> bool:
        # This makes the gate refuse the call instead of asking for approval. The call exists to
        # avoid an approval request, so it must not cause one.
        return True

    def scope(self, target: str) -> str:
        return AskModel(_NO_PROMPT).scope(target)

    def preview(self, agent: str, ports: Ports) -> CallPreview:
        return AskModel.preview(self, agent, ports) if self.prompt.messages else CallPreview()

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:
        if not gets_offers(agent):
            return Deny(FaultCode.NOT_ALLOWED, f"agent {agent.name} does not have ask_less")
        return Allow(state.target)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        port = own_ports(context.ports).offers
        offers = port.unused(context.task.id, self.purpose) if port else ()
        return Flow(PRIVATE_FACT) if any(offer.is_private for offer in offers) else NO_FLOW

    async def perform(self, context: CallContext, target: str) -> str:
        port = _offers_of(context)
        task_id = context.task.id
        if self.prompt.messages:
            reply = json.loads(await AskModel.perform(self, context, target))
            offers = offers_in(self.purpose, reply.get("tool_calls", ()), self.facts)
            port.store(task_id, self.purpose, offers)
        return json_response([offer.arguments for offer in port.unused(task_id, self.purpose)])


def _offers_of(context: CallContext) -> OfferPort:
    return require_port(own_ports(context.ports).offers, "this node makes no offers")

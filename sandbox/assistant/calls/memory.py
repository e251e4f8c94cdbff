"""Host functions for the facts that an assistant remembers about a task's sender.

A fact is either *private*, so that reading it gives a task a private label, or *ordinary*.
"""

from dataclasses import dataclass, replace
from typing import Final, Self

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import AssistantCall, assistant_of, json_response
from sandbox.assistant.ports import own_ports
from sandbox.capabilities.base import (
    Allow,
    CallContext,
    Deny,
    Effect,
    NodeState,
    no_flow,
    require_max_length,
)
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import FaultCode, MalformedInput
from sandbox.rules.labels import MEMORY, Egress, Flow, Label, OfferedCall, OfferPurpose, Reach
from sandbox.rules.permissions import Use

FACT_CHARS_MAX: Final = 500  # short enough to review in an approval request
# The label that a task gets when it stores a private fact, which its conversation still contains.
PRIVATE_FACT: Final = Label.of(MEMORY, is_outside=False, is_private=True)


def may_remember(context: CallContext) -> bool:
    """Return whether both the agent and the task's sender may use the memory."""
    is_on = context.agent.memory and Capability.DATABASE in context.agent.capabilities
    return is_on and context.may_use(Use(Capability.DATABASE))


@dataclass(frozen=True, slots=True)
class _MemoryCall(AssistantCall):
    capability = Capability.DATABASE

    def decide(self, agent: AgentSpec, state: NodeState) -> Allow | Deny:  # noqa: ARG002 - override
        if not agent.memory:
            return Deny(FaultCode.NOT_ALLOWED, f"memory is turned off for agent {agent.name}")
        return Allow()


@dataclass(frozen=True, slots=True)
class RecallFacts(_MemoryCall):
    """Return the facts that are stored for the task's sender."""

    name = "memory.recall"
    past_tense = "read its memory"
    effect = Effect.READ

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("database.query",)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        # Facts are trusted: each comes from a task without untrusted input, or was approved.
        port = own_ports(context.ports).assistant
        is_private = port is not None and port.has_private_facts(context.task)
        return Flow(Label.of(MEMORY, is_outside=False, is_private=is_private))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(assistant_of(context).recall(context.task))


@dataclass(frozen=True, slots=True)
class ReadOrdinaryFacts(RecallFacts):
    """Return the sender's facts that are not private."""

    name = "memory.ordinary-facts"
    flow = no_flow

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        facts = assistant_of(context).ordinary_facts(context.task)
        return json_response([{"text": text, "at_ms": at_ms} for text, at_ms in facts])


@dataclass(frozen=True, slots=True)
class _ChangeMemory(_MemoryCall):
    effect = Effect.LOCAL
    is_kept = True

    @classmethod
    def read(cls, request: object) -> Self:
        fact = " ".join(read_fetch(request).body.decode(errors="replace").split())
        if not fact:
            raise MalformedInput("the fact is empty")
        return cls(require_max_length("the fact", fact, FACT_CHARS_MAX))

    @property
    def risk_fields(self) -> tuple[str, ...]:
        return ("database.execute",)

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (self.text,)

    @property
    def offer(self) -> OfferedCall | None:
        """The offer that would exempt this call from approval; see `../rules/offers.py`."""
        return None

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        # The egress has no scopes, so that no allow rule can match it. Such a rule would let
        # injected text become a trusted fact.
        # Ordinary facts reach tasks without a label, so even deleting one can carry private data.
        return Flow(exit=Egress(Reach.SENDS, MEMORY, offer=self.offer))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if (offers := own_ports(context.ports).offers) is not None:
            offers.tie_to_fact(context.task.id, self.text)
        return json_response(self.change(context))

    def change(self, context: CallContext) -> object:
        """Change the memory, and return the call's result."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class RememberFact(_ChangeMemory):
    """Store a fact for the task's sender."""

    name = "memory.remember"
    past_tense = "stored a fact"

    @property
    def offer(self) -> OfferedCall:
        return OfferedCall(OfferPurpose.REMEMBER, self.text)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        flow = _ChangeMemory.flow(self, agent, context)
        port = own_ports(context.ports).assistant
        if port and port.is_chosen_private(context.task, self.text, call_number=context.number):
            return replace(flow, source=PRIVATE_FACT)
        return flow

    def change(self, context: CallContext) -> None:
        port = assistant_of(context)
        offers = own_ports(context.ports).offers
        if offers is not None and offers.is_used_by(context.task.id, self.offer, context.number):
            port.remember_as_ordinary(context.task, self.text)
        else:
            port.remember(context.task, self.text, call_number=context.number)


@dataclass(frozen=True, slots=True)
class RememberPrivately(_ChangeMemory):
    """Store a private fact for the task's sender, whatever the task has read."""

    name = "memory.remember-privately"
    past_tense = "stored a private fact"

    @property
    def offer(self) -> OfferedCall:
        return OfferedCall(OfferPurpose.REMEMBER, self.text, is_private=True)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        return replace(_ChangeMemory.flow(self, agent, context), source=PRIVATE_FACT)

    def change(self, context: CallContext) -> None:
        assistant_of(context).remember(context.task, self.text, call_number=None)


@dataclass(frozen=True, slots=True)
class ForgetFact(_ChangeMemory):
    """Delete a fact that is stored for the task's sender."""

    name = "memory.forget"
    past_tense = "deleted a fact"

    def change(self, context: CallContext) -> bool:
        return assistant_of(context).forget(context.task, self.text)

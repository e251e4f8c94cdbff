"""Let an agent wait for a person's decision on its own text: `akshi.approval`.

A decision is an ordinary approval request, but it authorizes nothing except this call's return.
Spec: docs/spec/approvals.md#decisions.
"""

import json
from dataclasses import dataclass
from typing import Final, Self

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    CallContext,
    Deny,
    Effect,
    HostCall,
    NeedApproval,
    NodeState,
    no_flow,
    require_port,
)
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import FaultCode, MalformedInput
from sandbox.formats import guest_json
from sandbox.rules.approvals import DECISION, SHOWN_BYTES_MAX, TIMEOUT_S_MAX, ApprovalRule

URL: Final = b"http://task.akshi.internal/decide"
SUMMARY_CHARS_MAX: Final = 120  # what a list row shows in full
_UNCHECKED: Final = "decision"  # the node cannot rate an agent's text, so this field is high risk


@dataclass(frozen=True, slots=True)
class Decide(HostCall):
    """Wait until a person approves. The body is the JSON array `[summary, data, timeout_s]`."""

    name = DECISION
    past_tense = "got a decision"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # only operators see the text, as with any approval request
    is_synchronous = True

    summary: str
    data_json: str
    timeout_s: int

    @classmethod
    def read(cls, request: object) -> Self:
        body = read_fetch(request).body.decode(errors="replace")
        if len(body) > SHOWN_BYTES_MAX:
            raise MalformedInput(f"a decision can show at most {SHOWN_BYTES_MAX} bytes")
        match guest_json.read(body):
            case [str(summary), data, int(timeout_s)] if type(timeout_s) is int:
                is_line = summary.strip() and summary.splitlines() == [summary]
                if not is_line or len(summary) > SUMMARY_CHARS_MAX:
                    why = f"the summary must be one line of 1 to {SUMMARY_CHARS_MAX} characters"
                    raise MalformedInput(f"{why}; put the details in data")
                if not 1 <= timeout_s <= TIMEOUT_S_MAX:
                    raise MalformedInput("the timeout must be from 1 second to 30 days")
                return cls(summary, guest_json.write(data), timeout_s)
        raise MalformedInput("expected a summary, data and a timeout")

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return self.summary, self.data_json

    def decide(self, agent: AgentSpec, state: NodeState) -> NeedApproval | Deny:
        if agent.decision_quorum == 0:
            why = f"{agent.name} may not ask for decisions: [agents.approval] has decision = false"
            return Deny(FaultCode.NOT_ALLOWED, why)
        rule = ApprovalRule("always", self.timeout_s, agent.decision_quorum or 1)
        return NeedApproval("", state.risks.assess((_UNCHECKED,)), rule)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        approvals = require_port(context.ports.approvals, "approvals are unavailable")
        votes = approvals.votes_of(context.task.id, context.number)
        return json.dumps({"by": [vote.operator for vote in votes], "note": votes[-1].note})

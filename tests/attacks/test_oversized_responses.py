"""A model response that is too large for one host call becomes a fault for the guest."""

from dataclasses import replace
from typing import Any

import pytest

from identity.trust import Capability
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.inference.answer import ANSWER_CHARS_MAX, ModelAnswer, answer_of
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Route
from sandbox.errors import Fault, FaultCode
from sandbox.formats import guest_json
from sandbox.hostcall import Answer, Call, encode
from sandbox.rules.approvals import ApprovalRule
from tests.sandbox.fakes import FakeNode, spec, task

ROUTE = Route("m", "m", "https://models.example", is_local=False, max_tokens=10)


class Models:
    """A model that repeats one word up to the length limit."""

    def __init__(self, word: str) -> None:
        self.text = word * (ANSWER_CHARS_MAX // len(word))

    def route(self, agent: str, prompt: Prompt) -> Route:
        return ROUTE

    async def prompt(
        self, agent: str, route: Route, prompt: Prompt, *, stop_reason: Any
    ) -> ModelAnswer:
        counts: dict[str, Any] = {"tokens_in": 1, "tokens_out": 1, "finish": "stop", "cost": None}
        return ModelAnswer(guest_json.write(answer_of(text=self.text, route=route, **counts)), None)


@pytest.mark.parametrize(
    ("word", "fits"), [("a", True), ('"', False), ("\0", False), ("😀", False)]
)
async def test_model_response_that_expands_past_call_limit_gives_fault(
    word: str, fits: bool
) -> None:
    node = FakeNode()
    host_context = node.host_context()
    host_context.ports = replace(host_context.ports, models=Models(word))
    never = {Capability.INFERENCE: ApprovalRule("never")}
    asking = spec(capabilities=frozenset({Capability.INFERENCE}), approval=never)
    attempt = Attempt(host_context.agent_context(asking), task())
    answer = await attempt.answer(Call.of_guest(0, "inference.prompt", ('{"prompt":"hello"}',)))
    assert encode(Answer(0, answer))  # the node encodes the result next
    assert isinstance(answer, str) is fits
    if isinstance(answer, Fault):
        assert answer.code is FaultCode.UNKNOWN

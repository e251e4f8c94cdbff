"""A call runs exactly as it was checked: same price, approved target, and allowed mounts."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from identity.trust import Capability
from sandbox.agents.agent_context import HostContext
from sandbox.agents.attempt import Attempt
from sandbox.call_report import CallReport
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Route
from sandbox.errors import Fault, FaultCode, PortRefused
from sandbox.hostcall import Call
from sandbox.ports import TaskRun
from sandbox.rules.approvals import ApprovalRule, Approved, Question
from sandbox.rules.budget import Money
from sandbox.rules.permissions import CapRight, Permissions
from tests.sandbox.agents.fake_spend import EUR, FakeSpend
from tests.sandbox.fakes import FRIEND, PARTS, STRANGER, FakeNode, spec, task

NEVER = {capability: ApprovalRule("never") for capability in Capability}


class Models:
    """A single route whose actual cost is below its ceiling."""

    def route(self, agent: str, request: Prompt) -> Route:
        return Route("cloud", "m", "https://m.example", False, 10, Money(100, "EUR"))

    async def prompt(
        self, agent: str, route: Route, request: Prompt, **facts: object
    ) -> ModelAnswer:
        await trio.lowlevel.checkpoint()
        return ModelAnswer("{}", Money(7, "EUR"))


def calls(host_context: HostContext, run: TaskRun | None = None, **changes: object) -> Any:
    agent = spec(**{"approval": NEVER, "spend": EUR, **changes})
    attempt = Attempt(host_context.agent_context(agent), run or task())
    numbers = iter(range(100))

    async def call(function: str, *arguments: str | int) -> str | Fault:
        return await attempt.answer(Call.of_guest(next(numbers), function, arguments))

    return call


async def test_each_charge_is_settled_at_its_own_price() -> None:
    node, spend = FakeNode(), FakeSpend()
    host_context = node.host_context()
    host_context.ports = replace(host_context.ports, spend=spend, models=Models())
    call = calls(host_context)
    assert await call("inference.prompt", '{"prompt":"hi"}') == "{}"
    charge = {"amount_micros": 5_000_000, "currency": "EUR", "rail": "card", "payee": "shop"}
    assert await call("spend.charge", json.dumps(charge)) == "{}"
    assert spend.settled == [Money(7, "EUR"), None]  # None: all that was reserved


@pytest.mark.parametrize(
    ("function", "arguments", "changes", "has_spent"),
    [
        ("inference.prompt", ['{"prompt":"hi"}'], 0, True),
        (
            "spend.charge",
            ['{"amount_micros":1,"currency":"EUR","rail":"card","payee":"shop"}'],
            1,
            True,
        ),
        ("a2a.send", ["self/echo", '[{"text":"hi"}]'], 1, False),
        ("journal.append", ["tag", "text"], 0, False),
    ],
)
async def test_consumer_learns_of_effects_that_outlast_a_failure(
    function, arguments, changes, has_spent
) -> None:
    host_context = FakeNode().host_context()
    port = Mock(report_of=lambda _task_id: CallReport())
    host_context.ports = replace(
        host_context.ports, spend=FakeSpend(), models=Models(), consumers=port
    )
    answer = await calls(host_context, peers_allowed=("self/echo",))(function, *arguments)
    assert isinstance(answer, str)
    effects = [noted.kwargs for noted in port.note_effect.call_args_list]
    assert sum(effect["changes"] for effect in effects) == changes
    assert any(effect["has_spent"] for effect in effects) == has_spent


class AgentContext:
    """A user who approves after something has changed."""

    def __init__(self, meanwhile: Any) -> None:
        self._meanwhile = meanwhile
        self._approved = b""

    async def ask(self, question: Question) -> Approved:
        await trio.lowlevel.checkpoint()
        self._approved = question.subject.hash
        self._meanwhile()
        return Approved("apr-1")

    def consume(self, approval: str, subject: bytes, *, now_ms: int) -> None:
        if subject != self._approved:
            raise PortRefused(FaultCode.APPROVAL_DENIED, "approval_denied: something else")


async def test_approval_is_bound_to_the_key_behind_a_name() -> None:
    node = FakeNode()
    host_context = node.host_context()

    def rename() -> None:
        node.trusted["friend"] = STRANGER

    host_context.ports = replace(host_context.ports, approvals=AgentContext(rename))
    always = {Capability.A2A: ApprovalRule("always")}
    call = calls(host_context, approval=always, peers_allowed=("friend/*",))
    refused = await call("a2a.send", "friend/reader", PARTS)
    assert refused == Fault(FaultCode.APPROVAL_DENIED, "approval_denied: something else")
    assert node.state.sent == []

    host_context.ports = replace(host_context.ports, approvals=AgentContext(lambda: None))
    call = calls(host_context, task(2), approval=always, peers_allowed=("friend/*",))
    assert isinstance(await call("a2a.send", "friend/reader", PARTS), str)
    assert node.state.sent == [(f"{STRANGER}/reader", PARTS)]


class PeerPermissions:
    """Permissions of a peer that may read one mount."""

    def permissions(self, run: TaskRun) -> tuple[Permissions, ...]:
        return (Permissions(FRIEND, frozenset({CapRight("filesystem", "open")})),)


async def test_tasks_of_peers_see_only_their_directories(tmp_path: Path) -> None:
    for name in ("open", "closed"):
        (tmp_path / name).mkdir()
    host_context = FakeNode().host_context()
    host_context.ports = replace(host_context.ports, permissions=PeerPermissions())
    call = calls(
        host_context, filesystem_allowed=(str(tmp_path / "open"), str(tmp_path / "closed"))
    )
    listed = await call("filesystem.list-files", "/", "", 10)
    assert [file["name"] for file in json.loads(str(listed))["files"]] == ["open"]
    refused = await call("filesystem.list-files", "/closed", "", 10)
    assert isinstance(refused, Fault)
    assert refused.code is FaultCode.NOT_ALLOWED


class AlternatingRoutes(Models):
    """Returns a different route each time, and records which route was called."""

    def __init__(self) -> None:
        self.left = ["judged", "later"]
        self.asked: list[str] = []

    def route(self, agent: str, request: Prompt) -> Route:
        name = request.model or (self.left.pop(0) if len(self.left) > 1 else self.left[0])
        return replace(super().route(agent, request), name=name)

    async def prompt(
        self, agent: str, route: Route, request: Prompt, **facts: object
    ) -> ModelAnswer:
        self.asked.append(route.name)
        return await super().prompt(agent, route, request, **facts)


async def test_prompt_uses_the_route_that_the_gate_checked() -> None:
    host_context, models = FakeNode().host_context(), AlternatingRoutes()
    host_context.ports = replace(host_context.ports, spend=FakeSpend(), models=models)
    assert await calls(host_context)("inference.prompt", '{"prompt":"hi"}') == "{}"
    assert models.asked == ["judged"]

"""Each call that the gate allows reaches its port once, with the guest's arguments."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities import FUNCTIONS, a2a, mcp
from sandbox.capabilities.base import AGENT_LEFT, THREAD_MS, CallPreview, HostCall
from sandbox.capabilities.http_fetch import OutboundRequest
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.pacing.spans import continuing
from sandbox.rules.approvals import RiskTable
from sandbox.rules.budget import KILL_SWITCH, Money
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.labels import LabelRules
from tests.sandbox.fakes import FakeNode, asked, spec, task

PRICE = Money.parse("0.50EUR")
PROOF = "9f" * 16
CHARGE = '{"amount_micros":500000,"currency":"EUR","rail":"ledger","payee":"shop"}'
CALLS: dict[str, tuple[str | int, ...]] = {
    "database.query": ("SELECT 1", "[]"),
    "database.execute": ("DELETE FROM t", "[]"),
    "http-fetch.fetch": (f'{{"url":"https://a.org/x","payment":"{PROOF}"}}',),
    "inference.prompt": ('{"prompt":"hi"}',),
    "mcp.list-tools": ("files",),
    "mcp.call-tool": ("files", "read", "{}"),
    "spend.balance": (),
    "spend.quote": (CHARGE,),
    "spend.charge": (CHARGE,),
}
HARMLESS = {"is_destructive": lambda *_: False, "argument_names": lambda *_: ()}


class Outside:
    """Implements all optional ports: records the name of each call and returns it."""

    halted = False
    route_price: Money | None = PRICE

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.order: OutboundRequest | None = None
        self.stop_reason: Any = None

    def __getattr__(self, name: str) -> Any:
        async def call(*_: object, **__: object) -> str:
            self.calls.append(name)
            return name

        return call

    def balance(self, agent: str) -> str:
        return f"balance of {agent}"

    def quote(self, agent: str, *_: object) -> str:
        return f"quote for {agent}"

    @contextmanager
    def paying(self, **_: object) -> Iterator[None]:
        self.calls.append("paying")
        yield

    def holds(self, **_: object) -> bool:
        return self.route_price is not None

    async def fetch(self, order: OutboundRequest) -> str:
        self.order = order
        return "fetched"

    def route(self, agent: str, prompt: Prompt) -> Route:
        return Route("small", "m", "https://m.org", False, 9, self.route_price)

    async def prompt(self, *_: object, stop_reason: Any) -> ModelAnswer:
        self.stop_reason = stop_reason
        return ModelAnswer("said", PRICE)


@pytest.fixture
def outside() -> Outside:
    return Outside()


def context(outside: Outside | None, agent: AgentSpec | None = None) -> TaskContext:
    host_context = FakeNode().host_context()
    names = ("databases", "http", "models", "tools", "spend")
    host_context.ports = replace(host_context.ports, **dict.fromkeys(names, outside))
    return TaskContext(host_context.agent_context(agent or spec()), task())


@pytest.mark.parametrize("name", CALLS)
async def test_perform_fails_as_unavailable_without_its_port(name: str) -> None:
    with pytest.raises(ActFailed) as failed:
        await context(None).open(asked(0, name, CALLS[name])).perform("")
    assert failed.value.code is FaultCode.UNAVAILABLE


@pytest.mark.parametrize(
    ("name", "answer", "calls"),
    [
        ("database.query", "query", ["query"]),
        ("database.execute", "execute", ["execute"]),
        ("http-fetch.fetch", "fetched", ["paying"]),
        ("inference.prompt", "said", ["paying"]),
        ("mcp.list-tools", "list_tools", ["list_tools"]),
        ("mcp.call-tool", "call_tool", ["call_tool"]),
        ("spend.balance", "balance of writer", []),
        ("spend.quote", "quote for writer", []),
        ("spend.charge", "pay", ["pay"]),
    ],
)
async def test_perform_calls_the_port_once(
    outside: Outside, name: str, answer: str, calls: list[str]
) -> None:
    assert await context(outside).open(asked(0, name, CALLS[name])).perform("") == answer
    assert outside.calls == calls


async def test_journal_find_calls_the_journal_port(outside: Outside) -> None:
    here = context(outside)
    here.ports = replace(here.ports, journals=outside)  # type: ignore[arg-type]
    request = asked(0, "journal.find", ('{"query":"words"}',))
    assert await here.open(request).perform("") == "find"


@pytest.mark.parametrize("name", ["http-fetch.fetch", "inference.prompt", "mcp.call-tool"])
async def test_preview_of_a_node_without_the_port_is_empty(name: str) -> None:
    call = asked(0, name, CALLS[name]).call
    assert call.preview("writer", context(None).ports) == CallPreview()


async def test_paid_fetch_obeys_kill_switch_and_redirects_obey_allowlist(
    outside: Outside,
) -> None:
    agent = spec(endpoints=(EndpointRule.parse("a.org"),))
    here = context(outside, agent)
    request = asked(0, "http-fetch.fetch", CALLS["http-fetch.fetch"])
    await here.open(request).perform("")
    order = outside.order
    assert order is not None
    assert order.stop_reason() is None
    assert "b.org" in (order.hop(Url.parse("https://b.org/"), "GET") or "")
    outside.halted = True
    assert order.stop_reason() == KILL_SWITCH
    free = asked(1, "http-fetch.fetch", ('{"url":"https://a.org/x"}',))
    await here.open(free).perform("")
    assert outside.order is not None
    assert outside.order.stop_reason() is None


@pytest.mark.parametrize("url", ["", "https://a.org"])
async def test_traceparent_is_sent_only_for_remote_a2a_agents(outside: Outside, url: str) -> None:
    trace = f"00-{'a' * 32}-{'b' * 16}-01"
    with continuing(trace):
        here = context(outside, replace(spec(), url=url))
        await here.open(asked(0, "http-fetch.fetch", ('{"url":"https://a.org/x"}',))).perform("")
    assert outside.order is not None
    assert outside.order.headers == ((("traceparent", trace),) if url else ())


@pytest.mark.parametrize(
    ("url", "timeout_ms", "can_raise"),
    [("", 30_000, True), ("", 300_000, False), ("https://a.org", 30_000, False)],
    ids=["default", "maximum", "a2a server"],
)
async def test_fetch_reports_whether_its_timeout_can_be_raised(
    outside: Outside, url: str, timeout_ms: int, can_raise: bool
) -> None:
    request = f'{{"url":"https://a.org/x","timeout_ms":{timeout_ms}}}'
    here = context(outside, replace(spec(), url=url))
    await here.open(asked(0, "http-fetch.fetch", (request,))).perform("")
    assert outside.order is not None
    assert outside.order.can_raise_timeout is can_raise


async def test_kill_switch_halts_paid_models_but_not_free_ones(outside: Outside) -> None:
    request = asked(0, "inference.prompt", CALLS["inference.prompt"])
    outside.halted = True
    await context(outside).open(request).perform("")
    assert outside.stop_reason() == KILL_SWITCH
    outside.route_price = None
    await context(outside).open(request).perform("")
    assert outside.stop_reason() is None


@pytest.mark.parametrize("cause", ["switch", "permission", "abort", "earlier abort"])
async def test_prompt_whose_agent_has_left_can_still_be_aborted(
    outside: Outside, cause: str
) -> None:
    here = context(outside)
    call = here.open(asked(0, "inference.prompt", CALLS["inference.prompt"]))
    call.reserved = PRICE
    outside.late_settlement = lambda **_: print
    await call.perform("")
    if cause == "earlier abort":
        here.abandon()
    here.abandon(why_left=AGENT_LEFT)
    assert (outside.stop_reason() == AGENT_LEFT) == (cause != "earlier abort")
    if cause == "switch":
        outside.halted = True
    elif cause == "permission":
        here.agent_context.change(replace(here.agent, capabilities=frozenset()))
    elif cause == "abort":
        here.abandon()
    assert outside.stop_reason() not in (None, AGENT_LEFT)


def test_preview_reports_price_route_tool_problems_and_secret_names(outside: Outside) -> None:
    """Only the node knows these facts; the guest's request does not contain them."""
    ports: Any = SimpleNamespace(models=outside, tools=outside, secrets=outside)
    prompt = asked(0, "inference.prompt", CALLS["inference.prompt"]).call
    seen = prompt.preview("writer", ports)
    assert seen.cost is not None
    assert (seen.cost.money, seen.target) == (PRICE, "small")
    outside.route_price = None
    assert prompt.preview("writer", ports).cost is None

    def refuse(*_: object) -> Route:
        raise PortRefused(FaultCode.NOT_ALLOWED, "no such route")

    ports.models = SimpleNamespace(route=refuse)
    problem = Fault(FaultCode.NOT_ALLOWED, "no such route")
    assert prompt.preview("writer", ports).problem == problem

    tool = asked(0, "mcp.call-tool", CALLS["mcp.call-tool"]).call
    for why in (None, "it has changed"):
        ports.tools = SimpleNamespace(
            pin_problem=lambda *_, why=why: why, is_reading=lambda *_: False, **HARMLESS
        )
        assert tool.preview("writer", ports).problem == (why and Fault(FaultCode.NOT_ALLOWED, why))

    fetch = asked(0, "http-fetch.fetch", CALLS["http-fetch.fetch"]).call
    ports.labels = None
    for names in ((), ("token",)):
        ports.secrets = SimpleNamespace(names_for=lambda *_, names=names: names)
        seen = fetch.preview("writer", ports)
        assert (seen.secrets, seen.fields) == (names, ("http_fetch.secret",) if names else ())


async def test_approval_covers_request_body_and_charge_price() -> None:
    request = '{"url":"https://a.org/","method":"POST","body":"x"}'
    assert asked(0, "http-fetch.fetch", (request,)).call.approved_body == b"x"
    assert asked(0, "task.now", ()).call.approved_body == b""
    cost = asked(0, "spend.charge", (CHARGE,)).call.preview("writer", context(None).ports).cost
    assert cost is not None
    assert cost.money == PRICE


async def test_fetch_fails_without_an_http_client(outside: Outside) -> None:
    here = context(outside)
    here.ports = replace(here.ports, http=None)
    with pytest.raises(ActFailed, match="no HTTP client"):
        await here.open(asked(0, "http-fetch.fetch", CALLS["http-fetch.fetch"])).perform("")


async def test_host_call_without_perform_raises_not_implemented() -> None:
    with pytest.raises(NotImplementedError):
        await context(None).open(replace(asked(0, "task.now", ()), call=HostCall())).perform("")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"capabilities": frozenset()}, "has lost the capability http_fetch"),
        ({"endpoints": (EndpointRule.parse("b.org"),)}, "a.org"),
    ],
)
async def test_in_flight_request_stops_when_its_permission_is_removed(
    outside: Outside, change: dict[str, Any], why: str
) -> None:
    agent = spec(endpoints=(EndpointRule.parse("a.org"),))
    here = context(outside, agent)
    await here.open(asked(0, "http-fetch.fetch", ('{"url":"https://a.org/x"}',))).perform("")
    assert outside.order is not None
    here.agent_context.change(replace(agent, workers=2))
    assert outside.order.stop_reason() is None, "other changes do not touch it"
    here.agent_context.change(replace(agent, **change))
    assert why in (outside.order.stop_reason() or "")


async def sent_request(outside, agent, request='{"url":"https://a.org/x"}'):
    await context(outside, agent).open(asked(0, "http-fetch.fetch", (request,))).perform("")
    return outside.order


@pytest.mark.parametrize(
    ("labels", "method", "is_sent"),
    [(None, "GET", True), (LabelRules(), "POST", True), (LabelRules(), "GET", False)],
)
async def test_library_headers_are_dropped_only_from_a_labeled_lookup(
    outside, labels, method, is_sent
):
    headers = '{"User-Agent":"python-requests/2.32.5"}'
    request = f'{{"url":"https://a.org/x","method":"{method}","headers":{headers}}}'
    here = MagicMock(agent=spec(labels=labels), waited=lambda work, **_: work)
    here.ports.http = outside
    await asked(0, "http-fetch.fetch", (request,)).call.perform(here, "")
    assert bool(outside.order.headers) is is_sent


async def test_fetch_passes_its_timeout_in_seconds(outside):
    request = await sent_request(outside, spec(), '{"url":"https://a.org/x","timeout_ms":1500}')
    assert request.timeout_s == 1.5


async def test_paid_request_stops_when_its_permission_is_removed(outside):
    here = context(outside, spec(endpoints=(EndpointRule.parse("a.org"),)))
    await here.open(asked(0, "http-fetch.fetch", CALLS["http-fetch.fetch"])).perform("")
    here.agent_context.change(spec(endpoints=()))
    assert "a.org" in outside.order.stop_reason()


@pytest.mark.parametrize(
    ("name", "is_irreversible"),
    [("http-fetch.fetch", True), ("mcp.call-tool", True), ("database.execute", False)],
)
def test_call_is_irreversible_if_it_pays_or_acts_outside(name, is_irreversible):
    assert asked(0, name, CALLS[name]).call.is_irreversible is is_irreversible


@pytest.mark.parametrize(("is_reading", "fields"), [(True, (mcp.READS,)), (False, ())])
def test_preview_says_whether_a_tool_only_reads(is_reading, fields):
    tools = SimpleNamespace(
        pin_problem=lambda *_: None, is_reading=lambda *_: is_reading, **HARMLESS
    )
    tool = asked(0, "mcp.call-tool", CALLS["mcp.call-tool"]).call
    assert tool.preview("writer", SimpleNamespace(tools=tools)).fields == fields


@pytest.mark.parametrize("name", ["http-fetch.fetch", "mcp.call-tool", "spend.charge"])
async def test_call_with_an_outside_effect_is_marked_as_leaving_the_node(name):
    async def waited(work, *, leaves=False):
        work.close()
        return leaves

    here = MagicMock(waited=waited)
    here.ports.spend.pay = AsyncMock()
    assert await asked(0, name, CALLS[name]).call.perform(here, "") is True


@pytest.mark.parametrize(
    "name",
    [
        *("database.query", "filesystem.read-file", "filesystem.list-files"),
        *("journal.read", "journal.search", "journal.find"),
    ],
)
async def test_call_that_uses_a_thread_is_charged_for_it(name):
    here = MagicMock(waited=AsyncMock(return_value=""), in_thread=AsyncMock())
    here.ports.journals.read = AsyncMock(return_value="")
    function = FUNCTIONS[name]
    arguments = ("/notes", "", 1) if name == "filesystem.list-files" else function.example
    await function.read(*arguments).perform(here, "")
    assert here.charge.call_args.args[0] >= THREAD_MS


@pytest.mark.parametrize("is_at_work", [True, False])
async def test_look_at_subtasks_reports_whether_one_is_at_work(is_at_work):
    here = MagicMock(sent={"0" * 64: "bob/reader"})
    here.ports.tasks.is_at_work.return_value = is_at_work
    look = a2a.WaitForTasks.read({"at_work": ["0" * 64]}, 0)
    assert await look.first_ended(here) == ("true" if is_at_work else "null")


async def test_wait_for_no_subtask_returns_at_once():
    here = MagicMock()
    assert await a2a.WaitForTasks((), 1_000).first_ended(here) == "null"
    here.ports.tasks.wait.assert_not_called()


async def test_subtask_result_with_a_file_arrives_on_a_node_without_blobs():
    here = MagicMock(sent={"0" * 64: "bob/reader"})
    here.ports.blobs = None
    here.ports.tasks.wait = AsyncMock(return_value=SimpleNamespace(task_json='"akshi-blob:x"'))
    assert await a2a.WaitForTasks(("0" * 64,), 1).first_ended(here) == '"akshi-blob:x"'


async def test_request_bodies_are_stored_for_the_task(outside):
    here = MagicMock(agent=spec(), waited=lambda work, **_: work)
    here.ports.http = outside
    await asked(0, "http-fetch.fetch", ('{"url":"https://a.org/x"}',)).call.perform(here, "")
    assert outside.order.bodies is here.ports.blobs.bodies.return_value


@pytest.mark.parametrize(
    ("rated", "tier"),
    [({}, "high"), ({"tool": {"*": "low"}}, "high"), ({"tool": {"mail/erase": "low"}}, "low")],
)
def test_destructive_tool_is_high_risk_unless_the_table_names_it(rated, tier):
    tools = Mock(pin_problem=lambda *_: None, is_reading=lambda *_: False)
    call = mcp.UseTool.read("mail", "erase", {})
    fields = call.preview("clerk", SimpleNamespace(tools=tools)).fields
    table = RiskTable.read({"mcp": {**mcp.DECLARATION.risks, **rated}})
    assert table.assess((*call.risk_fields, *fields)).tier == tier

"""The capability, effect and risk fields of each host function."""

import json
from dataclasses import replace

import pytest

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, McpServerSpec
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.capabilities import FUNCTIONS, RISKS
from sandbox.capabilities.base import Effect, HostCall, Parameter
from sandbox.capabilities.http_fetch import HEADERS_MAX
from sandbox.gate import Ask, Audit, Begin, Consult, Recall, Request, host_call
from sandbox.rules.approvals import ApprovalRule, Approved, Tier
from sandbox.rules.endpoint import EndpointRule
from tests.sandbox.fakes import asked, spec
from tests.sandbox.rules.risk_helpers import recomputed
from tests.sandbox.sample_state import STATE

# This table is deliberately duplicated, because changing an entry changes what is safe.
TABLE = {
    "inference.prompt": ("inference", "outside"),
    "journal.append": ("journal", "local"),
    "journal.read": ("journal", "read"),
    "journal.search": ("journal", "read"),
    "journal.find": ("journal", "read"),
    "database.query": ("database", "staged"),
    "database.execute": ("database", "staged"),
    "http-fetch.fetch": ("http_fetch", "outside"),
    "a2a.send": ("a2a", "local"),
    "a2a.wait": ("a2a", "read"),
    "a2a.cancel": ("a2a", "local"),
    "mcp.list-tools": ("mcp", "read"),
    "mcp.call-tool": ("mcp", "outside"),
    "filesystem.list-files": ("filesystem", "read"),
    "filesystem.read-file": ("filesystem", "read"),
    "filesystem.read-piece": ("filesystem", "read"),
    "spend.balance": ("spend", "read"),
    "spend.quote": ("spend", "read"),
    "spend.charge": ("spend", "outside"),
    "task.progress": (None, "local"),
    "task.is-cancelled": (None, "none"),
    "task.log": (None, "none"),
    "task.now": (None, "none"),
    "task.random": (None, "none"),
    "task.wait": (None, "none"),
    "task.next": (None, "none"),
    "task.ask": (None, "read"),
    "task.write": (None, "none"),
    "task.history": (None, "none"),
}


def test_host_function_capabilities_and_effects_match_the_table() -> None:
    assert {
        name: (function.capability and function.capability.value, function.effect.value)
        for name, function in FUNCTIONS.items()
    } == TABLE


def test_every_capability_is_used_and_only_task_functions_need_none() -> None:
    assert {function.capability for function in FUNCTIONS.values()} == {None, *Capability}
    for name, function in FUNCTIONS.items():
        assert (function.capability is None) == name.startswith("task.")
        if function.effect is Effect.NONE:
            assert function.capability is None


LONGEST = "x" * 64  # the longest header name


def fetch(**wish: object) -> Request:
    return asked(0, "http-fetch.fetch", (json.dumps({"url": "https://a.org/", **wish}),))


def call(**arguments: object) -> Request:
    return asked(0, "mcp.call-tool", ("files", "read", json.dumps(arguments)))


def test_request_risk_covers_all_its_fields() -> None:
    request = fetch(url="https://a.org/?q=1", method="POST", headers={"X-Api": "1"}, body="x")
    assert request.call.risk_fields == (
        "http_fetch.url",
        "http_fetch.method.POST",
        "http_fetch.headers.x-api",
        "http_fetch.query",
        "http_fetch.body",
    )
    assert fetch().call.risk_fields == ("http_fetch.url", "http_fetch.method.GET")
    assert "http_fetch.payment" in fetch(payment="9f" * 16).call.risk_fields


def test_prompt_has_only_inference_risk_fields() -> None:
    prompt = json.dumps({"messages": [{"role": "user", "content": "hi"}], "model": "small"})
    request = asked(0, "inference.prompt", (prompt,))
    assert "inference.model" in request.call.risk_fields
    assert all(field.startswith("inference.") for field in request.call.risk_fields)


def test_task_functions_have_no_risk_fields() -> None:
    assert asked(0, "task.now", ()).call.risk_fields == ()
    assert asked(0, "journal.append", ("t", "x")).call.risk_fields == ("journal.append",)


@pytest.mark.parametrize(
    ("arguments", "keys"),
    [
        ({"limit": 1}, {"limit"}),
        ({"LIMIT": 1}, {"limit"}),
        ({"a": {"limit": {"amount": 1}}}, {"a", "limit", "amount"}),
        ({"a": [[{"amount": 1}]]}, {"a", "amount"}),
        ({"a": []}, {"a"}),
        # A key with a dot, bracket or quote becomes a single unknown key.
        ({"limit.page": 1}, {'"limit.page"'}),
        ({"limit[]": 1}, {'"limit[]"'}),
        ({'x".limit."y': 1}, {'"x\\".limit.\\"y"'}),
        ({"a": {"x.y": {"limit": 1}}}, {"a", '"x.y"', "limit"}),
        ({"\\": {"a": 1}}, {'"\\\\"', "a"}),
    ],
)
def test_nested_and_unusual_argument_keys_all_become_risk_fields(
    arguments: dict[str, object], keys: set[str]
) -> None:
    tool, *found = call(**arguments).call.risk_fields
    assert tool == "mcp.tool.files/read"
    assert set(found) == {f"mcp.arguments.{key}" for key in keys}
    odd = [field for field in found if '"' in field]
    assert all(judged.tier is Tier.HIGH for judged in RISKS.assess(odd).fields)


@pytest.mark.parametrize(
    "request_",
    [
        fetch(headers={f"X-Header-{n}": "1" for n in range(HEADERS_MAX)}),
        fetch(
            method="POST",
            body="x",
            headers={f"{LONGEST[:-2]}{n:02}": "1" for n in range(HEADERS_MAX)},
        ),
        call(**{f"argument-{n}": n for n in range(40)}),
        call(**{f"{n:03}{'y' * 300}": n for n in range(40)}),
        call(**{"\u202e\x1b" + chr(0x4E00 + n) * 80: n for n in range(40)}),
    ],
    ids=["headers", "long headers", "arguments", "long arguments", "odd arguments"],
)
def test_record_of_a_call_with_forty_fields_keeps_its_score(request_: Request) -> None:
    step = _recorded(
        request_,
        spec(
            endpoints=(EndpointRule.parse("a.org"),),
            mcp_servers=(McpServerSpec("files", argv=("/bin/server",), tools=("read",)),),
            approval={capability: ApprovalRule("always") for capability in Capability},
        ),
    )
    ids = (bytes(32), 0, request_.function.name, "", "", request_.hash)
    record = AuditRecord(1, AuditEvent.ALLOWED, "a", "b", *ids, facts=step.facts)
    read = AuditRecord.from_cbor(record.to_cbor())
    assert read.fact("approval") == "apr-1"
    risk = recomputed(read.facts)
    assert (risk.tier.value, str(risk.score)) == (read.fact("tier"), read.fact("score"))
    judged = RISKS.assess(request_.call.risk_fields)
    assert {*risk.fields} == {*judged.fields}
    assert (risk.tier, risk.score) == (judged.tier, judged.score)


def _recorded(request: Request, config: AgentSpec) -> Audit:
    script = host_call(request, config)
    step = next(script)
    while not isinstance(step, Audit):
        assert isinstance(step, Recall | Consult | Ask | Begin), step
        answers = {Consult: STATE, Ask: Approved("apr-1")}
        step = script.send(answers.get(type(step)))
    return step


def test_parameters_follow_the_signature_of_read() -> None:
    class WithoutArguments(HostCall):
        pass

    class WithArguments(HostCall):
        @classmethod
        def read(cls, _name: str, _count: int, _options: object) -> WithArguments:
            return cls()

    assert WithoutArguments.parameters == ()
    assert WithArguments.parameters == (Parameter.TEXT, Parameter.U32, Parameter.JSON)


def test_only_a_prompt_has_images() -> None:
    assert asked(0, "task.now", ()).call.images_bytes == 0


@pytest.mark.parametrize(("decided", "expected"), [("", "routed"), ("decided", "decided")])
def test_permission_is_for_the_previewed_target_unless_the_call_names_one(decided, expected):
    call = asked(0, "inference.prompt", ('{"prompt":"hi"}',)).call
    assert call.use(decided, replace(STATE, target="routed")).target == expected

"""An "always" rule allows one kind of call, and similar calls still need approval."""

import hashlib
import json
from dataclasses import replace

import pytest

from akshi_mesh.features.approvals.rules import scope_of
from identity.trust import Capability
from sandbox.agent_spec import McpServerSpec, fingerprint
from sandbox.agents.task_context import canonical
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import Allow, NeedApproval, NodeState, Rules
from sandbox.capabilities.mcp import READS
from sandbox.gate import decide
from sandbox.rules.approvals import SHOWN_BYTES_MAX, ApprovalRule
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import LabelRules
from tests.sandbox.fakes import ALL, FRIEND, ME, PARTS, asked, spec

STATE = NodeState(me=ME, resolve={"friend": FRIEND}.get, risks=RISKS, target="home")
SERVERS = tuple(McpServerSpec(name, ("/bin/true",), tools=("*",)) for name in "ab")
AGENT = spec(
    capabilities=ALL,
    approval=dict.fromkeys(Capability, ApprovalRule("always")),
    filesystem_allowed=("/srv/shelf",),
    peers_allowed=("friend/*",),
    endpoints=(EndpointRule.parse("*.example.org"),),
    mcp_servers=SERVERS,
)


def web(method="GET", url="https://a.example.org/x", **more):
    return "http-fetch.fetch", json.dumps({"method": method, "url": url, **more})


def pay(payee, micros=1):
    charge = {"amount_micros": micros, "currency": "EUR", "rail": "ledger", "payee": payee}
    return "spend.charge", json.dumps(charge)


def tool(server, name, arguments="{}"):
    return "mcp.call-tool", server, name, arguments


def verdict(agent, call, state=STATE):
    return decide(agent, asked(0, call[0], call[1:]), state)


def with_rule_for(call):
    request = asked(0, call[0], call[1:])
    text = canonical(request, verdict(AGENT, call).target).decode()
    scope = scope_of({"request": text, "capability": "", "function": ""})
    rule = {request.function.capability: ApprovalRule("always", allow=(scope,))}
    return replace(AGENT, approval={**AGENT.approval, **rule})


@pytest.mark.parametrize(
    ("call", "alike", "other"),
    [
        (tool("a", "read"), tool("a", "read", '{"path": "x"}'), tool("a", "write")),
        (tool("a", "read"), tool("a", "read"), tool("b", "read")),
        (web(), web(url="https://a.example.org/y?z"), web(url="https://b.example.org/x")),
        (web(), web(), web("POST")),
        (pay("shop"), pay("shop", 2), pay("shop2")),
        (
            ("a2a.send", "friend/a", PARTS),
            ("a2a.send", f"{FRIEND}/a", PARTS),
            ("a2a.send", "friend/b", PARTS),
        ),
        (("filesystem.read-file", "/shelf/a"),) * 2 + (("filesystem.read-file", "/shelf/b"),),
        (("journal.read", "", 1), ("journal.read", "", 2), ("journal.append", "", "x")),
        (("database.query", "SELECT 1", "[]"),) * 2
        + (("database.execute", "DELETE FROM t", "[]"),),
    ],
)
def test_always_rule_allows_only_calls_of_the_same_kind(call, alike, other):
    agent = with_rule_for(call)
    assert isinstance(verdict(agent, alike), Allow)
    assert isinstance(verdict(agent, other), NeedApproval)


def prompt_of(*messages):
    table = {"messages": [{"role": "user", **message} for message in messages]}
    return "inference.prompt", json.dumps(table, ensure_ascii=False, separators=(",", ":"))


def shown(call):
    return canonical(asked(0, call[0], call[1:]), "r" * 64)


@pytest.mark.parametrize("letter", ["a", '"', "\\", "\x01", "\N{GRINNING FACE}"])
def test_long_prompt_is_displayed_as_its_start_end_and_hash(letter):
    def with_middle(word):
        return prompt_of({"content": f"Be kind{letter * 9_000}{word}{letter * 9_000}Why?"})

    call = with_middle("one")
    assert len(shown(call)) <= SHOWN_BYTES_MAX
    assert shown(call) != shown(with_middle("two"))
    cut, data = json.loads(json.loads(shown(call))[1]), call[1].encode()
    assert (cut["bytes"], cut["sha256"]) == (len(data), hashlib.sha256(data).hexdigest())
    assert "Be kind" in cut["start"]
    assert "Why?" in cut["end_of_messages"]


def test_a_prompt_is_shown_whole_while_it_fits():
    for length in range(SHOWN_BYTES_MAX - 300, SHOWN_BYTES_MAX, 10):
        assert len(shown(prompt_of({"content": "a" * length}))) <= SHOWN_BYTES_MAX
    assert b"a" * 16_000 in shown(prompt_of({"content": "a" * 16_000}))


@pytest.mark.parametrize(
    "message",
    [
        {"content": "hi"},
        {"content": "hi" * SHOWN_BYTES_MAX},
        {"content": "hi", "images": [{"raw": "AAAA", "mediaType": "image/png"}]},
    ],
    ids=["short", "long", "photo"],
)
def test_always_rule_for_a_prompt_covers_only_its_route(message):
    prompt = prompt_of(message)
    agent = with_rule_for(prompt)
    assert isinstance(verdict(agent, prompt), Allow)
    assert isinstance(verdict(agent, prompt, replace(STATE, target="cloud")), NeedApproval)


def test_adding_or_removing_a_rule_affects_running_tasks():
    agent = with_rule_for(web())
    assert isinstance(verdict(AGENT, web(), replace(STATE, newer=Rules(agent, RISKS))), Allow)
    has_asked = replace(STATE, newer=Rules(agent, RISKS), is_asked=True)
    for began_with in (AGENT, agent):  # a parked task wakes with the newer rules
        assert isinstance(verdict(began_with, web(), has_asked), NeedApproval), "it uses its answer"
    taken_back = replace(STATE, newer=Rules(AGENT, RISKS))
    assert isinstance(verdict(agent, web(), taken_back), NeedApproval)


@pytest.mark.parametrize(
    ("ask", "when", "fields", "asks"),
    [
        ("writes", "high", (READS,), False),
        ("writes", "high", (), True),
        ("writes", "never", (), True),
        ("writes", "always", (READS,), True),
        ("always", "never", (READS,), True),
        ("risk", "high", (READS,), True),
        ("risk", "never", (), False),
    ],
)
def test_server_ask_setting_decides_which_tools_need_approval(ask, when, fields, asks):
    servers, rules = (replace(SERVERS[0], ask=ask),), {Capability.MCP: ApprovalRule(when)}
    agent = replace(AGENT, mcp_servers=servers, approval=rules)
    found = verdict(agent, tool("a", "read", '{"path": "x"}'), replace(STATE, fields=fields))
    assert isinstance(found, NeedApproval if asks else Allow)


def test_fingerprint_includes_allow_rules_only_if_there_are_any():
    assert b",allow=" not in fingerprint(AGENT)
    assert fingerprint(with_rule_for(web())) != fingerprint(AGENT)


def test_fingerprint_includes_ask_less_only_if_it_is_on():
    assert fingerprint(LabelRules()) == b"LabelRules(trusted=(),public=(),allow=())"
    assert fingerprint(LabelRules(ask_less=True)) != fingerprint(LabelRules())


def test_the_private_package_directory_does_not_change_a_fingerprint():
    old = replace(AGENT, wasm_path="", source="/lib/sandbox/builtin/assistant")
    new = replace(old, source="/lib/akshi_mesh/_packages/sandbox/builtin/assistant")
    assert fingerprint(new) == fingerprint(old)

"""Each host function declares its sources and destinations, and the gate checks labels by them."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from identity.trust import Capability
from sandbox.assistant.calls.routes import ROUTES
from sandbox.capabilities import FUNCTIONS, a2a, mcp, reader
from sandbox.capabilities.base import Allow, Deny, Effect, HostCall, no_flow
from sandbox.capabilities.steps import RecordStep
from sandbox.errors import PortRefused
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.endpoint import WEB, EndpointRule
from sandbox.rules.labels import CLEAN, NO_FLOW, Carrier, Label, LabelRules, Reach, believed
from tests.sandbox.capabilities.flow_helpers import (
    AGENT,
    BOB,
    ME,
    READ,
    SERVER,
    allowing,
    context,
    verdict,
)

PARTS = [{"text": "hello"}]
TASK = "0" * 64
GZIP = {"Content-Encoding": "gzip"}


def call(name, *arguments):
    return FUNCTIONS[name].read(*arguments)


def flow(name, *arguments, **facts):
    return call(name, *arguments).flow(AGENT, context(**facts))


@pytest.mark.parametrize(
    "function",
    [
        *FUNCTIONS.values(),
        a2a.ReplyToTask,
        *ROUTES.functions.values(),
        RecordStep,
    ],
)
def test_each_function_declares_its_flow(function):
    assert function.flow is not HostCall.flow
    if function.effect is Effect.OUTSIDE and function.capability is not Capability.INFERENCE:
        assert function.flow is not no_flow


def test_undeclared_flow_raises_instead_of_being_treated_as_harmless():
    with pytest.raises(NotImplementedError):
        HostCall().flow(AGENT, context())
    assert not HostCall().is_waived_by_labels(AGENT)


def test_host_calls_declare_expected_sources_stores_and_carriers():
    assert flow("task.now") == flow("filesystem.list-files", "/", "", 1) == NO_FLOW
    assert flow("filesystem.read-file", "/notes/a").source == READ
    assert flow("database.query", "SELECT 1", []).writes == ""
    change = flow("database.execute", "DELETE FROM t", [])
    assert change.reads == change.writes == "database"
    assert flow("journal.read", "", 1, entries=READ).source == READ
    assert flow("task.history", 1).carrier is Carrier.HISTORY
    assert flow("task.ask", PARTS).carrier is Carrier.REPLY
    assert flow("a2a.wait", [TASK], 0).carrier is Carrier.SUBTASK


def test_journal_append_is_egress_only_if_journal_is_shared():
    assert flow("journal.append", "", "x").exit.reach is Reach.STAYS
    assert flow("journal.append", "", "x", entries=READ).exit.reach is Reach.LOOKS


def test_payment_flow_names_its_payee():
    exit = flow("spend.charge", *FUNCTIONS["spend.charge"].example).exit
    assert (exit.reach, exit.scopes) == (Reach.SENDS, ("charge shop by ledger",))


@pytest.mark.parametrize(
    ("more", "reach", "word"),
    [
        ({}, Reach.LOOKS, "https://a.example"),
        ({"headers": {"User-Agent": "python-requests/2.32.5"}}, Reach.LOOKS, "https://a.example"),
        ({"headers": {"User-Agent": "python-requests/2.32.940"}}, Reach.LOOKS, ""),
        ({"headers": {"X-Method": "PUT"}}, Reach.SENDS, ""),
        ({"payment": "p"}, Reach.SENDS, ""),
        ({"method": "POST"}, Reach.SENDS, ""),
    ],
)
def test_only_plain_get_counts_as_a_lookup(more, reach, word):
    exit = flow("http-fetch.fetch", {"url": "https://a.example/", **more}).exit
    assert (exit.reach, exit.sole_value) == (reach, word)


def test_response_is_private_if_host_has_secret_or_private_address():
    page, vault = {"url": "https://a.example/"}, SimpleNamespace(has_secret_for=lambda _: True)
    assert flow("http-fetch.fetch", page).source == Label.from_outside("https://a.example")
    assert flow("http-fetch.fetch", page, secrets=vault).source.private
    assert flow("http-fetch.fetch", {"url": "https://nas.example/"}).source.private


@pytest.mark.parametrize(
    ("changes", "is_reading", "reach"),
    [
        ({"network": False}, True, Reach.STAYS),
        ({"network": False}, False, Reach.CHANGES),
        ({"world": "own"}, True, Reach.STAYS),
        ({"world": "own"}, False, Reach.SENDS),
        ({"world": "web"}, True, Reach.SENDS),
    ],
)
def test_tool_flow_depends_on_server_network_access(changes, is_reading, reach):
    made = mcp.UseTool.read("mail", "send", {})
    found = made.flow_of(replace(SERVER, **changes), is_reading=is_reading, names=())
    assert found.exit.reach is reach
    assert bool(found.source.private) is (changes.get("world") != "web")
    assert bool(found.writes) is not is_reading


def test_subtask_is_egress_unless_target_is_local_agent_with_labels():
    assert flow("a2a.send", "self/reader", PARTS) == flow("a2a.send", TASK, PARTS) == NO_FLOW
    for target in ("self/plain", "bob/reader", "@gpu/reader"):
        assert flow("a2a.send", target, PARTS).exit.place == f"agent:{target}"
    reply = flow("a2a.send", TASK, PARTS, sent={TASK: f"{BOB}/reader"})
    assert reply.exit.scopes == (f"send {BOB}/reader", "send bob/reader")


@pytest.mark.parametrize(("node", "passed"), [(ME, [TASK, TASK]), (BOB, [])])
async def test_send_and_reply_pass_the_label_only_to_local_tasks(node, passed):
    found, at = [], context(sent={TASK: f"{node}/reader"})
    at.task = SimpleNamespace(id=b"", agent="clerk", chain=(), sender=ME, expires_ms=0)
    at.agent, at.number, at.may_use, at.pass_label = AGENT, 0, lambda _: True, found.append
    at.seen_questions = {}
    at.ports.tasks = SimpleNamespace(send=lambda **_: TASK)
    at.ports.conversations = SimpleNamespace(reply=lambda *_, **__: None)
    await call("a2a.send", f"{node}/reader", PARTS).perform(at, f"{node}/reader")
    await call("a2a.send", TASK, PARTS).perform(at, "")
    assert found == passed
    with pytest.raises(PortRefused):
        await call("a2a.send", "1" * 64, PARTS).perform(at, "")


def test_clean_label_from_peer_is_accepted_only_if_peer_is_trusted():
    clean = {"is_outside": False, "is_private": False}
    assert believed(LabelRules(), "bob", "a", **clean) == Label.from_outside("agent:bob/a")
    assert believed(LabelRules(trusted=("peer:bob",)), "bob", "a", **clean) == CLEAN


POST = call("http-fetch.fetch", {"url": "https://a.example/", "method": "POST"})
LINE = "POST https://a.example"


def test_approval_rules_and_label_rules_do_not_waive_each_other():
    waived = replace(AGENT, approval={Capability.HTTP_FETCH: ApprovalRule("never", allow=(LINE,))})
    assert verdict(POST, waived).objection
    assert verdict(POST, newer=waived).objection
    assert isinstance(verdict(POST, allowing(LINE)), Allow)
    strict = allowing(LINE, approval={Capability.HTTP_FETCH: ApprovalRule("always")})
    assert verdict(POST, strict).objection is None


def test_label_rule_changes_apply_to_running_tasks():
    assert isinstance(verdict(POST, newer=allowing(LINE)), Allow)
    assert verdict(POST, allowing(LINE), newer=AGENT).objection
    assert verdict(POST, replace(AGENT, labels=None), newer=AGENT).objection
    assert isinstance(verdict(POST, label=CLEAN, newer=AGENT), Allow)


def test_label_rule_waives_write_approval_but_not_ask_always():
    send, line = call("mcp.call-tool", "mail", "send", {"to": "ann"}), "call-tool mail/send to ann"
    assert verdict(send, label=CLEAN).objection is None
    assert isinstance(verdict(send, allowing(line)), Allow)
    always = allowing(line, mcp_servers=(replace(SERVER, ask="always"),))
    assert verdict(send, always).objection is None


def test_denial_of_unreviewable_call_suggests_an_allow_rule():
    upload = {"url": "https://example.org/", "method": "PUT", "body": "not gzip"}
    agent = allowing(endpoints=(EndpointRule.parse("example.org"),))
    refusal = verdict(call("http-fetch.fetch", upload | {"headers": GZIP}), agent)
    assert isinstance(refusal, Deny)
    assert "add 'PUT https://example.org' to [agents.labels] allow" in refusal.reason


def test_reader_call_has_same_source_and_scope_as_read_file():
    request = {
        "url": reader.ORIGIN.decode() + "file",
        "method": "POST",
        "body": '{"path": "/notes/a"}',
    }
    text, whole = reader.ReadFileText.read(request), call("filesystem.read-file", "/notes/a")
    assert text.flow(AGENT, context()).source == READ
    assert (text.scope(""), text.risk_fields) == (whole.scope(""), whole.risk_fields)


def test_subtask_for_an_unknown_node_is_egress_under_that_name():
    assert flow("a2a.send", "eve/reader", PARTS).exit.place == "agent:eve/reader"


@pytest.mark.parametrize(("chain", "start"), [((), BOB), (("eve/planner",), "eve/planner")])
async def test_subtask_chain_keeps_the_origin_of_its_task(chain, start):
    sent, at = {}, context()
    at.task = SimpleNamespace(id=b"", agent="clerk", chain=chain, sender=BOB, expires_ms=0)
    at.number = 0
    at.ports.tasks = SimpleNamespace(send=sent.update)
    await call("a2a.send", "bob/reader", PARTS).perform(at, f"{BOB}/reader")
    assert sent["chain"] == (start, f"{ME}/clerk")


def test_lookup_of_a_page_is_judged_by_its_whole_url():
    url = "https://a.example/secret"
    assert flow("http-fetch.fetch", {"url": url}).exit.values == (url,)


def test_response_is_public_if_the_vault_has_no_secret_for_its_host():
    vault = SimpleNamespace(has_secret_for=lambda _: False)
    assert not flow("http-fetch.fetch", {"url": "https://a.example/"}, secrets=vault).source.private


def test_host_is_unlisted_only_for_an_agent_with_the_web_rule():
    fetch = call("http-fetch.fetch", {"url": "https://b.example/"})
    assert not fetch.flow(AGENT, context()).exit.is_unlisted
    assert fetch.flow(replace(AGENT, endpoints=(WEB,)), context()).exit.is_unlisted


def test_tool_call_follows_the_settings_of_its_own_server():
    other = replace(SERVER, name="other", network=False, ask="always")
    agent = replace(AGENT, mcp_servers=(other, SERVER))
    send, other_send = (mcp.UseTool.read(name, "send", {}) for name in ("mail", "other"))
    assert send.asks(agent, SimpleNamespace(fields=(mcp.READS,))) is False
    assert send.flow(agent, context()).exit.reach is Reach.SENDS
    assert not other_send.is_waived_by_labels(agent)


def test_tool_of_a_removed_server_is_assumed_to_send_private_untrusted_data():
    at = context()
    at.ports.tools = None
    agent = replace(AGENT, mcp_servers=(), endpoints=(WEB,))
    found = mcp.UseTool.read("mail", "send", {}).flow(agent, at)
    assert (found.source, found.exit.reach) == (Label.unknown("mcp:mail"), Reach.SENDS)

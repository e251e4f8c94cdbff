"""The web rule, and messages to a web agent."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.a2a import SendTask
from sandbox.capabilities.base import Allow, Deny, NeedApproval, NodeState
from sandbox.capabilities.conversation import AskSender
from sandbox.capabilities.http_fetch import Fetch
from sandbox.capabilities.mcp import UseTool
from sandbox.capabilities.web_question import confirm_if_offered, exact_rule, is_web_agent
from sandbox.errors import ActFailed, MalformedInput
from sandbox.rules.endpoint import WEB, EndpointRule, Url
from sandbox.rules.labels import THE_WEB, Label, LabelRules, Reach, objection
from sandbox.rules.search_service import SearchService
from tests.sandbox.capabilities.flow_helpers import (
    AGENT,
    ME,
    READ,
    RESEARCH,
    SERVER,
    allowing,
    context,
    verdict,
)
from tests.sandbox.fakes import task

UNTRUSTED = Label.from_outside("https://a.example")
QUESTION = SendTask.read("self/research", [{"text": "Why?"}])


def test_question_needs_approval_after_private_data_but_not_after_untrusted_text():
    assert isinstance(verdict(QUESTION, label=UNTRUSTED), Allow)
    assert verdict(QUESTION).objection.place == THE_WEB


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        (exact_rule("research", "Why?"), Allow),
        (exact_rule("research", "Why"), NeedApproval),
        ("send self/research", NeedApproval),
        (f"send {ME}/research", NeedApproval),
    ],
)
def test_only_the_rule_for_its_exact_text_covers_a_question(rule, expected):
    assert isinstance(verdict(QUESTION, allowing(rule)), expected)


def test_question_that_the_user_typed_still_needs_approval():
    assert objection(LabelRules(), READ, QUESTION.flow(AGENT, context()).exit, "Why?") is not None


def test_agent_of_the_same_name_on_another_node_is_not_a_web_agent():
    remote = SendTask.read("bob/research", [{"text": "Why?"}])
    assert remote.flow(AGENT, context()).exit.reach is Reach.SENDS


@pytest.mark.parametrize(
    "parts",
    [
        [{"text": "Why?"}, {"text": "And?"}],
        [{"text": "Why?", "metadata": {"code": 4711}}],
        [{"data": {"code": 4711}}],
        [{"raw": "NDcxMQ=="}],
        [{"text": "x" * 501}],
        [{"text": "Why  so?"}],
        [{"text": "Why?\n"}],
        [{"text": ""}],
    ],
)
def test_web_agent_takes_only_one_short_line(parts):
    with pytest.raises(ActFailed):
        SendTask.read("self/research", parts).flow(AGENT, context())


@pytest.mark.parametrize("chars", [1, 500])
def test_shortest_and_longest_questions_count_as_reading(chars):
    question = SendTask.read("self/research", [{"text": "x" * chars}])
    assert question.flow(AGENT, context()).exit.is_reading


@pytest.mark.parametrize("labels", [None, SimpleNamespace(spec_of=lambda _: AGENT)])
def test_no_other_agent_is_a_web_agent(labels):
    node = context()
    node.ports.labels = labels
    assert not is_web_agent(node, ME, "clerk")


def test_web_agent_cannot_ask_back():
    ask = AskSender.read([{"text": "What is your address?"}])
    assert isinstance(ask.decide(RESEARCH, NodeState(ME, {}.get)), Deny)


@pytest.mark.parametrize(
    "change",
    [
        *(
            {"capabilities": frozenset({name})}
            for name in Capability
            if name not in ("inference", "http_fetch")
        ),
        {"labels": None},
        {"builtin": "assistant"},
        {"url": "https://a.example"},
        {"tier": 2, "command": ("agent",)},
        {"endpoints": (EndpointRule.parse("private GET nas.example"),)},
        {"endpoints": (EndpointRule.parse("GET a.example"),)},
        {
            "endpoints": (EndpointRule.parse("POST a.example"),),
            "labels": LabelRules(public=("https://a.example",)),
        },
    ],
)
def test_web_agent_that_could_read_private_data_is_refused(change):
    with pytest.raises(MalformedInput) as refusal:
        replace(RESEARCH, **change)
    assert refusal.value.key == "world"


def test_web_rule_needs_labels():
    with pytest.raises(MalformedInput, match=r"needs \[agents.labels\]"):
        AgentSpec("a", "a.wasm", endpoints=(WEB,))


@pytest.mark.parametrize(
    ("method", "url", "is_covered"),
    [
        ("GET", "https://a.example/b?c", True),
        ("HEAD", "http://a.example:8080/", True),
        ("POST", "https://a.example/", False),
        ("GET", "http://127.0.0.1/", False),
        ("GET", "http://[::1]/", False),
    ],
)
def test_web_rule_covers_only_reading_public_addresses(method, url, is_covered):
    assert EndpointRule.parse(str(WEB)).covers(Url.parse(url), method) is is_covered


@pytest.mark.parametrize("text", ["*", "redirects GET,HEAD *", "private public web"])
def test_web_rule_has_one_spelling(text):
    with pytest.raises(MalformedInput):
        EndpointRule.parse(text)


def test_page_from_a_host_that_has_a_secret_is_private_only_under_a_named_rule():
    fetch = Fetch.read({"url": "https://a.example/"})
    with_secret = context(secrets=SimpleNamespace(has_secret_for=lambda _: True))
    assert fetch.flow(AGENT, with_secret).source.private
    assert not fetch.flow(replace(AGENT, endpoints=(WEB,)), with_secret).source.private


@pytest.mark.parametrize(
    ("endpoints", "world", "is_reading", "reach"),
    [
        ((WEB,), "web", True, Reach.LOOKS),
        ((WEB,), "web", False, Reach.SENDS),
        ((WEB,), "both", True, Reach.SENDS),
        ((), "web", True, Reach.SENDS),
    ],
)
def test_read_only_web_tool_is_judged_like_a_get(endpoints, world, is_reading, reach):
    agent = replace(AGENT, endpoints=endpoints, mcp_servers=(replace(SERVER, world=world),))
    node = context()
    node.ports.tools.is_reading = lambda *_: is_reading
    assert UseTool.read("mail", "search", {"query": "a"}).flow(agent, node).exit.reach is reach


@given(st.sampled_from(["", "brave", "brave:", "http://a.example/", "https://"]), st.text())
def test_search_service_parses_to_a_value_that_round_trips_or_is_refused(start, rest):
    try:
        service = SearchService.parse(start + rest)
        rule = service.rule(is_private=False)
    except MalformedInput:
        return
    assert SearchService.parse(str(service)) == service
    assert rule.covers(service.url, "GET")


@pytest.mark.parametrize(("host", "is_unlisted"), [("a.example", False), ("b.example", True)])
def test_host_that_only_the_web_rule_allows_is_unlisted(host, is_unlisted):
    agent = replace(AGENT, endpoints=(WEB, *AGENT.endpoints))
    flow = Fetch.read({"url": f"https://{host}/"}).flow(agent, context())
    assert flow.exit.is_unlisted is is_unlisted


async def test_web_agent_gets_no_conversation_even_if_the_sender_continues_one():
    sent = []
    node = context()
    node.task = SimpleNamespace(id=b"", agent="clerk", chain=(), sender=ME, expires_ms=0)
    node.number = 0
    node.pass_label = lambda *_, **__: None
    node.ports.tasks = SimpleNamespace(send=lambda **task: sent.append(task))
    node.ports.delegations = SimpleNamespace(send=lambda *_, start, **__: start("earlier"))
    send = SendTask.read("self/research", {"continue": [{"text": "Why?"}]})
    await send.perform(node, f"{ME}/research")
    assert [task.get("context_id") for task in sent] == [None]


async def test_only_a_question_to_a_web_agent_is_sent_without_the_private_sources():
    node = context()
    node.task = task(agent="clerk")
    node.number = 0
    node.pass_label = Mock()
    node.ports.tasks = SimpleNamespace(send=lambda **_: "new")
    node.ports.delegations = SimpleNamespace(send=lambda *_, start, **__: f"{start('c1')} in c1")
    await QUESTION.perform(node, f"{ME}/research")
    await SendTask.read("self/coder", {"continue": [{"text": "Go"}]}).perform(node, f"{ME}/coder")
    assert node.pass_label.call_args_list == [call("new", is_declassified=True), call("new in c1")]


@pytest.mark.parametrize(("rule", "secrets"), [(WEB, ()), (AGENT.endpoints[0], ("token",))])
def test_secret_is_sent_only_under_a_named_rule(rule, secrets):
    node = context(secrets=SimpleNamespace(names_for=lambda *_: ("token",)))
    node.ports.labels.spec_of = lambda _: replace(AGENT, endpoints=(rule,))
    assert Fetch.read({"url": "https://a.example/"}).preview("clerk", node.ports).secrets == secrets


async def test_invalid_question_is_not_declassified_when_it_is_sent():
    node = context()
    node.task = task(agent="clerk")
    node.number = 0
    node.pass_label = Mock()
    node.ports.tasks = SimpleNamespace(send=lambda **_: "new")
    with pytest.raises(ActFailed):
        await SendTask.read("self/research", [{"data": 4711}]).perform(node, f"{ME}/research")
    node.pass_label.assert_not_called()


@pytest.mark.parametrize(("names", "fields"), [((), ()), (("token",), ("http_fetch.secret",))])
def test_request_is_rated_as_sending_a_secret_only_if_one_is_bound(names, fields):
    ports = SimpleNamespace(secrets=SimpleNamespace(names_for=lambda *_: names), labels=None)
    assert Fetch.read({"url": "https://a.example/"}).preview("clerk", ports).fields == fields


@pytest.mark.parametrize("word", ["k" * 130, "key-" * 25 + "end"])
def test_offered_question_is_shown_in_pieces_that_keep_words_whole(word):
    node, start = Mock(), "Is this " + "very " * 10 + "long"
    confirm_if_offered(node, f"{start} {word}")
    assert node.ports.confirmations.confirm.call_args_list == [
        call(node.task, "Asked the web:", start),
        call(node.task, "Continued:", word),
    ]


def test_offered_question_needs_no_place_to_show_it():
    node = Mock(ports=Mock(confirmations=None))
    confirm_if_offered(node, "Why?")
    assert node.ports.offers.is_used_by.called

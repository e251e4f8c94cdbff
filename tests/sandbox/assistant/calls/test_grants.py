"""An assistant is told only of the grants that both it and the task's sender may use."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from identity.keys import Did
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, PeerDescription
from sandbox.assistant.calls import documents
from sandbox.rules.endpoint import WEB, EndpointRule
from sandbox.rules.labels import LabelRules
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    NOT_OWNER,
    OWN_TASK,
    OWNER,
    context_of,
    request_to,
    result_of,
    rights,
)
from tests.sandbox.fakes import ALL, FRIEND, ME, STRANGER

WEB_AGENT = AgentSpec("web", "web.wasm", labels=LabelRules(), world="web")
RESEARCH = replace(WEB_AGENT, name="research", builtin="research")
LOCAL_AGENTS = {
    "web": WEB_AGENT,
    "research": replace(RESEARCH, search="brave"),
    "unconfigured": replace(RESEARCH, name="unconfigured"),
    "clerk": AgentSpec("clerk", "clerk.wasm"),
}
LABELS = Mock(spec_of=LOCAL_AGENTS.get)


async def grants(*, permitted=(), ports=None, **settings):
    context = context_of(replace(ASSISTANT, **settings), permitted=permitted, **ports or {})
    return await result_of(request_to("grants"), context)


@pytest.mark.parametrize(("port", "expected"), [(OWNER, True), (NOT_OWNER, False), (None, False)])
async def test_only_the_owner_is_reported_as_the_owner(port, expected):
    assert (await grants(ports={"permissions": port}))["is_owner"] is expected


@pytest.mark.parametrize(
    ("capabilities", "permitted", "expected"),
    [
        (ALL, (), ["/notes", "/tax"]),
        (ALL, rights("filesystem:tax"), ["/tax"]),
        (ALL - {Capability.FILESYSTEM}, (), []),
    ],
)
async def test_folder_needs_the_capability_and_the_senders_permission(
    capabilities, permitted, expected
):
    folders = ("/srv/notes", "/srv/tax")
    told = await grants(filesystem_allowed=folders, capabilities=capabilities, permitted=permitted)
    assert told["folders"] == expected


@pytest.mark.parametrize(
    ("rules", "permitted", "expected"),
    [
        (["a.example/docs", "GET a.example/docs"], (), ["https://a.example/docs"]),
        (["*.a.example"], (), ["https://*.a.example"]),
        (["private http://nas.example"], (), ["http://nas.example"]),
        (["POST a.example", "index b.example", "public web"], (), []),
        (["a.example", "b.example"], rights("http_fetch:b.example"), ["https://b.example"]),
    ],
)
async def test_hosts_are_those_that_the_task_may_get(rules, permitted, expected):
    endpoints = tuple(map(EndpointRule.parse, rules))
    assert (await grants(endpoints=endpoints, permitted=permitted))["hosts"] == expected


@pytest.mark.parametrize(
    ("key", "settings", "permitted", "expected"),
    [
        ("has_web", {"endpoints": (WEB,)}, rights("http_fetch"), True),
        ("has_web", {"endpoints": (WEB,)}, rights("inference"), False),
        ("has_web", {}, (), False),
        ("has_memory", {}, rights("database"), True),
        ("has_memory", {}, rights("inference"), False),
        ("has_memory", {"memory": False}, (), False),
    ],
)
async def test_web_and_memory_need_the_setting_and_the_senders_permission(
    key, settings, permitted, expected
):
    assert (await grants(permitted=permitted, **settings))[key] is expected


@pytest.mark.parametrize(
    ("peers", "permitted", "expected"),
    [
        (("self/clerk", "self/missing", "friend/web", "self/unconfigured"), (), ""),
        (("self/unconfigured", "self/research"), (), "self/research"),
        (("self/web",), rights("a2a", "http_fetch"), "self/web"),
        (("self/web",), rights("a2a"), ""),
        (("self/web",), rights("http_fetch"), ""),
    ],
)
async def test_research_needs_a_local_web_agent_that_the_sender_may_use(peers, permitted, expected):
    told = await grants(peers_allowed=peers, permitted=permitted, ports={"labels": LABELS})
    assert told["research"] == expected


async def test_node_without_labels_has_no_web_agent():
    assert (await grants(peers_allowed=("self/web",)))["research"] == ""


async def test_agents_omit_unknown_nodes_the_assistant_and_those_with_their_own_tool():
    omitted = ("gone/clerk", "self/assistant", "self/python", "self/web")
    offered = ("self/clerk", "friend/assistant", "friend/read*")
    told = await grants(peers_allowed=omitted + offered, ports={"labels": LABELS})
    assert told["agents"] == dict.fromkeys(offered, "")


async def test_wildcard_lists_the_pinned_agents_that_the_sender_may_ask():
    addresses = ("friend/reader", "friend/writer", "self/reader")
    pins = tuple(PeerDescription(address, f"I am {address}") for address in addresses)
    permitted = rights(f"a2a:{FRIEND}/reader", f"a2a:{ME}/reader")
    told = await grants(peers_allowed=("friend/*",), peer_descriptions=pins, permitted=permitted)
    assert told["agents"] == {"friend/reader": "I am friend/reader"}


def devices(*, is_unrestricted=True):
    """Return a device group in which FRIEND is the only other device."""
    key = Did.parse(FRIEND).public_key
    return Mock(
        role_of={key: "full"}.get, is_unrestricted=lambda asked: is_unrestricted and asked == key
    )


@pytest.mark.parametrize(
    ("changes", "group", "expected"),
    [
        ({}, None, True),
        ({"sender": FRIEND}, devices(), True),
        ({"chain": (FRIEND, f"{FRIEND}/assistant")}, devices(), True),
        ({"sender": FRIEND}, devices(is_unrestricted=False), False),
        ({"sender": FRIEND}, None, False),
        ({"originator": STRANGER}, devices(), False),
        ({"chain": (ME, f"{STRANGER}/relay")}, devices(), False),
        ({"chain": (f"{ME}/clerk",)}, devices(), False),
        ({"chain": (ME, f"{ME}/client.editor")}, devices(), False),
    ],
)
def test_whole_files_go_only_to_the_owners_unrestricted_devices(changes, group, expected):
    context = context_of(task=replace(OWN_TASK, **changes), devices=group)
    assert documents.may_get_files(context) is expected


@pytest.mark.parametrize(
    ("address", "group", "is_own"),
    [
        ("self/documents", None, True),
        ("friend/documents", devices(), True),
        ("friend/papers", devices(), True),
        ("friend/clerk", devices(), False),
        ("friend/documents", None, False),
        ("gone/documents", devices(), False),
        (f"{STRANGER}/documents", devices(), False),
    ],
)
def test_own_documents_agents_are_on_the_owners_devices(address, group, is_own):
    pins = (PeerDescription("friend/papers", documents=True), PeerDescription("friend/clerk"))
    context = context_of(replace(ASSISTANT, peer_descriptions=pins), devices=group)
    assert documents.own_agents(context, [address]) == ([address] if is_own else [])


def test_strangers_task_is_told_of_no_documents_agent():
    context = context_of(task=replace(OWN_TASK, sender=STRANGER), devices=devices())
    assert documents.own_agents(context, ["self/documents"]) == []


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        (LabelRules(allow=("send self/a", "send self/b if documents")), True),
        (LabelRules(allow=("send self/a",)), False),
        (None, False),
    ],
)
def test_every_documents_agent_must_have_an_allow_rule(labels, expected):
    context = context_of(replace(ASSISTANT, memory=False, labels=labels))
    assert documents.have_rules(context, ["self/a", "self/b"]) is expected


@pytest.mark.parametrize("questions", [{}, {b"subtask": "question"}])
async def test_late_question_is_reported_only_while_one_is_open(questions):
    ports = {"delegations": Mock(late_questions=lambda _task: questions)}
    told = await grants(peers_allowed=("self/clerk",), ports=ports)
    assert told.get("has_late_question", False) is bool(questions)
    assert "has_late_question" not in await grants(peers_allowed=(), ports=ports)

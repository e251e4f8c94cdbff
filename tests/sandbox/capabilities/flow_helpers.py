"""Helpers that get the gate's verdict on a call from a labeled task."""

from dataclasses import replace
from types import SimpleNamespace

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, McpServerSpec
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import NodeState, Rules
from sandbox.gate import Request, decide
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import CLEAN, Label, LabelRules

ME = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
BOB = "did:key:z6MkehRgf7yJbgaGfYsdoAsKdBPE3dj2CYhowQdcjqSJgvVd"
SERVER = McpServerSpec("mail", argv=("mail",), tools=("*",), network=True, ask="writes")
AGENT = AgentSpec(
    "clerk",
    "clerk.wasm",
    frozenset(Capability),
    peers_allowed=("bob/*", "self/*"),
    endpoints=(EndpointRule.parse("a.example"), EndpointRule.parse("private nas.example")),
    mcp_servers=(SERVER,),
    labels=LabelRules(),
)
RESEARCH = AgentSpec("research", "research.wasm", labels=LabelRules(), world="web")
READ = Label.unknown("files:/notes")


def context(*, entries=CLEAN, secrets=None, sent=None):
    labels = SimpleNamespace(
        of_entries=lambda _: entries,
        has_labels=lambda agent: agent != "plain",
        is_own_documents_agent=lambda _node, agent: agent == "papers",
        spec_of={"research": RESEARCH}.get,
        name_of=lambda did: {ME: "self", BOB: "bob"}.get(did, did),
    )
    tools = SimpleNamespace(is_reading=lambda *_: False, argument_names=lambda *_: {"to", "body"})
    ports = SimpleNamespace(labels=labels, secrets=secrets, tools=tools, blobs=None, offers=None)
    task = SimpleNamespace(is_attended=False)
    return SimpleNamespace(ports=ports, me=ME, resolve={"bob": BOB}.get, sent=sent or {}, task=task)


def verdict(made, agent=AGENT, *, label=READ, newer=None):
    exit, rules = made.flow(agent, context()).exit, newer and Rules(newer, RISKS)
    state = NodeState(ME, {"bob": BOB}.get, risks=RISKS, label=label, exit=exit, newer=rules)
    return decide(agent, Request(0, type(made), made, b""), state)


def allowing(*lines, **changes):
    return replace(AGENT, labels=LabelRules(allow=lines), **changes)

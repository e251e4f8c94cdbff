"""Agents, calls and contexts for the tests of named journals."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from identity.trust import Capability, CapRight, Scope
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import RISKS, named_journals
from sandbox.capabilities.base import (
    NodeState,
)
from sandbox.gate import decide
from sandbox.rules.labels import CLEAN, Label
from sandbox.rules.permissions import permissions_of
from tests.sandbox.capabilities.flow_helpers import ME
from tests.sandbox.fakes import asked, task

READER = AgentSpec("clerk", "clerk.wasm", journals_allowed=("log",))
WRITER = replace(READER, journals_writable=("log",))
BARE = AgentSpec("clerk", "clerk.wasm", frozenset({Capability.JOURNAL}))
READS = ("read", "find", "latest")
PATHS = ("append", *READS)
OUTSIDE = Label.from_outside("https://a.example")
PRIVATE = Label(private=frozenset({"memory"}))
SHARED = Label.unknown("journal:log")


def posted(path, body):
    url = named_journals.ORIGIN.decode() + path
    fetch = {"url": url, "method": "POST", "body": json.dumps(body)}
    return asked(1, "http-fetch.fetch", (json.dumps(fetch),))


def request(path, name="log"):
    fields = {"find": {"query": "milk"}, "append": {"tag": "a", "text": "b"}}.get(path, {})
    return posted(path, {"journal": name, **fields})


def verdict(agent, call, caps=None, **state):
    if caps is not None:
        scope = Scope.of(map(CapRight.parse, caps))
        state["permissions"] = (permissions_of("bob", scope, hint="trust add bob"),)
    return decide(agent, call, NodeState(ME, {}.get, risks=RISKS, **state))


def context(agent, *, entries=CLEAN, writers=()):
    labels = Mock(of_entries=lambda _: entries, private_writers=Mock(return_value=set(writers)))
    reads = {path: AsyncMock(return_value="{}") for path in READS}
    ports = SimpleNamespace(labels=labels, journals=Mock(stage=Mock(return_value="{}"), **reads))
    return Mock(agent=agent, task=task(), ports=ports, waited=lambda answer: answer)

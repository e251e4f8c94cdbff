"""The host call `search-memory` checks the sender's rights, whichever tools an agent offers."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from identity.permissions import CapRight
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.labels import TaskLabel
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.rules.labels import CLEAN, LabelRules
from sandbox.rules.permissions import Permissions
from tests.sandbox.fakes import FakeNode, spec, task

REQUEST = {"url": "http://assistant.akshi.internal/search-memory", "method": "POST", "body": "a"}


@pytest.mark.parametrize(("cap", "expected"), [("inference", []), ("database", ["a"])])
async def test_peer_that_may_only_chat_is_refused(cap, expected):
    searched = []

    async def search(_task, text, **_):
        searched.append(text)
        return {}

    rights = (Permissions("friend", frozenset({CapRight.parse(cap)})),)
    labels = Mock(of_task=lambda _: TaskLabel(CLEAN, ()), of_origin=lambda *_: None)
    labels.sender.return_value = ""
    host = FakeNode().host_context()
    host.ports = replace(
        host.ports,
        labels=labels,
        recall=SimpleNamespace(search=search),
        assistant=SimpleNamespace(facts=lambda *_, **__: []),
        permissions=SimpleNamespace(permissions=lambda _: rights, is_owner=lambda _: False),
    )
    agent = spec(wasm_path="", source="own.py", memory=True, labels=LabelRules())
    attempt = Attempt(host.agent_context(agent), task())
    answer = await attempt.answer(Call.of_guest(0, "http-fetch.fetch", (json.dumps(REQUEST),)))
    assert searched == expected
    assert isinstance(answer, Fault) is (not expected)
    assert expected or "database" in answer.why

"""Only an agent that needs the machine's time zone learns it."""

import base64
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.agents.machine_zone import machine_zone
from sandbox.capabilities.local_zone import ReadLocalZone
from sandbox.rules.labels import LabelRules

PYTHON = AgentSpec("agent", "", source="/agent.py")


@pytest.mark.parametrize(
    ("agent", "is_told"),
    [
        (PYTHON, True),
        (replace(PYTHON, utc=True), False),
        (replace(PYTHON, builtin="assistant"), False),
        (replace(PYTHON, url="https://a.example/a2a"), False),
        (replace(PYTHON, world="web", labels=LabelRules()), False),
        (AgentSpec("agent", "/a.wasm"), False),
    ],
)
async def test_only_own_python_agent_without_utc_learns_the_zone(agent, is_told, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    context = SimpleNamespace(agent=agent, machine_zone=machine_zone)
    response = json.loads(await ReadLocalZone().perform(context, ""))
    assert response["status"] == 200
    assert bool(base64.b64decode(response["body"])) is is_told

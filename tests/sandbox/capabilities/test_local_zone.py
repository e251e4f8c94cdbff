"""Only an agent that needs the machine's time zone learns it."""

import base64
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.agents.machine_zone import machine_zone
from sandbox.capabilities.local_zone import ReadLocalZone

PYTHON = AgentSpec("agent", "", source="/agent.py")


@pytest.mark.parametrize(
    ("agent", "is_told"),
    [(PYTHON, True), (replace(PYTHON, utc=True), False), (AgentSpec("agent", "/a.wasm"), False)],
)
async def test_only_python_agent_without_utc_learns_the_zone(agent, is_told, monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    context = SimpleNamespace(agent=agent, machine_zone=machine_zone)
    response = await ReadLocalZone().perform(context, "")
    assert bool(base64.b64decode(json.loads(response)["body"])) is is_told

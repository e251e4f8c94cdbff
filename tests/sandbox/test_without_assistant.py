"""The sandbox loads none of the assistant, and refuses its calls unless a node supplies them."""

import json
import subprocess
import sys
from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.agents.attempt import Attempt
from sandbox.assistant.calls.routes import ROUTES
from sandbox.capabilities.reserved_urls import CORE_ROUTES
from sandbox.errors import FaultCode
from sandbox.hostcall import Call
from sandbox.rules.endpoint import EndpointRule
from tests.sandbox.fakes import FakeNode, spec, task

pytestmark = pytest.mark.slow("processes")


def test_gate_and_supervisor_load_none_of_the_assistant():
    code = "import sys, sandbox.gate, sandbox.agents.supervisor; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert "sandbox.gate" in loaded
    assert [name for name in loaded if name.startswith("sandbox.assistant")] == []


async def test_assistant_urls_are_refused_and_never_sent_without_its_routes():
    urls = ROUTES.functions.keys() - CORE_ROUTES.functions.keys()
    assert urls
    http = Mock()
    host = FakeNode().host_context(http=http)
    host.ports = replace(host.ports, routes=CORE_ROUTES)
    agent = spec(endpoints=(EndpointRule.parse("private http://*.internal"),))
    for number, url in enumerate(urls):
        attempt = Attempt(host.agent_context(agent), task(number))
        request = json.dumps({"url": url.decode(), "method": "POST"})
        fault = await attempt.answer(Call.of_guest(0, "http-fetch.fetch", (request,)))
        assert fault.code is FaultCode.NOT_ALLOWED, url
    assert http.mock_calls == []

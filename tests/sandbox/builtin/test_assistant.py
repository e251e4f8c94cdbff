"""The built-in assistant, run in CPython with a scripted model."""

import json
from dataclasses import replace

import pytest

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import FOLDER
from sandbox.builtin.assistant import settings
from sandbox.errors import MalformedInput
from sandbox.runtimes.python.source import agent_source
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

AGENT = str(FOLDER / "assistant" / "agent.py")


def model(prompts):
    def prompt(request):
        prompts.append(json.loads(request))
        return json.dumps({"text": "Ada.", "model": "m", "finish": "stop"})

    return {"inference.prompt": prompt}


def test_assistant_sends_history_and_streams_its_reply(guest):
    testing, prompts = guest[1], []
    host = testing.host(model(prompts))
    assert testing.ask(AGENT, "Who am I?", history=["I am Ada.", "Hello."]) == "Ada."
    said = [message["content"] for message in prompts[0]["messages"][1:]]
    assert (said, host.written) == (["I am Ada.", "Hello.", "Who am I?"], "Ada.")


def test_unavailable_mcp_server_only_removes_its_own_tools(guest):
    def list_tools(server):
        if server == "mail":
            raise testing.Refusal("unavailable", "it does not start")
        names = ("mail", "sums") if server == "*" else ("add",)
        tools = [{"name": name, "inputSchema": {"type": "object"}} for name in names]
        return json.dumps({"tools": tools, "refused": []})

    testing, prompts = guest[1], []
    host = testing.host(model(prompts) | {"mcp.list-tools": list_tools})
    answer = testing.ask(AGENT, "Who am I?")
    assert answer == host.written == "Ada.\n\nWithout the tools of mail: it does not start"
    assert [tool["name"] for tool in prompts[0]["tools"]] == ["sums_add"]


def test_settings_are_escaped_in_generated_source_and_change_the_cid():
    told = 'Say "ø".\n\'); import os  # \\'
    spec = AgentSpec("a", "", source=str(FOLDER / "assistant"), builtin="assistant")
    own = replace(spec, instructions=told, model="small", peers_allowed=("self/python",))
    names = {}
    modules = json.loads(agent_source(own).order)["modules"]
    exec(modules["sandbox.builtin.assistant.settings"][2], names)
    found = names["INSTRUCTIONS"], names["MODEL"], names["PYTHON"]
    assert found == (told, "small", "self/python")
    assert agent_source(own).cid != agent_source(spec).cid


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"builtin": "documents", "instructions": "x"}, "only applies to an agent with builtin"),
        ({"builtin": "assistant", "memory": True}, r"needs \[agents.labels\]"),
        ({"builtin": "assistant", "timezone": "../etc"}, "unknown time zone"),
        ({"builtin": "documents", "memory": True}, "only applies to an agent with builtin"),
        ({"memory": True}, r"needs \[agents.labels\]"),
        ({"model": "m"}, "only applies to an agent with builtin"),
        ({"builtin": "assistant", "instructions": "x" * 16_001}, "more than 16000"),
        (
            {"builtin": "python", "capabilities": frozenset({Capability.JOURNAL})},
            "cannot have capabilities",
        ),
    ],
)
def test_agent_spec_rejects_inapplicable_assistant_settings(fields, why):
    with pytest.raises(MalformedInput, match=why):
        AgentSpec("a", "", source="/a", **fields)


@pytest.mark.parametrize(
    ("code", "answer"),
    [
        ("print('a')\n2 ** 10", "a\n1024"),
        ("x = 1", "(no output)"),
        ("print(1)\n1 / 0", "1\nLine 2: ZeroDivisionError: division by zero"),
        ("raise SystemExit(3)", "It exits with 3"),
        ("print('x' * 9_000)", "x" * 8_000 + "\n(the rest of the output is cut)"),
    ],
    ids=["value", "silent", "error", "exit", "long"],
)
def test_python_agent_returns_output_and_last_expression(guest, code, answer):
    guest[1].host({})
    assert guest[1].ask(str(FOLDER / "python" / "agent.py"), code) == answer


@pytest.mark.parametrize("long_jobs", [False, True])
def test_only_long_jobs_lifts_the_token_limit(guest, monkeypatch, long_jobs):
    monkeypatch.setattr(settings, "LONG_JOBS", long_jobs)
    prompts = []

    def prompt(request):
        prompts.append(request)
        call = {"id": "c", "name": "files_files", "arguments": json.dumps({"n": len(prompts)})}
        reply = {"text": "", "tool_calls": [call]} if len(prompts) <= 12 else {"text": "Done."}
        usage = {"usage": {"tokens_in": 50_000, "tokens_out": 10}, "cost": "0.10USD"}
        return json.dumps({"model": "m", "finish": "stop"} | usage | reply)

    testing = guest[1]
    tools = json.dumps({"tools": [{"name": "files", "inputSchema": {}}], "refused": []})
    handlers = {"mcp.list-tools": lambda _: tools, "mcp.call-tool": lambda *_: '{"content": []}'}
    testing.host(handlers | {"inference.prompt": prompt, "task.log": lambda *_: ""})
    if long_jobs:
        assert testing.ask(AGENT, "Read twelve files.") == "Done."
    else:
        with pytest.raises(testing.Failed, match="set long_jobs = true"):
            testing.ask(AGENT, "Read twelve files.")

"""The official MCP client calls agents through the node, in each revision, over HTTP and stdio."""

import asyncio
import base64
import json
import random
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx2
import pytest
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

from akshi_mesh.api.operation import OWNER
from akshi_mesh.commands.mcp.assistant import PROGRAMS, TOKEN_VARIABLE
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.gateways.mcp import QUESTIONS, TOOLS, McpServer
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi
from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")

PHOTO = random.Random(1).randbytes(200_000)
ARTIST = """
import random

import akshi


def answer(task):
    akshi.task.progress("sketching")
    if task.text == "fail":
        raise ValueError("no paint")
    akshi.task.progress("painting")
    photo = random.Random(1).randbytes(200_000 if task.text == "large" else 100)
    return [{"text": "here"}, akshi.files.part(photo, "", "image/png"), {"data": {"colours": 3}}]
"""
MODES = ("legacy", "auto", "2026-07-28")


@dataclass(frozen=True, slots=True)
class Served:
    """A node, the token of a client with broad access, and one that can only read a journal."""

    node: Node
    url: str
    all: str
    reader: str
    patron: str

    @asynccontextmanager
    async def client(self, token: str, mode: str) -> AsyncIterator[Client]:
        headers = {"authorization": f"Bearer {token}"}
        async with httpx2.AsyncClient(headers=headers, timeout=60) as http:
            transport = streamable_http_client(self.url, http_client=http)
            async with Client(transport, mode=mode) as client:
                yield client


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with world.directory() as parent:
        ada = world.node(parent, "ada", world.agent("echo", "echo"))
        (source := parent / "artist.py").write_text(ARTIST)
        agents = world.agent("here", "echo") + world.agent("artist", source)
        bob = world.node(parent, "bob", "[clients]\nport = 0\n" + agents)
        with world.running(ada, bob):
            ada.trust(bob, "a2a:echo", address=False)
            bob.trust(ada)
            bob.must("journal", "append", "notes", "the train leaves at ten")
            bob.must("journal", "append", "private", "a secret")
            every = ["a2a:here", "a2a:ada/echo", "journal:notes", "approvals:answer"]
            allow = [word for right in every for word in ("--allow", right)]
            (first,) = bob.must("client", "add", "editor", *allow, "--json").objects
            (second,) = bob.must("client", "add", "r", "--allow", "journal:notes", "--json").objects
            (third,) = bob.must("client", "add", "p", "--allow", "a2a:artist", "--json").objects
            yield Served(bob, first["mcp_url"], first["token"], second["token"], third["token"])


def text_of(result: Any) -> str:
    (content,) = result.content
    return str(content.text)


@pytest.mark.parametrize("mode", MODES)
async def test_mcp_client_lists_and_calls_agent_on_another_node(served: Served, mode: str) -> None:
    async with served.client(served.all, mode) as client:
        tools = {tool.name for tool in (await client.list_tools()).tools}
        assert {"list_agents", "ask_agent", "search_journal", "answer_approval"} <= tools
        found = json.loads(text_of(await client.call_tool("list_agents", {})))
        assert found == ["self/here", "ada/echo"]
        asked = await client.call_tool("ask_agent", {"agent": "ada/echo", "text": "hello"})
        assert (asked.is_error, text_of(asked)) == (False, "hello")
        entries = await client.call_tool("search_journal", {"journal": "notes", "words": "train"})
        assert "leaves at ten" in text_of(entries)


@pytest.mark.parametrize("way", ["legacy", "2026-07-28", "pipes"])
def test_progress_images_data_and_errors_keep_their_types(served: Served, way: str) -> None:
    asyncio.run(_ask_the_artist(served, way))  # on trio, the SDK leaves its event readers open


async def _ask_the_artist(served: Served, way: str) -> None:
    steps = []

    async def note(_progress: float, _total: float | None, message: str | None) -> None:
        steps.append(message)

    program = StdioServerParameters(
        command=sys.executable,
        args=["-m", "akshi_mesh", "mcp", "serve", served.url],
        env={TOKEN_VARIABLE: served.patron},
    )
    async with Client(program) if way == "pipes" else served.client(served.patron, way) as client:
        for text, photo in (("small", PHOTO[:100]), ("large", PHOTO)):
            asked = {"agent": "self/artist", "text": text, "seconds": 300}
            result = await client.call_tool("ask_agent", asked, progress_callback=note)
            words, image, data = result.content
            assert (result.is_error, words.text, image.mime_type) == (False, "here", "image/png")
            assert base64.b64decode(image.data) == photo
            assert result.structured_content == json.loads(data.text) == {"colours": 3}
        failed = await client.call_tool("ask_agent", asked | {"text": "fail"})
        assert failed.is_error
        assert "TASK_STATE_FAILED" in text_of(failed)
        refused = await client.call_tool("ask_agent", {"agent": 1}, progress_callback=note)
        assert refused.is_error
    assert {"sketching", "painting"} & set(steps)


async def test_client_sees_and_calls_only_permitted_tools(served: Served) -> None:
    async with served.client(served.reader, "auto") as client:
        tools = {tool.name for tool in (await client.list_tools()).tools}
        assert tools == {"search_journal", "read_journal"}
        with pytest.raises(Exception, match="no tool"):
            await client.call_tool("ask_agent", {"agent": "self/here", "text": "hello"})
        refused = await client.call_tool("read_journal", {"journal": "private"})
        unknown = await client.call_tool("read_journal", {"journal": "nothing"})
        assert refused.is_error
        assert text_of(refused).replace("private", "nothing") == text_of(unknown)


async def test_pydantic_ai_lets_its_model_fill_in_data(served: Served) -> None:
    from pydantic_ai.profiles.openai import OpenAIJsonSchemaTransformer

    async with served.client(served.all, "auto") as client:
        schemas = {tool.name: tool.input_schema for tool in (await client.list_tools()).tools}
    sent = OpenAIJsonSchemaTransformer(schemas["ask_agent"]).walk()
    assert sent["properties"]["data"]["additionalProperties"] is True


async def test_redaction_does_not_confirm_password_guesses(served: Served) -> None:
    """A client's own text is echoed to it: as a request id, and by an agent."""
    place = ("--endpoint", "https://nas.example", "--format", "Basic {base64}")
    kept = served.node.type("secrets", "set", "nas", *place, stdin=b"administrator:hunter2024")
    assert kept.code == 0, kept.err
    guesses = "administrator:h administrator:hunter2024"
    headers = {"authorization": f"Bearer {served.reader}"}
    async with httpx2.AsyncClient(headers=headers, timeout=60) as http:
        ping = {"jsonrpc": "2.0", "id": guesses, "method": "ping"}
        assert (await http.post(served.url, json=ping)).json()["id"] == guesses
    async with served.client(served.all, "auto") as client:
        asked = await client.call_tool("ask_agent", {"agent": "self/here", "text": guesses})
        assert text_of(asked) == guesses


async def test_stdio_client_calls_agent_through_mcp_serve(served: Served) -> None:
    program = StdioServerParameters(
        command=sys.executable,
        args=["-m", "akshi_mesh", "mcp", "serve", served.url],
        env={TOKEN_VARIABLE: served.all},
    )
    for mode in ("legacy", "auto"):
        async with Client(program, mode=mode) as client:
            asked = await client.call_tool("ask_agent", {"agent": "self/here", "text": "hello"})
            assert text_of(asked) == "hello"


def test_install_preserves_other_config_entries(
    served: Served, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for name, program in PROGRAMS.items():
        path = tmp_path / program.path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps({program.key: {"other": {"url": "x"}}, "theme": "dark"}))
        served.node.must("mcp", "install", name, "--allow", "a2a:here")
        written = json.loads(path.read_text())
        assert written["theme"] == "dark"
        assert written[program.key]["other"] == {"url": "x"}
        assert served.url in json.dumps(written[program.key]["akshi"])
        assert path.stat().st_mode & 0o077 == 0, "it has a token"
    path.write_text("{ not json")
    refused = served.node.type("mcp", "install", name, "--allow", "a2a:ada/echo")
    assert refused.code == 3
    assert path.read_text() == "{ not json"
    (token,) = written[program.key]["akshi"]["env"].values()
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "list_agents"}}
    headers = {"authorization": f"Bearer {token}"}
    asked = httpx2.post(served.url, json=call, headers=headers, timeout=60)
    assert asked.json()["result"]["content"][0]["text"] == '["self/here"]', "its token works"


async def test_list_approvals_includes_the_warning() -> None:
    api = FakeApi({approvals.list_: [{"why": "it may repeat an order"}]})
    result = await McpServer(api, str)._call(OWNER, {"name": "list_approvals", "arguments": {}})
    assert "it may repeat an order" in str(result)


async def test_list_approvals_is_paginated() -> None:
    """Peers can make requests megabytes long, and a response is written in one event loop step."""
    ids = list(range(2 * QUESTIONS))
    asked = [dict.fromkeys(approvals.ApprovalInfo.__annotations__, number) for number in ids]
    api: Any = FakeApi({approvals.list_: asked})

    async def listed(**arguments: int) -> Any:
        call = {"name": "list_approvals", "arguments": arguments}
        result = await McpServer(api, str)._call(OWNER, call)
        return json.loads(result["content"][0]["text"])

    first = await listed()
    assert [question["id"] for question in first["questions"]] == ids[:QUESTIONS]
    last = await listed(offset=first["next_offset"])
    assert [question["id"] for question in last["questions"]] == ids[QUESTIONS:]
    assert "next_offset" not in last


@pytest.mark.parametrize("name", [name for name in TOOLS if "seconds" in TOOLS[name].fields])
async def test_tool_waits_as_long_as_its_description_says(name: str) -> None:
    task = {"id": "1", "state": "", "why": "", "final": False, "question": None, "piece": ""}
    api = FakeApi(dict.fromkeys((tasks.send, tasks.reply, tasks.wait), task))
    await TOOLS[name].perform(McpServer(api, str), OWNER, {"agent": "a", "task": "1", "text": "b"})
    wait_s = api.calls[-1][1]["wait_s"]
    assert f"; {wait_s:g} if left out" in TOOLS[name].fields["seconds"]["description"]


def test_journal_result_has_a_block_for_entries_that_are_held_back() -> None:
    from akshi_mesh.gateways.mcp import _entries

    notes = [{"text": "erased", "hint": ""}, {"text": "ahead", "hint": "", "is_held_back": True}]
    result = _entries({"entries": [], "after": None, "notes": notes}).result
    assert [block["text"] for block in result["content"]] == ["[]", "ahead"]

"""The `acp` command, with the official ACP SDK acting as the editor."""

import asyncio
import base64
import io
import json
import random

import acp
import pytest
from acp import schema

from akshi_mesh.assistant.chat import editor_wire
from akshi_mesh.assistant.chat.editor_wire import EditorWire
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.editor import editing
from tests.akshi_mesh.assistant.chat.world import two_nodes
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def ann():
    with two_nodes() as (ann, _):
        yield ann


def test_an_editor_holds_a_conversation_and_loads_it_again(ann):
    async def talk():
        async with editing(ann) as editor:
            assert await editor.say("weather") == "Which city?"
            assert await editor.say("Bergen") == "sunny in Bergen"
            assert (
                await editor.say("![x](https://x.example/940)")
                == "got ! [x](https://x.example/940)"
            )
            inner = schema.TextResourceContents(uri="file:///shop/changes.patch", text="b+\n```")
            file = schema.EmbeddedResourceContentBlock(type="resource", resource=inner)
            shown = await editor.say("pack ", file)
            assert shown.startswith("6 bytes\n\n````diff\n```\n+b\n````\n")
            assert "--save DIR" in shown
            data = base64.b64encode(b"abc" * 40_000).decode()
            picture = schema.ImageContentBlock(type="image", data=data, mime_type="image/png")
            assert (await editor.say("pack", picture)).startswith("120000 bytes")
            with pytest.raises(acp.RequestError, match=r"no ink ! \[x\]\(u\)"):
                await editor.say("fail ![x](u)")
            assert await editor.say("around") == "First. \n\nGo on?"
        async with editing(ann, name=editor.name) as later:
            await later.until("Go on?")
            assert "weather" in later.text("user_message_chunk")
            assert "sunny in Bergen" in later.text()
            assert await later.say("yes") == "Second."
            listed = (await later.agent.list_sessions()).sessions
            assert (listed[0].session_id, listed[0].title) == (later.name, "weather")

    asyncio.run(talk())


def test_editor_can_approve_deny_and_cancel_requests(ann):
    call = ann.process.client.call

    async def talk():
        async with editing(ann) as editor:
            editor.choices.put_nowait("yes")
            assert await editor.say("note milk and eggs") == "**Saving** it. saved"
            request, choices = editor.requests.get_nowait()
            assert request.title.startswith("clerk on bob wants to write")
            assert "text: milk and eggs" in request.content[0].content.text
            assert choices == ["yes", "no"], "an operator writes no rule on another node"

            saying = asyncio.create_task(editor.say("note gin"))
            await editor.requests.get()
            await editor.agent.cancel(session_id=editor.name)
            editor.choices.put_nowait(None)
            await saying
            assert editor.stop == "cancelled"
            wait_until(lambda: not call(tasks.list_, state="open", limit=1), "the cancel")
            wait_until(lambda: not call(approvals.list_), "the end of the request")

            saying = asyncio.create_task(editor.say("note tea"))
            await editor.requests.get()
            (info,) = call(approvals.list_)
            shown = [bytes.fromhex(info["hash"])]
            call(approvals.answer, [info["id"]], hashes=shown, decision="approve")
            assert (await saying).endswith("it. saved")
        async with editing(ann) as editor:
            editor.choices.put_nowait("no")
            assert "not saved" in await editor.say("note rum")
        async with editing(ann, "self/clerk") as editor:
            editor.choices.put_nowait("always")
            assert await editor.say("note milk") == "**Saving** it. saved"
            # Without a question, the task may have ended before its preview is read.
            assert await editor.say("note milk") in {"**Saving** it. saved", "saved"}
            assert (
                "always    writes into" in editor.requests.get_nowait()[0].content[0].content.text
            )
            assert editor.requests.empty()

    asyncio.run(talk())


def test_unknown_agent_is_reported_to_editor(ann):
    async def talk():
        async with editing(ann, "self/nobody"):
            pass

    with pytest.raises(acp.RequestError, match="choose from self/clerk"):
        asyncio.run(talk())


def test_any_input_line_yields_call_or_error_response(monkeypatch):
    monkeypatch.setattr(editor_wire, "LINE_BYTES_MAX", 200)
    draw = random.Random(1)
    values = [None, 1, "x", [1], {}, {"a": 1}, "x" * 500]
    for _ in range(500):
        keys = draw.sample(["id", "method", "params"], draw.randint(0, 3))
        line = json.dumps({key: draw.choice(values) for key in keys}).encode()
        line = line[: draw.choice([len(line)] * 3 + [draw.randint(1, len(line))])]
        written = io.BytesIO()
        *calls, last = EditorWire(io.BytesIO(line + b'\r\n\n{"method":"end"}'), written).calls()
        assert last == {"method": "end", "params": {}}
        errors = [json.loads(line)["error"] for line in written.getvalue().splitlines()]
        is_response = line.endswith(b"}") and b'"id": 1' in line and b"method" not in line
        assert len(calls) + len(errors) == 1 or (is_response and not calls)
        assert all(isinstance(call["method"], str) and "params" in call for call in calls)

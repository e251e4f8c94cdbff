"""5 MB photos and provider errors, for API clients and for agents."""

import base64
import hashlib
import json
import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

import openai
import pytest

from tests.akshi_mesh.gateways.served_models import route
from tests.attacks.jail_helpers import SYSTEM_PYTHON
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("extended")

KEY = "sk-proj-Zq8Xv2LmT4rB7nYc1KdW9hGs5JfA3uEp6oRi0VxNbMt"
PHOTO = random.Random(1).randbytes(5 << 20)
RAW = base64.b64encode(PHOTO).decode()
URL = f"data:image/jpeg;base64,{RAW}"
SEEN = hashlib.sha256(URL.encode()).hexdigest()
REFUSALS = {
    "quota": (429, "insufficient_quota"),
    "name": (404, "model_not_found"),
    "long": (400, "context_length_exceeded"),
}
PYTHON_AGENT = """
import akshi

def answer(task):
    if task.text == "prompt":
        return akshi.inference.prompt("What is it?", images=task.files).text
    if task.text == "draw":
        image = {"raw": "AAAA" * 1_000_000, "mediaType": "image/png"}
        return akshi.inference.prompt("What is it?", images=[image]).text
    if task.text == "shoot":
        return akshi.Assistant("Use the camera.", tools=[akshi.mcp.tools("camera")]).run(task)
    return akshi.Assistant("Say what you see.").run(task)
"""
CAMERA = """
import base64, json, random, sys

photo = base64.b64encode(random.Random(1).randbytes(5 << 20)).decode()
RESULTS = {
    "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}},
    "tools/list": {"tools": [{"name": "shoot", "inputSchema": {"type": "object"}}]},
    "tools/call": {"content": [{"type": "image", "data": photo, "mimeType": "image/jpeg"}]},
}
for asked in filter(lambda one: "id" in one, map(json.loads, sys.stdin)):
    result = RESULTS.get(asked["method"])
    answer = {"result": result} if result else {"error": {"code": -32601, "message": "no"}}
    print(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **answer}), flush=True)
"""
NATIVE_AGENT = """
import base64, json, os, random, sys, urllib.error, urllib.request

said = sys.stdin.read().strip()
if said == "photo":
    raw = base64.b64encode(random.Random(1).randbytes(5 << 20)).decode()
    said = [{"type": "image_url", "image_url": {"url": "data:image/jpeg;base64," + raw}}]
body = json.dumps({"model": "small", "messages": [{"role": "user", "content": said}]})
try:
    url = os.environ["OPENAI_BASE_URL"] + "/chat/completions"
    print(json.load(urllib.request.urlopen(url, body.encode()))["choices"][0]["message"]["content"])
except urllib.error.HTTPError as error:
    print(error.code, error.headers["retry-after"], json.load(error)["error"]["code"])
"""


class Provider(QuietHandler):
    """Responds with the hashes of the images that it receives, or fails as the prompt says."""

    def do_POST(self) -> None:
        body = self.read_json()
        said = body["input"][0] if "input" in body else body["messages"][-1]["content"]
        if said == "shoot":
            function = {"name": "camera_shoot", "arguments": "{}"}
            self.say({"tool_calls": [{"id": "c1", "function": function}]})
            return
        if isinstance(said, str):
            status, code = REFUSALS[said]
            self.send_response(status)
            self.send_header("Retry-After", "3600")
            self.end_headers()
            self.wfile.write(json.dumps({"error": {"message": "no", "code": code}}).encode())
            return
        urls = [part["image_url"]["url"] for part in said if "image_url" in part]
        self.say({"content": " ".join(hashlib.sha256(url.encode()).hexdigest() for url in urls)})

    def say(self, delta: Any) -> None:
        self.send_response(200)
        self.end_headers()
        event = {"choices": [{"delta": delta, "finish_reason": "stop"}]}
        self.wfile.write(f"data: {json.dumps(event)}\n\ndata: [DONE]\n\n".encode())


@contextmanager
def serving() -> Iterator[str]:
    with LoopbackServer(Provider) as server:
        yield f"{server.url}/v1"


@dataclass(frozen=True)
class Served:
    node: world.Node

    def client(self, name: str) -> openai.OpenAI:
        (made,) = self.node.must("client", "add", name, "--allow", "inference:*", "--json").objects
        url = made["mcp_url"].removesuffix("mcp") + "v1"
        return openai.OpenAI(api_key=made["token"], base_url=url, timeout=120, max_retries=0)


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    with serving() as url, world.directory() as parent, patch.dict("os.environ", MODEL_KEY=KEY):
        (parent / "viewer.py").write_text(PYTHON_AGENT)
        (parent / "native").mkdir()
        (parent / "native" / "agent.py").write_text(NATIVE_AGENT)
        config = "[clients]\nport = 0\n" + route("small", url)
        limits = "wall_clock_s = 120\nmemory_mb = 64"  # enough for a photo, but not for three
        viewer = partial(world.agent, component=parent / "viewer.py", limits=limits)
        config += viewer("viewer", capabilities=["inference"])
        config += viewer("asker", capabilities=["inference"])
        config += "[agents.approval]\ninference = true\n"
        (parent / "camera.py").write_text(CAMERA)
        config += viewer("shooter", capabilities=["inference", "mcp"])
        config += '[[agents.mcp_servers]]\nname = "camera"\ntools = ["shoot"]\n'
        config += (
            f'argv = ["{SYSTEM_PYTHON}", "{parent}/camera.py"]\nread = ["{parent}/camera.py"]\n'
        )
        config += f'[[agents]]\nname = "native"\ntier = 2\nsource = "{parent}/native"\n'
        config += 'command = ["python3", "agent.py"]\n'
        node = world.node(parent, "ada", config + "[agents.capabilities]\ninference = true\n")
        with world.running(node):
            yield Served(node)


def anthropic_beside(client: openai.OpenAI) -> Any:
    import anthropic  # takes seconds

    url = str(client.base_url).removesuffix("/v1/")
    return anthropic.Anthropic(api_key=client.api_key, base_url=url, max_retries=0)


def chat(client: openai.OpenAI, content: Any, **more: Any) -> Any:
    messages: Any = [{"role": "user", "content": content}]
    return client.chat.completions.create(model="small", messages=messages, **more)


def image(url: str) -> Any:
    return {"type": "image_url", "image_url": {"url": url}}


def test_photos_reach_the_model_in_each_protocol(served: Served) -> None:
    with served.client("camera") as client, anthropic_beside(client) as claude:
        said = chat(client, [{"type": "text", "text": "📷"}, image(URL), image(URL)])
        assert said.choices[0].message.content == f"{SEEN} {SEEN}"
        asked: Any = [{"role": "user", "content": [{"type": "input_image", "image_url": URL}]}]
        with client.responses.stream(model="small", input=asked) as stream:
            assert stream.get_final_response().output_text == SEEN
        source = {"type": "base64", "media_type": "image/jpeg", "data": RAW}
        asked = [{"role": "user", "content": [{"type": "image", "source": source}]}]
        said = claude.messages.create(model="small", max_tokens=9, messages=asked)
        assert said.content[0].text == SEEN
        assert (
            1_600 < claude.messages.count_tokens(model="small", messages=asked).input_tokens < 1_700
        )
    audit = served.node.must("audit", "tail", "--agent", "client.camera", "--json").objects
    assert [line["event"] for line in audit if line["function"]] == ["allowed", "done"] * 3


@pytest.mark.job("processes")
def test_photo_does_not_bypass_secret_scan_or_text_limit(served: Served) -> None:
    hidden = base64.b64encode(PHOTO + KEY.encode()).decode()
    with served.client("sly") as client:
        with pytest.raises(openai.PermissionDeniedError, match="contains the secret"):
            chat(client, [image(f"data:image/jpeg;base64,{hidden}")])
        with pytest.raises(openai.BadRequestError, match="exceeds 9437184 bytes, excluding images"):
            chat(client, [{"type": "text", "text": "x" * (9 << 20)}, image(URL)])


@pytest.mark.parametrize("said", REFUSALS)
def test_provider_error_keeps_status_and_code(served: Served, said: str) -> None:
    status, code = REFUSALS[said]
    with served.client(said) as client, anthropic_beside(client) as claude:
        messages = [{"role": "user", "content": said}]
        for ask in (
            lambda: chat(client, said, stream=True),
            lambda: client.responses.create(model="small", input=said),
            lambda: client.embeddings.create(model="small", input=said),
            lambda: claude.messages.create(model="small", max_tokens=9, messages=messages),
        ):
            with pytest.raises(Exception, match=f"returned {status}") as refused:
                ask()
            response = refused.value.response  # type: ignore[attr-defined]
            assert (response.status_code, response.json()["error"]["code"]) == (status, code)
            assert status != 429 or response.headers["retry-after"] == "3600"


@pytest.mark.parametrize("text", ["prompt", "assistant"])
def test_python_agent_sends_task_photo_to_model(served: Served, text: str) -> None:
    node = served.node
    (path := node.home.parent / "photo.jpg").write_bytes(PHOTO)
    task = node.must("task", "send", "self/viewer", text, "--file", str(path), "--json").objects[-1]
    assert task["text"] == SEEN


def test_approval_request_shows_photo_size_and_hash(served: Served) -> None:
    node = served.node
    (path := node.home.parent / "asked.jpg").write_bytes(PHOTO)
    send = ("task", "send", "self/asker", "prompt", "--file", str(path), "--no-wait", "--json")
    task = node.must(*send).objects[0]
    world.wait_until(lambda: node.must("approvals", "list", "--json").objects, "a question")
    (asked,) = node.must("approvals", "list", "--json").objects
    assert hashlib.sha256(PHOTO).hexdigest() in asked["request"]
    assert str(len(PHOTO)) in asked["request"]
    assert "What is it?" in asked["request"]
    node.must("approvals", "approve", asked["id"])
    assert SEEN in node.must("task", "watch", task["id"]).out


def test_a_python_agent_says_when_a_photo_is_too_large(served: Served) -> None:
    node = served.node
    (path := node.home.parent / "large.jpg").write_bytes((PHOTO * 3)[:12_000_000])
    task = node.type("task", "send", "self/viewer", "x", "--file", str(path), "--json").objects[-1]
    assert "use smaller images" in task["why"]


def test_a_task_with_a_large_prompt_is_replayed(served: Served) -> None:
    task = served.node.ask("self/viewer", "draw")
    assert len(task["text"]) == len(SEEN)
    assert served.node.must("task", "replay", task["id"], "--json").objects[0]["same"]


@needs_jail
def test_assistant_receives_photo_from_tool(served: Served) -> None:
    task = served.node.ask("self/shooter", "shoot")
    assert task["text"] == SEEN, task["why"]


@needs_jail
def test_native_agent_sends_photo_and_gets_provider_error(served: Served) -> None:
    task = served.node.ask("self/native", "photo")
    assert task["text"].strip() == SEEN, task["why"]
    assert served.node.ask("self/native", "quota")["text"].strip() == "429 3600 insufficient_quota"

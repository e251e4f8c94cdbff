"""No gateway is silent for 15 s while its agent or model works. Runs on virtual time."""

import json
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
from starlette.requests import Request

from akshi_mesh.api.operation import EVERYTHING, Caller
from akshi_mesh.features.inference.operations import ModelPart, ModelReply
from akshi_mesh.gateways.mcp import McpServer
from akshi_mesh.gateways.models import ModelServer
from akshi_mesh.http.server import serve
from identity.trust import CapRight
from sandbox.errors import FaultCode

AGENT = "self/slow"
CALLER = Caller(
    "chat",
    frozenset({EVERYTHING}),
    agents=frozenset({CapRight.parse(f"a2a:{AGENT}")}),
    models=frozenset({CapRight.parse("inference:small")}),
)
SAID = [{"role": "user", "content": "hi"}]
PATHS = ("v1/chat/completions", "v1/responses", "v1/messages")


class SlowNode:
    """The operations of a node whose agent and model finish after `work_s`."""

    def __init__(self, work_s, *, fails=False, why=""):
        self.work_s, self.fails, self.why, self.calls = work_s, fails, why, []

    async def call(self, caller, operation, *args, **kwargs):
        self.calls.append(operation.name)
        task = {"id": "1" * 64, "final": False, "question": None, "why": "", "text": "done"}
        match operation.name:
            case "inference_models":
                return ["small"]
            case "inference_stream":
                return self._parts()
            case "task_watch":
                return self._steps()
            case "task_wait":
                await trio.sleep(min(self.work_s, kwargs["wait_s"]))
                self.work_s -= kwargs["wait_s"]
                if self.work_s > 0:
                    return task | {"state": "TASK_STATE_WORKING", "why": self.why}
                state = "TASK_STATE_REJECTED" if self.fails else "TASK_STATE_COMPLETED"
                result = {"artifacts": [{"parts": [{"text": "done"}]}]}
                return task | {"final": True, "state": state, "result": result}
        return task

    async def _parts(self):
        await trio.sleep(self.work_s)
        usage = {"tokens_in": 1, "tokens_out": 1}
        answer = {"text": "done", "finish": "stop", "usage": usage, "cost": None}
        refusal = ModelReply(None, FaultCode.NOT_ALLOWED, "no")
        yield ModelPart(reply=refusal if self.fails else ModelReply(answer))

    async def _steps(self):
        await trio.sleep(self.work_s)
        self.work_s = 0
        return
        yield


def model_server(node, nursery):
    return ModelServer(node, lambda value: json.dumps(value).encode(), nursery, lambda name: name)


async def ask(node, path, body, headers="", *, leaves_after_s=3_600, caller=CALLER, models=None):
    """Return a gateway's full response, and its longest silence."""
    servers = {"mcp": McpServer(node, str)}

    async def app(scope, receive, send):
        first, _, rest = path.partition("/")
        response = await servers[first].answer(caller, rest, Request(scope, receive))
        await response(scope, receive, send)

    data = json.dumps(body)
    head = f"POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {len(data)}\r\n"
    heard, times = b"", [trio.current_time()]
    with TemporaryDirectory(prefix="akshi") as directory:
        async with trio.open_nursery() as nursery:
            servers["v1"] = models or model_server(node, nursery)
            await nursery.start(serve, app, socket := Path(directory) / "s")
            async with await trio.open_unix_socket(socket) as stream:
                await stream.send_all(f"{head}{headers}\r\n{data}".encode())
                with trio.move_on_after(leaves_after_s):
                    async for piece in stream:
                        heard += piece
                        times.append(trio.current_time())
            await trio.sleep(1)
            calls = list(node.calls)
            nursery.cancel_scope.cancel()
    node.calls = calls  # excludes the calls that the server's shutdown causes
    return heard.decode(), max((later - earlier for earlier, later in pairwise(times)), default=0)


def prompt(model, *, stream=True):
    return {"model": model, "max_tokens": 9, "stream": stream, "messages": SAID, "input": SAID}


@pytest.mark.parametrize("model", [AGENT, "small"])
@pytest.mark.parametrize("path", PATHS)
async def test_stream_sends_keepalives_until_first_token(path, model, autojump_clock):
    heard, silence_s = await ask(SlowNode(65), path, prompt(model))
    assert heard.startswith("HTTP/1.1 200")
    assert '"done"' in heard
    assert silence_s < 15


@pytest.mark.parametrize("model", [AGENT, "small"])
@pytest.mark.parametrize("path", PATHS)
async def test_early_error_is_http_status_and_late_error_is_event(path, model, autojump_clock):
    quick, _ = await ask(SlowNode(2, fails=True), path, prompt(model))
    late, _ = await ask(SlowNode(65, fails=True), path, prompt(model))
    assert quick.startswith("HTTP/1.1 403")
    assert late.startswith("HTTP/1.1 200")
    assert late.endswith("event: error\ndata: " + quick.partition("\r\n\r\n")[2] + "\n\n")


async def test_disconnect_before_first_token_cancels_task(autojump_clock):
    await ask(node := SlowNode(65), PATHS[0], prompt(AGENT), leaves_after_s=25)
    assert node.calls[-1] == "task_cancel"


async def cut(node, models, headers=""):
    """Send an unstreamed request, and close the connection before its response."""
    await ask(node, PATHS[0], prompt(AGENT, stream=False), headers, leaves_after_s=5, models=models)


async def test_retry_of_a_cut_request_gets_the_result_of_its_task(nursery, autojump_clock):
    models = model_server(node := SlowNode(65), nursery)
    for _ in range(2):
        await cut(node, models)
        await trio.sleep(50)
    heard, _ = await ask(node, PATHS[0], prompt(AGENT, stream=False), models=models)
    await trio.sleep(120)
    assert '"done"' in heard
    assert (node.calls.count("task_send"), node.calls.count("task_cancel")) == (1, 0)
    await ask(node, PATHS[0], prompt(AGENT, stream=False), models=models)
    assert node.calls.count("task_send") == 2


async def test_cut_request_without_a_retry_is_canceled_after_a_minute(nursery, autojump_clock):
    models = model_server(node := SlowNode(65), nursery)
    await cut(node, models)
    await trio.sleep(55)
    assert "task_cancel" not in node.calls
    await trio.sleep(10)
    assert node.calls[-1] == "task_cancel"
    await cut(node, models)
    assert node.calls.count("task_send") == 2


@pytest.mark.parametrize(("token", "more"), [("b", {}), ("a", {"user": "ann"})])
async def test_other_token_or_body_does_not_get_a_cut_task(token, more, nursery, autojump_clock):
    models = model_server(node := SlowNode(65), nursery)
    await cut(node, models, "authorization: Bearer a\r\n")
    body = prompt(AGENT, stream=False) | more
    await ask(node, PATHS[0], body, f"authorization: Bearer {token}\r\n", models=models)
    assert node.calls.count("task_send") == 2


@pytest.mark.parametrize(
    ("headers", "is_told"),
    [
        ("x-stainless-lang: python\r\n", True),
        ("x-stainless-lang: python\r\nx-forwarded-for: 192.0.2.1\r\n", False),
        ("", False),
    ],
)
async def test_interim_responses_go_only_to_clients_that_support_them(
    headers, is_told, autojump_clock
):
    node = SlowNode(65, fails=True)
    heard, silence_s = await ask(node, PATHS[0], prompt(AGENT, stream=False), headers)
    assert heard.replace("HTTP/1.1 102 Processing\r\n\r\n", "").startswith("HTTP/1.1 403")
    assert (silence_s < 15) == is_told


@pytest.mark.parametrize("meta", [{}, {"progressToken": 1}])
async def test_mcp_call_sends_keepalives_and_keeps_content_type(meta, autojump_clock):
    params = {"name": "ask_agent", "arguments": {"agent": AGENT, "text": "hi"}, "_meta": meta}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
    accept = "accept: application/json, text/event-stream\r\n"
    heard, silence_s = await ask(SlowNode(55), "mcp", call, accept)
    head, _, body = heard.partition("\r\n\r\n")
    assert ("text/event-stream" in head) == bool(meta)
    answer = json.loads(body.rpartition("data: ")[2])
    assert answer["result"]["content"][0]["text"] == "done"
    assert silence_s < 15

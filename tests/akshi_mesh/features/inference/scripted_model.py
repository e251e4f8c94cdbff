"""A scripted language model server that speaks each provider's format."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import without_preamble

Calls = list[tuple[str, object]]  # tool names and arguments; strings are sent unchanged
Script = Callable[[str, list[str]], str | Calls]  # the task, the results so far -> the answer
Metadata = Callable[[QuietHandler, Any], tuple[int, object] | None]


@contextmanager
def serving_model(script: Script, metadata: Metadata = lambda *_: None) -> Iterator[str]:
    """Serve a model until the block ends, and return the URL of its server.

    `metadata` sees each request first, and returns a status and JSON to answer it itself.
    """

    class Handler(QuietHandler):
        def do_GET(self) -> None:
            self.send_json(*(metadata(self, None) or (404, {})))

        def send_json(self, status: int, value: object) -> None:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(value).encode())

        def do_POST(self) -> None:
            body = self.read_json()
            if answer := metadata(self, body):
                self.send_json(*answer)
                return
            ask, events = FORMATS[self.path.removeprefix("/v1")]
            task, results = ask(body["messages"])
            said = script(without_preamble(task), results)
            lines = [json.dumps(event).encode() for event in events(said, len(body["messages"]))]
            if self.path != "/api/chat":
                lines = [b"data: " + line + b"\n" for line in lines]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"\n".join(lines) + b"\n")

    with LoopbackServer(Handler) as server:
        yield server.url


def _plain(messages: list[Any]) -> tuple[str, list[str]]:
    task = [message["content"] for message in messages if message["role"] == "user"][-1]
    return task, [message["content"] for message in messages if message["role"] == "tool"]


def _blocks(messages: list[Any]) -> tuple[str, list[str]]:
    blocks = [
        block for message in messages if message["role"] == "user" for block in message["content"]
    ]
    task = [block["text"] for block in blocks if block["type"] == "text"][-1]
    return task, [block["content"] for block in blocks if block["type"] == "tool_result"]


def _text(arguments: object) -> str:
    return arguments if isinstance(arguments, str) else json.dumps(arguments)


def _openai(said: str | Calls, number: int) -> Iterator[Any]:
    if isinstance(said, str):
        yield {"choices": [{"delta": {"content": said}}]}
    else:
        for index, (name, arguments) in enumerate(said):
            call = {"index": index, "id": f"c{number}-{index}", "function": {"name": name}}
            yield {"choices": [{"delta": {"tool_calls": [call]}}]}
            for piece in _text(arguments):  # the smallest possible chunks
                part = {"index": index, "function": {"arguments": piece}}
                yield {"choices": [{"delta": {"tool_calls": [part]}}]}
    yield {"choices": [{"delta": {}, "finish_reason": "stop"}]}


def _anthropic(said: str | Calls, number: int) -> Iterator[Any]:
    yield {"type": "message_start", "message": {"content": [], "usage": {"input_tokens": 9}}}
    if isinstance(said, str):
        yield {"type": "content_block_start", "content_block": {"type": "text", "text": said}}
    else:
        for index, (name, arguments) in enumerate(said):
            block = {"type": "tool_use", "id": f"c{number}-{index}", "name": name, "input": {}}
            yield {"type": "content_block_start", "index": index, "content_block": block}
            delta = {"type": "input_json_delta", "partial_json": _text(arguments)}
            yield {"type": "content_block_delta", "index": index, "delta": delta}
    yield {"type": "message_delta", "delta": {"stop_reason": "x"}, "usage": {"output_tokens": 9}}
    yield {"type": "message_stop"}


def _ollama(said: str | Calls, _number: int) -> Iterator[Any]:
    if isinstance(said, str):
        yield {"message": {"content": said}}
    else:
        calls = [{"function": {"name": name, "arguments": wish}} for name, wish in said]
        yield {"message": {"content": "", "tool_calls": calls}}
    yield {"message": {"content": ""}, "done": True, "done_reason": "stop"}


FORMATS = {
    "/chat/completions": (_plain, _openai),
    "/messages": (_blocks, _anthropic),
    "/api/chat": (_plain, _ollama),
}

"""A mock model with scripted delays, served through OpenAI's streaming chat completions API.

    wait 2            echoes the prompt after two seconds
    tokens 200 0.02   streams 200 tokens, one every 20 ms

``python -m bench.peers.model`` prints its URL, and exits when stdin closes.
"""

import asyncio
import json
import sys
from contextlib import closing, suppress

URL_VARIABLE = "BENCH_MODEL_URL"  # Passes the model's URL to the contestants.
TOKEN = "word "
_HEAD = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ncontent-type: text/event-stream\r\n\r\n"


def request_for(text: str) -> dict[str, object]:
    """Return a streaming chat completion request with `text` as its only message."""
    return {"model": "m", "stream": True, "messages": [{"role": "user", "content": text}]}


def text_in(answer: str) -> str:
    """Extract the generated text from a streamed response body."""
    events = (json.loads(line[6:]) for line in answer.splitlines() if line.startswith("data: {"))
    return "".join(event["choices"][0]["delta"].get("content", "") for event in events)


def _event(delta: dict[str, str], finish: str | None = None, **more: object) -> bytes:
    choice = {"index": 0, "delta": delta, "finish_reason": finish}
    return f"data: {json.dumps({'choices': [choice], **more})}\n\n".encode()


def _chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


async def _serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer requests until the client disconnects. Real providers also keep connections open."""
    with closing(writer), suppress(OSError, EOFError, asyncio.CancelledError):
        while True:
            await _answer(reader, writer)


async def _answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
    size = int(head.partition("content-length:")[2].partition("\r")[0])
    text = json.loads(await reader.readexactly(size))["messages"][-1]["content"]
    match text.split():
        case ["wait", seconds]:
            await asyncio.sleep(float(seconds))
            writer.write(_HEAD + _chunk(_event({"content": text})))
        case ["tokens", count, pause_s]:
            writer.write(_HEAD)
            for _ in range(int(count)):
                writer.write(_chunk(_event({"content": TOKEN})))
                await asyncio.sleep(float(pause_s))
    usage = {"prompt_tokens": 9, "completion_tokens": 1}
    writer.write(_chunk(_event({}, "stop", usage=usage) + b"data: [DONE]\n\n") + _chunk(b""))
    await writer.drain()


async def main() -> None:
    async with await asyncio.start_server(_serve, "127.0.0.1", 0, backlog=4_096) as server:
        print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1", flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main())

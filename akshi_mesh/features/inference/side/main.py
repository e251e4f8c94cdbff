"""Handle frames from the node until it closes the pipe.

This process uses asyncio, because that is what the libraries are tested on.
"""

import asyncio
import json
import sys
import warnings
from collections.abc import AsyncIterator
from contextlib import suppress

import httpx2

from akshi_mesh.features.inference.side import dialects
from akshi_mesh.features.inference.side.frames import HEADER, SideFrame, frame

_to_node = sys.stdout.buffer


def main() -> None:
    sys.stdout = sys.stderr  # a library that prints must not break a frame
    warnings.simplefilter("ignore")  # the library warns about every setting that it drops
    with suppress(asyncio.IncompleteReadError, BrokenPipeError):
        asyncio.run(_serve())


async def _serve() -> None:
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    transports: dict[int, _NodeTransport] = {}
    while True:
        kind, number, length = HEADER.unpack(await reader.readexactly(HEADER.size))
        data = await reader.readexactly(length)
        if kind == SideFrame.PING:
            for dialect in data.decode().split():
                dialects.load(dialect)
            _send(SideFrame.PONG, number, b"")
        elif kind == SideFrame.ASK:
            transports[number] = _NodeTransport(number, data)
        elif kind == SideFrame.CANCEL and number in transports:
            transports.pop(number).task.cancel()
        elif number in transports:
            transports[number].frames.put_nowait((kind, data))


def _send(kind: SideFrame, number: int, data: bytes) -> None:
    _to_node.write(frame(kind, number, data))
    _to_node.flush()


class _NodeTransport(httpx2.AsyncBaseTransport, httpx2.AsyncByteStream):
    """An HTTP transport for one prompt, which has the node make the actual requests."""

    def __init__(self, number: int, question: bytes) -> None:
        self._number = number
        self._texts: list[str] = []
        self.frames: asyncio.Queue[tuple[int, bytes]] = asyncio.Queue()
        self.task = asyncio.create_task(self._run(question))

    async def _run(self, question: bytes) -> None:
        client = httpx2.AsyncClient(transport=self, trust_env=False)
        try:
            answer = await dialects.ask(json.loads(question), client, self._texts.append)
        except Exception as failure:  # one malformed response must not abort other prompts
            answer = {"error": type(failure).__name__}
        self._send_text()
        _send(SideFrame.ANSWER, self._number, json.dumps(answer).encode())

    def _send_text(self) -> None:
        if text := "".join(self._texts):
            _send(SideFrame.TEXT, self._number, text.encode(errors="surrogatepass"))
        self._texts.clear()

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        api = request.url.path.rpartition("/")[2]
        head = json.dumps({"api": api, "headers": dict(request.headers)})
        _send(SideFrame.REQUEST, self._number, head.encode() + b"\n" + await request.aread())
        _, status = await self.frames.get()
        form = "text/event-stream" if status == b"200" else "application/json"
        return httpx2.Response(int(status), headers={"content-type": form}, stream=self)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (received := await self.frames.get())[0] == SideFrame.BODY:
            yield received[1]
            self._send_text()
            await asyncio.sleep(0)  # let other prompts run

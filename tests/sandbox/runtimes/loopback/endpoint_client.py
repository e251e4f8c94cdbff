"""A client that calls the loopback endpoints as a native agent would."""

import json
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock

import trio

from sandbox.agent_spec import McpServerSpec
from sandbox.agents.attempt import Attempt
from sandbox.agents.worker_session import WorkerSession, limits_of
from sandbox.hostcall import Answer, Frame
from sandbox.models.traits import ModelTraits
from sandbox.pacing.keep_alive import COMMENT, send_stream
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.loopback.task_calls import TaskCalls
from tests.sandbox.fakes import FakeNode, spec, task
from tests.sandbox.runtimes.native_world import Parrot, Weather

SERVER = McpServerSpec("files", url="https://tools.example.org/mcp", tools=("read",))


class Files:
    """The MCP servers of the node."""

    async def list_tools(self, *_: object, **__: object) -> str:
        return '{"tools":[{"name":"read"}],"refused":[]}'

    async def call_tool(self, agent: str, request: Any, **_: object) -> str:
        return json.dumps({"content": [{"type": "text", "text": request.arguments_json}]})

    def is_reading(self, *_: object) -> bool:
        return False

    def is_destructive(self, *_: object) -> bool:
        return False

    def argument_names(self, *_: object) -> tuple[str, ...]:
        return ()

    def pin_problem(self, *_: object) -> None:
        return None


class Inside:
    """A worker without a process. The test plays the program."""

    def __init__(self, nursery: trio.Nursery, **changes: object) -> None:
        agent = spec(mcp_servers=(SERVER,), tier=2, command=("program",), **changes)
        self.node = FakeNode()
        host_context = self.node.host_context()
        self.ports = host_context.ports
        self.ports.http, self.ports.models, self.ports.tools = Weather(), Parrot(), Files()
        frames, received = trio.open_memory_channel[Frame](1)
        self.receive, self.calls = received.receive, TaskCalls(frames)
        self.streamed, self.last = b"", LastPrompt()
        traits = AsyncMock(return_value=ModelTraits(8_000, 2_000, takes_images=False))
        self.endpoints = Endpoints(agent, lambda: ["small"], traits)
        session = WorkerSession(self, Attempt(host_context.agent_context(agent), task()))
        nursery.start_soon(session.outcome, limits_of(agent))

    async def send(self, frame: Frame) -> None:
        if isinstance(frame, Answer):
            self.calls.answered(frame)

    async def ask(
        self, path: str, body: object = None, host: str = "akshi.internal"
    ) -> WebResponse:
        request = WebRequest("https", host, 443, "GET", path)
        if body is not None:
            request = replace(request, method="POST", body=json.dumps(body).encode())
        with trio.fail_after(60):
            response = await self.endpoints.respond(request, self.calls, self.last)
            if response.events is None:
                return response
            whole = await send_stream(
                response.events, begin=trio.lowlevel.checkpoint, send=self._take, sign=COMMENT
            )
        body, self.streamed = self.streamed, b""
        return whole or replace(response, body=body)

    async def _take(self, piece: bytes) -> None:
        self.streamed += piece

    async def rpc(self, path: str, method: str, params: object, **where: str) -> Any:
        message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        answer = json.loads((await self.ask(path, message, **where)).body)
        return answer.get("result") or answer["error"]["message"]

    async def tool(self, path: str, name: str, arguments: object) -> str:
        result = await self.rpc(path, "tools/call", {"name": name, "arguments": arguments})
        return str(result["content"][0]["text"])

"""An API client calls a router whose provider follows a script, all in this process."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import h11
import trio

from akshi_mesh.features.inference.router import Router
from sandbox.capabilities.base import Unreadable
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.errors import MalformedInput
from sandbox.models import anthropic, openai, responses
from sandbox.models.programs import ProgramRequest
from sandbox.rules.budget import Headroom
from tests.akshi_mesh.features.inference.routes import route_at, spec_of
from tests.akshi_mesh.http.world import NoSecrets

PROTOCOLS = {
    protocol.api: protocol for protocol in (openai.CHAT, responses.RESPONSES, anthropic.MESSAGES)
}
HI = {"role": "user", "content": "hi"}
NO_LIMIT = Headroom()


def completion(finish="stop", **usage):
    choice = {"delta": {"content": "fine"}, "finish_reason": finish}
    return [{"choices": [choice]}, {"choices": [], "usage": usage}]


def message(stop_reason="end_turn", **usage):
    return [
        {"type": "message_start", "message": {"usage": usage}},
        {"type": "content_block_start", "content_block": {"type": "text", "text": "fine"}},
        {"type": "message_delta", "delta": {"stop_reason": stop_reason}, "usage": usage},
        {"type": "message_stop"},
    ]


def call_of(api, body):
    """Return a client's request and the corresponding host call."""
    asked = ProgramRequest(PROTOCOLS[api], {"model": "it", **body}, id="1", created_s=1)
    try:
        read = AskModel.read(asked.prompt)
    except MalformedInput as malformed:
        read = Unreadable(malformed.why)
    return asked, AskModel.of_program(read, asked.original)


@dataclass
class Provider:
    """A mock provider. `script` maps a request body to response events, or a status and error."""

    script: object
    router: Router = None
    paths: list = field(default_factory=list)
    bodies: list = field(default_factory=list)
    sizes: list = field(default_factory=list)
    route: object = None  # of the last request
    cost: object = None

    async def ask(self, api, body, room=NO_LIMIT):
        return await self.send(*call_of(api, body), room)

    async def send(self, asked, call, room):
        self.route = self.router.route("ann", call.prompt).within(room)
        said = await self.router.prompt("ann", self.route, call.prompt, stop_reason=lambda: None)
        self.cost = said.cost
        return asked.whole(json.loads(said.json))

    async def serve(self, stream):
        reader, data = h11.Connection(h11.SERVER), b""
        while not isinstance(event := reader.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                reader.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Request):
                self.paths.append(event.target.decode())
            else:
                data += event.data
        self.sizes.append(len(data))
        self.bodies.append(json.loads(data))
        said = self.script(self.bodies[-1])
        if isinstance(said, tuple):
            status, text = said[0], json.dumps({"error": said[1]})
        else:
            status, text = 200, "".join(f"data: {json.dumps(event)}\n\n" for event in said)
        await stream.send_all(f"HTTP/1.1 {status} X\r\n\r\n{text}".encode())


@asynccontextmanager
async def provider(script, kind="openai", model="m", *more):
    found = Provider(script)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}/v1"
    found.router = Router(spec_of(route_at(url, kind, model, *more)), NoSecrets())
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, found.serve, [listener])
        yield found
        nursery.cancel_scope.cancel()

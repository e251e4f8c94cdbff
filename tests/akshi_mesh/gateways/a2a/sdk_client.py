"""Connect the official A2A client to a node's gateway."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from email.message import Message
from queue import Queue
from typing import Any

import httpx
from a2a.client import A2ACardResolver, Client, ClientConfig, ClientFactory
from a2a.helpers.proto_helpers import new_text_message
from a2a.types import a2a_pb2 as a2a

from tests.http_server import LoopbackServer, QuietHandler
from tests.promises.world import Node

BINDINGS = ("JSONRPC", "HTTP+JSON")


@dataclass(frozen=True, slots=True)
class Gateway:
    """A node, and the tokens of two clients that can both use an agent on another node.

    `receiver` is a URL for push notifications, and `told` holds those that arrived there.
    """

    node: Node
    url: str
    editor: str
    other: str
    receiver: str
    told: Queue[tuple[Message, dict[str, Any]]]


@contextmanager
def receiving() -> Iterator[tuple[int, Queue[tuple[Message, dict[str, Any]]]]]:
    """Run an HTTP server that fails once, and then records its requests."""
    told: Queue[tuple[Message, dict[str, Any]]] = Queue()
    failures = iter([503])

    class Receiver(QuietHandler):
        def do_POST(self) -> None:
            body = self.read_body()
            status = next(failures, 204)
            if status == 204:
                told.put((self.headers, json.loads(body)))
            self.send_response(status)
            self.end_headers()

    with LoopbackServer(Receiver) as server:
        yield server.server_port, told


def message(text: str) -> a2a.SendMessageRequest:
    return a2a.SendMessageRequest(message=new_text_message(text, role=a2a.Role.ROLE_USER))


async def client(http: httpx.AsyncClient, url: str, **config: Any) -> Client:
    card = await A2ACardResolver(http, url).get_agent_card()  # type: ignore[arg-type]
    return ClientFactory(ClientConfig(httpx_client=http, **config)).create(card)  # type: ignore[arg-type]


def signed_in(token: str) -> httpx.AsyncClient:
    return httpx.AsyncClient(headers={"authorization": f"Bearer {token}"}, timeout=60)

"""A native agent's web proxy with the real gate and HTTP client, and a plain client for it."""

import http.client
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field

import trio

from akshi_mesh.http.fetcher import Fetcher
from sandbox.agents.attempt import Attempt
from sandbox.agents.worker_session import WorkerSession, limits_of
from sandbox.capabilities import RISKS
from sandbox.hostcall import Answer
from sandbox.pacing.rate import LoopShare
from sandbox.rules.approvals import Approved, RiskTable
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.loopback.server import Destination, serve_connection
from sandbox.runtimes.native.loopback.task_calls import ClientCalls, TaskCalls
from tests.akshi_mesh.http.world import NoSecrets
from tests.sandbox.fakes import FakeNode, spec, task


@dataclass
class Owner:
    """Approves every request, and keeps them."""

    questions: list = field(default_factory=list)

    async def ask(self, question):
        await trio.lowlevel.checkpoint()
        self.questions.append(question)
        return Approved("approval-1")

    def has_asked(self, task_id, number):
        return any(question.number == number for question in self.questions)

    def consume(self, approval, subject, *, now_ms):
        assert subject == self.questions[-1].subject.hash

    def withdraw(self, task_id, why):
        """Do nothing, because no request is ever pending."""

    @property
    def shown(self):
        """The HTTP request that the last approval request displayed."""
        return json.loads(json.loads(self.questions[-1].request)[1])


class Proxy:
    """A worker without a process. Requests to `port` go through the node."""

    def __init__(self, node, calls, receive):
        self.node = node
        self.owner = Owner()
        self.calls = calls
        self.receive = receive
        self.port = 0
        self.warnings = []

    async def send(self, frame):
        if isinstance(frame, Answer):
            self.calls.answered(frame)


@asynccontextmanager
async def proxy_to(
    server, *rules, secrets=None, risks=None, node=None, ports=None, **settings
) -> AsyncIterator[Proxy]:
    """Run one attempt of a task. Pass an earlier attempt's `node` to replay that attempt."""
    endpoints = tuple(map(EndpointRule.parse, rules or [server.rule]))
    agent = spec(tier=2, command=("program",), endpoints=endpoints, **settings)
    node = node or FakeNode()
    earlier = {number: stored.request_hash for (_, number), stored in node.state.calls.items()}
    frames, received = trio.open_memory_channel(1)
    ports = ports or {}
    bodies = ports["blobs"].bodies(task()) if "blobs" in ports else None
    proxy = Proxy(node, TaskCalls(frames, lambda: earlier, bodies), received.receive)
    secrets = secrets or NoSecrets()
    with closing(Fetcher(secrets)) as fetcher:
        host_context = node.host_context(
            http=fetcher, secrets=secrets, approvals=proxy.owner, **ports
        )
        host_context.risks = RiskTable.read(risks or {}, over=RISKS)
        session = WorkerSession(proxy, Attempt(host_context.agent_context(agent), task()))
        routes = Endpoints(agent, list, None)
        to = Destination("127.0.0.1", server.port, None)

        async def respond(request):
            calls = ClientCalls(proxy.calls, request.wait_closed)
            return await routes.respond(request, calls, warn=proxy.warnings.append)

        async def handle(stream):
            await serve_connection(stream.socket, to, respond, LoopShare(), trio.CapacityLimiter(1))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(session.outcome, limits_of(agent))
            listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
            proxy.port = listeners[0].socket.getsockname()[1]
            nursery.start_soon(trio.serve_listeners, handle, listeners)
            yield proxy
            nursery.cancel_scope.cancel()


async def request(to, method, body=None, headers=None):
    """Send a request to a server or proxy with `http.client`, and return the read response."""

    def send():
        with closing(http.client.HTTPConnection("127.0.0.1", to.port, timeout=120)) as connection:
            connection.request(method, "/file", body, headers or {})
            response = connection.getresponse()
            response.body = response.read()
            return response

    return await trio.to_thread.run_sync(send)

"""A native agent's task from its TCP connections to the approvals, with the test as the program."""

import json
import math
import socket
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.attempt import Attempt
from sandbox.agents.pool import Lease
from sandbox.agents.worker_lease import Slots, WorkerLease
from sandbox.agents.worker_session import KillReason, limits_of
from sandbox.capabilities.http_fetch import answer_of
from sandbox.errors import ActFailed, WorkerLost
from sandbox.hostcall import Answer
from sandbox.pacing.rate import LoopShare
from sandbox.rules.approvals import ApprovalRule, ApprovalState
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.base import Exit
from sandbox.runtimes.native.loopback.cancellations import ToolCancellations
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.loopback.json_responses import refusal
from sandbox.runtimes.native.loopback.server import Destination, serve_connection
from sandbox.runtimes.native.loopback.task_finder import TaskFinder
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable
from tests.akshi_mesh.features.approvals.local_world import World, yes
from tests.patient import END_S
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task
from tests.sandbox.runtimes.loopback.endpoint_client import SERVER, Files
from tests.sandbox.runtimes.native_world import Parrot

SHOP = "shop.example"
ASKS = dict.fromkeys(
    (Capability.HTTP_FETCH, Capability.MCP, Capability.A2A, Capability.INFERENCE),
    ApprovalRule("always"),
)
COMMAND = spec(
    tier=2,
    wasm_path="",
    source="/opt/a",
    command=("a",),
    endpoints=tuple(EndpointRule.parse(f"POST {scheme}://{SHOP}") for scheme in ("http", "https")),
    mcp_servers=(SERVER,),
    approval=ASKS,
)
RUNNER = replace(COMMAND, source="a.py", command=())


async def until(condition):
    with trio.fail_after(END_S):
        while not condition():
            await trio.sleep(0.005)


class Shop:
    """What outlasts a restart: the node's storage, and the orders that the shop has received."""

    def __init__(self):
        self.node = FakeNode()
        self.world = World(wall_ms=NOW_MS)
        self.approvals = self.world.approvals()
        self.orders = []
        self.is_open = trio.Event()  # the shop responds once this is set
        self.is_open.set()

    async def fetch(self, order):
        self.orders.append(order.body.decode())
        await self.is_open.wait()
        return json.dumps(answer_of(200, {}, b"placed", str(order.url)))

    @property
    def states(self):
        """The state of each approval request, oldest first."""
        rows = self.world.database.rows("SELECT standing FROM approvals ORDER BY id")
        return [state for (state,) in rows]

    async def wait_states(self, *states):
        await until(lambda: self.states == list(states))

    def approve_pending(self):
        for request in self.approvals.table.open():
            if request.state is ApprovalState.PENDING:
                yes(self.approvals, request)

    @asynccontextmanager
    async def attempt(self, agent=COMMAND):
        """Run an attempt at the task during the block, at whose end the node crashes."""
        self.approvals = self.world.approvals()
        async with trio.open_nursery() as nursery:
            program = Program(self, agent, nursery)
            try:
                await nursery.start(program.run)
                yield program
                nursery.cancel_scope.cancel()
            finally:
                for client in program.clients:
                    client.socket.close()


class Client:
    """A connection on which the program has sent one request."""

    def __init__(self, stream):
        self.stream = stream
        self.socket = getattr(stream, "transport_stream", stream).socket

    async def response(self):
        received = b""
        with trio.fail_after(END_S):
            while piece := await self.stream.receive_some():
                received += piece
        return received.decode()


class Program:
    """A `ProgramWorker` without a process."""

    is_pinned = False

    def __init__(self, shop: Shop, agent: AgentSpec, nursery: trio.Nursery):
        self.outcome = None
        self.clients = []
        self.is_relayed = False
        self._nursery = nursery
        self._agent = agent
        self._authority = Authority("writer")
        self._endpoints = Endpoints(agent, lambda: ["small"])
        self._table = TaskTable(lambda *_: None)
        self._finder = TaskFinder(self._table)
        self._cancellations = ToolCancellations(self._respond)
        host = shop.node.host_context(http=shop, approvals=shop.approvals)
        host.ports.models, host.ports.tools = Parrot(), Files()
        self.attempt = Attempt(host.agent_context(agent), task())

    async def run(self, task_status):
        await self.attempt.prepare()
        self.session = WorkerLease(
            self.attempt,
            Lease(self, "", None),
            None,
            slots=Slots(1),
            turn=Slots(1),
            lease_again=None,
            on_overlap=lambda: None,
        ).session
        task_status.started()
        self.outcome = await self.session.outcome(limits_of(self._agent))

    def tenants(self):
        return ()

    def stop_sharing(self):
        pass

    def assign(self, assignment):
        self.task = ProgramTask({"id": task().id.hex()}, assignment, lambda: None)
        self._table.add(self.task)

    def waits(self, *, is_long):
        pass

    def cancel(self):
        pass

    def kill(self):
        self.task.end(None)

    async def wait(self):
        return Exit()

    async def send(self, frame):
        if isinstance(frame, Answer):
            self.task.calls.answered(frame)

    async def receive(self):
        try:
            return await self.task.frames.receive()
        except trio.EndOfChannel:
            raise WorkerLost(why="killed") from None

    def stop_node(self):
        self.session.end(KillReason.NODE_STOPS)

    async def failure(self):
        await until(lambda: self.outcome)
        return self.outcome.code

    async def order(self, text, **options):
        return await self.post(SHOP, "/orders", text, **options)

    async def post(self, host, path, body, *, has_tls=False, headers=""):
        """Send a request on a new connection."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            ours = socket.create_connection(listener.getsockname())
            theirs = trio.socket.from_stdlib_socket(listener.accept()[0])
        self._nursery.start_soon(self._serve, theirs, host, 443 if has_tls else 80)
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        if has_tls:
            context = ssl.create_default_context(cadata=self._authority.pem)
            stream = trio.SSLStream(stream, context, server_hostname=host, https_compatible=True)
        self.clients.append(client := Client(stream))
        text = body if isinstance(body, str) else json.dumps(body)
        head = f"POST {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}"
        await stream.send_all(f"{head}content-length: {len(text)}\r\n\r\n{text}".encode())
        return client

    async def _serve(self, connected, host, port):
        to = Destination(host, port, lambda: self._authority.context(host))
        turns = trio.CapacityLimiter(math.inf)
        respond = self._cancellations.respond
        await serve_connection(
            connected, to, respond, LoopShare(), turns, is_relayed=self.is_relayed
        )

    async def _respond(self, request):
        try:
            return await self._endpoints.respond(request, self._finder.calls_for(request))
        except ActFailed as refused:
            return refusal(refused.fault)

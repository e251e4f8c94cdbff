"""Open forwarded ports for the owner, and offer this node's jails to the owner's devices."""

import math
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound, Unavailable
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.forward import jail_ports
from akshi_mesh.features.forward.jail_ports import PORTS, JailPort, JailPorts, note_forward
from akshi_mesh.features.forward.listener import ForwardedPort, listen_on_loopback
from akshi_mesh.features.forward.operations import ForwardEvent
from akshi_mesh.features.forward.routes import OwnPort, PeerPort
from akshi_mesh.process.containment import contained
from akshi_mesh.transport.streams.errors import StreamRefused
from identity.keys import Did

TABLES: Final = ()
FIRST_READ_S: Final = 30.0  # closes the port if the caller disconnects before the first event


class ForwardService:
    """Forwards local ports to servers in agents' jails.

    Each port stays open until the API client that requested it disconnects.
    """

    def __init__(self, node: NodeContext, jails: JailPorts) -> None:
        self._node = node
        self._jails = jails

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    async def open(
        self, target: str, context_id: str, port: int, local_port: int | None
    ) -> AsyncIterator[ForwardEvent]:
        """Start forwarding, once the port in the jail is known to be open. Raises ControlError."""
        for number in (port, local_port or port):
            if number not in PORTS:
                raise BadRequest(f"invalid port {number}: expected 1 to 65535")
        route = self._route(target, context_id, port)
        listeners = self._listen(port, local_port)
        forwarded = ForwardedPort(listeners, route, self._node.dashboard.uses_host)
        self._nursery.start_soon(_run_contained, forwarded)
        try:
            first = await forwarded.events.receive()
            if first.state != "listening":
                raise StreamRefused(first.why)
            if isinstance(route, PeerPort):
                note_forward(self._node, route.target, "from", route.peer)
        except StreamRefused as failure:
            forwarded.scope.cancel()
            raise Unavailable(f"could not forward port {port} of {target}: {failure}") from failure
        except BaseException:
            forwarded.scope.cancel()
            raise
        forwarded.scope.deadline = trio.current_time() + FIRST_READ_S
        return _events(forwarded, first)

    def _route(self, target: str, context_id: str, port: int) -> PeerPort | OwnPort:
        did, _, agent = (self._node.find_agent(target) or "").partition("/")
        if not did.startswith("did:"):
            why = f"could not find {target[:80]!r}: expected NODE/AGENT with a trusted node"
            raise NotFound(why, hint="akshi-node task conversations")
        peer = Did.parse(did).public_key
        jail_port = JailPort(agent, context_id, port)
        if peer == self._node.me:
            return OwnPort(self._jails, peer, jail_port)
        return PeerPort(self._node.links.streams, peer, jail_port)

    def _listen(self, port: int, local_port: int | None) -> list[trio.socket.SocketType]:
        dashboard_port = self._node.dashboard.configured_port()
        hint = "choose another port with --local"
        if local_port is None and port != dashboard_port:
            with suppress(OSError):
                return listen_on_loopback(port)
        if local_port and local_port == dashboard_port:
            raise BadRequest(f"port {local_port} is reserved for the dashboard", hint=hint)
        try:
            return listen_on_loopback(local_port or 0)
        except OSError as failure:
            why = f"could not listen on port {local_port or 0}: {failure.strerror}"
            raise BadRequest(why, hint=hint) from failure


async def _run_contained(forwarded: ForwardedPort) -> None:
    with contained("forward.bug"):
        await forwarded.run()


async def _events(forwarded: ForwardedPort, first: ForwardEvent) -> AsyncIterator[ForwardEvent]:
    forwarded.scope.deadline = math.inf
    try:
        yield first
        async for event in forwarded.events:
            yield event
    finally:
        forwarded.scope.cancel()


def build(node: NodeContext) -> ForwardService:
    jails = JailPorts(node)
    streams = node.links.streams
    streams.serve(jail_ports.CONNECT_SERVICE, handle=jails.serve_connection, check=jails.check)
    streams.serve(jail_ports.HOLD_SERVICE, handle=jails.serve_hold, check=jails.check)
    service = ForwardService(node, jails)
    node.runs.append(service.run)
    return service

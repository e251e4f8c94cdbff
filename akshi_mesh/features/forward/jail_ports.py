"""Connect the owner's devices to ports in this node's jails."""

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.splice import splice
from akshi_mesh.transport.streams.stream import LinkStream
from identity.keys import Did
from identity.trust import Capability
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable
from sandbox.rules.permissions import Use, permissions_of, refusal
from sandbox.runtimes.native.process import ProgramProcess
from sync.errors import StorageUnavailable
from sync.tasks.conversations import received_key
from sync.tasks.device_context import DeviceContext

CONNECT_SERVICE: Final = "port"
HOLD_SERVICE: Final = "port-hold"
HELD: Final = b"\x01"
PORTS: Final = range(1, 65_536)
CONNECT_S: Final = 10.0  # on loopback, only a server with a full backlog takes this long
NOT_RUNNING: Final = (
    "the agent is not running in this conversation (its servers stop when it is reloaded or idle);"
    " ask it to start the server"
)


@dataclass(frozen=True, slots=True)
class JailPort:
    """A TCP port inside the jail in which `agent` runs one conversation.

    `conversation` is that conversation's context ID.
    """

    agent: str
    conversation: str
    port: int

    @classmethod
    def parse(cls, request: Mapping[str, Any]) -> Self:
        """Parse a peer's port forwarding request. Raises StreamRefused if it is malformed."""
        match request:
            case {"agent": str(agent), "conversation": str(conversation), "port": port}:
                if type(port) is int and port in PORTS:
                    return cls(agent, conversation, port)
        raise StreamRefused("expected an agent, a conversation and a port from 1 to 65535")

    def context(self, peer: bytes) -> DeviceContext:
        """Return the conversation's name and the device that started it.

        If the context ID does not specify a device, the requesting `peer` is assumed.
        """
        return DeviceContext.parse(self.conversation) or DeviceContext(peer, self.conversation)


class JailConnection(NamedTuple):
    socket: trio.socket.SocketType
    jail_ended: trio.Event


class JailPorts:
    """Authorizes, audits and opens connections into jails."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._in_use: Counter[tuple[bytes, JailPort]] = Counter()

    def check(self, stream: LinkStream) -> None:
        """Raise StreamRefused unless the peer that opened `stream` may use the requested port."""
        self._authorize(stream.peer, JailPort.parse(stream.request))

    async def serve_connection(self, stream: LinkStream) -> None:
        async with self.connect(stream.peer, JailPort.parse(stream.request)) as connection:
            await splice(stream, connection.socket)

    async def serve_hold(self, stream: LinkStream) -> None:
        """Tell the peer that the requested port is open, and keep the agent's jail running.

        This lasts until `stream` is closed or the jail exits.
        """
        async with self.connect(stream.peer, JailPort.parse(stream.request)) as connection:
            connection.socket.close()
            await stream.send_all(HELD)
            await connection.jail_ended.wait()
        raise StreamReset(NOT_RUNNING)

    @asynccontextmanager
    async def connect(self, peer: bytes, target: JailPort) -> AsyncIterator[JailConnection]:
        """Connect to the port `target` in an agent's jail, on behalf of `peer`.

        The jail is kept running for the duration of the `async with` block.

        Raises:
            StreamRefused: the peer is not permitted, or nothing listens on the port.
        """
        self._authorize(peer, target)
        process = self._find_process(peer, target)
        with process.kept_alive():
            try:
                with trio.fail_after(CONNECT_S):
                    connected = await process.connect(target.port)
            except PermissionError:
                why = f"port {target.port} in the jail belongs to the node; use another port"
                raise StreamRefused(why) from None
            except OSError, trio.TooSlowError, trio.ClosedResourceError:
                why = f"nothing accepts connections on 127.0.0.1:{target.port} in the jail"
                raise StreamRefused(f"{why}; ask the agent to start the server") from None
            with connected, self._audited(peer, target):
                yield JailConnection(connected, process.ended)

    def _authorize(self, peer: bytes, target: JailPort) -> None:
        node = self._node
        if node.mesh.tasks.receiver.devices.refusal(peer, target.context(peer)):
            raise StreamRefused("only the owner's devices may forward ports of their conversations")
        is_remote = peer != node.me
        if is_remote and not node.trust.covers(peer, "a2a", target.agent):
            raise StreamRefused(f"this device lacks the permission a2a:{target.agent}")
        spec = node.agents.get(target.agent)
        if spec is None or not spec.workspace:
            raise StreamRefused(f"the node has no coding agent named {target.agent!r}")
        if is_remote:  # a dev server exposes the source code
            read = Use(Capability.FILESYSTEM, spec.repository_name)
            entry = node.trust.lookup(peer)
            if entry is None or refusal([permissions_of(str(Did(peer)), entry.scope)], read):
                raise StreamRefused(f"this device lacks the capability {read}")

    def _find_process(self, peer: bytes, target: JailPort) -> ProgramProcess:
        context = target.context(peer)
        key = received_key(context.device, target.agent, context.name)
        workspace = self._node.workspace.directory_of(target.agent, key)
        if workspace is None or not workspace.exists():
            why = f"the conversation {context.name!r} has no workspace"
            raise StreamRefused(f"{why}; check its name, and the device that started it")
        process = self._node.programs.program_in(workspace)
        if process is None:
            raise StreamRefused(NOT_RUNNING)
        return process

    @contextmanager
    def _audited(self, peer: bytes, target: JailPort) -> Iterator[None]:
        """Mark the port `target` as in use by `peer` for the duration of the `with` block.

        An audit record is written on entry, unless `peer` is already using the port. Overlapping
        connections therefore share one record.
        """
        use = (peer, target)
        if use not in self._in_use:
            note_forward(self._node, target, "to", peer)
        self._in_use[use] += 1
        try:
            yield
        finally:
            self._in_use -= Counter([use])


def note_forward(node: NodeContext, target: JailPort, direction: str, peer: bytes) -> None:
    """Write an audit record for a port that is forwarded to or from `peer`.

    `direction` is "to" or "from". Raises StreamRefused if the record cannot be written.
    """
    try:
        node.audit.note(
            AuditEvent.AGENT,
            subject=target.agent,
            code="forwarded",
            detail=f"port {target.port} of the conversation {target.conversation}",
            agent=target.agent if direction == "to" else "",
            facts=[(direction, str(Did(peer))), ("port", str(target.port))],
        )
    except (AuditUnavailable, StorageUnavailable) as failure:
        raise StreamRefused("the audit log could not be written") from failure

"""Reach a port in a jail, on a peer or on this node. Every failure raises `StreamReset`."""

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Final, NoReturn

import trio

from akshi_mesh.features.forward import jail_ports
from akshi_mesh.features.forward.jail_ports import NOT_RUNNING, JailPort, JailPorts
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.multiplexer import Multiplexer
from akshi_mesh.transport.streams.splice import Screen, splice
from akshi_mesh.transport.streams.stream import CLOSED

CONFIRM_S: Final = 2 * jail_ports.CONNECT_S


@dataclass(frozen=True, slots=True)
class PeerPort:
    """A port in a jail on another node."""

    streams: Multiplexer
    peer: bytes
    target: JailPort

    async def hold(self, on_ready: Callable[[], None]) -> NoReturn:
        """Ask the peer to keep the agent's jail running, until this call is cancelled.

        `on_ready` is called once the peer confirms that the port is open. Raises StreamRefused if
        it does not confirm, or StreamReset if the jail exits.
        """
        stream = await self.streams.open(self.peer, jail_ports.HOLD_SERVICE, asdict(self.target))
        async with stream:
            confirmation = b""
            with trio.move_on_after(CONFIRM_S):
                confirmation = await stream.receive_some(1)
            if confirmation != jail_ports.HELD:
                raise StreamRefused("the node did not confirm the request to forward the port")
            on_ready()
            await stream.receive_some()
        raise StreamReset(NOT_RUNNING)

    async def carry(self, connected: trio.socket.SocketType, screen: Screen) -> None:
        """Relay data between the local socket `connected` and the peer's port, until one closes.

        Data from the socket first goes through `screen`, which returns the bytes to forward, or
        raises OSError to abort the connection.
        """
        stream = await self.streams.open(self.peer, jail_ports.CONNECT_SERVICE, asdict(self.target))
        await splice(stream, connected, screen=screen)
        if stream.failure and stream.failure != CLOSED:
            raise StreamReset(stream.failure)


@dataclass(frozen=True, slots=True)
class OwnPort:
    """Forwards connections to a port in the jail of an agent on this node."""

    jails: JailPorts
    me: bytes
    target: JailPort

    async def hold(self, on_ready: Callable[[], None]) -> NoReturn:
        async with self.jails.connect(self.me, self.target) as connection:
            connection.socket.close()
            on_ready()
            await connection.jail_ended.wait()
        raise StreamReset(NOT_RUNNING)

    async def carry(self, connected: trio.socket.SocketType, screen: Screen) -> None:
        async with self.jails.connect(self.me, self.target) as connection:
            await splice(trio.SocketStream(connection.socket), connected, screen=screen)

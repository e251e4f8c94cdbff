"""Forward the node's sockets over QUIC streams, until the node closes the control socket.

The settings are on the first line of stdin. This runs on asyncio, which the iroh bindings require.
"""

import asyncio
import ctypes
import itertools
import json
import os
import socket
import sys
import threading
import time
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

import iroh
from iroh import iroh_ffi

from akshi_mesh.transport.iroh_side.diagnosis import RelayDiagnosis
from akshi_mesh.transport.iroh_side.frames import FRAME, IrohFrame, frame

ALPN: Final = b"akshi/1"
CHUNK_BYTES: Final = 1 << 20
# One library call costs as much as many packets. So after a chunk of bulk data, pause briefly to
# let more accumulate. A small message is only delayed if it follows such a chunk.
BULK_BYTES: Final = 4_096
GATHER_S: Final = 0.005
OPEN_S: Final = 10.0  # QUIC handshake timeout; the node's is shorter
LAST_BYTES_S: Final = 2.0  # time to flush data to the peer before closing
ONLINE_S: Final = 10.0  # time without the relay before reporting OFFLINE
ONLINE_POLL_S: Final = 5.0
PATH_POLL_S: Final = 1.0
CALLS_MAX: Final = 64  # callers awaiting the node's decision; more are ignored
ADDRESSES_MAX: Final = 256  # cached peer addresses; the oldest is evicted first


def main() -> None:
    settings = json.loads(sys.stdin.readline())
    _copy_whole_buffers()
    asyncio.run(_serve(settings, _capture_log()))


def _capture_log() -> RelayDiagnosis:
    """Enable iroh's debug log, and return an object that scans it for relay connection errors.

    iroh always logs to file descriptor 1. `sys.stdout` carries our control messages to the node, so
    it is moved to another descriptor.
    """
    sys.stdout = os.fdopen(os.dup(1), "w")
    read_end, write_end = os.pipe()
    os.dup2(write_end, 1)
    os.close(write_end)
    diagnosis = RelayDiagnosis()
    threading.Thread(target=diagnosis.follow, args=[os.fdopen(read_end, "rb")], daemon=True).start()
    iroh.set_log_level(iroh.LogLevel.DEBUG)
    return diagnosis


def _copy_whole_buffers() -> None:
    """Patch the iroh bindings to use memmove instead of copying byte by byte in Python."""

    def write(builder: Any, value: bytes) -> None:
        with builder._reserve(len(value)):
            start = ctypes.cast(builder.rbuf.data, ctypes.c_void_p).value or 0
            ctypes.memmove(start + builder.rbuf.len, value, len(value))

    builder: Any = iroh_ffi._UniffiRustBufferBuilder
    builder.write = write


async def _serve(settings: dict[str, Any], diagnosis: RelayDiagnosis) -> None:
    loop: Any = asyncio.get_running_loop()
    iroh_ffi.uniffi_set_event_loop(loop)
    relays = iroh.RelayMap.empty()
    relays.insert(
        iroh.RelayConfig(
            url=settings["relay"], quic_port=settings["quic_port"], auth_token=settings["token"]
        )
    )
    options = iroh.EndpointOptions(
        preset=iroh.preset_minimal(),  # the default adds its makers' relays, and their DNS
        relay_mode=iroh.RelayMode.custom(relays),
        secret_key=bytes.fromhex(settings["seed"]),
        alpns=[ALPN],
    )
    carrier = _Carrier(await iroh.Endpoint.bind(options), settings["relay"], diagnosis)
    await carrier.run(socket.socket(fileno=settings["control"]))


def _tell(kind: IrohFrame, number: int = 0, key: bytes = b"") -> None:
    os.write(sys.stdout.fileno(), frame(kind, number, key))


class _Carrier:
    """Runs the iroh endpoint, and bridges each QUIC stream to a socket that the node provides."""

    def __init__(self, endpoint: iroh.Endpoint, relay: str, diagnosis: RelayDiagnosis) -> None:
        self._endpoint = endpoint
        self._relay = relay
        self._diagnosis = diagnosis
        self._tasks = asyncio.TaskGroup()
        self._numbers = itertools.count(1, 2)
        self._calls: dict[int, tuple[iroh.Incoming, bytes]] = {}
        self._connections: set[iroh.Connection] = set()
        self._keys: dict[str, bytes] = {}  # direct address -> the key authenticated there

    async def run(self, control: socket.socket) -> None:
        async with self._tasks:
            self._tasks.create_task(self._watch_relay())
            self._tasks.create_task(self._accept())
            while True:
                await _wait_readable(control)
                data, descriptors, _, _ = socket.recv_fds(control, FRAME.size, 1)
                if not data:
                    with suppress(TimeoutError):  # otherwise peers would have to time out
                        await asyncio.wait_for(self._endpoint.close(), LAST_BYTES_S)
                    os._exit(0)  # the library's threads would delay an orderly end
                kind, number, key = FRAME.unpack(data)
                if descriptors:
                    local = socket.socket(fileno=descriptors[0])
                    is_dial = kind == IrohFrame.DIAL
                    opening = self._dial(key) if is_dial else self._answer(*self._calls.pop(number))
                    self._tasks.create_task(self._hold(number, local, opening))
                elif call := self._calls.pop(number, None):
                    await call[0].ignore()  # `refuse` would answer

    async def _watch_relay(self) -> None:
        while True:
            try:
                await asyncio.wait_for(self._endpoint.online(), ONLINE_S)
            except TimeoutError:
                _tell(IrohFrame.OFFLINE, self._diagnosis.cause(time.monotonic()))
            else:
                _tell(IrohFrame.ONLINE)
                await asyncio.sleep(ONLINE_POLL_S)

    async def _accept(self) -> None:
        """Report each incoming connection's key to the node, which decides whether to accept it.

        Nothing is sent to the remote end before that decision. A connection is ignored if its key
        is unknown, or if too many are already waiting.
        """
        while incoming := await self._endpoint.accept_next():
            key = self._key_of(await incoming.remote_addr())
            if key is None or len(self._calls) >= CALLS_MAX:
                await incoming.ignore()
            else:
                self._calls[number := next(self._numbers)] = incoming, key
                _tell(IrohFrame.CALL, number, key)

    def _key_of(self, source: Any) -> bytes | None:
        """Return the public key behind an incoming connection from `source`, or None if unknown.

        A relay reports the key. But iroh bypasses the relay while it knows a direct path, so an IP
        address is attributed to the peer that last used it.
        """
        if source.is_relay():
            return bytes(source.endpoint_id.to_bytes())
        if not source.is_ip():
            return None
        if source.addr not in self._keys:
            for connection in self._connections:
                self._note_paths(connection)
        return self._keys.get(source.addr)

    def _note_paths(self, connection: iroh.Connection) -> bool:
        """Record a peer's direct addresses, and return whether a direct path is in use."""
        direct = [path for path in connection.paths() if path.is_ip]
        for path in direct:
            self._keys.pop(path.remote_addr, None)
            self._keys[path.remote_addr] = connection.remote_id().to_bytes()
            if len(self._keys) > ADDRESSES_MAX:
                del self._keys[next(iter(self._keys))]
        return any(path.is_selected for path in direct)

    async def _dial(self, key: bytes) -> tuple[iroh.Connection, iroh.BiStream]:
        address = iroh.EndpointAddr(iroh.EndpointId.from_bytes(key), self._relay, [])
        connection = await self._endpoint.connect(address, ALPN)
        return connection, await connection.open_bi()

    async def _answer(
        self, incoming: iroh.Incoming, key: bytes
    ) -> tuple[iroh.Connection, iroh.BiStream]:
        connection = await (await incoming.accept()).connect()
        if connection.remote_id().to_bytes() != key:
            connection.close(0, b"")  # makes `accept_bi` below fail
        return connection, await connection.accept_bi()

    async def _hold(
        self,
        number: int,
        local: socket.socket,
        opening: Coroutine[Any, Any, tuple[iroh.Connection, iroh.BiStream]],
    ) -> None:
        """Await the QUIC stream from `opening`, and bridge it to `local` until either closes."""
        with local:
            local.setblocking(False)
            opened = asyncio.create_task(asyncio.wait_for(opening, OPEN_S))
            # The node writes nothing before OPEN, so a readable socket is a closed one.
            await _until_first(opened, asyncio.create_task(_wait_readable(local)))
            if opened.cancelled() or opened.exception():
                _tell(IrohFrame.FAILED, number)
                return
            connection, stream = opened.result()
            self._connections.add(connection)
            _tell(IrohFrame.OPEN, number)
            parts = (
                _send(local, stream.send()),
                _receive(local, stream.recv()),
                self._watch_path(number, connection),
            )
            await _until_first(*map(asyncio.create_task, parts))
        self._note_paths(connection)
        self._connections.remove(connection)
        connection.close(0, b"")

    async def _watch_path(self, number: int, connection: iroh.Connection) -> None:
        was_direct = False
        while True:
            if (is_direct := self._note_paths(connection)) != was_direct:
                _tell(IrohFrame.DIRECT if is_direct else IrohFrame.RELAYED, number)
            was_direct = is_direct
            await asyncio.sleep(PATH_POLL_S)


async def _send(local: socket.socket, stream: iroh.SendStream) -> None:
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):  # the node has closed it with bytes unread
        while data := await loop.sock_recv(local, CHUNK_BYTES):
            await stream.write_all(data)
            await _gather_after(data)
    # Closing the connection right away would drop undelivered data, such as the close reason.
    await stream.finish()
    await asyncio.wait_for(stream.stopped(), LAST_BYTES_S)


async def _receive(local: socket.socket, stream: iroh.RecvStream) -> None:
    loop = asyncio.get_running_loop()
    while data := await stream.read(CHUNK_BYTES):
        with suppress(ConnectionError):  # `_send` also sees this, and has bytes left to send
            await loop.sock_sendall(local, data)
        await _gather_after(data)


async def _gather_after(piece: bytes) -> None:
    if BULK_BYTES <= len(piece) < CHUNK_BYTES // 2:
        await asyncio.sleep(GATHER_S)


async def _until_first(*tasks: asyncio.Task[Any]) -> None:
    """Wait for the first of `tasks` to finish and cancel the rest, suppressing their exceptions."""
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def _wait_readable(connected: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(connected, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(connected)

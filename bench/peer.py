"""The other end of a link, as a separate process: ``python -m bench.peer KEY [FLOOD]``.

The process trusts only the node with the public key KEY (hex). When it listens, it prints one line
of JSON: its key, and the ports of its link and of a bare TCP echo server. It echoes every message
on a link. With FLOOD, it first seals that many batches of 1,000 envelopes, and sends one batch for
each empty message. It ends when its standard input is closed.
"""

import contextlib
import json
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random

import trio

from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.authenticator import SCHEMA as TIMESTAMPS_SCHEMA
from akshi_mesh.transport.authenticator import HandshakeTimestamps
from akshi_mesh.transport.dialer import load_transports
from akshi_mesh.transport.links import Links
from akshi_mesh.transport.wire import ENVELOPE
from identity.envelope import NETWORK, Author, Kind
from identity.keys import SigningKey
from sync.storage.database import Database
from sync.tasks.messages import Disposition, Receipt, ReceiptBody

ANYWHERE = Address("127.0.0.1", 0)
# Makes the envelope about 300 bytes long.
PADDING = "x" * 41
FLOOD_ENVELOPES = 1_000


@dataclass(slots=True)
class CallbackSink:
    """A sink that calls the given functions when a link is up or a message has arrived."""

    on_message: Callable[[bytes, int, bytes], None] = lambda *_: None
    on_up: Callable[[bytes], None] = lambda _: None
    on_down: Callable[[], None] = lambda: None
    room: trio.Event = field(default_factory=trio.Event)

    def link_up(self, peer: bytes) -> None:
        self.on_up(peer)

    def link_down(self, peer: bytes, why: str) -> None:  # noqa: ARG002 - the protocol's names
        self.on_down()

    def link_room(self, peer: bytes) -> None:  # noqa: ARG002 - the protocol's name
        self.room.set()

    async def messages(self, peer: bytes, messages: Sequence[tuple[int, bytes]]) -> None:
        for message_type, body in messages:
            self.on_message(peer, message_type, body)

    def link_bug(self, peer: bytes | None, bug: Exception) -> None:  # noqa: ARG002 - as above
        raise bug

    def note(self, event: str, **facts: str | int | float) -> None:
        print(event, facts, file=sys.stderr)


@contextlib.asynccontextmanager
async def running_links(
    key: SigningKey,
    trusted: bytes,
    sink: CallbackSink,
    directory: Path,
    *,
    at: Address | None = None,
) -> AsyncIterator[tuple[Links, Address]]:
    """Run the links of a node, with timestamps on disk; `at` is the address of `trusted`."""
    addresses = AddressBook()
    addresses.suggest(trusted, at, source="bench")
    database = Database.open(str(directory / f"{key.did}.db"), schemas=[TIMESTAMPS_SCHEMA])
    links = Links(
        key=key,
        network=NETWORK,
        addresses=addresses,
        transports=load_transports(),
        is_trusted=lambda peer: peer == trusted,
        timestamps=HandshakeTimestamps(database, clock_us=lambda: time.time_ns() // 1_000),
        sink=sink,
        wall_ms=lambda: time.time_ns() // 1_000_000,
        random=Random(1),
    )
    try:
        async with trio.open_nursery() as nursery:
            address = await nursery.start(partial(links.run, listen=ANYWHERE))
            yield links, address
            nursery.cancel_scope.cancel()
    finally:
        database.close()


@dataclass(frozen=True, slots=True)
class Peer:
    """A process that runs this module."""

    key: bytes
    address: Address
    bare: Address


@contextlib.contextmanager
def peer_process(trusted: bytes, *, flood: int = 0) -> Iterator[Peer]:
    """Start a process that trusts the key `trusted`; it ends with the block."""
    process = subprocess.Popen(
        [sys.executable, "-m", "bench.peer", trusted.hex(), str(flood)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with process:
        assert process.stdin is not None, "asked for"
        assert process.stdout is not None, "asked for"
        announced = json.loads(process.stdout.readline())
        here = partial(Address, "127.0.0.1")
        yield Peer(
            bytes.fromhex(announced["key"]), here(announced["link"]), here(announced["bare"])
        )
        process.stdin.close()
        process.wait()


def receipts(key: SigningKey, audience: bytes, count: int = FLOOD_ENVELOPES) -> list[bytes]:
    """Return signed envelopes of about 300 bytes for `audience`; the last has another audience."""
    author = Author(key, network=NETWORK, nonce=lambda: secrets.token_bytes(16))
    now_ms = time.time_ns() // 1_000_000
    sealed: list[bytes] = []
    for number in range(count):
        line = Receipt(secrets.token_bytes(32), Disposition.ACCEPTED, PADDING)
        reader = audience if number < count - 1 else key.public_key
        body = ReceiptBody((line,)).encode()
        sealed.append(author.seal(Kind.RECEIPT, body, issued_ms=now_ms, audience=reader)[1])
    return sealed


async def _send_all(links: Links, sink: CallbackSink, peer: bytes, sealed: list[bytes]) -> None:
    for data in sealed:
        while not links.send(peer, ENVELOPE, data):
            sink.room = trio.Event()
            await sink.room.wait()


async def _echo(stream: trio.SocketStream) -> None:
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
    async for data in stream:
        await stream.send_all(data)


async def _serve(trusted: bytes, flood: int, directory: Path) -> None:
    key = SigningKey(secrets.token_bytes(32))
    sink = CallbackSink()
    floods = [receipts(key, trusted) for _ in range(flood)]
    async with (
        running_links(key, trusted, sink, directory) as (links, address),
        trio.open_nursery() as nursery,
    ):

        def answer(peer: bytes, kind: int, body: bytes) -> None:
            if not body:
                nursery.start_soon(_send_all, links, sink, peer, floods.pop())
            elif not flood:
                is_sent = links.send(peer, kind, body)
                assert is_sent, "a link with one message on its way has room"

        sink.on_message = answer
        (bare,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, _echo, [bare])
        ports = {"link": address.port, "bare": bare.socket.getsockname()[1]}
        print(json.dumps({"key": key.public_key.hex(), **ports}), flush=True)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="akshi-bench-", ignore_cleanup_errors=True) as path:
        trio.run(_serve, bytes.fromhex(sys.argv[1]), int(sys.argv[2]), Path(path))


if __name__ == "__main__":
    main()

"""The remote end of a benchmarked link: ``python -m bench.peer KEY FLOOD``.

The process trusts only the hex public key KEY. Once listening, it prints a JSON line with its key,
its link port and the port of a plain TCP echo server. If FLOOD is 0, it echoes every link message.
Otherwise it signs that many batches of 1,000 envelopes in advance, and sends one batch for each
empty message. It exits when stdin closes.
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
from akshi_mesh.transport.wire import ENVELOPE, HELLO
from identity.envelope import NETWORK, Author, Kind
from identity.keys import SigningKey
from sync.messages import pack_hello
from sync.storage.database import Database
from sync.support import FEATURE_NAMES, RELEASE
from sync.tasks.messages import Disposition, Receipt, ReceiptBody

ANYWHERE = Address("127.0.0.1", 0)
# Makes the envelope about 300 bytes long.
PADDING = "x" * 41
FLOOD_ENVELOPES = 1_000


@dataclass(slots=True)
class CallbackSink:
    """A transport event handler that calls the given functions on a new connection or message."""

    on_message: Callable[[bytes, int, bytes], None] = lambda *_: None
    on_up: Callable[[bytes], None] = lambda _: None
    on_down: Callable[[], None] = lambda: None
    room: trio.Event = field(default_factory=trio.Event)

    def link_up(self, peer: bytes) -> None:
        self.on_up(peer)

    def link_down(self, peer: bytes, why: str) -> None:  # noqa: ARG002 - fixed signature
        self.on_down()

    def link_room(self, peer: bytes) -> None:  # noqa: ARG002 - fixed signature
        self.room.set()

    async def messages(self, peer: bytes, messages: Sequence[tuple[int, bytes]]) -> None:
        for message_type, body in messages:
            self.on_message(peer, message_type, body)

    def report_link_bug(self, peer: bytes | None, bug: Exception) -> None:  # noqa: ARG002 - fixed signature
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
    """Run a node's transport layer with one trusted peer, whose address is `at`."""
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
    """The public key, link address and plain TCP echo address of a peer process."""

    key: bytes
    address: Address
    bare: Address


@contextlib.contextmanager
def peer_process(trusted: bytes, *, flood: int = 0) -> Iterator[Peer]:
    """Run a peer process that trusts the key `trusted`, until the block exits."""
    process = subprocess.Popen(
        [sys.executable, "-m", "bench.peer", trusted.hex(), str(flood)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with process:
        assert process.stdin is not None, "the stream was opened as a pipe"
        assert process.stdout is not None, "the stream was opened as a pipe"
        announced = json.loads(process.stdout.readline())
        here = partial(Address, "127.0.0.1")
        yield Peer(
            bytes.fromhex(announced["key"]), here(announced["link"]), here(announced["bare"])
        )
        process.stdin.close()
        process.wait()


def receipts(key: SigningKey, audience: bytes, count: int = FLOOD_ENVELOPES) -> list[bytes]:
    """Return `count` signed delivery receipts of about 300 bytes each, for the node `audience`.

    The last one is deliberately addressed to another key. The node rejects it, which tells the
    benchmark that the whole batch has been processed.
    """
    author = Author(key, network=NETWORK, nonce=lambda: secrets.token_bytes(16))
    now_ms = time.time_ns() // 1_000_000
    sealed: list[bytes] = []
    for number in range(count):
        receipt = Receipt(secrets.token_bytes(32), Disposition.ACCEPTED, PADDING)
        reader = audience if number < count - 1 else key.public_key
        body = ReceiptBody((receipt,)).encode()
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
                assert is_sent, "the send queue cannot be full with only one message in flight"

        def greet(peer: bytes) -> None:
            links.send(peer, HELLO, pack_hello(bytes(16), RELEASE, FEATURE_NAMES))

        sink.on_message = answer
        if flood:  # the receiver is a whole node, which accepts no link without a HELLO
            sink.on_up = greet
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

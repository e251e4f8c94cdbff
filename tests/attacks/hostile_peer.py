"""A trusted peer without permissions that sends the most expensive messages to a node."""

import contextlib
import secrets
import threading
from collections.abc import Callable
from typing import Final, NoReturn

from akshi_mesh.transport.errors import DialFailed
from akshi_mesh.transport.wire import (
    CREDIT,
    ENVELOPE,
    FRAGMENT,
    HEADER_BYTES,
    PING,
    pack,
    pack_credit,
    unpack_credit,
)
from identity.envelope import Kind, open_envelope, seal
from identity.keys import Did, SigningKey
from sync.tasks.messages import RECEIPTS_MAX, Disposition, Receipt, ReceiptBody, TaskBody
from tests.promises.raw_peer import NETWORK, RawPeer, now_us
from tests.promises.world import Node

BATCH: Final = 40  # records per write

Send = Callable[[], None]


def _records(data: bytes) -> Callable[[RawPeer, Node], Send]:
    """Send batches of records that contain these messages."""

    def flood(raw_peer: RawPeer, _: Node) -> Send:
        return lambda: raw_peer.stream.sendall(
            b"".join(raw_peer.writer.seal(data, 0) for _ in range(BATCH))
        )

    return flood


MUTE: Final = {  # these attacks never read the node's responses
    "pings": _records(pack(PING, b"") * 120),
    "credit for nothing": _records(pack_credit(0, 0) * 120),
    "tiny records": _records(pack(PING, b"")),
}


def refused_tasks(raw_peer: RawPeer, node: Node) -> Send:
    """Send tasks that are not permitted, and cancellations of unknown tasks."""

    def send() -> None:
        raw_peer.say(_task(raw_peer, node))
        raw_peer.say(_cancel_of_nothing(raw_peer, node))

    return send


def accepted_tasks(raw_peer: RawPeer, node: Node) -> Send:
    """Send small permitted tasks, and acknowledge each result so that more are accepted."""
    begun = bytearray()

    def send() -> None:
        for _ in range(BATCH):
            task = _task(raw_peer, node)
            while raw_peer.room[0] < len(task) + HEADER_BYTES:
                _acknowledge(raw_peer, node, begun)
            raw_peer.say(task)
        _acknowledge(raw_peer, node, begun)

    return send


def _acknowledge(raw_peer: RawPeer, node: Node, begun: bytearray) -> None:
    """Read incoming messages, waiting if necessary, and acknowledge the results among them.

    `begun` keeps an envelope's fragments, which the node sends once the link seems slow.
    """
    data = raw_peer.stream.recv(65_536)
    if not data:
        raise ConnectionResetError
    done, size = [], 0
    for kind, body in raw_peer.reader.feed(data):
        if kind == CREDIT:
            lane, amount = unpack_credit(body)
            raw_peer.room[lane] += amount
        elif kind == FRAGMENT and body[0] == ENVELOPE:
            size += len(body) + HEADER_BYTES
            begun += body[1:]
        elif kind == ENVELOPE:
            size += len(body) + HEADER_BYTES
            whole = bytes(begun + body)
            begun.clear()
            heard = open_envelope(
                whole, network=NETWORK, me=raw_peer.key.public_key, now_ms=now_us() // 1_000
            )
            if heard.kind is Kind.RESULT:
                done.append(Receipt(heard.id, Disposition.DONE, ""))
    if size:
        raw_peer.stream.sendall(raw_peer.writer.seal(pack_credit(0, size), 0))
    for at in range(0, len(done), RECEIPTS_MAX):
        receipt = seal(
            raw_peer.key,
            kind=Kind.RECEIPT,
            body=ReceiptBody(tuple(done[at : at + RECEIPTS_MAX])).encode(),
            network=NETWORK,
            nonce=secrets.token_bytes(16),
            issued_ms=now_us() // 1_000,
            audience=Did.parse(node.did).public_key,
        )[1]
        raw_peer.room[0] -= len(receipt) + HEADER_BYTES
        raw_peer.send(ENVELOPE, receipt)


def visit(node: Node, key: SigningKey) -> str:
    """Open and close a link. Return the refusal reason, or an empty string."""
    try:
        with RawPeer.at(node, key):
            return ""
    except (DialFailed, AssertionError, OSError) as refused:
        return str(refused)


WAYS: Final = (*MUTE, "refused tasks", "new links")


def press(node: Node, seed: bytes, way: str) -> NoReturn:
    """Attack continuously until the process is killed, reconnecting as needed."""
    key = SigningKey.from_seed(seed)
    while True:
        if way == "new links":
            visit(node, key)
            continue
        with contextlib.suppress(DialFailed, AssertionError, OSError), RawPeer.at(node, key) as it:
            if way in MUTE:
                threading.Thread(target=drain, args=(it,), daemon=True).start()
            send = MUTE.get(way, refused_tasks)(it, node)
            while True:
                send()


def drain(raw_peer: RawPeer) -> None:
    """Read and discard the node's messages until the link closes."""
    with contextlib.suppress(OSError):
        while raw_peer.stream.recv(65_536):
            pass


def _task(raw_peer: RawPeer, node: Node) -> bytes:
    name = secrets.token_hex(16)
    message = f'{{"messageId":"{name}","role":"ROLE_USER","parts":[{{"text":"x"}}]}}'
    now_ms = now_us() // 1_000
    return seal(
        raw_peer.key,
        kind=Kind.TASK,
        body=TaskBody("echo", name, (), message).encode(),
        network=NETWORK,
        nonce=bytes.fromhex(name),
        issued_ms=now_ms,
        expires_ms=now_ms + 60_000,
        audience=Did.parse(node.did).public_key,
    )[1]


def _cancel_of_nothing(raw_peer: RawPeer, node: Node) -> bytes:
    return seal(
        raw_peer.key,
        kind=Kind.CANCEL,
        body=b"\xa0",
        network=NETWORK,
        nonce=secrets.token_bytes(16),
        issued_ms=now_us() // 1_000,
        audience=Did.parse(node.did).public_key,
        in_reply_to=bytes(32),
    )[1]

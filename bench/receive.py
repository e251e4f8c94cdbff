"""Compare a node's throughput for incoming signed envelopes with raw signature verification.

The receiver is a full node in this process. Another process sends 293-byte receipts that it signed
in advance. Timing covers everything from the socket to a verified envelope: decryption, parsing,
flow control, all checks and a share of a transaction. The task engine ignores the envelopes,
because `tasks_per_s_16` measures it separately.

Both rates are per CPU second of this process, which has one busy thread. They therefore describe
one core, and exclude the sender and background load.
"""

import time
from typing import cast

import nacl.bindings as sodium
import trio

from akshi_mesh.node_services import NodeServices
from akshi_mesh.transport.wire import ENVELOPE
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import add_trust, local_node, temporary_directory, wait_linked, wait_until
from bench.peer import FLOOD_ENVELOPES, Peer, peer_process, receipts
from identity.files import load_node_key
from identity.keys import Did, SigningKey
from sync.clock import Moment
from sync.tasks.engine import TaskEngine
from sync.tasks.events import Effect, EnvelopeArrived, Event
from testnet.processes import NodeProcess

FLOODS = 8
# These run between batches, so that both rates are measured under the same load.
VERIFICATIONS = 400
POLL_S = 0.005  # Polling more often would add to the measured CPU time.


class _Idle:
    """A task engine that ignores envelopes."""

    def __init__(self, tasks: TaskEngine) -> None:
        self._tasks = tasks

    def handle(self, event: Event, now: Moment) -> list[Effect]:
        return [] if isinstance(event, EnvelopeArrived) else self._tasks.handle(event, now)

    def __getattr__(self, name: str) -> object:
        return getattr(self._tasks, name)


def measure() -> Sample:
    with temporary_directory() as path:
        node = NodeProcess.create("a", path / "a", "")
        key = load_node_key(node.home.path)
        with peer_process(key.public_key, flood=FLOODS) as peer:
            return trio.run(_rates, node, peer)


async def _rates(node: NodeProcess, peer: Peer) -> Sample:
    did = str(Did(peer.key))
    async with local_node(node) as services:
        # Grant a permission, because a peer without any is throttled to a tenth of the loop's time,
        # in short slices with cold caches.
        await add_trust(services, did, str(peer.address), allow=("a2a:*",))
        await wait_linked(services, did)
        services.mesh.tasks = cast(TaskEngine, _Idle(services.mesh.tasks))
        receiving_s = 0.0
        verifying_s = _verify_cpu_s()
        for number in range(FLOODS):
            receiving_s += await _receive_cpu_s(services, peer, floods=number + 1)
            verifying_s += _verify_cpu_s()
    rate = FLOODS * FLOOD_ENVELOPES / receiving_s
    return Sample(rate, (FLOODS + 1) * VERIFICATIONS / verifying_s)


async def _receive_cpu_s(services: NodeServices, peer: Peer, *, floods: int) -> float:
    """Request one batch of envelopes, and return the CPU seconds needed to receive it."""
    began = time.process_time()
    services.links.send(peer.key, ENVELOPE, b"")
    refused = services.router.refusals
    await wait_until(lambda: sum(refused.values()) == floods, poll_s=POLL_S)
    return time.process_time() - began


def _verify_cpu_s() -> float:
    """Return the CPU seconds that libsodium alone needs for `VERIFICATIONS` signature checks."""
    key = SigningKey(bytes(32))
    (data,) = receipts(key, key.public_key, 1)
    message = data[:-64]
    signed = key.sign(message) + message
    began = time.process_time()
    for _ in range(VERIFICATIONS):
        sodium.crypto_sign_open(signed, key.public_key)
    return time.process_time() - began


PROMISE = Promise(
    "receive_signed_vs_verify_limit",
    "envelopes/s",
    must=NO_GOAL,
    stretch=NO_GOAL,
    measure=measure,
    bigger_is_better=True,
)

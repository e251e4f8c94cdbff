"""A peer that is trusted for nothing sends whatever costs this node most, and others are served.

How much of the loop a peer may use is tested with a clock of its own in tests/akshi_mesh/transport;
`make night` measures what commands take meanwhile.
"""

import contextlib
import itertools
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from akshi_mesh.features.node import operations as node_api
from akshi_mesh.transport.relay import CIRCUIT_BYTES, Frame, RelayKind
from akshi_mesh.transport.wire import ENVELOPE, RELAY, SYNC, lane_of
from identity import envelope
from tests.attacks.hostile_peer import MUTE, accepted_tasks, drain, refused_tasks, visit
from tests.patient import PATIENT
from tests.promises import world
from tests.promises.raw_peer import RawPeer, fresh_key
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

OWN_TASKS = 10  # during a flood
QUEUED_MIN = 100  # of the 128 that one peer may have waiting
PIECES, PIECES_S = 20_000, 12.0  # of circuits: so many, or for so long on a busy machine
MEMORY_MIB_MAX = 10


@pytest.fixture(scope="module")
def host() -> Iterator[Node]:
    with world.directory() as directory:
        node = world.node(directory, "host", agent("echo", "echo"))
        node.process.command = PATIENT
        with world.running(node):
            yield node


@pytest.mark.parametrize("way", MUTE)
def test_a_flood_of_the_transports_own_messages_keeps_nobody_waiting(host: Node, way: str) -> None:
    key = fresh_key()
    host.must("trust", "add", str(key.did))
    with RawPeer.at(host, key) as raw_peer:
        _serve_during(host, MUTE[way](raw_peer, host), mute=raw_peer)


def test_a_flood_of_refused_tasks_and_cancels_keeps_nobody_waiting(host: Node) -> None:
    key = fresh_key()
    host.must("trust", "add", str(key.did))
    with RawPeer.at(host, key) as raw_peer:
        _serve_during(host, refused_tasks(raw_peer, host))


def test_a_flood_of_accepted_tasks_keeps_nobody_waiting(host: Node) -> None:
    """The agent's queue is full of them all the time, and the node's own tasks pass them."""
    key = fresh_key()
    host.must("trust", "add", str(key.did), "--allow", "a2a:echo")
    with RawPeer.at(host, key) as raw_peer:
        flood = accepted_tasks(raw_peer, host)
        between = _serve_during(host, flood, until=lambda: _done(host) > QUEUED_MIN)
    assert min(between) < QUEUED_MIN


@pytest.mark.parametrize("kind", [SYNC, ENVELOPE])
def test_a_message_of_very_many_values_is_refused_unread(host: Node, kind: int) -> None:
    """To read 57,000 empty maps takes a node up to 0.2 s, which is more than it has."""
    body = b"\x99\xe0\x00" + b"\xa0" * 0xE000
    if kind == ENVELOPE:  # its header is read before any signature
        body = envelope.join_sign1(envelope.byte_string(body), envelope.byte_string(b""), bytes(64))
    key = fresh_key()
    host.must("trust", "add", str(key.did))
    with RawPeer.at(host, key) as raw_peer:
        raw_peer.spend(lane_of(kind), len(body))
        raw_peer.send(kind, body)
        raw_peer.stream.settimeout(world.WAIT_S)
        drain(raw_peer)
    dropped = host.wait_event("peer.misbehaved", did=str(key.did))
    assert dropped["why"].endswith("more than 2048 values")


def test_a_storm_of_new_links_is_told_to_wait(host: Node) -> None:
    key = fresh_key()
    host.must("trust", "add", str(key.did))
    busy: list[str] = []
    _serve_during(
        host, lambda: busy.append(visit(host, key)), until=lambda: "the peer is busy" in busy
    )


def _random_circuits() -> Iterator[Frame]:
    """Pieces of circuits that do not exist: each wants an answer."""
    while True:
        yield Frame(RelayKind.DATA, secrets.token_bytes(CIRCUIT_BYTES), b"x")


def test_answers_about_circuits_that_a_peer_does_not_take_fill_no_memory(host: Node) -> None:
    """It gives no credit back. `test_relay` does so for what others send to such a peer."""
    key = fresh_key()
    host.must("trust", "add", str(key.did))
    with RawPeer.at(host, key) as raw_peer:
        before, over = _memory_mib(host.pid), time.monotonic() + PIECES_S
        for frame in itertools.islice(_random_circuits(), PIECES):
            if time.monotonic() > over:
                break
            body = frame.dumps()
            raw_peer.spend(1, len(body))
            raw_peer.send(RELAY, body)
        assert host.ask("self/echo", "on")["state"] == "TASK_STATE_COMPLETED"
        assert _memory_mib(host.pid) - before < MEMORY_MIB_MAX


def _memory_mib(pid: int) -> float:
    (line,) = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(line) / 1024


def _serve_during(
    node: Node,
    send: Callable[[], None],
    *,
    mute: RawPeer | None = None,
    until: Callable[[], bool] = lambda: True,
) -> list[int]:
    """Send without a pause; meanwhile OWN_TASKS of the node end well, and more `until` it is so.

    Returns:
        How many tasks the agent has done from the start to the end of each of these.
    """
    over = threading.Event()
    between: list[int] = []

    def flood() -> None:
        with contextlib.suppress(TimeoutError, OSError):
            while not over.is_set():
                send()

    def is_served() -> bool:
        before = _done(node)
        assert node.ask("self/echo", "on")["state"] == "TASK_STATE_COMPLETED"
        between.append(_done(node) - before)
        return len(between) >= OWN_TASKS and until()

    threads = [threading.Thread(target=flood, daemon=True)]
    if mute is not None:
        threads.append(threading.Thread(target=drain, args=(mute,), daemon=True))
    for thread in threads:
        thread.start()
    try:
        world.wait_until(is_served, "effect of the flood")
    finally:
        over.set()
        if mute is not None:
            mute.stream.shutdown(2)
        for thread in threads:
            thread.join()
    return between


def _done(node: Node) -> int:
    (echo,) = node.process.client.call(node_api.status)["agents"]
    return echo["tasks_completed"]

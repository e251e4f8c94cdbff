"""The message router counts invalid messages from peers, and rate-limits logging them."""

import math
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
import structlog
import trio

from akshi_mesh.features.devices.exchange import DEVICES
from akshi_mesh.router import LINES_BURST, TURN_S, GenerationCheck, MessageRouter, TaskRunner
from akshi_mesh.transport.errors import BUG
from akshi_mesh.transport.links import Links
from akshi_mesh.transport.wire import BLOB, ENVELOPE
from identity.envelope import NETWORK, Envelope, Kind, open_envelope, seal
from identity.keys import SigningKey
from sync.engine import SyncEngine
from sync.errors import DatabaseDamaged, StoreUnreadable
from tests.akshi_mesh.submissions import submission
from tests.faults.engine_node import ALICE, BOB, Node

ME, PEER = b"m" * 32, b"p" * 32


async def test_refusals_are_all_counted_but_logging_is_rate_limited(
    autojump_clock: trio.testing.MockClock,
) -> None:
    router = MessageRouter(me=ME)
    with structlog.testing.capture_logs() as lines:
        for _ in range(10_000):
            router.refused(PEER, "an unknown kind")
    assert router.refusals == {"an unknown kind": 10_000}
    assert len(lines) == LINES_BURST
    await trio.sleep(10)
    with structlog.testing.capture_logs() as lines:
        router.refused(PEER, "an unknown kind")
    assert len(lines) == 1


async def test_refusal_reasons_from_peer_use_bounded_memory(
    autojump_clock: trio.testing.MockClock,
) -> None:
    router = MessageRouter(me=ME)
    for number in range(10_000):
        router.refused(PEER, f"kind {number}")
    assert len(router.refusals) <= 256


async def test_messages_to_self_yield_to_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An agent may fill its node's own queue with large tasks."""
    now_s, turns, rounds = 0.0, Counter[int](), 0

    class Engine:
        deadline = math.inf
        link_up = flush = staticmethod(lambda *_: None)

        def messages(
            self, _: object, messages: list[object], *, is_late: Callable[[], bool]
        ) -> int:
            nonlocal now_s
            handled = 0
            while handled < len(messages) and not is_late():
                now_s += 0.3 * TURN_S
                handled += 1
            turns[rounds] += handled
            return handled

    monkeypatch.setattr(time, "thread_time", lambda: now_s)
    monkeypatch.setattr(time, "perf_counter", lambda: now_s)
    router = MessageRouter(me=ME)
    router.connect(cast(SyncEngine, Engine()), cast(Links, None), cast(TaskRunner, None))
    for _ in range(20):
        router.send(ME, ENVELOPE, b"")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(router.run)
        while turns.total() < 20:
            rounds += 1
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert max(turns.values()) == 2


async def test_router_serves_one_blob_request_per_loop_turn() -> None:
    """A request is 100 bytes, and its response is 48 KiB."""
    router, served = MessageRouter(me=ME), list[bytes]()
    engine = SimpleNamespace(messages=lambda _, messages, **__: len(messages))
    router.connect(cast(SyncEngine, engine), cast(Links, None), cast(TaskRunner, None))
    router.on_message[BLOB] = lambda _, body: served.append(body)
    assert await router.messages(PEER, [(BLOB, b"1"), (BLOB, b"2")]) == [(BLOB, b"2")]
    assert served == [b"1"]


@pytest.mark.parametrize(("is_restored", "expected"), [(False, [b"roster"]), (True, [])])
async def test_farewell_is_limited_to_its_types_and_to_peers_without_a_generation(
    is_restored: bool, expected: list[bytes]
) -> None:
    router, handled = MessageRouter(me=ME), list[bytes]()
    engine = SimpleNamespace(support=SimpleNamespace(is_recent=lambda _: False), hello_for=bytes)
    router.connect(cast(SyncEngine, engine), cast(Links, None), cast(TaskRunner, None))
    if is_restored:
        router.generations = cast(GenerationCheck, SimpleNamespace(screen_for=lambda _: object()))
    router.on_message[BLOB] = router.on_message[DEVICES] = lambda _, body: handled.append(body)
    router.farewell_types.add(DEVICES)
    screen = router.screen_connection(PEER)
    assert screen is not None
    screen.on_farewell([(BLOB, b"request"), (DEVICES, b"roster")])
    assert handled == expected


async def test_envelopes_go_to_the_handler_of_their_kind() -> None:
    """Envelopes that a handler rejects are counted by reason."""
    router, taken = MessageRouter(me=ME), list[tuple[bytes, Kind]]()

    def take(peer: bytes, envelope: Envelope) -> str | None:
        taken.append((peer, envelope.kind))
        return "too late" if envelope.kind is Kind.APPROVAL else None

    router.handle(Kind.APPROVAL_REQUEST, Kind.APPROVAL, by=take)
    key = SigningKey.from_seed(bytes(32))
    for kind in (Kind.APPROVAL_REQUEST, Kind.APPROVAL):
        data = seal(
            key,
            kind=kind,
            body=b"\xa0",
            network=NETWORK,
            nonce=bytes(16),
            issued_ms=1,
            expires_ms=2,
            audience=ME,
        )[1]
        router.deliver_to_operator(PEER, open_envelope(data, network=NETWORK, me=ME, now_ms=1))
    assert taken == [(PEER, Kind.APPROVAL_REQUEST), (PEER, Kind.APPROVAL)]
    assert router.refusals == {"too late": 1}


async def test_handler_bug_stops_node_only_if_transaction_was_committed(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, router = Node(tmp_path / "node.db", BOB), MessageRouter(me=ME)
    router.connect(node.mesh, cast(Links, None), cast(TaskRunner, None))
    node.mesh.link_up(ALICE.public_key)
    with pytest.raises(ZeroDivisionError) as rolled_back, node.mesh.transaction():
        divmod(len(submission(node)()), 0)
    monkeypatch.setattr(node.heard, "send", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError) as committed, node.mesh.transaction():
        submission(node)()
    node.database.close()
    with structlog.testing.capture_logs() as lines:
        for _ in range(1_000):
            router.report_link_bug(None, rolled_back.value)
    assert [line["exc_info"] for line in lines] == LINES_BURST * [rolled_back.value]
    assert router.refusals == {BUG: 1_000}
    for fatal in (committed.value, DatabaseDamaged("db", "a bit"), StoreUnreadable("db", "i/o")):
        with pytest.raises(ExceptionGroup):
            router.report_link_bug(PEER, ExceptionGroup("of a link", [rolled_back.value, fatal]))

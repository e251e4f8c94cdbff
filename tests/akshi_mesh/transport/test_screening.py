"""A screened connection is not used until its HELLO has passed."""

import pytest
import trio

from akshi_mesh.transport.link import HELLO_S
from akshi_mesh.transport.screening import HelloScreen, HelloVerdict
from akshi_mesh.transport.wire import ENVELOPE, HELLO, SYNC
from tests.akshi_mesh.transport.world import start_virtual, trusting


async def screening_pair(nursery, judge, *first_messages, **options):
    """Start a node that screens its peer, and a peer that sends `first_messages` on each link."""
    screener, peer = trusting(1, 2)
    await start_virtual(nursery, [screener, peer])
    screener.links.screen_for.fill(lambda _key: HelloScreen(lambda: b"my hello", judge, **options))
    peer.sink.on_up = lambda key: [peer.links.send(key, *message) for message in first_messages]
    return screener, peer


async def test_link_that_passes_delivers_its_hello_and_what_followed(autojump_clock, nursery):
    sent = [(HELLO, b"hello"), (ENVELOPE, b"task")]
    screener, peer = await screening_pair(nursery, lambda _hello: HelloVerdict(None), *sent)
    peer.dial(screener)
    await trio.sleep(1)
    assert [message[1:] for message in screener.sink.received] == sent


async def test_refused_peer_gets_only_the_last_messages_and_is_dialed_again(
    autojump_clock, nursery
):
    verdict = HelloVerdict("superseded", [(SYNC, b"record")])
    sent = [(HELLO, b"hello"), (ENVELOPE, b"task")]
    screener, peer = await screening_pair(nursery, lambda _hello: verdict, *sent)
    screener.dial(peer)
    await trio.sleep(30)
    assert not screener.sink.events
    assert not screener.sink.received
    assert {body for *_, body in peer.sink.received} == {b"my hello", b"record"}
    assert len(peer.sink.downs) > 1
    assert screener.links.info(peer.pk).last_failure == "superseded"


async def test_peer_that_sends_no_hello_gets_no_link(autojump_clock, nursery):
    screener, peer = await screening_pair(nursery, lambda _hello: HelloVerdict(None))
    peer.dial(screener)
    await trio.sleep(HELLO_S + 1)
    assert "no HELLO" in peer.sink.downs[0]
    assert not screener.sink.events


async def test_peer_that_sends_something_else_first_gets_no_link(autojump_clock, nursery):
    screener, peer = await screening_pair(
        nursery, lambda _hello: HelloVerdict(None), (ENVELOPE, b"task")
    )
    peer.dial(screener)
    await trio.sleep(1)
    assert "not HELLO" in peer.sink.downs[0]
    assert not screener.sink.received


async def test_peer_that_loses_its_trust_during_screening_gets_no_link(autojump_clock, nursery):
    def judge(_hello):
        screener.trusted.clear()
        return HelloVerdict(None)

    screener, peer = await screening_pair(nursery, judge, (HELLO, b"hello"))
    peer.dial(screener)
    await trio.sleep(1)
    assert not screener.sink.events


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_farewell_arrives_without_a_link_only_from_a_trusted_peer(
    autojump_clock, nursery, is_trusted
):
    received = []
    screener, peer = await screening_pair(
        nursery, lambda _hello: HelloVerdict(None), (SYNC, b"roster"), on_farewell=received.extend
    )
    peer.dial(screener)
    await trio.sleep(1)
    if not is_trusted:
        screener.trusted.clear()
    await trio.sleep(HELLO_S)
    assert received == ([(SYNC, b"roster")] if is_trusted else [])
    assert not screener.sink.events
    assert not screener.sink.received

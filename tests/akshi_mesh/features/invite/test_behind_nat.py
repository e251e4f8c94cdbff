"""What `invite` and `join` report when the two machines are on different home networks."""

import io
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.commands.invite import commands, consent
from akshi_mesh.features.invite.indirect_paths import Ways
from akshi_mesh.features.invite.operations import Joined, NewInvitation
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import BrokerLost, Unanswered
from tests.akshi_mesh.features.invite.recorded_session import RELAY, RecordedSession, RecordedWays
from tests.akshi_mesh.features.invite.world import nodes

DEFAULT = Address("127.0.0.1", 4820)
JOINED = Joined("did:key:z", "home", "192.0.2.7:4820", (), (), ())


def with_dead_relay(*written):
    relay = SimpleNamespace(tried=trio.Event(), error=BrokerLost("no library", hint="install it"))
    relay.tried.set()
    used = []
    links = SimpleNamespace(brokers=SimpleNamespace(relays={RELAY: relay}), use_brokers=used.append)
    return Ways(SimpleNamespace(links=links, config=RecordedSession(*written).config)), used


def type_join(monkeypatch, line, joined, **flags):
    session = RecordedSession()
    session.as_json, session.call = False, lambda *_, **__: joined
    session.answer = lambda *_, **__: None
    monkeypatch.setattr(sys, "stdin", io.StringIO(line))
    commands.join(session, **flags)


async def test_unreachable_relay_is_not_stored(monkeypatch):
    monkeypatch.setattr(Ways, "_write", lambda *_: pytest.fail("it was stored"))
    ways, used = with_dead_relay()
    with pytest.raises(Denied):
        await ways.add_relay(RELAY)
    assert used == [(RELAY,), ()]


def test_invite_reports_new_relay_immediately(capsys):
    """The relay stays configured even if the invitation is refused afterward."""
    consent.use_relay(RecordedSession(), str(RELAY), yes=True)
    assert f"this node uses the relay {RELAY}" in capsys.readouterr().err


@pytest.mark.parametrize("brokers", [(), (RELAY,)])
def test_join_says_if_anywhere_has_no_effect(tmp_path, monkeypatch, capsys, brokers):
    (ada,) = nodes(tmp_path, b"a")
    ada.invite.ways = RecordedWays(*brokers)
    type_join(monkeypatch, ada.line(), JOINED, anywhere=True)
    assert ("--anywhere has no effect" in capsys.readouterr().err) is (not brokers)


async def test_direct_join_reports_unusable_relay(tmp_path):
    ada, ben = nodes(tmp_path, b"a", b"b")
    ada.invite.ways, ben.invite.ways = RecordedWays(RELAY), with_dead_relay(RELAY)[0]
    joined = await ben.invite.join(ada.line(), name=None, anywhere=True)
    assert joined.relay_errors == ("no library; install it",)


def test_invite_and_join_print_relay_errors(tmp_path, monkeypatch, capsys):
    (ada,) = nodes(tmp_path, b"a")
    ada.invite.ways = with_dead_relay(RELAY)[0]
    made = ada.invite.make(name=None, allow=(), caps=(), addresses=(), until_ms=ada.now_ms + 1)
    commands._print_ways(made)
    type_join(
        monkeypatch, made.line, replace(JOINED, relay_errors=made.relay_errors), anywhere=True
    )
    assert capsys.readouterr().err.count("no library; install it") == 2


def test_invite_with_relay_does_not_advertise_loopback_dial(capsys):
    made = NewInvitation("", "", (str(DEFAULT),), 0, is_local=False, through=(str(RELAY),))
    commands._print_ways(made)
    assert "dials" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("brokers", "anywhere", "own", "why"),
    [
        ((RELAY,), False, DEFAULT, "without the relay iroh://"),
        ((), False, DEFAULT, "where this node itself listens"),
        ((RELAY,), True, DEFAULT, "did not accept"),
        ((), False, Address("127.0.0.1", 4821), "did not accept"),
    ],
)
async def test_join_failure_explains_when_node_dialed_itself(tmp_path, brokers, anywhere, own, why):
    async def unanswered(*_arguments):
        raise Unanswered("no answer")

    ada, ben = nodes(tmp_path, b"a", b"b")
    ada.invite.ways, ada.invite.reached_at = RecordedWays(*brokers), lambda: (DEFAULT,)
    ben.invite.dial_once, ben.invite.reached_at = unanswered, lambda: (own,)
    with pytest.raises(Denied, match=why):
        await ben.invite.join(ada.line(), name=None, anywhere=anywhere)


@pytest.mark.parametrize(("own", "dialled"), [(DEFAULT, ()), (Address("127.0.0.1", 1), (DEFAULT,))])
async def test_join_through_relay_skips_own_listen_address(tmp_path, own, dialled):
    seen = []

    async def dial(_peer, addresses, _likely):
        seen.append(addresses)
        return str(DEFAULT)

    ada, ben = nodes(tmp_path, b"a", b"b")
    ada.invite.ways, ada.invite.reached_at = RecordedWays(RELAY), lambda: (DEFAULT,)
    ben.invite.ways = RecordedWays()
    ben.invite.dial_once, ben.invite.reached_at = dial, lambda: (own,)
    await ben.invite.join(ada.line(), name=None, anywhere=True)
    assert seen == [dialled]

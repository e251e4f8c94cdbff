"""Only the owner can make a node use an iroh relay; no default, invitation or message can."""

import io
import sys
from dataclasses import replace

import click
import pytest

from akshi_mesh.api.errors import BadRequest, Denied, PeerSilent
from akshi_mesh.commands.invite import consent
from akshi_mesh.config.model import SandboxConfig
from akshi_mesh.errors import UsageError
from akshi_mesh.features.fleet.invitation import RegistrarContact, parse_brokers
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import NoAddressAnswers, Unanswered
from identity.errors import Malformed
from tests.akshi_mesh.features.invite.recorded_session import (
    NATS,
    RELAY,
    RecordedSession,
    RecordedWays,
)
from tests.akshi_mesh.features.invite.world import HOUR_MS, nodes


class Typed(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def pair(tmp_path):
    ada, ben = nodes(tmp_path, b"a", b"b")
    ada.invite.ways, ben.invite.ways = RecordedWays(NATS, RELAY), RecordedWays()
    return ada, ben


async def nobody_answers(*_arguments):
    raise NoAddressAnswers("no connection")


@pytest.mark.parametrize(("anywhere", "used"), [(False, [NATS]), (True, [NATS, RELAY])])
async def test_join_uses_invitation_relay_only_with_consent(pair, anywhere, used):
    ada, ben = pair
    joined = await ben.invite.join(ada.line(), name=None, anywhere=anywhere)
    assert ben.invite.ways.used == used
    assert joined.relays_left_out == (() if anywhere else (str(RELAY),))


@pytest.mark.parametrize(
    ("anywhere", "why"), [(False, "without the relay iroh://"), (True, "is no longer open")]
)
async def test_failed_join_explains_role_of_relay(pair, anywhere, why):
    ada, ben = pair
    ben.invite.dial_once = nobody_answers
    with pytest.raises(PeerSilent, match=why):
        await ben.invite.join(ada.line(), name=None, anywhere=anywhere)


async def test_join_succeeds_when_concurrent_dial_wins(pair):
    ada, ben = pair
    ben.trust.add(ada.did)
    dial = ben.invite.dial_once

    async def overtaken(*arguments):
        is_first = not ada.trust.is_trusted(ben.pk)
        address = await dial(*arguments)
        if is_first:
            raise Unanswered("closed")
        return address

    ben.invite.dial_once, line = overtaken, ada.line()
    assert (await ben.invite.join(line, name="ada")).name == "ada"
    ada.now_ms += HOUR_MS
    with pytest.raises(Denied, match="did not accept"):
        await ben.invite.join(line, name="ada")


async def test_unknown_keys_are_expected_only_while_an_invitation_is_open(pair):
    ada, ben = pair
    eve = b"e" * 32
    assert not ada.invite.expects(eve)
    line = ada.line()
    assert ada.invite.expects(eve)
    await ben.invite.join(line, name=None)
    assert (ada.invite.expects(eve), ada.invite.expects(ben.pk)) == (False, True)
    assert not ben.invite.expects(eve)
    ada.line()
    ada.now_ms += HOUR_MS
    assert (ada.invite.expects(eve), ada.invite.expects(ben.pk)) == (False, False)


def test_invitation_keeps_relay_when_broker_list_is_trimmed(pair):
    ada, _ = pair
    servers = [BrokerUrl.parse(f"nats://broker.example:{port}") for port in (1, 2, 3)]
    ada.invite.ways = RecordedWays(*servers, RELAY)
    assert Invitation.parse(ada.line()).brokers == (*servers[:2], RELAY)


def test_fleet_rejects_iroh_relay_as_broker():
    contact = RegistrarContact(b"f" * 32, b"r" * 32, "akshi", (), (NATS,))
    same_length = replace(contact, brokers=(BrokerUrl.parse("nats://a.example:1234"),))
    with pytest.raises(Malformed, match="not iroh relays"):
        RegistrarContact.decode(same_length.encode().replace(b"nats://", b"iroh://"))
    with pytest.raises(BadRequest, match="needs a NATS server"):
        parse_brokers([str(NATS), str(RELAY)])


def test_relay_consent_needs_flag_without_terminal(pair, monkeypatch, capsys):
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    session, line = RecordedSession(), pair[0].line()
    with pytest.raises(UsageError, match="add --yes"):
        consent.use_relay(session, None, yes=False)
    told = capsys.readouterr().err
    assert all(fact in told for fact in ("n0", "hobby", "public addresses", "UDP port", "reload"))
    with pytest.raises(UsageError, match="add --anywhere"):
        consent.confirm_invitation_relays(session, line, yes=False)
    assert "whoever controls relay.example" in capsys.readouterr().err
    assert not session.calls
    consent.use_relay(session, str(RELAY), yes=True)
    assert session.calls == [str(RELAY)]
    assert consent.confirm_invitation_relays(session, line, yes=True)


@pytest.mark.parametrize(("answer", "agrees"), [("\n", False), ("n\n", False), ("y\n", True)])
def test_relay_prompt_defaults_to_no(pair, monkeypatch, answer, agrees):
    monkeypatch.setattr(sys, "stdin", Typed(2 * answer))
    session = RecordedSession()
    assert consent.confirm_invitation_relays(session, pair[0].line(), yes=False) is agrees
    if agrees:
        consent.use_relay(session, str(RELAY), yes=False)
    else:
        with pytest.raises(click.Abort):
            consent.use_relay(session, str(RELAY), yes=False)
    assert len(session.calls) == agrees


def test_the_owner_is_asked_once_for_each_relay(pair, capsys):
    session = RecordedSession(NATS, RELAY)
    consent.use_relay(session, None, yes=False)
    assert consent.confirm_invitation_relays(session, pair[0].line(), yes=False)
    assert (session.calls, capsys.readouterr().err) == ([str(RELAY)], "")
    with pytest.raises(UsageError, match="add --yes"):
        consent.use_relay(session, "iroh://other.example", yes=False)
    with pytest.raises(UsageError, match="--relay expects iroh://HOST"):
        consent.use_relay(session, "https://relay.example", yes=True)


def test_consent_to_one_relay_does_not_cover_another(pair, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Typed("n\n"))
    session = RecordedSession(BrokerUrl.parse("iroh://other.example"))
    assert not consent.confirm_invitation_relays(session, pair[0].line(), yes=False)


def test_public_relays_match_iroh_defaults():
    import iroh  # this starts no endpoint

    listed = {f"https://{host}./" for host in consent.PUBLIC_RELAYS}
    assert set(iroh.RelayMode.default_mode().relay_map().urls()) == listed
    nearest = [consent.public_relay(hours * 3_600).address.host[:4] for hours in (-8, -5, 1, 9)]
    assert nearest == ["usw1", "use1", "euc1", "aps1"]


@pytest.mark.parametrize(
    ("minimum", "fact"), [("jail", "only in a jail"), ("process", "without a jail")]
)
def test_relay_prompt_says_whether_key_holder_is_jailed(capsys, minimum, fact):
    session = RecordedSession()
    session.config.sandbox = SandboxConfig(minimum)
    consent.use_relay(session, str(RELAY), yes=True)
    (line,) = (line for line in capsys.readouterr().err.splitlines() if "node's key" in line)
    assert fact in line

"""Which keys get a QUIC handshake through iroh, and what the helper may sign. No endpoint runs."""

from collections import Counter
from importlib import metadata
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.config.model import SandboxConfig
from akshi_mesh.features.audit.reader import origin_of
from akshi_mesh.features.backups.generations.files import sign_generation
from akshi_mesh.features.backups.sealed import sign_part
from akshi_mesh.features.backups.settings import CopyPermit
from akshi_mesh.features.peers.brokers import iroh_access
from akshi_mesh.transport import iroh_gate, iroh_library
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import MalformedAddress, NoAddressAnswers
from akshi_mesh.transport.iroh_gate import GateVerdict, IrohGate
from akshi_mesh.transport.iroh_relay import IrohAccess
from identity.attestation import _agreement
from identity.device_records import DeviceDeparture, SignedStatement
from identity.envelope import Author, Kind
from identity.keys import SignedFormat, SigningKey
from tests.akshi_mesh.transport.world import key_of, start_virtual, trusting

FRIEND, STRANGER = b"f" * 32, b"s" * 32


def gate(*, is_open):
    return IrohGate(is_trusted=FRIEND.__eq__, is_expected=lambda _key: is_open)


@pytest.mark.parametrize(
    ("is_open", "verdict"), [(False, GateVerdict.STRANGER), (True, GateVerdict.PASS)]
)
def test_gate_passes_unknown_key_only_while_one_is_expected(is_open, verdict):
    assert gate(is_open=is_open).decide(STRANGER, 1.0) is verdict
    assert gate(is_open=is_open).decide(FRIEND, 1.0) is GateVerdict.PASS


@pytest.mark.parametrize("is_open", [False, True])
def test_flood_of_new_keys_is_limited_and_trusted_key_still_passes(is_open):
    flooded = gate(is_open=is_open)
    verdicts = Counter(flooded.decide(number.to_bytes(32), 1.0) for number in range(2_000))
    assert verdicts[GateVerdict.PASS] == iroh_gate.UNKNOWN_BURST * is_open
    assert verdicts[GateVerdict.STRANGER] == iroh_gate.LOOKS_PER_S * (not is_open)
    assert flooded.decide(FRIEND, 1.0) is GateVerdict.PASS


def test_gate_rate_limits_even_trusted_key():
    shut = gate(is_open=False)
    verdicts = Counter(shut.decide(FRIEND, 1.0) for _ in range(100))
    assert verdicts[GateVerdict.PASS] == iroh_gate.CALLS_BURST
    assert shut.decide(FRIEND, 2.0) is GateVerdict.PASS


@pytest.mark.parametrize(
    ("has_fleet", "is_invited", "is_revoked", "is_expected"),
    [(0, 0, 0, False), (1, 0, 0, True), (0, 1, 0, True), (0, 1, 1, False)],
)
def test_a_node_expects_members_and_guests_but_no_revoked_key(
    tmp_path, has_fleet, is_invited, is_revoked, is_expected
):
    store = SimpleNamespace(is_revoked=lambda _key: is_revoked)
    node = SimpleNamespace(
        key=key_of(1),
        config=SimpleNamespace(sandbox=SandboxConfig()),
        home=SimpleNamespace(security=tmp_path, database_path=tmp_path),
        trust=SimpleNamespace(store=store, may_dial=lambda _key: has_fleet, is_trusted=None),
        expects=[lambda _key: False, lambda _key: is_invited],
    )
    assert bool(iroh_access(node).is_expected(STRANGER)) is is_expected


@pytest.mark.parametrize(
    ("text", "written", "origin"),
    [
        ("iroh://Relay.example", "iroh://relay.example", "https://relay.example:443"),
        ("iroh://relay.example:443/", "iroh://relay.example", "https://relay.example:443"),
        ("iroh://[2001:db8::1]", "iroh://[2001:db8::1]", "https://[2001:db8::1]:443"),
        ("iroh+http://192.0.2.1:3340", "iroh+http://192.0.2.1:3340", "http://192.0.2.1:3340"),
    ],
)
def test_iroh_relay_url_is_parsed_and_normalized(text, written, origin):
    url = BrokerUrl.parse(text)
    assert (str(url), url.origin, url.is_iroh) == (written, origin, True)
    assert BrokerUrl.parse(written) == url


@pytest.mark.parametrize("text", ["iroh://", "iroh://a.example/path", "iroh+tls://a.example"])
def test_malformed_iroh_relay_url_is_rejected(text):
    with pytest.raises(MalformedAddress):
        BrokerUrl.parse(text)


async def test_dial_without_iroh_library_gives_install_hint(monkeypatch):
    def version(name):
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(iroh_library.metadata, "version", version)
    ada, ben = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [ada])
        ada.links.brokers.iroh_access = IrohAccess(ada.key, (), bool, bool)
        ada.links.use_brokers([BrokerUrl.parse("iroh+http://127.0.0.1:9")])
        with pytest.raises(NoAddressAnswers, match="needs the library iroh") as failure:
            await ada.links.reach(ben.pk)
        nursery.cancel_scope.cancel()
    assert failure.value.hint.endswith(f"-m pip install iroh=={iroh_library.VERSION}")


def test_no_signed_format_can_be_confused_with_iroh_signatures(monkeypatch, tmp_path):
    """ADR 0041 explains why. Check every new format against it."""
    assert {form.name for form in SignedFormat} == {
        *("COSE", "NOTE", "JWS", "AGENT", "PACKAGE", "INVITATION", "DEVICES"),
        *("COPY", "COPY_PERMIT", "GENERATION"),
    }
    assert not any(form.value.startswith(b" ") for form in SignedFormat)
    key, shortest = key_of(1), []
    monkeypatch.setattr(SigningKey, "sign", lambda _key, data: shortest.append(data) or bytes(64))
    author = Author(key, network="a", nonce=lambda: bytes(16))
    author.seal(Kind.RECEIPT, b"\xa0", issued_ms=1, audience=key.public_key)
    SignedStatement.sign(DeviceDeparture(key.public_key, 0), key.public_key, key)
    sign_part(tmp_path / "part", bytes(32), key)
    CopyPermit.sign(key, key.public_key, "a")
    sign_generation(key.public_key, key, ())
    shortest += [origin_of(key.public_key), _agreement(key.public_key, "a")]
    assert [len(message) > 32 for message in shortest] == [True] * 7

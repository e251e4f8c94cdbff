"""Hints for refused broker logins, and `doctor`'s check of the broker's version."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.node.network_checks import broker_finding
from akshi_mesh.features.peers import brokers
from akshi_mesh.features.peers.server_version import is_unsafe
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl


@pytest.mark.parametrize(("revoked", "hint"), [([], "on the registrar"), ([b"me"], "was revoked")])
def test_refused_login_hint_mentions_known_revocation(monkeypatch, revoked, hint):
    monkeypatch.setattr(brokers, "broker_access", lambda _secrets, url: BrokerAccess(url))
    node = SimpleNamespace(
        me=b"me",
        secrets=None,
        links=SimpleNamespace(brokers=SimpleNamespace(), use_brokers=lambda _urls: None),
        fleet=SimpleNamespace(broker_login=lambda _url: "login"),
        trust=SimpleNamespace(members=SimpleNamespace(is_revoked=revoked.__contains__)),
        config=SimpleNamespace(mesh=SimpleNamespace(brokers=())),
        follow=lambda _follower: None,
        starts=[],
        secrets_changed=[],
        warnings=[],
    )
    brokers.use_brokers(node)
    assert hint in node.links.brokers.access(BrokerUrl.parse("nats://broker.example")).hint


@pytest.mark.parametrize(
    ("host", "version", "ok"),
    [
        ("broker.example", "2.10.27", False),
        ("broker.example", "2.12.4", False),
        ("broker.example", "2.11.14", True),
        ("192.168.1.2", "2.9.10", True),
    ],
)
def test_doctor_fails_for_an_unsafe_server_that_may_be_public(host, version, ok):
    found = broker_finding(f"tls://{host}:4222", version, is_unsafe=is_unsafe(version))
    assert (found["ok"], f"nats-server {version}" in found["why"]) == (ok, True)

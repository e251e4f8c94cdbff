"""Fleet commands on stopped nodes, which need no broker."""

import io
import json
import stat

import pytest

from akshi_mesh.features.fleet import founding
from akshi_mesh.transport.address import Address
from tests.akshi_mesh.features.fleet.cli import (
    BROKER,
    typed,  # noqa: F401 - a fixture
)
from tests.memberships import Signers
from tests.promises import world

# ruff: noqa: F811 - imported fixtures


def test_fleet_init_defaults_to_local_broker(typed, tmp_path, monkeypatch):
    monkeypatch.setattr(founding, "reached_at", lambda at: (Address("192.0.2.7", at.port),))
    made = json.loads(typed("fleet", "init", "--json"))
    assert made["brokers"] == ["nats://192.0.2.7:4222"]
    config = tmp_path / "hq/fleet/nats.conf"
    assert made["configs"] == [str(config)]
    assert 'listen: "0.0.0.0:4222"' in config.read_text()
    assert stat.S_IMODE(config.stat().st_mode) == 0o600
    assert "nats://192.0.2.7:4222" in (tmp_path / "hq/runtime.toml").read_text()
    assert "already" in typed("fleet", "init", code=2)


def test_fleet_works_with_offline_key_that_can_appoint_new_registrar(typed, tmp_path):
    first = json.loads(typed("fleet", "init", *BROKER, "--json"))
    safe, key = tmp_path / "safe.pem", tmp_path / "hq/security/fleet_key.pem"
    safe.write_text(key.read_text(), encoding="utf-8-sig", newline="\r\n")
    key.unlink()
    line = typed("fleet", "invite", "--tag", "gpu", "--uses", "10").strip()
    assert "itself" in typed("join", line, code=2)
    assert "open" in typed("fleet", "invites")
    typed("fleet", "remove-invite", line)
    assert json.loads(typed("fleet", "invites", "--json"))["state"] == "ended"
    moved = json.loads(typed("fleet", "init", "--broker", "nats://new.example", "--json"))
    assert "broker.example" not in (tmp_path / "hq/runtime.toml").read_text().split("\nbrokers")[-1]
    second = json.loads(typed("fleet", "init", *BROKER, "--key", str(safe), "--json", home="new"))
    assert first["did"] == moved["did"] == second["did"]
    audit = typed("audit", "tail", "--json")
    assert all(code in audit for code in ("fleet-made", "fleet-line-made", "fleet-line-ended"))
    assert line.removeprefix("akshi-fleet:") not in audit


def test_node_must_leave_fleet_before_joining_another(typed):
    typed("fleet", "init", *BROKER, "--name", "acme")
    typed("fleet", "init", *BROKER, home="other")
    line = typed("fleet", "invite", home="other").strip()
    assert "fleet leave" in typed("join", line, code=3)
    assert "has left the fleet acme" in typed("fleet", "leave", "--force")
    for words in (["status"], ["members", "--all"], ["invite"], ["leave"]):
        assert "not in a fleet" in typed("fleet", *words, code=2)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["--tag", "GPU 1"], "tag"),
        (["--name", "a/b"], "not a valid name"),
        (["--no-broker"], "not both"),
        (["--cert", "c.pem"], "no broker uses"),
        (["--key", "missing.pem"], "missing.pem"),
        (["--broker", "http://x"], "expected nats://"),
    ],
)
def test_invalid_init_creates_no_fleet(typed, tmp_path, words, why):
    assert why in typed("fleet", "init", *BROKER, *words, code=2)
    assert not (tmp_path / "hq/security/fleet_key.pem").exists()
    assert "not in a fleet" in typed("fleet", "status", code=2)


def test_join_with_corrupt_invitation_creates_no_node(typed, tmp_path):
    assert "invalid fleet invitation" in typed("join", "akshi-fleet:abc", code=2)
    assert not (tmp_path / "hq").exists()


def test_join_after_a_failed_invite_says_that_the_input_is_empty(typed, tmp_path, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("\n"))
    assert "no invitation was given" in typed("join", code=2)
    assert not (tmp_path / "hq").exists()


def test_trust_add_warns_about_tag_that_no_member_has(tmp_path):
    node = world.node(tmp_path, "hq")
    node.must("fleet", "init", *BROKER, "--name", "acme", "--tag", "gpu", "--tag", "ci")
    added = node.must("trust", "add", "acme", "--tag", "gup", "--tag", "ci", "--tag", "*")
    (note,) = (line for line in added.err.splitlines() if "note:" in line)
    assert note.endswith("no member has the tag gup so far; the members have: ci, gpu")
    assert "tag gup" in node.must("trust", "list").out
    assert "note:" not in node.must("trust", "add", Signers(0).did, "--name", "b", "--tag", "x").err


def test_sites_share_one_hub_port_across_config_rewrites(typed, tmp_path):
    cluster = [f"--broker=nats://{host}.example" for host in "abc"]
    site = ("fleet", "site", "--json", "--broker", "nats://10.1.0.2")
    typed("fleet", "init", *cluster)
    assert len(json.loads(typed(*site, "north", "--hub-port", "7000"))["hub_configs"]) == 3
    assert json.loads(typed(*site, "south"))["hub_configs"] == []
    assert '"nats://c.example:7000"' in (tmp_path / "hq/fleet/site-south/nats.conf").read_text()
    assert "another --hub-port" in typed(*site, "east", "--hub-port", "7001", code=2)
    assert "not a valid site name" in typed(*site, "../east", code=2)
    assert "one server" in typed("fleet", "site", "east", code=2)
    assert "has: north, south" in typed("fleet", "invite", "--site", "nroth", code=2)
    typed("fleet", "init", *cluster)
    assert (tmp_path / "hq/fleet/nats-2.conf").read_text().count('"0.0.0.0:7000"') == 1
    login = tmp_path / "hq/fleet/site-north/fleet.creds"
    first = login.read_text()
    typed("fleet", "site", "north", "--remove")
    typed(*site, "north")
    assert login.read_text() != first

"""Release 0.9 gets no tier 2 package, and its deploy rules admit none after an upgrade."""

import json
import sys

import pytest

from tests.akshi_mesh.features.deploy.packing import tier_2_package
from tests.promises import world
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("night")


def test_receiver_of_release_0_9_needs_an_upgrade_and_then_a_new_rule(tmp_path):
    def target():
        return json.loads(new.command("deploy", "status", "--json"))["targets"][0]

    new = record.new_node(tmp_path / "new")
    old = record.new_node(tmp_path / "old", "0007e003")
    file = tier_2_package(tmp_path, "stats", "1", source="def answer(task): return 'hi'")
    with new.running(*LISTEN):
        with old.running(*LISTEN):
            old.command("join", "--name", "new", typed=new.command("invite", "--name", "old"))
            limits = ("--limit", "memory_mb=4096", "--limit", "wall_clock_s=600")
            old.command("deploy", "allow", "new", "--agent", "*", *limits)
            wait_for(lambda: "native-packages" in new.command("peers", "--json"))
            said = world.typed(new.home, "agents", "deploy", file, "--to", "old")
            assert said.code == 5
            assert all(words in said.out for words in ("refused", "0.9", "tier 2", "upgrade"))
            assert "SDK" not in said.err
            assert not old.command("deploy", "received", "--json")
        old.python = sys.executable
        with old.running(*LISTEN):
            wait_for(lambda: target()["state"] in ("waiting", "running"))
            assert target()["why"] == "native code (tier 2) is beyond the ceiling"
            old.command("deploy", "allow", "new", "--agent", "stats", "--tier", "2")
            wait_for(lambda: target()["state"] == "running")


def test_release_0_9_refuses_only_a_fleet_invitation_with_tier_2(tmp_path):
    hq = record.new_node(tmp_path / "hq")
    old = record.new_node(tmp_path / "old", "0007e003")
    hq.command("fleet", "init", "--name", "acme", "--node-name", "hq", "--no-broker")
    invite = ("fleet", "invite", "--deploy", "stats")
    join = ("join", "--name", "old", "--accept")
    with hq.running(*LISTEN):
        with pytest.raises(AssertionError, match="newer release: upgrade this node"):
            old.command(*join, typed=hq.command(*invite, "--tier", "2"))
        old.command(*join, typed=hq.command(*invite))

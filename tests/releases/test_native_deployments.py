"""The deploy rules of release 0.9 admit no tier 2 package after an upgrade."""

import json
import sys

import pytest

from tests.akshi_mesh.features.deploy.packing import tier_2_package
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("night")


def test_upgraded_receiver_needs_a_new_rule(tmp_path):
    def target():
        return json.loads(new.command("deploy", "status", "--json"))["targets"][0]

    new = record.new_node(tmp_path / "new")
    old = record.new_node(tmp_path / "old", "0007e003")
    file = tier_2_package(tmp_path, "stats", "1", source="def answer(task): return 'hi'")
    record.trust(new, old, "old")
    record.trust(old, new, "new")
    limits = ("--limit", "memory_mb=4096", "--limit", "wall_clock_s=600")
    with old.running("--listen", "off"):
        old.command("deploy", "allow", "new", "--agent", "*", *limits)
    old.python = sys.executable
    with new.running(*LISTEN):
        with old.running(*record.dialling(new)):
            new.run("agents", "deploy", file, "--to", "old")
            wait_for(lambda: target()["state"] in ("waiting", "running"))
            assert target()["why"] == "native code (tier 2) is beyond the ceiling"
            old.command("deploy", "allow", "new", "--agent", "stats", "--tier", "2")
            wait_for(lambda: target()["state"] == "running")

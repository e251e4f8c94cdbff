"""Older releases cannot read a package that requests more memory or tier 2, and say why."""

import pytest

from akshi_mesh.features.agents.packages.format import WantedLimits
from tests.akshi_mesh.features.deploy.packing import package, tier_2_package
from tests.promises import world
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import wait_for

pytestmark = pytest.mark.slow("night")


def test_deploying_more_memory_to_release_0_8_asks_for_an_upgrade(tmp_path):
    new = record.new_node(tmp_path / "new")
    old = record.new_node(tmp_path / "old", "68c61b45")
    file = package(tmp_path, "clerk", "1", limits=WantedLimits(memory_mb=128))
    with new.running(*LISTEN), old.running(*LISTEN):
        old.command("join", "--name", "new", typed=new.command("invite", "--name", "old"))
        wait_for(lambda: "package-memory" in new.command("peers", "--json"))
        said = world.typed(new.home, "agents", "deploy", file, "--to", "old")
        assert said.code == 3
        assert "upgrade" in said.err


def test_release_0_9_refuses_a_tier_2_package_and_asks_for_an_upgrade(tmp_path):
    old = record.new_node(tmp_path / "old", "0007e003")
    with pytest.raises(AssertionError, match="later release; upgrade this node"):
        old.command("agents", "add", tier_2_package(tmp_path, "clerk", "1"))

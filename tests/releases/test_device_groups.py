"""A paired device of release 0.4 keeps its link, and joins the group after its upgrade."""

import pytest

from tests.releases.nodes import Node, wait_for
from tests.releases.record import dialling, new_node, trust

pytestmark = pytest.mark.slow("night")


def test_an_older_device_keeps_working_and_joins_after_its_upgrade(tmp_path):
    new = new_node(tmp_path / "new")
    old = new_node(tmp_path / "old", "0977124d")
    trust(new, old, "old")
    trust(old, new, "new")
    with new.running("--listen", "127.0.0.1:0"):
        with old.running(*dialling(new)):
            new.command("devices", "add", "old", "--paired", "--own-name", "new")
            assert (new.ask("old/echo", "ping"), old.ask("new/echo", "pong")) == ("ping", "pong")
            _, listed = new.post("devices_list")
            assert (listed["state"], listed["release"]) == ("pending", "0.4.0")
            assert "needs an upgrade" in listed["note"]
        with Node(old.home).running(*dialling(new)) as upgraded:
            upgraded.command("devices", "accept", "new")
            wait_for(lambda: new.post("devices_list")[1]["state"] == "online")

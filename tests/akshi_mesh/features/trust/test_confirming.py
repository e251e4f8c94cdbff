"""What the owner of a node on hold reads, and is asked."""

from unittest.mock import Mock

import pytest

from akshi_mesh.cli.ready import print_ready
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.storage.hold import EVERYTHING, place_hold
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.backups.withdrawn_access import zero_page
from tests.memberships import fresh_key
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture
def node():
    with world.directory() as directory:
        node = world.node(directory, "laptop")
        for name in ("bob", "eve", "office"):
            node.must("trust", "add", str(fresh_key().did), "--name", name)
        place_hold(node.home / "node.hold", EVERYTHING, "it was restored")
        yield node


def test_hinted_command_asks_before_it_brings_access_back(node):
    with Terminal("trust", "confirm", "--home", str(node.home)) as terminal:
        terminal.say("bob", at="What have you withdrawn")
        terminal.see("did you mean peer:bob?")
        terminal.say("peer:bob, peer:eve", at="What have you withdrawn")
        terminal.see("no longer on hold")
    trusted = node.must("trust", "list", "--json").objects
    assert [peer["name"] for peer in trusted if peer["state"] == "trusted"] == ["office"]


def test_start_says_that_node_is_on_hold(node, capsys):
    with world.running(node):
        status = node.process.client.call(node_operations.status)
    print_ready(Mock(as_json=False), status)
    assert "trust confirm" in capsys.readouterr().err


def test_repair_does_not_bury_its_losses_among_intact_tables(node):
    with world.running(node):
        pass  # this creates the tables
    zero_page(node, "secret_revocations")
    lines = node.must("fsck", "--repair").out.splitlines()
    assert any(line.startswith("lost") and "secret_revocations" in line for line in lines)
    assert len(lines) < 10

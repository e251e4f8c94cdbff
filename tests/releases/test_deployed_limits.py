"""Deployments to a node that was upgraded from 0.11, whose default limits were lower."""

import json
import sys

import pytest

from akshi_mesh.config.edit import ConfigEdit
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import PREVIOUS, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")

RELEASE_0_11 = "0d406cc91"
OLD_LIMITS = (64, 10**10)


def limits_of(node, name):
    spec = ConfigEdit(node.home / "runtime.toml").check().agent(name)
    return spec.memory_mb, spec.fuel


def deploy(sender, name, version, *, to):
    """Deploy an agent that `sender` adds and packs, and check that it runs without approval."""
    if not (source := sender.home / f"{name}.py").exists():
        source.write_text("def answer(task):\n    return 'hi'\n")
        sender.command("agents", "add", str(source), "--no-trial")
    file = str(sender.home / f"{name}.akshi")
    sender.command("agents", "pack", name, "--version", version, "--out", file)
    sender.command("agents", "deploy", file, "--to", to)

    def settled():  # the command waits only for a while
        (target,) = json.loads(sender.command("deploy", "status", name, "--json"))["targets"]
        return target["state"] != "installing" and target

    target = wait_for(settled)
    assert (target["state"], target["version"]) == ("running", version)


def test_upgrade_widens_no_deployed_agent_and_no_rule(tmp_path):
    ann = record.new_node(tmp_path / "ann", RELEASE_0_11)
    bob = record.new_node(tmp_path / "bob", RELEASE_0_11)
    for node, other, name in ((ann, bob, "bob"), (bob, ann, "ann")):
        record.trust(node, other, name)
        node.command("deploy", "allow", name, "--agent", "*")
    with ann.running(*LISTEN), bob.running(*record.dialling(ann)):
        wait_for(lambda: ann.ask("bob/echo", "ping"))
        deploy(ann, "before", "1", to="bob")
    ann.python = python_of(PREVIOUS)
    bob.python = sys.executable
    with ann.running(*LISTEN), bob.running(*record.dialling(ann)):
        assert limits_of(bob, "before") == OLD_LIMITS
        deploy(ann, "before", "2", to="bob")
        deploy(ann, "after", "1", to="bob")
        assert limits_of(bob, "before") == limits_of(bob, "after") == OLD_LIMITS

        bob.command("deploy", "deny", "ann")
        bob.command("deploy", "allow", "ann", "--agent", "*")
        deploy(ann, "before", "3", to="bob")
        deploy(ann, "fresh", "1", to="bob")
        assert limits_of(bob, "before") == OLD_LIMITS
        assert limits_of(bob, "fresh") == (256, 5 * 10**10)

        deploy(bob, "back", "1", to="ann")

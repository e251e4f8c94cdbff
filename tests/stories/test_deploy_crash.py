"""A node that is killed during a version change runs one version, without a new approval."""

import sys
from pathlib import Path

import pytest

from tests.akshi_mesh.features.deploy.packing import package, states
from tests.promises import world
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended")

DYING = Path(__file__).parents[1] / "faults" / "dying_node.py"


def killed_in(bob, step, node, *words):
    """Run a command on `node` that kills Bob's node at `step`, and then restart Bob's node."""
    (bob.home / "die").write_text(step)
    address = bob.address
    node.type(*words)
    wait_until(lambda: bob.process.has_ended, world.WAIT_S, "the crash")
    bob.process.kill()
    bob.must("config", "check")
    bob.process.launch(listen=address)
    bob.process.wait_ready()


def answer(bob):
    return bob.must("task", "send", "self/clerk", "which", "--wait").out.strip()


def test_crash_during_deployment_leaves_old_or_new_version_running(tmp_path):
    with world.directory() as parent:
        ann, bob = world.node(parent, "ann"), world.node(parent, "bob")
        bob.process.command = [sys.executable, str(DYING), str(bob.home)]
        with world.running(ann, bob):
            ann.must("trust", "add", bob.did, "--name", "bob", "--address", bob.address)
            bob.must("trust", "add", ann.did, "--name", "ann")
            bob.must("deploy", "allow", "ann", "--agent", "clerk")

            for version, step in enumerate(("after write", "after write", "before finish"), 1):
                file = package(tmp_path, "clerk", str(version))
                killed_in(bob, step, ann, "agents", "deploy", file, "--to", "bob", "--wait", "0")

                def is_running(version=version):
                    (status,) = ann.must("deploy", "status", "clerk", "--json").objects
                    return states(status) == {"bob": f"running {version}"}

                wait_until(is_running, world.WAIT_S, "the end of the deployment")
                assert answer(bob).endswith(f"version {version}")
            assert bob.must("approvals", "list", "--all", "--json").objects == []

            killed_in(bob, "after write", bob, "agents", "rollback", "clerk")
            assert answer(bob).endswith("version 2")
            update = ("agents", "update", package(tmp_path, "clerk", "4"), "--yes")
            killed_in(bob, "before write", bob, *update)
            assert answer(bob).endswith("version 2")
            killed_in(bob, "after write", bob, *update)
            assert answer(bob).endswith("version 4")
            bob.must("agents", "rollback", "clerk")
            assert answer(bob).endswith("version 2")

"""Deploying to five nodes, one of them offline, and to fleet members by tag."""

import pytest

from akshi_mesh.features.deploy import operations
from tests.akshi_mesh.features.deploy.packing import BROKEN, package, states
from tests.forks import running_fleet
from tests.promises import world

pytestmark = pytest.mark.slow

NAMES = ("a", "b", "c", "d", "e")


def wait_running(sender, name, version):
    def runs():
        (deployment,) = sender.process.client.call(operations.status, "clerk")
        return (name, "running", version) in [
            (t.node, t.state, t.version) for t in deployment.targets
        ]

    world.wait_until(runs, f"version {version} on {name}")


@pytest.mark.job("extended")
def test_deploy_update_and_rollback_reach_five_nodes_including_offline_one(tmp_path):
    def deploy(version, *wants, **more):
        file = package(tmp_path, "clerk", version, *wants, **more)
        return ann.type("agents", "deploy", file, *(f"--to={name}" for name in NAMES), "--json")

    def four(state):
        return dict.fromkeys(NAMES[:4], state) | {"e": "absent"}

    with world.directory() as parent:
        ann, *five = (world.node(parent, name) for name in ("ann", *NAMES))
        with world.running(ann, *five):
            for node in five:
                ann.trust(node, address=False)
                node.trust(ann, "a2a:clerk", caps=("journal",))
                node.must("deploy", "allow", "ann", "--agent", "clerk", "--cap", "journal")
            world.wait_until(lambda: all(ann.is_linked(node.did) for node in five), "links")
            five[4].process.stop()
            world.wait_until(lambda: not ann.is_linked(five[4].did), "end of the link")

            assert states(deploy("1", "journal").objects[0]) == four("running 1")
            assert states(deploy("2", "journal").objects[0]) == four("running 2")
            broken = deploy("3", "journal", source=BROKEN)
            assert (broken.code, broken.objects[0]["state"]) == (5, "stopped")
            assert states(broken.objects[0]) == four("running 2") | {"a": "failed 2"}
            assert ann.ask("a/clerk", "hi")["text"] == "version 2"
            logs = [node.must("audit", "tail", "--agent", "clerk").out for node in five[:4]]
            assert ["deploy-failed" in log for log in logs] == [True, False, False, False]
            for version in ("2", "1"):  # the first rollback undoes the stopped deployment
                back = ann.must("agents", "rollback", "clerk", "--everywhere", "--json")
                assert states(back.objects[0]) == four(f"running {version}")

            assert deploy("4", source=BROKEN).code == 5
            ann.start(listen=ann.address)
            five[4].start()
            wait_running(ann, "e", "1")
            assert ann.ask("e/clerk", "hi")["text"] == "version 1"

            world.wait_until(lambda: all(ann.is_linked(node.did) for node in five), "links")
            greedy = deploy("5", "journal", "http_fetch:example.org")
            assert states(greedy.objects[0]) == dict.fromkeys(NAMES, "waiting 1")
            five[1].start()  # the approval request survives the restart
            five[1].must("approvals", "approve", "--capability", "deploy", "--yes")
            wait_running(ann, "b", "5")
            assert ann.ask("c/clerk", "hi")["text"] == "version 1"

            gone = ann.must("agents", "remove", "clerk", "--everywhere", "--yes", "--json")
            assert states(gone.objects[0]) == dict.fromkeys(NAMES, "removed")
            assert not five[2].must("approvals", "list", "--json").objects
            assert not five[2].must("agents", "list", "--json").objects


def test_fleet_tag_deploys_to_another_tag_through_broker(tmp_path):
    tags = {"ops": ["ops"], "gpu-1": ["gpu"], "gpu-2": ["gpu"]}
    with world.directory() as parent, running_fleet(parent, tags) as fleet:
        ops, first, second = (world.Node(fleet.nodes[name]) for name in tags)
        for node in (first, second):
            node.must("deploy", "allow", "@ops", "--agent", "*")
        second.process.stop()
        file = package(tmp_path, "clerk", "1")
        sent = ops.must("agents", "deploy", file, "--to", "@gpu", "--json").objects[0]
        assert states(sent) == {"gpu-1": "running 1", "gpu-2": "absent"}
        first.must(*sent["targets"][0]["hint"].split()[1:])
        assert ops.ask("gpu-1/clerk", "hi")["text"] == "version 1"
        second.start(listen="off")
        wait_running(ops, "gpu-2", "1")
        other = package(tmp_path, "other", "1")
        untagged = first.must("agents", "deploy", other, "--to", "gpu-2", "--json").objects[0]
        assert states(untagged) == {"gpu-2": "waiting"}

"""A broken version reaches only canary nodes, and every node converges despite churn."""

import random

import pytest

from akshi_mesh.features.deploy.messages import DeployReport, OrderState
from akshi_mesh.features.deploy.rollout import AgentRelease, ReleaseState
from tests.akshi_mesh.features.deploy.simulated_mesh import Mesh


@pytest.mark.parametrize(("count", "first"), [(1, 1), (10, 1), (25, 3), (200, 5)])
def test_rollout_continues_only_after_all_canaries_run(count, first):
    mesh = Mesh(count)
    mesh.deploy("1")
    for left in range(first, 0, -1):
        assert len(mesh.open()) == left
        mesh.answer(next(iter(mesh.open())))
    assert len(mesh.open()) == count - first


def test_stalled_canary_is_replaced_and_failure_withdraws_open_orders():
    mesh = Mesh(5, asking={b"\0"})
    mesh.deploy("bad")
    mesh.answer(b"\0")
    mesh.away.add(b"\1")
    mesh.apply([])
    mesh.slow.add(b"\2")
    mesh.apply([])
    assert list(mesh.open()) == [b"\0", b"\2", b"\3"]
    mesh.answer(b"\3")
    assert {peer: str(order.kind) for peer, order in mesh.open().items()} == dict.fromkeys(
        (b"\0", b"\2"), "withdraw"
    )


def test_report_on_earlier_order_is_ignored():
    mesh = Mesh(1)
    mesh.deploy("bad")
    old = mesh.open()[b"\0"]
    mesh.deploy("2")
    assert mesh.rollout.reported(b"\0", DeployReport("clerk", old.serial, OrderState.FAILED)) == []


def test_serial_reported_by_node_is_overtaken_only_by_new_deploy():
    mesh = Mesh(1)
    mesh.deploy("1")
    serial = mesh.open()[b"\0"].serial
    stale = DeployReport("clerk", serial, OrderState.REFUSED, latest=10**15)
    mesh.apply(mesh.rollout.reported(b"\0", stale))
    assert not mesh.open()
    mesh.deploy("1")
    assert mesh.open()[b"\0"].serial > 10**15


@pytest.mark.job("long")
@pytest.mark.parametrize("seed", range(4))
def test_random_schedule_converges_on_last_working_version(seed):
    dice = random.Random(seed)
    for _ in range(60):
        mesh, serials = Mesh(5), {}
        mesh.deploy("0")
        mesh.settle()
        for number in range(1, 25):
            match dice.randrange(6):
                case 0:
                    mesh.deploy(dice.choice(["", "bad"]) + str(number))
                case 1:
                    mesh.roll_back()
                case 2:
                    mesh.away ^= {dice.choice(mesh.peers)}
                    mesh.apply([])
                case _ if mesh.open():
                    mesh.answer(dice.choice(list(mesh.open())))
            for peer, order in mesh.open().items():
                release = mesh.rollout.releases.get(mesh.rollout.targets[peer].ordered)
                is_bad = order.digest.startswith(b"bad")
                assert not is_bad or release.standing == ReleaseState.TRYING
                assert serials.setdefault((peer, order.serial), order) == order
        mesh.away.clear()
        mesh.settle()
        history = [mesh.rollout.releases[number] for number in mesh.rollout.targets[b"\0"].history]
        working = [release.version for release in history if not release.version.startswith("bad")]
        assert not working or set(mesh.runs.values()) == {working[-1]}


def test_new_tag_member_gets_current_version_until_tag_is_removed():
    mesh = Mesh(1)
    rollout = mesh.rollout

    def settle():
        while mesh.open():
            mesh.answer(next(iter(mesh.open())))

    def comes(peer, tag="gpu"):
        mesh.apply(rollout.include(tag, {peer: "", mesh.peers[0]: ""}, now_ms=mesh.now_ms))
        settle()
        return mesh.runs.get(peer)

    for version in ("1", "2", "bad"):
        mesh.deploy(version)
        settle()
    assert (comes(b"a"), comes(b"b", "cpu")) == ("2", None)
    for _ in range(2):
        mesh.apply(rollout.roll_back_tags(["gpu"]))
    assert comes(b"c") == "1"
    mesh.apply(rollout.forget([b"d"], []))
    assert (comes(b"d"), comes(b"e")) == (None, "1")
    removal = AgentRelease("clerk", rollout.next_number(), ReleaseState.PROVEN)
    mesh.apply(rollout.deploy_to_tags(removal, ["gpu"]))
    assert (comes(b"f"), rollout.tags) == (None, {})


@pytest.mark.parametrize(
    ("deployments", "expected"),
    [
        pytest.param([], "111", id="all have the newest"),
        pytest.param([("3", 0)], "222", id="a trial"),
        pytest.param([("bad", 0)], "222", id="a trial that did not start"),
        pytest.param([("3", 0), ("3", 1)], "222", id="one package in two commands"),
        pytest.param([("3", 0), ("4", 1)], "322", id="two trials"),
        pytest.param([("3", 0), ("2", 3)], "2222", id="a node added after the trial"),
        pytest.param([("3", 3)], "2223", id="a trial with no earlier version"),
    ],
)
def test_rollback_affects_only_nodes_with_newest_package(deployments, expected):
    mesh = Mesh(3)
    for version, *nodes in [("1",), ("2",), *deployments]:
        mesh.deploy(version, [bytes([node]) for node in nodes])
        mesh.settle()
    mesh.roll_back()
    mesh.settle()
    assert "".join(version for _, version in sorted(mesh.runs.items())) == expected
    assert mesh.rollout.releases[mesh.rollout.tags["gpu"].history[-1]].version == expected[2]


def test_departed_nodes_do_not_enlarge_the_canary_group():
    mesh = Mesh(50)
    mesh.away = set(mesh.peers[3:])
    mesh.rollout.is_gone = mesh.away.__contains__
    mesh.deploy("1")
    assert len(mesh.open()) == 1


def test_deployment_is_pending_until_it_ends_or_excludes_the_node():
    def pending():
        return [rollout.is_pending(peer, ["gpu"]) for peer in (*mesh.peers, b"new")]

    mesh = Mesh(2)
    rollout = mesh.rollout
    mesh.deploy("bad")
    assert pending() == [True, True, True]
    mesh.settle()
    assert pending() == [False, False, False]
    mesh.deploy("1")
    mesh.answer(b"\0")
    assert pending() == [False, True, True]
    assert not rollout.is_pending(b"new", ["cpu"])
    mesh.apply(rollout.forget([b"new"], []))
    removal = AgentRelease("clerk", rollout.next_number(), ReleaseState.PROVEN)
    mesh.apply(rollout.deploy(removal, {b"\1": ""}, now_ms=mesh.now_ms))
    assert pending() == [False, False, False]

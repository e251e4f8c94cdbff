"""Simulated trees keep their promises, and a bug planted in each rule is found."""

import pytest

from akshi_mesh.features.journal.suspensions import Suspensions
from akshi_mesh.features.trust.peer_policy import PeerPolicy
from sync.journal.tree import hiding
from sync.journal.tree.facts import StoredFacts
from sync.journal.tree.moves import TreeMoves
from sync.journal.tree.removal import RemovalPlanner
from sync.journal.tree.trees import JournalTrees
from testnet.world.oracle import PromiseBroken
from testnet.world.trees.story import Plot
from testnet.world.trees.world import TreeWorld, has_move, plot_of

NODES = 5


def run(seed: int) -> TreeWorld:
    world = TreeWorld(seed, nodes=NODES)
    world.run()
    return world


def assert_noticed(plot: Plot, words: str) -> None:
    seeds = (seed for seed in range(120) if plot_of(seed) is plot)
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, seeds))


@pytest.mark.parametrize("seed", [1, 3, 4], ids=lambda seed: plot_of(seed).name)
def test_a_tree_converges(seed: int) -> None:
    world = run(seed)
    assert bool(world.counts["forged"]) == (world.story.plot is not Plot.CLEANUP)


@pytest.mark.slow("sim")
def test_a_laptop_that_moves_is_suspended_by_both_depots() -> None:
    worlds = (run(seed) for seed in range(120) if has_move(seed) and plot_of(seed) is Plot.LAPTOP)
    assert any(world.counts["moves"] and world.counts["suspended"] == 2 for world in worlds)


@pytest.mark.slow("sim")
def test_world_notices_a_move_that_changes_no_name(monkeypatch) -> None:
    monkeypatch.setattr(TreeMoves, "write_to", lambda *_: None)
    seeds = (seed for seed in range(120) if has_move(seed) and plot_of(seed) is Plot.CLEANUP)
    with pytest.raises(PromiseBroken, match="has moved"):
        list(map(run, seeds))


@pytest.mark.slow("sim")
def test_a_seed_determines_the_run() -> None:
    assert run(0).trace.digest == run(0).trace.digest


@pytest.mark.slow("sim")
def test_world_notices_links_between_equals(monkeypatch) -> None:
    monkeypatch.setattr(JournalTrees, "use", lambda *_: None)
    assert_noticed(Plot.CLEANUP, "differ")


@pytest.mark.slow("sim")
def test_world_notices_a_downstream_that_rules_on_any_node(monkeypatch) -> None:
    monkeypatch.setattr(StoredFacts, "is_behind", lambda *_: True)
    assert_noticed(Plot.WITHDRAWAL, "has lost the honest entry|differ")


@pytest.mark.slow("sim")
def test_world_notices_a_cut_by_date(monkeypatch) -> None:
    def by_date(self, log, boundary) -> int:
        return self._dated_by(log, boundary.arrived_ms, 0, log.size)

    monkeypatch.setattr(RemovalPlanner, "_size", by_date)
    assert_noticed(Plot.LAPTOP, "shows the forged entry")


@pytest.mark.slow("sim")
def test_world_notices_that_nothing_is_kept_in_the_bin(monkeypatch) -> None:
    monkeypatch.setattr(hiding, "is_destroyed_at_once", lambda *_: True)
    assert_noticed(Plot.TOP, "has lost the honest entry")


@pytest.mark.slow("sim")
def test_world_notices_an_inviter_that_suspends_nobody(monkeypatch) -> None:
    monkeypatch.setattr(Suspensions, "_suspends", lambda *_: False)
    assert_noticed(Plot.LAPTOP_FROM_TOP, "a key that it must suspend")


@pytest.mark.slow("sim")
def test_world_notices_a_suspension_that_outlives_a_stolen_top(monkeypatch) -> None:
    monkeypatch.setattr(Suspensions, "_is_lost", lambda *_: True)
    assert_noticed(Plot.TOP, "still suspends|differ")


@pytest.mark.slow("sim")
def test_world_notices_a_private_name_that_reaches_the_top(monkeypatch) -> None:
    monkeypatch.setattr(PeerPolicy, "may_sync", lambda *_: True)
    assert_noticed(Plot.CLEANUP, "the name patients")

"""Seeded simulations: the promises hold under network, power and clock faults."""

from dataclasses import replace

import pytest

from sync.journal.members import EntrySource
from sync.journal.receiver import Admission
from testnet.__main__ import EXIT_VIOLATION, replay, simulate
from testnet.world import stored
from testnet.world.faults import READ_ONLY_FROM_SEED, Plan
from testnet.world.oracle import Oracle
from testnet.world.site import NEWS
from testnet.world.world import RunReport, World

pytestmark = pytest.mark.slow("extended", first=True)

NODES = 3
# One seed for each kind of fault. `make simulate` runs more seeds, with five nodes.
SEEDS = range(12, 18)
FORKED_SEEDS = (21, 23)
SHARED_SEEDS = (12, 13, 15)


def live(seed: int, *, forked: bool = False, shared: bool = False) -> RunReport:
    plan = replace(Plan.of(seed), forked=forked, shares_commits=shared)
    world = World(seed, nodes=NODES, plan=plan)
    try:
        return world.run()
    except AssertionError as broken:
        last = "\n".join(world.trace.last(20))
        pytest.fail(
            f"{broken}\n{last}\nreplay: {replay(seed, NODES, forked=forked, shared=shared)}"
        )


@pytest.mark.parametrize("seed", SEEDS)
def test_world_keeps_every_promise(seed: int) -> None:
    """No task is lost or repeated, and honest nodes agree without forks: `testnet.world.oracle`."""
    report = live(seed)
    assert report.works > 0
    assert report.crashes > 0


@pytest.mark.parametrize(
    "seed", [24, *(pytest.param(seed, marks=pytest.mark.job("sim")) for seed in (26, 27, 35))]
)
def test_each_question_gets_one_reply_through_all_faults(seed: int) -> None:
    world = World(seed, nodes=NODES)
    world.run()
    replies = list(world.oracle.replies_taken.values())
    assert {reply.endswith("!agent") for reply in replies} == {True, False}


@pytest.mark.parametrize("seed", SHARED_SEEDS)
def test_world_keeps_every_promise_with_shared_commits(seed: int) -> None:
    assert live(seed, shared=True).works > 0


@pytest.mark.parametrize("seed", FORKED_SEEDS)
def test_forked_author_is_frozen_everywhere_but_remains_a_peer(seed: int) -> None:
    """Every honest node freezes it at the same entry, with proof. Links and tasks continue."""
    live(seed, forked=True)


def test_readers_entries_reach_every_node_but_the_one_that_shares_read_only() -> None:
    world = World(READ_ONLY_FROM_SEED, nodes=NODES)
    world.run()
    reader = world.sites[-1].me
    has = [any(log[1] == reader for log in stored.logs(site, (NEWS,))) for site in world.sites]
    assert has == [False, True, True]


def test_world_notices_admission_by_link_instead_of_author(monkeypatch: pytest.MonkeyPatch) -> None:
    def takes(self: Admission, journal: str, _author: bytes, source: EntrySource) -> bool:
        return self.admits_node(journal, source.peer)

    monkeypatch.setattr(Admission, "takes", takes)
    with pytest.raises(AssertionError, match="stored the entries of a reader"):
        World(READ_ONLY_FROM_SEED, nodes=NODES).run()


@pytest.mark.job("sim")
def test_result_may_be_deleted_only_for_a_sender_that_lost_trust() -> None:
    """With this seed, such a sender restores a backup and sends a finished task again."""
    plan = Plan(
        "restores", crash_kind=("backup",), distrusts=True, questions=True, notes=0, faults_s=30.0
    )
    world = World(221, nodes=2, plan=plan)
    world.run()
    for site in world.sites:
        site.once_distrusted.clear()
    with pytest.raises(AssertionError, match="no longer stored"):
        world.oracle.check_final_state()


@pytest.mark.job("sim")
def test_subtask_may_run_again_only_after_a_restore_lost_it(monkeypatch) -> None:
    """A restored parent sends a subtask again under another message ID. Few seeds get there."""
    world = World(6, nodes=2)
    world.run()
    monkeypatch.setattr(stored, "message_id", lambda _site, task_id: task_id.hex())
    monkeypatch.setattr(stored, "effects", lambda _site: {"subtask/0": 2})
    for task_id in (b"lost", b"repeated"):
        world.oracle.begun(world.sites[0], task_id, "subtask")
    world.oracle.forgotten.add(b"lost")
    world.oracle.audit(world.sites[0])
    world.oracle.forgotten.clear()
    with pytest.raises(AssertionError, match="2 times, expected at most 1"):
        world.oracle.audit(world.sites[0])


def test_same_seed_gives_the_same_world() -> None:
    """The same seed gives identical events, and another seed gives different ones."""
    one, same, other = World(3, nodes=2).run(), World(3, nodes=2).run(), World(9, nodes=2).run()
    assert one == same
    assert one.digest != other.digest


def test_successful_simulation_exits_with_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert simulate(["--seed", "6", "--nodes", "2"]) == 0
    assert capsys.readouterr().out.startswith("kept: seed=6 nodes=2 plan=crashes ")


def test_failed_simulation_prints_last_events_and_replay_command(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Oracle, "unsettled", lambda self: "somebody waits")
    assert simulate(["--seed", "6", "--nodes", "2"]) == EXIT_VIOLATION
    *trace, broken, again = capsys.readouterr().out.splitlines()
    assert any("node-1" in line for line in trace)
    assert broken == "broken: the mesh did not settle: somebody waits"
    assert again == "replay: python -m testnet sim --seed 6 --nodes 2"

"""In a simulation with erasures, the nodes converge, and planted bugs are found."""

from dataclasses import replace

import pytest

from sync.journal.erasures import JournalErasures
from sync.journal.receiver import EntryReceiver
from testnet.world import world as world_module
from testnet.world.faults import Plan
from testnet.world.oracle import PromiseBroken
from testnet.world.world import World

pytestmark = pytest.mark.slow("extended")

SEEDS = range(4, 64, 6)  # their plan has crashes, restores and wrong clocks


@pytest.fixture(autouse=True)
def _no_offline_phases(monkeypatch) -> None:
    monkeypatch.setattr(world_module, "OFFLINE_PHASES", 0)  # only tasks need them


def run(seed: int) -> World:
    world = World(seed, nodes=3, plan=replace(Plan.of(seed), works=0, notes=0, erasures=True))
    world.run()
    return world


def test_nodes_converge_with_erasures() -> None:
    sites = run(SEEDS[0]).sites
    assert all(site.disk.value("SELECT sum(erased) FROM journal_logs") for site in sites)


def test_world_notices_an_entry_that_is_stored_after_its_erasure(monkeypatch) -> None:
    monkeypatch.setattr(JournalErasures, "mask", lambda _self, _name, batch: batch)
    with pytest.raises(PromiseBroken, match="still has the erased entry"):
        list(map(run, SEEDS))


def test_world_notices_a_hash_that_passes_for_an_erasure(monkeypatch) -> None:
    monkeypatch.setattr(EntryReceiver, "supply", lambda *_args: None)
    with pytest.raises(PromiseBroken, match="lacks the entry"):
        list(map(run, SEEDS))

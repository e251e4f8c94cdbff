"""In a simulation, records converge and lose no write, and planted bugs are found."""

from dataclasses import replace

import pytest

from sync.journal.patch_erasures import PatchErasures
from sync.records import changes
from sync.records.merge import MergedField
from sync.records.patch import DELETED
from testnet.world import world as world_module
from testnet.world.faults import Plan
from testnet.world.oracle import PromiseBroken
from testnet.world.world import World
from tests.sync.records import planted

pytestmark = pytest.mark.slow

SEEDS = range(1, 61, 6)  # their plan has every kind of fault


@pytest.fixture(autouse=True)
def _no_offline_phases(monkeypatch) -> None:
    monkeypatch.setattr(world_module, "OFFLINE_PHASES", 0)  # only tasks need them


def run(seed: int) -> World:
    plan = replace(Plan.of(seed), works=0, notes=0, records=True, faults_s=40.0)
    world = World(seed, nodes=3, plan=plan)
    world.run()
    return world


def test_nodes_agree_on_records_through_all_faults() -> None:
    world = run(SEEDS[0])
    assert any(site.restores for site in world.sites)
    expected = {"conflicts", "erased patches", "erased records", "operations", "stock-takes"}
    assert expected <= set(+world.records.counts)


def rank_from_the_clock(patch: pytest.MonkeyPatch) -> None:
    """A patch is well formed, but need not outrank what its writer had from other nodes."""

    def make_patches(*args, own_log, floor):
        (made,) = changes.make_patches(*args, own_log=own_log, floor=floor)
        seen = {
            name: {log: min(rank, floor) for log, rank in logs.items()}
            for name, logs in made.seen.items()
        }
        return [made._replace(rank=floor + 1, seen=seen)]

    patch.setattr("sync.records.writing.make_patches", make_patches)


def seen_per_record(patch: pytest.MonkeyPatch) -> None:
    """Each field claims whatever its writer had seen of any field."""
    fitted = changes._fitted

    def coarse(*args, **options):
        made = fitted(*args, **options)
        logs = made.seen.get(DELETED, {})
        return made._replace(seen={**made.seen, **dict.fromkeys((DELETED, *made.values), logs)})

    patch.setattr(changes, "_fitted", coarse)


def seen_omitted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MergedField, "seen", lambda *_: {})


def late_patches_kept(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PatchErasures, "late", lambda *_: {})


@pytest.mark.job("sim")
@pytest.mark.parametrize(
    ("breaking", "symptom"),
    [
        (rank_from_the_clock, "an overwritten value won"),
        (seen_per_record, "vanished unseen"),
        (seen_omitted, "false conflict"),
        (late_patches_kept, "of the erased order"),
        (planted.late_count_drops_later_additions, "a wrong value"),
        (planted.old_write_hides_additions, "a silent loss"),
        (planted.version_omits_replaced_additions, "a reused version"),
    ],
)
def test_world_notices_a_planted_bug(monkeypatch, breaking, symptom: str) -> None:
    breaking(monkeypatch)
    others = []  # a bug may have another symptom with an earlier seed
    for seed in SEEDS:
        try:
            run(seed)
        except PromiseBroken as broken:
            if symptom in str(broken):
                return
            others.append(str(broken))
    pytest.fail(f"no world had {symptom!r}, only {others}")

"""Keyed jobs count once in a simulated mesh with restores. Planted bugs are found."""

import pytest

from akshi_mesh.features.journal.entry_marks import EntryMarks
from sync.records import repeats
from testnet.world.oracle import PromiseBroken
from testnet.world.restores import RestoreWorld

pytestmark = pytest.mark.slow("sim")

SEEDS = range(200)  # A test stops at the first seed that fails, which is usually among the first.


def run(seed: int) -> RestoreWorld:
    world = RestoreWorld(seed)
    world.run()
    return world


def assert_noticed(words: str) -> None:
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, SEEDS))


def test_a_seed_determines_a_run_that_repeats_jobs() -> None:
    first, second = run(1), run(1)
    assert all(first.counts[name] for name in ("recognized", "repeated", "corrections"))
    assert first.trace.digest == second.trace.digest


def test_world_notices_a_repeated_addition_that_stays(monkeypatch) -> None:
    monkeypatch.setattr(repeats, "_corrections", lambda *_: [])
    assert_noticed("sold on .* instead of")


def test_world_notices_a_correction_with_a_new_rank(monkeypatch) -> None:
    corrections = repeats._corrections

    def late(record, addition, group, first_cut_rank):
        if any(own.is_correction for own in group):
            return []
        patches = corrections(record, addition, group, first_cut_rank)
        return [patch._replace(rank=patch.rank + 60_000) for patch in patches]

    monkeypatch.setattr(repeats, "_corrections", late)
    assert_noticed("instead of")


def test_world_notices_an_append_whose_returned_entries_are_ignored(monkeypatch) -> None:
    monkeypatch.setattr(EntryMarks, "earlier_write", lambda *_: None)
    assert_noticed("appended job .* again")

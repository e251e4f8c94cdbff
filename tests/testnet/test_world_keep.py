"""A simulated mesh with `keep` loses nothing and claims nothing false. Planted bugs are found."""

from unittest.mock import AsyncMock

import pytest

from akshi_mesh.features.journal.retention import JournalTrimmer
from sync.engine import SyncEngine
from sync.journal.arrival_times import ArrivalTimes
from sync.journal.progress import PeerProgress
from sync.journal.relay_holds import RelayHolds
from sync.journal.unsynced import UnsyncedEntries
from testnet.world.keep.world import KeepWorld
from testnet.world.oracle import PromiseBroken

pytestmark = pytest.mark.slow("sim")

SEEDS = range(200)  # A test stops at the first seed that fails, which is usually among the first.


def run(seed: int) -> KeepWorld:
    world = KeepWorld(seed)
    world.run()
    return world


def assert_noticed(words: str) -> None:
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, SEEDS))


def test_a_seed_determines_a_run_that_holds_entries_and_fills_a_disk() -> None:
    first, second = run(1), run(1)
    assert all(first.counts[name] for name in ("held", "relayed", "claims", "failed_writes"))
    assert first.trace.digest == second.trace.digest


def test_world_notices_that_keep_removes_unconfirmed_entries(monkeypatch) -> None:
    monkeypatch.setattr(JournalTrimmer, "_holds_unsynced", lambda *_: False)
    monkeypatch.setattr(JournalTrimmer, "_await_confirmation", AsyncMock())
    assert_noticed("before a peer had it")


def test_world_notices_a_relay_that_holds_nothing(monkeypatch) -> None:
    monkeypatch.setattr(RelayHolds, "first_held", lambda *_: None)
    assert_noticed("never got")


def test_world_notices_a_relay_that_holds_entries_for_good(monkeypatch) -> None:
    monkeypatch.setattr(RelayHolds, "advance", lambda *_: [])
    assert_noticed("did not settle: node-0 keeps")


def test_world_notices_an_age_that_counts_from_the_date(monkeypatch) -> None:
    monkeypatch.setattr(JournalTrimmer, "_last_expired", lambda *_: None)
    assert_noticed("after only")


def test_world_notices_a_confirmation_before_the_fsync(monkeypatch) -> None:
    monkeypatch.setattr(SyncEngine, "_hold", lambda *_: False)
    assert_noticed("before a peer had it|never got|which lacks")


def test_world_notices_entries_that_are_held_for_good(monkeypatch) -> None:
    monkeypatch.setattr(UnsyncedEntries, "confirm", lambda *_args, **_options: None)
    assert_noticed("did not settle: .* keeps")


def test_world_notices_a_confirmation_of_one_entry_too_many(monkeypatch) -> None:
    size_of = PeerProgress.size_of
    monkeypatch.setattr(PeerProgress, "size_of", lambda *args: size_of(*args) + 1)
    assert_noticed("before a peer had it|never got")


def test_world_notices_an_age_that_follows_the_wall_clock(monkeypatch) -> None:
    monkeypatch.setattr(ArrivalTimes, "_now_ms", lambda times: (times._clock().wall_ms,) * 2)
    assert_noticed("after only")


def test_world_notices_a_full_node_that_says_up_to_date(monkeypatch) -> None:
    monkeypatch.setattr(SyncEngine, "report_write_failure", lambda *_: None)
    assert_noticed("but has lacked")

"""A simulated mesh reports and repairs its splits, and a bug planted in each rule is found."""

from dataclasses import replace

import pytest

from sync import engine as sync_engine
from sync.engine import SyncEngine
from sync.journal import shown
from sync.journal.engine import JournalEngine
from sync.journal.messages import Informed
from sync.journal.remedies import Remedies, Remedy
from sync.journal.tallies import JournalTallies
from testnet.world.oracle import PromiseBroken
from testnet.world.splits.world import SplitWorld

pytestmark = pytest.mark.slow("sim")

NODES = 4
SEEDS = range(200)  # A test stops at the first seed that fails, which is usually among the first.


def run(seed: int) -> SplitWorld:
    world = SplitWorld(seed, nodes=NODES)
    world.run()
    return world


def assert_noticed(words: str) -> None:
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, SEEDS))


def test_a_seed_determines_the_run() -> None:
    first, second = run(0), run(0)
    assert first.counts["ended"] > 0
    assert first.trace.digest == second.trace.digest


def test_world_notices_a_tally_that_ignores_erasures(monkeypatch) -> None:
    fingerprint = shown.log_fingerprint

    def only_left_out(log_id, tag, *, end, **hidden) -> int:
        return fingerprint(log_id, tag, end=end, **hidden) if end else 0

    monkeypatch.setattr(shown, "log_fingerprint", only_left_out)
    assert_noticed("says SAME, not DIFFERENT|a silent difference")


def test_world_notices_that_only_one_side_reports(monkeypatch) -> None:
    compare = JournalTallies._compare
    monkeypatch.setattr(
        JournalTallies, "_compare", lambda *args: [f for f in compare(*args) if f.is_short_here]
    )
    assert_noticed("a silent difference")


def test_world_notices_a_command_without_effect(monkeypatch) -> None:
    monkeypatch.setattr(JournalEngine, "permit", lambda *_args: [])
    assert_noticed("no effect of REFETCH")


def test_world_notices_a_missing_command(monkeypatch) -> None:
    advise = Remedies.advise

    def without_refetch(*args) -> list:
        return [
            replace(advice, remedy=Remedy.UNEXPLAINED)
            if advice.remedy is Remedy.REFETCH
            else advice
            for advice in advise(*args)
        ]

    monkeypatch.setattr(Remedies, "advise", without_refetch)
    assert_noticed("no command brings")


def test_world_notices_an_informant_that_was_not_the_first(monkeypatch) -> None:
    """Any relay that knows of the revocation is trusted, although it may have learned it late."""
    apply = SyncEngine._revocation

    def always_news(self, peer: bytes, data: bytes) -> list[Informed]:
        apply(self, peer, data)
        key = sync_engine.open_revocation(data, network=self._network)
        return [Informed(peer, key, self.journals.sharing.names(peer))]

    monkeypatch.setattr(SyncEngine, "_revocation", always_news)
    assert_noticed("a revoked key's entries were accepted")

"""In a simulation, each entry changes a consumer's database once, and planted bugs are found."""

from dataclasses import replace

import pytest

from sync.journal.consumers import JournalConsumers
from sync.journal.tables.handled import HandledTable
from sync.journal.tables.set_aside import SetAsideTable
from testnet.world import stored
from testnet.world.faults import Plan
from testnet.world.oracle import PromiseBroken
from testnet.world.world import World

pytestmark = pytest.mark.slow("extended")

SEED = 2  # one in which a consumer's progress is committed after a crash


def run() -> World:
    world = World(SEED, nodes=3, plan=replace(Plan.of(SEED), works=0, notes=0).with_consumers())
    world.run()
    return world


def test_each_reading_is_handled_once_before_retention_deletes_it() -> None:
    world = run()
    base, *stations = world.sites
    assert base.consumed >= world.oracle.readings
    assert len(stored.readings(base)) < len(base.consumed)
    assert all(site.disk.value("SELECT count(*) FROM journal_relayed") for site in stations)


@pytest.mark.parametrize(("offset", "symptom"), [(-1, "twice"), (1, "deleted unhandled")])
def test_world_notices_progress_that_is_off_by_one(monkeypatch, offset: int, symptom: str) -> None:
    add = HandledTable.add

    def add_wrongly(self, consumer, ranges):
        add(self, consumer, [part._replace(stop=part.stop + offset) for part in ranges])

    monkeypatch.setattr(HandledTable, "add", add_wrongly)
    with pytest.raises(PromiseBroken, match=symptom):
        run()


def test_world_notices_progress_that_crash_recovery_does_not_advance(monkeypatch) -> None:
    commit = JournalConsumers.commit

    def commit_if_received(self, task_id, **options):
        if task_id in self.received:  # a restart empties this set
            commit(self, task_id, **options)

    monkeypatch.setattr(JournalConsumers, "commit", commit_if_received)
    with pytest.raises(PromiseBroken, match="twice"):
        run()


def test_world_notices_retention_that_ignores_consumers(monkeypatch) -> None:
    monkeypatch.setattr(HandledTable, "first_needed", lambda _self, _log: None)
    with pytest.raises(PromiseBroken, match="deleted unhandled"):
        run()


@pytest.mark.parametrize(("method", "symptom"), [("add", "deleted unhandled"), ("drop", "twice")])
def test_world_notices_a_set_aside_copy_that_is_lost_or_stays(monkeypatch, method, symptom) -> None:
    monkeypatch.setattr(SetAsideTable, method, lambda *_, **__: None)
    with pytest.raises(PromiseBroken, match=symptom):
        run()

"""A write that creates an unshared journal has a notice, and `status` lists the journal."""

from dataclasses import replace

import pytest

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.unshared import UnsharedJournals
from akshi_mesh.features.records import operations as records
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk


class Office:
    def __init__(self):
        self.desk = Desk()
        self.shared = {"stock", "transfers-north"}
        self.declared = {"scribe"}
        self.unshared = self.desk.journals.unshared = UnsharedJournals(
            self.desk.database,
            shared=lambda: self.shared,
            offered=lambda: {"transfers-south"},
            is_declared=self.declared.__contains__,
        )

    async def append(self, journal, caller=OWNER):
        entry = await operations.append.function(self.desk.journals, caller, journal, "text")
        return "".join(f"{note['text']}; {note['hint']}" for note in entry.get("notices", ()))

    def status(self):
        return list(self.unshared.status_lines())


@pytest.fixture
def office():
    return Office()


@pytest.mark.parametrize(
    ("journal", "expected"),
    [
        ("stokc", "the nearest shared name is 'stock'"),
        ("transfer-south", "the nearest offered name is 'transfers-south'"),
        ("transfers-south", "akshi-node journal accept transfers-south"),
    ],
)
async def test_only_the_creating_write_has_a_notice(office, journal, expected):
    assert expected in await office.append(journal)
    assert await office.append(journal) == ""
    (line,) = office.status()
    assert line.endswith(f"akshi-node journal acknowledge {journal}")


async def test_batch_of_records_has_one_notice_and_no_note(office):
    updates = [{"id": name, "fields": {"n": 1}} for name in "ab"]
    first, second = await records.update_many.function(office.desk.records, OWNER, "stok", updates)
    assert (len(first["notices"]), first["notes"]) == (1, [])
    assert "notices" not in second


async def test_shared_declared_and_existing_journals_are_not_listed(office):
    office.desk.journals.append("older", "text", tag="")
    for journal in ("stock", "scribe", "older"):
        assert await office.append(journal) == ""
    empty = await operations.append_batch.function(office.desk.journals, OWNER, "stok", [])
    assert "notices" not in empty
    office.shared.clear()
    assert await office.append("diary") == ""
    assert office.status() == []


async def test_token_learns_only_the_names_that_it_may_use(office):
    token = replace(APP, journals=(), writable_journals=frozenset({"stok", "stoc"}))
    assert "nearest" not in await office.append("stok", token)
    said = await office.append("stoc", replace(token, journals=("*-north",)))
    assert "'transfers-north'" in said
    assert "stock" not in said


async def test_decision_ends_the_listing_for_good(office):
    for journal in ("one", "two", "three"):
        await office.append(journal)
    office.shared.add("one")
    office.declared.add("two")
    assert len(office.status()) == 1
    office.unshared.forget_decided()
    office.shared.remove("one")
    assert office.desk.journals.acknowledge_notes("three")
    assert office.status() == []

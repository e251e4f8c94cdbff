"""The marks by which a restored node recognizes an idempotency key."""

import json

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.features.records import operations
from sync.journal.entry import Entry, EntryPlace
from sync.journal.tables.writes import note_returned
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk

LOANS = [{"id": name, "fields": {}, "apply": {"qty": {"add": -1}}} for name in "ab"]


def restore(desk, *writes):
    """Forget all keys, and treat the patches of `writes` as returned."""
    with desk.database.transaction():
        desk.database.execute("DELETE FROM idempotency_keys")
        for place in (EntryPlace.parse(place) for write in writes for place in write["places"]):
            name = desk.engine.store.log(place.log).name
            note_returned(desk.database, name, place.seq, [b""], me=name.author)


async def test_key_belongs_to_its_caller():
    desk = Desk()
    restore(desk, *await desk.update_many(LOANS, idempotency_key="k"))
    update_many = operations.update_many.function
    (other, _) = await update_many(desk.records, APP, "notes", LOANS, idempotency_key="k")
    (own, _) = await desk.update_many(LOANS, idempotency_key="k")
    assert (other["is_repeat"], own["is_repeat"]) == (False, True)
    assert await desk.value("a") == {"qty": -2}


async def test_partly_returned_batch_is_refused():
    desk = Desk()
    first, _ = await desk.update_many(LOANS, idempotency_key="k")
    restore(desk, first)
    with pytest.raises(Denied, match="1 of that write's 2"):
        await desk.update_many(LOANS, idempotency_key="k")
    assert await desk.value("b") == {"qty": -1}


@pytest.mark.parametrize("batch", [LOANS[:1], [*LOANS, {"id": "c", "fields": {"qty": 1}}]])
async def test_other_records_are_other_content(batch):
    desk = Desk()
    restore(desk, *await desk.update_many(LOANS, idempotency_key="k"))
    with pytest.raises(BadRequest, match="different content"):
        await desk.update_many(batch, idempotency_key="k")


async def test_value_that_imitates_a_mark_is_not_indexed():
    desk = Desk()
    await desk.update_many(LOANS[:1], idempotency_key="k")
    text = Entry.field_of(desk.database.value("SELECT data FROM journal_entries"), "text")
    mark = {"_key": json.loads(text)["seen"]["_key"]}
    restore(desk, await desk.update("c", {"copy": mark}))
    assert desk.database.value("SELECT count(*) FROM idempotency_returns") == 0

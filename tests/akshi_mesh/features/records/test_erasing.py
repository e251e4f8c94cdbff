"""`records erase` of a record that a writer made unusable, and the notice of late edits."""

from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.commands.records import erase_command
from akshi_mesh.features.journal.erasing import JournalEraser
from akshi_mesh.features.records import operations, service
from akshi_mesh.features.records.kept_edits import kept_records
from sync.errors import JournalError, RecordRefused
from sync.journal.entry import EntryPlace
from sync.records.index import finish
from sync.records.patch import DELETE, RANK_MAX, FieldValue, Patch
from tests.akshi_mesh.features.records.desk import Desk

UNUSABLE = {
    "last rank": [Patch(RANK_MAX, {"name": FieldValue.of("Ada")}, {})],
    "oversized": [Patch(n, {f"f{n}": FieldValue.of("x" * 14_000)}, {}) for n in range(1, 100)],
    "malformed": ["Ada"],
}


def erasing_desk(nursery):
    async def keep_waking():
        while True:
            await trio.sleep(0.001)
            with mesh.transaction():
                desk.engine.wake(desk.journals.clock())

    async def ask(question):  # a thread cannot copy the in-memory database while it is written
        return question(desk.journals.reader())

    desk = Desk()
    mesh = desk.journals.mesh
    desk.journals.eraser = JournalEraser(mesh, Mock(store=()), Path("node.db"), ask)
    nursery.start_soon(keep_waking)
    return desk


async def test_erase_many_erases_each_record_and_asks_the_peers_once(nursery, monkeypatch):
    desk = erasing_desk(nursery)
    for name in "abc":
        await desk.update(name, {"n": 1})
        await desk.update(name, {"n": 2})
    ask = Mock(wraps=desk.engine.ask_applied)
    monkeypatch.setattr(desk.engine, "ask_applied", ask)
    report = await operations.erase_many.function(desk.records, "notes", ["a", "typo", "c", "a"])
    assert (report["ids"], report["erased"], ask.call_count) == (["a", "typo", "c"], 4, 1)
    assert await desk.ids() == ["b"]
    (note,) = report["notes"]
    assert "no values of 'typo'," in note["text"]
    again = await operations.erase_many.function(desk.records, "notes", ["a", "c"])
    assert (again["erased"], again["notes"]) == (0, [])


@pytest.mark.parametrize(
    "record_ids", [[], ["a", ""], ["a", *map(str, range(operations.ERASURES_MAX))]]
)
async def test_refused_batch_erases_nothing(record_ids, nursery):
    desk = erasing_desk(nursery)
    await desk.update("a", {"n": 1})
    with pytest.raises((BadRequest, JournalError)):
        await operations.erase_many.function(desk.records, "notes", record_ids)
    assert await desk.ids() == ["a"]


@pytest.mark.parametrize("kind", UNUSABLE)
async def test_record_that_takes_no_delete_is_still_erased_for_good(kind, nursery):
    desk = erasing_desk(nursery)
    places = desk.sign("17", *map(str, UNUSABLE[kind]))
    report = await operations.erase.function(desk.records, "notes", "17")
    assert report["erased"] == len(places)
    assert await desk.value("17") is None
    with pytest.raises(RecordRefused) as refusal:
        await desk.update("17", {"name": "again"}, force=True)
    assert refusal.value.reason == "erased"


def test_late_edits_notify_the_owner_once_and_name_the_id_only_in_status():
    node = Mock(mesh=Desk().journals.mesh, warnings=[])
    service._report_late_patches(node)
    for record_id in ("first", "second"):
        node.mesh.journals.patches.on_late("notes", record_id)
    (notice,) = node.notify.announce_problem.call_args_list
    assert "first" not in str(notice)
    assert "second" in "".join(node.warnings[0]())


async def test_status_names_a_record_that_outlived_a_permitted_erasure():
    desk = Desk()
    node = Mock(mesh=desk.journals.mesh, database=desk.database, name_of=bytes.decode)
    desk.engine.patches.has_permission.fill(lambda _, eraser: eraser == b"office")
    for record_id, eraser in {"kept": b"office", "gone": b"office", "other": b"ann"}.items():
        write = await desk.update(record_id, {"name": "Ada"})
        if record_id == "gone":
            desk.erase_places(write["places"])
        sql = "INSERT INTO retired_records VALUES ('notes', ?, ?, 0, false)"
        with desk.database.transaction():
            desk.database.execute(sql, (record_id, eraser))
    await desk.ids()
    (warning,) = service._survivor_warnings(node)
    assert warning.startswith("office erased record 'kept'")


@pytest.mark.parametrize("patches", [[], [{}]])
def test_question_says_if_the_id_is_unknown(patches, monkeypatch):
    confirm = Mock(side_effect=KeyboardInterrupt)
    monkeypatch.setattr(erase_command, "confirm_erasure", confirm)
    with pytest.raises(KeyboardInterrupt):
        erase_command.erase(Mock(call=lambda *_: {"patches": patches}), "notes", "71")
    assert ("has no record '71'" in confirm.call_args.args[0]) == (not patches)


@pytest.mark.parametrize(
    ("patch", "expected"), [(UNUSABLE["last rank"][0], ["17"]), (Patch(2, DELETE, {}), [])]
)
def test_record_is_kept_if_it_has_an_edit_that_its_eraser_did_not_name(patch, expected):
    desk = Desk()
    desk.sign("17", str(patch))
    desk.sign("18", "not retired")
    (named,) = desk.sign("19", "named, but not yet applied")
    with desk.database.transaction():
        for record_id in ("17", "19"):
            sql = "INSERT INTO retired_records VALUES ('notes', ?, ?, 0, false)"
            desk.database.execute(sql, (record_id, b"office"))
        sql = "INSERT INTO erasures (log, seq, journal, eraser) VALUES (?, ?, 'notes', ?)"
        desk.database.execute(sql, (*EntryPlace.parse(str(named)), b"office"))
        index = desk.records.index("notes")
        assert finish(kept_records(index, b"office")) == expected
        assert finish(kept_records(index, b"another")) == []

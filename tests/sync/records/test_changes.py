"""What an update writes, and when it is refused."""

from dataclasses import asdict

import pytest

from sync.errors import RecordRefused
from sync.journal.content import PATCH_MARK, EntryFile, content_of
from sync.journal.redaction import MARK
from sync.records.changes import checked_values, make_patches, plan_update
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import Patch
from tests.sync.records.patching import hiding
from tests.sync.records.versions import shown_by

PHOTO = EntryFile("roof.jpg", "image/jpeg", 3, "ab" * 32)


def update(had, log, fields, *, version=None, clock=0, **options):
    """Return the patches that a writer with the patches `had` adds, as a peer parses them."""
    record = MergedRecord.of(had)
    shown = None if version is None else shown_by("r", version, had)
    changes = plan_update("r", record, shown, checked_values(fields), **options)
    if changes is None:
        return []
    patches = make_patches("r", record, changes, own_log=log, floor=clock)
    return [
        PlacedPatch(log, seq, Patch.parse(str(patch)))
        for seq, patch in enumerate(patches, len(had))
    ]


def test_whole_forms_merge_by_field_and_conflict_in_the_same_field():
    first = update([], "a", {"x": 0, "y": 0, "z": 0}, clock=99)
    left = update(first, "b", {"x": 1, "y": 0, "z": 1})
    right = update(first, "c", {"x": 0, "y": 2, "z": 2})
    record = MergedRecord.of(right + left + first)
    assert [record.winner(name).text for name in "xy"] == ["1", "2"]
    assert {name: len(writes) for name, writes in record.conflicts().items()} == {"z": 2}


def test_stale_form_is_refused_only_for_a_field_that_it_changes():
    had = update([], "a", {"x": 0, "y": 0})
    version = MergedRecord.of(had).version
    had += update(had, "b", {"x": 1})
    (written,) = update(had, "a", {"x": 0, "y": 5}, version=version)
    assert list(written.patch.values) == ["y"]
    with pytest.raises(RecordRefused) as refusal:
        update(had, "a", {"x": 1, "y": 5}, version=version)
    assert (refusal.value.reason, refusal.value.fields) == ("stale", ("x",))


def test_description_is_a_file_only_in_the_field_that_has_that_file():
    had = update([], "a", {"photo": PHOTO, "x": 0})
    assert update(had, "a", {"photo": asdict(PHOTO)}) == []
    written = update(had, "a", {"photo": asdict(PHOTO), "other": asdict(PHOTO)}, force=True)
    files = {
        tuple(patch.values): content_of(PATCH_MARK, "r", str(patch)).files
        for _, _, patch in written
    }
    assert files == {("other",): (), ("photo",): (PHOTO,)}


def test_forced_update_keeps_a_secret_whose_mark_a_class_has_normalized():
    """Pydantic percent-encodes the mark in a URL's password, as it reads the record."""
    had = update([], "aa" * 16, {"url": "db://u:hunter2@h", "email": "Ann@X.org"})
    form = {"url": "db://u:%5Bredacted%5D@h", "email": "ann@x.org"}
    options = {"force": True, "redaction": hiding("hunter2", [])}
    record = MergedRecord.of(had)
    kept = plan_update("r", record, None, checked_values(form), unchanged=list(form), **options)
    assert kept == checked_values(form | {"url": "db://u:hunter2@h"})
    assert plan_update("r", record, None, checked_values(form), **options) == checked_values(form)


def test_searches_for_redacted_names_grow_only_with_the_number_of_fields():
    had = update([], "aa" * 16, {f"f{n}": 1 for n in range(50)} | {"hunter2": 1})
    form = {f"{MARK}{n}": 1 for n in range(50)}
    searched = []
    values = checked_values(form | {MARK: 1})
    changes = plan_update(
        "r", MergedRecord.of(had), None, values, redaction=hiding("hunter2", searched)
    )
    assert changes == checked_values(form)
    assert len(searched) < 200

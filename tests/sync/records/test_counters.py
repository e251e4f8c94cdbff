"""What an update of a counter or a set writes, and when it is refused, on a real index."""

import json
from decimal import Decimal
from itertools import islice

import pytest

from sync.errors import JournalError, RecordRefused
from sync.journal.content import EntryFile
from sync.journal.entry import EntryPlace
from sync.journal.redaction import MARK, NO_REDACTION
from sync.records import index as indexing
from sync.records.amounts import Total
from sync.records.changes import checked_operations, checked_values, make_patches
from sync.records.index import finish
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import APPLY, Patch
from sync.records.staged import STAGED, TaskIndex
from sync.records.writing import ChangeRequest, plan_writes
from tests.sync.journal.erasing import ErasingMesh
from tests.sync.records.patching import hiding, index_of, sign

HOUR_MS = 3_600_000


class Shelf:
    """The record `r` on one node."""

    def __init__(self):
        self.mesh = ErasingMesh(1)
        (self.node,) = self.mesh.nodes
        self.index = index_of(self.node)
        self.now_ms = self.mesh.now.wall_ms

    def plan(self, fields=(), apply=(), *, redaction=NO_REDACTION, **options):
        values = None if fields is None else checked_values(dict(fields))
        request = ChangeRequest("r", values, apply=checked_operations(dict(apply)), **options)
        self.now_ms += 1_000  # of two concurrent writes, the one that is planned later is greater
        steps = plan_writes(self.index, [request], now_ms=self.now_ms, redaction=redaction)
        (plan,) = finish(steps)
        return plan.patches

    def update(self, *args, **options):
        """Write an update, and return the names of the fields that it wrote."""
        patches = self.plan(*args, **options)
        if patches:
            sign(self.mesh, self.node, "r", patches)
        return sorted(name for patch in patches for name in patch.values)

    def add(self, amount, **options):
        return self.update({}, {"qty": {"add": amount}}, **options)

    def tag(self, members, **options):
        return self.update({}, {"tags": {"members": members}}, **options)

    def arrive(self, patches):
        """Store patches that were planned earlier, in a log of their own."""
        self.node.start(self.mesh.now)
        sign(self.mesh, self.node, "r", patches)
        self.node.start(self.mesh.now)

    @property
    def record(self):
        finish(self.index.refresh(["r"]))
        return self.index.merged("r")

    @property
    def value(self):
        finish(self.index.refresh(["r"]))
        return json.loads(self.node.database.value("SELECT value FROM journal_records") or "null")

    def refusal(self, *args, **options):
        with pytest.raises(RecordRefused) as refused:
            self.update(*args, **options)
        return refused.value.reason, *refused.value.fields


@pytest.fixture
def shelf():
    shelf = Shelf()
    shelf.update({"name": "valve", "qty": 10})
    return shelf


@pytest.fixture
def parsed(monkeypatch):
    texts = []
    parse = Patch.parse
    monkeypatch.setattr(Patch, "parse", lambda text: texts.append(text) or parse(text))
    return texts


@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        ([], "0"),
        ([0.1, 0.2], "0.3"),
        ([1, 1.0], "2.0"),
        (["2.50", 1, 0.1], '"3.60"'),
        (["1E+3", "0E-2"], '"1000.00"'),
        ([2**64, 1], str(2**64 + 1)),
        ([f"{'9' * 20}.{'9' * 18}", "1E-18"], f'"1{"0" * 20}.{"0" * 18}"'),
        ([1e308, 1e308], f'"2{"0" * 308}"'),
    ],
)
def test_total_is_exact_in_any_order(terms, expected):
    for ordered in (terms, terms[::-1]):
        total = Total()
        assert all(map(total.add, ordered))
        assert json.dumps(total.value) == expected


@pytest.mark.parametrize(
    "operation",
    [
        *({"add": bad} for bad in (True, None, "", "1\n", "１", "NaN", float("inf"), Decimal(1))),
        *({"add": long} for long in (10**20, 1e20, "1E+20", "1E-19", "0." + "1" * 19)),
        *({"members": bad} for bad in (["a"], {"a": 1}, {1: True}, {"\ud800": True})),
        {"add": 1, "members": {}},
        {"multiply": 2},
        5,
    ],
)
def test_malformed_operation_is_refused(operation):
    with pytest.raises(JournalError, match="'qty'"):
        checked_operations({"qty": operation})


def test_first_patch_of_a_record_can_be_an_operation():
    shelf = Shelf()
    shelf.update({}, {"qty": {"add": 3}, "tags": {"members": {"b": True, "a": True, "c": False}}})
    assert shelf.value == {"qty": 3, "tags": ["a", "b"]}


def test_stock_take_absorbs_an_earlier_withdrawal_and_keeps_a_later_one(shelf):
    earlier = shelf.plan({}, {"qty": {"add": -2}})
    count = shelf.plan({"qty": 8})
    shelf.now_ms += HOUR_MS
    shelf.add(-2)
    shelf.arrive(count)
    assert (shelf.value["qty"], shelf.record.conflicts()) == (6, {})
    shelf.arrive(earlier)
    assert shelf.value["qty"] == 6
    assert [write.is_operation for write in shelf.record.conflicts()["qty"]] == [False, True]
    shelf.add(1)
    assert list(shelf.record.conflicts()) == ["qty"]
    shelf.update({"qty": 7}, force=True)
    assert (shelf.value["qty"], shelf.record.conflicts()) == (7, {})


@pytest.mark.parametrize(("ahead_ms", "is_conflict"), [(120_000, True), (HOUR_MS + 9_000, False)])
def test_withdrawal_by_a_fast_clock_conflicts_with_a_stock_take(shelf, ahead_ms, is_conflict):
    shelf.update({"qty": 10}, force=True)
    (withdrawal,) = shelf.plan({}, {"qty": {"add": -3}})
    shelf.update({"qty": 7}, force=True)
    shelf.arrive([withdrawal._replace(rank=withdrawal.rank + ahead_ms)])
    assert (shelf.value["qty"], "qty" in shelf.record.conflicts()) == (4, is_conflict)
    shelf.add(1)
    assert ("qty" in shelf.record.conflicts()) == is_conflict
    shelf.update({"qty": 8}, force=True)
    shelf.add(1)
    assert (shelf.value["qty"], shelf.record.conflicts()) == (9, {})


def test_operation_is_never_stale_but_keeps_the_other_refusals(shelf):
    version = shelf.record.version
    shelf.add(1)
    shelf.add(1, version=version)
    assert shelf.refusal({}, {"qty": {"add": 1}}, version="0" * 32) == ("unknown-version",)
    offline = shelf.plan({}, {"qty": {"add": 5}})
    shelf.update(None)
    assert shelf.refusal({}, {"qty": {"add": 1}}) == ("deleted",)
    shelf.arrive(offline)
    assert shelf.refusal({}, {"qty": {"add": 1}}) == ("conflict", "_deleted")
    assert shelf.value["qty"] == 17


def test_restore_brings_back_the_total(shelf):
    shelf.add(-2)
    shelf.update(None)
    assert shelf.value is None
    shelf.update({}, force=True)
    assert shelf.value == {"name": "valve", "qty": 8}


@pytest.mark.parametrize(
    ("fields", "apply"),
    [
        ({}, {"name": {"add": 1}}),
        ({}, {"qty": {"members": {"a": True}}}),
        ({}, {"tags": {"add": 1}}),
        ({}, {"sizes": {"members": {"a": True}}}),
        ({}, {"is_new": {"add": 1}}),
        ({"qty": 1}, {"qty": {"add": 1}}),
    ],
)
def test_unfit_operation_is_refused(shelf, fields, apply):
    shelf.update({"sizes": [1], "is_new": True}, {"tags": {"members": {"a": False}}})
    with pytest.raises(JournalError, match=f"field {min(apply)!r}"):
        shelf.update(fields, apply, force=True)


def test_unfit_operation_that_arrives_leaves_a_file_in_place(shelf):
    photo = shelf.plan({"qty": EntryFile("a.jpg", "image/jpeg", 3, "ab" * 32)})
    shelf.add(1)
    shelf.arrive(photo)
    winner, rival = shelf.record.conflicts()["qty"]
    assert (winner.value.is_file, winner.rank, rival.is_operation) == (True, photo[0].rank, True)


def test_whole_form_writes_a_total_only_if_it_was_edited(shelf):
    shelf.update({}, {"qty": {"add": -2}, "tags": {"members": {"a": True, "b": True}}})
    version = shelf.record.version
    form = {"name": "tap", "qty": 8.0, "tags": ["b", "a"]}
    assert shelf.update(form) == ["name"]
    shelf.add(-1)
    assert shelf.update(form | {"name": "valve", "size": 1}, version=version) == ["size"]
    assert shelf.refusal({"qty": 9}, version=version) == ("stale", "qty")
    assert shelf.refusal({"qty": 8}) == ("conflict", "qty")
    assert shelf.update({"qty": 9}, version=shelf.record.version) == ["qty"]
    assert shelf.update({"qty": 4}) == ["qty"]


@pytest.mark.parametrize("late", [({}, {"qty": {"add": 5}}), ({"qty": 3},)])
def test_late_write_that_is_already_replaced_changes_the_version(shelf, late):
    (patch,) = shelf.plan(*late)
    shelf.node.start(shelf.mesh.now)
    (after,) = shelf.plan({}, {"qty": {"add": 1}})
    shelf.update({"other": 1})
    own_log = shelf.record.winners()["other"].log
    own_run = shelf.node.run
    for name in ("qty", "_deleted"):
        after.seen[name][own_log] = patch.rank
    shelf.arrive([after])
    before = shelf.record
    shelf.node.start(shelf.mesh.now, run=own_run)
    sign(shelf.mesh, shelf.node, "r", [patch])
    assert shelf.record.current("qty") == before.current("qty")
    assert shelf.record.version != before.version
    assert shelf.refusal({"qty": 0}, version=before.version) == ("stale", "qty")


def test_earlier_version_is_rebuilt_after_a_late_count(shelf):
    count = shelf.plan({"qty": 50})
    shelf.add(-2)
    shelf.arrive(count)
    version = shelf.record.version
    shelf.add(-3)
    assert finish(shelf.index.shown("r", version)).winner("qty").text == "48"


def test_erased_patches_leave_the_total_and_the_cached_state(shelf):
    shelf.update({}, {"qty": {"add": 100}, "tags": {"members": {"Ada": True}}})
    place = shelf.record.winners()["qty"].place
    shelf.update({}, {"qty": {"add": 1}, "tags": {"members": {"Bob": True}}})
    assert place in shelf.record.places()  # so the erasure cancels a task that has read "Ada"
    shelf.mesh.erase(shelf.node, EntryPlace.parse(place))
    assert "Ada" not in str(shelf.node.database.rows("SELECT * FROM journal_records"))
    assert shelf.value == {"name": "valve", "qty": 11, "tags": ["Bob"]}


def test_erasure_of_the_cut_between_two_passes_leaves_no_trace(monkeypatch):
    monkeypatch.setattr(indexing, "MERGED_BYTES_MAX", 1)
    for steps_before in range(1, 8):
        shelf = Shelf()
        count = shelf.plan({"qty": 50})
        shelf.add(1)
        shelf.add(1)
        shelf.arrive(count)
        steps = shelf.index.refresh(["r"])
        list(islice(steps, steps_before))
        cut = list(shelf.index.pages("r"))[-1][-1]
        shelf.mesh.erase(shelf.node, EntryPlace(bytes.fromhex(cut.log), cut.seq))
        finish(steps)
        assert shelf.value == {"qty": 2}


def test_additions_and_counts_do_not_read_the_history(shelf, parsed):
    offline = shelf.plan({}, {"qty": {"add": 100}})
    for _ in range(30):
        shelf.add(1)
    shelf.arrive(offline)
    assert shelf.value["qty"] == 140
    shelf.update({"qty": 5}, force=True)
    assert shelf.value["qty"] == 5
    assert len(parsed) < 40


def test_cached_state_does_not_grow_with_logs_or_excluded_members():
    record = MergedRecord()
    sizes = []
    for day in range(100, 300):
        members = {f"day {day}": True, f"day {day - 1}": False}
        apply = checked_operations({"qty": {"add": 1}, "tags": {"members": members}})
        log = f"{day:032x}"
        (patch,) = make_patches("r", record, apply, apply, own_log=log, floor=day * 10)
        record.add(PlacedPatch(log, 0, patch))
        assert record.is_exact
        sizes.append(len(record.dump()))
        record = MergedRecord.load(record.dump())
    assert sizes[-1] == sizes[110]


def test_full_set_refuses_new_members_but_can_shrink(shelf):
    with pytest.raises(JournalError, match="512 KiB"):
        list(map(shelf.tag, ({f"{n}/{m}": True for m in range(700)} for n in range(7))))
    shelf.tag({f"0/{m}": False for m in range(700)})
    assert len(shelf.value["tags"]) == 2_800


@pytest.fixture
def overfull(shelf):
    """Three offline nodes have each included 2,750 members."""
    parts = [[f"{node}/{n}/{m}" for m in range(550)] for node in "abc" for n in range(5)]
    for patches in [shelf.plan({}, {"tags": {"members": dict.fromkeys(p, True)}}) for p in parts]:
        shelf.arrive(patches)
    assert shelf.value is None
    return parts


def listed_tags(shelf):
    finish(shelf.index.refresh_all())
    return json.loads(shelf.node.database.value("SELECT value FROM journal_records"))["tags"]


def test_oversized_set_is_repaired_by_exclusions(shelf, overfull):
    assert shelf.refusal({}, {"tags": {"members": {"new": True}}}) == ("oversized",)
    assert shelf.refusal({"other": 1}) == ("oversized",)
    shelf.tag({overfull[0][0]: False})
    shelf.tag({"absent" * 200: False})
    assert shelf.value is None
    for part in overfull[:2]:
        shelf.tag(dict.fromkeys(part, False))
    assert len(listed_tags(shelf)) == 13 * 550


def test_oversized_set_is_repaired_by_force(shelf, overfull):
    with pytest.raises(JournalError, match="512 KiB"):
        shelf.update({"other": 1}, force=True)
    shelf.update({"tags": overfull[0]}, force=True)
    assert listed_tags(shelf) == overfull[0]
    assert shelf.record.conflicts() == {}


def test_operations_do_not_compute_with_a_hidden_secret(shelf):
    redaction = hiding("12345678", [])
    shelf.update({"qty": 12345678}, {"tags": {"members": {"pin 12345678": True, "a": True}}})
    with pytest.raises(JournalError, match="secret"):
        shelf.add(1, redaction=redaction)
    for guess in ({"pin 5": True}, {"a": False}, {f"pin {MARK}": True}):
        with pytest.raises(JournalError, match="secret"):
            shelf.tag(guess, redaction=redaction)
    assert shelf.update({"tags": ["a", f"pin {MARK}"]}, redaction=redaction) == []
    shelf.tag({f"pin {MARK}": False}, redaction=redaction)
    assert shelf.value["tags"] == ["a"]


@pytest.mark.parametrize("is_included", [False, True])
def test_patch_does_not_sort_a_hidden_member_among_guesses(shelf, is_included):
    shelf.tag({"pin 12345678": True})
    with pytest.raises(JournalError, match="secret"):
        shelf.tag({f"pin {MARK}": False, "pin 5": is_included}, redaction=hiding("12345678", []))


def test_edited_set_keeps_its_untouched_secret(shelf):
    shelf.tag({"pin 12345678": True})
    shelf.update({"tags": ["b", f"pin {MARK}"]}, force=True, redaction=hiding("12345678", []))
    assert shelf.value["tags"] == ["b", "pin 12345678"]


def test_replace_clears_the_other_fields_in_one_patch(shelf):
    shelf.update({"note": "x", "gone": None}, force=True)
    (patch,) = shelf.plan({"name": "valve", "size": 2}, {"qty": {"add": 1}}, replace=True)
    assert {name: value.text for name, value in patch.values.items() if name != "qty"} == {
        "size": "2",
        "note": "null",
    }
    assert patch.seen[APPLY].keys() == {"qty"}


def test_replace_does_not_clear_what_its_caller_has_not_seen(shelf):
    version = shelf.record.version
    shelf.update({"note": "x"}, {"qty": {"add": 1}})
    assert shelf.refusal({"qty": 10}, version=version, replace=True) == ("stale", "note")
    assert shelf.refusal({"name": "tap"}, replace=True) == ("conflict", "qty")


def test_replace_keeps_a_field_whose_name_was_redacted(shelf):
    shelf.update({"k-hunter2": 1})
    shelf.update({f"k-{MARK}": 1}, replace=True, redaction=hiding("hunter2", []))
    assert shelf.value == {"k-hunter2": 1, "name": None, "qty": None}


@pytest.mark.parametrize("version", [None, ""])
def test_replace_does_not_sort_a_hidden_name_among_guesses(shelf, version):
    shelf.update({"k-hunter2": 1, "k-a": 1, "k-z": 1})
    with pytest.raises(JournalError, match="contains a secret") as refused:
        shelf.plan({"k-m": 1}, version=version, replace=True, redaction=hiding("hunter2", []))
    assert "hunter2" not in str(refused.value)


def test_replace_restores_a_deleted_record(shelf):
    shelf.add(1)
    version = shelf.record.version
    shelf.update(None)
    assert shelf.refusal({"name": "valve"}, version=version, replace=True) == ("deleted",)
    shelf.update({"name": "valve"}, replace=True)
    assert shelf.value == {"name": "valve", "qty": None}


def test_task_sees_later_additions_above_its_staged_count(shelf, parsed):
    class Staging(TaskIndex):
        def staged(self, _record_id):
            return [PlacedPatch(STAGED, 1, count)]

    (count,) = shelf.plan({"qty": 50})
    shelf.add(-2)
    index = Staging(shelf.node.database, "notes")
    finish(index.refresh(["r"]))
    parsed.clear()
    seen = index.merged("r")
    assert (seen.winner("qty").text, parsed) == ("48", [])
    shelf.add(-3)
    finish(shelf.index.refresh(["r"]))
    assert index.merged("r").winner("qty").text == "45"
    assert finish(index.shown("r", seen.version)).winner("qty").text == "48"


def test_index_dates_a_count_by_its_entry(shelf):
    (fast,) = shelf.plan({"name": "tap"})
    shelf.arrive([fast._replace(rank=fast.rank + 3_600_000)])
    count = shelf.plan({"qty": 6})
    shelf.now_ms += 3 * HOUR_MS
    shelf.add(-3)
    shelf.arrive(count)
    assert (shelf.value["qty"], list(shelf.record.conflicts())) == (3, ["qty"])


def test_record_after_its_newest_patch_needs_no_replay(shelf, parsed):
    places = []
    for _ in range(3):
        shelf.add(1)
        places.append(shelf.record.winners()["qty"].place)
    parsed.clear()
    assert finish(shelf.index.after_patch("r", places[2])).winner("qty").text == "13"
    assert parsed == []
    assert finish(shelf.index.after_patch("r", places[1])).winner("qty").text == "12"

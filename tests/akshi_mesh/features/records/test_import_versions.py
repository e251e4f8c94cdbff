"""An imported export changes what was edited in the file, and never reverts other people's work."""

import csv
import io
import json
import random
import re

import pytest

from akshi_mesh.client import record_batches
from akshi_mesh.features.records import import_history, operations
from akshi_mesh.features.records.export import ExportFormat
from tests.akshi_mesh.features.records import desk_importer
from tests.akshi_mesh.features.records.desk_importer import column, export
from tests.akshi_mesh.features.records.importer import workbook

records = desk_importer.records
load = desk_importer.load
JSONL = {"name": "a.jsonl"}


@pytest.fixture
def exported(records):
    records.update("1", {"name": "Ann", "town": "Kissi"})
    records.update("2", {"name": "Bob", "town": "Lund"})
    return export(records)[0]


@pytest.mark.parametrize("file_format", ExportFormat)
def test_edit_of_another_record_or_field_stays(load, records, exported, file_format):
    text, _ = export(records, file_format)
    records.update("1", {"town": "Oslo"})
    records.update("2", {"name": "Rob"})
    done = load(text.replace("Ann", "Anna"), name=f"a.{file_format.extension}")
    assert records.values() == {
        "1": {"name": "Anna", "town": "Oslo"},
        "2": {"name": "Rob", "town": "Lund"},
    }
    assert "1 record written, 1 unchanged" in done.out
    assert "system column" not in done.err


def test_line_of_a_listing_is_compared_with_its_version(load, records, exported):
    lines = "\n".join(map(json.dumps, records.call(operations.list_, "notes")["records"]))
    records.update("2", {"name": "Rob"})
    load(lines.replace("Ann", "Anna"), **JSONL)
    assert column(records, "name") == ["Anna", "Rob"]


@pytest.mark.parametrize("is_import", [False, True])
def test_cell_and_field_that_both_changed_need_overwrite(load, records, exported, is_import):
    records.update("2", {"town": "Oslo"})
    if is_import:
        load(exported.replace("Ann", "Annie"))
    else:
        records.update("1", {"name": "Annie"})
    edited = exported.replace("Ann", "Anna")
    said = load(edited, code=2).err
    assert all(word in said for word in ("line 2", "'name'", "'Annie'", "--overwrite"))
    load(edited, "--overwrite")
    assert (column(records, "name"), column(records, "town")) == (
        ["Anna", "Bob"],
        ["Kissi", "Oslo"],
    )


@pytest.mark.parametrize("key", [[], ["--idempotency-key=k"]])
@pytest.mark.parametrize("later", ["Annie", "Ann"])
def test_repeated_import_keeps_an_edit_of_the_cell_that_it_wrote(
    load, records, exported, later, key
):
    load(exported.replace("Ann", "Anna"), *key)
    records.update("1", {"name": later})
    assert "0 records written" in load(exported.replace("Ann", "Anna"), *key).out


def test_repeat_with_a_key_sends_the_same_batches(load, records, monkeypatch):
    monkeypatch.setattr(record_batches, "REQUEST_BYTES_MAX", 1_000)
    rows = "id,description\n" + "".join(f"{number},x\n" for number in range(40))
    load(rows, "--idempotency-key=k")
    for number in range(40):
        records.update(str(number), {"description": "edited"})
    assert "0 records written" in load(rows, "--idempotency-key=k").out


def test_cell_may_return_to_what_an_import_wrote_before_the_export(load, records):
    load("id,name\n1,Anna\n")
    records.update("1", {"name": "Bob"})
    text, _ = export(records)
    records.update("1", {"town": "Oslo"})
    load(text.replace("Bob", "Anna"))
    assert column(records, "name") == ["Anna"]


def test_deleted_record_is_a_problem_only_if_its_row_was_edited(load, records, exported):
    records.call(operations.delete, "notes", "2")
    assert "--skip-deleted" in load(exported.replace("Bob", "Rob"), code=2).err
    load(exported.replace("Ann", "Anna"))
    assert column(records, "name") == ["Anna"]


def test_force_writes_every_cell(load, records, exported):
    records.update("2", {"name": "Rob"})
    assert "overwritten" in load(exported, "--force").err
    assert column(records, "name") == ["Ann", "Bob"]


def test_stock_take_leaves_the_counters_whose_cells_were_not_edited(load, records):
    def add(record_id, amount):
        records.call(operations.update, "notes", record_id, {}, apply={"qty": {"add": amount}})

    add("a", 3)
    add("b", 5)
    text, _ = export(records)
    add("b", -1)
    load(text.replace(",3,", ",8,"), "--stock-take=qty")
    assert column(records, "qty") == [8, 4]


def test_spreadsheets_form_of_the_exported_value_is_not_an_edit(load, records):
    records.update("a", {"zip": "01234", "raw": "a\0b"})
    text, _ = export(records)
    records.update("a", {"zip": "05678"})
    assert "0 records written" in load(text.replace('"01234"', "1234")).out


def test_header_in_capitals_and_decomposed_accents_are_not_edits(load, records):
    records.update("a", {"name": "Zoë", "town": "Lund"})
    text, _ = export(records)
    records.update("a", {"town": "Oslo"})
    saved = text.replace("_version", "_VERSION").replace("ë", "e\u0308")
    assert "0 records written" in load(saved).out


def test_number_that_a_json_library_has_respelled_is_not_an_edit(load, records):
    records.update("a", {"qty": 7, "kg": 4.0, "ok": 1})
    text, _ = export(records, ExportFormat.JSON_LINES)
    load(json.dumps(json.loads(text) | {"qty": 7.0, "kg": 4, "ok": True}), **JSONL)
    assert json.dumps(records.values()["a"]) == '{"kg": 4.0, "ok": true, "qty": 7}'


def test_added_row_needs_no_version_and_may_have_a_copied_one(load, records, exported):
    copied = exported.splitlines()[1].replace('"1"', '"4"')
    load(f"{exported}3,Cy,Oslo\r\n{copied}\r\n")
    assert column(records, "name") == ["Ann", "Bob", "Cy", "Ann"]


def test_version_does_not_slip_into_the_field_of_a_lost_cell(load, exported):
    assert "number of cells" in load(exported.replace('"Ann",', ""), code=2).err


@pytest.mark.parametrize("version", ["v" + "0" * 32, "7", "", "x" * 2_000])
def test_row_with_an_unknown_version_reverts_nothing(load, records, exported, version):
    records.update("2", {"name": "Rob"})
    assert "line 3" in load(re.sub("v[0-9a-f]{32}", version, exported), code=2).err


@pytest.mark.parametrize("version", ["v" + "0" * 32, ""])
def test_edit_through_an_export_is_not_reverted_without_a_known_version(
    load, records, exported, version
):
    load(exported.replace("Bob", "Rob"))
    assert "line 3" in load(re.sub("v[0-9a-f]{32}", version, exported), code=2).err
    assert column(records, "name") == ["Ann", "Rob"]


def test_export_with_an_unknown_version_does_not_revert_an_import(load, records, exported):
    load("id,name\n2,Rob\n")
    assert "line 3" in load(re.sub("v[0-9a-f]{32}", "v" + "0" * 32, exported), code=2).err


def test_edit_through_an_export_outlasts_the_next_import_of_a_list(load, records):
    load("id,name\n1,Ann\n")
    load(export(records)[0].replace("Ann", "Anna"))
    assert "0 records written" in load("id,name\n1,Ann\n").out


@pytest.mark.parametrize(
    ("first", "cell", "later"),
    [
        ({"n": "old"}, "old", "new"),
        ({"n": "old"}, "old", None),
        ({"n": " old "}, " old ", "new"),
        ({"n": "=1"}, "'=1", "new"),
        ({"n": ""}, "", "new"),
        ({}, "", "new"),
        ({"n": 5}, "5", "five"),
        ({"n": 4.0}, "4", 7),
        ({"n": "01234"}, "1234", "05678"),
        ({"n": "2027-03-14T10:30:15"}, "14/3/2027 10:30", "2028-01-01T00:00:00"),
    ],
)
def test_earlier_value_over_an_edit_needs_overwrite(load, records, first, cell, later):
    records.update("1", {"n": None})
    records.update("2", {"other": 1, **first})
    records.update("2", {"n": later})
    rows = f"id,n,m\n1,,x\n2,{cell},\n"
    said = load(rows, code=2).err
    assert all(word in said for word in ("line 3", "'n'", "--overwrite"))
    load(rows, "--overwrite")
    assert records.values()["2"]["n"] != later


def test_earlier_value_in_json_needs_overwrite(load, records):
    records.update("1", {"n": [1]})
    records.update("1", {"n": [2]})
    assert "--overwrite" in load('{"id": 1, "n": [1]}', code=2, **JSONL).err


def test_new_value_is_written_over_an_edit_and_an_earlier_one_over_an_import(load, records):
    records.update("1", {"n": "a"})
    records.update("1", {"n": "b"})
    for cell in ("c", "", "a"):
        load(f"id,n\n1,{cell}\n")
        assert column(records, "n") == [cell or None]


def test_edit_back_to_the_imported_value_is_still_an_edit(load, records):
    load("id,n\n1,a\n")
    records.update("1", {"n": "b"})
    records.update("1", {"n": "a"})
    load("id,n\n1,b\n", code=2)


def test_field_with_too_many_earlier_values_needs_overwrite(load, records, monkeypatch):
    monkeypatch.setattr(import_history, "EARLIER_BYTES_MAX", 300)
    for number in range(20):
        records.update("1", {"n": number, "name": "Ann"})
    load("id,name\n1,Anna\n")
    assert "--overwrite" in load("id,n\n1,0\n", code=2).err


WORDS = ["Kissi", "Zoë", "=1+1", "a;b", 'say "hi"', "two\nlines", "007", "n/a", "+46 70", "1,5"]
VALUES = {
    "name": lambda draw: f"{draw.choice(WORDS)} x{draw.randrange(3)}",
    "qty": lambda draw: draw.randrange(-2, 4),
    "price": lambda draw: draw.randrange(4) + 0.5,
    "paid": lambda draw: draw.random() < 0.5,
    "due": lambda draw: f"2027-03-{draw.randint(1, 3):02}",
    "tags": lambda draw: draw.sample(["a", "b", 1], draw.randrange(3)),
}


def random_cells(draw, record_ids, share):
    return {
        (record_id, name): None if draw.random() < 0.15 else value(draw)
        for record_id in record_ids
        for name, value in VALUES.items()
        if draw.random() < share
    }


def cells_of(records):
    return {
        (record_id, name): fields.get(name)
        for record_id, fields in records.values().items()
        for name in VALUES
    }


def edited_json(text, edits, draw):
    rows = {row["id"]: row for row in map(json.loads, text.splitlines())}
    for (record_id, name), value in edits.items():
        rows[record_id][name] = value
    return "\n".join(map(json.dumps, draw.sample(list(rows.values()), len(rows))))


def edited_table(text, edits, draw, form):
    """Type the edits as a person would, leave stray spaces, and sort the rows and the columns."""
    delimiter = ";" if form == "semicolons" else ","
    lines = csv.DictReader(io.StringIO(text, newline=""), delimiter=delimiter)
    rows = {row["id"]: row for row in lines}
    for (record_id, name), value in edits.items():
        cell = value if isinstance(value, str) else "" if value is None else json.dumps(value)
        rows[record_id][name] = cell.replace(".", ",") if delimiter == ";" else cell
    for row in rows.values():
        row[draw.choice(["name", "qty", "due", "_version"])] += " "
    header = draw.sample(lines.fieldnames, len(lines.fieldnames))
    shuffled = draw.sample(list(rows.values()), len(rows))
    table = [header, *([row[name] for name in header] for row in shuffled)]
    if form == "xlsx":
        return workbook(*([re.sub("^=", "'=", cell) for cell in row] for row in table))
    file = io.StringIO()
    csv.writer(file, delimiter=delimiter).writerows(table)
    return file.getvalue()


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("form", ["csv", "semicolons", "jsonl", "xlsx"])
def test_import_changes_exactly_the_cells_that_were_edited_in_the_file(load, records, form, seed):
    draw = random.Random(f"{form} {seed}")
    record_ids = [f"r{number}" for number in range(8)]

    def edit_records(share):
        for (record_id, name), value in random_cells(draw, record_ids, share).items():
            records.update(record_id, {name: value})

    records.update("full", {name: value(draw) for name, value in VALUES.items()})
    for record_id in record_ids:
        records.update(record_id, {"name": "first"})
    load("id,qty\n" + "".join(f"{record_id},1\n" for record_id in record_ids[::2]))
    edit_records(0.7)
    text, options = export(records, ExportFormat("csv" if form == "xlsx" else form))
    in_file = cells_of(records)
    for _ in range(2):
        edit_records(0.15)
    on_node = cells_of(records)
    typed = random_cells(draw, record_ids, 0.15)
    edits = {cell: value for cell, value in typed.items() if value != in_file[cell]}
    clashes = {cell for cell in edits if on_node[cell] not in (in_file[cell], edits[cell])}
    if form == "jsonl":
        content = edited_json(text, edits, draw)
    else:
        content = edited_table(text, edits, draw, form)
    name = "a.csv" if form == "semicolons" else f"a.{form}"
    options = options if seed % 2 else []
    if clashes:
        said = load(content, *options, name=name, code=2).err
        named = {(record_id, field) for field, record_id in re.findall(r"'(\w+)' of '(\w+)'", said)}
        assert named == clashes
        options.append("--overwrite")
    load(content, *options, name=name)
    assert json.dumps(list(cells_of(records).values())) == json.dumps(
        list((on_node | edits).values())
    )
    assert "0 records written" in load(content, *options, name=name).out

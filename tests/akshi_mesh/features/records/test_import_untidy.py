"""Repeated headers, stray spaces and numbers that were pasted as text."""

from datetime import date

import pytest

from tests.akshi_mesh.features.records import desk_importer
from tests.akshi_mesh.features.records.desk_importer import column, export
from tests.akshi_mesh.features.records.importer import workbook

records = desk_importer.records
load = desk_importer.load
XLSX = {"name": "a.xlsx"}


@pytest.mark.parametrize("options", [[], ["--exact"], ["--skip-column=3"]])
@pytest.mark.parametrize(
    ("first", "again"),
    [
        ("Card ,Name", "Card ,Name"),
        ("Card ,Name", "Card,Name "),
        ("Card,'=Name", "Card,'=Name"),
        ("Card,Name", "Card,Name,"),
    ],
)
def test_repeated_header_is_not_a_record(load, records, first, again, options):
    padding = "," if "--skip-column=3" in options else ""
    load(f"{first}\n1,Ann{padding}\n{again}\n2,Bob{padding}\n", "--id=card", *options)
    assert list(records.values()) == ["1", "2"]


def test_repeated_header_of_a_sheet_is_not_a_record(load, records):
    header = ["id ", "Name"]
    load(workbook(header, [1, "Ann"], header, [2, "Bob"]), **XLSX)
    assert list(records.values()) == ["1", "2"]


def test_joined_exports_lose_their_second_header_but_no_record(load, records):
    records.update("id", {"name": "name"})
    text, options = export(records)
    header, row = text.splitlines()
    load(
        f"{text}\ufeff{header}\n{row.replace('id', 'b')}\n".replace('"name","v', '"x","v'), *options
    )
    assert records.values() == {"b": {"name": "x"}, "id": {"name": "x"}}


@pytest.mark.parametrize("cell", [" Kissi", "Kissi ", "\tKissi\xa0"])
@pytest.mark.parametrize("options", [[], ["--unescape"], ["--exact"], ["--type=town=text"]])
@pytest.mark.parametrize("name", ["a.csv", "a.xlsx"])
def test_spaces_around_a_cell_are_dropped_unless_it_is_exact(load, records, cell, options, name):
    rows = [["id", "town"], ["1", cell], ["2", "Kissi"]]
    text = "\n".join(map(",".join, rows))
    load(text if name == "a.csv" else workbook(*rows), *options, name=name)
    is_exact = options in (["--exact"], ["--type=town=text"])
    assert column(records, "town") == [cell if is_exact else "Kissi", "Kissi"]


def test_json_keeps_its_spaces(load, records):
    load('{"id": 1, "town": " Kissi"}', name="a.jsonl")
    assert column(records, "town") == [" Kissi"]


@pytest.mark.parametrize(
    ("stored", "cell"), [(" a", " a"), (" a", "a"), ("a", "a "), (" ", ""), ("=1", " '=1 ")]
)
def test_spaces_never_make_a_cell_count_as_edited(load, records, stored, cell):
    load(f'{{"id": 1, "town": "{stored}"}}', name="a.jsonl")
    assert "0 records written" in load(f"id,town\n1,{cell}\n").out
    records.update("1", {"town": "edited"})
    assert "0 records written" in load(f"id,town\n1,{cell}\n").out


def test_note_says_how_to_remove_stored_spaces(load, records):
    records.update("1", {"town": " Kissi"})
    assert "--exact" in load("id,town\n1,Kissi\n").err
    load("id,town\n1,Kissi\n", "--exact")
    assert column(records, "town") == ["Kissi"]


def test_export_names_the_type_that_keeps_its_spaces(load, records):
    fields = {"a": " x", "b": "x ", "c": " ", "d": "x"}
    records.update("1", fields)
    text, options = export(records)
    assert "d=text" not in options
    load(text.replace('"1"', '"2"'), *options)
    assert records.values()["2"] == fields


@pytest.mark.parametrize("cell", ["1.250", "1,250"])
@pytest.mark.parametrize("other", ["1.204,5", "12,5 €", "1.204.500"])
def test_another_column_makes_a_cell_ambiguous_but_never_settles_it(load, records, cell, other):
    book = workbook(["id", "qty", "kg"], ["a", 40, 1], ["b", cell, 2], ["c", 7, other])
    said = load(book, code=2, **XLSX).err
    assert all(word in said for word in ("row 3", "ambiguous", "--decimal-mark"))
    load(book, "--decimal-mark=comma", **XLSX)
    assert column(records, "qty") == [40, 1250 if cell == "1.250" else 1.25, 7]


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.csv", 'id,qty,kg\na,1.250,\nb,7,"1.204,5"\n'),
        ("a.jsonl", '{"id": "a", "kg": "1.204,5"}\n{"id": "b", "qty": "1.250"}'),
    ],
)
def test_column_of_text_also_makes_a_cell_ambiguous(load, records, name, content):
    assert "'1.204,5'" in load(content, "--type=qty=number", name=name, code=2).err
    load(content, "--type=qty=integer", name=name)
    assert 1250 in column(records, "qty")


@pytest.mark.parametrize(("own", "other"), [("2.5", "1.204,5"), (7, "1,204.5"), (7, "Smith, 5")])
def test_point_stays_a_decimal_point_without_a_reason_for_doubt(load, records, own, other):
    load(workbook(["id", "qty", "kg"], ["a", 40, 1], ["b", "1.250", 2], ["c", own, other]), **XLSX)
    assert column(records, "qty")[1] == 1.25


def test_text_of_an_export_does_not_make_its_numbers_ambiguous(load, records):
    records.update("1", {"kg": 1.125, "sizes": "1,5"})
    text, options = export(records)
    load(text.replace('"1"', '"2"'), *options)
    assert column(records, "kg") == [1.125, 1.125]


@pytest.mark.parametrize("stored", [{}, {"born": "1980-01-01"}, {"born": 5}])
def test_text_among_the_dates_of_a_workbook_settles_only_its_own_column(load, records, stored):
    records.update("z", stored)
    records.update("y", {"born": "1980-01-01"} if stored else {})
    native = (date(1985, 1, 2), "yyyy-mm-dd")
    rows = [["id", "born", "left"], ["a", native, native], ["b", "04/03/1990", ""]]
    assert "--date-order" in load(workbook(*rows, ["c", "", "31/03/1990"]), code=2, **XLSX).err
    load(workbook(*rows, ["c", "31/03/1990", ""]), **XLSX)
    assert column(records, "born")[:3] == ["1985-01-02", "1990-03-04", "1990-03-31"]

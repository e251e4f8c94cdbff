"""An import does not take a record for a total, a code for an amount, or an edit for no change."""

import re
from datetime import date

import pytest

from akshi_mesh.features.records import survey
from tests.akshi_mesh.features.records import desk_importer
from tests.akshi_mesh.features.records.importer import sheet_rows, workbook
from tests.sandbox.reader.excel_files import xlsx

records = desk_importer.records
load = desk_importer.load
XLSX = {"name": "a.xlsx"}


@pytest.mark.parametrize(
    "rows",
    [
        "Shell,1.79\nTotal,1.79\nBP,1.81\n",
        "Shell,1.79\nTotal,1.80\n",
        "Total,1.80\nShell,1.79\n",
    ],
)
def test_row_that_only_resembles_one_other_row_is_not_skipped_as_a_total(load, rows):
    assert "--skip-totals" in load(f"id,price\n{rows}", code=2).err


def test_total_may_be_off_by_the_rounding_of_its_amounts(load, records):
    load("id,n\na,0.33\nb,0.33\nc,0.33\nTotal,1.03\n", code=2)
    load("id,n\na,0.33\nb,0.33\nc,0.33\nTotal,1.00\n")
    assert list(records.values()) == ["a", "b", "c"]


def test_exported_record_that_equals_a_sum_is_not_skipped(load, records):
    rows = "id,n\nBP,4\nShell,6\nTotal,10\n"
    assert "--exact" in load(rows, "--unescape", code=2).err
    records.update("Total", {"n": "10"})
    load(rows, "--unescape")
    assert list(records.values()) == ["BP", "Shell", "Total"]


def test_last_title_among_titles_is_not_skipped_as_a_remark(load, records):
    rows = "id,year,shelf\nThe Old Man and the Sea,1952,a\nThe Name of the Rose,,\n"
    assert "line 3" in load(rows, code=2).err
    load(rows.replace("The Old Man and the Sea", "Emma"))
    assert list(records.values()) == ["Emma"]


def test_named_last_row_that_adds_up_other_cells_needs_a_decision(load, records):
    parts = [["id", "name", "price"], ["a", "Pot", 4], ["b", "Lid", 6]]
    price = "><f>C2+C3</f><v>10</v></c>"
    assert "row 4" in load(xlsx(sheet_rows(*parts, ["c", "Set", price])), code=2, **XLSX).err
    load(xlsx(sheet_rows(*parts, ["Total", "all parts", price])), **XLSX)
    assert list(records.values()) == ["a", "b"]


def test_codes_among_the_numbers_of_a_workbook_stay_text(load, records):
    codes = ["12E3", "2XXL", "1002 ABC", "+12"]
    load(workbook(["id", "part"], *enumerate([1001, "5 EUR", *codes])), **XLSX)
    assert [fields["part"] for fields in records.values().values()] == [1001, 5, *codes]


@pytest.mark.parametrize("stored", [[1001, "A7"], ["19.50", "20"]])
@pytest.mark.parametrize("code", ["12E3", "2XXL"])
def test_code_stays_text_in_a_field_that_also_has_numbers(load, records, stored, code):
    for record_id, value in zip("ab", stored, strict=True):
        records.update(record_id, {"part": value})
    load(f"id,part\nc,{code}\n")
    assert records.values()["c"] == {"part": code}


def test_date_order_decides_a_text_among_the_dates_of_a_workbook(load, records):
    book = workbook(["id", "day"], ["a", (date(2027, 1, 2), "yyyy-mm-dd")], ["b", "04/03/2027"])
    assert "--date-order" in load(book, code=2, **XLSX).err
    load(book, "--date-order=dmy", **XLSX)
    assert records.values() == {"a": {"day": "2027-01-02"}, "b": {"day": "2027-03-04"}}


@pytest.mark.parametrize("options", [[], ["--type=n=number"]])
def test_decimal_mark_corrects_what_an_earlier_import_has_read(load, records, options):
    load("id,n\na,1.234\n", "--type=n=number")
    load("id,n\na,1.234\n", "--decimal-mark=comma", *options)
    assert records.values() == {"a": {"n": 1234}}


@pytest.mark.parametrize(
    ("stored", "cell", "edited"),
    [
        (1.4e-05, "1e-05", 1e-05),
        (1.4e-05, "1E-05", 1e-05),
        (1.234e-05, "1.23e-05", 1.23e-05),
        (1.234, '"1,234"', 1234),
        ("2027-03-04T10:30:00+02:00", "2027-03-04T10:30Z", "2027-03-04T10:30:00Z"),
        ("2027-03-04T10:30:00Z", "2027-03-04 10:30", "2027-03-04T10:30:00"),
        ("2027-03-04", "3/4/2027", "2027-04-03"),
    ],
)
def test_edit_that_resembles_a_spreadsheets_form_is_written(load, records, stored, cell, edited):
    records.update("a", {"n": stored})
    other = '"1,000.5"' if isinstance(stored, float) else "13/4/2027"
    load(f"id,n\na,{cell}\nb,{other}\n")
    assert records.values()["a"] == {"n": edited}


def test_value_that_a_colleague_has_filled_in_or_cleared_stays(load, records):
    rows = "id,a,b\n1,,x\n"
    load(rows)
    records.update("1", {"a": "filled", "b": None})
    load(rows)
    assert records.values() == {"1": {"a": "filled", "b": None}}


def test_last_column_of_a_sheet_without_a_header_can_be_named(load, records):
    book = workbook(["id", "a"], [1, 2, 3])
    assert "--rename 3=NAME" in load(book, code=2, **XLSX).err
    load(book, "--rename=3=b", **XLSX)
    assert records.values() == {"1": {"a": 2, "b": 3}}


def test_edit_that_has_changed_the_type_of_its_field_stays(load, records):
    load("id,n\na,5\n")
    records.update("a", {"n": 7})
    load("id,n\na,5\n")
    assert records.values() == {"a": {"n": 7}}


def test_padded_id_updates_its_own_record_before_that_of_the_bare_number(load, records):
    records.update("42", {"n": 0})
    records.update("INV-0042", {"n": 0})
    load(workbook(["id", "n"], [(42, '"INV-"0000'), 1]), **XLSX)
    assert records.values() == {"42": {"n": 0}, "INV-0042": {"n": 1}}


def test_id_of_several_columns_updates_the_record_that_has_it_exactly(load, records):
    ids = ["--id=app", "--id=version"]
    load("app,version,n\na,1,x\na,1.0,x\na,1.1,x\n", *ids)
    load("app,version,n\na,1.0,y\n", *ids)
    found = {record_id: fields["n"] for record_id, fields in records.values().items()}
    assert found == {"a/1": "x", "a/1.0": "y", "a/1.1": "x"}


def test_edit_is_compared_with_the_last_import_and_not_the_first(load, records):
    load("id,n\na,first\n")
    load("id,n\na,last\n")
    records.update("a", {"n": "edited"})
    load("id,n\na,last\n")
    assert records.values() == {"a": {"n": "edited"}}
    assert "--overwrite" in load("id,n\na,first\n", code=2).err


@pytest.mark.parametrize("extra", [[3], [3, " "], [3, 4], ["", 4]])
def test_hint_for_the_last_columns_of_a_sheet_works_at_the_first_try(load, records, extra):
    book = workbook(["id", "a"], [1, 2, *extra])
    hint = load(book, code=2, **XLSX).err
    options = [f"--skip-column={number}" for number in re.findall(r"--skip-column (\d+)", hint)]
    load(book, *options, **XLSX)
    assert records.values() == {"1": {"a": 2}}


def test_row_that_has_the_sum_in_only_one_column_is_not_skipped_as_a_total(load):
    rows = "id,pumps,staff\nShell,4,7\nBP,6,9\nTotal,10,12\n"
    assert "--skip-totals" in load(rows, code=2).err


def test_edits_stay_in_records_that_do_not_fit_into_one_answer(load, records, monkeypatch):
    monkeypatch.setattr(survey, "ANSWER_BYTES_MAX", 1)
    rows = "id,n\nc,imported\na,imported\nb,imported\n"
    load(rows)
    for record_id in "abc":
        records.update(record_id, {"n": "edited"})
    load(rows)
    assert records.values() == {record_id: {"n": "edited"} for record_id in "abc"}

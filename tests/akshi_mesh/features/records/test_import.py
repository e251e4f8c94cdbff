"""`records update-many` with files as people bring them, against a real node."""

import json
from contextlib import nullcontext

import pytest

from akshi_mesh.cli import output
from akshi_mesh.client import Add, File, Include
from akshi_mesh.commands.records.importing import checking
from akshi_mesh.features.records.operations import UPDATES_MAX
from tests.akshi_mesh.features.records import importer
from tests.akshi_mesh.features.records.importer import column, sheet_rows, values
from tests.sandbox.reader.excel_files import xlsx

pytestmark = pytest.mark.slow("processes")
node = importer.node
records = importer.records
load = importer.load


@pytest.mark.parametrize("twin", ["Zoë ", " Zoë", "Zoë\xa0", "Zoe\u0308", "\u200bZoë"])
def test_ids_that_look_equal_are_one_id_unless_exact(load, records, twin):
    rows = f"id,n\nZoë,1\n{twin},2\n"
    assert "second time" in load(rows, code=2).err
    assert "--clean-ids" in load(rows, "--exact").err
    assert set(values(records)) == {"Zoë", twin}


@pytest.mark.parametrize(("stored", "given"), [("A1", "A1 "), ("A1 ", "A1"), ("17.0", " 17")])
def test_clean_id_matches_the_record_in_the_journal(load, records, stored, given):
    records.update(stored, {"n": "old"})
    load(f"id,n\n{given},new\n", "--tidy")
    assert values(records) == {stored: {"n": "new"}}
    assert "--clean-ids" in load(f"id,n\n{given},new\n", "--exact").err


def test_id_prefers_its_exact_record(load, records):
    records.update_many({"A1": {"n": "0"}, "A1 ": {"n": "0"}})
    load("id,n\nA1,1\n", "--tidy")
    load("id,n\nA1 ,2\n", "--tidy")
    assert values(records) == {"A1": {"n": "1"}, "A1 ": {"n": "2"}}


def test_id_loses_the_fraction_that_pandas_adds(load, records):
    load("id,n\n17.0,a\n", "--clean-ids")
    load('{"id": 18.0}', name="rows.jsonl")
    load("id,n\n1.0,a\n1.1,b\n", "--clean-ids")
    assert set(values(records)) == {"17", "18", "1.0", "1.1"}


def test_columns_take_the_names_and_types_of_the_journals_fields(load, records):
    fields = {"name": "old", "hours": 1.5, "unit_count": 1, "due": "2027-01-01", "paid": False}
    records.update("1", fields)
    rows = "id,Name,hours,Unit Count,due,paid\n1,new,2.0,3.0,13/03/2027,yes\n"
    load(rows)
    fields = {"due": "2027-03-13", "hours": 2.0, "name": "new", "paid": True, "unit_count": 3}
    assert json.dumps(values(records)) == json.dumps({"1": fields})
    said = load(rows, "--exact").err
    assert all(word in said for word in ("--match-fields", "'Name'", "'hours'"))
    assert values(records)["1"].items() >= {"Name": "new", "hours": "2.0"}.items()


def test_total_row_is_named_and_skipped_with_the_option(load, records):
    rows = "id,name,n\nTotal Care,a,5\nTotal,,5\n"
    assert "line 3" in load(rows, "--skip-totals").err
    assert list(values(records)) == ["Total Care"]
    assert "line 3" in (said := load(rows, "--exact").err)
    assert "--skip-totals" in said
    assert "Total" in values(records)
    assert "--skip-totals" in load("id,name,n\n1,a,5\n,Sum:,5\n", "--exact", code=2).err


def test_only_rows_that_are_not_records_are_skipped_as_totals(load, records):
    rows = "id,name,n\nSum,Ada,1\nGrand total,,1\n,North Total,2\nSource: us,,\ntotal-a,,3\n"
    assert "2 more like it" in load(rows, "--tidy").err
    assert list(values(records)) == ["Sum", "total-a"]


def test_mixed_decimal_marks_are_named_as_ambiguous(load, records):
    rows = 'id,n\n1,1.500\n2,"12,5"\n'
    assert "ambiguous" in load(rows, "--type=n=number", "--tidy", code=2).err
    load(rows, "--type=n=number", "--decimal-mark=comma")
    assert column(records, "n") == [1500, 12.5]


def test_lost_leading_zero_gets_a_note(load, records):
    assert "'01234'" in load("id,zip\n1,01234\n", "--type=zip=integer").err
    assert column(records, "zip") == [1234]


def test_dates_are_stored_as_iso_text(load, records):
    rows = "id,due\n1,04/03/2027\n2,4.3.2027\n3,46450\n"
    assert "--date-order" in load(rows, "--type=due=date", code=2).err
    load(rows, "--type=due=date", "--date-order=dmy")
    assert column(records, "due") == ["2027-03-04"] * 3
    load(rows + "4,12/31/2027\n", "--type=due=datetime")
    assert column(records, "due")[0] == "2027-04-03T00:00:00"
    assert "--type due=date" in load("id,due\n1,04/03/2027\n", "--exact").err


def test_listed_file_is_left_out_with_the_option(node, load, records):
    source = node.process.client.records(f"{records.journal}-source")
    source.update("1", {"n": 1, "photo": File(b"roof")})
    listed = node.must("records", "list", source.journal, "--json").out
    assert "left out" in load(listed, "--skip-files", name="rows.jsonl").err
    assert values(records) == {"1": {"n": 1}}
    assert "--skip-files" in load(listed, name="rows.jsonl").err
    assert "photo" in values(records)["1"]


@pytest.mark.parametrize(
    "text",
    [
        '[{"id": 1, "n": [2]},\n {"id": "b"}]',
        '\ufeff{"@odata.context": "x",\n"value": [{"id": 1, "n": [2]}, {"id": "b"}]}',
        '{"id": 1, "n": [2]}\n{"id": "b"}\n',
    ],
)
def test_json_file_is_imported(load, records, text):
    load(text, name="rows.json")
    assert values(records) == {"1": {"n": [2]}, "b": {}}


def test_workbook_is_imported_with_the_types_of_its_cells(load, records):
    rows = sheet_rows(
        ["Stock in March"],
        ["ID", "name", "qty", "kg", "zip", "due", "paid"],
        [17, " a\nb", 3, 1.125, "01234", 's="1"><v>46450</v></c>', 't="b"><v>1</v></c>'],
        [18, 's="4" t="s"><v>2</v></c>', 4, 2, 12345, 's="1"><v>46450.5</v></c>'],
        ["All", "", "><f>SUM(C3:C4)</f><v>7</v></c>"],
    )
    assert "row 5" in load(xlsx(rows), "--tidy", name="stock.xlsx").err
    first = {"name": "a\nb", "qty": 3, "kg": 1.125, "zip": "01234", "paid": True}
    second = {"name": "106", "qty": 4, "kg": 2, "zip": "12345", "paid": None}
    assert values(records) == {
        "17": first | {"due": "2027-03-04T00:00:00"},
        "18": second | {"due": "2027-03-04T12:00:00"},
    }
    assert "0 records written" in load(xlsx(rows), "--tidy", name="stock.xlsx").out


def test_one_of_several_sheets_must_be_chosen(load, records):
    other = f"<worksheet><sheetData>{sheet_rows(['id'], ['b'])}</sheetData></worksheet>"
    book = xlsx(sheet_rows(["id"], ["a"]), other, "<worksheet/>")
    said = load(book, name="a.xlsx", code=2).err
    assert all(word in said for word in ("--sheet", "'Rents'", "'S1'"))
    load(book, "--sheet=s1", name="a.xlsx")
    assert list(values(records)) == ["b"]


def test_workbook_cell_without_a_value_is_refused(load):
    rows = sheet_rows(["id", "n"], [1, 't="e"><v>#REF!</v></c>'], [2, "><f>A1</f></c>"])
    said = load(xlsx(rows), name="a.xlsx", code=2).err
    assert all(word in said for word in ("#REF!", "formula"))
    load(xlsx(rows)[:300], name="a.xlsx", code=2)


def test_system_columns_are_skipped_unless_they_are_used(load, records):
    rows = "_uuid,__createdAt,_rev,name\nu1,today,3,Ada\n"
    assert "'_rev'" in load(rows, "--id=_uuid", "--rename=__createdAt=created").err
    load('{"_id": "u2", "_rev": "1-a", "name": "Bob"}', name="rows.jsonl")
    assert values(records) == {"u1": {"created": "today", "name": "Ada"}, "u2": {"name": "Bob"}}


def test_mark_of_a_deleted_record_is_not_skipped_as_a_system_column(load):
    assert "_deleted" in load('{"id": 1, "_deleted": true}', name="rows.jsonl", code=2).err


@pytest.mark.parametrize("header", ["x" * 65, '"two\nlines"', "", "b"])
def test_unusable_header_can_be_renamed_or_skipped(load, records, header):
    rows = f"id,b,{header},c\n1,2,3,4\n"
    said = load(rows, code=2).err
    assert all(word in said for word in ("--rename 3=", "--skip-column 3"))
    load(rows, "--skip-column=3")
    assert values(records) == {"1": {"b": "2", "c": "4"}}
    load(rows, "--rename=3=a")
    assert column(records, "a") == ["3"]


def test_options_match_a_column_in_any_case(load, records):
    load("id,PAID,Old Name\n1,yes,2\n", "--type=paid=boolean", "--rename=old_name=n")
    assert values(records) == {"1": {"PAID": True, "n": "2"}}


def test_formatted_numbers_are_read(load, records):
    rows = 'id,n\n1,"1,200"\n2,1 200\n3,$19.5\n4,n/a\n'
    assert "--empty" in load(rows, "--type=n=number", code=2).err
    load(rows, "--type=n=number", "--empty=n/a")
    assert column(records, "n") == [1200, 1200, 19.5, None]


@pytest.mark.parametrize("title", ["Stock, March\n\n", "Stock;;\nBy:;Ada;\n;;\n"])
def test_rows_above_the_header_are_named(load, records, title):
    rows = f"{title}sku;name;n\n1;a;2\n"
    assert "'sku', 'name', 'n'" in load(rows, code=2).err
    assert "above the header" in load(rows, "--id=sku").err
    assert values(records) == {"1": {"name": "a", "n": "2"}}


def test_header_line_can_be_named(load, records):
    rows = "ID,4711\nid,name,n\n1,a,2\n"
    assert "--header-line" in load(rows, code=2).err
    load(rows, "--header-line=2")
    assert values(records) == {"1": {"name": "a", "n": "2"}}


def test_one_run_lists_twenty_bad_cells_and_counts_the_rest(load):
    rows = "id,a,b\n" + "".join(f"{n},bad{n},bad\n" for n in range(20))
    said = load(rows, "--type=a=number", "--type=b=date", code=2).err
    assert (said.count("'bad"), "20 more" in said) == (20, True)


def test_deleted_id_is_found_before_the_first_write_and_can_be_skipped(load, records):
    records.update("gone", {"n": "0"})
    records.delete("gone")
    rows = "id,n\n" + "".join(f"{n},1\n" for n in [*range(UPDATES_MAX), "gone"])
    assert "--skip-deleted" in load(rows, code=2).err
    assert "'gone'" in load(rows, "--skip-deleted").err
    assert len(values(records)) == UPDATES_MAX
    assert "0 records written" in load(rows, "--skip-deleted").out


@pytest.mark.parametrize("force", [[], ["--force"]])
def test_counters_and_sets_are_written_only_as_a_stock_take(load, records, force):
    records.update("1", {"qty": Add(3), "tags": Include("a")})
    rows = 'id,qty,tags,name\n1,8,"[""b""]",x\n'
    assert "--stock-take" in load(rows, *force).err
    assert values(records) == {"1": {"qty": 3, "tags": ["a"], "name": "x"}}
    load(rows, "--stock-take=qty", *force)
    assert values(records) == {"1": {"qty": 8, "tags": ["a"], "name": "x"}}
    assert "0 records written" in load(rows, "--stock-take=qty").out
    load(rows.replace("8", "9"), *force)
    assert column(records, "qty") == [8]
    load(rows, "--stock-take=qyt", code=2)


def test_stock_take_leaves_a_counter_whose_cell_is_empty(load, records):
    records.update_many({"1": {"qty": Add(3)}, "2": {"qty": Add(4)}})
    assert "not counted" in load("id,qty\n1,\n2,0\n", "--stock-take=qty").err
    assert column(records, "qty") == [3, 0]


def test_unescape_removes_one_apostrophe(load, records):
    rows = "id,'=a,b\n'-1,'=1+1,''tis\n"
    load(rows, "--unescape")
    assert values(records) == {"-1": {"=a": "=1+1", "b": "'tis"}}
    assert "--unescape" in load(rows, "--exact").err


def test_import_with_a_key_is_repeated_after_a_delete(load, records):
    load("id,n\n1,a\n", "--idempotency-key=k")
    records.delete("1")
    assert "0 records written" in load("id,n\n1,a\n", "--idempotency-key=k").out


def test_repeated_stock_take_with_a_key_keeps_later_changes_and_says_why(load, records):
    records.update("1", {"qty": Add(3)})
    options = "--stock-take=qty", "--idempotency-key=k"
    load("id,qty\n1,8\n", *options)
    records.update("1", {"qty": Add(-1)})
    assert "imported already" in load("id,qty\n1,8\n", *options, code=2).err
    assert column(records, "qty") == [7]


def test_only_sheet_with_the_id_column_is_chosen(load, records):
    other = f"<worksheet><sheetData>{sheet_rows(['ID'], ['b'])}</sheetData></worksheet>"
    assert "'S1'" in load(xlsx(sheet_rows(["Notes"], ["a"]), other), name="a.xlsx").err
    assert list(values(records)) == ["b"]


def test_column_without_a_name_can_be_the_id(load, records):
    load(",name,n\n1,a,2\n2,b,3\n", "--rename=1=id")
    assert column(records, "name") == ["a", "b"]


def test_text_in_json_is_converted_like_a_cell(load, records):
    lines = '{"id": 1, "qty": "３", "due": "13/03/2027", "zip": 1234}\n{"id": 2, "qty": 4}'
    load(lines, "--type=qty=integer", "--type=due=date", "--type=zip=text", name="a.jsonl")
    assert values(records) == {"1": {"qty": 3, "due": "2027-03-13", "zip": "1234"}, "2": {"qty": 4}}
    load('{"id": 1, "QTY": "5"}', "--tidy", name="a.jsonl")
    assert column(records, "qty") == [5, 4]
    assert "--match-fields" in load('{"id": 1, "qty": "6"}', name="a.jsonl").err
    load('{"id": 1}', "--type=qty=integer", name="a.jsonl", code=2)


def test_each_pass_shows_its_progress(load, monkeypatch):
    shown = {}
    monkeypatch.setattr(checking, "STEP_ROWS", 2)
    monkeypatch.setattr(
        output, "progress", lambda what: nullcontext(lambda text: shown.update({what: text}))
    )
    load("id\na\nb\n")
    load("id,n\na,1\nb,1\n")
    counted = dict.fromkeys(("checking", "comparing", "writing"), "2 of 2 rows")
    assert shown == {"reading": "2 rows", **counted}


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("rows.jsonl", '{"id": "a", "price": LONG}'),
        ("array.json", '[{"id": "a", "price": LONG}]'),
        ("response.json", '{"count": 1,\n"results": [{"id": "a", "price": LONG}]}'),
    ],
)
def test_number_that_a_float_would_round_is_refused(load, records, name, content):
    long = "40.000000000000000321"
    assert "would be rounded" in load(content.replace("LONG", long), name=name, code=2).err
    load(content.replace("LONG", f'"{long}"'), name=name)
    assert values(records) == {"a": {"price": long}}


@pytest.mark.parametrize(
    ("kind", "cell"),
    [("number", "LONG"), ("json", "LONG"), ("array", "[LONG]"), ("object", '"{""a"": LONG}"')],
)
def test_number_in_a_cell_that_a_float_would_round_is_refused(load, kind, cell):
    content = f"id,price\na,{cell}\n"
    options = ("--type", f"price={kind}")
    refused = load(content.replace("LONG", "40.000000000000000321"), *options, code=2)
    assert "would be rounded" in refused.err
    load(content.replace("LONG", "40.500000000000000000"), *options)

"""An import without options stores what the sheet shows, or writes nothing and names the cell."""

import json
from datetime import datetime

import pytest

from akshi_mesh.client import File
from tests.akshi_mesh.features.records import importer
from tests.akshi_mesh.features.records.importer import column, sheet_rows, values, workbook
from tests.sandbox.reader.excel_files import xlsx

pytestmark = pytest.mark.slow("processes")
node = importer.node
records = importer.records
load = importer.load
XLSX = {"name": "a.xlsx"}


@pytest.fixture
def exported(node, records, tmp_path):
    def exported(*options):
        path = tmp_path / "out.csv"
        node.must("records", "export", records.journal, f"--output={path}", *options)
        return path.read_bytes().decode()

    return exported


@pytest.mark.parametrize(
    "rows",
    [
        "A1,4\nA2,6\nTotal,10\n",
        "Total,10\nA1,4\nA2,6\n",
        "A1,4\nSubtotal,4\nA2,6\nSubtotal,6\nGrand total,10\n",
        'A1,"1.200,50 €"\nA2,"0,25 €"\nSumme,"1.200,75 €"\n',
    ],
)
def test_row_that_is_the_sum_of_the_others_is_skipped(load, records, rows):
    assert "skipped the total" in load(f"id,n\n{rows}").err
    assert list(values(records)) == ["A1", "A2"]


@pytest.mark.parametrize(("last", "label"), [("Total,11", "Total"), ("Total Q1,10", "Total Q1")])
def test_row_that_may_be_a_total_needs_a_decision(load, records, last, label):
    rows = f"id,n\nA1,4\nA2,6\n{last}\n"
    said = load(rows, code=2).err
    assert all(word in said for word in ("line 4", "--skip-totals", "--exact"))
    load(rows, "--skip-totals")
    assert list(values(records)) == ["A1", "A2"]
    load(rows, "--exact")
    assert label in values(records)


def test_ids_that_become_equal_are_refused_in_a_table_but_not_in_json(load, records):
    assert "--exact" in load("id,n\na,1\na ,2\n", code=2).err
    load('{"id": "a"}\n{"id": "a "}\n{"id": "Total", "n": 1}', name="a.jsonl")
    assert set(values(records)) == {"a", "a ", "Total"}


@pytest.mark.parametrize("options", [[], ["--exact"]])
def test_point_among_decimal_commas_is_ambiguous(load, options):
    rows = 'id,price\na,"2,50"\nb,1.200\nc,"3,75"\n'
    assert "ambiguous" in load(rows, "--type=price=number", *options, code=2).err


@pytest.mark.parametrize("options", [[], ["--semicolons"]])
def test_export_changes_nothing_when_it_is_imported(load, records, exported, options):
    first = {"n": 4, "ok": True, "tel": "+46 70 123", "x": "5", "t": "", "f": 4.0, "e": "#N/A"}
    second = {"n": 1.125, "x": 5, "t": "a;=1\n-b", "id": "c", "l": [1, {"a": None}], "f": "x"}
    records.update_many({"a": first, " a": second, "Total": {"n": 9}, "-1": {"l": File(b"1")}})
    assert "0 records written" in load(exported(*options)).out


def test_edit_of_an_export_gets_the_type_of_its_field(load, records, exported):
    records.update("a", {"n": 4, "ok": True, "tel": "+46 70 123", "t": "a;=1"})
    edited = exported().replace("4,", "5,").replace("true", "FALSE")
    load(edited.replace(" 123", " 723").replace("=1", "=7"))
    assert values(records) == {"a": {"n": 5, "ok": False, "tel": "+46 70 723", "t": "a;=7"}}


@pytest.mark.parametrize(
    ("stored", "saved"),
    [
        ("7312345678901", "7.31235E+12"),
        (7312345678901, "7.31235E+12"),
        ("01234", "1234"),
        ("1234567890123456", "1234567890123450"),
        ("19.50", "19.5"),
        ("12E3", "1.20E+04"),
        (1 / 3, "0.333333333"),
        ("true", "TRUE"),
        ("2027-03-04", "3/4/2027"),
        ("2027-03-04 10:30:15", "3/4/2027 10:30"),
        ("1-2", "2-Jan"),
        ("9:05", "09:05:00"),
    ],
)
def test_spreadsheets_form_of_the_stored_value_changes_nothing(load, records, stored, saved):
    records.update("a", {"code": stored})
    assert repr(saved) in load(f"id,code\na,{saved}\n").err
    assert column(records, "code") == [stored]
    load(f"id,code\na,{saved}\n", "--exact")
    assert column(records, "code") == [saved]


@pytest.mark.parametrize(
    ("stored", "edited"),
    [("1234", "01234"), ("1.1", "1.10"), (3.14159, 3.14), (1798761600123456, 1798761600123457)],
)
def test_edit_that_no_spreadsheet_makes_is_written(load, records, stored, edited):
    records.update("a", {"code": stored})
    load(f"id,code\na,{edited}\n")
    assert column(records, "code") == [edited]


def test_id_that_a_spreadsheet_has_changed_creates_no_record(load, records):
    assert "rounded" in load("id,n\n4.00638E+12,1\n", code=2).err
    records.update("007", {"n": "1"})
    assert "0 records written" in load("id,n\n7,1\n").out
    assert "'007'" in load("id,n\n7,2\n", code=2).err
    load("id,n\n007,1\n7,2\n")
    assert values(records) == {"007": {"n": "1"}, "7": {"n": "2"}}


@pytest.mark.parametrize("key", [[], ["--idempotency-key=k"]])
def test_later_edit_is_kept_unless_the_cell_has_changed_too(load, records, key):
    load("id,a,b,c\n1,x,x,x\n")
    records.update("1", {"a": "edited", "b": "edited", "d": "new"})
    assert "'a'" in load("id,a,b,c\n1,x,x,x\n").err
    assert values(records)["1"] == {"a": "edited", "b": "edited", "c": "x", "d": "new"}
    rows = "id,a,b,c,d\n1,x,y,y,y\n"
    said = load(rows, *key, code=2).err
    assert all(word in said for word in ("line 2", "'b'", "--overwrite"))
    load(rows, "--overwrite", *key)
    assert values(records)["1"] == {"a": "edited", "b": "y", "c": "y", "d": "y"}
    assert "0 records written" in load(rows, *key).out
    load(rows, "--force")
    assert column(records, "a") == ["x"]


def test_stray_quotes_in_tsv_do_not_join_rows(load, records):
    rows = 'id\tname\n1\t"5 inch nail\n2\tscrew\n3\tbolt 3"\n4\tnut\n'
    assert "--keep-quotes" in load(rows, name="a.tsv", code=2).err
    load(rows, "--no-keep-quotes", name="a.tsv")
    assert len(values(records)) == 2
    load(rows, "--keep-quotes", name="a.tsv")
    assert len(values(records)) == 4


def test_excels_zero_booleans_and_errors_are_understood(load, records):
    load("id,n,ok\n1, $-   ,WAHR\n2,$5,FALSCH\n", "--type=n=number", "--type=ok=boolean")
    assert values(records) == {"1": {"n": 0, "ok": True}, "2": {"n": 5, "ok": False}}
    for error in ("#DIV/0!", "#DIVISION/0!", "#SAKNAS!", "#VÄRDEFEL!", "#NUL!", "#ÜBERLAUF!"):
        assert error in load(f"id,other\n1,{error}\n", code=2).err


def test_repeated_row_is_skipped_only_with_the_option(load, records):
    assert "--skip-repeats" in load("id,n\n1,a\n1,a\n", code=2).err
    load("id,n\n1,a\n1,b\n", "--skip-repeats", code=2)
    load("id,n\n1,a\n1,a\n", "--skip-repeats")
    assert values(records) == {"1": {"n": "a"}}


def test_several_columns_form_distinct_ids(load, records):
    load("a,b\nx/y,z\nx,y/z\nx%2Fy,z\n", "--id=a", "--id=b")
    load('{"a": "x", "b": 1}', "--id=a", "--id=b", name="a.jsonl")
    assert set(values(records)) == {"x%2Fy/z", "x/y%2Fz", "x%252Fy/z", "x/1"}
    assert values(records)["x%2Fy/z"] == {"a": "x/y", "b": "z"}
    assert "is empty" in load("a,b\nx,\n", "--id=a", "--id=b", code=2).err


def test_decimal_keeps_every_digit_also_in_later_imports(load, records):
    load('id,p\n1,"1.234,50 €"\n2,"0,1000000000000000055"\n', "--type=p=decimal")
    load('id,p\n3,"2,50 €"\n')
    assert column(records, "p") == ["1234.50", "0.1000000000000000055", "2.50"]


def test_formula_that_was_never_calculated_is_refused_unless_it_is_a_total(load, records):
    assert "no stored result" in load(workbook(["id", "n"], [1, "=2*3"]), code=2, **XLSX).err
    load(workbook(["id", "n"], [1, 2], [2, 0], ["All", "=SUM(B2:B3)"]), **XLSX)
    assert values(records) == {"1": {"n": 2}, "2": {"n": 0}}


def test_last_row_with_a_formula_that_records_have_too_needs_a_decision(load):
    sums = [[line, f"><f>SUM(B2:B{line - 1})</f><v>{line}</v></c>"] for line in (4, 5)]
    cells = [["id", "n"], [2, 1], [3, 1], *sums]
    assert "row 5" in load(xlsx(sheet_rows(*cells)), code=2, **XLSX).err


def test_merged_cell_fills_its_rows_unless_it_may_be_an_amount(load, records):
    rows = ["order", "id", "paid", "fee"], [4711, "a", True, 5], ["", "b", "", 1]
    load(workbook(*rows, merged=["A2:A3", "C2:C3"]), **XLSX)
    assert json.dumps(values(records)["b"]) == '{"fee": 1, "order": 4711, "paid": true}'
    book = workbook(*rows, merged=["A2:A3", "D2:D3"])
    assert "row 3: column 'fee'" in load(book, code=2, **XLSX).err
    load(book, "--type=fee=integer", **XLSX)
    assert column(records, "fee") == [5, 5]


def test_long_integers_keep_their_digits(load, records):
    numbers = [1798761600123456, 1798761600123457]
    load(workbook(["id", "n"], *([number, number] for number in numbers)), **XLSX)
    assert values(records) == {str(number): {"n": number} for number in numbers}


def test_format_that_pads_with_zeros_gives_text(load, records):
    records.update("43", {"n": 0})
    code = '"INV-"0000'
    first = [(42, code), (21341234, "00000-0000"), (5, '0 "kg"')]
    load(workbook(["id", "zip", "n"], first, [(43, code), "", (7, "#,##0.00")]), **XLSX)
    assert values(records) == {"43": {"n": 7}, "INV-0042": {"zip": "02134-1234", "n": 5}}


def test_times_keep_their_fraction_and_their_sign(load, records):
    late = (datetime.fromisoformat("2027-03-04T23:59:59.700"), "yyyy-mm-dd hh:mm:ss")
    laps = [(seconds / 86_400, "m:ss.00") for seconds in (83.45, 83.04)]
    load(workbook(["id", "at", "a", "b", "d"], [1, late, *laps, (-1 / 16, "[h]:mm")]), **XLSX)
    times = {"a": "00:01:23.450", "b": "00:01:23.040", "d": "-01:30:00"}
    assert values(records) == {"1": {"at": "2027-03-04T23:59:59.700", **times}}


def test_two_currency_formats_in_a_column_are_refused(load):
    book = workbook(["id", "n"], [1, (10, "[$€-407]0")], [2, (1500, "[$¥-411]0")])
    assert "row 3" in load(book, code=2, **XLSX).err


def test_row_of_units_under_a_merged_header_is_not_a_record(load, records):
    load(workbook(["id", "weight"], ["", "kg"], ["a", 5], merged=["A1:A2"]), **XLSX)
    assert values(records) == {"a": {"weight": 5}}


def test_numbers_stay_numbers_beside_a_text(load, records):
    load(workbook(["id", "qty"], [1, 5], [2, "n/a"], [3, 12]), **XLSX)
    load(workbook(["id", "qty"], [1, 5], [2, "n/a"], [3, "(13)"]), **XLSX)
    assert column(records, "qty") == [5, "n/a", -13]

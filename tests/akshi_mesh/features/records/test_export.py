"""The files of an export, as Python's own parsers read them."""

import csv
import io
import json
import random

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.records import export
from akshi_mesh.features.records.escaping import escaped, unescaped
from akshi_mesh.features.records.export import ExportFormat, RecordExport

VERSION = "1234567890123456789012345678e123"  # a spreadsheet would take it for a number
CELL = f"v{VERSION}"


def exported(values, file_format=ExportFormat.CSV, **more):
    """Return the export of `values`, which has the fields by ID, and its bytes."""
    records = [
        {"id": record_id, "value": value, "version": VERSION, "files": {}, "conflicts": {}, **more}
        for record_id, value in values.items()
    ]
    file = io.BytesIO()
    result = RecordExport(io.BytesIO(), file_format)
    result.add(records)
    result.write(file)
    return result, file.getvalue()


def rows_of(data, delimiter=","):
    return list(csv.reader(io.StringIO(data.decode("utf-8-sig"), newline=""), delimiter=delimiter))


def test_csv_has_a_bom_crlf_and_a_column_for_a_field_of_any_record():
    _, data = exported({"007": {"n": -2, "name": "Zoë; a"}, "b": {"ok": True, "n": None}})
    lines = (
        '"id","n","name","ok","_version"',
        f'"007",-2,"Zoë; a",,"{CELL}"',
        f'"b",,,true,"{CELL}"',
        "",
    )
    assert data == "\r\n".join(lines).encode("utf-8-sig")


@pytest.mark.parametrize(
    "text", ["=1+1", "+49 30", "-1+1", "@SUM(A1)", " =1", "\u00a0=1", "'a", "\uff1d1", "-"]
)
def test_text_that_could_be_a_formula_gets_an_apostrophe_also_as_an_id_or_a_header(text):
    _, data = exported({text: {text: text}})
    assert rows_of(data) == [["id", f"'{text}", "_version"], [f"'{text}", f"'{text}", CELL]]


@pytest.mark.parametrize("text", ["a=1", "-5", "-19.50", "2030-01-31", "it's"])
def test_other_text_is_unchanged(text):
    assert rows_of(exported({"a": {"x": text}})[1])[1] == ["a", text, CELL]


@pytest.mark.parametrize("text", ["a{}=1+1", "a\n@SUM(A1)", 'a{}"=1+1'])
@pytest.mark.parametrize(
    ("file_format", "other"), [(ExportFormat.CSV, ";"), (ExportFormat.SEMICOLONS, ",")]
)
def test_other_delimiter_exposes_no_formula(file_format, other, text):
    _, data = exported({"a": {"x": text.format(other)}}, file_format)
    assert not any(cell.startswith(("=", "@")) for row in rows_of(data, other) for cell in row)


def test_any_escaped_text_is_restored():
    draw = random.Random(1)
    for _ in range(5_000):
        text = "".join(draw.choices("=-',;\"\n a1", k=draw.randrange(7)))
        assert unescaped(escaped(text)) == unescaped(escaped(text), is_export=True) == text


def test_import_options_name_the_type_of_each_column_that_is_not_text():
    first = {"i": 1, "f": 0.5, "b": True, "l": [1], "t": "01", "d": "2030-01-31", "m": "5", "-": 1}
    result, _ = exported({"a": first, "b": {"m": 5, "t": None}})
    types = ["i=integer", "f=number", "b=boolean", "l=json", "d=date", "m=json"]
    flags = [word for kind in types for word in ("--type", kind)]
    assert result.import_options() == ["--unescape", *flags, "--type=-=integer"]


def test_semicolons_come_with_decimal_commas_that_cannot_be_read_as_thousands():
    _, data = exported({"a": {"x": 1.5}, "b": {"x": 1.125}, "c": {"x": 2}}, ExportFormat.SEMICOLONS)
    assert [row[1] for row in rows_of(data, ";")] == ["x", "1,5", "1,1250", "2"]


@pytest.mark.parametrize(
    ("file_format", "expected"),
    [(ExportFormat.CSV, '"a",14.10,197.04,'), (ExportFormat.SEMICOLONS, '"a";14,10;197,04;')],
)
def test_decimal_text_is_written_like_the_other_numbers(file_format, expected):
    result, data = exported(
        {"a": {"cost": "14.10", "kg": 197.04}, "b": {"cost": "-3"}}, file_format
    )
    assert data.decode().splitlines()[1].startswith(expected)
    assert result.import_options()[1:] == ["--type", "cost=decimal", "--type", "kg=number"]


@pytest.mark.parametrize("texts", [["69001", "75001"], ["1.5", "01.5"], ["1.5", "1.5.2"]])
def test_codes_stay_text(texts):
    result, data = exported({text: {"x": text} for text in texts}, ExportFormat.SEMICOLONS)
    assert all(f';"{text}";' in data.decode() for text in texts)
    assert result.import_options() == ["--unescape"]


def test_postal_codes_stay_text_beside_a_column_of_decimals():
    result, data = exported({"a": {"cost": "14.10", "zip": "69001"}}, ExportFormat.SEMICOLONS)
    assert ';14,10;"69001";' in data.decode()
    assert result.import_options()[1:] == ["--type", "cost=decimal"]


@pytest.mark.parametrize("name", ["id", "ID"])
def test_field_called_id_does_not_hide_the_id(name):
    result, data = exported({"a": {name: "b"}}, ExportFormat.JSON_LINES)
    assert json.loads(data) == {"_id": "a", name: "b", "_version": CELL}
    assert result.import_options() == ["--id", "_id"]


def test_notes_count_what_is_left_out_or_changed():
    value = {"photo": {"name": "a.jpg"}, "key": "[redacted]", "raw": "a\0", "long": "x" * 40_000}
    result, data = exported({"a": value}, files={"photo": "place"}, conflicts={"key": []})
    assert rows_of(data)[0] == ["id", "key", "raw", "long", "_version"]
    assert b"\0" not in data
    said = "\n".join(result.notes())
    for words in ("history", "1 file", "conflicts in 1 record", "[redacted]", "NUL", "32,767"):
        assert words in said
    assert len(exported({"a": {"n": 1}})[0].notes()) == 1


def test_only_csv_limits_the_number_of_columns(monkeypatch):
    monkeypatch.setattr(export, "COLUMNS_MAX", 4)
    values = {name: {name: 1} for name in "abc"}
    with pytest.raises(BadRequest):
        exported(values)
    assert len(exported(values, ExportFormat.JSON_LINES)[1].splitlines()) == 3


@pytest.mark.parametrize("file_format", ExportFormat)
def test_integer_that_an_import_refuses_is_exact_and_gets_a_note(file_format):
    result, data = exported({"a": {"x": [10**30]}, "b": {"x": [2**62, "9" * 30]}}, file_format)
    assert str(10**30).encode() in data
    assert "refuse 1 " in result.notes()[-1]


@pytest.mark.parametrize("sign", "=+-@\uff1d\uff0b\uff0d\uff20")
def test_formula_gets_an_apostrophe_after_each_delimiter_and_line_break(sign):
    for separator in ",;\t\r\n":
        assert escaped(f"a{separator}{sign}b") == f"a{separator}'{sign}b"

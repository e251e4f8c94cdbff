"""Files of inputs, as people save them, give the clean file's inputs or an error with a line."""

import csv
import io
import json
import random
import re
from dataclasses import dataclass

import pytest

from akshi_mesh.client.batch import inputs
from akshi_mesh.errors import UsageError
from sandbox.sdk.python.akshi_schema.cells import read_row
from sandbox.sdk.python.akshi_schema.convert import shape_of
from sandbox.sdk.python.akshi_schema.plain import Mismatch

CSV = "id,text\n1,Die Miete für die Wohnung beträgt mehr als für die Gäste möglich wäre\n2,\n"
ROWS = list(csv.DictReader(io.StringIO(CSV)))


def parts(content, file_format="csv", encoding=None, note=lambda text: None, **options):
    file = io.BytesIO(content.encode() if isinstance(content, str) else content)
    return list(
        map(json.loads, inputs.InputFile(file, "in", file_format, encoding, note, **options))
    )


def values(*args, **options):
    return [part.get("text", part.get("data")) for part in parts(*args, **options)]


@pytest.mark.parametrize(
    "content",
    [
        *(CSV.encode(name) for name in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252")),
        *(CSV.replace("\n", end) for end in ("\r\n", "\r", "\r\r\n", ",,\n", "\n,\n")),
        *(CSV.replace(",", delimiter) for delimiter in (";", "\t", "|", ", ")),
        "sep=;\n" + CSV.replace(",", ";"),
        f"\n{CSV}\x1a",
        CSV.rstrip(),
        *(title + CSV for title in ("Report\n\n", "Report,\n", "Report\n")),
        CSV + "id,text\n",
        CSV.replace("id,", "id ,") + "id ,text\n",
    ],
    ids=lambda _: "",
)
def test_saved_csv_gives_the_clean_rows(content):
    assert values(content) == ROWS


@pytest.mark.parametrize(
    ("encoding", "cells"),
    [
        ("cp1250", "Łódź;Gdańsk"),
        ("cp1250", "Plzeň;Kůň"),
        ("cp1252", "à côté;Noël"),
        ("cp1252", "Vis;Crème"),
        ("cp1252", "Müller;Köln\n" * 20 + "Ø12;m²"),
        ("cp1252", "Åsa;Malmö"),
        ("cp1254", "Çelik;Işık"),
    ],
    ids=lambda value: value[:9],
)
def test_encoding_whose_words_look_right_in_the_hint_gives_the_text(encoding, cells):
    text = f"a;b\n{cells}\n"
    with pytest.raises(UsageError) as caught:
        values(text.encode(encoding))
    offers = re.findall(r"--encoding (\S+) for '(.*?)'", caught.value.hint)
    [right] = [name for name, words in offers if all(word in text for word in words.split())]
    assert values(text.encode(encoding), encoding=right) == values(text)


def test_row_is_marked_with_its_delimiter_and_its_cells_are_not_converted():
    row = {"data": {"a": "1,5", "b": "007"}, "metadata": {"akshi": {"csv": ";"}}}
    assert parts("a;b\n1,5;007\n") == [row]


@pytest.mark.parametrize(
    ("cells", "reading"),
    [
        (["1.200", "1.234,50"], "1200"),
        (["1.200", "2,50"], None),
        (["1,200", "7"], ["1200", "1.200"]),
        (["$5", "$6"], "5"),
        (["$5", "€6"], None),
        (["04/03/2027", "31/03/2027"], "2027-03-04"),
    ],
)
def test_cell_that_depends_on_its_column_is_sent_with_its_reading(cells, reading):
    first, _ = parts("id,n\n" + "".join(f'1,"{cell}"\n' for cell in cells))
    assert first["data"]["n"] == cells[0]
    assert first["metadata"]["akshi"]["readings"] == {"n": reading}


@dataclass
class Weighed:
    kg: float


@dataclass
class Counted:
    kg: int


def test_decimal_comma_in_another_column_leaves_a_point_to_whole_numbers():
    def read(kind, other):
        first, _ = parts(f'kg,price\n1.250,\n7,"{other}"\n')
        return read_row(first["data"], shape_of(kind), ",", first["metadata"]["akshi"]["readings"])

    assert read(Weighed, "1,204.5") == Weighed(1.25)
    assert read(Counted, "1.204,5") == Counted(1250)
    with pytest.raises(Mismatch, match="ambiguous"):
        read(Weighed, "1.204,5")


def test_punctuation_in_a_single_column_is_not_a_delimiter():
    assert values("text\na; b\nc\n") == [{"text": "a; b"}, {"text": "c"}]


def test_index_column_of_pandas_is_accepted():
    assert values(",a\n0,x\n") == [{"": "0", "a": "x"}]


def test_lines_end_only_at_line_breaks_and_blank_ones_are_reported():
    notes = []
    assert values(" a\u2028b\r\n\nc", "lines", note=notes.append) == [" a\u2028b", "c"]
    assert notes == ["in: blank lines are not inputs; skipped 1"]


def test_json_lines_may_hold_any_value_and_be_concatenated():
    assert values('\ufeff{"a": 1}\r\n\ufeff[2]\nnull\n"x"', "jsonl") == [{"a": 1}, [2], None, "x"]


def test_encoding_is_detected_far_into_the_file_or_can_be_named():
    late = "x" * 100_000 + "\n" + ROWS[0]["text"]
    assert values(late.encode("cp1252"), "lines") == late.split("\n")
    assert values("ж".encode("koi8-r"), "lines", "koi8-r") == ["ж"]
    with pytest.raises(UsageError, match="unknown encoding"):
        values("a", "lines", "klingon")


@pytest.mark.parametrize(
    ("file_format", "content", "message"),
    [
        ("csv", 'a,b\n"1\n1",2\n3,4,5\n', "line 4: the number of cells is 3"),
        ("csv", "sep=;\na;b\n1\n", "line 3: the number of cells is 1"),
        ("csv", 'a,b\n1,"2\n3,4\n', "line 2: bad quoting"),
        ("csv", "text\nhello, world\nfoo, bar\n", "line 2: the number of cells"),
        ("csv", 'a\tb\n1\t"5 in\n2\t3"\n', "line 2: a quoted cell spans 2 lines"),
        ("csv", "Report,\na,b\n", "line 2: the number of cells"),
        ("csv", "Report, May\na;b\n1;2\n", "line 2: the number of cells"),
        ("csv", "a,b,b\n", "line 1: the header repeats the name 'b'"),
        ("csv", "a,b\n", "no inputs"),
        ("lines", "", "no inputs"),
        ("csv", "a,,b\n1,2,3\n", "line 2: column 2"),
        ("csv", b"PK\3\4\x14\0\0\0\0\0", "line 1: the file is not text"),
        ("jsonl", '1\n\n{"a": 1},\n', "line 3: not JSON"),
        ("jsonl", '{"a": NaN}', "line 1: NaN"),
        ("jsonl", '"\\ud800"', "line 1: a string is not valid"),
        ("jsonl", "[" * 40 + "]" * 40, "line 1: JSON is nested"),
        ("lines", "äöüäöü\n".encode() + b"\xe4\n", "line 2: the text is not valid utf-8"),
        ("lines", "a\n" + "x" * 200_001, "line 2: an input is limited to"),
        ("lines", '"' * 150_000, "line 1: an input is limited to"),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_malformed_file_is_refused_by_line(file_format, content, message, monkeypatch):
    monkeypatch.setattr(inputs, "BLOB_BYTES_MAX", 200_000)
    with pytest.raises(UsageError, match=message):
        parts(content, file_format)


def test_any_written_table_is_read_back():
    chance = random.Random(1)
    for _ in range(200):
        names = list("abcd"[: chance.randint(2, 4)])
        rows = [
            {name: "".join(chance.choices(' ,;|\t"\r\né', k=4)) + "x" for name in names}
            for _ in range(3)
        ]
        text = io.StringIO()
        writer = csv.DictWriter(text, names, delimiter=chance.choice(",;\t|"))
        writer.writeheader()
        writer.writerows(rows)
        assert values(text.getvalue(), keep_quotes=False) == rows


@pytest.mark.parametrize("file_format", ["lines", "jsonl", "csv"])
@pytest.mark.parametrize("keep_quotes", [False, True])
def test_any_bytes_give_inputs_or_a_line_number(file_format, keep_quotes):
    chance = random.Random(2)
    pieces = [*(bytes([byte]) for byte in b'a1,;"\n\r []{}\\\0'), b"sep=", b"\xff\xfe", b"\xc3\xa9"]
    errors = []
    for _ in range(150):
        try:
            content = b"".join(chance.choices(pieces, k=chance.randint(0, 8)))
            parts(content, file_format, keep_quotes=keep_quotes)
        except UsageError as error:
            errors.append(str(error))
    assert 0 < len(errors) < 150
    assert all(error.startswith("in, line ") for error in errors)


@pytest.mark.parametrize(
    ("header", "schema"),
    [
        ("id,Weight KG,EXPRESS", {"properties": {"weight_kg": {}, "express": {}}}),
        ("weight_kg", {"properties": {"weight_kg": {}, "express": {}}}),
        (",weight_kg", {"properties": {"weight_kg": {}, "express": {}}}),
        ("id", {"properties": {"weight_kg": {}}, "required": ["weight_kg"]}),
        ("id", {"properties": ["weight_kg"]}),
        ("id", {"properties": {"weight_kg": {}}, "required": 7}),
        ("id", {"properties": {"kind": {"enum": ["parcel"]}}}),
        ("id,to", {"anyOf": [{"properties": {"to": {}}}, {"properties": {"place": {}}}]}),
        ("id", {"anyOf": [7, {"properties": {"to": 7}, "required": ["to"]}]}),
    ],
)
def test_no_column_is_reported_unless_it_may_be_meant_for_an_optional_field(header, schema):
    notes = []
    file = io.BytesIO(f"{header}\n{'1,' * header.count(',')}1\n".encode())
    list(inputs.InputFile(file, "in", "csv", None, notes.append, lambda: schema))
    assert [note for note in notes if "ignores" in note] == []


def test_misnamed_column_of_a_unions_alternative_is_reported():
    parcel = {"properties": {"to": {}}, "required": ["to"]}
    insured = {"properties": {"to": {}, "value": {}}, "required": ["to", "value"]}
    notes = []
    parts("To,Worth\na,1\n", note=notes.append, input_schema=lambda: {"anyOf": [parcel, insured]})
    assert "ignores the columns Worth, and gets no column for value" in notes[-1]


def test_only_cell_that_spans_lines_is_noted_and_quoting_can_be_turned_off():
    cells = ['"Great screen', "bad", 'It measures 27"']
    table = "".join(f"{cell}\n" for cell in ["review", *cells])
    notes = []
    assert len(values(table, note=notes.append)) == 1
    assert notes[-1].startswith("in, line 2: the quoted cell in column 'review' spans 3 lines")
    assert "--keep-quotes" in notes[-1]
    assert [row["review"] for row in values(table, keep_quotes=True)] == cells


@pytest.mark.parametrize(("before", "keep_quotes"), [("x\t", False), ("", True)])
def test_tsv_file_is_not_split_at_its_commas(before, keep_quotes):
    file = io.BytesIO(f"{before}city, state\n{before}Reno, NV\n".encode())
    (part,) = inputs.InputFile(file, "a.TSV", "csv", None, print, keep_quotes=keep_quotes)
    assert json.loads(part)["data"]["city, state"] == "Reno, NV"


def test_refusal_of_a_tsv_cell_names_the_option_that_accepts_it():
    table = 'id\treview\n1\t"Great" screen, 5\n'
    with pytest.raises(UsageError, match="line 2: bad quoting") as refused:
        values(table)
    assert "--keep-quotes" in refused.value.hint
    assert values(table, keep_quotes=True) == [{"id": "1", "review": '"Great" screen, 5'}]


@pytest.mark.parametrize("end", ["\r\n", "\n", "\r"])
def test_line_end_inside_a_quoted_csv_cell_is_kept_without_a_note(end):
    notes = []
    assert values(f'a,b\r\n1,"x{end}y"\r\n', note=notes.append) == [{"a": "1", "b": f"x{end}y"}]
    assert notes == ["in has the columns a, b"]


@pytest.mark.parametrize(
    ("schema", "count"),
    [
        ({"type": "string"}, 1),
        ({"anyOf": [{"type": "string"}, {"type": "null"}]}, 1),
        (None, 1),
        ({}, 0),
        ({"type": "string", "format": "date"}, 0),
    ],
)
def test_quoted_lines_are_noted_once_unless_the_agent_takes_no_string(schema, count):
    notes = []
    lines = ['"a" and "b"', '"c"', '"d"']
    sent = parts("\n".join(lines), "lines", note=notes.append, input_schema=lambda: schema)
    assert sent == [{"text": line} for line in lines]
    assert [note.partition(":")[0] for note in notes] == ["in, line 2"] * count

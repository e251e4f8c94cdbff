"""The numbers, dates and JSON arrays of an import, without a node."""

import io
import json
import random
from contextlib import suppress
from datetime import date, datetime, timedelta

import pytest

from akshi_mesh.commands.records.importing import json_arrays
from akshi_mesh.commands.records.importing.dates import DateColumn
from akshi_mesh.commands.records.importing.findings import NOTES_MAX, BadCell, ImportFindings
from akshi_mesh.commands.records.importing.numbers import NumberColumn
from akshi_mesh.errors import UsageError
from sandbox.sdk.python.akshi_schema.cells import row_to_json
from sandbox.sdk.python.akshi_schema.plain import Mismatch


def read(column, cells):
    for cell in cells:
        column.observe(cell)
    return [column.read(cell, lambda *_: None) for cell in cells]


@pytest.mark.parametrize(
    ("kind", "delimiter", "cells", "expected"),
    [
        ("number", ",", ["1.200,50", "1.500"], [1200.5, 1500]),
        ("number", ";", ["1.500", "12,5"], [1500, 12.5]),
        ("number", ";", ["1,500", "12,5"], [1.5, 12.5]),
        ("number", ",", ["1'200.5", "1\u202f200", "1,20,000"], [1200.5, 1200, 120_000]),
        ("number", ",", ["($3)", "-$3", "$-3", "\u22123", "3-"], [-3] * 5),
        ("number", ";", ["19,50 €", "2 €"], [19.5, 2]),
        ("integer", ",", ["1,200", "5,000"], [1200, 5000]),
    ],
)
def test_unambiguous_numbers_are_read(kind, delimiter, cells, expected):
    assert read(NumberColumn(kind, delimiter), cells) == expected


@pytest.mark.parametrize(
    ("kind", "cells"),
    [
        *(("number", [cell]) for cell in ("1,200", "19%", "1 2", "1,2,3", "--1", "(-1)", "$")),
        ("number", ["$1", "€2"]),
        ("number", ["1.500", "12,5", "1 200"]),
        ("integer", ["5.000"]),
        ("integer", ["1E+17"]),
        ("integer", ["2.5"]),
    ],
)
def test_doubtful_numbers_are_refused(kind, cells):
    with pytest.raises(BadCell):
        read(NumberColumn(kind, ","), cells)


def test_column_that_task_map_reads_keeps_its_values():
    rng = random.Random(1)
    compared = 0
    for _ in range(20_000):
        kind = rng.choice(["integer", "number"])
        delimiter = rng.choice(",;\t")
        cells = ["".join(rng.choices("00015.,-+e", k=rng.randint(1, 6))) for _ in range(2)]
        found = None
        with suppress(BadCell):
            found = read(NumberColumn(kind, delimiter), cells)
        schema = {"type": "object", "properties": {"n": {"type": kind}}}
        with suppress(Mismatch):
            expected = [row_to_json({"n": cell}, schema, delimiter)["n"] for cell in cells]
            # Without its column, a cell cannot know that another one has the other mark.
            is_mixed = {".", ","} <= set("".join(cells))
            if not (is_mixed or any(isinstance(value, str) for value in expected)):
                assert repr(found) == repr(expected), cells
                compared += 1
    assert compared > 500


@pytest.mark.parametrize(
    "form", ["%d.%m.%Y", "%m/%d/%Y", "%Y/%m/%d", "%Y%m%d", "%d-%b-%y", "%B %d, %Y", "%a, %d %b %Y"]
)
@pytest.mark.parametrize("clock", [" %H:%M:%S", " %I:%M:%S %p"])
def test_formatted_times_are_read_back(form, clock):
    rng = random.Random(2)
    times = [datetime(2000, 1, 1) + timedelta(seconds=rng.randrange(10**9)) for _ in range(60)]
    cells = [time.strftime(form + clock) for time in times]
    assert read(DateColumn("datetime"), cells) == [time.isoformat() for time in times]


def test_iso_time_is_kept_as_it_is_written():
    cells = ["2027-03-04T10:00:00Z", "2027-03-04T10:00:00.120+02:00"]
    assert read(DateColumn("datetime"), cells) == cells


@pytest.mark.parametrize(
    "cells",
    [
        ["2027"],
        ["31/02/2027"],
        ["2027-03-04 10:00"],
        ["13/01/2027", "01/13/2027", "01/02/2027"],
        ["27-03-04"],
    ],
)
def test_doubtful_dates_are_refused(cells):
    with pytest.raises(BadCell):
        read(DateColumn("date"), cells)


def test_any_cell_is_a_date_or_is_refused():
    rng = random.Random(3)
    pieces = ["1", "12", "31", "2027", "0", "/", "-", ".", " ", ":", "T", "Mar", "pm", "Z", "+"]
    for _ in range(20_000):
        with suppress(BadCell):
            (text,) = read(DateColumn("date"), ["".join(rng.choices(pieces, k=rng.randint(1, 8)))])
            assert date.fromisoformat(text).isoformat() == text


def test_array_is_read_like_json_loads_in_chunks_of_any_size(monkeypatch):
    rng = random.Random(4)
    text = json.dumps([{"a": 'x]",'}, 12345, [], {"b": [1.5, None]}], indent=1)
    for _ in range(2_000):
        monkeypatch.setattr(json_arrays, "CHUNK_CHARS", rng.randint(1, 20))
        at = rng.randrange(1, len(text) + 1)
        changed = text[:at] + rng.choice(["", ",", "]", " ", "1"]) + text[at + rng.randint(0, 1) :]
        expected = found = None
        with suppress(ValueError):
            expected = json.loads(changed)
        with suppress(UsageError):
            found = [item for _, item in json_arrays.items_of(io.StringIO(changed), "a.json")]
        assert found == expected, changed


def test_notes_are_limited_although_each_row_has_a_new_subject():
    findings = ImportFindings("a.jsonl")
    for line in range(1, NOTES_MAX + 11):
        findings.add_note(line, f"system _{line}", "skipped")
    *shown, rest = findings.notes()
    assert len(shown) == NOTES_MAX
    assert "9 more" in rest


@pytest.mark.parametrize(
    ("item", "cause"),
    [
        ('{"a": "' + "x" * 5_000_000 + '"}', "exceeds 4,194,304 characters"),
        ("[" + "true," * 1_000_000 + "1]", "exceeds 4,194,304 characters"),
        ("[" * 100_000, "deeper than 32 levels"),
        ("1" * 5_000, "more than 4,300 digits"),
        ('{"a" 1},' + " " * 5_000_000, "not valid JSON"),
    ],
    ids=range(5),
)
def test_item_beyond_a_limit_is_refused_with_that_limit(item, cause):
    with pytest.raises(UsageError, match=cause):
        list(json_arrays.items_of(io.StringIO(f"[{item}]"), "in"))

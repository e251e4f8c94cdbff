"""Real pandas and polars frames give their rows."""

import logging
from datetime import date

import pytest

from akshi_mesh.client.batch.frames import rows_of
from akshi_mesh.client.values import to_json
from akshi_mesh.errors import UsageError


@pytest.fixture
def pandas():
    import pandas

    return pandas


@pytest.fixture
def logged(monkeypatch):
    messages = []
    logger = logging.getLogger("akshi_mesh.client")
    monkeypatch.setattr(logger, "handle", lambda record: messages.append(record.getMessage()))
    return messages


def rows(frame):
    return [to_json(row) for row in rows_of(frame)]


@pytest.mark.parametrize(
    ("dtype", "value"),
    [
        ("Int64", 2**60 + 1),
        ("float32", 0.5),
        ("boolean", False),
        ("string", ""),
        ("category", "NaN"),
        ("datetime64[ns]", "2026-01-02T03:04:05"),
        ("object", [1]),
    ],
)
def test_gap_becomes_none_in_any_pandas_column(pandas, dtype, value):
    column = pandas.Series([value, None], dtype=dtype)
    assert rows(column) == [value, None]
    assert rows(column.to_frame("a b")) == [{"a b": value}, {"a b": None}]


def test_integers_keep_their_digits_beside_floats(pandas):
    row = {"id": 2**60 + 1, "level": 0.5}
    assert rows(pandas.DataFrame([row])) == [row]


def test_only_named_index_levels_become_columns(pandas):
    row = {"a": 1, "b": 2, "c": 3}
    frame = pandas.DataFrame([row])
    assert rows(frame.set_index(["a", "b", "c"])) == [row]
    assert rows(frame.set_index("a", append=True)) == [row]
    assert rows(frame.set_index("a", drop=False)) == [row]


@pytest.mark.parametrize(("columns", "index"), [("aa", None), ([1, "1"], None), ("ab", "a")])
def test_repeated_name_is_refused(pandas, columns, index):
    with pytest.raises(UsageError, match="several columns"):
        rows(pandas.DataFrame([[5, 6]], columns=list(columns)).rename_axis(index))


def test_gaps_inside_a_cell_become_none(pandas):
    array = pandas.Series([1.5, None]).to_numpy()
    frame = pandas.DataFrame({"a": [{"b": array, "c": [pandas.NaT]}]})
    assert rows(frame) == [{"a": {"b": [1.5, None], "c": [None]}}]


def test_polars_frame_gives_rows_without_nan():
    import polars

    frame = polars.DataFrame({"day": [date(2026, 1, 2), None], "level": [None, float("nan")]})
    assert rows(frame) == [{"day": "2026-01-02", "level": None}, {"day": None, "level": None}]
    assert rows(frame["level"]) == [None, None]
    with pytest.raises(TypeError, match="collect"):
        rows(frame.lazy())


@pytest.mark.filterwarnings("error")
def test_unnamed_index_of_labels_is_left_out_with_a_note(pandas, logged):
    days = pandas.date_range("2026-01-01", periods=2)
    mixed = pandas.MultiIndex.from_arrays([[1, 2], ["a", "b"]], names=["id", None])
    for index in (days, ["a", "b"], mixed):
        logged.clear()
        frame = pandas.DataFrame({"level": [3, 4]}, index=index)
        assert [row["level"] for row in rows(frame)] == [3, 4]
        (note,) = logged
        assert "reset_index()" in note
    followed = rows(pandas.DataFrame({"level": [3, 4]}, index=days).reset_index())
    assert followed[0] == {"index": "2026-01-01T00:00:00", "level": 3}


def test_row_numbers_and_a_named_index_need_no_note(pandas, logged):
    frame = pandas.DataFrame({"city": ["a", "b", "c"], "level": [3, 4, 5]})
    for kept in (frame, frame.iloc[[2, 0]], frame.set_index("city")):
        assert all(row.keys() == {"city", "level"} for row in rows(kept))
    assert logged == []

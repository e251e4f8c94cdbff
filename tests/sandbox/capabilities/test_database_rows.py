"""`database.execute` runs one statement for many rows of parameters."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.database import ChangeDatabase, QueryDatabase
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.rules.sql import read_rows
from tests.attacks.sql_guest import Guest

INSERT = "INSERT INTO t VALUES (?, ?)"


@pytest.fixture
def guest(tmp_path):
    guest = Guest(tmp_path / "db")
    guest.does("CREATE TABLE t (id PRIMARY KEY, value)")
    guest.does(INSERT, 0, "earlier")
    yield guest
    guest.sql.close()


def many(guest, sql, rows):
    text = rows if isinstance(rows, str) else json.dumps(rows)
    return json.loads(guest.sql.execute(ChangeDatabase.read(sql, {"rows": text}).statement))


def test_statement_runs_for_each_row(guest):
    rows = [[1, None], [2, 0.1], [3, "é'"], [4, {"base64": "AAE="}]]
    assert many(guest, INSERT, rows)["changes"] == 4
    assert many(guest, INSERT, [])["changes"] == 0
    assert guest.asks("SELECT * FROM t WHERE id") == rows


@pytest.mark.parametrize(
    "rows",
    [[[1, 1], [0, 1]], [[1, 1], [2]], [[1, 1], [2, []]], [[1, 1], [2, "\ud800"]], [1], "{}", "["],
)
def test_failed_row_reverts_its_call_and_keeps_earlier_changes(guest, rows):
    with pytest.raises(ActFailed) as failure:
        many(guest, INSERT, rows)
    assert failure.value.code is FaultCode.INVALID
    assert guest.asks("SELECT * FROM t") == [[0, "earlier"]]
    assert not guest.sql.is_lost


def test_rollback_by_the_statement_is_reported_as_lost_changes(guest):
    with pytest.raises(ActFailed):
        many(guest, "INSERT OR ROLLBACK INTO t VALUES (?, ?)", [[1, 1], [0, 1]])
    assert guest.sql.is_lost


@pytest.mark.parametrize(
    "sql", ["DELETE FROM akshi_ended", "RELEASE many", "COMMIT", "SELECT 1; DELETE FROM t"]
)
def test_rows_do_not_bypass_the_rules_for_statements(guest, sql):
    with pytest.raises(ActFailed):
        many(guest, sql, [[], []])
    assert guest.asks("SELECT count(*) FROM t") == [[1]]


@pytest.mark.parametrize(
    ("call", "parameters"),
    [(QueryDatabase, {"rows": "[]"}), (ChangeDatabase, {"rows": "[]", "more": 1})],
)
def test_other_objects_are_refused_as_parameters(call, parameters):
    with pytest.raises(MalformedInput):
        call.read("SELECT 1", parameters)


VALUES = st.none() | st.integers() | st.floats() | st.text()


@given(st.text() | st.recursive(VALUES, st.lists).map(json.dumps))
def test_read_rows_returns_the_values_or_raises_malformed(text):
    try:
        rows = read_rows(text)
    except MalformedInput:
        return
    assert list(map(list, rows)) == json.loads(text)

"""Validation of a guest's SQL before SQLite sees it, and encoding of the results."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import ActFailed, MalformedInput
from sandbox.rules.sql import (
    PARAMETERS_MAX,
    SQL_BYTES_MAX,
    Statement,
    json_row,
    json_table,
    read_statement,
)
from sandbox.rules.sql_allowlist import FUNCTIONS
from tests.sandbox.fakes import arrived


@given(st.text(), st.text())
def test_read_statement_preserves_sql_or_raises_malformed(sql: str, parameters: str) -> None:
    try:
        read = read_statement(sql, arrived(parameters))
    except MalformedInput:
        return
    assert read.sql == sql


def test_json_parameters_convert_to_sqlite_types() -> None:
    text = '[null, true, -1, 1.5, "a", {"base64": "AAE="}]'
    assert read_statement("x", arrived(text)) == Statement("x", (None, 1, -1, 1.5, "a", b"\0\1"))
    assert read_statement("x") == Statement("x", ())


@pytest.mark.parametrize(
    "parameters",
    [
        "{}",
        "1",
        "[[1]]",
        "[{}]",
        '[{"base64": 1}]',
        '[{"base64": "*"}]',
        '[{"base64": "AA==", "x": 1}]',
        "[9223372036854775808]",
        "[1" + ",1" * PARAMETERS_MAX + "]",
        "[NaN]",
        "[1e999]",
    ],
)
def test_invalid_parameters_are_rejected(parameters: str) -> None:
    with pytest.raises(MalformedInput):
        read_statement("select 1", arrived(parameters))


@pytest.mark.parametrize("sql", ["", " ;\n", "select '\0'", "x" * (SQL_BYTES_MAX + 1)])
def test_empty_oversized_or_nul_containing_sql_is_rejected(sql: str) -> None:
    with pytest.raises(MalformedInput):
        read_statement(sql)


def test_rows_become_json_or_an_error() -> None:
    assert json.loads(json_row((None, 1, 1.5, "ä", b"\0\1"))) == [
        None,
        1,
        1.5,
        "ä",
        {"base64": "AAE="},
    ]
    with pytest.raises(ActFailed, match="not finite"):
        json_row((float("inf"),))
    assert json_table(("a",), ["[1]", "[2]"]) == '"columns":["a"],"rows":[[1],[2]]'


def test_allowed_functions_are_deterministic() -> None:
    told = {"random", "randomblob", "date", "time", "datetime", "julianday", "strftime"}
    told |= {"unixepoch", "timediff", "current_date", "current_time", "current_timestamp"}
    told |= {"changes", "total_changes", "last_insert_rowid", "sqlite_version", "load_extension"}
    assert not told & FUNCTIONS


def test_statement_may_reach_its_limits():
    smallest = -(1 << 63)
    statement = read_statement("SELECT 1".ljust(SQL_BYTES_MAX), [smallest] * PARAMETERS_MAX)
    assert statement.parameters == (smallest,) * PARAMETERS_MAX


def test_error_counts_parameters_from_one() -> None:
    with pytest.raises(MalformedInput, match="parameter 2:"):
        read_statement("x", [1, []])


def test_error_for_an_infinite_result_names_only_that_cause() -> None:
    with pytest.raises(ActFailed, match="result contains a number that is not finite"):
        json_row([float("inf")])

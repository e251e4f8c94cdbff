"""Parsing journal queries."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.journal import MODES, QUERY_CHARS_MAX, read_find
from sandbox.errors import MalformedInput
from sandbox.formats.journal_search import FindEntries
from tests.sandbox.fakes import arrived


@given(st.text())
def test_read_find_rejects_arbitrary_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        read_find(arrived(text))


def test_query_is_hybrid_by_default() -> None:
    assert read_find(arrived('{"query": "epoch"}')) == FindEntries("epoch", "hybrid", 10)


@pytest.mark.parametrize("mode", MODES)
def test_read_find_parses_all_fields(mode: str) -> None:
    text = json.dumps({"query": "epoch", "mode": mode, "limit": 100})
    assert read_find(arrived(text)) == FindEntries("epoch", mode, 100)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "table",
    [
        [],
        {},
        {"query": ""},
        {"query": "  "},
        {"query": 1},
        {"query": "a" * (QUERY_CHARS_MAX + 1)},
        {"query": "a", "mode": "sql"},
        {"query": "a", "mode": ["vector"]},
        {"query": "a", "limit": 0},
        {"query": "a", "limit": 101},
        {"query": "a", "limit": True},
        {"query": "a", "journal": "other"},
    ],
)
def test_query_refuses_other_fields(table: object) -> None:
    with pytest.raises(MalformedInput):
        read_find(arrived(json.dumps(table)))

"""Parsing tool calls so that every argument appears in the risk assessment."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities import mcp
from sandbox.capabilities.mcp import (
    CallTool,
    ShowTools,
    fields_of,
    fold,
    read_call_tool,
)
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from tests.sandbox.fakes import arrived

json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner),
    max_leaves=12,
)


def test_call_lists_the_paths_of_its_arguments() -> None:
    call = read_call_tool("mail", "send", arrived('{"to": [{"name":"x"},{"Mail":1}], "a.b": {}}'))
    assert call == CallTool(
        "mail",
        "send",
        '{"to":[{"name":"x"},{"Mail":1}],"a.b":{}}',
        ('"a.b"', "to[].mail", "to[].name"),
    )
    assert ShowTools.read("mail") == ShowTools("mail")


@pytest.mark.parametrize(
    "arguments",
    [
        '{"to":1,"TO":2}',
        '{"to":1,"ｔｏ":2}',
        '{"to":1,"t\\u200bo":2}',
        '{"a":[{"b":{"to":1,"To":2}}]}',
        '{"ß":1,"SS":2}',
        "[]",
        '"{}"',
        json.dumps({"k" * 513: 1}),
        json.dumps({str(n): n for n in range(1_025)}),
    ],
)
def test_ambiguous_arguments_are_refused(arguments: str) -> None:
    with pytest.raises(MalformedInput):
        read_call_tool("mail", "send", arrived(arguments))


@pytest.mark.parametrize("arguments", ['{"a":1,"a":2}', '{"a":NaN}', "{" * 40, "{}x"])
def test_arguments_that_are_not_strict_json_are_rejected(arguments: str) -> None:
    with pytest.raises(MalformedInput):
        read_call_tool("mail", "send", arrived(arguments))


@pytest.mark.parametrize(("server", "tool"), [("a/b", "t"), ("", "t"), ("s", ""), ("s", "a b")])
def test_invalid_names_are_refused(server: str, tool: str) -> None:
    with pytest.raises(MalformedInput):
        read_call_tool(server, tool, arrived("{}"))
    with pytest.raises(MalformedInput):
        ShowTools.read("a/b")


@pytest.mark.parametrize(
    "keys",
    [
        ["a" + "\u0301\u0316" * 20_000],  # combining marks, which normalization sorts
        ["\ufdfa" * 100 + str(n) for n in range(100)],  # one character that becomes 18
        ["K" * 129],
    ],
)
def test_key_length_is_checked_before_unicode_folding(
    keys: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    folded: list[str] = []
    monkeypatch.setattr(mcp, "fold", lambda key: folded.append(key) or key)
    with pytest.raises(MalformedInput, match="characters"):
        fields_of(dict.fromkeys(keys, 1))
    assert sum(map(len, folded)) <= mcp.FOLDED_CHARS_MAX


def test_equal_keys_are_folded_once() -> None:
    """A table with many rows and non-Latin column names is ordinary input."""
    assert fields_of({"r": [{"имя": n, "город": n} for n in range(2_000)]}) == (
        'r[]."город"',
        'r[]."имя"',
    )


def test_key_with_dots_is_escaped() -> None:
    assert fields_of({"a": {"b": 1}}) != fields_of({"a.b": 1})
    assert fields_of({"a": [1]}) != fields_of({"a[]": 1})


@given(st.text())
def test_read_call_tool_round_trips_or_raises_malformed(text: str) -> None:
    try:
        call = read_call_tool("s", "t", arrived(text))
    except MalformedInput:
        return
    assert read_call_tool("s", "t", arrived(call.arguments_json)) == call


@pytest.mark.job("long")
@given(st.dictionaries(st.text(max_size=5), json_values, max_size=4))
def test_every_value_has_a_path_or_the_call_is_refused(arguments: dict[str, object]) -> None:
    try:
        fields = fields_of(json.loads(guest_json.write(arguments)))
    except MalformedInput:
        return
    assert bool(fields) == bool(arguments)
    for key in arguments:
        plain = fold(key)
        quoted = guest_json.write(plain)
        assert any(path.startswith((plain, quoted)) for path in fields)


def test_plain_key_may_be_longer_than_a_key_that_needs_folding() -> None:
    key = "a" * (mcp.KEY_CHARS_MAX + 1)
    assert fields_of({key: 1}) == (key,)


def test_ascii_keys_do_not_count_against_the_folding_limit() -> None:
    keys = [f"Key{number:061}" for number in range(mcp.FOLDED_CHARS_MAX // 64 + 1)]
    assert len(fields_of(dict.fromkeys(keys, 1))) == len(keys)

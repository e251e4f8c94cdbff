"""Guest JSON is unambiguous and bounded, and its A2A parts are validated."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=16,
)


def read_parts(text: str) -> str:
    return guest_json.check_parts(guest_json.read(text))


@given(values)
def test_json_read_returns_what_was_written(value: object) -> None:
    assert guest_json.read(guest_json.write(value)) == value


@given(st.text() | st.text('[]{}":,\\u0123456789abcdefnulltre.-', max_size=60))
def test_json_read_raises_only_malformed_for_arbitrary_text(text: str) -> None:
    for read in (guest_json.read, read_parts):
        try:
            read(text)
        except MalformedInput:
            continue


@pytest.mark.parametrize(
    "text",
    [
        *(
            '{"a":1,"a":2}',
            "NaN",
            "Infinity",
            "-Infinity",
            "[1,]",
            "",
            "[1] [2]",
            "'a'",
            "1e999",
            "[-1e999]",
        ),
        *("[" * 33 + "]" * 33, "[" * 40_000, '{"a":' * 33 + "1" + "}" * 33, "1" * 21),
        *('"\\ud800"', '["\\udc00 "]', "x" * (guest_json.PARTS_BYTES_MAX + 1)),
    ],
)
def test_json_read_refuses_ambiguous_text(text: str) -> None:
    with pytest.raises(MalformedInput):
        guest_json.read(text)


def test_brackets_inside_strings_do_not_count_as_nesting() -> None:
    text = json.dumps(["[" * 100, '\\"[' * 50])
    assert guest_json.read(text) == json.loads(text)
    assert guest_json.read("[" + ",".join(["[]"] * 100) + "]") == [[]] * 100


@pytest.mark.parametrize("quote", ['"', '\\"', '"\\"', '""', '"a', "\\", '"\\\\'])
def test_json_read_takes_linear_time(quote: str) -> None:
    """A megabyte takes milliseconds. In quadratic time, it would take hours."""
    hostile = "[" * 40 + quote * ((1 << 20) // len(quote))
    with pytest.raises(MalformedInput):
        guest_json.read(hostile, chars_max=2 << 20)


def test_json_write_refuses_nan_and_surrogates() -> None:
    for value in (float("nan"), float("inf"), "\ud800"):
        with pytest.raises(MalformedInput):
            guest_json.write(value)


@pytest.mark.parametrize(
    "part",
    [
        {"text": "ä", "metadata": {"k": [1]}},
        {"raw": "AAAA", "mediaType": "image/png", "filename": "a.png"},
        {"url": "https://example.org/"},
        {"data": {"any": ["thing", None]}},
        {"data": None},
    ],
)
def test_parts_of_every_kind_are_read(part: dict[str, object]) -> None:
    assert json.loads(read_parts(json.dumps([part, part]))) == [part, part]


@pytest.mark.parametrize(
    "parts",
    [
        *({}, [], "text", None, ["text"], [[]], [{}], [{"text": "a"}] * 65),
        *([{"text": "a", "url": "b"}], [{"text": 1}], [{"text": None}], [{"mediaType": "a"}]),
        *([{"text": "a", "kind": "text"}], [{"text": "a", "metadata": []}]),
        [{"text": "a", "mediaType": 1}],
    ],
)
def test_invalid_parts_are_refused(parts: object) -> None:
    with pytest.raises(MalformedInput):
        read_parts(json.dumps(parts))


def test_parts_have_a_limit_in_bytes_and_not_in_characters() -> None:
    limit = guest_json.PARTS_BYTES_MAX
    fitting = json.dumps([{"text": "x" * (limit - 20)}])
    assert read_parts(fitting)
    with pytest.raises(MalformedInput, match="exceed"):
        read_parts('[{"text":"' + "ä" * (limit - 20) + '"}]')
    with pytest.raises(MalformedInput):
        read_parts('[{"data":1e999}]')


def test_task_ids_are_64_hex_digits() -> None:
    one, two = "ab" * 32, "0f" * 32
    assert guest_json.check_ids([one, two, one]) == (one, two)
    assert guest_json.check_ids([]) == ()
    for wrong in ([1], [one.upper()], [one[:-1]], {"id": one}, [one] * 257):
        with pytest.raises(MalformedInput):
            guest_json.check_ids(wrong)


def test_depth_check_rejects_unmatched_closing_bracket() -> None:
    with pytest.raises(MalformedInput, match="unmatched closing bracket"):
        guest_json.check_depth("[]" * 40 + "]" * 1_000)

"""The worker converts guest JSON to CBOR, and the node decodes it in one bounded pass."""

import contextlib
import json
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from sandbox.errors import MalformedInput, ProtocolBroken
from sandbox.formats import guest_json, json_cbor

MIB = 1 << 20
values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=20,
)


def sent(text: str) -> bytes:
    return json_cbor.from_text(text, chars_max=MIB)


@given(values)
def test_decode_returns_the_json_value_of_the_guest(value: Any) -> None:
    arrived = json_cbor.loads(sent(json.dumps(value)))
    assert arrived == value
    assert json.dumps(arrived, sort_keys=True) == json.dumps(value, sort_keys=True)


@given(values)
def test_encode_writes_canonical_cbor(value: Any) -> None:
    """The envelope decoder agrees, except that it does not support floats."""
    data = json_cbor.dumps(value)
    if "." not in json.dumps(value) and "e" not in json.dumps(value):
        assert cbor.loads(data) == value


@given(st.binary(max_size=200))
def test_decode_round_trips_or_rejects_arbitrary_bytes(data: bytes) -> None:
    try:
        value = json_cbor.loads(data)
    except ProtocolBroken, MalformedInput:
        return
    assert json_cbor.dumps(value) == data


@given(st.text())
def test_encode_round_trips_or_rejects_arbitrary_text(text: str) -> None:
    with contextlib.suppress(MalformedInput):
        assert json_cbor.loads(sent(text)) == (json.loads(text) if text else None)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"a":1,"a":2}', "a key occurs twice"),
        ("NaN", "NaN is not JSON"),
        ("1e999", "not finite"),
        ("9" * 20, "exceeds 64 bits"),
        ("9" * MIB, "exceeds 64 bits"),
        ('"\\ud800"', "not valid unicode"),
        ("[" * 33 + "]" * 33, "deeper than 32"),
        ("[" + "0," * json_cbor.VALUES_MAX + "0]", "more than"),
        ("{", "not JSON at character"),
        ("x" * (MIB + 1), "exceed"),
    ],
)
def test_encode_sends_the_reason_for_invalid_json(text: str, why: str) -> None:
    with pytest.raises(MalformedInput, match=why):
        json_cbor.loads(sent(text))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x18\x01",  # non-canonical encoding of 1
        b"\x61",  # a truncated string
        b"\x61\xff",  # invalid UTF-8
        b"\x41a",  # bytes
        b"\xc0\x60",  # a tag
        b"\x9f\xff",  # indefinite length
        b"\xf9\x3c\x00",  # a short float
        b"\xfb" + struct.pack(">d", float("nan")),
        b"\xa2\x61b\x00\x61a\x00",  # keys out of order
        b"\xa2\x61a\x00\x61a\x00",  # a duplicate key
        b"\xa1\x00\x00",  # a key that is not text
        b"\x00\x00",  # more than one value
        b"\x81" * 40 + b"\x00",  # nested too deeply
    ],
)
def test_decode_refuses_what_no_correct_worker_sends(data: bytes) -> None:
    with pytest.raises(ProtocolBroken):
        json_cbor.loads(data)


def test_decode_stops_at_the_value_limit() -> None:
    """A compromised worker claims a million values, and the decoder stops early."""
    hostile = b"\x9a\x00\x0f\xff\xff" + b"\x80" * MIB
    reader = json_cbor._Reader(hostile)
    with pytest.raises(ProtocolBroken, match="values"):
        reader.value(guest_json.DEPTH_MAX)
    assert reader.at <= json_cbor.VALUES_MAX + 5

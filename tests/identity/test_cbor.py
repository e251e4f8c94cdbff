"""Strict CBOR: canonical encoding, a restricted set of types, and a single error class."""

from random import Random

import cbor2
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from identity import cbor
from identity.errors import Malformed
from tests.raising import expect_format, raises_malformed
from tests.strategies import cbor_values

NESTED_16, NESTED_17 = b"\x81" * 16 + b"\x00", b"\x81" * 17 + b"\x00"
# Encoded values, and why RFC 8949 §4.2.1 or our profile refuses them.
REFUSED = {
    # not the shortest length
    "1800": "shortest",
    "1817": "shortest",
    "190018": "shortest",
    "1900ff": "shortest",
    "1a0000ffff": "shortest",
    "1b00000000ffffffff": "shortest",
    "3817": "shortest",
    "5800": "shortest",
    "5817" + "00" * 23: "shortest",
    "7800": "shortest",
    "9800": "shortest",
    "b800": "shortest",
    "a1180100": "shortest",
    # trailing or missing bytes
    "0000": "trailing bytes",
    "f6f6": "trailing bytes",
    "": "premature end",
    "18": "premature end",
    "42ff": "premature end",
    "8200": "premature end",
    "a100": "premature end",
    "5bffffffffffffffff00": "premature end",
    "7bffffffffffffffff61": "premature end",
    "9bffffffffffffffff": "premature end",
    "bbffffffffffffffff": "premature end",
    # indefinite lengths, and a break with nothing to break
    "5f4100ff": "indefinite",
    "7f6161ff": "indefinite",
    "9f00ff": "indefinite",
    "bf0000ff": "indefinite",
    "ff": "break",
    # reserved additional information
    "1c": "subtype",
    "1d": "subtype",
    "1e": "subtype",
    "1f": "indefinite",
    "fc": "reserved",
    # map keys that are duplicated, unsorted, mixed or of an unsupported type
    "a201000100": "duplicate",
    "a2616100616100": "duplicate",
    "a202000100": "out of order",
    "a218180000f6": "out of order",
    "a2616200616100": "out of order",
    "a262616100616200": "out of order",
    "a20000616100": "map keys",
    "a14000": "map keys",
    "a1f500": "map keys",
    "a1f600": "map keys",
    "a18000": "map keys",
    "a1a000": "map keys",
    "a12000": "map key",
    "a220000000": "map key",
    # every tag that cbor2 would interpret: dates, numbers, patterns, references, sets and so on
    "c074323031332d30332d32315432303a30343a30305a": "tags are not allowed",
    "c100": "tags are not allowed",
    "c24101": "tags are not allowed",
    "c249010000000000000000": "tags are not allowed",
    "c34101": "tags are not allowed",
    "c4820000": "tags are not allowed",
    "c5820000": "tags are not allowed",
    "d81900": "tags are not allowed",
    "d81c80": "tags are not allowed",
    "d81c81d81d00": "tags are not allowed",
    "d81d00": "tags are not allowed",
    "d81e820102": "tags are not allowed",
    "d8236161": "tags are not allowed",
    "d82550" + "00" * 16: "tags are not allowed",
    "d90100820000": "tags are not allowed",
    "d90102820001": "tags are not allowed",
    "d90104447f000001": "tags are not allowed",
    "d903e600": "tags are not allowed",
    "d9d9f700": "tags are not allowed",
    "da0001020300": "tags are not allowed",
    # floats, undefined, simple values
    "f90000": "float",
    "f97e00": "float",
    "fa47c35000": "float",
    "fb3ff199999999999a": "float",
    "f7": "the type .* is not allowed",
    "e0": "the type .* is not allowed",
    "f0": "the type .* is not allowed",
    "f8ff": "the type .* is not allowed",
    "f814": "simple value",
    "f820": "the type .* is not allowed",
    # text that is not UTF-8: stray, overlong, a surrogate
    "61ff": "text",
    "62c080": "text",
    "63eda080": "text",
    # deeper than 16
    NESTED_17.hex(): "depth",
    ("a100" * 17 + "00"): "depth",
    ("81" * 2_000 + "00"): "depth",
}


@given(cbor_values)
def test_loads_returns_what_dumps_wrote(value: cbor.Value) -> None:
    encoded = cbor.dumps(value)
    read = cbor.loads(encoded)
    assert read == value
    assert type(read) is type(value)
    assert cbor.dumps(read) == encoded


@given(st.dictionaries(st.integers(0, 1 << 40), st.none()), st.randoms())
def test_dumps_sorts_the_keys(value: dict[int, None], random: Random) -> None:
    items = list(value.items())
    random.shuffle(items)
    assert cbor.dumps([dict(items)]) == cbor.dumps([value])


@given(st.binary(max_size=100) | st.binary(max_size=40).map(b"\xa2".__add__))
@example(NESTED_17)
@example(b"\x81" * 200_000)
@example(b"\xd8\x1c\x81\xd8\x1d\x00")
def test_loads_round_trips_or_raises_malformed(data: bytes) -> None:
    try:
        value = cbor.loads(data)
    except Malformed as malformed:
        expect_format(malformed, "cbor")
        return
    assert cbor.dumps(value) == data


@given(cbor_values, st.data())
def test_loads_never_returns_original_value_after_byte_change(
    value: cbor.Value, data: st.DataObject
) -> None:
    encoded = bytearray(cbor.dumps(value))
    at = data.draw(st.integers(0, len(encoded) - 1))
    encoded[at] ^= data.draw(st.integers(1, 255))
    try:
        changed = cbor.loads(bytes(encoded))
    except Malformed as malformed:
        expect_format(malformed, "cbor")
        return
    assert cbor.dumps(changed) == bytes(encoded) != cbor.dumps(value)


@given(cbor_values)
def test_loads_agrees_with_cbor2(value: cbor.Value) -> None:
    assert cbor2.loads(cbor.dumps(value)) == value


@pytest.mark.parametrize(("data", "why"), REFUSED.items(), ids=lambda text: str(text)[:24])
def test_loads_refuses_encodings_that_are_not_canonical(data: str, why: str) -> None:
    with raises_malformed("cbor", match=why):
        cbor.loads(bytes.fromhex(data))


@pytest.mark.parametrize(
    ("value", "encoded"),
    [
        (0, "00"),
        (23, "17"),
        (24, "1818"),
        (255, "18ff"),
        (256, "190100"),
        (65536, "1a00010000"),
        (1 << 32, "1b0000000100000000"),
        ((1 << 64) - 1, "1bffffffffffffffff"),
        (-1, "20"),
        (-(1 << 64), "3bffffffffffffffff"),
        (b"", "40"),
        (b"\x01\x02\x03\x04", "4401020304"),
        ("", "60"),
        ("ü", "62c3bc"),
        ([], "80"),
        ((1, 2), "820102"),
        ({}, "a0"),
        ({24: 0, 1: 0}, "a20100181800"),
        # Shorter first, then bytewise: both RFCs agree.
        ({"b": 0, "aa": 0, "a": 0}, "a361610061620062616100"),
        (False, "f4"),
        (True, "f5"),
        (None, "f6"),
    ],
)
def test_dumps_and_loads_match_rfc_8949_examples(value: cbor.Value, encoded: str) -> None:
    assert cbor.dumps(value).hex() == encoded
    assert cbor.loads(bytes.fromhex(encoded)) == (list(value) if type(value) is tuple else value)


def test_dumps_sorts_text_keys_like_canonical_cbor2() -> None:
    value = {"a" * size: size for size in (300, 24, 23, 1, 256, 255)}
    encoded = cbor.dumps(value)
    assert encoded == cbor2.dumps(value, canonical=True)
    assert list(cbor.loads(encoded)) == sorted(value, key=cbor2.dumps)  # type: ignore[arg-type]


class SubInt(int):
    """A subclass of int, which `dumps` must reject."""


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (1.0, "float"),
        (SubInt(1), "SubInt"),
        (bytearray(b"x"), "bytearray"),
        ({1, 2}, "set"),
        (1 << 64, "64 bits"),
        (-(1 << 64) - 1, "64 bits"),
        ("\ud800", "unicode"),
        ({"\ud800": 1}, "unicode"),
        ({True: 1}, "map keys"),
        ({1: 1, "a": 1}, "map keys"),
        ({b"a": 1}, "map keys"),
        ({-1: 1}, "map key"),
        ({1 << 64: 1}, "map key"),
        ([{"a": [object()]}], "object"),
    ],
)
def test_dumps_refuses_other_types(value: cbor.Value, why: str) -> None:
    with raises_malformed("cbor", match=why):
        cbor.dumps(value)


def test_nesting_is_limited_to_sixteen_containers() -> None:
    value = cbor.loads(NESTED_16)
    assert cbor.dumps(value) == NESTED_16
    with raises_malformed("cbor", match="deeper than 16"):
        cbor.dumps([value])
    circle: list[cbor.Value] = []
    circle.append(circle)
    with raises_malformed("cbor", match="deeper than 16"):
        cbor.dumps(circle)


def test_loads_checks_size_before_decoding() -> None:
    assert cbor.loads(b"\x42ab", size_max=3) == b"ab"
    with raises_malformed("cbor", match="3 bytes, at most 2"):
        cbor.loads(b"\xff\xff\xff", size_max=2)
    with raises_malformed("cbor", match="at most 1048576"):
        cbor.loads(bytes(cbor.SIZE_MAX + 1))


@pytest.mark.parametrize("item", [b"\x80", b"\xa0", b"\xa1\x00\xf6", b"\x40", b"\x18\x18"])
def test_loads_checks_value_count_before_decoding(
    item: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Decoding and re-encoding 60 KiB of empty maps would block the event loop for 0.2 s."""
    count = cbor.VALUES_MAX // (3 if item[0] == 0xA1 else 1)
    fits, over = (b"\x99" + n.to_bytes(2, "big") + item * n for n in (count - 1, count + 1))
    assert cbor.dumps(cbor.loads(fits)) == fits
    monkeypatch.setattr(cbor2, "loads", None)
    with raises_malformed("cbor", match=f"more than {cbor.VALUES_MAX} values"):
        cbor.loads(over)


@given(cbor_values)
def test_loads_counts_values_like_a_decoder(value: cbor.Value) -> None:
    data, count = cbor.dumps(value), _values_in(value)
    assert cbor.loads(data, values_max=count) == cbor.loads(data)
    if len(data) > count > 1:
        with raises_malformed("cbor", match="more than"):
            cbor.loads(data, values_max=count - 1)


def test_loads_rejects_indefinite_length_when_counting_values() -> None:
    with raises_malformed("cbor", match="indefinite"):
        cbor.loads(b"\x9f" + bytes(100) + b"\xff", values_max=3)


def test_loads_reports_a_reserved_length_instead_of_counting_past_it() -> None:
    with raises_malformed("cbor") as refused:
        cbor.loads(b"\x9c" + bytes(100), values_max=3)
    assert "more than" not in str(refused.value)


def _values_in(value: object) -> int:
    if isinstance(value, dict):
        return 1 + sum(1 + _values_in(item) for item in value.values())
    return 1 + sum(map(_values_in, value)) if isinstance(value, list | tuple) else 1


def test_loads_error_is_short() -> None:
    key = b"\x79\x70\x00" + b"k" * 0x7000
    with raises_malformed("cbor", match="duplicate map key") as refused:
        cbor.loads(b"\xa2" + 2 * (key + b"\x00"))
    assert len(str(refused.value)) < 300


@pytest.mark.parametrize("data", [bytearray(b"\x00"), memoryview(b"\x00"), "00", None])
def test_loads_refuses_other_types_than_bytes(data: object) -> None:
    with raises_malformed("cbor", match="expected bytes"):
        cbor.loads(data)  # type: ignore[arg-type]


def test_keys_of_a_nested_map_are_sorted():
    assert cbor.dumps([{2: 0, 1: 0}]).hex() == "81a201000200"


@pytest.mark.parametrize("number", [1 << 64, -(1 << 64) - 1])
def test_integer_beyond_64_bits_is_refused_inside_an_array(number):
    with pytest.raises(Malformed, match="64 bits"):
        cbor.dumps([number])


def test_loads_checked_decodes_each_item():
    values = [{1: 2**40, 2: b"\xff", 3: "é"}, [], None]
    assert cbor.loads_checked(list(map(cbor.dumps, values))) == values

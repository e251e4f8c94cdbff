"""Records have a single encoding, and all other bytes are rejected as malformed."""

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Any, ClassVar

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from identity.cbor import AS_BYTES, NULLABLE, OPTIONAL, Between, Length, Packed, Record, Utf8Length
from identity.errors import Malformed
from identity.trust import Right
from tests.forging import one_bit_off
from tests.raising import expect_format, raises_malformed
from tests.strategies import cbor_values, rights, texts, uints


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


@dataclass(frozen=True, slots=True)
class Item(Record):
    id: Annotated[bytes, Length(2)]
    count: Annotated[int, Between(-1, 9)]


@dataclass(frozen=True, slots=True)
class Order(Record):
    BYTES_MAX: ClassVar = 4_096
    FORMAT: ClassVar = "envelope"

    name: Annotated[str, 1, Length(1, 30)]
    number: Annotated[int, 2]
    size: Annotated[Size, 3]
    items: Annotated[tuple[Item, ...], 4, Length(0, 3)]
    rights: Annotated[frozenset[Right], 5, Length(0, 4)]
    sealed: Annotated[Item, 6, AS_BYTES]
    before: Annotated[Item | None, 7] = None
    is_paid: Annotated[bool, 8, OPTIONAL] = False
    note: Annotated[str, 9, Utf8Length(0, 120)] = ""
    hashes: Annotated[tuple[bytes, ...], 10, Packed(2), Length(0, 2)] = ()

    def check(self) -> None:
        if self.number == 13:
            raise Malformed("envelope", "13 is not a number")


items = st.builds(Item, st.binary(min_size=2, max_size=2), st.integers(-1, 9))
orders = st.builds(
    Order,
    texts.filter(bool),
    uints.filter(lambda number: number != 13),
    st.sampled_from(Size),
    st.lists(items, max_size=3).map(tuple),
    st.frozensets(rights, max_size=4),
    items,
    st.none() | items,
    st.booleans(),
    texts,
    st.lists(st.binary(min_size=2, max_size=2), max_size=2).map(tuple),
)
ITEM = Item(b"ab", 1)
ORDER = Order("tea", 7, Size.LARGE, (ITEM,), frozenset({Right("a2a", "*")}), ITEM)
VALUE: dict[int, Any] = {
    **{1: "tea", 2: 7, 3: 2, 4: [[b"ab", 1]], 5: ["a2a:*"]},
    **{6: cbor.dumps([b"ab", 1]), 9: "", 10: b""},
}


@pytest.fixture(autouse=True)
def _without_cached_layouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each test read the annotations again, so that it also checks that code."""
    monkeypatch.setattr(cbor, "_LAYOUTS", {})


def test_encode_writes_each_field_by_its_type() -> None:
    assert cbor.loads(ORDER.encode()) == VALUE


@given(orders)
def test_decode_returns_what_was_encoded(order: Order) -> None:
    assert Order.decode(order.encode()) == order


@given(orders, st.data())
def test_decode_notices_one_changed_bit(order: Order, data: st.DataObject) -> None:
    changed = one_bit_off(order.encode(), data.draw(st.integers(0, len(order.encode()) - 1)))
    try:
        assert Order.decode(changed) != order
    except Malformed as malformed:
        expect_format(malformed, "envelope")
        return


@pytest.mark.job("long")
@given(
    st.binary(max_size=60)
    | cbor_values.map(cbor.dumps)
    | st.dictionaries(st.sampled_from(range(12)), cbor_values, max_size=3).map(
        lambda changes: cbor.dumps({**VALUE, **changes})
    )
)
def test_decode_returns_a_record_or_raises_its_error(data: bytes) -> None:
    try:
        assert Order.decode(data).encode() == data
    except Malformed as malformed:
        expect_format(malformed, "envelope")
        return


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({1: ""}, "name expects str of length 1 to 30"),
        ({1: b"tea"}, "name expects str of length 1 to 30"),
        ({2: True}, "number expects int"),
        ({2: -1}, "number expects int"),
        ({2: 13}, "13 is not a number"),
        ({3: 3}, "size is not one of 1, 2"),
        ({3: True}, "size is not one of 1, 2"),
        ({3: [1]}, "size is not one of 1, 2"),
        ({4: [[b"ab", 1]] * 4}, "items expects list of length 0 to 3"),
        ({4: [[b"ab"]]}, "expected an array of 2 items"),
        ({4: [[b"abc", 1]]}, "id expects bytes of length 2 to 2"),
        ({4: [[b"ab", 10]]}, "count expects int -1 to 9"),
        ({5: ["a2a:b", "a2a:a"]}, "rights must list its items in order, without duplicates"),
        ({5: ["a2a:a", "a2a:a"]}, "rights must list its items in order, without duplicates"),
        (
            {5: ["b2b:a"]},
            "right 'b2b:a': expected one of a2a, journal, keeper, inference, reader, writers, "
            "eraser, destroyer, upstream, downstream before the colon",
        ),
        ({6: [b"ab", 1]}, "sealed expects bytes"),
        ({6: b"\x00"}, "expected an array of 2 items"),
        ({7: None}, "expected an array of 2 items"),
        ({8: False}, "is_paid has its default value, so it must be omitted"),
        ({8: 1}, "is_paid expects bool"),
        ({9: "é" * 61}, "note expects str of length 0 to 120 bytes"),
        ({10: b"abc"}, "hashes expects items of 2 bytes"),
        ({10: bytes(6)}, "hashes expects tuple of length 0 to 2"),
        ({10: [b"ab"]}, "hashes expects bytes"),
        ({11: 1}, "unknown field"),
    ],
)
def test_decode_refuses_a_wrong_field(changes: dict[int, Any], why: str) -> None:
    with raises_malformed("envelope") as refused:
        Order.decode(cbor.dumps({**VALUE, **changes}))
    assert refused.value.why == why


def test_decode_refuses_a_missing_field_and_long_data() -> None:
    without = {key: value for key, value in VALUE.items() if key != 2}
    with raises_malformed("envelope", match="number is missing"):
        Order.decode(cbor.dumps(without))
    with raises_malformed("envelope", match="at most 4096 are allowed"):
        Order.decode(bytes(4_097))
    with raises_malformed("cbor", match="expected an array"):
        Item.decode(ORDER.encode())


@dataclass(frozen=True, slots=True)
class Tip(Record):
    cents: Annotated[None | int, 1, NULLABLE]  # noqa: RUF036 - either order must work


def test_nullable_field_is_written_as_null_and_may_not_be_omitted() -> None:
    assert Tip(None).to_value() == {1: None}
    assert [Tip.from_value({1: cents}) for cents in (None, 5)] == [Tip(None), Tip(5)]
    with raises_malformed("cbor", match="cents is missing"):
        Tip.from_value({})


def test_own_error_class_of_a_record_is_not_wrapped_again() -> None:
    class BadOrderError(ValueError):
        pass

    failure = BadOrderError("sold out")

    class StrictItem(Item):
        MALFORMED: ClassVar = BadOrderError

        def check(self) -> None:
            raise failure

    with pytest.raises(BadOrderError) as refused:
        StrictItem.decode(ITEM.encode())
    assert refused.value is failure
    with pytest.raises(BadOrderError):
        StrictItem.decode(b"")


def test_text_may_just_reach_its_limit_in_bytes() -> None:
    assert Order.from_value({**VALUE, 9: "é" * 60}).note == "é" * 60

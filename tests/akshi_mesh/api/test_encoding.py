"""Typed values keep their types through JSON; anything else is refused by name."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Any, Literal, TypedDict

import pytest

from akshi_mesh.api.encoding import decode, encode
from akshi_mesh.api.server import schema
from sandbox.rules.budget import Money


class Colour(Enum):
    RED = "red"


class Plain(TypedDict):
    a: int


@dataclass(frozen=True, slots=True)
class Row:
    id: bytes
    cost: Money | None
    names: tuple[str, ...] = ()


ROW = Row(b"\x00\xff", Money.parse("2.00EUR"), ("a",))


@pytest.mark.parametrize(
    ("value", "kind", "data"),
    [
        (b"\x01", bytes, "01"),
        (ROW, Row, {"id": "00ff", "cost": "2.00EUR", "names": ["a"]}),
        ((ROW, ROW), tuple[Row, ...], None),
        ([Colour.RED], list[Colour], ["red"]),
        (None, Row | None, None),
        (1.0, float, 1),
        ({"a": 1}, Plain, {"a": 1}),
        ("b", Literal["a", "b"], "b"),
        (True, Annotated[bool, "help"], True),
        (("x",), Sequence[str], ["x"]),
    ],
)
def test_a_value_comes_back_as_it_was(value: Any, kind: Any, data: Any) -> None:
    written = json.loads(encode(value))
    assert data is None or written == data
    assert decode(written, kind) == value
    assert schema(kind, {})


@pytest.mark.parametrize(
    ("data", "kind", "why"),
    [
        (1, str, "wants text"),
        ("\ud800", str, "wants text"),
        (True, int, "wants a whole number"),
        (2**53, int, "wants a whole number"),
        (1.0, int, "wants a whole number"),
        (float("nan"), float, "wants a finite number"),
        ("xx", bytes, "wants bytes in hex"),
        ("a", list[str], "wants a list of texts"),
        ([1], list[str], "wants a list of texts"),
        (1, str | None, "wants text or null"),
        ("c", Literal["a", "b"], "wants a or b"),
        (0, bool, "wants true or false"),
        ("5", Money, "want an amount such as"),
        ("a", dict[str, Any], "wants an object"),
        ([], Plain, "wants an object"),
        (5, Row, "wants an object"),
        ({"id": "00"}, Row, "wants an object with 'cost'"),
        ([{"id": 5}], list[Row], "wants a list"),
    ],
)
def test_a_value_of_another_kind_is_refused(data: Any, kind: Any, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        decode(data, kind)

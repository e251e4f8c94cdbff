"""Conversion between JSON and annotated types, and its agreement with the published schemas."""

import json
import random
from collections import Counter
from dataclasses import InitVar, dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Any, Literal, NewType, NotRequired, TypedDict
from uuid import UUID

import pytest

from sandbox.sdk.python.akshi_schema.convert import (
    INPUT,
    OUTPUT,
    Mismatch,
    data_in,
    from_json,
    shape_of,
    to_json,
)


class Region(Enum):
    NORTH = "north"
    SOUTH = "south"


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Options(TypedDict):
    size: int
    color: "NotRequired[str]"


@dataclass
class Tree:
    name: str
    children: list["Tree"] = field(default_factory=list)


@dataclass
class Small:
    name: str


@dataclass
class Large(Small):
    size: int


SAMPLES = {
    str: ["", "north", "2026"],
    int: [0, 1, -7, 2026.0, 2**62],
    float: [1.5, 3, -1e300],
    bool: [True, False],
    None: [None],
    Any: [[], {}, {"a": [None]}],
    Decimal: ["12.50", 0.1, "-1E+3"],
    date: ["2024-02-29"],
    datetime: ["2026-12-31T23:59:00Z", "2026-01-01 00:00", "2026-01-01T01:02:03.123456789+05:30"],
    time: ["23:59", "00:00:01.5Z"],
    UUID: ["123e4567-e89b-12d3-A456-426614174000"],
    Region: ["north", "south"],
    Level: [1, 2.0],
    Literal[0, "a", True]: [0, "a", True],
    NewType("Year", int): [2026],
    Annotated[int, "in euros"]: [5],
    Options: [{"size": 1}, {"size": 1, "color": "red"}],
    Tree: [{"name": "a", "children": [{"name": "b"}]}],
    dict[int, bool]: [{"-1": True, "0": False}],
    dict[Region, int]: [{"north": 1}],
}
NEAR_MISSES = [
    *("2026-02-29", "20261231", "2026-W01-1", "2026-1-1", "2026-12-31\n", "24:00", "23:59:60"),
    *("NaN", "1_000", " 1", "1\n", "1,5", "\u0661", "123e4567e89b12d3a456426614174000", "NORTH"),
    *({"name": "a", "children": [{"name": 1}]}, {"01": True}, {"west": 1}, {"color": "red"}),
]
VALUES = [*NEAR_MISSES, *(value for values in SAMPLES.values() for value in values)]


def random_type(rng, depth):
    """Return a type, and a function that draws values that mostly fit it."""
    if not depth or rng.random() < 0.2:
        kind = rng.choice(list(SAMPLES))
        return kind, lambda: rng.choice(SAMPLES[kind] if rng.random() < 0.8 else VALUES)
    first, draw_first = random_type(rng, depth - 1)
    second, draw_second = random_type(rng, depth - 1)

    def draw_record():
        members = [("a", draw_first(), 0.9), ("b", draw_second(), 0.5), ("c", 1, 0.1)]
        return {name: value for name, value, share in members if rng.random() < share}

    either = Annotated[first, "one"] | Annotated[second, "another"] | None
    return rng.choice(
        [
            (list[first], lambda: [draw_first() for _ in range(rng.randrange(3))]),
            (tuple[first, ...], lambda: [draw_first()]),
            (dict[str, first], lambda: {"key": draw_first()}),
            (either, lambda: rng.choice([draw_first(), draw_second()])),
            (make_dataclass("Record", [("a", first), ("b", either, None)]), draw_record),
        ]
    )


def check_agreement(kind, values):
    """Assert that an independent validator accepts the same values. Yield each verdict."""
    import jsonschema_rs

    shape = shape_of(kind)
    schema = json.loads(json.dumps(shape.schema))
    validator = jsonschema_rs.Draft202012Validator(schema, validate_formats=True)
    for value in values:
        try:
            converted = shape.read(value, INPUT)
        except Mismatch as mismatch:
            # A schema cannot tell a float from an integer of the same value.
            is_rounded = "lost digits" in str(mismatch)
            assert is_rounded or not validator.is_valid(value), (kind, value)
            yield False
        else:
            assert validator.is_valid(value), (kind, value)
            assert validator.is_valid(shape.read(to_json(converted), OUTPUT)), (kind, value)
            yield True


def test_validator_and_schema_agree_on_each_simple_type():
    for kind, samples in SAMPLES.items():
        assert all(check_agreement(kind, samples))
        assert (False in set(check_agreement(kind, VALUES))) == (kind is not Any)


def test_validator_and_schema_agree_on_random_types():
    verdicts = Counter()
    for seed in range(150):
        rng = random.Random(seed)
        kind, draw = random_type(rng, 3)
        verdicts.update(
            check_agreement(kind, [*rng.sample(VALUES, 4), *(draw() for _ in range(16))])
        )
    assert min(verdicts[True], verdicts[False]) > 700


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        (int, 2026.0, 2026),
        (float, 3, 3.0),
        (float, 10**400, 10**400),
        (Decimal, 0.1, Decimal("0.1")),
        (Decimal, "12.50", Decimal("12.50")),
        (datetime, "2026-01-02T03:04Z", datetime(2026, 1, 2, 3, 4, tzinfo=UTC)),
        (tuple[Level, ...], [2.0], (Level.HIGH,)),
        (dict[int, date], {"7": "2026-01-02"}, {7: date(2026, 1, 2)}),
        (list[Small], [{"name": "a", "added": 1}], [Small("a")]),
        (Small | Large, {"name": "a", "size": 1}, Large("a", 1)),
        (Small | None, {"name": "a", "added": 1}, Small("a")),
        (Tree, {"name": "a", "children": [{"name": "b"}]}, Tree("a", [Tree("b")])),
    ],
    ids=lambda value: str(value)[:20],
)
def test_from_json_builds_the_annotated_type(kind, value, expected):
    assert repr(from_json(kind, value)) == repr(expected)
    assert from_json(kind, json.loads(json.dumps(to_json(expected)))) == expected


def test_pydantic_models_convert_inside_other_types():
    import pydantic

    class Sale(pydantic.BaseModel):
        day: date = pydantic.Field(alias="saleDay")

    plain = [{"saleDay": "2026-01-02"}]
    assert to_json(from_json(list[Sale], plain)) == plain
    with pytest.raises(Mismatch, match="saleDay"):
        from_json(Sale, {})


@pytest.mark.parametrize("value", [float("nan"), Decimal("Infinity"), b"a", Small, {(1, 2): 3}])
def test_to_json_refuses_what_json_cannot_express(value):
    with pytest.raises(TypeError, match="JSON"):
        to_json([value])


@pytest.mark.parametrize(
    "kind", [bytes, set[int], tuple[int, str], dict[float, int], Annotated[int, 5], InitVar[int]]
)
def test_unsupported_type_names_its_field(kind):
    with pytest.raises(TypeError, match=r"^Query\.when: "):
        shape_of(make_dataclass("Query", [("when", kind)]))


@pytest.mark.parametrize(
    "text", ["", "{'a': 1}", "NaN", "1e999", '"\\ud800"', "[" * 100_000], ids=len
)
def test_text_that_is_not_strict_json_is_a_mismatch(text):
    with pytest.raises(Mismatch, match="is not JSON"):
        data_in([{"text": text}])


def test_message_is_bounded_for_any_input():
    wide = make_dataclass("Wide", [(f"field{number}", int) for number in range(50)])
    with pytest.raises(Mismatch, match=r"and 42 more$") as caught:
        from_json(list[wide], [{f"field{number}": "\n" * 9_999 for number in range(50)}] * 99)
    assert len(str(caught.value)) < 1_000
    assert "\n" not in str(caught.value)


def test_numpy_values_convert_wherever_they_are():
    import numpy as np

    moment = "2026-01-02T03:04:05.000006"
    for value, expected in [
        ({np.int8(1): Large("a", np.uint64(2**64 - 1))}, {"1": {"name": "a", "size": 2**64 - 1}}),
        ([np.True_, np.float32(0.5), np.array(3)], [True, 0.5, 3]),
        (np.arange(4).reshape(2, 2), [[0, 1], [2, 3]]),
        (np.array([Decimal(1), np.int32(2)], dtype=object), ["1", 2]),
        (np.ma.array([1, 2], mask=[False, True]), [1, None]),
        (np.datetime64("2026-01-02"), "2026-01-02"),
        (np.array([moment, "NaT"], dtype="M8[ns]"), [moment, None]),
        (
            np.array([(1, moment)], dtype=[("id", "i4"), ("at", "M8[ns]")]),
            [{"id": 1, "at": moment}],
        ),
    ]:
        assert repr(to_json(value)) == repr(expected)


def test_numpy_value_that_would_change_is_refused():
    import numpy as np

    times = [np.timedelta64(5, "ns"), np.datetime64(5, "ns"), np.datetime64("12026-01-01")]
    for value in [*times, np.float32("nan"), np.complex64(1), np.longdouble(1)]:
        for form in (value, np.array([value])):
            with pytest.raises(TypeError, match="JSON"):
                to_json(form)


def test_missing_time_of_pandas_is_null():
    class NaT(datetime):
        def isoformat(self):
            return "NaT"

    assert to_json([NaT(1, 1, 1)]) == [None]

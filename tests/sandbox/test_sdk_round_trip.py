"""A value passes between a caller and a typed agent unchanged, or is refused or warned about."""

import json
import random
import warnings
from collections import Counter
from dataclasses import dataclass, field, fields, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Final, Generic, Literal, TypeVar, Union
from uuid import UUID

import pytest
import typing_extensions
import yaml

from sandbox.sdk.python.akshi_schema.convert import Mismatch, from_json, shape_of, to_json
from tests.sandbox.sdk_guest import guest  # noqa: F401

T = TypeVar("T")
Level = IntEnum("Level", ["LOW", "HIGH"])


def record(name, *bases, **members):
    """Return a dataclass. Each member is a type, or a type and a default."""
    listed = [(key, *kind) if type(kind) is tuple else (key, kind) for key, kind in members.items()]
    return make_dataclass(name, listed, bases=bases, kw_only=True)


def tag(name):
    return Literal[name], field(default=name, init=False)


def row(**cells):
    return {"data": cells, "metadata": {"akshi": {"csv": ","}}}


Paid = record("Paid", order=int)
Declined = record("Declined", order=int, reason=Literal["fraud"])
DECLINED = {"order": 1, "reason": "fraud"}
Parcel = record("Parcel", to=str)
Insured = record("Insured", to=str, value=float)


@dataclass
class Box(Generic[T]):
    item: T
    rest: "Box[T] | None" = None


@dataclass
class Dated(Box[date], Generic[T]):
    notes: list[T] = field(default_factory=list)


@dataclass
class Negated:
    term: "Negated | Scaled | int"


@dataclass
class Scaled:
    term: "Negated | Scaled | int"
    factor: int


class Stay(typing_extensions.TypedDict):
    day: typing_extensions.ReadOnly[date]
    nights: typing_extensions.NotRequired[int]


class Refused(Exception):
    pass


class Agent:
    """Runs typed agents against the mock host."""

    def __init__(self, akshi, testing):
        self._akshi = akshi
        self._testing = testing

    def receives(self, kind, *parts):
        received = []

        def answer(value: kind) -> None:
            received.append(value)

        self._run(answer, parts)
        return received[0]

    def returns(self, kind, value):
        def answer(_: None) -> kind:
            return value

        return self._run(answer, [{"data": None}])

    def _run(self, answer, parts):
        world = self._akshi.agent(self._akshi.typed(answer))()
        task = {"id": "1", "from": "ada", "message": {"parts": parts}}
        try:
            return json.loads(world.run(json.dumps(task)))[0]["data"]
        except self._testing.Err as error:
            raise Refused(error.value) from None


@pytest.fixture
def agent(guest):  # noqa: F811
    return Agent(*guest)


@pytest.fixture(params=["dataclass", "subclass", "pydantic", "aliases"])
def outcomes(request):
    if request.param == "dataclass":
        return Paid, Declined
    if request.param == "subclass":
        return Paid, record("Declined", Paid, reason=str)
    from pydantic import Field, create_model

    reason = (
        {"why": (str, Field(alias="reason"))} if request.param == "aliases" else {"reason": str}
    )
    return create_model("Paid", order=int), create_model("Declined", order=int, **reason)


@pytest.mark.parametrize("newer", [{}, {"code": {"bank": 5}}])
def test_result_is_the_alternative_that_uses_the_most_keys(outcomes, newer):
    paid, declined = outcomes
    assert type(from_json(paid | declined, {"order": 1} | newer)) is paid
    assert type(from_json(paid | declined, DECLINED | newer)) is declined
    assert type(from_json(list[paid] | list[declined], [DECLINED | newer])[0]) is declined
    assert type(from_json(Box[paid] | Box[declined], {"item": DECLINED | newer}).item) is declined


def test_invalid_result_does_not_become_a_smaller_alternative(outcomes):
    paid, declined = outcomes
    with pytest.raises(Mismatch, match="reason"):
        from_json(paid | declined | None, DECLINED | {"reason": 5})


def test_result_of_an_older_agent_does_not_become_a_smaller_alternative():
    with pytest.raises(Mismatch, match="code: is missing"):
        from_json(Paid | record("Newer", Declined, code=int), DECLINED)


def test_first_valid_alternative_wins_a_tie():
    named = record("Named", order=str)
    assert type(from_json(named | Paid | record("Same", order=int), DECLINED)) is Paid


def test_tag_outweighs_the_number_of_keys():
    paid = record("Paid", Paid, kind=tag("paid"))
    declined = record("Declined", Declined, kind=tag("declined"))
    assert from_json(declined | paid, DECLINED | {"kind": "paid"}) == paid(order=1)


def test_dict_alternative_does_not_keep_a_class_from_gaining_a_field():
    assert from_json(Paid | dict[str, str], DECLINED) == Paid(order=1)


def test_later_dict_takes_only_what_a_pydantic_model_refuses():
    from pydantic import create_model

    paid = create_model("Paid", order=int)
    assert from_json(paid | dict, DECLINED) == paid(order=1)
    assert from_json(list[paid] | list[dict], [DECLINED]) == [paid(order=1)]
    assert from_json(paid | dict, {"order": "none"}) == {"order": "none"}
    assert from_json(dict | paid, DECLINED) == DECLINED


@pytest.mark.parametrize("kind", [Any, dict])
def test_unconvertible_field_of_a_subclass_is_refused_where_it_would_be_sent(agent, kind):
    report = record("Report", paid=Paid, detail=kind)
    scored = record("Scored", Paid, score=float)(order=1, score=float("nan"))
    with pytest.raises(Refused, match="nan cannot be converted"):
        agent.returns(report, report(paid=scored, detail=scored))


def test_schema_has_only_plain_values():
    schema = shape_of(Box[Paid]).schema
    assert yaml.safe_load(yaml.safe_dump(schema)) == schema


def test_deeply_nested_unions_are_resolved(agent):
    term = 1
    for _ in range(15):
        term = Negated(Scaled(term, 2))
    assert from_json(Negated | Scaled, agent.returns(Negated | Scaled, term)) == term


def test_instance_is_sent_as_its_nearest_declared_class(agent):
    internal = record("Internal", Declined, score=int, lock=object)
    assert agent.returns(Paid | Declined, internal(**DECLINED, score=1, lock=object())) == DECLINED
    noted = record("Noted", Paid, reason=str)
    value = record("Lowest", noted)(**DECLINED)
    assert agent.returns(Declined | Paid | dict, value) == {"order": 1}
    assert agent.returns(list[Declined] | list[Paid], [value]) == [{"order": 1}]
    assert agent.returns(Paid | noted, value) == DECLINED


@pytest.mark.parametrize("reason", [None, object()], ids=type)
def test_invalid_instance_is_not_sent_as_another_class(agent, reason):
    derived = record("Derived", Paid, reason=(str, ""))
    for kind in (Declined, derived):
        with pytest.raises(Refused, match="does not match its return type"):
            agent.returns(Paid | kind, kind(order=1, reason=reason))


def test_csv_row_is_the_alternative_that_uses_the_most_columns(agent):
    for part in (row(To="a", Value="5"), row(to="a", value="5", extra="b")):
        assert agent.receives(Parcel | Insured, part) == Insured(to="a", value=5)
    assert agent.receives(Parcel | Insured, row(To="a", Value="")) == Parcel(to="a")
    with pytest.raises(Refused, match="value: expected a number"):
        agent.receives(Parcel | Insured, row(To="a", Value="much"))


def test_error_is_about_the_alternative_that_was_meant(agent):
    tagged = record("A", Insured, kind=tag("a")) | record("B", Parcel, value=int, kind=tag("b"))
    for kind, more in ((Parcel | Insured, {"value": "x"}), (tagged, {"value": 0.5, "kind": "b"})):
        with pytest.raises(Refused, match="value: expected"):
            agent.receives(kind, {"data": {"to": "a"} | more})


def test_each_alternative_converts_cells_to_its_own_types(agent):
    kind = record("Locker", to=int) | Insured
    assert agent.receives(kind, row(to="007", value="5")) == Insured(to="007", value=5)


def test_empty_cell_is_none_but_a_missing_column_is_refused(agent):
    kind = record("Reading", value=float | None, limit=(int | None, 7))
    assert agent.receives(kind, row(Value=" ", limit="")) == kind(value=None, limit=7)
    with pytest.raises(Refused, match="value: is missing"):
        agent.receives(kind, row(limit="1"))


def test_empty_cell_does_not_select_an_alternative(agent):
    noted = record("Noted", to=str, value=float | None, note=str | None)
    assert agent.receives(noted | Parcel, row(to="a", value="", note="")) == Parcel(to="a")
    assert agent.receives(Parcel | noted, row(to="a", value="5", note="")).note is None


@pytest.mark.parametrize("kind", [float, Decimal])
def test_cell_needs_no_zero_before_the_point(agent, kind):
    received = agent.receives(dict[str, kind], row(a=".5", b="-.125", c="+,5"))
    assert received == {"a": 0.5, "b": -0.125, "c": 0.5}


@pytest.mark.parametrize(
    "kind",
    [
        Paid | record("Late", order=int),
        record("Wide", order=float, note=(str, "")) | record("Late", order=int),
        list[Paid] | list[record("Late", order=int)],
        Box[Annotated[Paid | None, "described"] | record("Late", order=int | None)],
        Paid | record("Late", order=int, days=(int, field(default=1, init=False))),
        dict[str, int] | record("Late", order=int),
        Level | IntEnum("Late", ["A"]),
        str | date,
    ],
)
def test_mock_host_warns_of_an_unreachable_class(agent, kind):
    with pytest.warns(UserWarning, match="(Late|date) can arrive as .*Literal"):
        agent.receives(kind | None, {"data": None})
    with pytest.warns(UserWarning, match="(Late|date) can arrive as"):
        agent.returns(kind | None, None)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "kind",
    [Declined | Paid, date | datetime | str, float | int, float | Decimal, Box[int] | Box[str]],
)
def test_distinct_alternatives_cause_no_warning(agent, kind):
    assert agent.receives(kind | None, {"data": None}) is None


@pytest.mark.filterwarnings("error")
def test_tag_without_init_selects_its_class_and_is_optional(agent):
    deposit, withdrawal = (record(name, amount=int, kind=tag(name)) for name in ("In", "Out"))
    kind = deposit | withdrawal
    sent = withdrawal(amount=5)
    assert agent.receives(kind, {"data": to_json(sent)}) == sent
    assert agent.receives(kind, row(Amount="5", Kind="Out")) == sent
    assert from_json(kind, agent.returns(kind, sent)) == sent
    assert agent.receives(withdrawal, {"data": {"amount": 5}}) == sent


def test_caller_cannot_set_another_field_without_init(agent):
    kind = record("User", role=(Literal["guest", "admin"], field(default="guest", init=False)))
    with pytest.raises(Refused, match="unknown field"):
        agent.receives(kind, {"data": {"role": "admin"}})


@pytest.mark.parametrize(
    ("kind", "digits", "advice"),
    [
        (int, "1234567890123456789", "JSON as text"),
        (int | None, "-9007199254740993.0", "JSON as text"),
    ],
)
def test_rounded_number_is_refused_and_text_keeps_its_digits(agent, kind, digits, advice):
    with pytest.raises(Refused, match=advice):
        agent.receives(kind, {"data": float(digits)})
    assert agent.receives(kind, {"text": digits}) == Decimal(digits)
    assert agent.receives(Box[list[kind]], row(item=f"[{digits}]")).item == [Decimal(digits)]
    for part in ({"data": float(digits)}, {"text": f"{digits}e0"}):
        for unchanged in (float, Any):
            assert repr(agent.receives(unchanged, part)) == repr(float(digits))


@pytest.mark.parametrize(
    ("number", "digits"), [(19.90 * 3, "59.699999999999996"), (100 / 3, "33.333333333333336")]
)
def test_computed_float_is_a_decimal_with_its_shortest_digits(agent, number, digits):
    assert str(agent.receives(Decimal, {"data": number})) == digits
    assert str(from_json(Decimal, agent.returns(Decimal, number))) == digits


def test_text_keeps_digits_that_a_float_would_hide(agent):
    long = "1.123456789012345678"
    assert agent.receives(Box[list[Decimal]], row(item=f"[{long}]")).item == [Decimal(long)]
    digits = "1.000000000000000001"
    assert agent.receives(Decimal, {"text": digits}) == Decimal(digits)
    for kind, text in ((int, digits), (Decimal, "1e-" + "9" * 30)):
        with pytest.raises(Refused):
            agent.receives(kind, {"text": text})


def test_result_in_text_keeps_its_digits(guest):  # noqa: F811
    digits = "1.123456789012345678"
    world = guest[0].agent(lambda _: digits)
    assert guest[1].request(world, None, returns=Decimal) == Decimal(digits)


def test_keys_that_would_merge_are_refused():
    with pytest.raises(TypeError, match="same key"):
        to_json({1: "a", "1": "b"})


@pytest.mark.parametrize(
    ("text", "data", "limit"),
    [('{"limit": 1}', {}, 1), ('{"limit": 1}', {"limit": 2}, 2), ("Go.", {}, 7), ("[]", {}, 7)],
)
def test_text_that_fits_replaces_empty_data(agent, text, data, limit):
    query = record("Query", limit=(int, 7))
    assert agent.receives(query, {"text": text}, {"data": data}).limit == limit


def test_error_is_about_the_text_if_empty_data_does_not_fit_either(agent):
    with pytest.raises(Refused, match='but got "one"'):
        agent.receives(Paid, {"text": '{"order": "one"}'}, {"data": {}})


DAY = date(2026, 1, 2)
Fixed = record("Fixed", day=Final[date], end=(Final, DAY))


@pytest.mark.parametrize(
    ("kind", "value", "invalid"),
    [
        (dict[Level, int], {Level.HIGH: 1}, {"3": 1}),
        (Stay, {"day": DAY}, {"nights": 1}),
        (Fixed, Fixed(day=DAY), {"day": 1}),
        (Box[date], Box(DAY, Box(DAY)), {"item": 1}),
        (Box, Box([1]), {}),
        (Dated[Level], Dated(DAY, notes=[Level.LOW]), {"item": 1}),
        (float | int, 2**60 + 1, "1"),
    ],
)
def test_type_is_converted_both_ways_and_validated(agent, kind, value, invalid):
    assert repr(agent.receives(kind, {"data": to_json(value)})) == repr(value)
    assert repr(from_json(kind, agent.returns(kind, value))) == repr(value)
    with pytest.raises(Refused):
        agent.receives(kind, {"data": invalid})


LEAVES = {
    int: [0, 1, -(2**53) - 1, 1234567890123456789],
    float: [1.0, 0.1 + 0.2, 1e300],
    str: ["", "1", "2026-01-02", 'C:\\new "ø"'],
    bool: [True, False],
    Decimal: [Decimal(1), Decimal("1.123456789012345678")],
    date: [DAY],
    datetime: [datetime(2026, 1, 2, 3, 4, 5, 6, UTC)],
    UUID: [UUID(int=7)],
    Level: list(Level),
}


def generate(rng, depth, classes):
    """Return a type, and a function that draws its values. Append its dataclasses to `classes`."""
    if not depth:
        leaf = rng.choice(list(LEAVES))
        return leaf, lambda: rng.choice(LEAVES[leaf])
    if rng.random() < 0.6:
        return generate_union(rng, depth, classes)
    kind, draw = generate(rng, depth - 1, classes)
    key = rng.choice([str, int, date, Level])
    return rng.choice(
        [
            (list[kind], lambda: [draw() for _ in range(rng.randrange(3))]),
            (tuple[kind, ...], lambda: (draw(),)),
            (dict[key, kind], lambda: {rng.choice(LEAVES[key]): draw()}),
            (kind | None, lambda: rng.choice([draw(), None])),
            (Box[kind], lambda: Box(draw())),
        ]
    )


def generate_union(rng, depth, classes):
    """Return a union of classes that share most of their fields, as `generate` does."""
    shared = {name: generate(rng, rng.randrange(depth), classes) for name in "abc"}
    is_tagged = rng.random() < 0.3
    options = {}
    for _ in range(rng.randint(1, 3)):
        name = f"Class{len(classes)}"
        members = {"kind": tag(name)} if is_tagged else {}
        draws = {}
        for key in rng.sample("abc", rng.randint(1, 3)):
            kind, draws[key] = shared[key] if rng.random() < 0.8 else generate(rng, 0, classes)
            members[key] = kind if rng.random() < 0.8 else (kind, field(default_factory=draws[key]))
        classes.append(record(name, **members))
        options[classes[-1]] = draws

    def draw():
        option = rng.choice(list(options))
        return option(**{key: member() for key, member in options[option].items()})

    return Union[tuple(options)], draw  # noqa: UP007


def upgraded(value, newer):
    """Return `value` with each instance of a class in `newer` replaced by its newer version."""
    if isinstance(value, dict):
        return {key: upgraded(item, newer) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(upgraded(item, newer) for item in value)
    if not hasattr(value, "__dataclass_fields__"):
        return value
    members = {item.name: getattr(value, item.name) for item in fields(value) if item.init}
    return newer.get(type(value), type(value))(**upgraded(members, newer))


def deliveries(agent, kind, value, newer):
    """Return the ways in which `value` can travel. `newer` is the same with added fields."""
    text = json.dumps(to_json(value))
    return {
        "data": lambda: agent.receives(kind, {"data": to_json(value)}),
        "text": lambda: agent.receives(kind, {"text": text}),
        "floats": lambda: agent.receives(kind, {"data": json.loads(text, parse_int=float)}),
        "newer caller": lambda: agent.receives(kind, {"data": to_json(newer)}),
        "result": lambda: from_json(kind, agent.returns(kind, value)),
        "subclass": lambda: from_json(kind, agent.returns(kind, newer)),
        "newer agent": lambda: from_json(kind, agent.returns(Any, newer)),
    }


def test_generated_value_arrives_equal_or_is_refused_or_warned_about(agent):
    verdicts = Counter()
    for seed in range(80):
        rng = random.Random(seed)
        classes = []
        kind, draw = generate(rng, rng.randint(1, 3), classes)
        value = draw()
        gained = {old: record("New", old, added=(int, 1)) for old in classes if rng.random() < 0.6}
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always")
            for way, deliver in deliveries(agent, kind, value, upgraded(value, gained)).items():
                try:
                    verdict = "equal" if repr(deliver()) == repr(value) else "changed"
                except Refused, Mismatch:
                    verdict = "refused"
                may_refuse = way in ("floats", "newer caller")
                is_right = verdict == "equal" or (verdict == "refused" and may_refuse)
                assert is_right or warned, (seed, way, verdict, value)
                verdicts["warned" if warned else verdict] += 1
    assert verdicts["equal"] > 300
    assert min(verdicts["refused"], verdicts["warned"]) > 15

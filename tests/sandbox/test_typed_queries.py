"""Queries and operations in the Python SDK, against the mock host."""

import json
import operator
import pickle
import random
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal, TypedDict

import pytest
from pydantic import BaseModel, Field, field_serializer, field_validator, model_validator

from tests import generated_queries, record_cases
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

COMPARE = {"==": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt}


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Part(BaseModel):
    qty: Annotated[int, Field(ge=0, alias="onHand")] = 0
    kg: float = 1.5
    price: Decimal = Decimal("2.50")
    seen: datetime = datetime(2027, 1, 1, tzinfo=UTC)
    colors: list[Color] = Field(default_factory=list)
    sizes: list[Literal["s", "m"]] = Field(default_factory=lambda: ["s"])
    added: date = Field(default_factory=date.today)


class Person(BaseModel):
    email: str
    tags: list[str] = []

    @field_validator("email")
    @classmethod
    def lower(cls, email):
        return email.lower()

    @field_validator("tags")
    @classmethod
    def lower_each(cls, tags):
        return [tag.lower() for tag in tags]


@pytest.fixture
def testing(guest):  # noqa: F811
    guest[1].host({"task.log": lambda *_: "{}"}, journal=True)
    return guest[1]


@pytest.fixture
def akshi(guest, testing):  # noqa: F811
    return guest[0]


@pytest.fixture
def requests(akshi, monkeypatch):
    """The path and the JSON text of each call to a journal."""
    sent = []

    def ask(journal, path, real_ask=akshi.Journal._ask, **fields):
        sent.append((path, json.dumps(fields)))
        return real_ask(journal, path, **fields)

    monkeypatch.setattr(akshi.Journal, "_ask", ask)
    return sent


def run_task(akshi, testing, code):
    names = {}
    testing.ask(akshi.agent(lambda _: exec(code, names) or "done"))
    return names.get("out")


def test_mock_host_agrees_with_plain_python_on_ranges(akshi, testing, capsys):
    out = run_task(akshi, testing, record_cases.agent_code("mixed", generated_queries.STEPS))
    generated_queries.check(json.loads(out), capsys.readouterr().err)


@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize("case", record_cases.CASES)
def test_mock_host_answers_each_case(akshi, testing, case, is_staged):
    results = []
    for steps in record_cases.in_tasks(record_cases.steps_of(case), is_staged=is_staged):
        results += json.loads(run_task(akshi, testing, record_cases.agent_code("j", steps)))
    record_cases.check(case, results)


@pytest.mark.parametrize("program", record_cases.TYPED)
def test_mock_host_runs_each_typed_program(akshi, testing, program):
    run_task(akshi, testing, record_cases.typed_agent_code("j", program))


def test_offline_peers_additions_count(akshi, guest):  # noqa: F811
    host = guest[1].host(journal=True)
    items = akshi.records("items")
    items.update("a", {"qty": akshi.Add(10)})
    items.update("a", {"qty": akshi.Add(-1)})
    with host.as_peer("did:key:zAnn", offline=True):
        items.update("a", {"qty": akshi.Add(-1)})
    assert (items.get("a").value, items.get("a").conflicts) == ({"qty": 8}, {})


def test_conflict_shows_the_addition_that_a_stock_take_absorbed(akshi, guest):  # noqa: F811
    host = guest[1].host(journal=True)
    parts = akshi.records("parts", Part)
    parts.update("a", {"qty": akshi.Add(3)})
    with host.as_peer("did:key:zAnn", offline=True):
        akshi.records("parts").update("a", {"onHand": 8})
    assert [rival.value for rival in parts.get("a").conflicts["qty"]] == [8, akshi.Add(3)]


def test_typed_queries_agree_with_python_over_the_shown_values(akshi):
    dice = random.Random(135)
    draws = {
        "qty": lambda: dice.randrange(4),
        "kg": lambda: dice.randrange(6) / 2,
        "price": lambda: Decimal(dice.choice(["2.5", "2.500", "10", "1E+1", "1E-7", "-3"])),
        "seen": lambda: datetime(2027, 1, 1, dice.randrange(3), tzinfo=UTC).astimezone(
            timezone(timedelta(hours=dice.randrange(-2, 3)))
        ),
    }
    parts = akshi.records("parts", Part)
    for number in range(20):
        parts.update(f"{number:02}", {name: draws[name]() for name in dice.sample([*draws], 2)})
    shown = parts.list()
    for _ in range(60):
        name, order = dice.choices([*draws], k=2)
        condition = (name, dice.choice([*COMPARE]), draws[name]())
        holds = COMPARE[condition[1]]
        matches = [part for part in shown if holds(getattr(part.value, name), condition[2])]
        matches.sort(key=lambda part, order=order: getattr(part.value, order))
        found = parts.find(condition, order_by=order)
        assert [part.id for part in found] == [part.id for part in matches], condition
        assert parts.sum("price", condition) == sum(part.value.price for part in matches)


def test_total_says_how_many_of_its_records_find_skips(akshi, guest, monkeypatch):  # noqa: F811
    logged = []
    guest[1].host({"task.log": lambda _, text: logged.append(text) or "{}"}, journal=True)
    plain, parts = akshi.records("parts"), akshi.records("parts", Part)
    plain.update_many({f"r{n:03}": {"onHand": 1, "kg": n} for n in range(150)})
    plain.update_many({"r000": {"onHand": -1}, "r149": {"colors": ["green"]}})
    assert (parts.count(("kg", ">", 0), ("kg", "<", 149)), plain.count(), logged) == (148, 150, [])
    assert (parts.count(), parts.sum("qty", ("kg", ">", 0), by="qty")) == (150, {1: 149})
    assert ("2 of the 150" in logged[0], "1 of the 149" in logged[1]) == (True, True)
    monkeypatch.setattr("akshi._records.CHECKED_MAX", 149)
    assert parts.count() == 150
    assert "150 matching records are too many" in logged[2]
    assert len(parts.find(limit=150)) == 150 - 2


def test_alias_names_the_stored_field(akshi):
    parts = akshi.records("parts", Part)
    parts.update("a", {"qty": akshi.Add(2)})
    parts.update("a", {"onHand": akshi.Add(1)})
    assert akshi.records("parts").get("a").value["onHand"] == 3
    assert (parts.sum("qty", ("onHand", ">", -1)), parts.count(("qty", "in", {"3", 4}))) == (3, 1)
    with pytest.raises(ValueError, match="twice"):
        parts.update("a", {"qty": 1, "onHand": akshi.Add(1)})


def test_members_must_fit_the_class(akshi):
    parts = akshi.records("parts", Part)
    parts.update("a", {"colors": akshi.Include(Color.RED)})
    assert parts.count(("colors", "has", Color.RED), ("sizes", "has", "s")) == 1
    with pytest.raises(ValueError, match="colors"):
        parts.update("a", {"colors": akshi.Include("green")})
    with pytest.raises(ValueError, match="plain value first"):
        parts.update("b", {"sizes": akshi.Include("m")})
    parts.update("a", {"sizes": akshi.Include("m")})
    assert parts.get("a").value.sizes == ["m", "s"]


def test_operation_repairs_a_record_that_does_not_fit(akshi):
    akshi.records("parts").update("a", {"onHand": -2})
    parts = akshi.records("parts", Part)
    for _ in range(2):
        parts.update("a", {"qty": akshi.Add(1)})
    assert parts.get("a").value.qty == 0


def test_plain_field_is_checked_against_the_new_total(akshi):
    class Shelf(BaseModel):
        qty: int
        is_empty: bool = False

        @model_validator(mode="after")
        def check(self):
            if self.is_empty != (self.qty == 0):
                raise ValueError("is_empty is wrong")
            return self

    shelves = akshi.records("shelves", Shelf)
    shelves.update("a", {"qty": 1})
    with pytest.raises(ValueError, match="is_empty is wrong"):
        shelves.update("a", {"qty": akshi.Add(-1)})
    shelves.update("a", {"qty": akshi.Add(-1), "is_empty": True})
    assert shelves.get("a").value == Shelf(qty=0, is_empty=True)


def test_field_with_a_validator_is_queried_only_if_it_is_stored_validated(akshi):
    with pytest.raises(ValueError, match="store_validated"):
        akshi.records("people", Person).count(("email", "==", "ann@x.org"))
    people = akshi.records("people", Person, store_validated=True)
    people.update("ann", {"email": "Ann@X.org", "tags": akshi.Include("new")})
    for email in "ann@x.org", "ANN@x.org":
        assert people.count(("email", "==", email), ("tags", "has", "new")) == 1
    with pytest.raises(ValueError, match="validator would change"):
        people.update("ann", {"tags": akshi.Include("VIP")})


def normalize(tags):
    tags[:] = [tag.lower() for tag in tags]


@dataclass
class Post:
    tags: list[str]
    likes: int = 0

    def __post_init__(self):
        normalize(self.tags)


class PostModel(BaseModel):
    tags: list[str]
    likes: int = 0

    @model_validator(mode="after")
    def check(self):
        normalize(self.tags)
        return self


@pytest.mark.parametrize("kind", [Post, PostModel])
def test_list_that_a_helper_changes_is_stored_validated_and_not_queried(akshi, kind):
    akshi.records("posts").update("old", {"tags": ["NEWS"]})
    posts = akshi.records("posts", kind)
    posts.update("new", {"tags": ["News"]})
    assert akshi.records("posts").get("new").value == {"tags": ["news"]}
    assert len(posts.list(where={"tags": ["news"]})) == posts.count(("likes", "==", 0)) == 2
    with pytest.raises(ValueError, match="store_validated"):
        posts.count(("tags", "has", "news"))


def test_input_is_stored_if_its_validated_form_would_be_validated_again(akshi):
    class Price(BaseModel):
        cents: int
        convert = field_validator("cents")(lambda euros: euros * 100)

    akshi.records("prices", Price).update("a", {"cents": 5})
    assert akshi.records("prices", Price).get("a").value.cents == 500


@dataclass(frozen=True)
class Shelf:
    qty: int
    name: str = "top"

    def __post_init__(self):
        if self.qty < 0:
            raise ValueError("qty must not be negative")


@pytest.mark.parametrize(("kind", "name"), [(Part, "onHand"), (Shelf, "qty")])
def test_counter_beyond_the_limit_of_its_class_is_returned_and_marked(akshi, kind, name):
    plain = akshi.records("parts")
    plain.update_many({"fine": {name: 4}, "over": {name: 1}, "written": {name: -9}})
    plain.update("over", {name: akshi.Add(-3)})
    parts = akshi.records("parts", kind)
    for found in parts.find(), parts.list(), [parts.get("fine"), parts.get("over")]:
        assert [(part.value.qty, bool(part.misfit)) for part in found] == [(4, False), (-2, True)]
    assert isinstance(parts.get("over").value, kind)
    with pytest.raises(ValueError, match=name):
        parts.get("written")


@pytest.mark.parametrize("fields", [{"kg": "heavy"}, {"onHand": 0.5}])
def test_counter_does_not_excuse_a_value_of_another_type(akshi, fields):
    akshi.records("parts").update("a", fields)
    akshi.records("parts").update("a", {"onHand": akshi.Add(-3)})
    assert akshi.records("parts", Part).find() == []


def test_set_beyond_the_limit_of_its_class_is_returned_and_marked(akshi):
    class Flag(BaseModel):
        colors: set[Color] = Field(max_length=1)

    akshi.records("flags").update("a", {"colors": akshi.Include("red", "blue")})
    flag = akshi.records("flags", Flag).get("a")
    assert (flag.value.colors, "colors" in flag.misfit) == (set(Color), True)


def test_operation_is_refused_if_a_stored_field_is_derived_from_it(akshi):
    @dataclass
    class Line:
        qty: int
        cents: int = 0

        def __post_init__(self):
            self.cents = 250 * self.qty

    lines = akshi.records("lines", Line, store_validated=True)
    lines.update("a", {"qty": 1})
    with pytest.raises(ValueError, match=r"cents.*outdate"):
        lines.update("a", {"qty": akshi.Add(1)})
    akshi.records("lines", Line).update("a", {"qty": akshi.Add(1)})
    assert lines.get("a").value.cents == 500


def test_date_that_a_serializer_may_respell_is_not_queried(akshi):
    class Visit(BaseModel):
        at: datetime

        @field_serializer("at")
        def as_seconds(self, at):
            return at.timestamp()

    with pytest.raises(ValueError, match="serializer"):
        akshi.records("visits", Visit, store_validated=True).count(("at", "<", date(2027, 1, 1)))


def test_default_that_changes_between_calls_is_not_sent(akshi, requests):
    akshi.records("parts", Part).find(("kg", ">", 1), order_by="added")
    assert json.loads(requests[-1][1])["defaults"] == {"kg": 1.5}


def test_sum_has_the_type_of_its_field(akshi):
    class Row(TypedDict, total=False):
        n: int
        kg: float
        done: bool

    rows = akshi.records("rows", Row)
    akshi.records("rows").update("a", {"n": 2.0, "kg": 1})
    assert repr((rows.sum("n"), rows.sum("kg"))) == "(2, 1.0)"
    akshi.records("rows").update("misfit", {"n": 0.5})
    assert rows.sum("n") == 2.5
    with pytest.raises(ValueError, match="no sum"):
        rows.sum("done")


@pytest.mark.parametrize(
    ("conditions", "problem"),
    [
        (["qty", "<", 5], "argument of its own"),
        ([{"qty": 5}], "argument of its own"),
        ([("qty", "=", 5)], "unknown operator"),
        ([("qty", "in", "12")], "takes a list"),
        ([("qty", "has", 1)], "not a set"),
        ([("seen", ">", "yesterday")], "expected a date"),
        ([("kg", ">", float("nan"))], "cannot be converted"),
    ],
)
def test_malformed_condition_is_refused(akshi, conditions, problem):
    with pytest.raises(ValueError, match=problem):
        akshi.records("parts", Part).find(*conditions)


@pytest.mark.parametrize(
    ("options", "problem"),
    [({"limit": None}, "invalid limit None"), ({"order_by": ["kg", "added"]}, "one field")],
)
def test_page_without_a_size_or_with_several_orders_is_refused(akshi, options, problem):
    with pytest.raises(ValueError, match=problem):
        akshi.records("parts", Part).find(**options)


def test_operation_is_refused_anywhere_but_at_the_top_of_a_mapping(akshi):
    @dataclass
    class Item:
        qty: int
        tags: list[str] = field(default_factory=list)

    for records, given in (
        (akshi.records("items"), {"stock": {"qty": akshi.Add(1)}}),
        (akshi.records("items", Item), Item(1, akshi.Include("a"))),
    ):
        with pytest.raises(ValueError, match="top-level field of an update"):
            records.update("a", given)


def test_operations_are_checked_values(akshi):
    for invalid in True, None, "two", float("inf"), Decimal("NaN"):
        with pytest.raises((TypeError, ValueError), match="Add takes"):
            akshi.Add(invalid)
    with pytest.raises(TypeError, match="unpack"):
        akshi.Include(["a", "b"])
    both = akshi.Include("a", "b") | akshi.Exclude("b")
    assert repr(both) == "Include('a') | Exclude('b')"
    assert pickle.loads(pickle.dumps([both, akshi.Add(2)])) == [both, akshi.Add(2)]


def test_update_without_anything_new_sends_what_release_0_10_sent(akshi, requests):
    """Replay compares this text, so an unfinished task of that release depends on it."""
    akshi.records("parts").update("a", {"kg": 2.0})
    akshi.records("parts", Part).update_many({"a": {"kg": "2", "qty": 1}})
    start = '{"updates": [{"id": "a", "version": null, "force": false, "files": {}, '
    assert requests == [
        ("record-update", start + '"fields": {"kg": 2.0}}]}'),
        ("record-get", '{"id": "a", "version": null}'),
        (
            "record-update",
            start + '"unchanged": ["kg"], "cleared": [], "fields": {"kg": 2.0, "onHand": 1}}]}',
        ),
    ]

"""A step returns what its function returned, on the first run and after a decision."""

import asyncio
import collections
import functools
import hashlib
import json
import sys
import threading
import uuid
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import NamedTuple
from zoneinfo import ZoneInfo

import numpy as np
import pydantic
import pytest

from tests.sandbox import step_values
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture
from tests.sandbox.step_values import Express, Pair, Status, Taxed, exploding, nested, spelled

ran = []
held = []  # what `take` returns, which need not be data


@pytest.fixture
def akshi(request):
    sdk, testing = request.getfixturevalue("guest")
    testing.host(approves=True)
    ran.clear()
    return sdk


def twice(akshi, work, between=lambda: None):
    """Return what `work` gave in a task's first run, and in its run after a decision."""
    import akshi_testing

    seen = []

    def answer(_task):
        seen.append(work())
        between()
        akshi.approval("go")
        return ""

    akshi_testing.ask(akshi.agent(answer))
    assert len(seen) == 2
    return seen


def take():
    ran.append(1)
    return held[-1]


def through_step(akshi, value):
    held[:] = [value]
    copies = twice(akshi, lambda: akshi.step(take))
    assert ran == [1]
    return copies


def test_generated_values_come_back_whole_or_are_refused_by_path(akshi):
    first, second = twice(akshi, lambda: step_values.check(range(200)))
    assert first == second
    wrong, refused = first
    assert wrong == []
    assert 0 < refused < 40


class Price(pydantic.BaseModel, extra="allow"):
    cents: int
    cost: int = pydantic.Field(default=0, exclude=True)
    shop: pydantic.HttpUrl | None = None
    at: datetime | None = None
    _audit: str = pydantic.PrivateAttr(default="")

    @pydantic.field_validator("cents")
    @classmethod
    def to_cents(cls, euros):
        return euros * 100


class Page[T](pydantic.BaseModel):
    items: list[T]


@pydantic.dataclasses.dataclass
class Checked:
    count: int


def test_model_keeps_its_whole_state_and_is_not_validated_again(akshi):
    price = Price(cents=12, cost=7, shop="https://a.example", at="2027-01-05T09:00+01:00", more=1)
    price._audit = "seen"
    value = [price, Page[int | None](items=[1]), pydantic.RootModel[list[int]]([2]), Checked("3")]
    for copy in through_step(akshi, value):
        assert copy == value
        assert list(map(type, copy)) == list(map(type, value))
        assert (copy[0].cents, copy[0].cost, copy[0]._audit) == (1_200, 7, "seen")
        assert copy[0].model_fields_set == price.model_fields_set


def test_time_keeps_its_zone_across_a_change_of_the_clocks(akshi):
    for copy in through_step(akshi, datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))):
        assert (copy + timedelta(days=1)).isoformat() == "2027-03-28T09:00:00+02:00"


def test_other_mappings_and_numpy_values_become_plain(akshi):
    value = [collections.Counter({101: 7}), np.float64(0.5), np.array([[1, 2]]), np.bool(True)]
    for copy in through_step(akshi, value):
        assert spelled(copy) == spelled([{101: 7}, 0.5, [[1, 2]], True])


def test_row_of_a_class_that_a_driver_made_keeps_its_columns(akshi):
    for copy in through_step(akshi, collections.namedtuple("Row", "item qty")("tea", 3)):
        assert (copy.item, copy.qty) == ("tea", 3)


def find_stock():
    import akshi

    akshi.records("stock").update("tea", {"qty": 3})
    return akshi.records("stock").find(limit=1)


def test_page_of_records_keeps_its_class(akshi):
    import akshi_testing

    akshi_testing.host(journal=True, approves=True)
    for page in twice(akshi, lambda: akshi.step(find_stock)):
        assert type(page) is akshi.ResultPage
        assert page[0].value == {"qty": 3}


def total() -> int:
    return Decimal("7.50")


def as_base() -> Taxed:
    return Express(1_000)


def pair() -> tuple[int, str]:
    return 1, "a"


def first[T](items: list[T]) -> T:
    return items[0]


def for_type_checkers() -> Unknown:  # noqa: F821
    return Status.PAID


def forms() -> dict[str, Pair | set[bytes] | timedelta | None]:
    return {"a": {b"x"}}


@pytest.mark.parametrize("function", [total, as_base, pair, for_type_checkers, forms])
def test_annotation_does_not_convert(akshi, function):
    assert spelled(akshi.step(function)) == spelled(function())


def test_arguments_may_be_keywords_and_any_value_that_a_step_returns(akshi):
    for item in (b"\xff", timedelta(1), {(1, 2): 3}):
        assert twice(akshi, lambda item=item: akshi.step(first, items=[item])) == [item, item]


def named(function):
    return function


def test_keyword_may_have_the_name_of_the_steps_own_parameter(akshi):
    assert akshi.step(named, function=3) == 3


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def logins() -> list[Login]:
    ran.append(1)


def test_secret_is_refused_before_the_step_runs_if_it_is_declared(akshi):
    with pytest.raises(TypeError, match=r"result\.password: a SecretStr is a secret"):
        akshi.step(logins)
    assert not ran


class Label(str):
    __slots__ = ()


@dataclass(init=False)
class Lazy:
    """Its instances lack the field, which a rebuilt one would gain."""

    lines: list = field(default_factory=list)


def circular():
    value = Taxed(1)
    value.note = value
    return value


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (lambda: {"a": [Login(password="x")]}, r"result\['a'\]\[0\]\.password: .* secret"),
        (lambda: Pair(1, Label("x")), r"result\.right: a Label object is not data"),
        (lambda: [make_dataclass("Local", [])()], r"result\[0\]: Local must be .* top level"),
        (circular, "contains itself"),
        (Lazy, "would not be rebuilt exactly"),
        (lambda: nested(50_000), "nested more than"),
        (exploding, "exceeds 512 KiB"),
        (lambda: ["x" * 100_000] * 100_000, "exceeds 512 KiB"),
    ],
)
def test_result_that_cannot_be_stored_is_refused_with_its_cause(akshi, value, why):
    held[:] = [value()]
    with pytest.raises(akshi.StepFailed, match=why):
        akshi.step(take)


@pytest.mark.parametrize("value", [lambda: nested(50_000), exploding])
def test_argument_that_is_too_deep_or_too_large_is_refused(akshi, value):
    with pytest.raises(TypeError, match=r"nested more than|exceeds"):
        akshi.step(named, value())


@pytest.mark.parametrize("value", [lambda: nested(500_000), exploding])
def test_error_about_a_huge_value_quotes_only_its_start(akshi, value):
    with pytest.raises(ValueError, match=r"invalid by \[\["):
        akshi.records("stock").delete("tea", by=value())
    with pytest.raises(TypeError, match="must be a string"):
        akshi.approval(value())


def unnamed(function):
    def wrapper():
        return function()

    return wrapper


class Counted:
    def __init__(self, function):
        self.function = function

    def __call__(self):
        return self.function()


@unnamed
def one():
    return 1


@unnamed
@unnamed
def two():
    return 2


@functools.cache
def three():
    return 3


@Counted
def four():
    return 4


@unnamed
async def five():
    return 5


def test_decorated_functions_are_told_apart(akshi):
    functions = [one, two, three, four]
    runs = twice(akshi, lambda: [akshi.step(each) for each in functions], functions.reverse)
    assert runs == [[1, 2, 3, 4], [4, 3, 2, 1]]
    assert asyncio.run(akshi.step_async(five)) == 5
    with pytest.raises(TypeError, match="top level"):
        akshi.step(unnamed(total))


def throw():
    ran.append(1)
    raise held[-1]


def test_subclass_of_rejected_leaves_a_step_with_its_attributes(akshi, monkeypatch):
    class OutOfStock(akshi.Rejected):
        __qualname__ = "OutOfStock"

        def __init__(self, item, left):
            super().__init__(f"only {left} x {item}")
            self.left = left
            self.lock = threading.Lock()

    def work():
        with pytest.raises(OutOfStock) as caught:
            akshi.step(throw)
        return str(caught.value), caught.value.left

    monkeypatch.setitem(globals(), "OutOfStock", OutOfStock)
    held[:] = [OutOfStock("tea", Decimal(2))]
    assert twice(akshi, work) == [("only 2 x tea", Decimal(2))] * 2
    assert ran == [1]


class NewPair(NamedTuple):
    left: int
    right: int
    more: int = 5


class NewPage(pydantic.BaseModel):
    cents: int
    more: int = 5


@pytest.mark.parametrize(
    ("value", "newer"),
    [
        (Pair(1, 2), NewPair),
        (Price(cents=1), NewPage),
        (Taxed(1), make_dataclass("New", ["cents", ("more", int, 5)], slots=True)),
        (Taxed(1), make_dataclass("New", [("more", int, field(default_factory=lambda: 5))])),
    ],
)
def test_field_that_the_class_has_gained_takes_its_default(akshi, monkeypatch, value, newer):
    from akshi._step_values import rebuilt, stored

    found = stored(value)
    monkeypatch.setattr(sys.modules[type(value).__module__], type(value).__name__, newer)
    assert rebuilt(found).more == 5


def test_gained_field_without_a_default_is_named(akshi, monkeypatch):
    from akshi._step_values import rebuilt, stored

    found = stored(Taxed(1))
    monkeypatch.setattr(step_values, "Taxed", make_dataclass("Taxed", ["more"]))
    with pytest.raises(TypeError, match=r"Taxed\.more; give that field a default"):
        rebuilt(found)


@pytest.mark.parametrize("name", ["builtins:print", "threading:Thread", "builtins:type"])
def test_stored_data_cannot_name_something_to_call(akshi, name):
    from akshi._step_values import rebuilt

    with pytest.raises(TypeError):
        rebuilt({"types": [[name]], "data": [0, "x"]})


@dataclass
class Stock:
    price: Decimal


def read_stock(_item, _count) -> Stock:
    ran.append(1)


def test_outcome_without_types_is_found_by_its_old_hash_and_read_by_annotation(akshi, monkeypatch):
    from akshi import _steps

    identity = f'{__name__}.read_stock [{{"a": "2.5", "b": 1}}, [1]]'
    key = f"read_stock {hashlib.sha256(identity.encode()).hexdigest()} 0"
    log = {("begin-step", key): {"outcome": json.dumps({"value": {"price": "3.50"}})}}
    monkeypatch.setattr(_steps, "_call", lambda *call: log[call])
    monkeypatch.setattr(_steps.runtime, "as_step", object())
    assert akshi.step(read_stock, {"b": 1, "a": Decimal("2.5")}, (1,)) == Stock(Decimal("3.50"))


@dataclass(frozen=True)
class Line:
    item: str
    id: uuid.UUID = field(default_factory=uuid.uuid4)


@dataclass
class Order:
    lines: list[Line]
    ref: uuid.UUID = field(default_factory=uuid.uuid4)
    key: str = field(init=False, default="")
    counts: dict = field(init=False, default_factory=lambda: collections.defaultdict(int))

    def __post_init__(self):
        self.key = f"{self.ref} {self.lines[0].id}"


class Claim(pydantic.BaseModel):
    lines: list[Line]
    token: pydantic.SecretStr = pydantic.Field(default_factory=lambda: pydantic.SecretStr("x"))
    at: datetime = pydantic.Field(default_factory=datetime.now)
    _own: uuid.UUID = pydantic.PrivateAttr(default_factory=uuid.uuid4)


@dataclass
class Basket:
    lines: list[dict]
    tags: list[str] = field(default_factory=list)
    kinds: list[str] = field(default_factory=lambda: ["standard"])


def inputs_of(akshi, kind, count):
    import akshi_testing

    seen = []

    def answer(order):
        seen.append(order)
        akshi.approval("go")

    answer.__annotations__ = {"order": kind}
    text = json.dumps({"lines": [{"item": "t" * 150}] * count})
    akshi_testing.ask(akshi.agent(akshi.typed(answer)), text)
    return seen


@pytest.mark.parametrize(("kind", "count"), [(Order, 2), (Claim, 2), (Order, 2_600)])
def test_generated_defaults_of_the_input_are_the_same_after_a_decision(akshi, kind, count):
    before, after = inputs_of(akshi, kind, count)
    assert before == after
    assert spelled(before) == spelled(after)
    assert before.lines[0].id != before.lines[1].id


def test_constant_defaults_need_no_host_call(akshi, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "akshi._defaults", None)
        assert len(inputs_of(akshi, Basket, 1)) == 2

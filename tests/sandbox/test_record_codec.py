"""Typed records: what a form or an instance writes, and what counts as a change."""

import pickle
import random
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Any, Literal, NotRequired, TypedDict

import pydantic
import pytest

from sandbox.sdk.python.akshi_schema.plain import Mismatch
from sandbox.sdk.python.akshi_schema.records import codec_of


@dataclass
class Order:
    customer: str
    due: date | None
    status: Literal["open", "done"] = "open"
    hours: float = 0.0
    price: Decimal | None = None
    notes: str = ""
    phone: str | None = None
    is_urgent: bool = False
    tags: list[str] = field(default_factory=list)
    extra: Any = None

    def __post_init__(self):
        if self.status == "done" and not self.hours:
            raise ValueError("a finished order needs hours")


class OrderDict(TypedDict):
    customer: str
    due: date | None
    status: NotRequired[Literal["open", "done"]]
    hours: NotRequired[float]
    price: NotRequired[Decimal | None]
    notes: NotRequired[str]
    phone: NotRequired[str | None]
    is_urgent: NotRequired[bool]
    tags: NotRequired[list[str]]


class OrderModel(pydantic.BaseModel, extra="forbid", strict=True):
    customer: str
    due: date | None
    status: Literal["open", "done"] = "open"
    hours: float = pydantic.Field(0.0, ge=0)
    price: Decimal | None = None
    notes: str = ""
    phone: str | None = None
    is_urgent: bool = False
    tags: list[str] = []


class Contact(pydantic.BaseModel):
    full_name: str = pydantic.Field(alias="fullName")
    born: date | None = pydantic.Field(None, validation_alias="dob", serialization_alias="birth")
    password: pydantic.SecretStr | None = None

    @pydantic.field_validator("full_name")
    @classmethod
    def capitalize(cls, name):
        return name.title()


STORED = {"customer": "007", "hours": 3, "price": "2.50", "notes": "a\nb", "phone": "", "new": 1}
FORM = {"customer": "007", "due": "", "hours": "3", "price": "2.5", "notes": "a\r\nb", "phone": ""}
each_kind = pytest.mark.parametrize("kind", [Order, OrderDict, OrderModel])


def read(kind, value, **conflicts):
    signed = {"author": "did", "writer": "w", "place": "p", "at_ms": 1, "is_file": False}
    conflicts = {key: [signed | {"value": rival} for rival in conflicts[key]] for key in conflicts}
    info = {"id": "1", "version": "v", "journal": "j", "files": {}, "from_a_newer_node": 1}
    return codec_of(kind).record(info | {"value": value, "conflicts": conflicts})


def changes(kind, given, shown=STORED):
    encoded = codec_of(kind).encode(given)
    unchanged = codec_of(kind).unchanged(given, encoded, shown)
    return {name: value for name, value in encoded.items() if name not in unchanged}


@each_kind
def test_untouched_form_or_value_changes_nothing(kind):
    assert changes(kind, FORM) == {}
    assert changes(kind, read(kind, STORED).value) == {}


@each_kind
def test_form_text_is_converted_like_a_cell(kind):
    edits = {"due": "2027-01-31", "hours": " 2,5", "is_urgent": "on", "tags": '["a"]'}
    expected = {"due": "2027-01-31", "hours": 2.5, "is_urgent": True, "tags": ["a"]}
    assert changes(kind, FORM | edits) == expected


@each_kind
def test_empty_text_clears_a_field(kind):
    cleared = changes(kind, FORM | {"price": "", "notes": "", "hours": ""})
    assert cleared == {"price": None, "notes": "", "hours": None}
    assert getattr(read(kind, STORED | cleared).value, "hours", 0) == 0


@each_kind
@pytest.mark.parametrize(
    "given",
    [{"hours": "x"}, {"hours": "1,250"}, {"huors": 1}, {"customer": None}, {"notes": b"x"}],
)
def test_invalid_field_is_named(kind, given):
    with pytest.raises(Mismatch, match=next(iter(given))):
        changes(kind, given)


def test_checks_of_the_class_apply_to_the_updated_record():
    assert changes(Order, {"status": "done"}) == {"status": "done"}
    with pytest.raises(Mismatch, match="needs hours"):
        changes(Order, {"status": "done", "hours": "0"})
    with pytest.raises(Mismatch, match="needs hours"):
        changes(Order, {"customer": "a", "due": "", "status": "done"}, None)
    with pytest.raises(Mismatch, match="hours"):
        changes(OrderModel, {"hours": "-1"}, None)


@each_kind
def test_unfit_record_raises_and_can_be_repaired(kind):
    broken = STORED | {"hours": "many", "status": 7}
    with pytest.raises(Mismatch, match="hours"):
        read(kind, broken)
    assert changes(kind, FORM, broken) == {"hours": 3.0}


def test_any_field_keeps_text_and_tells_true_from_one():
    assert changes(Order, {"extra": " 1 "}) == {"extra": " 1 "}
    assert changes(Order, {"extra": [{"a": True}]}, STORED | {"extra": [{"a": 1}]})


def test_model_writes_only_fields_that_were_set_or_changed_in_place():
    order = OrderModel(customer="new", due=None)
    assert changes(OrderModel, order) == {"customer": "new"}
    order.tags.append("roof")
    assert changes(OrderModel, order) == {"customer": "new", "tags": ["roof"]}


def test_model_is_stored_under_the_aliases_that_it_reads():
    contact = Contact(fullName="Ada", dob=date(1815, 12, 10))
    stored = changes(Contact, contact, None)
    assert stored == {"fullName": "Ada", "dob": "1815-12-10"}
    assert changes(Contact, {"full_name": "Ada", "dob": contact.born}, None) == stored
    assert read(Contact, stored).value == contact
    assert codec_of(Contact).stored_name("-born") == "-dob"
    assert changes(Contact, {"full_name": "Ada"}, {"fullName": "ada"}) == {}


def test_masked_secret_is_not_stored():
    with pytest.raises(Mismatch, match="password"):
        changes(Contact, Contact(fullName="Ada", password="x"), None)


def test_conflict_values_are_typed_if_they_fit():
    record = read(Contact, {"fullName": "Ada"}, dob=["1815-12-10", "soon"], _deleted=[True, False])
    values = {name: [rival.value for rival in rivals] for name, rivals in record.conflicts.items()}
    assert values == {"born": [date(1815, 12, 10), "soon"], "_deleted": [True, False]}
    assert pickle.loads(pickle.dumps(record)) == record


@pytest.mark.parametrize("kind", [Order, OrderModel])
def test_where_matches_defaults_and_equal_numbers(kind):
    where = {"customer": "007", "status": "open", "price": Decimal("2.5"), "hours": "3"}
    for_node, matches = codec_of(kind).where(where)
    assert for_node == {"customer": "007", "hours": 3}
    assert matches(read(kind, STORED))
    assert not matches(read(kind, STORED | {"status": "done"}))


@pytest.mark.parametrize("kind", [int, list[Order], pydantic.RootModel[int]])
def test_class_without_fields_is_refused(kind):
    with pytest.raises(TypeError, match="expected a dataclass"):
        codec_of(kind)


@each_kind
def test_any_form_is_refused_or_stored_so_that_posting_it_again_changes_nothing(kind):
    rng = random.Random(1)
    pieces = ["", " ", "\r\n", "1", "0", ",", ".", "e9", "-", "on", "nan", "[]", "2027-02-28", "é"]
    stored = 0
    for _ in range(500):
        form = {rng.choice(list(OrderModel.model_fields)): "".join(rng.sample(pieces, 2))}
        try:
            written = changes(kind, form)
        except Mismatch:
            continue
        stored += 1
        read(kind, STORED | written)
        assert changes(kind, form, STORED | written) == {}
    assert stored > 100

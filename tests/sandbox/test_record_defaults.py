"""Defaults and the values of factories are stored, so that every read shows the same record."""

from dataclasses import dataclass, field
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, SecretStr, field_validator

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


class Line(BaseModel):
    item: str = ""
    key: UUID = Field(default_factory=uuid4, alias="lineKey")


class Order(BaseModel):
    customer: str
    status: str = "open"
    note: str | None = None
    qty: int = 0
    ref: UUID = Field(default_factory=uuid4)
    tags: list[str] = Field(default_factory=list)
    first: Line = Field(default_factory=Line)
    lines: list[Line] = []


@dataclass
class Ticket:
    customer: str
    status: str = "open"
    ref: UUID = field(default_factory=uuid4)
    tags: list[str] = field(default_factory=list)


@pytest.fixture
def akshi(guest):  # noqa: F811
    akshi, testing = guest
    testing.host(journal=True)
    return akshi


def stored(akshi):
    return akshi.records("j").get("1").value


@pytest.mark.parametrize("kind", [Order, Ticket])
@pytest.mark.parametrize("before", [None, {"customer": "Ann"}, {"ref": str(uuid4()), "qty": 4}])
def test_instance_that_creates_or_replaces_stores_every_field(akshi, kind, before):
    if before:
        akshi.records("j").update("1", before)
    value = kind(customer="Ann")
    akshi.records("j", kind).update("1", value, replace=bool(before))
    assert stored(akshi).keys() >= vars(value).keys()
    assert akshi.records("j", kind).get("1").value == value


@pytest.mark.parametrize("kind", [Order, Ticket])
def test_mapping_adds_only_the_values_of_factories_that_are_not_empty(akshi, kind):
    records = akshi.records("j", kind)
    records.update("1", {"customer": "Ann"})
    assert stored(akshi).keys() - {"first"} == {"customer", "ref"}
    assert records.get("1") == records.get("1")


def test_operation_that_creates_a_record_adds_them_too(akshi):
    orders = akshi.records("j", Order)
    orders.update("1", {"customer": "Ann", "qty": akshi.Add(2)})
    assert orders.get("1") == orders.get("1")


@pytest.mark.parametrize("later", [Order(customer="Bob"), {"customer": "Bob"}])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_later_update_resets_nothing(akshi, later, is_deleted):
    orders = akshi.records("j", Order)
    first = Order(customer="Ann", status="paid")
    orders.update("1", first)
    if is_deleted:
        orders.delete("1")
    assert orders.update("1", later, force=is_deleted).fields == ["customer"]
    assert orders.get("1").value == first.model_copy(update={"customer": "Bob"})


def test_nested_default_that_was_edited_in_place_counts_as_set(akshi):
    orders = akshi.records("j", Order)
    orders.update("1", Order(customer="Ann"))
    order = Order(customer="Ann")
    order.first.item = "tea"
    assert orders.update("1", order).fields == ["first"]


def test_nested_mappings_get_the_values_of_their_factories_once(akshi):
    orders = akshi.records("j", Order)
    orders.update("1", {"customer": "Ann", "first": {"item": "a"}, "lines": [{"item": "b"}]})
    before = orders.get("1").value
    assert orders.get("1").value == before
    assert orders.update("1", {"first": {"item": "a"}}).fields == []
    orders.update("1", {"first": {"item": "c"}})
    assert orders.get("1").value.first == Line(item="c", lineKey=before.first.key)


def test_constant_default_that_a_read_would_change_or_refuse_is_not_stored(akshi):
    class Odd(BaseModel):
        name: str
        code: str = Field("", min_length=1)
        cents: int = 5
        password: SecretStr = SecretStr("none")
        hidden: int = Field(3, exclude=True)
        size: int = 1
        double = field_validator("cents")(lambda cents: cents * 2)

    akshi.records("j", Odd).update("1", Odd(name="a"))
    assert stored(akshi) == {"name": "a", "size": 1}


def test_generated_value_that_cannot_be_stored_is_refused(akshi):
    class Login(BaseModel):
        name: str
        key: SecretStr = Field(default_factory=lambda: SecretStr(uuid4().hex))

    with pytest.raises(ValueError, match="key"):
        akshi.records("j", Login).update("1", Login(name="a"))


def test_generated_value_that_is_not_stored_is_logged_once(akshi, monkeypatch):
    logged = []
    monkeypatch.setattr(akshi.task, "log", lambda *line: logged.append(line))
    akshi.records("j").update_many({"1": {"customer": "Ann"}, "2": {"customer": "Bob"}})
    assert len(akshi.records("j", Ticket).list()) == 2
    ((level, text),) = logged
    assert (level, "'ref'" in text, "'tags'" in text) == ("warning", True, False)

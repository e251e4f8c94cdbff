"""Generated classes with defaults and factories show equal values in every read on two nodes."""

import dataclasses
from datetime import UTC, datetime
from decimal import Decimal
from random import Random
from uuid import UUID, uuid4

import pydantic
import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.client.records import AsyncRecords
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SEEDS = 30
FAMILIES = ("model", "pydantic dataclass", "dataclass")


def generated_class(seed, constant=7, depth=1):
    """Return a class with the required field `name`. `constant` varies only its plain defaults."""
    dice = Random(seed)
    family = FAMILIES[seed % len(FAMILIES)]
    choices = [
        (int, {"default": constant}),
        (Decimal, {"default": Decimal(constant) / 4}),
        (str | None, {"default": None if constant == 7 else "changed"}),
        (list[str], {"default_factory": list}),
        (list[str], {"default_factory": lambda: ["new"]}),
        (UUID, {"default_factory": uuid4}),
        (UUID | None, {"default_factory": uuid4}),
        (datetime, {"default_factory": lambda: datetime.now(UTC)}),
    ]
    if depth:
        inner = generated_class(seed + len(FAMILIES), constant, depth - 1)
        choices += [(inner, {"default_factory": lambda: inner(name="inner")})] * 2
    fields = {f"field_{n}": dice.choice(choices) for n in range(dice.randint(2, 6))}
    if family == "model":
        members = {
            name: (hint, pydantic.Field(alias=dice.choice([None, name.upper()]), **default))
            for name, (hint, default) in fields.items()
        }
        return pydantic.create_model(f"Class{seed}", name=(str, ...), **members)
    listed = [(name, hint, dataclasses.field(**how)) for name, (hint, how) in fields.items()]
    kind = dataclasses.make_dataclass(f"Class{seed}", [("name", str), *listed])
    return kind if family == "dataclass" else pydantic.dataclasses.dataclass(kind)


def plain(value):
    return pydantic.TypeAdapter(type(value)).dump_python(value)


@pytest.fixture(scope="module")
def clients():
    with world.directory() as parent:
        office, van = (world.node(parent, name) for name in ("office", "van"))
        with world.running(office, van):
            line = office.must("invite", "--name", "van", "--allow", "journal:items").out
            assert van.join(line, "--name", "office", "--all-writers").code == 0
            yield office.process.client, van.process.client


def test_generated_classes_read_equal_on_two_nodes_twice(clients):
    office, van = clients
    kinds = {seed: generated_class(seed) for seed in range(SEEDS)}
    instances = {seed: kind(name="Ann") for seed, kind in kinds.items()}
    for seed, kind in kinds.items():
        records = office.records("items", kind)
        records.update(f"instance{seed}", instances[seed])
        records.update(f"replaced{seed}", kind(name="Bob"))
        records.update(f"replaced{seed}", instances[seed], replace=True)
        records.update_many({f"mapping{seed}": {"name": "Bob"}})
        assert records.update(f"mapping{seed}", {"name": "Ann"}).fields == ["name"]
    office.records("items").update("last", {"name": ""})
    world.wait_until(lambda: van.records("items").get("last"), "the last record")

    for seed, kind in kinds.items():
        readers = [client.records("items", kind) for client in clients] * 2
        for name in (f"instance{seed}", f"replaced{seed}"):
            assert [reader.get(name).value for reader in readers] == [instances[seed]] * 4, seed
            changed = van.records("items", generated_class(seed, constant=8)).get(name)
            assert plain(changed.value) == plain(instances[seed]), seed
        first, *others = (reader.get(f"mapping{seed}").value for reader in readers)
        assert others == [first] * 3, seed


class Order(pydantic.BaseModel):
    customer: str
    status: str = "open"
    ref: UUID = pydantic.Field(default_factory=uuid4)


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("make", [Order, dict])
def test_retry_with_newly_generated_values_is_a_repeat(clients, make, replace):
    orders = clients[0].records("items", Order)
    key = uuid4().hex
    orders.update(key, make(customer="Ann"), replace=replace, idempotency_key=key)
    first = orders.get(key)
    assert orders.update(key, make(customer="Ann"), replace=replace, idempotency_key=key).is_repeat
    assert orders.get(key) == first


def test_record_that_is_created_during_an_update_keeps_its_values(clients, monkeypatch):
    orders = clients[0].records("items", Order)
    first = Order(customer="Ann", status="paid")
    orders.update("raced", first)

    async def not_yet(*_):
        return None

    monkeypatch.setattr(AsyncRecords, "_stored", not_yet)
    assert orders.update("raced", Order(customer="Bob")).fields == ["customer"]


def test_defaults_do_not_count_toward_the_size_of_a_batch(clients):
    kind = pydantic.create_model("Long", text=(str, ...), terms=(str, "t" * 400))
    records = clients[0].records("long", kind)
    assert len(records.update_many({str(n): kind(text="a" * 300) for n in range(500)})) == 500


class Line(pydantic.BaseModel):
    item: str
    key: UUID = pydantic.Field(default_factory=uuid4, alias="lineKey")


class Basket(pydantic.BaseModel):
    first: Line
    lines: list[Line] = pydantic.Field(default_factory=lambda: [Line(item="bag")])
    tags: list[str] = pydantic.Field(default_factory=list)


@dataclasses.dataclass
class PlainLine:
    item: str
    key: UUID = dataclasses.field(default_factory=uuid4)


@dataclasses.dataclass
class PlainBasket:
    first: PlainLine
    ref: UUID = dataclasses.field(default_factory=uuid4)


BASKETS = {
    "model": (Basket, lambda item: Basket(first=Line(item=item))),
    "list": (Basket, lambda item: Basket(first=Line(item="a"), lines=[Line(item=item)])),
    "mapping": (Basket, lambda item: {"first": Line(item=item)}),
    "dataclass": (PlainBasket, lambda item: PlainBasket(PlainLine(item))),
}


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("name", BASKETS)
def test_retry_with_newly_generated_nested_values_is_a_repeat(clients, name, replace):
    kind, make = BASKETS[name]
    baskets = clients[0].records("items", kind)
    key = uuid4().hex
    given = make("tea")
    baskets.update(key, given, replace=replace, idempotency_key=key)
    stored = baskets.get(key).value
    assert stored.first == (given["first"] if name == "mapping" else given.first)
    assert name == "mapping" or stored == given
    assert baskets.update(key, make("tea"), replace=replace, idempotency_key=key).is_repeat
    with pytest.raises(BadRequest, match="different content"):
        baskets.update(key, make("rum"), replace=replace, idempotency_key=key)
    assert baskets.get(key).value == stored


def test_retry_with_another_value_that_was_set_is_refused(clients):
    baskets = clients[0].records("items", Basket)
    key = uuid4().hex
    baskets.update(key, Basket(first=Line(item="a", lineKey=uuid4())), idempotency_key=key)
    with pytest.raises(BadRequest, match="different content"):
        baskets.update(key, Basket(first=Line(item="a", lineKey=uuid4())), idempotency_key=key)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("kind", "stored", "path"),
    [
        (Order, {"customer": "Ann"}, "ref"),
        (Basket, {"first": {"item": "a"}, "lines": []}, "first.key"),
        (PlainBasket, {"first": {"item": "a", "key": str(uuid4())}, "ref": None}, "ref"),
    ],
)
def test_read_warns_of_a_generated_value_until_it_is_stored(clients, kind, stored, path):
    journal = f"old-{uuid4().hex}"
    clients[0].records(journal).update("1", stored)
    records = clients[0].records(journal, kind)
    for read in (lambda: [records.get("1")], records.list, records.find):
        with pytest.warns(RuntimeWarning, match=f"'{path}'.* new value"):
            (record,) = read()
    field = path.partition(".")[0]
    records.update("1", {field: getattr(record.value, field)}, force=True)
    assert records.get("1").value == record.value

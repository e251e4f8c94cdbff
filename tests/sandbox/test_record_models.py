"""Aliases, secrets and validators in typed records and requests, against the mock host.

The JSON that these tests expect to be stored or sent is what release 0.10 stored or sent.
"""

import logging.handlers
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple

import pydantic
import pytest
from pydantic import (
    AfterValidator,
    AliasPath,
    BaseModel,
    BeforeValidator,
    Field,
    SecretStr,
    computed_field,
    create_model,
    field_serializer,
    field_validator,
    model_validator,
)

from sandbox.sdk.python.akshi_schema.checks import only_checks
from sandbox.sdk.python.akshi_schema.convert import from_json, to_json
from sandbox.sdk.python.akshi_schema.plain import Mismatch
from sandbox.sdk.python.akshi_schema.records import codec_of
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

Cents = Annotated[int, AfterValidator(lambda euros: euros * 100)]


class Address(BaseModel, extra="forbid"):
    street: str = Field("", serialization_alias="streetName")
    zip_code: int = Field(0, validation_alias="zip")
    city: str = Field("", validation_alias=AliasPath("place", 1))

    @computed_field(alias="oneLine")
    def line(self) -> str:
        return f"{self.street}, {self.city}"


class Customer(BaseModel, extra="forbid"):
    address: Address | None = None
    floor: int = Field(0, validation_alias=AliasPath("door", "floor"))

    @computed_field
    def is_upstairs(self) -> bool:
        return self.floor > 0


class Login(BaseModel):
    password: SecretStr


class Person(BaseModel):
    email: str
    tags: list[str] = []
    age: int = 0
    password: SecretStr | None = None

    @field_validator("email")
    @classmethod
    def lowercase(cls, email):
        return email.lower()

    @field_validator("tags", mode="before")
    @classmethod
    def split(cls, tags):
        return tags.split(",") if isinstance(tags, str) else tags


class AnnotatedPerson(BaseModel):
    email: Annotated[str, BeforeValidator(lambda email: email.lower())]


class ConfiguredPerson(BaseModel, str_to_lower=True):
    email: str


class CheckedPerson(BaseModel):
    email: str

    @model_validator(mode="after")
    def lowercase(self):
        self.email = self.email.lower()
        return self


@dataclass
class PlainPerson:
    email: str

    def __post_init__(self):
        self.email = self.email.lower()


PEOPLE = [Person, AnnotatedPerson, ConfiguredPerson, CheckedPerson, PlainPerson]
ADDRESS = Address(street="Elm", zip=7, place=["DE", "Ulm"])
CUSTOMER = Customer(address=ADDRESS, door={"floor": 2})
STORED = {"streetName": "Elm", "zip_code": 7, "city": "Ulm"}
SENT = STORED | {"oneLine": "Elm, Ulm"}


@pytest.fixture
def akshi(guest):  # noqa: F811
    akshi, testing = guest
    testing.host(journal=True)
    return akshi


@pytest.fixture
def logged():
    handler = logging.handlers.BufferingHandler(100)
    logging.root.addHandler(handler)
    yield lambda: [record.getMessage() for record in handler.buffer]
    logging.root.removeHandler(handler)


def holder(hint, default=None):
    return create_model("Holder", value=(hint, default))


def stored(akshi, record_id="1"):
    record = akshi.records("j").get(record_id)
    return record and record.value


def found(records, **where):
    return [record.id for record in records.list(where=where)]


def test_model_stores_the_same_keys_and_reads_them(akshi):
    customers = akshi.records("j", Customer)
    customers.update("1", CUSTOMER)
    assert stored(akshi) == {"address": STORED, "floor": 2}
    assert customers.get("1").value == CUSTOMER
    assert customers.history("1")[0].values == {"address": ADDRESS, "floor": 2}
    assert found(customers, address=ADDRESS, floor=2) == ["1"]
    assert customers.update("1", customers.get("1").value).fields == []


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        (ADDRESS, SENT),
        (ADDRESS.model_dump(), None),
        ({"street": "Elm", "zip": 7, "city": "Ulm"}, None),
    ],
)
def test_mapping_with_a_model_or_its_dump_comes_back(akshi, address, expected):
    customers = akshi.records("j", Customer)
    customers.update("1", {"address": address, "floor": 2, "is_upstairs": True})
    assert stored(akshi) == {"address": expected or address, "floor": 2}
    assert customers.get("1").value == CUSTOMER


def test_computed_field_is_not_a_condition(akshi):
    with pytest.raises(ValueError, match="unknown field 'is_upstairs'"):
        found(akshi.records("j", Customer), is_upstairs=True)


def test_invalid_value_under_a_written_key_stays_readable_but_is_not_written(akshi):
    records = akshi.records("j", holder(create_model("Inner", n=(int, Field(0, alias="N")))))
    akshi.records("j").update("1", {"value": {"n": "many"}})
    assert records.get("1").value.value.n == 0
    with pytest.raises(ValueError, match=r"value\.N"):
        records.update("2", {"value": {"n": "many"}})


def test_key_that_the_model_reads_keeps_its_meaning():
    assert from_json(Address, {"zip": 1, "place": [0, "a"]}) == Address(zip=1, place=[0, "a"])
    loose = create_model("Loose", zip_code=(int, Field(0, validation_alias="zip")))
    assert from_json(loose, {"zip": 1, "zip_code": 2}).zip_code == 1


def test_request_and_result_have_the_same_keys_and_lose_nothing(guest):  # noqa: F811
    akshi, testing = guest

    @akshi.typed
    def answer(customer: Customer) -> Customer:
        assert customer == CUSTOMER
        return customer

    agent = akshi.agent(answer)
    sent = {"address": SENT, "floor": 2, "is_upstairs": True}
    assert to_json(CUSTOMER) == testing.request(agent, CUSTOMER) == sent
    assert testing.request(agent, CUSTOMER, returns=Customer) == CUSTOMER
    with pytest.raises(testing.Failed, match="flor"):
        testing.request(agent, {"flor": 2})


def test_request_with_a_name_in_place_of_its_alias_is_still_refused():
    with pytest.raises(Mismatch, match="N: Field required"):
        from_json(create_model("Inner", n=(int, Field(alias="N"))), {"n": 1})


class Cat(BaseModel):
    kind: Literal["cat"] = Field("cat", serialization_alias="type")
    name: str = Field("", serialization_alias="petName")


class Dog(BaseModel):
    kind: Literal["dog"] = Field("dog", serialization_alias="type")
    name: str = Field("", serialization_alias="petName")
    friends: list["Cat | Dog"] = []


class Pair(NamedTuple):
    count: int
    address: Address


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Cat | Dog, Dog(name="Rex", friends=[Dog(name="Bo"), Cat(name="Tom")])),
        (Annotated[Cat | Dog, Field(discriminator="kind")], Dog(name="Rex")),
        (dict[str, int] | Address, ADDRESS),
        (tuple[int, Address], (1, ADDRESS)),
        (Pair, Pair(1, ADDRESS)),
        (pydantic.RootModel[list[Address]], [ADDRESS]),
        (pydantic.Json[list[int]], "[1]"),
        (pydantic.HttpUrl, "https://EXAMPLE.org"),
        (set[date], {date(2027, 1, 2), date(2027, 1, 1)}),
        (int | str, "007"),
    ],
)
def test_value_in_any_container_comes_back_and_is_found(akshi, hint, value):
    kind = holder(hint)
    records = akshi.records("j", kind)
    given = kind(value=value)
    records.update("1", given)
    assert records.get("1").value == given
    assert found(records, value=value) == ["1"]


class Initialized(BaseModel):
    floor: int = Field(0, validation_alias=AliasPath("door", "floor"))

    def __init__(self, **given):
        super().__init__(**given)


Twins = create_model("Twins", a=(int, Field(0, serialization_alias="b")), b=(int, 0))
Shared = create_model("Shared", a=(int, Field(0, validation_alias="b")), b=(int, 0))
Base = create_model("Base", name=str)
Twin = create_model("Twin", name=str)
Rounded = Annotated[float, pydantic.PlainSerializer(round)]


@pytest.mark.parametrize(
    ("hint", "value", "path"),
    [
        (Login, Login(password="x"), "value.password: a secret"),
        (Login, Login(password="*" * 10), "value.password: a secret"),
        (Any, [Login(password="x")], r"value\[0\].password: a secret"),
        (list[SecretStr], ["x"], r"value\[0\]: a secret"),
        (Initialized, Initialized(door={"floor": 2}), "value.floor"),
        (Shared, Shared.model_construct({"a", "b"}, b=2).model_copy(update={"a": 1}), "value.a"),
        (Twins, Twins(a=1, b=2), "value.a"),
        (Base, create_model("Sub", __base__=Base, age=int)(name="a", age=1), "value.age"),
        (Base | Twin, Twin(name="a"), "value: would be read back as Base"),
        (Cents, 5, "value"),
        (Annotated[list[str], BeforeValidator(lambda text: text.split())], "a b", "value"),
    ],
)
def test_value_that_cannot_come_back_is_refused_by_name(akshi, hint, value, path):
    kind = holder(hint)
    with pytest.raises(ValueError, match=path):
        akshi.records("j", kind).update("1", kind(value=value))
    assert stored(akshi) is None


@pytest.mark.parametrize("kind", [None, holder(Login), make_dataclass("Plain", [("value", Login)])])
def test_secret_is_refused_in_a_mapping_too(akshi, kind):
    with pytest.raises(ValueError, match=r"value\.password: a secret"):
        akshi.records("j", kind).update("1", {"value": Login(password="x")})


def test_fields_under_one_alias_are_refused_only_if_they_differ(akshi):
    records = akshi.records("j", Shared)
    records.update("1", Shared(b=2))
    with pytest.raises(ValueError, match="a: is stored under the same alias"):
        records.update("1", Shared(b=2).model_copy(update={"a": 1}))


def test_serializer_that_rounds_is_obeyed_as_before_with_one_warning(akshi, logged):
    class Visit(BaseModel):
        at: datetime

        @field_serializer("at")
        def to_seconds(self, at):
            return at.isoformat(timespec="seconds")

    kind = create_model("Log", visit=Visit, weight=Rounded)
    records = akshi.records("j", kind)
    records.update("1", kind(visit=Visit(at=datetime(2027, 1, 2, tzinfo=UTC)), weight=2))
    assert logged() == []
    for _ in range(2):
        records.update("1", kind(visit=Visit(at=datetime(2027, 1, 3, 0, 0, 0, 5, UTC)), weight=2))
    assert stored(akshi) == {"visit": {"at": "2027-01-03T00:00:00+00:00"}, "weight": 2}
    (warning,) = logged()
    assert "Log.visit" in warning
    plain = make_dataclass("Plain", [("inner", holder(Rounded))])
    inner = plain.__annotations__["inner"](value=2.4)
    assert codec_of(plain).encode(plain(inner)) == {"inner": {"value": 2}}


def test_secret_that_its_model_reveals_is_stored_as_before(akshi):
    class Revealed(Login):
        @field_serializer("password")
        def reveal(self, password):
            return password.get_secret_value()

    kind = holder(Revealed)
    akshi.records("j", kind).update("1", kind(value=Revealed(password="x")))
    assert stored(akshi) == {"value": {"password": "x"}}


def test_number_that_a_validator_would_change_twice_is_refused(akshi):
    with pytest.raises(ValueError, match="value: would be read back"):
        akshi.records("j", holder(Cents)).update("1", {"value": 5})


def test_values_that_only_change_their_form_are_stored_as_before(akshi):
    anything = holder(Any)
    value = {1: (datetime(2027, 1, 2, tzinfo=UTC), Base(name="a"), float("nan"))}
    akshi.records("j", anything).update("1", anything(value=value))
    assert stored(akshi) == {"value": {"1": ["2027-01-02T00:00:00Z", {"name": "a"}, None]}}
    priced = make_dataclass("Priced", [("price", Decimal), ("due", date)])
    akshi.records("j", priced).update("2", priced(0.1, "2027-01-02"))
    assert stored(akshi, "2") == {"price": 0.1, "due": "2027-01-02"}


def test_secret_and_excluded_field_in_a_request_are_logged_once(logged):
    inner = create_model("Account", key=SecretStr, cache=(int, Field(0, exclude=True)))
    value = holder(list[inner])(value=[inner(key="hunter2", cache=1)] * 2)
    assert to_json(value) == to_json(value) == {"value": [{"key": "**********"}] * 2}
    assert [message.split()[2] for message in logged()] == ["Account.cache", "Account.key"]
    assert "hunter2" not in str(logged())


def test_excluded_field_of_a_record_is_logged_once(akshi, logged):
    kind = create_model("Draft", n=int, cache=(int, Field(0, exclude=True)))
    for number in range(2):
        akshi.records("j", kind).update("1", kind(n=number, cache=1))
    assert stored(akshi) == {"n": 1}
    assert [message.split()[2] for message in logged()] == ["Draft.cache"]


@pytest.mark.parametrize("kind", PEOPLE)
def test_where_finds_the_value_that_get_shows(akshi, kind):
    people = akshi.records("j", kind, store_validated=False)
    people.update_many({"1": {"email": "Ann@X.org"}, "2": {"email": "bob@x.org"}})
    assert stored(akshi)["email"] == "Ann@X.org"
    assert found(people, email="ann@x.org") == ["1"]


@pytest.mark.parametrize("kind", PEOPLE)
def test_where_still_finds_the_value_that_was_written(kind):
    value = {"email": "Ann@X.org"}
    info = {"id": "1", "version": "v", "journal": "j", "files": {}, "conflicts": {}}
    _, matches = codec_of(kind).where(value)
    assert matches(codec_of(kind).record(info | {"value": value}), value)


def test_where_does_not_validate_a_shown_value_again(akshi):
    class Price(BaseModel):
        cents: int
        convert = field_validator("cents")(lambda euros: euros * 100)

    akshi.records("j", Price).update_many({"1": {"cents": 5}, "2": {"cents": 500}})
    assert found(akshi.records("j", Price), cents=500) == ["1"]
    assert found(akshi.records("j", holder(Cents)), value=500) == []


@pytest.mark.parametrize("kind", PEOPLE)
def test_assigned_value_that_a_validator_normalizes_is_stored_as_before(akshi, kind):
    person = kind(email="")
    person.email = "Ann@X.org"
    akshi.records("j", kind, store_validated=False).update("1", person)
    assert stored(akshi)["email"] == "Ann@X.org"


def test_node_still_tests_fields_without_validators():
    assert codec_of(Person).where({"email": "a", "age": "3"})[0] == {"age": 3}


def test_input_that_only_a_before_validator_accepts_is_stored_validated(akshi):
    people = akshi.records("j", Person)
    people.update("1", {"email": "Ann@X.org", "tags": "a,b"})
    assert stored(akshi) == {"email": "ann@x.org", "tags": ["a", "b"]}
    assert people.update("1", {"tags": "a,b"}).fields == []
    assert found(people, tags="a,b") == found(people, tags=["a", "b"]) == ["1"]
    with pytest.raises(ValueError, match="tags: Input should be a valid list"):
        people.update("1", {"tags": 5})


@pytest.mark.parametrize("decorate", [lambda kind: kind, pydantic.dataclasses.dataclass])
def test_before_validator_sees_python_values_and_other_fields(akshi, decorate):
    class Event(BaseModel if decorate is not pydantic.dataclasses.dataclass else object):
        year: int
        day: date

        @field_validator("day", mode="before")
        @classmethod
        def complete(cls, day, info):
            return date(info.data["year"], *day) if isinstance(day, tuple) else day

    events = akshi.records("j", decorate(Event))
    events.update("1", {"year": "2027", "day": (1, 2)})
    assert stored(akshi) == {"year": 2027, "day": "2027-01-02"}
    with pytest.raises(ValueError, match=r"day: .*KeyError\('year'\)"):
        events.update("1", {"day": (1, 3)})


def test_model_validator_prepares_input_too(akshi):
    class Weight(BaseModel):
        grams: int

        @model_validator(mode="before")
        @classmethod
        def strip_unit(cls, data):
            return data | {"grams": str(data["grams"]).removesuffix(" g")}

    akshi.records("j", Weight).update("1", {"grams": "5 g"})
    assert stored(akshi) == {"grams": 5}


def test_before_validator_that_refuses_its_own_result_is_named(akshi):
    class Tagged(BaseModel):
        tags: list[str]
        split = field_validator("tags", mode="before")(lambda text: text.split(","))

    for given in ({"tags": "a,b"}, Tagged(tags="a,b")):
        with pytest.raises(ValueError, match="tags: its validator must accept its own result"):
            akshi.records("j", Tagged).update("1", given)


def validated(kind, given, shown=None):
    codec = codec_of(kind, True)
    return codec.to_store(codec.encode(given), shown)


@pytest.mark.parametrize("kind", PEOPLE)
def test_option_stores_validated_values_and_leaves_the_condition_to_the_node(kind):
    assert validated(kind, {"email": "Ann@X.org"}) == {"email": "ann@x.org"}
    assert codec_of(kind, True).where({"email": "ann@x.org"})[0] == {"email": "ann@x.org"}


def test_option_never_stores_a_masked_value():
    assert validated(Person, {"password": "x"}, {"email": "a"}) == {"password": "x"}
    assert validated(holder(Login), {"value": {"password": "x"}}) == {"value": {"password": "x"}}
    hidden = Annotated[str, AfterValidator(str.lower), pydantic.PlainSerializer(lambda _: "***")]
    assert validated(holder(hidden), {"value": "X"}) == {"value": "X"}
    assert codec_of(holder(hidden), True).where({"value": "x"})[0] == {}


def test_option_stores_what_a_validator_derives_from_the_stored_record():
    @dataclass
    class Line:
        price: int
        count: int = 1
        total: int = 0

        def __post_init__(self):
            self.total = self.price * self.count

    assert validated(Line, {"price": 2}) == {"price": 2, "total": 2}
    assert validated(Line, {"count": 3}, {"price": 2, "total": 2}) == {"count": 3, "total": 6}


def test_option_refuses_a_value_that_the_node_could_not_find():
    class Price(BaseModel):
        cents: int
        convert = field_validator("cents")(lambda euros: euros * 100)

    with pytest.raises(Mismatch, match="cents: would be read back"):
        validated(Price, {"cents": 5})


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("if self.a > self.b: raise ValueError(f'{self.a}')", True),
        ("limit = 3; assert limit < self.a; return self", True),
        ("self.a = 1", False),
        ("self.a += 1", False),
        ("b = 1; self.a = b", False),
        ("self.normalize()", False),
        ("object.__setattr__(self, 'a', 1)", False),
        ("self.__dict__['a'] = 1", False),
        ("other = self; other.a = 1", False),
        ("(lambda: setattr(self, 'a', 1))()", False),
        ("return Other(self.a)", False),
        ("return ALIASES.get(self.a) or self", False),
        ("return Other() if self.a else self", False),
        ("assert len(self.a) < 3 and self.a[0].startswith(self.b)", True),
        ("self.mutable[:] = sorted(self.mutable)", False),
        ("self.mutable.city = 'Oslo'", False),
        ("tags = self.mutable; tags.sort()", False),
        ("[row.pop('key') for row in self.mutable]", False),
        ("normalize(self.mutable)", False),
    ],
)
def test_only_a_method_that_cannot_assign_counts_as_a_check(body, expected):
    namespace = {}
    exec(f"def method(self):\n    {body}", namespace)
    assert only_checks(namespace["method"], {"a", "b"}) is expected

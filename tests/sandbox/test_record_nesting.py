"""An older class keeps the members of a nested object that only a newer class defines."""

from dataclasses import dataclass, make_dataclass
from typing import Annotated

import pytest
from pydantic import AfterValidator, BaseModel, Field, create_model, model_validator
from typing_extensions import TypedDict

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@dataclass
class Place:
    lat: int


@dataclass
class Address:
    street: str
    place: Place | None = None


class AddressModel(BaseModel):
    street: str
    place: Place | None = None


class AddressDict(TypedDict):
    street: str


NEWER = {"street": "Elm", "door_code": "42", "place": {"lat": 1, "floor": 3}}


@pytest.fixture
def akshi(guest):  # noqa: F811
    akshi, testing = guest
    testing.host(journal=True)
    return akshi


def after_update(akshi, hint, old, new, **options):
    akshi.records("j").update("1", {"address": old})
    kind = create_model("Customer", address=(hint, ...))
    akshi.records("j", kind).update("1", {"address": new}, **options)
    return akshi.records("j").get("1").value["address"]


@pytest.mark.parametrize("hint", [Address, AddressModel, Address | None, AddressDict])
def test_unknown_member_stays_after_an_update_with_a_dict(akshi, hint):
    assert after_update(akshi, hint, NEWER, {"street": "Oak"})["door_code"] == "42"


@pytest.mark.parametrize(
    "kind",
    [
        make_dataclass("Customer", [("address", Address)]),
        create_model("Customer", address=(AddressModel, ...)),
    ],
)
def test_unknown_members_stay_at_every_depth_after_an_instance_is_written_back(akshi, kind):
    akshi.records("j").update("1", {"address": NEWER})
    customers = akshi.records("j", kind)
    record = customers.get("1")
    assert customers.update("1", record.value, version=record.version).fields == []
    record.value.address.street = "Oak"
    customers.update("1", record.value, version=record.version)
    assert akshi.records("j").get("1").value["address"] == NEWER | {"street": "Oak"}


@pytest.mark.parametrize("hint", [dict, Address | int, Address | Place])
def test_dict_or_union_is_written_whole(akshi, hint):
    assert after_update(akshi, hint, NEWER, {"street": "Oak"}) == {"street": "Oak"}


def test_list_is_written_whole(akshi):
    assert after_update(akshi, list[Address], [NEWER], [{"street": "Oak"}]) == [{"street": "Oak"}]


def test_replace_removes_unknown_members(akshi):
    assert after_update(akshi, Address, NEWER, {"street": "Oak"}, replace=True) == {"street": "Oak"}


def test_other_key_of_a_known_member_does_not_stay(akshi):
    class Aliased(BaseModel):
        street: str = Field(validation_alias="in", serialization_alias="out")

    assert after_update(akshi, Aliased, {"in": "Elm"}, {"out": "Oak"}) == {"out": "Oak"}


def test_member_that_a_validator_reads_does_not_undo_the_update(akshi):
    class Renamed(BaseModel):
        street: str

        @model_validator(mode="before")
        @classmethod
        def from_road(cls, data):
            return {"street": data["road"]} if "road" in data else data

    assert after_update(akshi, Renamed, {"road": "Elm"}, {"street": "Oak"}) == {"street": "Oak"}


def test_validation_keeps_an_unknown_member_that_the_caller_gives(akshi):
    class Lowered(BaseModel):
        street: Annotated[str, AfterValidator(str.lower)]

    given = {"street": "Oak", "door_code": "7"}
    assert after_update(akshi, Lowered, NEWER, given) == NEWER | given | {"street": "oak"}

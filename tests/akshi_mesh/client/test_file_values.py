"""`File` fields in typed and untyped records."""

import copy
import dataclasses
import json
import pickle
from typing import TypedDict

import pydantic
import pytest

from sandbox.sdk.python.akshi_schema.files import File, is_file
from sandbox.sdk.python.akshi_schema.plain import Mismatch
from sandbox.sdk.python.akshi_schema.records import RecordCodec, value_with_files

PHOTO = {"name": "a.jpg", "media_type": "image/jpeg", "size_bytes": 1, "sha256": "0" * 64}
INFO = {"id": "1", "journal": "j", "version": "v", "conflicts": {}, "files": {"photo": "log:1"}}
INFO["value"] = {"photo": PHOTO, "note": "x"}


@dataclasses.dataclass
class Plain:
    note: str = ""
    photo: File | None = None


class Model(pydantic.BaseModel):
    note: str = ""
    photo: File | None = None


@pydantic.dataclasses.dataclass
class Checked:
    note: str = ""
    photo: File | None = None


class Keyed(TypedDict, total=False):
    note: str
    photo: File | None


typed = pytest.mark.parametrize("kind", [Plain, Model, Checked, Keyed])


@pytest.mark.parametrize("kind", [None, Plain, Model, Checked, Keyed])
def test_file_that_was_read_keeps_its_place(kind):
    codec = RecordCodec(kind)
    value = codec.record(INFO).value
    for same in (value, copy.deepcopy(value), pickle.loads(pickle.dumps(value))):
        photo = codec.encode(same)["photo"]
        assert (photo.journal, photo.place, photo.name) == ("j", "log:1", "a.jpg")
        assert json.loads(json.dumps(photo)) == PHOTO


def test_typed_record_with_a_file_converts_to_json():
    assert RecordCodec(Model).record(INFO).value.model_dump(mode="json") == INFO["value"]
    assert dataclasses.asdict(RecordCodec(Plain).record(INFO).value) == INFO["value"]


def test_dumped_model_keeps_its_files():
    for model in (RecordCodec(Model).record(INFO).value, Model(photo=File(b"x"))):
        assert is_file(model.model_dump()["photo"])


@typed
def test_new_file_is_a_change_and_an_empty_input_is_not(kind):
    codec = RecordCodec(kind)
    file = File(b"x")
    for given in (kind(photo=file), {"photo": file}):
        encoded = codec.encode(given)
        assert encoded["photo"] is file
        assert codec.unchanged(given, encoded, None) == []
        assert codec.unchanged(given, encoded, value_with_files(INFO)) == []
    form = {"photo": ""}
    assert codec.unchanged(form, codec.encode(form), value_with_files(INFO)) == ["photo"]


@typed
@pytest.mark.parametrize("value", ["roof.jpg", PHOTO, json.dumps(PHOTO), {"__akshi_file__": True}])
def test_json_never_becomes_a_file(kind, value):
    with pytest.raises(Mismatch):
        RecordCodec(kind).encode({"photo": value})
    with pytest.raises(Mismatch):
        RecordCodec(kind).record(INFO | {"files": {}, "value": {"photo": value}})
    assert not is_file(RecordCodec(None).encode({"photo": value})["photo"])


@typed
def test_file_is_refused_in_another_field(kind):
    with pytest.raises(Mismatch, match="annotate it with File"):
        RecordCodec(kind).encode({"note": File(b"x")})


class Album(pydantic.BaseModel):
    photos: list[File]


@pytest.mark.parametrize("file", [File(b"x"), value_with_files(INFO)["photo"]], ids=["new", "read"])
def test_file_is_refused_inside_another_value(file):
    for value in ([file], {"roof": (file,)}, Plain(photo=file), [Model(photo=file)]):
        with pytest.raises(Mismatch, match=r"photos: .*top-level"):
            RecordCodec(None).encode({"photos": value})
    with pytest.raises(Mismatch, match="top-level"):
        RecordCodec(Album).encode(Album(photos=[file]))

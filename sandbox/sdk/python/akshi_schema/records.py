"""The results of the record methods, and their conversion to and from the user's class.

The SDK and the Python clients share this module, which does no I/O. Start with `RecordCodec`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, is_dataclass
from datetime import date
from enum import Enum
from functools import lru_cache
from typing import Any, Generic, TypeVar

from .convert import RESULT, shape_of
from .files import StoredFile, description_of, is_file, record_files
from .hints import is_model
from .plain import Json, Mismatch, to_json
from .record_fields import RecordField, as_posted, fields_of, is_same

T = TypeVar("T")


@dataclass(frozen=True)
class ConflictValue:
    """One value of a field in conflict. `author` is its signer's DID, and `writer` its name."""

    value: Any
    author: str
    writer: str
    place: str
    at_ms: int
    is_file: bool


@dataclass(frozen=True)
class Record(Generic[T]):
    """A record as this node has it.

    Attributes:
        value: The winning value of each field, as a dict or an instance of your class.
        version: Pass it to `update`, to say what the user saw.
        conflicts: All values of each field in conflict, with the winner first. The key
            ``_deleted`` means that a delete conflicts with an edit.
        files: The place of the entry of each field that is a file.
    """

    id: str
    value: T
    version: str
    conflicts: dict[str, list[ConflictValue]]
    journal: str
    files: dict[str, str]


class RecordList(list[Record[T]]):
    """A list of records, with the `position` after which `watch` yields every later change."""

    position: str = ""


@dataclass(frozen=True)
class RecordWrite:
    """The result of an update or a delete.

    Attributes:
        fields: The fields that were written.
        places: The entries that were written. There are none if nothing changed.
        is_repeat: An earlier call with this idempotency key made the write.
        is_erased: That write has since been erased.
    """

    id: str
    version: str
    fields: list[str]
    journal: str
    places: list[str]
    is_repeat: bool
    is_erased: bool


@dataclass(frozen=True)
class RecordPatch:
    """One write in a record's history. `author` is its signer's DID, and `writer` its name."""

    values: dict[str, Any]
    author: str
    writer: str
    originator_name: str
    place: str
    at_ms: int
    is_file: bool
    is_delete: bool


def from_info(kind: Callable[..., T], info: Mapping[str, Any], **replaced: Any) -> T:
    """Build a dataclass from the node's JSON, to which a newer node may have added keys."""
    values = {**info, **replaced}
    return kind(**{field.name: values[field.name] for field in fields(kind)})  # type: ignore[arg-type]


def value_with_files(info: Mapping[str, Any]) -> Json:
    """Return the value of the API's `RecordInfo`, with a `StoredFile` for each file."""
    value = dict(info["value"])
    for name, place in info["files"].items():
        value[name] = StoredFile(value[name], info["journal"], place)
    return value


def _rival_value(info: Mapping[str, Any], rival: Mapping[str, Any]) -> Any:
    if rival["is_file"]:
        return StoredFile(rival["value"], info["journal"], rival["place"])
    return rival["value"]


class RecordCodec:
    """Converts records for the class `kind`, or for plain dicts if that is None.

    The methods raise `Mismatch` for data that does not fit.
    """

    def __init__(self, kind: Any) -> None:
        self.kind = kind
        self._fields = {} if kind is None else {field.name: field for field in fields_of(kind)}
        self._named = {field.attribute: field for field in self._fields.values()} | self._fields
        self._shape = None if kind is None else shape_of(kind)
        self._is_open = kind is None or getattr(kind, "model_config", {}).get("extra") == "allow"

    def __reduce__(self) -> tuple[Any, ...]:
        return RecordCodec, (self.kind,)

    def record(self, info: Mapping[str, Any]) -> Record[Any]:
        """Convert the API's `RecordInfo`."""
        conflicts = {}
        for name, rivals in info["conflicts"].items():
            field = self._stored(name)
            conflicts[field.attribute] = [
                from_info(ConflictValue, rival, value=field.typed(_rival_value(info, rival)))
                for rival in rivals
            ]
        return from_info(
            Record, info, value=self._value(value_with_files(info)), conflicts=conflicts
        )

    def patch(self, info: Mapping[str, Any], journal: str = "") -> RecordPatch:
        """Convert the API's `PatchInfo`."""
        values = info["values"]
        if info["is_file"]:
            values = {name: StoredFile(values[name], journal, info["place"]) for name in values}
        return from_info(RecordPatch, info, values=self._each_typed(values))

    def stored_name(self, name: str) -> str:
        """Return the name under which a field is stored. A leading "-" of `order_by` stays."""
        bare = name.removeprefix("-")
        return name and name.removesuffix(bare) + self._field(bare).name

    def encode(self, given: Any) -> Json:
        """Return the fields to send for a mapping or an instance. A `File` stays as it is.

        The result depends only on `given`, so that the node recognizes a retry.
        """
        for name, value in self._members(given).items():
            if not is_file(value) and self._contains_file(value):  # JSON would drop its bytes
                raise Mismatch((name, "a file must be a top-level field of a record"))
        if is_model(type(given)):
            from .models import input_name, set_fields

            kind = type(given)
            stored = {name: input_name(kind, name) for name in kind.__pydantic_fields__}
            files = {name: value for name, value in self._members(given).items() if is_file(value)}
            members = set_fields(given) | files
            return {stored.get(name, name): value for name, value in members.items()}
        encoded = {}
        problems: list[tuple[str, str]] = []
        for name, value in self._members(given).items():
            field = self._field(name)
            try:
                if is_file(value):
                    if not field.accepts(value):
                        raise Mismatch(("", "cannot hold a file; annotate it with File"))
                    encoded[field.name] = value
                elif isinstance(given, Mapping) and field.name in self._fields:
                    encoded[field.name] = field.encode(value)
                else:
                    encoded[field.name] = to_json(value)
                    field.read(encoded[field.name])
            except Mismatch as mismatch:
                problems += mismatch.under(name).args
            except TypeError as error:
                problems.append((name, str(error)))
        if problems:
            raise Mismatch(*problems)
        return encoded

    def unchanged(self, given: Any, encoded: Json, shown: Json | None) -> list[str]:
        """Return the fields of `encoded` that equal the typed value of the record `shown`.

        This also runs the class's own checks on the result, unless the record did not fit before.
        """
        if shown is None:
            if not self.missing(encoded):
                self._value(encoded)
            return []
        try:
            before = self._members(self._value(shown))
        except Mismatch:
            before = self._each_typed(shown)
            after = self._each_typed(encoded)
        else:
            after = self._members(self._value(shown | encoded))
        form = given if isinstance(given, Mapping) else {}
        same = []
        for field in map(self._stored, encoded):
            old = before.get(field.attribute)
            text = form.get(field.name, form.get(field.attribute))
            is_untouched = isinstance(text, str) and as_posted(text) == as_posted(old)
            if is_file(old) and text == "":  # a form's file input was left empty
                is_untouched = True
            if is_untouched or is_same(old, after.get(field.attribute)):
                same.append(field.name)
        return same

    def missing(self, encoded: Json) -> list[str]:
        """Return the other fields that a new record needs in order to fit the class."""
        absent = [field for name, field in self._fields.items() if name not in encoded]
        return [field.name for field in absent if field.is_required and not field.is_nullable]

    def where(self, given: Mapping[str, Any]) -> tuple[Json, Callable[[Record[Any]], bool]]:
        """Split conditions into those for the node, and a test for the records that it returns.

        The node knows neither the class's defaults, nor that "2.50" and "2.5" are one Decimal.
        """
        encoded = self.encode(given)
        local = {}
        for name in encoded.keys() & self._fields:
            field = self._fields[name]
            value = encoded[name]
            may_be_default = not field.is_required and field.schema.get("default", value) == value
            typed = field.typed(value)
            has_one_form = isinstance(typed, str | int | float | Enum) or type(typed) is date
            if may_be_default or not has_one_form:
                local[field.attribute] = field.typed(encoded.pop(name))

        def matches(record: Record[Any]) -> bool:
            members = self._members(record.value) if local else {}
            return all(is_same(members.get(name), value) for name, value in local.items())

        return encoded, matches

    def _value(self, stored: Json) -> Any:
        if self._shape is None:
            return stored
        known = {key: stored[key] for key in stored if self._is_open or key in self._fields}
        for name, field in self._fields.items():  # None and a missing field are equal
            if field.is_nullable and field.is_required:
                known.setdefault(name, None)
            elif not field.is_nullable and known.get(name) is None:
                known.pop(name, None)
        files = {name: value for name, value in known.items() if is_file(value)}
        if not (files and is_model(self.kind)):
            return self._shape.read(known, RESULT)
        for name, file in files.items():
            if not isinstance(file, dict):  # it must convert to JSON
                known[name] = StoredFile(description_of(file))
        token = record_files.set({self._stored(name).attribute: files[name] for name in files})
        try:
            return self._shape.read(known, RESULT)
        finally:
            record_files.reset(token)

    def _contains_file(self, value: Any) -> bool:
        if isinstance(value, str | int | float):
            return False
        if is_file(value):
            return True
        if isinstance(value, Mapping) or is_dataclass(type(value)) or is_model(type(value)):
            value = list(self._members(value).values())
        is_collection = isinstance(value, list | tuple | set | frozenset)
        return is_collection and any(map(self._contains_file, value))

    def _each_typed(self, stored: Json) -> Json:
        return {
            field.attribute: field.typed(stored[field.name]) for field in map(self._stored, stored)
        }

    def _members(self, value: Any) -> Mapping[str, Any]:
        if is_dataclass(value):
            names = [
                field.name for field in fields(value) if field.init or field.name in self._named
            ]
            return {name: getattr(value, name) for name in names}
        if isinstance(value, Mapping) or is_model(type(value)):
            return value if isinstance(value, Mapping) else dict(iter(value))
        raise TypeError(f"expected a dict, a dataclass or a model, not {type(value).__name__}")

    def _stored(self, name: str) -> RecordField:
        return self._fields.get(name) or RecordField(name, name, {}, False, lambda value: value)

    def _field(self, name: str) -> RecordField:
        """Return the field that the caller means, by its alias or its attribute."""
        if name not in self._named and not self._is_open:
            if name == "_deleted":
                how = "to keep the record, update it with force and no fields; otherwise delete it"
                raise Mismatch(("", f"'_deleted' is not a field: {how}"))
            raise Mismatch(("", f"unknown field {name!r} (expected {', '.join(self._fields)})"))
        return self._named.get(name) or self._stored(name)


codec_of: Callable[[Any], RecordCodec] = lru_cache(256)(RecordCodec)

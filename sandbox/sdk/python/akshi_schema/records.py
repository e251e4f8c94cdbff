"""The results of the record methods, and their conversion to and from the user's class.

The SDK and the Python clients share this module, which does no I/O. Start with `RecordCodec`.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, is_dataclass, replace
from functools import cached_property, lru_cache
from typing import Any

from .convert import RESULT, shape_of
from .files import StoredFile, description_of, is_file, record_files
from .hints import is_model
from .plain import TOO_DEEP, Json, Mismatch, Purpose, purpose, to_json
from .record_conditions import Condition, condition_for
from .record_fields import RecordField, as_posted, computed_keys, fields_of, has_one_form
from .record_operations import operation_of
from .round_trip import (
    CHANGED,
    MASKED,
    Comparison,
    Excluded,
    Part,
    is_instance,
    is_same,
    masked_in,
    parts_of,
)

# The node checks the exact limit. This one keeps the conversions from exhausting the stack, which
# WebAssembly does before Python raises RecursionError.
_DEPTH_MAX = 64


@dataclass(frozen=True)
class ConflictValue:
    """One value of a field in conflict. `author` is its signer's DID, and `writer` its name.

    For a change to a counter or a set, `value` equals the `Add`, `Include` or `Exclude`.
    """

    value: Any
    author: str
    writer: str
    place: str
    at_ms: int
    is_file: bool


@dataclass(frozen=True)
class Record[T]:
    """A record as this node has it.

    Attributes:
        value: The winning value of each field, as a dict or an instance of your class.
        version: Pass it to `update`, to say what the user saw.
        conflicts: All values of each field in conflict, with the winner first. The key
            ``_deleted`` means that a delete conflicts with an edit.
        files: The place of the entry of each field that is a file.
        misfit: Empty, unless operations have taken a counter or a set beyond a limit of your class.
            Then it says what the class refuses, and `value` was built without the class's checks.
    """

    id: str
    value: T
    version: str
    conflicts: dict[str, list[ConflictValue]]
    journal: str
    files: dict[str, str]
    misfit: str = ""


class RecordList[T](list[Record[T]]):
    """A list of records, with the `position` after which `watch` yields every later change."""

    position: str = ""


class ResultPage[T](RecordList[T]):
    """The list that `find` returns. Pass `after` to get the next page; it is None on the last."""

    after: str | None = None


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
    """One write in a record's history. `author` is its signer's DID, and `writer` its name.

    For a change to a counter or a set, `values` has the `Add`, `Include` or `Exclude`. `by` is
    the application's user, as the writing node claims. If the write no longer counts, `outcome`
    is "undone" or "erased", and `decider` names the node that decided so.
    """

    values: dict[str, Any]
    author: str
    writer: str
    originator_name: str
    place: str
    at_ms: int
    is_file: bool
    is_delete: bool
    by: str | None = None
    outcome: str | None = None
    decider: str | None = None


def from_info[T](kind: Callable[..., T], info: Mapping[str, Any], **replaced: Any) -> T:
    """Build a dataclass from the node's JSON, to which a newer node may have added keys."""
    values = {**info, **replaced}
    return kind(**{field.name: values[field.name] for field in fields(kind)})  # type: ignore[arg-type]


def value_with_files(info: Mapping[str, Any]) -> Json:
    """Return the value of the API's `RecordInfo`, with a `StoredFile` for each file."""
    value = dict(info["value"])
    for name, place in info["files"].items():
        value[name] = StoredFile(value[name], info["journal"], place)
    return value


def _rival_value(field: RecordField, journal: str, rival: Mapping[str, Any]) -> Any:
    if rival.get("is_operation"):
        return operation_of(rival["value"])
    if rival["is_file"]:
        return field.typed(StoredFile(rival["value"], journal, rival["place"]))
    return field.typed(rival["value"])


@contextmanager
def converting_for(reason: Purpose) -> Iterator[None]:
    token = purpose.set(reason)
    try:
        yield
    finally:
        purpose.reset(token)


class RecordCodec:
    """Converts records for the class `kind`, or for plain dicts if that is None.

    The methods raise `Mismatch` for data that does not fit.
    """

    def __init__(self, kind: Any, store_validated: bool | None = None) -> None:
        self.kind = kind
        self._store_validated = store_validated
        # Only the caller can know that no record was stored unvalidated.
        self.is_all_validated = bool(store_validated) and kind is not None
        self._fields = {} if kind is None else {field.name: field for field in fields_of(kind)}
        self.by_attribute = {field.attribute: field for field in self._fields.values()}
        self._named = self.by_attribute | self._fields
        self._shape = None if kind is None else shape_of(kind)
        self._is_open = kind is None or getattr(kind, "model_config", {}).get("extra") == "allow"
        self._computed = computed_keys(kind) - self._named.keys()

    def __reduce__(self) -> tuple[Any, ...]:
        return RecordCodec, (self.kind, self._store_validated)

    def record(self, info: Mapping[str, Any], value: Any = None) -> Record[Any]:
        """Convert the API's `RecordInfo`. Pass `value` if that is converted already."""
        # `converting_for` and `from_info` would take most of the time of a long list.
        token = purpose.set(Purpose.RECORD_READ)
        try:
            conflicts = self._conflicts(info) if info["conflicts"] else {}
            if value is None:
                value = self._value(value_with_files(info))
        finally:
            purpose.reset(token)
        return Record(info["id"], value, info["version"], conflicts, info["journal"], info["files"])

    def _conflicts(self, info: Mapping[str, Any]) -> dict[str, list[ConflictValue]]:
        conflicts = {}
        for name, rivals in info["conflicts"].items():
            field = self._stored(name)
            conflicts[field.attribute] = [
                from_info(ConflictValue, rival, value=_rival_value(field, info["journal"], rival))
                for rival in rivals
            ]
        return conflicts

    @converting_for(Purpose.RECORD_READ)
    def patch(self, info: Mapping[str, Any], journal: str = "") -> RecordPatch:
        """Convert the API's `PatchInfo`."""
        values = info["values"]
        if info["is_file"]:
            values = {name: StoredFile(values[name], journal, info["place"]) for name in values}
        applied = info.get("applied", ())
        typed = self._each_typed({name: values[name] for name in values if name not in applied})
        for name in applied:
            typed[self._stored(name).attribute] = operation_of(values[name])
        optional = {name: info.get(name) for name in ("by", "outcome", "decider")}
        return from_info(RecordPatch, info, values=typed, **optional)

    def undone_patch(self, line: Mapping[str, Any]) -> RecordPatch:
        """Convert the API's `UndoneInfo`."""
        values = line.get("values", {})
        is_delete = values.get("_deleted") is True
        unknown = {"originator_name": "", "is_file": False}  # its files are hidden
        return self.patch(
            {**line, **unknown, "values": {} if is_delete else values, "is_delete": is_delete}
        )

    def stored_name(self, name: str) -> str:
        """Return the name under which a field is stored. A leading "-" of `order_by` stays."""
        bare = name.removeprefix("-")
        return name and name.removesuffix(bare) + self.field_named(bare).name

    @converting_for(Purpose.RECORD_WRITE)
    def encode(self, given: Any) -> Json:
        """Return the fields to send for a mapping or an instance. A `File` stays as it is.

        The result depends only on `given`, so that the node recognizes a retry. A value that would
        not be read back is refused.
        """
        if isinstance(given, Mapping) and not self._is_open:
            given = {name: given[name] for name in given if name not in self._computed}
        encoded = self._encoded(given)
        whole = None if isinstance(given, Mapping) else self._read_back(encoded)
        problems: list[tuple[str, str]] = []
        for name, value in self.members(given).items():
            field = self._stored(self._stored_name_in(given, name))
            if field.name not in encoded or is_file(value):
                continue
            if whole is not None and name in whole and name != field.attribute:
                # Two fields have this stored name. Each one that was set must come back.
                if name not in getattr(given, "model_fields_set", whole):
                    continue
                field = replace(field, attribute=name)
            try:
                if isinstance(given, Mapping):
                    field.check_spelling(value, encoded[field.name])
                self._check_comes_back(field, value, encoded, whole)
            except Mismatch as mismatch:
                problems += mismatch.under(name).args
        if problems:
            raise Mismatch(*problems)
        return encoded

    @converting_for(Purpose.RECORD_READ)
    def to_store(self, encoded: Json, shown: Json | None, initial: Json | None = None) -> Json:
        """Return the fields to store when `encoded` is written to the record `shown`.

        These are the values that a read would show, unless `store_validated` is false. They include
        any other field that a validator changes as a result, except those in `initial`.
        """
        has_validators = any(field.is_transformed for field in self._fields.values())
        if self._store_validated is False or not has_validators:
            return encoded
        initial = initial or {}
        merged = (shown or {}) | initial | encoded
        after = self.fitting(merged)
        if after is None:  # `unchanged` refuses this, unless the record did not fit before either
            return encoded
        before = self.fitting(shown) if shown else None
        stored = dict(encoded)
        for name, field in self._fields.items():
            value = after.get(field.attribute)
            if not field.is_transformed or is_file(value) or name in initial:
                continue
            if name in encoded:
                is_written = encoded[name] is not None or (field.is_nullable and value is not None)
            elif name in merged or "default" in field.schema:  # a factory's value may be random
                old = before or {field.attribute: field.typed(field.schema.get("default"))}
                is_written = not is_same(old.get(field.attribute), value)
            else:
                is_written = False
            if is_written:
                stored |= self._validated(field, value, merged)
        return stored

    @converting_for(Purpose.RECORD_READ)
    def unchanged(self, given: Any, encoded: Json, shown: Json | None) -> list[str]:
        """Return the fields of `encoded` that equal the typed value of the record `shown`.

        This also runs the class's own checks on the result, unless the record did not fit before.
        """
        if shown is None:
            if not self.missing(encoded):
                self._value(encoded)
            return []
        try:
            before = self.members(self._value(shown))
        except Mismatch:
            before = self._each_typed(shown)
            after = self._each_typed(encoded)
        else:
            after = self.members(self._value(shown | encoded))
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

    @converting_for(Purpose.RECORD_READ)
    def check_fits(self, stored: Json) -> None:
        """Raise `Mismatch` unless a record with these stored fields can be read."""
        self._value(stored)

    @converting_for(Purpose.RECORD_READ)
    def encode_value(self, name: str, value: Any) -> Any:
        """Return the JSON that a mapping's `value` for the field `name` is stored as."""
        return self._encoded({name: value})[self.field_named(name).name]

    def missing(self, encoded: Json) -> list[str]:
        """Return the other fields that a new record needs in order to fit the class."""
        absent = [field for name, field in self._fields.items() if name not in encoded]
        return [field.name for field in absent if field.is_required and not field.is_nullable]

    @converting_for(Purpose.RECORD_READ)
    def where(self, given: Mapping[str, Any]) -> tuple[Json, Callable[..., bool]]:
        """Split conditions into those for the node, and a test for the records that it returns.

        The test takes a record, and optionally the JSON from which that record was read.
        """
        encoded = {}
        local = []
        if not isinstance(given, Mapping):
            given = self._encoded(given)
        for name, value in given.items():
            field = self.field_named(name)
            try:
                stored = self.encode_value(name, value)
            except Mismatch as mismatch:
                if mismatch.args == ((name, TOO_DEEP),):
                    raise
                # Its JSON may depend on the field's serializer, but an instance needs none.
                parts = parts_of(Part(value))
                if not any(type(part.value) in self._comparison.classes for part in parts):
                    raise
                local.append((field, Condition([value], [], is_for_node=False)))
                continue
            if field.name not in self._fields:
                encoded[field.name] = stored
                continue
            condition = condition_for(field, value, stored, is_validated=self.is_all_validated)
            if condition.is_for_node:
                encoded[field.name] = condition.stored[0]
            else:
                local.append((field, condition))

        def matches(record: Record[Any], stored: Json | None = None) -> bool:
            if not local:
                return True
            members = self.members(record.value)
            return all(
                condition.is_met(members.get(field.attribute), (stored or {}).get(field.name))
                for field, condition in local
            )

        return encoded, matches

    @converting_for(Purpose.RECORD_READ)
    def former_conditions(self, given: Mapping[str, Any]) -> Json:
        """Return the conditions that release 0.10 sent to the node, which replay compares."""
        try:
            encoded = self._encoded(given)
        except Mismatch:
            return {}
        for name in encoded.keys() & self._fields:
            field = self._fields[name]
            if field.may_be_default(encoded[name]) or not has_one_form(field.typed(encoded[name])):
                del encoded[name]
        return encoded

    def _encoded(self, given: Any) -> Json:
        members = self.members(given)
        for name, value in members.items():
            if not is_file(value) and self._contains_file(name, value):  # JSON would drop its bytes
                raise Mismatch((name, "a file must be a top-level field of a record"))
        if is_model(type(given)):
            from .models import set_fields

            files = {name: value for name, value in members.items() if is_file(value)}
            written = set_fields(given) | files
            stored = {self._stored_name_in(given, name): written[name] for name in written}
            if len(stored) < len(written):
                self._check_shared_names(given, written, stored)
            return stored
        encoded = {}
        failures = {}
        for name, value in members.items():
            field = self.field_named(name)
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
                failures[name] = mismatch.under(name)
            except TypeError as error:
                failures[name] = Mismatch((name, str(error)))
        others = {key: item for key, item in encoded.items() if has_one_form(item)}
        for name in list(failures):
            field = self.field_named(name)
            if field.takes_raw_input and not is_file(members[name]):
                try:
                    encoded[field.name] = field.encode_raw(members[name], others)
                    del failures[name]
                except Mismatch as mismatch:
                    failures[name] = mismatch
                except TypeError as error:
                    failures[name] = Mismatch((name, str(error)))
        if failures:
            raise Mismatch(*(problem for failure in failures.values() for problem in failure.args))
        return encoded

    def _stored_name_in(self, given: Any, name: str) -> str:
        """Return the name under which a member of the mapping or instance `given` is stored."""
        if not is_model(type(given)):
            return self.field_named(name).name
        from .models import input_name

        return input_name(type(given), name) if name in type(given).__pydantic_fields__ else name

    def _check_shared_names(self, given: Any, written: Json, stored: Json) -> None:
        """Raise `Mismatch` if fields are stored under one name, and one of them is lost."""
        back = (self.fitting(stored) if self.kind else None) or {}
        names = [self._stored_name_in(given, name) for name in written]
        for name, stored_name in zip(written, names, strict=True):
            is_shared = name in back and names.count(stored_name) > 1
            if is_shared and not is_same(getattr(given, name), back[name]):
                raise Mismatch((name, "is stored under the same alias as another field"))

    def _read_back(self, encoded: Json) -> Mapping[str, Any] | None:
        """Return what a read of only these fields would show, or None if they do not suffice."""
        try:
            return self.fitting(encoded)
        except Exception:
            # A validator has crashed, typically on its own result. Name its field, if it has one.
            for field in map(self._stored, encoded):
                if field.validate and not is_file(encoded[field.name]):
                    field.check_readable(encoded[field.name])
            raise

    def _check_comes_back(
        self, field: RecordField, value: Any, encoded: Json, whole: Mapping[str, Any] | None
    ) -> None:
        """Raise `Mismatch` if `value` is lost. `whole` has the fields that a read would show."""
        if whole is None and not any(is_instance(part.value) for part in parts_of(Part(value))):
            return  # plain values are input, which the validators are free to change
        if masked := masked_in(value, encoded[field.name]):
            raise Mismatch(*((part.path, MASKED) for part in masked))
        if field.name not in self._fields:
            return

        def read(plain: Any) -> Any:
            if whole is None:
                return field.read(plain)
            return self.members(self._value(encoded | {field.name: plain}))[field.attribute]

        if whole is not None and value is None and not field.is_nullable:
            return  # None restores the default
        back = field.typed(encoded[field.name]) if whole is None else whole.get(field.attribute)
        if self._comparison.check_comes_back(
            value, back, read, has_serializer=field.has_serializer
        ):
            from .models import warn_once

            name = f"{getattr(self.kind, '__name__', 'record')}.{field.attribute}"
            warn_once(name, "is stored as its serializer writes it, which changes its value")

    @cached_property
    def _comparison(self) -> Comparison:
        classes = set(self._shape.classes if self._shape else ())
        excluded: Excluded = frozenset()
        for kind in filter(is_model, list(classes)):
            from .models import core_of

            classes |= core_of(kind).classes
            excluded |= core_of(kind).excluded
        return Comparison(classes, excluded)

    def _validated(self, field: RecordField, value: Any, merged: Json) -> Json:
        """Return the field with the JSON of its validated `value`, if that would be read back."""
        with suppress(Exception):  # a validator can raise anything for its own result
            written = {field.name: field.dump(value)}
            back = self.members(self._value(merged | written))[field.attribute]
            if is_same(back, value) and not masked_in(value, written):
                return written
        # The input is stored instead, which the node would not find in a query.
        if self.is_all_validated and has_one_form(value) and not field.has_serializer:
            raise Mismatch((field.attribute, CHANGED))
        return {}

    @converting_for(Purpose.RECORD_READ)
    def fitting(self, stored: Json) -> Mapping[str, Any] | None:
        """Return what a read would show, by attribute, or None if `stored` does not fit."""
        try:
            return self.members(self._value(stored))
        except Mismatch:
            return None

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

    def _contains_file(self, name: str, value: Any, depth: int = 0) -> bool:
        """Search the value of the field `name`. Raises `Mismatch` if it is far too deep."""
        if depth > _DEPTH_MAX:
            raise Mismatch((name, TOO_DEEP))
        if isinstance(value, str | int | float):
            return False
        if is_file(value):
            return True
        if isinstance(value, Mapping) or is_dataclass(type(value)) or is_model(type(value)):
            value = list(self.members(value).values())
        is_collection = isinstance(value, list | tuple | set | frozenset)
        return is_collection and any(self._contains_file(name, item, depth + 1) for item in value)

    def _each_typed(self, stored: Json) -> Json:
        return {
            field.attribute: field.typed(stored[field.name]) for field in map(self._stored, stored)
        }

    def members(self, value: Any) -> Mapping[str, Any]:
        """Return the values of a mapping or an instance, by key or attribute."""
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

    def field_named(self, name: str) -> RecordField:
        """Return the field that the caller means, by its alias or its attribute."""
        if name not in self._named and not self._is_open:
            if name == "_deleted":
                how = "to keep the record, update it with force and no fields; otherwise delete it"
                raise Mismatch(("", f"'_deleted' is not a field: {how}"))
            raise Mismatch(("", f"unknown field {name!r} (expected {', '.join(self._fields)})"))
        return self._named.get(name) or self._stored(name)


codec_of: Callable[..., RecordCodec] = lru_cache(256)(RecordCodec)

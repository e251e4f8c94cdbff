"""Turn the fields of one update into the keys of its request, for the SDK and the clients.

The caller reads the record between the steps, because this module does no I/O. What a retry must
repeat (`fields`, `apply` and `replace`) depends only on the caller's arguments. What the class
adds may be random or depend on the stored record, so it has keys of its own, which neither a retry
nor a replay compares: `initial` for the defaults of a new record, and `derived` for the rest.

A record may lack a field, which the node counts as 0 or as empty. With a default of 5, ``Add(1)``
would therefore turn the 5 that a read shows into 1, so such an operation is refused.
"""

import re
from collections.abc import Mapping
from dataclasses import MISSING
from decimal import Decimal
from typing import Any

from .files import is_file
from .plain import Json, Mismatch, Purpose, brief_repr, quoted, to_json
from .record_defaults import initial_values
from .record_fields import RecordField
from .record_nesting import with_generated, with_unknown, without_generated
from .record_operations import applied, as_decimal, is_operation
from .record_types import FieldTypes, types_of
from .records import RecordCodec, converting_for
from .round_trip import Comparison, is_same


def user_key(by: str | None) -> Json:
    """Return a request's key for `by`, but only if it is used, as in stored requests."""
    if by is None:
        return {}
    if not (isinstance(by, str) and re.fullmatch(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,64}", by)):
        why = "expected 1 to 64 characters, without control characters"
        raise ValueError(f"invalid by {brief_repr(by)}: {why}")
    return {"by": by}


class RecordEdit:
    """One update, with its plain `fields` and its operations in `apply`. Raises `Mismatch`."""

    def __init__(self, codec: RecordCodec, given: Any, *, replace: bool = False) -> None:
        self._codec = codec
        self._types = types_of(codec.kind)
        self._replace = replace
        members = given if isinstance(given, Mapping) else {}
        operations = {name: value for name, value in members.items() if is_operation(value)}
        if operations:
            given = {name: value for name, value in members.items() if name not in operations}
        self._given = given
        self.fields = codec.encode(given)
        self.apply: Json = {}
        for name, operation in operations.items():
            field = codec.field_named(name)
            if field.name in self.fields or field.name in self.apply:
                raise Mismatch((name, "is given twice, by its name and by its alias"))
            wire = self._typed_operation(field, operation.to_wire())
            if wire.get("members") != {}:
                self.apply[field.name] = wire
        if replace and codec.kind is not None:
            self._complete()

    def new_keys(self) -> Json:
        """Return `apply` and `replace` only if they are used, as in stored requests."""
        keys = {"apply": self.apply, "replace": self._replace}
        return {key: value for key, value in keys.items() if value}

    def missing(self) -> list[str]:
        """Return the other fields that a new record needs."""
        return self._codec.missing(self.fields | self.apply)

    @converting_for(Purpose.RECORD_READ)
    def compared(self, shown: Json | None) -> Json:
        """Return the keys of a typed update of the record `shown`, besides the `new_keys`."""
        codec = self._codec
        totals = self._totals(shown)
        kept = None if self._replace else shown
        # The class may check a plain field against a total. On a retry, `shown` has that total.
        if totals and codec.fitting((kept or {}) | self.fields | totals) is None:
            totals = {name: (shown or {}).get(name) for name in totals}
        given = self._with_generated(kept or {}) | totals
        initial = initial_values(codec, self._given, given) if kept is None else {}
        initial = {name: value for name, value in initial.items() if name not in self.apply}
        stored = codec.to_store(given, kept, initial)
        if self.apply and not codec.is_all_validated:  # offline operations would outdate the others
            stored = {name: stored[name] for name in given}
        removed = dict.fromkeys(shown or ()) if self._replace else {}
        if self._replace and not self.apply:
            codec.check_fits(initial | stored)
        written = {name: value for name, value in stored.items() if name not in self.apply}
        if shown is None and self.apply:
            unchanged = []  # `check_totals` checks the new record
        else:
            unchanged = codec.unchanged(self._given, removed | initial | stored, shown)
        unchanged = [name for name in unchanged if name in written]
        for source in (self.fields, kept or {}):  # validation drops the caller's own as well
            written = {name: self._with_unknown(name, written[name], source) for name in written}
        cleared = sorted(name for name in written.keys() - unchanged if written[name] is None)
        if self._replace and shown and not isinstance(self._given, Mapping):
            # These only equal the default that the old record showed.
            initial |= {name: written[name] for name in unchanged if shown.get(name) is None}
        derived = {
            name: value
            for name, value in written.items()
            if name not in self.fields or not (is_file(value) or is_same(value, self.fields[name]))
        }
        keys = {"unchanged": unchanged, "cleared": cleared, "fields": dict(self.fields)}
        added = {"initial": initial, "derived": derived}
        return keys | {key: values for key, values in added.items() if values}

    def repeatable(self, update: Mapping[str, Any]) -> Json:
        """Return `fields` and `derived` for an update that a new, equal instance must repeat."""
        given = self._given
        if isinstance(given, Mapping):
            given = {self._codec.field_named(name).name: given[name] for name in given}
        fields = without_generated(update["fields"], given)
        moved = {
            name: plain
            for name, plain in update["fields"].items()
            if name not in fields or not (is_file(plain) or fields[name] == plain)
        }
        return {"fields": fields, "derived": moved | update.get("derived", {})} if moved else {}

    def _with_generated(self, kept: Json) -> Json:
        """Return `fields`, with what factories generate for the dicts that stand for classes."""
        fields = dict(self.fields)
        if not isinstance(self._given, Mapping):
            return fields
        for name, plain in self.fields.items():
            if isinstance(plain, dict | list) and not is_file(plain):
                field = self._codec.field_named(name)
                filled = with_generated(plain, field.typed(plain), kept.get(name))
                if filled != plain and field.accepts(filled):
                    fields[name] = filled
        return fields

    def _with_unknown(self, name: str, plain: Any, source: Json) -> Any:
        """Return a field's JSON, with the members in `source` that its class does not define."""
        field = self._codec.field_named(name)
        old = source.get(name)
        if is_file(plain) or is_file(old):
            return plain
        merged = with_unknown(plain, self._types.get(field.attribute, FieldTypes()), old)
        if merged == plain:
            return plain
        # A validator may read such a member, as after a rename, and then it would undo the update.
        losses = Comparison().losses(field.typed(plain), field.typed(merged))
        return plain if field.accepts(merged) and any(losses) else merged

    def check_totals(self, current: Json | None) -> None:
        """Raise `Mismatch` unless a read would show the results of the operations on `current`."""
        if not self.apply:
            return
        codec = self._codec
        for name in self.apply:
            self._check_starts_empty(codec.field_named(name), current or {})
        totals = self._totals(current)
        kept = None if self._replace else current
        after = (kept or {}) | self.fields | totals
        if len(totals) < len(self.apply) or codec.missing(after):
            return  # the node refuses it, or the record is deleted
        if kept and codec.fitting(kept) is None:
            return  # an operation may be the repair
        codec.check_fits(after)
        shown = codec.fitting(after) or {}
        for name, total in totals.items():
            field = codec.field_named(name)
            if field.is_transformed and not _is_same_total(shown[field.attribute], total):
                why = f"a validator would change the result {quoted(total)}; write a plain value"
                raise Mismatch((field.attribute, why))
        derived = codec.to_store(totals, kept).keys() - totals.keys() - self.fields.keys()
        if kept and derived and codec.is_all_validated:
            why = "is stored as a validator derives it, and offline operations would outdate it"
            raise Mismatch((min(derived), f"{why}; write plain values"))

    def _totals(self, stored: Json | None) -> Json:
        totals = {name: applied((stored or {}).get(name), self.apply[name]) for name in self.apply}
        return {name: total for name, total in totals.items() if total is not None}

    def _check_starts_empty(self, field: RecordField, stored: Json) -> None:
        if stored.get(field.name) is not None or (field.name in stored and field.is_nullable):
            return
        default = self._types.get(field.attribute, FieldTypes()).default_json(field)
        if default not in (None, []) and as_decimal(default) != 0:
            why = "is not stored yet, and an operation starts from 0 or empty, not from its default"
            raise Mismatch((field.attribute, f"{why}; write a plain value first"))

    def _typed_operation(self, field: RecordField, wire: Json) -> Json:
        """Return an operation with its amount in the form that keeps the field's type."""
        types = self._types.get(field.attribute, FieldTypes())
        if "members" in wire:
            if not types.allows_members:
                raise Mismatch((field.attribute, "is not a set or a list, so it has no members"))
            return wire
        if not types.allows_numbers:
            raise Mismatch((field.attribute, "is not a number, so nothing can be added to it"))
        amount = Decimal(str(wire["add"]))
        is_whole = amount == amount.to_integral_value()
        if object in types.classes:
            return wire
        if types.allows(Decimal):
            return {"add": f"{amount:f}"}
        if types.allows(int) and is_whole:
            return {"add": int(amount)}
        if types.allows(float):
            return {"add": float(amount)}
        raise Mismatch((field.attribute, f"is an integer, so {amount} cannot be added to it"))

    def _complete(self) -> None:
        """Make sure that the fields of a replacement are a whole record."""
        if missing := self.missing():
            raise Mismatch(("", f"a replacement needs {', '.join(missing)}"))
        for attribute, types in self._types.items():
            field = self._codec.by_attribute.get(attribute)
            if field is None or field.name in self.fields or field.name in self.apply:
                continue
            # Clearing stores a null, which such a field would show instead of its default.
            if field.is_nullable and (default := types.default_json(field)) not in (None, MISSING):
                self.fields[field.name] = default


def _is_same_total(shown: Any, total: Any) -> bool:
    plain = to_json(shown)
    if isinstance(total, list):
        return isinstance(plain, list) and sorted(plain, key=str) == total
    return is_same(as_decimal(plain), as_decimal(total))

"""Read a record whose counter or set has passed a limit of its class.

Each of several offline operations can be valid while their total is not. Nobody wrote a wrong
value, and `count` and `sum` include the record, so a read returns it too, with `misfit` set. Any
other record that does not fit stays an error.

The node's records do not say which fields take operations. The caller therefore pages through the
record's history, which it needs only for a record that does not fit.
"""

from collections.abc import Iterable, Mapping
from dataclasses import is_dataclass, replace
from decimal import Decimal
from typing import Any, NamedTuple, get_origin

from .plain import Json, Mismatch, Purpose
from .record_fields import RecordField
from .record_operations import as_decimal
from .record_types import FieldTypes, types_of
from .records import Record, RecordCodec, converting_for, value_with_files


class Overrun(NamedTuple):
    """A marked `record`, which may be returned if operations have changed the right fields.

    `refused` has the fields that their own limits refuse. If it is empty, the class has refused the
    record as a whole, and any counter or set may be the cause.
    """

    record: Record[Any]
    refused: frozenset[str]

    def is_explained_by(self, patches: Iterable[Mapping[str, Any]]) -> bool:
        """Return whether these patches from the record's history have such operations."""
        operated = {name for patch in patches for name in patch.get("applied", ())}
        return bool(operated) and self.refused <= operated


@converting_for(Purpose.RECORD_READ)
def overrun_of(codec: RecordCodec, info: Mapping[str, Any], mismatch: Mismatch) -> Overrun | None:
    """Convert a `RecordInfo` that raised `mismatch`, or return None if a type is wrong."""
    stored = value_with_files(info)
    values: Json = {}
    refused = set()
    for attribute, field in codec.by_attribute.items():
        plain = stored.get(field.name)
        if plain is None:
            if field.is_nullable and (field.is_required or field.name in stored):
                values[attribute] = None
            elif field.is_required:
                return None
            continue
        try:
            values[attribute] = field.validate_json(plain)
        except Mismatch:
            refused.add(field.name)
            values[attribute] = _without_limits(field, types_of(codec.kind)[attribute], plain)
            if values[attribute] is None:
                return None
    record = codec.record(info, value=_unvalidated(codec.kind, values))
    return Overrun(replace(record, misfit=str(mismatch)), frozenset(refused))


def _without_limits(field: RecordField, types: FieldTypes, plain: Any) -> Any:
    """Return a total as the field's type, or None if it has another type."""
    if isinstance(plain, list):
        try:
            singles = [field.read([member]) for member in plain]
        except Mismatch:
            return None
        container = next(filter(types.allows, (list, set, frozenset, tuple)), None)
        return container and container(member for single in singles for member in single)
    number = as_decimal(plain)
    if number is None:
        return None
    if types.allows(Decimal):
        return number
    if types.allows(int) and not isinstance(plain, str) and number == number.to_integral_value():
        return int(number)
    return float(number) if types.allows(float) else None


def _unvalidated(kind: Any, values: Json) -> Any:
    """Return an instance of `kind` without running its validators or `__post_init__`."""
    if hasattr(kind, "model_construct"):
        return kind.model_construct(**values)
    origin: Any = get_origin(kind) or kind
    if not is_dataclass(origin):
        return values
    instance = object.__new__(origin)  # type: ignore[arg-type]
    for attribute, types in types_of(kind).items():
        if attribute in values:
            object.__setattr__(instance, attribute, values[attribute])
        elif types.default is not None:
            object.__setattr__(instance, attribute, types.default())
    return instance

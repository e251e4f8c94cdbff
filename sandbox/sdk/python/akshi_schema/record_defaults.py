"""Choose the defaults that a new record stores, so that every read shows the same values.

An instance stores all of its fields. A mapping adds only what its factories generate, unless that
is empty: an offline node also "creates" a record that others have filled, and a stored 0 or []
would compete with their values.

Pydantic does not validate a default, but a read validates what is stored. A constant default that
would be refused or changed in that way is therefore left out, and reads go on showing it.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import MISSING
from functools import lru_cache
from typing import Any

from .convert import shape_of
from .files import is_file
from .hints import is_model, is_record
from .plain import Json, Mismatch, to_json
from .record_nesting import is_empty, unstored_generated
from .record_types import types_of
from .records import RecordCodec
from .round_trip import CHANGED, MASKED, Comparison, masked_in


def initial_values(codec: RecordCodec, given: Any, stored: Json) -> Json:
    """Return the other fields of a record that `given` creates with the fields `stored`.

    Raises `Mismatch` if a generated value cannot be stored, since each read would show another.
    """
    types = types_of(codec.kind)
    is_mapping = isinstance(given, Mapping)
    unset = [
        field
        for attribute, field in codec.by_attribute.items()
        if field.name not in stored and (types[attribute].has_factory or not is_mapping)
    ]
    if not unset or codec.missing(stored):
        return {}
    values = (codec.fitting(stored) or {}) if is_mapping else codec.members(given)
    candidates: Json = {}
    for field in unset:
        value = values.get(field.attribute, MISSING)
        if value is MISSING or is_file(value):
            continue
        with suppress(TypeError, LookupError):  # it has no JSON form, or is excluded
            plain = _dumped(codec, given, field.attribute, value)
            if not (is_mapping and is_empty(plain)):
                candidates[field.name] = plain
    if not candidates:
        return {}

    together = _read(codec, stored | candidates)
    initial = {}
    for field in unset:
        if field.name not in candidates:
            continue
        value = values[field.attribute]
        own = {field.name: candidates[field.name]}
        back = (together or _read(codec, stored | own)).get(field.attribute, MISSING)
        is_masked = bool(masked_in(value, own))
        if back is not MISSING and not is_masked and not any(Comparison().losses(value, back)):
            initial |= own
        elif types[field.attribute].is_generated():
            if back is MISSING or is_masked:
                raise Mismatch((field.attribute, MASKED if is_masked else CHANGED))
            initial |= own  # a validator normalizes it, which at least gives one lasting value
    return initial


def generated_notes(codec: RecordCodec, stored: Json, value: Any) -> list[Json]:
    """Describe the fields that the record `stored` lacks, and that each read generates anew.

    The value that the record's writer had is lost, and no made-up one would be right. A note names
    no record, so that a long list gives one warning.
    """
    if codec.kind is None or not _has_generated(codec.kind):
        return []
    return [
        {
            "text": f"a record lacks the generated field {path!r} of {codec.kind.__name__}, so "
            "each read shows a new value",
            "hint": f"to keep one, update {path.partition('.')[0]!r} with it and force=True",
        }
        for path in dict.fromkeys(unstored_generated(stored, value))
    ]


@lru_cache(256)
def _has_generated(kind: Any) -> bool:
    classes = {kind, *shape_of(kind).classes}
    for model in filter(is_model, list(classes)):
        from .models import core_of

        classes |= core_of(model).classes
    for member in classes:
        with suppress(
            NameError
        ):  # only pydantic can resolve an annotation that names a local class
            is_class = is_model(member) or is_record(member)
            if is_class and any(types.is_generated() for types in types_of(member).values()):
                return True
    return False


def _dumped(codec: RecordCodec, given: Any, attribute: str, value: Any) -> Any:
    if not is_model(codec.kind):
        return to_json(value)
    from .models import dump_field

    if is_model(type(given)):
        return dump_field(given, attribute)
    if codec.kind.__pydantic_fields__[attribute].exclude:
        raise KeyError(attribute)
    return codec.by_attribute[attribute].dump(value, exclude_unset=False)


def _read(codec: RecordCodec, stored: Json) -> Mapping[str, Any]:
    try:
        return codec.fitting(stored) or {}
    except Exception:  # a validator can raise anything for a default that it has never seen
        return {}

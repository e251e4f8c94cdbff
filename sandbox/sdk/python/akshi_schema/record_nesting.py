"""Complete the nested objects of an update, each of which the node stores as a single value."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from .hints import is_model
from .plain import to_json
from .record_operations import as_decimal
from .record_types import types_of
from .round_trip import is_instance, masked_in


def is_empty(plain: Any) -> bool:
    if isinstance(plain, dict):
        return all(map(is_empty, plain.values()))
    return not plain or as_decimal(plain) == 0


def with_generated(plain: Any, value: Any, old: Any) -> Any:
    """Return the JSON `plain`, with what factories generated when it was read as `value`.

    `old` is the JSON that is stored in its place. A value that was generated for that stays.
    """
    if isinstance(plain, list) and isinstance(value, list | tuple) and len(plain) == len(value):
        return [with_generated(*pair, None) for pair in zip(plain, value, strict=True)]
    if not isinstance(plain, dict):
        return plain
    old = old if isinstance(old, dict) else {}
    if isinstance(value, Mapping):
        return {key: with_generated(plain[key], value.get(key), old.get(key)) for key in plain}
    if getattr(value, "__pydantic_root_model__", False):
        return with_generated(plain, value.root, old)
    if not is_instance(value):
        return plain
    filled = dict(plain)
    for attribute, types in types_of(type(value)).items():
        keys = _keys_of(type(value), attribute)
        member = getattr(value, attribute, None)
        former = next((old[key] for key in keys if key in old), None)
        if given := [key for key in keys if key in plain]:
            filled[given[0]] = with_generated(plain[given[0]], member, former)
        elif types.has_factory:
            with suppress(TypeError, LookupError):  # it has no JSON form, or is excluded
                generated = _member_json(value, attribute)
                if not (is_empty(generated) or masked_in(member, generated)):
                    is_lasting = former is not None and types.is_generated()
                    filled[_written_key(value, attribute)] = former if is_lasting else generated
    return filled


def _keys_of(kind: Any, attribute: str) -> list[str]:
    """Return the keys of a JSON object from which a read can take the field `attribute`."""
    field = getattr(kind, "__pydantic_fields__", {}).get(attribute)
    if field is None:
        return [attribute]
    aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
    firsts = [getattr(alias, "path", [alias])[0] for alias in aliases]
    return [key for key in (*firsts, field.serialization_alias, attribute) if key]


def _written_key(value: Any, attribute: str) -> str:
    field = getattr(type(value), "__pydantic_fields__", {}).get(attribute)
    return (field and field.serialization_alias) or attribute


def _member_json(value: Any, attribute: str) -> Any:
    if not is_model(type(value)):
        return to_json(getattr(value, attribute))
    from .models import dump_field

    return dump_field(value, attribute)

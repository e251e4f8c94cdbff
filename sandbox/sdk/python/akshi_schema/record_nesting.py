"""Complete the nested objects of an update, each of which the node stores as a single value."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from .files import is_file
from .hints import is_model, is_record
from .plain import to_json
from .record_fields import computed_keys
from .record_operations import as_decimal
from .record_types import FieldTypes, types_of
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
    for attribute, types in _types_in(type(value)).items():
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


def without_generated(plain: Any, value: Any) -> Any:
    """Return the JSON `plain` of `value`, without what a second such value would generate anew.

    A dataclass does not know which of its fields were set, so all that have such a factory go.
    """
    if isinstance(plain, list) and isinstance(value, list | tuple) and len(plain) == len(value):
        return [without_generated(*pair) for pair in zip(plain, value, strict=True)]
    if getattr(value, "__pydantic_root_model__", False):
        return without_generated(plain, value.root)
    if not isinstance(plain, dict) or is_file(plain):
        return plain
    if isinstance(value, Mapping):
        return {key: without_generated(plain[key], value.get(key)) for key in plain}
    kept = dict(plain)
    for attribute, types in _types_in(type(value)).items() if is_instance(value) else ():
        member = getattr(value, attribute, None)
        is_set = attribute in getattr(value, "model_fields_set", ())
        for key in kept.keys() & _keys_of(type(value), attribute):
            if is_set or isinstance(kept[key], dict | list) or not types.is_generated():
                kept[key] = without_generated(kept[key], member)
            else:
                del kept[key]
    return kept


def unstored_generated(plain: Any, value: Any) -> Iterator[str]:
    """Yield the paths of what was generated when the JSON `plain` was read as `value`."""
    if isinstance(plain, list) and isinstance(value, list | tuple):
        for pair in zip(plain, value, strict=False):
            yield from unstored_generated(*pair)
    elif getattr(value, "__pydantic_root_model__", False):
        yield from unstored_generated(plain, value.root)
    elif isinstance(plain, dict) and isinstance(value, Mapping):
        for key in plain:
            yield from unstored_generated(plain[key], value.get(key))
    elif isinstance(plain, dict) and is_instance(value):
        for attribute, types in _types_in(type(value)).items():
            member = getattr(value, attribute, None)
            keys = _keys_of(type(value), attribute)
            stored = next((plain[key] for key in keys if key in plain), None)
            if stored is not None:
                yield from (f"{attribute}.{path}" for path in unstored_generated(stored, member))
            elif member is not None and types.is_generated() and _is_stored(value, attribute):
                yield attribute


def _is_stored(value: Any, attribute: str) -> bool:
    field = getattr(type(value), "__pydantic_fields__", {}).get(attribute)
    return not (field and field.exclude)


def with_unknown(plain: Any, types: FieldTypes, old: Any) -> Any:
    """Return the JSON `plain`, with the members of `old` that the field's class does not define.

    A newer class may define them. In a dict, a list or a union, a missing member may be intended.
    """
    if not (isinstance(plain, dict) and isinstance(old, dict) and len(types.classes) == 1):
        return plain
    (kind,) = types.classes
    if not (is_model(kind) or is_record(kind)) or getattr(kind, "__pydantic_root_model__", False):
        return plain
    merged = dict(plain)
    known = computed_keys(kind)
    for attribute, member_types in _types_in(kind).items():
        keys = _keys_of(kind, attribute)
        known.update(keys)
        if given := [key for key in keys if key in plain]:
            former = next((old[key] for key in keys if key in old), None)
            merged[given[0]] = with_unknown(plain[given[0]], member_types, former)
    return {key: member for key, member in old.items() if key not in known} | merged


def _types_in(kind: Any) -> dict[str, FieldTypes]:
    try:
        return types_of(kind)
    except NameError:  # only pydantic can resolve an annotation that names a local class
        return {}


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

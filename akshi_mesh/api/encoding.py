"""Encode the arguments and results of operations as JSON, and decode them.

bytes                                   hex
Did, Money, any class with `parse`      text
an Enum                                 its value
a dataclass                             an object with its fields
tuple[X, ...], list[X], Sequence[X]     an array
a TypedDict, a dict                     an object whose values are JSON already
"""

import json
import types
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from functools import cache
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

WHOLE_MAX: Final = 2**53 - 1  # the largest integer that every JSON parser keeps exact
_WANTED: Final[Mapping[Any, str]] = {
    str: "text",
    bool: "true or false",
    int: "a whole number",
    float: "a finite number",
    bytes: "bytes in hex",
}


def encode(value: object) -> str:
    return _ENCODER.encode(value)


def plain(value: Any) -> object:
    """Convert `value` to a JSON-serializable type, as the `default` hook of `json.dumps`."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Enum):
        return value.value
    if hasattr(value, "parse"):
        return str(value)
    assert is_dataclass(value), f"{type(value)} is not JSON-serializable"
    return {field.name: getattr(value, field.name) for field in fields(value)}


_ENCODER: Final = json.JSONEncoder(
    default=plain, ensure_ascii=False, allow_nan=False, separators=(",", ":")
)


def decode(data: Any, kind: Any) -> Any:
    """Convert decoded JSON `data` to the type annotation `kind`.

    Raises:
        ValueError: `data` has the wrong type. The message states the expected type.
    """
    if type(kind) is type and kind in _WANTED:
        return _decode_scalar(data, kind)
    origin = get_origin(kind)
    inner = get_args(kind)
    if origin is Annotated:
        return decode(data, inner[0])
    if origin in {Union, types.UnionType}:
        return _decode_optional(data, inner)
    if origin in {list, tuple, Sequence}:
        if type(data) is list:
            with suppress(ValueError):
                items = [decode(item, inner[0]) for item in data]
                return items if origin is list else tuple(items)
        raise ValueError("expects a list of strings" if inner[0] is str else "expects a list")
    if origin is Literal:
        if data not in inner:
            raise ValueError(f"expects {' or '.join(map(str, inner))}")
        return data
    if hasattr(kind, "parse"):
        return kind.parse(_decode_scalar(data, str))
    if origin is dict or is_typeddict(kind) or is_dataclass(kind):
        return _decode_object(data, kind)
    return kind(data) if isinstance(kind, type) and issubclass(kind, Enum) else data


def _decode_object(data: Any, kind: Any) -> Any:
    if type(data) is not dict:
        raise ValueError("expects an object")
    if not (isinstance(kind, type) and is_dataclass(kind)):
        return data
    for field in fields(kind):
        if field.name not in data and field.default is field.default_factory is MISSING:
            raise ValueError(f"expects an object with {field.name!r}")
    hints = _hints(kind)
    return kind(**{key: decode(data[key], hints[key]) for key in hints if key in data})


def _decode_optional(data: Any, arms: tuple[Any, ...]) -> Any:
    (kind,) = (arm for arm in arms if arm is not types.NoneType)
    if data is None:
        return None
    try:
        return decode(data, kind)
    except ValueError as other:
        raise ValueError(f"{other} or null") from other


def _decode_scalar(data: Any, kind: Any) -> Any:
    match data:
        case bool():
            fits = kind is bool
        case str():
            fits = kind in {str, bytes} and _can_be_written(data)
        case int() | float():
            fits = kind is float or kind is type(data) is int
            fits = fits and -WHOLE_MAX <= data <= WHOLE_MAX
        case _:
            fits = False
    if fits and kind is bytes:
        with suppress(ValueError):
            return bytes.fromhex(data)
        fits = False
    if not fits:
        raise ValueError(f"expects {_WANTED[kind]}")
    return float(data) if kind is float else data


def _can_be_written(text: str) -> bool:
    """Return True if `text` has no lone surrogate, which UTF-8 cannot encode."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


@cache
def _hints(kind: Any) -> Mapping[str, Any]:
    return get_type_hints(kind, include_extras=True)

"""What identifies a step in every run of a task: its function's name, and its arguments."""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import partial
from types import FunctionType
from typing import Any

from akshi._host import _plain
from akshi._step_classes import COLLECTIONS
from akshi._step_values import DEPTH_MAX, TOO_DEEP, described

_ARGUMENT_BYTES_MAX = 128 << 20  # as JSON, which is built in memory to be hashed


def defined_as(function: object) -> FunctionType:
    """Return the `def` that names `function`, which may be under decorators. Raises TypeError."""
    if isinstance(function, FunctionType) and "<" not in function.__qualname__:
        return function
    # A decorator need not copy the name, and may return any callable. But the result holds the
    # original function, whose module has the result under that function's name.
    inside = [function]
    for wrapper in inside:
        if isinstance(wrapper, FunctionType):
            is_top_level = wrapper.__qualname__ == wrapper.__name__
            if is_top_level and wrapper.__globals__.get(wrapper.__name__) is function:
                return wrapper
        for held in _held_by(wrapper):
            is_new = callable(held) and not any(held is known for known in inside)
            if is_new and not isinstance(held, type):
                inside.append(held)
    # Two such functions can have one name, so a replay could swap their results.
    raise TypeError(
        f"{name_of(function)} cannot be a step: define a function at the top level of a module, "
        "and pass its values as arguments"
    )


def _held_by(wrapper: object) -> Iterator[object]:
    yield from getattr(wrapper, "__dict__", {}).values()
    if isinstance(wrapper, partial):
        yield from (wrapper.func, *wrapper.args)
    for cell in wrapper.__closure__ or () if isinstance(wrapper, FunctionType) else ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def name_of(function: object) -> str:
    return str(getattr(function, "__name__", type(function).__name__))


def identity_of(
    definition: FunctionType, arguments: tuple[object, ...], keywords: Mapping[str, object]
) -> str:
    """Return the text whose hash finds the step in a replay log. Raises TypeError."""
    try:
        plain = [_as_json(value, f"argument {at}") for at, value in enumerate(arguments, 1)]
        given = json.dumps(plain, sort_keys=True)
        if keywords:
            named = {name: _as_json(value, name) for name, value in keywords.items()}
            given += json.dumps(named, sort_keys=True)
    except (TypeError, ValueError) as error:
        name = definition.__name__
        why = f"the arguments of the step {name} must be data, because they identify it"
        raise TypeError(f"{why}: {error}") from None
    return f"{definition.__module__}.{definition.__qualname__} {given}"


def _as_json(value: object, name: str) -> Any:
    """Return plain JSON if there is any, which is what the hashes in stored logs cover."""
    if _size_of(value, 0, {}) > _ARGUMENT_BYTES_MAX:
        raise ValueError(f"{name} exceeds {_ARGUMENT_BYTES_MAX >> 20} MiB")
    with suppress(TypeError, ValueError):
        return _plain(value)
    return described(value, name, _ARGUMENT_BYTES_MAX)


def _size_of(value: Any, depth: int, known: dict[tuple[int, int], tuple[object, int]]) -> int:
    """Return a lower bound on the size of `value` as JSON, without expanding shared parts."""
    if isinstance(value, str | bytes):
        return len(value) + 2
    if value is None or isinstance(value, int | float):
        return 2
    if depth > DEPTH_MAX:
        raise ValueError(TOO_DEEP)
    if (id(value), depth) not in known:
        size = 2
        for item in _items_of(value):
            size += _size_of(item, depth + 1, known)
        known[id(value), depth] = (value, size)  # which keeps the ID in use
    return known[id(value), depth][1]


def _items_of(value: Any) -> Any:
    if isinstance(value, Mapping):
        return [*value.keys(), *value.values()]
    if is_dataclass(type(value)):
        return [getattr(value, field.name, None) for field in fields(value)]
    return value if isinstance(value, COLLECTIONS) else ()

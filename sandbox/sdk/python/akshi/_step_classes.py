"""The classes whose instances a step can store: their names, and their instances' state.

A step's result is stored as JSON, and rebuilt in another process, perhaps by newer code.
`_step_values` walks the value. This module answers its questions about classes, in three parts:

- Which class is it? `reference_to` writes down a class's name, and `class_at` imports it again.
- What does an instance hold? As in pickle, `state_of` and `set_state` copy attributes directly. A
  constructor or validator could change a value each time that it runs, or draw a new ID.
  `gained_fields` fills in the fields that the class has gained since the step ran.
- Can a function's result be stored at all? `check_return_type` reads the annotation, so that the
  mistake shows before the step has had its effects. It refuses only what is sure to fail. The
  value itself is checked when it is stored.

The agent may not have pydantic or NumPy, so their classes are recognized by name or by attribute.
"""

import collections
import importlib
import types
import typing
from abc import ABCMeta
from annotationlib import Format, get_annotations
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, time, timedelta, timezone
from enum import Enum
from functools import cache
from typing import Any

COLLECTIONS = (list, tuple, set, frozenset)
_OTHER_STANDARD = (
    *(types.NoneType, bool, int, str, bytes, bytearray, dict, range, collections.deque),
    *(date, datetime, time, timedelta, timezone),
)
# `cls(str(value))` rebuilds these. They are listed by name, so that none has to be imported.
_TEXT_CLASSES = frozenset(
    {
        *("builtins:float", "builtins:complex", "decimal:Decimal", "fractions:Fraction"),
        *("uuid:UUID", "asyncpg.pgproto.pgproto:UUID", "zoneinfo:ZoneInfo"),
        *("pathlib:PosixPath", "pathlib:PurePosixPath", "pathlib:PureWindowsPath"),
        "pydantic_core._pydantic_core:Url",
    }
)
_TEXT_MODULES = ("ipaddress", "pydantic.networks")
# Annotations that say too little about the class of a value.
_VAGUE_MODULES = ("typing", "numpy", "pydantic.networks", "pydantic.types", "pathlib")
_UNNAMED: dict[str, Any] = {"builtins:NoneType": types.NoneType}


def is_text_class(cls: type) -> bool:
    return f"{cls.__module__}:{cls.__qualname__}" in _TEXT_CLASSES or (
        cls.__module__ in _TEXT_MODULES
    )


def is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def has_state(cls: type) -> bool:
    """Return whether `cls` is a dataclass, a model of pydantic 1 or 2, or a list of records."""
    is_model = hasattr(cls, "__pydantic_validator__") or hasattr(cls, "__fields_set__")
    is_page = issubclass(cls, list) and cls.__module__ == "akshi_schema.records"
    return is_dataclass(cls) or is_model or is_page


def refusal_of(cls: type) -> str:
    if hasattr(cls, "get_secret_value"):
        return f"a {cls.__name__} is a secret, and a step's result is stored"
    if cls is types.CoroutineType:
        return "a coroutine is not data; use `await akshi.step_async(...)`"
    return f"a {cls.__name__} object is not data"


def reference_to(cls: Any) -> Any:
    """Return JSON from which `class_at` finds `cls` in another process. Raises TypeError.

    That is "module:name" for a plain class, a list of references for a generic class and its
    arguments, or `{name: columns}` for a named tuple that cannot be imported.
    """
    generic = getattr(cls, "__pydantic_generic_metadata__", {})
    if origin := generic.get("origin") or typing.get_origin(cls):
        arguments = generic.get("args") or typing.get_args(cls)
        return [reference_to(origin), *map(reference_to, arguments)]
    if isinstance(cls, type | typing.TypeAliasType):
        name = f"{cls.__module__}:{getattr(cls, '__qualname__', cls.__name__)}"
        with suppress(TypeError):
            if class_at(name) is cls:
                return name
    if isinstance(cls, type) and cls.__bases__ == (tuple,) and is_named_tuple(cls):
        # Database drivers make such a class for the columns of each query.
        return {cls.__name__: list(vars(cls)["_fields"])}
    name = getattr(cls, "__name__", repr(cls))
    raise TypeError(f"{name} must be a class that is defined at the top level of a module")


def class_at(reference: Any) -> Any:
    """Return the class that `reference_to` described. Raises TypeError if it no longer exists."""
    if isinstance(reference, list):
        origin, *arguments = map(class_at, reference)
        return origin[tuple(arguments)]
    if isinstance(reference, dict):
        [(name, columns)] = reference.items()
        return _row_class(name, tuple(columns))
    if reference in _UNNAMED:
        return _UNNAMED[reference]
    module, _, path = reference.partition(":")
    try:
        found = importlib.import_module(module)
        for name in path.split("."):
            found = getattr(found, name)
    except ImportError, AttributeError:
        raise TypeError(f"the module {module} has no class {path}") from None
    return found


@cache
def _row_class(name: str, columns: tuple[str, ...]) -> type:
    return collections.namedtuple(name, columns, rename=True)


@cache
def _slots_of(cls: type) -> dict[str, Any]:
    """Return the descriptor of each slot. Using it directly bypasses the class's `__setattr__`."""
    return {
        name: member
        for base in reversed(cls.__mro__)
        if "__slots__" in vars(base)
        for name, member in vars(base).items()
        if isinstance(member, types.MemberDescriptorType)
    }


def state_of(instance: object) -> dict[str, Any]:
    """Return all attributes of `instance`, whether or not they are fields."""
    state = dict(vars(instance)) if type(instance).__dictoffset__ else {}
    state.pop("__orig_class__", None)  # `Box[int](1)` adds this note for type checkers
    for name, slot in _slots_of(type(instance)).items():
        with suppress(AttributeError):
            state[name] = slot.__get__(instance)
    return state


def set_state(instance: object, state: Mapping[str, Any]) -> None:
    """Set attributes without running any code of the class, which may be frozen or validate."""
    slots = _slots_of(type(instance))
    for name, value in state.items():
        if name in slots:
            slots[name].__set__(instance, value)
        elif type(instance).__dictoffset__:  # or the class has lost this slot
            vars(instance)[name] = value


def gained_fields(cls: Any, state: Mapping[str, Any]) -> dict[str, Any]:
    """Return the default of each field that `state` lacks. Raises TypeError if one has none."""
    defaults = {}
    if is_dataclass(cls):
        for field in fields(cls):
            if field.name in state:
                continue
            if field.default_factory is not MISSING:
                defaults[field.name] = field.default_factory()
            elif field.default is MISSING:
                if field.init:
                    raise _no_default(cls, field.name)
            elif field.name in _slots_of(cls):  # other defaults are attributes of the class
                defaults[field.name] = field.default
        return defaults
    is_version_2 = hasattr(cls, "__pydantic_validator__")
    for name, model_field in _model_fields(cls).items():
        if name in state:
            continue
        if model_field.is_required() if is_version_2 else model_field.required:
            raise _no_default(cls, name)
        options = {"call_default_factory": True, "validated_data": state} if is_version_2 else {}
        defaults[name] = model_field.get_default(**options)
    return defaults


def _model_fields(cls: Any) -> Any:
    is_version_2 = hasattr(cls, "__pydantic_validator__")
    return getattr(cls, "model_fields" if is_version_2 else "__fields__", {})


def _no_default(cls: type, name: str) -> TypeError:
    return TypeError(f"it has no {cls.__name__}.{name}; give that field a default")


@cache
def check_return_type(function: Any) -> None:
    """Raise TypeError if the annotation shows that the function's result cannot be stored."""
    _check_hint(_hints_of(function).get("return"), "result", set())


def _hints_of(owner: Any) -> dict[str, Any]:
    """Return the annotations that can be evaluated. Others may be known only to a type checker."""
    hints = {}
    for declarer in reversed(owner.__mro__) if isinstance(owner, type) else [owner]:
        with suppress(TypeError):  # a callable object has none
            for name, hint in get_annotations(declarer, format=Format.FORWARDREF).items():
                hints[name] = hint
                if isinstance(hint, str):
                    with suppress(Exception):
                        hints[name] = typing.ForwardRef(hint, owner=declarer).evaluate()
    return hints


def _check_hint(hint: Any, path: str, seen: set[type]) -> None:
    """Check an annotation, its type arguments and its fields. `path` names it in the error.

    `seen` ends the recursion for a class that refers to itself. The arguments are checked before
    that test, because `list[int]` and `list[Connection]` have the same class.
    """
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is typing.Annotated:
        _check_hint(arguments[0], path, seen)
        return
    cls = origin or hint
    if not isinstance(cls, type):
        return
    if origin is typing.Union or origin in COLLECTIONS or issubclass(cls, Mapping):
        for argument in arguments:
            _check_hint(argument, path, seen)
    if cls in seen:
        return
    seen.add(cls)
    if not _may_be_stored(cls):
        raise TypeError(f"{path}: {refusal_of(cls)}")
    if is_dataclass(cls):
        names = [field.name for field in fields(cls)]
    elif has_state(cls):
        names = list(_model_fields(cls))
    else:  # a NamedTuple or a TypedDict
        names = [*getattr(cls, "_fields", ()), *getattr(cls, "__required_keys__", ())]
    hints = _hints_of(cls) if names else {}
    for name in names:
        _check_hint(hints.get(name), f"{path}.{name}", seen)


def _may_be_stored(cls: type) -> bool:
    """Return whether an instance of `cls`, or of one of its subclasses, can be stored."""
    if hasattr(cls, "get_secret_value"):
        return False
    return (
        cls in (object, *COLLECTIONS, *_OTHER_STANDARD)
        # A protocol or an abstract class matches classes that it does not list as its subclasses.
        or isinstance(cls, ABCMeta)
        or issubclass(cls, Enum | Mapping)
        or cls.__module__.startswith(_VAGUE_MODULES)
        # Such a class only describes a model's field, whose value may have another class.
        or hasattr(cls, "__get_validators__")
        or hasattr(cls, "__get_pydantic_core_schema__")
        or is_text_class(cls)
        or is_named_tuple(cls)
        or has_state(cls)
        or any(map(_may_be_stored, type.__subclasses__(cls)))
    )

"""Read the annotations of dataclasses and TypedDicts, including generic ones."""

import inspect
from dataclasses import is_dataclass
from typing import Any, Literal, TypeVar, get_args, get_origin, get_type_hints

# By name, because `typing_extensions` has its own copies.
_QUALIFIERS = ("Annotated", "Final", "NotRequired", "ReadOnly", "Required")


def is_qualified(hint: Any) -> bool:
    """Return whether `hint` only wraps its first argument, as `Final[int]` does."""
    origin = get_origin(hint)
    return getattr(origin, "__name__", "") in _QUALIFIERS and not is_record(origin)


def is_tag(hint: Any) -> bool:
    """Return whether `hint` is a `Literal` with one value."""
    if is_qualified(hint):
        return is_tag(get_args(hint)[0])
    return get_origin(hint) is Literal and len(get_args(hint)) == 1


def is_record(kind: Any) -> bool:
    """Return whether `kind` is a dataclass or a TypedDict."""
    return isinstance(kind, type) and (is_dataclass(kind) or hasattr(kind, "__required_keys__"))


def is_model(kind: Any) -> bool:
    """Return whether `kind` is a model or a dataclass of pydantic 2."""
    return hasattr(get_origin(kind) or kind, "__pydantic_validator__")


def model_in(schema: dict[str, Any]) -> Any:
    """Return the pydantic class that the `Title` of `schema` names, or None."""
    kind = getattr(schema.get("title"), "kind", None)
    return kind if is_model(kind) else None


def distance_to(kind: Any, value: object) -> int | None:
    """Return the index of `kind` in the MRO of `value`. A bare `Page` counts as a `Page[int]`."""
    if type(value) is getattr(kind, "__pydantic_generic_metadata__", {}).get("origin"):
        return 0
    kind = get_origin(kind) or kind
    return type(value).__mro__.index(kind) if kind in type(value).__mro__ else None


def has_aliases(kind: Any) -> bool:
    return any(
        field.alias or field.validation_alias or field.serialization_alias
        for field in getattr(kind, "__pydantic_fields__", {}).values()
    )


def field_hints(kind: Any) -> dict[str, Any]:
    """Return the annotations of a record such as `Page[int]`, with its type variables replaced."""
    origin = get_origin(kind) or kind
    hints = get_type_hints(origin, include_extras=True)
    if not hasattr(origin, "__parameters__"):
        return hints
    # A TypedDict lists the keys of its bases as its own.
    own = inspect.get_annotations(origin) if is_dataclass(origin) else {}
    for base in reversed(vars(origin).get("__orig_bases__", origin.__bases__)):
        if is_record(get_origin(base) or base):
            written = get_type_hints(get_origin(base) or base, include_extras=True)
            for name, hint in field_hints(base).items():
                if name not in own and hints[name] == written[name]:
                    hints[name] = hint
    arguments = dict(zip(origin.__parameters__, get_args(kind), strict=False))
    return {name: _substituted(hint, arguments) for name, hint in hints.items()}


def aliased(alias: Any) -> Any:
    """Return the type that an alias such as `Many[int]` stands for."""
    arguments = dict(zip(alias.__type_params__, get_args(alias), strict=False))
    return _substituted(alias.__value__, arguments)


def _substituted(hint: Any, arguments: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return arguments.get(hint, hint.__bound__ or Any)
    if get_origin(hint) and getattr(hint, "__parameters__", ()):
        return hint[tuple(_substituted(variable, arguments) for variable in hint.__parameters__)]
    return hint

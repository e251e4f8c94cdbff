"""Find the fields whose default factories may give another value each time."""

from dataclasses import MISSING, fields, is_dataclass
from functools import lru_cache
from typing import Any, get_origin

from .hints import is_model

_CONSTANT = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)


@lru_cache(256)
def may_generate(declared: frozenset[type]) -> bool:
    """Return whether a value of a shape with the classes `declared` can have such a field."""
    classes = set(declared)
    for model in filter(is_model, declared):
        from .models import core_of

        classes |= core_of(model).classes
    return any(map(generated_fields, classes))


@lru_cache(256)
def generated_fields(cls: Any) -> frozenset[str]:
    """Return the names of the attributes of `cls` that hold generated values."""
    factories = []
    for field in fields(cls) if is_dataclass(cls) else ():
        # Inside a model, the default of a plain dataclass can be pydantic's `Field`.
        factory = getattr(field.default, "default_factory", field.default_factory)
        factories.append((field.name, factory))
    for name, info in getattr(cls, "__pydantic_fields__", {}).items():
        factories.append((name, info.default_factory))
    for private in getattr(cls, "__private_attributes__", {}).values():
        factories.append(("__pydantic_private__", private.default_factory))
    return frozenset(name for name, factory in factories if not _is_constant(factory))


def _is_constant(factory: Any) -> bool:
    if factory is None or factory is MISSING or (get_origin(factory) or factory) in _CONSTANT:
        return True
    code = getattr(factory, "__code__", None)  # such as that of `lambda: ["standard"]`
    return code is not None and not (code.co_names or code.co_freevars or code.co_argcount)

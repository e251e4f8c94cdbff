"""Compare a value with what came back from its JSON, and find what JSON leaves out.

Pydantic loses values without an error in many ways: a secret becomes asterisks, two fields share a
key, or a validator changes its own result. Instead of predicting each of them from the class,
`check_comes_back` reads the JSON back and compares.
"""

import math
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass
from typing import Any, NamedTuple

from .files import is_file
from .hints import distance_to, is_model
from .plain import ByName, Json, Mismatch, is_vector, to_json

Excluded = frozenset[tuple[type, str]]  # the class and the name of each field
MASKED = "a secret would be stored as asterisks; use str"
_MASK = "**********"
_ARRAYS = (list, tuple, deque)
_SCALARS = frozenset([str, int, float, bool, type(None)])
CHANGED = "would be read back as a different value; check its aliases, validators and serializers"
_DROPPED = "would not be read back; check its aliases, and declare the class that has this field"
_OTHER_CLASS = 'would be read back as {}; give each class its own tag, such as kind: Literal["a"]'


def is_same(first: Any, second: Any) -> bool:
    """Compare two typed values. Unlike in Python, True is not 1."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first == second and all(is_same(first[key], second[key]) for key in first)
    if isinstance(first, list) and isinstance(second, list):
        return first == second and all(map(is_same, first, second, strict=False))
    return bool(first == second) and isinstance(first, bool) == isinstance(second, bool)


def is_instance(value: Any) -> bool:
    """Return whether `value` is an instance of a model or a dataclass."""
    return is_model(type(value)) or is_dataclass(type(value))


def is_secret(value: Any) -> bool:
    return hasattr(type(value), "get_secret_value")


def _attributes(value: Any) -> Json:
    if is_dataclass(type(value)):
        return {
            field.name: getattr(value, field.name, None) for field in fields(value) if field.init
        }
    names = vars(value).keys() & type(value).__pydantic_fields__
    own = {name: member for name, member in vars(value).items() if name in names}
    return own | (value.model_extra or {})


def _excluded_within(value: Any, outer: Excluded) -> Excluded:
    if not is_model(type(value)):
        return outer
    from .models import core_of

    kind: Any = type(value)
    return outer | core_of(kind).excluded


def _is_excluded(value: Any, name: object, excluded: Excluded) -> bool:
    return bool(excluded) and any((kind, name) in excluded for kind in type(value).__mro__)


class Part(NamedTuple):
    """A value inside another one. `field` names the nearest field around it, as `Class.name`."""

    value: Any
    path: str = ""
    field: str = ""
    is_excluded: bool = False


def parts_of(whole: Part, excluded: Excluded = frozenset()) -> Iterator[Part]:
    """Yield `whole` and what is in it, except JSON scalars and the contents of excluded fields."""
    yield whole
    value = whole.value
    if isinstance(value, (*_ARRAYS, set, frozenset)):
        for index, item in enumerate(() if is_vector(value) else value):
            if type(item) not in _SCALARS:
                yield from parts_of(Part(item, f"{whole.path}[{index}]", whole.field), excluded)
    elif isinstance(value, Mapping):
        for key, item in value.items():
            if type(item) not in _SCALARS:
                yield from parts_of(Part(item, f"{whole.path}[{key!r}]", whole.field), excluded)
    elif is_instance(value):
        excluded = _excluded_within(value, excluded)
        for name, member in _attributes(value).items():
            is_excluded = _is_excluded(value, name, excluded)
            if is_excluded or type(member) not in _SCALARS:
                label = f"{type(value).__name__}.{name}"
                part = Part(member, f"{whole.path}.{name}", label, is_excluded)
                yield from [part] if is_excluded else parts_of(part, excluded)


def is_masked(part: Part, written: Any) -> bool:
    """Return whether `part` is a secret that the JSON `written` has only as asterisks."""
    if part.is_excluded or not is_secret(part.value):
        return False
    # The model may have a serializer that writes the secret itself.
    return _has_text(written, (_MASK, str(part.value)))


def masked_in(value: Any, written: Any) -> list[Part]:
    return [part for part in parts_of(Part(value)) if is_masked(part, written)]


def _has_text(plain: Any, texts: Collection[str]) -> bool:
    if isinstance(plain, dict | list):
        items = plain.values() if isinstance(plain, dict) else plain
        return any(_has_text(item, texts) for item in items)
    return plain in texts


@dataclass(frozen=True)
class Loss:
    """A difference at `path`. It `is_certain` if no validator can have intended it."""

    path: str
    why: str = CHANGED
    is_certain: bool = False


class Comparison:
    """Compares values with what came back. `classes` are those that the reader declares."""

    def __init__(self, classes: Collection[type] = (), excluded: Excluded = frozenset()) -> None:
        self.classes = classes
        self._excluded = excluded

    def losses(self, given: Any, back: Any, path: str = "") -> Iterator[Loss]:
        if is_file(given):
            return
        if is_instance(given) and is_instance(back):
            yield from self._instance_losses(given, back, path)
        elif isinstance(given, Mapping) and isinstance(back, Mapping):
            keys = [key for key in given if key in back or (dict, key) not in self._excluded]
            if len(back) < len(keys):
                yield Loss(path)
                return
            for key, other in zip(keys, back, strict=False):  # a key may have become text
                item = back[key if key in back else other]
                yield from self.losses(given[key], item, f"{path}[{key!r}]")
        elif isinstance(given, _ARRAYS) and isinstance(back, _ARRAYS):
            if len(given) != len(back):
                yield Loss(path)
            elif not (is_vector(given) and list(given) == list(back)):
                for index, (item, other) in enumerate(zip(given, back, strict=True)):
                    yield from self.losses(item, other, f"{path}[{index}]")
        elif not _is_equivalent(given, back):
            yield Loss(path)

    def _instance_losses(self, given: Any, back: Any, path: str) -> Iterator[Loss]:
        if type(given) in self.classes and distance_to(type(back), given) is None:
            yield Loss(path, _OTHER_CLASS.format(type(back).__name__), is_certain=True)
            return
        read = _attributes(back)
        excluded = _excluded_within(given, self._excluded)
        for name, member in _attributes(given).items():
            if _is_excluded(given, name, excluded):
                continue
            was_set = name in getattr(given, "model_fields_set", ())
            if name not in read:
                # Pydantic writes only the declared fields of a subclass. A dataclass is written
                # whole, so a reader with that subclass gets them.
                if was_set and distance_to(type(back), given) is not None:
                    yield Loss(f"{path}.{name}", _DROPPED, is_certain=True)
            elif name in getattr(back, "model_fields_set", read):
                yield from self.losses(member, read[name], f"{path}.{name}")
            elif was_set and any(self.losses(member, read[name])):  # it fell back to its default
                yield Loss(f"{path}.{name}", is_certain=True)

    def check_comes_back(
        self, given: Any, back: Any, read: Callable[[Any], Any], *, has_serializer: bool = False
    ) -> bool:
        """Raise `Mismatch` unless `back` is `given`, or what validation makes of `given`.

        An instance need not be valid, because assigning to a field runs no validator. So a
        difference is accepted if `read` gives the same result without any alias or serializer in
        between, and leaves that result as it is when it sees it again.

        If the field `has_serializer`, or a model inside it has one, its author chose the stored
        form, for example a time in whole seconds. Such a difference is accepted too, and the
        result says whether there was one.
        """
        losses = list(self.losses(given, back))
        if not losses:
            return False
        has_serializer = has_serializer or any(map(_has_serializer, parts_of(Part(given))))
        serialized: list[Loss] = []
        try:
            serialized += self.losses(read(_by_name(given)), back)
            doubts = list(self.losses(back, read(_by_name(back))))
            doubts += [] if has_serializer else serialized
        except Exception:  # the class's own validators can raise anything
            doubts = [Loss("")]
        problems = [
            (loss.path, loss.why)
            for loss in losses
            if loss.is_certain or any(_overlap(loss.path, doubt.path) for doubt in doubts)
        ]
        if problems:
            raise Mismatch(*problems)
        return bool(serialized)


def _has_serializer(part: Part) -> bool:
    if not is_model(type(part.value)):
        return False
    from .models import core_of

    kind: Any = type(part.value)
    return any("serialization" in node for node in core_of(kind).nodes())


def _overlap(first: str, second: str) -> bool:
    """Return whether one path leads into the other."""
    shorter, longer = sorted((first, second), key=len)
    return longer == shorter or longer.startswith((f"{shorter}.", f"{shorter}["))


def _is_equivalent(given: Any, back: Any) -> bool:
    """Return whether `back` equals `given`, or is its JSON, as in a field of type `Any`."""
    if isinstance(given, float) and not math.isfinite(given):
        return True  # pydantic writes null in an `Any` field, and any other field refuses it
    json_types = (*_SCALARS, list, dict)
    if type(given) not in json_types and type(back) in json_types and back is not None:
        if isinstance(given, str | int):  # such as a member of a `StrEnum`
            return bool(given == back)
        return not is_secret(given)
    if type(given) is type(back) and not _defines_equality(type(given)):
        return True  # there is no way to compare them
    try:
        return is_same(given, back)
    except ValueError:  # NumPy compares item by item
        return bool((given == back).all())


def _defines_equality(kind: Any) -> bool:
    return kind.__eq__ is not object.__eq__


def _by_name(value: Any) -> Any:
    """Convert `value` to JSON, without its classes' aliases and serializers."""
    if getattr(value, "__pydantic_root_model__", False):
        return _by_name(value.root)
    if is_instance(value):
        return ByName({name: _by_name(member) for name, member in _attributes(value).items()})
    if isinstance(value, Mapping):
        return {str(to_json(key)): _by_name(item) for key, item in value.items()}
    if isinstance(value, _ARRAYS):
        return [_by_name(item) for item in value]
    if is_secret(value):
        return _by_name(value.get_secret_value())
    try:
        return to_json(value)
    except TypeError:
        from pydantic_core import to_jsonable_python

        return to_jsonable_python(value)

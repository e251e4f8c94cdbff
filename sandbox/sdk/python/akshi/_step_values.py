"""Store a step's result as JSON, and rebuild it with the same types.

None, booleans, numbers, strings and dicts with string keys are stored as themselves. Every other
value, including a list, becomes an array that starts with a tag, so no data can pass for a tag. A
tag is an index into a table, whose rows have a class and the names of the attributes that follow:

    [Line("tea", Decimal("3.50"))]

    {"types": [["builtins:list"], ["shop:Line", "item", "price"], ["decimal:Decimal"]],
     "data": [0, [1, "tea", [2, "3.50"]]]}

Unlike pickle, rebuilding cannot call whatever the data names. It creates standard value types, and
sets the attributes of dataclasses and models directly. Their constructors and validators have
already run once, and would add a tax or convert a unit again.
"""

import base64
import json
import math
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from enum import Enum, Flag
from itertools import batched
from typing import Any

from akshi_values import Fault, GiveUp, Json

from akshi._step_classes import (
    COLLECTIONS,
    class_at,
    gained_fields,
    has_state,
    is_named_tuple,
    is_text_class,
    reference_to,
    refusal_of,
    set_state,
    state_of,
)

DEPTH_MAX = 200  # far more than data has, and less than would overflow WebAssembly's stack
TOO_DEEP = f"it contains itself, or is nested more than {DEPTH_MAX} levels deep"
RESULT_BYTES_MAX = 512 << 10
_ERROR_BYTES_MAX = 32 << 10  # leaves room for the attachments of a step that raised the error
_DECIMAL_BITS_MAX = 2_000  # Python may refuse to print a longer integer in decimal
_PATH_PARTS_MAX = 12
_KEY_CHARS_MAX = 40


class Unstorable(TypeError):
    """A value cannot be stored. `path` leads to it, from the innermost container outwards."""

    def __init__(self, why: str) -> None:
        super().__init__(why)
        self.path: list[str] = []

    def __str__(self) -> str:
        path = "".join(reversed(self.path[-_PATH_PARTS_MAX:]))
        more = "…" if len(self.path) > _PATH_PARTS_MAX else ""
        return f"{path}{more}: {self.args[0]}" if path else str(self.args[0])


def stored(value: object, name: str = "result", bytes_max: int = RESULT_BYTES_MAX) -> Json:
    """Return the JSON for `rebuilt`. Raises TypeError or ValueError, which calls the value `name`.

    The value is rebuilt once and must encode identically, because `==` would miss a lost time zone
    or a field that is not compared.
    """
    table: dict[str, int] = {}
    data = _Encoder(table, bytes_max).encode(value, name)
    types = [json.loads(row) for row in table]
    text = json.dumps(data)
    copy = rebuilt({"types": types, "data": json.loads(text)})
    if json.dumps(_Encoder(table, bytes_max).encode(copy, name)) != text:
        raise ValueError(f"{name}: this {type(value).__name__} would not be rebuilt exactly")
    return {"types": types, "data": data}


def described(value: object, name: str, bytes_max: int) -> Any:
    """Return JSON that is the same for equal values in any process. Raises like `stored`."""
    return _Encoder(None, bytes_max).encode(value, name)


def stored_error(error: Exception) -> Json | None:
    """Return the JSON from which `rebuilt_error` makes an instance of the same class, if any.

    An attribute that is not data is left out, so that `except` still matches the class.
    """
    state = {}
    for name, value in state_of(error).items():
        if _is_storable(value):
            state[name] = value
    arguments = error.args if _is_storable(error.args) else (str(error),)
    for cls in type(error).__mro__:  # a class that a function defines may have a usable base
        try:
            found = stored((reference_to(cls), arguments, state), "error", _ERROR_BYTES_MAX)
            if str(rebuilt_error(found)) == str(error):
                return found
        except Exception:  # noqa: S112 - also from a `__str__` that needs a missing attribute
            continue
    return None


def rebuilt_error(found: Json) -> Exception:
    reference, arguments, state = rebuilt(found)
    cls = class_at(reference)
    if not issubclass(cls, GiveUp | Fault):
        raise TypeError(f"{cls.__name__} is not one of the exceptions that leave a step")
    error: Exception = Exception.__new__(cls)
    error.args = arguments
    set_state(error, state)
    return error


def _is_storable(value: object) -> bool:
    try:
        stored(value, "error", _ERROR_BYTES_MAX)
    except TypeError, ValueError:
        return False
    return True


class _Encoder:
    """Encodes one value. Without a `table`, each tag is a whole row instead of its index."""

    def __init__(self, table: dict[str, int] | None, bytes_max: int) -> None:
        self._table = table
        self._bytes_max = bytes_max
        self._bytes = 0  # never more than the size of the JSON
        self._tags: dict[tuple[type, tuple[str, ...]], int | str] = {}
        # Forty lists that each hold the next one twice expand to a trillion. Remembering each
        # object's encoding and size finds that in forty steps. The entry keeps the ID in use.
        self._known: dict[tuple[int, int], tuple[object, Any, int]] = {}

    def encode(self, value: object, name: str) -> Any:
        try:
            return self._value(value, 0)
        except RecursionError:  # the caller's stack was deep already
            raise TypeError(f"{name}: {TOO_DEEP}") from None
        except Unstorable as error:
            error.path.append(name)
            raise

    def _count(self, size_bytes: int) -> None:
        self._bytes += size_bytes
        if self._bytes > self._bytes_max:
            raise ValueError(f"it exceeds {self._bytes_max >> 10} KiB")

    def _value(self, value: Any, depth: int) -> Any:
        cls = type(value)
        if cls is str and _is_unicode(value):
            self._count(len(value) + 2)
            return value
        if (
            value is None
            or cls is bool
            or (cls is int and value.bit_length() <= _DECIMAL_BITS_MAX)
            or (cls is float and math.isfinite(value))
        ):
            self._count(2)
            return value
        if depth > DEPTH_MAX:
            raise Unstorable(TOO_DEEP)
        if known := self._known.get((id(value), depth)):
            self._count(known[2])
            return known[1]
        before = self._bytes
        self._count(2)
        encoded = self._compound(value, depth + 1)
        self._known[id(value), depth] = (value, encoded, self._bytes - before)
        return encoded

    def _compound(self, value: Any, depth: int) -> Any:
        cls = type(value)
        if cls in COLLECTIONS:
            tag = self._tag(cls)
            items = self._each(value, depth)
            return [tag, *(sorted(items, key=repr) if cls in (set, frozenset) else items)]
        if has_state(cls) or is_named_tuple(cls):
            state = state_of(value)
            tag = self._tag(cls, tuple(state))
            attributes = self._each(state.values(), depth, (f".{name}" for name in state))
            names = (f".{name}" for name in cls._fields) if is_named_tuple(cls) else None
            items = self._each(value, depth, names) if isinstance(value, tuple | list) else []
            return [tag, *attributes, *items]
        if isinstance(value, Mapping):
            pairs = dict(value.items())
            paths = (f"[{key!r:.{_KEY_CHARS_MAX}}]" for key in pairs)
            keys = self._each(pairs, depth)
            items = self._each(pairs.values(), depth, paths)
            if all(type(key) is str for key in keys):
                return dict(zip(keys, items, strict=True))
            pairs_in_turn = [part for pair in zip(keys, items, strict=True) for part in pair]
            return [self._tag(dict), *pairs_in_turn]
        numpy = sys.modules.get("numpy")
        if numpy and isinstance(value, numpy.generic | numpy.ndarray):
            return self._numpy(value, depth)
        parts = _parts_of(value)
        return [self._tag(cls), *self._each(parts, depth, ("" for _ in parts))]

    def _each(
        self, values: Iterable[Any], depth: int, paths: Iterable[str] | None = None
    ) -> list[Any]:
        encoded: list[Any] = []
        try:
            for value in values:
                encoded.append(self._value(value, depth))
        except Unstorable as error:
            index = len(encoded)
            error.path.append(f"[{index}]" if paths is None else list(paths)[index])
            raise
        return encoded

    def _numpy(self, value: Any, depth: int) -> Any:
        from akshi_schema.plain import from_numpy

        if value.size > self._bytes_max:  # refuse it before it becomes Python objects
            self._count(value.size)
        try:
            plain = from_numpy(value)
        except TypeError as error:
            raise Unstorable(str(error)) from None
        return self._value(plain, depth)

    def _tag(self, cls: type, names: tuple[str, ...] = ()) -> int | str:
        if (cls, names) not in self._tags:
            try:
                row = json.dumps([reference_to(cls), *names])
            except TypeError as error:
                raise Unstorable(str(error)) from None
            table = self._table
            self._tags[cls, names] = row if table is None else table.setdefault(row, len(table))
        return self._tags[cls, names]


def _is_unicode(text: str) -> bool:
    """Return whether `text` is free of lone surrogates, which UTF-8 cannot represent."""
    try:
        return text.isascii() or bool(text.encode())
    except UnicodeEncodeError:
        return False


def _parts_of(value: Any) -> list[Any]:
    """Return the parts from which `_from_parts` makes an enum member or a standard value."""
    cls = type(value)
    if isinstance(value, Enum):
        return [value.value if isinstance(value, Flag) else value.name]
    if cls in (bytes, bytearray):
        return [base64.b64encode(value).decode()]
    if cls is str:
        return [value.encode(errors="surrogatepass")]
    if cls is int:
        return [hex(value)]
    if cls is date:
        return [value.isoformat()]
    if cls in (datetime, time):
        return [value.replace(tzinfo=None).isoformat(), _zone_of(value.tzinfo), value.fold]
    if cls is timedelta:
        return [value.days, value.seconds, value.microseconds]
    if cls is timezone:
        return list(value.__getinitargs__())
    if cls is range:
        return [value.start, value.stop, value.step]
    if cls is deque:
        return [list(value), value.maxlen]
    if isinstance(value, tzinfo) and not (is_text_class(cls) and getattr(value, "key", None)):
        raise Unstorable("this time zone cannot be stored; use zoneinfo.ZoneInfo(name)")
    if is_text_class(cls):
        return [str(value)]
    raise Unstorable(refusal_of(cls))


def _zone_of(zone: tzinfo | None) -> tzinfo | None:
    """Replace a library's own fixed offset, as pydantic and boto3 use, by the standard one."""
    if zone is None or type(zone) is timezone or is_text_class(type(zone)):
        return zone
    offset = zone.utcoffset(None)
    return zone if offset is None else timezone(offset)


def rebuilt(found: Json) -> Any:
    """Return a new copy of the value that `stored` encoded.

    Raises:
        TypeError: A class has changed since, so that the value does not fit it.
    """
    rows = [(class_at(reference), names) for reference, *names in found["types"]]

    def decode(data: Any) -> Any:
        if isinstance(data, dict):
            return {key: decode(item) for key, item in data.items()}
        if not isinstance(data, list):
            return data
        cls, names = rows[data[0]]
        parts = [decode(part) for part in data[1:]]
        if cls in COLLECTIONS:
            return cls(parts)
        if has_state(cls) or is_named_tuple(cls):
            return _instance(cls, dict(zip(names, parts, strict=False)), parts[len(names) :])
        return _from_parts(cls, parts)

    return decode(found["data"])


def _instance(cls: Any, state: dict[str, Any], items: list[Any]) -> Any:
    instance: Any
    if is_named_tuple(cls):
        gained = cls._fields[len(items) :]
        if len(items) > len(cls._fields) or not all(name in cls._field_defaults for name in gained):
            raise TypeError(f"it does not have the fields of {cls.__name__}")
        instance = tuple.__new__(cls, [*items, *map(cls._field_defaults.get, gained)])
    elif issubclass(cls, list):
        instance = list.__new__(cls)
        list.extend(instance, items)
    else:
        instance = object.__new__(cls)
    set_state(instance, state | gained_fields(cls, state))
    return instance


def _from_parts(cls: Any, parts: list[Any]) -> Any:
    if issubclass(cls, Flag):
        return cls(parts[0])
    if issubclass(cls, Enum):
        if parts[0] not in cls.__members__:
            raise TypeError(f"{cls.__name__} has no member {parts[0]}")
        return cls[parts[0]]
    if cls is dict:
        return dict(batched(parts, 2, strict=True))
    if cls in (bytes, bytearray):
        return cls(base64.b64decode(parts[0]))
    if cls is str:
        return parts[0].decode(errors="surrogatepass")
    if cls is int:
        return int(parts[0], 16)
    if cls is date:
        return date.fromisoformat(parts[0])
    if cls in (datetime, time):
        text, zone, fold = parts
        return cls.fromisoformat(text).replace(tzinfo=zone, fold=fold)
    if cls in (timedelta, timezone, range, deque) or is_text_class(cls):
        return cls(*parts)
    raise TypeError(refusal_of(cls))

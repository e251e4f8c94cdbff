"""Turn Python values and message parts into plain JSON values."""

import json
import math
import reprlib
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import fields, is_dataclass
from datetime import date, time
from decimal import Decimal
from enum import Enum, auto
from typing import Any
from uuid import UUID

from .hints import is_model

Json = dict[str, Any]
# How each float of a JSON text was written, by its `id`. The entry keeps that ID in use.
Literals = dict[int, tuple[float, str]]

DECIMAL = r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?"
PROBLEMS_MAX = 8  # per message
FLOAT_DIGITS = 15  # every decimal number with this many digits survives as a float
_QUOTED_CHARS_MAX = 60
_AS_OPERATION = "; pass it in a dict, as the value of a top-level field of an update"
_REMEDIES = {  # by the name of the class
    **dict.fromkeys(("Add", "Exclude", "Include", "MemberChange"), _AS_OPERATION),
    "float": "; replace it with None or a finite number",
    "NAType": "; replace it with None",
    "DataFrame": '; use to_dict("records") in pandas, or to_dicts() in polars',
    "File": "; a file must be a top-level field of a record",
    "Series": "; use to_list()",
}


class Mismatch(ValueError):
    """A value does not have the expected type. Each argument is a path and the problem there."""

    def under(self, step: str) -> Mismatch:
        """Return the same problems as seen from the value's container."""
        return Mismatch(*((step + path, why) for path, why in self.args))

    def __str__(self) -> str:
        lines = [f"{path.removeprefix('.')}: {why}" if path else why for path, why in self.args]
        if len(lines) > PROBLEMS_MAX:
            lines[PROBLEMS_MAX:] = [f"and {len(lines) - PROBLEMS_MAX} more"]
        return "; ".join(lines)


class Instance(Json):
    """The fields of a dataclass instance, with its class and then its base classes."""

    __slots__ = ("classes",)
    classes: tuple[type, ...]


class ByName(Json):
    """The fields of an instance under their names, whatever their aliases are."""


class Purpose(Enum):
    """Why a pydantic model is converted. See `models.read` for the differences."""

    MESSAGE = auto()
    RECORD_READ = auto()
    RECORD_WRITE = auto()


TOO_DEEP = (
    "it contains itself or is nested too deeply; JSON may have 32 levels, and a record's value 30"
)
# A model can be deep inside other types, whose converters have no use for this.
purpose = ContextVar("purpose", default=Purpose.MESSAGE)


class _Unconvertible(TypeError):
    """Stands for a field of an `Instance` that has no JSON form. Converting it again raises it."""


class Row(Json):
    """The cells of a CSV row, with a function that converts them for one record's schema."""

    converted_for: Callable[[Json], Json]


def to_json(value: Any, declared: Collection[type] = ()) -> Any:
    """Convert `value` to plain JSON values, or raise TypeError. Dates and decimals become text.

    With `declared`, the classes of a shape, each dataclass becomes an `Instance` for that shape.
    If they include a pydantic class, models stay as they are, for the shape to serialize.
    """
    if isinstance(value, Enum):
        return to_json(value.value)
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return float(value)
    try:
        return _compound_to_json(value, declared)
    except RecursionError:
        raise TypeError(TOO_DEEP) from None


def _compound_to_json(value: Any, declared: Collection[type]) -> Any:
    if isinstance(value, Mapping):
        members = {_key(key): to_json(item, declared) for key, item in value.items()}
        if len(members) < len(value):
            raise TypeError('two keys, such as 1 and "1", would be the same key in JSON')
        return members
    if isinstance(value, list | tuple | set | frozenset):
        items = list(value) if is_vector(value) else [to_json(item, declared) for item in value]
        return sorted(items, key=str) if isinstance(value, set | frozenset) else items
    if is_model(type(value)) and any(map(is_model, declared)):
        return value
    return _fields_to_json(value, declared) if is_dataclass(type(value)) else _object_to_json(value)


def is_vector(items: Collection[Any], kinds: Collection[type] = (float, int, bool)) -> bool:
    """Return whether all `items` are finite and of one type in `kinds`, without a Python loop."""
    kind = type(next(iter(items), None))
    if kind not in kinds or len(set(map(type, items))) > 1:
        return False
    return kind is not float or math.isfinite(sum(items))


def dumped(dump: Callable[..., Any]) -> Any:
    """Return the JSON from a pydantic serializer such as `model_dump`, or raise TypeError."""
    try:
        plain = dump(mode="json", by_alias=True)
    except ValueError as error:
        if type(error).__name__ != "PydanticSerializationError":
            raise
        plain = dump(mode="json", by_alias=True, fallback=to_json)  # needs pydantic 2.11
    return to_json(plain)


def _fields_to_json(value: Any, declared: Collection[type]) -> Json:
    members = Instance()
    members.classes = type(value).__mro__
    for field in fields(value):
        try:
            members[field.name] = to_json(getattr(value, field.name), declared)
        except TypeError as error:  # harmless in a field that a subclass added, unless it is sent
            bases = [base for base in members.classes if base in declared]
            if not bases or any(own.name == field.name for base in bases for own in fields(base)):
                raise
            members[field.name] = _Unconvertible(error)
    return members if declared else dict(members)


def _object_to_json(value: Any) -> Any:
    if isinstance(value, _Unconvertible):
        raise value
    if isinstance(value, date | time):
        text = value.isoformat()
        return None if text == "NaT" else text  # the missing time of pandas is a datetime
    if isinstance(value, UUID) or (isinstance(value, Decimal) and value.is_finite()):
        return str(value)
    if hasattr(type(value), "model_dump"):
        plain = dumped(value.model_dump)
        if is_model(type(value)):
            from .models import log_omissions

            log_omissions(value, plain)
        return plain
    numpy = sys.modules.get("numpy")
    if numpy and isinstance(value, numpy.generic | numpy.ndarray):
        return to_json(from_numpy(value))
    name = value if isinstance(value, float | Decimal) else f"a {type(value).__name__} object"
    remedy = _REMEDIES.get(type(value).__name__, "")
    raise TypeError(f"{name} cannot be converted to JSON{remedy}")


def from_numpy(value: Any) -> Any:
    """Return a NumPy scalar or array as Python values, or raise TypeError if it would change."""
    dtype = value.dtype
    if value.ndim and (dtype.names or dtype.kind == "M"):
        return list(value)
    if dtype.names:
        return {name: value[name] for name in dtype.names}
    plain = value.tolist()
    if dtype.kind == "M" and isinstance(plain, int):  # `tolist` makes nanoseconds a bare number
        rounded = value.astype("datetime64[us]")
        if rounded == value and isinstance(rounded.tolist(), date):
            return rounded.tolist()
    elif dtype.char not in "mgG":  # a duration would lose its unit, and a long double its digits
        return plain
    raise TypeError(f"this {dtype} value cannot be converted to JSON exactly; use astype() first")


def _key(key: Any) -> str:
    plain = to_json(key)
    if not isinstance(plain, str | int):
        raise TypeError(f"a {type(key).__name__} object cannot be a key in JSON")
    return str(plain)


def data_in(parts: Sequence[Json], literals: Literals | None = None) -> Any:
    """Return the first data part's value, or else the text as JSON. Raises `Mismatch`.

    The text's numbers that a float may have rounded are added to `literals`.
    """

    def remember(digits: str) -> float:
        number = float(digits)
        if literals is not None and (len(digits) > FLOAT_DIGITS or "e" in digits.lower()):
            literals[id(number)] = number, digits
        return number

    for part in parts:
        if "data" in part:
            return part["data"]
    text = "\n".join(part["text"] for part in parts if "text" in part)
    try:
        parse_float = None if literals is None else remember
        value = json.loads(text.removeprefix("\ufeff"), parse_float=parse_float)
        # Python's parser also accepts NaN, infinite numbers and unpaired surrogates.
        json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise Mismatch(("", f"the text {quoted(text)} is not JSON ({error})")) from None
    return value


def brief_repr(value: object) -> str:
    """Return the start of `repr(value)`, also if `value` is too deep or too large for `repr`."""
    limits = reprlib.Repr(maxlevel=4, maxstring=200, maxlong=200, maxother=200)
    return limits.repr(value)[:80]


def quoted(value: Any) -> str:
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "an array"
    text = json.dumps(value, ensure_ascii=False, default=repr)
    return text if len(text) <= _QUOTED_CHARS_MAX else f"{text[:_QUOTED_CHARS_MAX]}…"

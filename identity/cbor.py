"""Deterministic CBOR, and dataclass records that encode, decode and validate themselves.

Each value has exactly one encoding (RFC 8949 §4.2.1). The allowed types are 64-bit integers, bytes,
text, booleans, null, arrays, and maps whose keys are all unsigned integers or all text. Nesting is
limited to 16 levels. For such keys, the RFC 8949 (bytewise) and RFC 7049 (length first) orders
agree, so libraries that follow either standard interoperate.

On its own, cbor2 accepts duplicate keys, trailing bytes, non-minimal integers, indefinite lengths,
tags that create cycles, and `true` as the key 1. So `loads` checks every decoded type, re-encodes
the result, and compares it with the input.

A record is declared as a dataclass:

    @dataclass(frozen=True, slots=True)
    class Previous(Record):                     # an array, in field order
        epoch: Annotated[bytes, Length(16)]
        size: Annotated[int, Between(1, SIZE_MAX)]

    @dataclass(frozen=True, slots=True)
    class Body(Record):                         # a map; the numeric keys must never change
        BYTES_MAX: ClassVar = 512
        FORMAT: ClassVar = "body"

        journal: Annotated[str, 1]
        rights: Annotated[frozenset[Right], 2, Length(0, 64)]
        previous: Annotated[Previous | None, 3] = None
        is_last: Annotated[bool, 4, OPTIONAL] = False

A field's type determines its encoding:

    int, bytes, str, bool   unchanged; an int is unsigned unless `Between` allows negatives
    an enum                 its value
    a record                its map or array; with `AS_BYTES`, its encoding as a byte string
    a class with `parse`    its `str`
    tuple[X, ...]           an array; with `Packed`, one concatenated byte string
    frozenset[X]            a sorted array without duplicates

A field that may be None, or is `OPTIONAL`, is omitted exactly when it has its default value. With
`NULLABLE`, None is encoded as null instead. Unknown fields are rejected, so each record has one
encoding.

Records are slower than hand-written codecs, so three formats that every task uses are hand-written.
CPU time, hand-written vs. record:

    envelope payload   decode 11 vs. 14 µs; validate and encode 9 vs. 14 µs
    journal entry      23 vs. 25 µs across two nodes
    audit record       encode 8.7 vs. 10 µs; it also contains a map of strings

The handshake response and the receipt reconciliation messages are also hand-written, because they
have several variants. Reconciliation rows encode a flag and a status as numbers.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, dataclass, fields
from enum import Enum
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    NoReturn,
    Self,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import cbor2

from identity.errors import Malformed

type Value = (
    "int | bytes | str | bool | Sequence[Value] | Mapping[int, Value] | Mapping[str, Value] | None"
)

DEPTH_MAX: Final = 16  # nested containers; today's messages need 4
SIZE_MAX: Final = 1 << 20  # the default limit in bytes; a host call is at most 1 MiB
# The default limit on values and keys. Each may be a single byte, yet takes up to 3 µs to decode.
VALUES_MAX: Final = 2_048
_WHY_CHARS_MAX: Final = 200  # cbor2's error message quotes a duplicate key in full
_UINT_MAX: Final = (1 << 64) - 1
_INT_MIN: Final = -(1 << 64)
# The `Malformed.why` for a record with an extra field, which usually comes from a newer release.
UNKNOWN_FIELD: Final = "unknown field"
OPTIONAL: Final = object()
AS_BYTES: Final = object()
NULLABLE: Final = object()
_Convert = Callable[[Any], Any]


def _refuse_tag(*_facts: object) -> NoReturn:
    raise Malformed("cbor", "tags are not allowed")


# Every tag that cbor2 6 handles: some compile a regular expression, parse an address, or close a
# reference cycle. None of that code may run on untrusted bytes.
_KNOWN_TAGS: Final = (
    *(0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 52, 54, 100),
    *(256, 258, 260, 261, 1004, 43000, 55799),
)
_REFUSE_TAGS: Final = dict.fromkeys(_KNOWN_TAGS, _refuse_tag)
_LEAVES: Final = frozenset({bytes, str, bool, type(None)})
_UINT_KEYS: Final = {int}
_TEXT_KEYS: Final = {str}
_ARRAYS: Final = frozenset({list, tuple})
_STRINGS: Final = frozenset({2, 3})  # major types with content after the head


def dumps(value: Value) -> bytes:
    """Return the canonical encoding of `value`, with sorted map keys.

    Raises:
        Malformed: The value has an unsupported type (such as bytearray, float or an int
            subclass), an integer over 64 bits, a lone surrogate, or more than 16 levels.
    """
    try:
        in_order = _check(value, DEPTH_MAX)
        # cbor2's canonical mode is twice as slow, so use it only if the keys need sorting.
        encoded: bytes = cbor2.dumps(value, canonical=not in_order)
    except UnicodeEncodeError as failure:
        raise Malformed("cbor", "a string is not valid unicode") from failure
    return encoded


def loads_checked(items: list[bytes]) -> list[Value]:
    """Decode many values quickly. Each one must already have been validated as `loads` does."""
    values: list[Value] = cbor2.loads(b"".join((b"\x9f", *items, b"\xff")))
    return values


def loads(data: bytes, *, size_max: int = SIZE_MAX, values_max: int = VALUES_MAX) -> Value:
    """Decode exactly one value: a dict, list, int, bytes, str, bool or None.

    Input over `size_max` bytes, or with more than `values_max` values and keys, is rejected before
    decoding. A six-field map takes about 3 µs. See docs/spec/envelope.md, "Strict CBOR".

    Raises:
        Malformed: The data is too large or not canonical. No other error is raised.
    """
    if type(data) is not bytes:
        raise Malformed("cbor", f"expected bytes, not {type(data).__name__}")
    if len(data) > size_max:
        raise Malformed("cbor", f"the data has {len(data)} bytes, at most {size_max} are allowed")
    if len(data) > values_max and _has_more_values(data, values_max):
        raise Malformed("cbor", f"the data has more than {values_max} values")
    try:
        value: Value = cbor2.loads(
            data,
            max_depth=DEPTH_MAX,
            allow_indefinite=False,
            allow_duplicate_keys=False,
            semantic_decoders=_REFUSE_TAGS,
            tag_hook=_refuse_tag,
        )
    except cbor2.CBORDecodeError as failure:
        if isinstance(failure.__cause__, Malformed):  # cbor2 wraps the error of `_refuse_tag`
            raise Malformed("cbor", failure.__cause__.why) from failure
        raise Malformed("cbor", str(failure)[:_WHY_CHARS_MAX].lower()) from failure
    if not _check(value, DEPTH_MAX):
        raise Malformed("cbor", "map keys out of order")
    if cbor2.dumps(value) != data:
        raise Malformed("cbor", "the data is not the shortest encoding, or has trailing bytes")
    return value


def _has_more_values(data: bytes, values_max: int) -> bool:
    """Return whether the CBOR `data` has more than `values_max` items, without decoding them.

    Nested items and map keys count.
    """
    at = 0
    end = len(data)
    for _ in range(values_max):
        if at >= end:
            return False
        kind = data[at] >> 5
        number = data[at] & 31
        at += 1
        if number > 27:  # an invalid or indefinite length, which the decoder rejects
            return False
        if number > 23:
            size = 1 << number - 24
            number = int.from_bytes(data[at : at + size])
            at += size
        if kind in _STRINGS:
            at += number
    return at < end


def _check(value: Any, depth_left: int) -> bool:
    """Raise Malformed for unsupported types. Return whether every map's keys are sorted."""
    kind = type(value)
    if kind in _LEAVES:
        return True
    if kind is int:
        if not _INT_MIN <= value <= _UINT_MAX:
            raise Malformed("cbor", "an integer exceeds 64 bits")
        return True
    if not depth_left:
        raise Malformed("cbor", f"the data is nested deeper than {DEPTH_MAX} containers")
    if kind is dict:
        in_order = _check_keys(value)
        value = value.values()
    elif kind in _ARRAYS:
        in_order = True
    else:
        raise Malformed("cbor", f"the type {kind.__name__} is not allowed")
    for item in value:
        # Most items are bytes, text or numbers. Skipping the call for those saves half the time.
        kind = type(item)
        if kind in _LEAVES or (kind is int and _INT_MIN <= item <= _UINT_MAX):
            continue
        if not _check(item, depth_left - 1):
            in_order = False
    return in_order


def _check_keys(value: dict[Any, Any]) -> bool:
    """Raise Malformed for mixed or unsupported key types. Return whether the keys are sorted."""
    kinds = set(map(type, value))
    if kinds == _UINT_KEYS:
        keys = list(value)
        in_order = sorted(keys)
        if in_order[0] < 0 or in_order[-1] > _UINT_MAX:
            raise Malformed("cbor", "a map key is not an unsigned 64-bit integer")
        return keys == in_order
    if kinds == _TEXT_KEYS:
        encoded = list(map(str.encode, value))
        return encoded == sorted(sorted(encoded), key=len)
    if kinds:
        raise Malformed("cbor", "map keys must be all unsigned integers or all text")
    return True


@dataclass(frozen=True, slots=True)
class Between:
    """A field annotation that limits an integer to the range `low` to `high`, inclusive."""

    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Length:
    """A field annotation that limits the length of a string, byte string or collection.

    The length must be from `low` to `high` inclusive, or exactly `low` if `high` is None.
    """

    low: int
    high: int | None = None


@dataclass(frozen=True, slots=True)
class Utf8Length:
    """The allowed range for a string's length in UTF-8 bytes."""

    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Packed:
    """Marks a tuple that is written as one byte string, with `size` bytes for each item."""

    size: int


class Record:
    """Base class for dataclasses that are encoded as CBOR.

    Attributes:
        BYTES_MAX, VALUES_MAX: Larger input is rejected before decoding.
        FORMAT: The format name to report in `Malformed` errors.
        MALFORMED: An exception class to raise instead of `Malformed`.
    """

    __slots__ = ()
    BYTES_MAX: ClassVar[int] = SIZE_MAX
    VALUES_MAX: ClassVar[int] = VALUES_MAX
    FORMAT: ClassVar[str] = "cbor"
    MALFORMED: ClassVar[type[Exception] | None] = None

    def encode(self) -> bytes:
        """Return the only valid encoding of this record."""
        return dumps(self.to_value())

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decode a record from its canonical encoding.

        Any invalid input raises `Malformed`, or `MALFORMED` if that is set.
        """
        try:
            value = loads(data, size_max=cls.BYTES_MAX, values_max=cls.VALUES_MAX)
            return cls.from_value(value)
        except ValueError as failure:
            why = str(failure)
            if isinstance(failure, Malformed) and failure.what in {"cbor", cls.FORMAT}:
                why = failure.why
            if cls.MALFORMED is None:
                raise Malformed(cls.FORMAT, why) from failure
            if isinstance(failure, cls.MALFORMED):
                raise
            raise cls.MALFORMED(why) from failure

    def check(self) -> None:
        """Raise ValueError if the fields contradict each other; called for each decoded record."""

    def to_value(self) -> Value:
        """Convert this record to a dict or list that can be encoded as CBOR, alone or nested."""
        layout = _LAYOUTS.get(type(self)) or _compile(type(self))
        if layout[0].key is None:
            return [field.write(getattr(self, field.name)) for field in layout]
        written: dict[Any, Value] = {}
        for field in layout:
            value = getattr(self, field.name)
            if not field.is_optional or value != field.default:
                written[field.key] = field.write(value)
        return written

    @classmethod
    def from_value(cls, value: Any) -> Self:
        """Build a record from a decoded CBOR map or array. Raises ValueError if it is invalid."""
        layout = _LAYOUTS.get(cls) or _compile(cls)
        found = {}
        if layout[0].key is None:
            if type(value) is not list or len(value) != len(layout):
                raise Malformed("cbor", f"expected an array of {len(layout)} items")
            for field, item in zip(layout, value, strict=True):
                found[field.name] = field.read(item)
        elif type(value) is not dict:
            raise Malformed("cbor", "expected a map")
        else:
            for field in layout:
                if field.key in value:
                    found[field.name] = field.read(value[field.key])
                elif not field.is_optional:
                    raise Malformed("cbor", f"{field.name} is missing")
            if len(found) != len(value):
                raise Malformed("cbor", UNKNOWN_FIELD)
        record = cls(**found)
        record.check()
        return record


@dataclass(frozen=True, slots=True)
class _Field:
    name: str
    key: int | None
    is_optional: bool
    default: Any
    read: _Convert
    write: _Convert


_LAYOUTS: Final[dict[type[Record], tuple[_Field, ...]]] = {}


def _compile(record: type[Record]) -> tuple[_Field, ...]:
    """Return the fields of `record`, read from its annotations on first use."""
    hints = get_type_hints(record, include_extras=True)
    layout = tuple(_field(f.name, hints[f.name], f.default) for f in fields(record))  # type: ignore[arg-type]
    assert len({field.key is None for field in layout}) == 1, "number all fields or none"
    _LAYOUTS[record] = layout
    return layout


def _field(name: str, hint: Any, default: Any) -> _Field:
    kind, notes = _split(hint)
    key = next((note for note in notes if type(note) is int), None)
    is_optional = OPTIONAL in notes
    if get_origin(kind) in {Union, UnionType}:
        is_optional = NULLABLE not in notes
        kind = next(arm for arm in get_args(kind) if arm is not NoneType)
    read, write = _codec(name, kind, notes)
    if NULLABLE in notes:
        return _Field(name, key, False, None, _or_null(read), _or_null(write))
    if not is_optional:
        return _Field(name, key, False, None, read, write)

    assert default is not MISSING, f"the optional field {name} needs a default"

    def read_optional(value: Any) -> Any:
        found = read(value)
        # An explicit default would give the record a second encoding.
        if found == default:
            raise Malformed("cbor", f"{name} has its default value, so it must be omitted")
        return found

    return _Field(name, key, True, default, read_optional, write)


def _or_null(convert: _Convert) -> _Convert:
    return lambda value: None if value is None else convert(value)


def _split(hint: Any) -> tuple[Any, list[Any]]:
    """Split the type hint `Annotated[T, ...]` into T and a list of its metadata."""
    notes: list[Any] = []
    while get_origin(hint) is Annotated:
        hint, *more = get_args(hint)
        notes += more
    return hint, notes


def _codec(name: str, hint: Any, outer: list[Any]) -> tuple[_Convert, _Convert]:
    """Return the functions that decode and encode a value of type `hint`."""
    kind, notes = _split(hint)
    notes += outer
    origin = get_origin(kind)
    if origin in {tuple, frozenset}:
        return _array(name, origin, _codec(name, get_args(kind)[0], []), notes)
    if issubclass(kind, Record):
        if AS_BYTES not in notes:
            return kind.from_value, kind.to_value
        as_bytes = _leaf(name, bytes, notes)
        return lambda value: kind.decode(as_bytes(value)), kind.encode
    if issubclass(kind, Enum):
        members = {(type(member.value), member.value): member for member in kind}

        def read_member(value: Any) -> Any:
            if type(value) not in {int, str} or (type(value), value) not in members:
                raise Malformed("cbor", f"{name} is not one of {', '.join(map(str, kind))}")
            return members[type(value), value]

        return read_member, lambda member: member.value
    if hasattr(kind, "parse"):
        text = _leaf(name, str, notes)
        return lambda value: kind.parse(text(value)), str
    return _leaf(name, kind, notes), _unchanged


def _unchanged(value: Any) -> Any:
    return value


def _leaf(name: str, kind: type[Any], notes: list[Any]) -> _Convert:
    """Return a validator for the field `name`, which must be of type `kind`.

    `notes` are the field's annotations, which may limit its length or range.
    """
    low = 0
    high = _UINT_MAX
    for note in notes:
        match note:
            case Length(low, None):
                high = low
            case Length(low, int(high)) | Utf8Length(low, high) | Between(low, high):
                pass
    why = f"{name} expects {kind.__name__}"
    if (low, high) != (0, _UINT_MAX):
        why += f"{' of length' if kind is not int else ''} {low} to {high}"

    def check_number(value: Any) -> Any:
        if type(value) is not int or not low <= value <= high:
            raise Malformed("cbor", why)
        return value

    def check_length(value: Any) -> Any:
        if type(value) is not kind or not low <= len(value) <= high:
            raise Malformed("cbor", why)
        return value

    def check_utf8(value: Any) -> Any:
        if type(value) is not str or not low <= len(value.encode()) <= high:
            raise Malformed("cbor", f"{why} bytes")
        return value

    def check_bool(value: Any) -> Any:
        if type(value) is not bool:
            raise Malformed("cbor", why)
        return value

    if any(type(note) is Utf8Length for note in notes):
        return check_utf8
    return {int: check_number, bool: check_bool}.get(kind, check_length)


def _array(
    name: str, kind: type, item: tuple[_Convert, _Convert], notes: list[Any]
) -> tuple[_Convert, _Convert]:
    """Return the functions that decode and encode a tuple or a sorted set."""
    size = next((note.size for note in notes if type(note) is Packed), 0)
    if size:
        return _packed(name, size, notes)
    check = _leaf(name, list, notes)
    read_item, write_item = item
    if kind is tuple:
        return (
            lambda value: tuple(map(read_item, check(value))),
            lambda items: list(map(write_item, items)),
        )

    def read_set(value: Any) -> Any:
        found = frozenset(map(read_item, check(value)))
        if write_set(found) != value:
            raise Malformed("cbor", f"{name} must list its items in order, without duplicates")
        return found

    def write_set(items: Any) -> Any:
        return sorted(map(write_item, items))

    return read_set, write_set


def _packed(name: str, size: int, notes: list[Any]) -> tuple[_Convert, _Convert]:
    as_bytes = _leaf(name, bytes, [])
    check = _leaf(name, tuple, notes)

    def read(value: Any) -> Any:
        data = as_bytes(value)
        if len(data) % size:
            raise Malformed("cbor", f"{name} expects items of {size} bytes")
        return check(tuple(data[at : at + size] for at in range(0, len(data), size)))

    return read, b"".join

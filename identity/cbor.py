"""Strict CBOR, and records that encode, decode and check themselves.

Each value has exactly one encoding (RFC 8949 §4.2.1), and few types are allowed. These are integers
of 64 bits, bytes, text, arrays, maps whose keys are all unsigned integers or all text, true, false
and null, at most 16 containers deep. For these keys the order of RFC 8949 (bytewise) and that of
RFC 7049 (length first) agree, so libraries of either standard agree with this one.

cbor2 alone accepts duplicate keys, trailing bytes, long encodings of short integers, indefinite
lengths, tags that build cycles, and `true` as the key 1. So `loads` checks the type of each decoded
value, encodes the result again, and compares it with the input.

A record is declared as a dataclass:

    @dataclass(frozen=True, slots=True)
    class Previous(Record):                     # an array, in the order of its fields
        epoch: Annotated[bytes, Length(16)]
        size: Annotated[int, Between(1, SIZE_MAX)]

    @dataclass(frozen=True, slots=True)
    class Body(Record):                         # a map: a number is the key, and never changes
        BYTES_MAX: ClassVar = 512
        FORMAT: ClassVar = "body"

        journal: Annotated[str, 1]
        rights: Annotated[frozenset[Right], 2, Length(0, 64)]
        previous: Annotated[Previous | None, 3] = None
        is_last: Annotated[bool, 4, OPTIONAL] = False

The type of a field says how it is written:

    int, bytes, str, bool   as such; an int is unsigned, unless `Between` says otherwise
    an enum                 its value
    a record                its map or array; with `AS_BYTES`, a byte string that holds its encoding
    a class with `parse`    the text that `str` gives
    tuple[X, ...]           an array; a tuple of bytes with `Packed`, one byte string
    frozenset[X]            an array in order, each item once

A field that may be None, or is `OPTIONAL`, is left out exactly when it has its default value.
With `NULLABLE`, None is written as null instead. Undeclared fields are refused. So each record has
one encoding.

A record is slower than code written by hand, so three formats that every task uses stay by hand.
Measured in processor time, by hand and as a record:

    payload of an envelope   read 11 and 14 µs; checked and written 9 and 14 µs
    journal entry            a record adds 2 µs to the 23 µs that an entry costs two nodes
    audit record             written 8.7 and 10 µs; also, its facts are a map of texts

Two more do not fit, because each has one of several forms: the answer of a handshake, and the
messages that compare receipts. The rows of these write a flag and a status as numbers.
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
    TypeAlias,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import cbor2

from identity.errors import Malformed

Value: TypeAlias = (
    "int | bytes | str | bool | Sequence[Value] | Mapping[int, Value] | Mapping[str, Value] | None"
)

DEPTH_MAX: Final = 16  # nested containers; today's messages need 4
SIZE_MAX: Final = 1 << 20  # the default limit in bytes; a host call is at most 1 MiB
# The default limit for the number of values and keys. Each can be one byte long and costs up to 3
# µs.
VALUES_MAX: Final = 2_048
_WHY_CHARS_MAX: Final = 200  # cbor2 repeats a duplicate key in its message, however long the key is
_UINT_MAX: Final = (1 << 64) - 1
_INT_MIN: Final = -(1 << 64)
# The `Malformed.why` for a record with an extra field, which usually comes from a newer release.
UNKNOWN_FIELD: Final = "a field that does not exist"
OPTIONAL: Final = object()
AS_BYTES: Final = object()
NULLABLE: Final = object()
_Convert = Callable[[Any], Any]


def _refuse_tag(*_facts: object) -> NoReturn:
    raise Malformed("cbor", "a tag, which is not allowed")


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
    """Return the only valid encoding of `value`; maps are sorted.

    Raises:
        Malformed: a type that is not allowed (bytearray, float, a subclass of int, …), an
            integer beyond 64 bits, text with a lone surrogate, deeper than 16.
    """
    try:
        in_order = _check(value, DEPTH_MAX)
        # The canonical mode of cbor2 sorts as RFC 7049 does, but takes twice the time.
        encoded: bytes = cbor2.dumps(value, canonical=not in_order)
    except UnicodeEncodeError as failure:
        raise Malformed("cbor", "text that is not unicode") from failure
    return encoded


def loads(data: bytes, *, size_max: int = SIZE_MAX, values_max: int = VALUES_MAX) -> Value:
    """Return the value of `data`: dict, list, int, bytes, str, bool or None.

    Args:
        data: one encoded value and nothing after it.
        size_max: longer data is refused before it is decoded.
        values_max: data with more values and keys is refused before it is decoded.

    Raises:
        Malformed: too long, or not exactly what `dumps` would write. No other error.

    Cost: about 3 µs for a map of six fields. Spec: docs/spec/envelope.md, "Strict CBOR".
    """
    if type(data) is not bytes:
        raise Malformed("cbor", f"expected bytes, not {type(data).__name__}")
    if len(data) > size_max:
        raise Malformed("cbor", f"{len(data)} bytes, at most {size_max} are allowed")
    if len(data) > values_max and _has_more_values(data, values_max):
        raise Malformed("cbor", f"more than {values_max} values")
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
        raise Malformed("cbor", "not the shortest encoding, or bytes after its end")
    return value


def _has_more_values(data: bytes, values_max: int) -> bool:
    """Return whether `data` has more than `values_max` heads (RFC 8949 §3)."""
    at = 0
    end = len(data)
    for _ in range(values_max):
        if at >= end:
            return False
        kind = data[at] >> 5
        number = data[at] & 31
        at += 1
        if number > 27:  # an invalid or indefinite length; the decoder refuses it, too
            return False
        if number > 23:
            size = 1 << number - 24
            number = int.from_bytes(data[at : at + size])
            at += size
        if kind in _STRINGS:
            at += number
    return at < end


def _check(value: Any, depth_left: int) -> bool:
    """Refuse types that are not allowed; return whether the keys of every map are sorted."""
    kind = type(value)
    if kind in _LEAVES:
        return True
    if kind is int:
        if not _INT_MIN <= value <= _UINT_MAX:
            raise Malformed("cbor", "an integer beyond 64 bits")
        return True
    if not depth_left:
        raise Malformed("cbor", f"deeper than {DEPTH_MAX} containers")
    if kind is dict:
        in_order = _check_keys(value)
        value = value.values()
    elif kind in _ARRAYS:
        in_order = True
    else:
        raise Malformed("cbor", f"a {kind.__name__}, which is not allowed")
    for item in value:
        # Most items are bytes, text or numbers. Skipping the call for those saves half the time.
        kind = type(item)
        if kind in _LEAVES or (kind is int and _INT_MIN <= item <= _UINT_MAX):
            continue
        if not _check(item, depth_left - 1):
            in_order = False
    return in_order


def _check_keys(value: dict[Any, Any]) -> bool:
    """Refuse keys of mixed or other types; return whether the keys are sorted."""
    kinds = set(map(type, value))
    if kinds == _UINT_KEYS:
        keys = list(value)
        in_order = sorted(keys)
        if in_order[0] < 0 or in_order[-1] > _UINT_MAX:
            raise Malformed("cbor", "a map key that is not an unsigned integer of 64 bits")
        return keys == in_order
    if kinds == _TEXT_KEYS:
        spelled = list(map(str.encode, value))
        return spelled == sorted(sorted(spelled), key=len)
    if kinds:
        raise Malformed("cbor", "map keys must be all unsigned integers or all text")
    return True


@dataclass(frozen=True, slots=True)
class Between:
    """The smallest and the largest integer allowed."""

    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Length:
    """The number of bytes, characters or items allowed: exactly `low`, or `low` to `high`."""

    low: int
    high: int | None = None


@dataclass(frozen=True, slots=True)
class Utf8Length:
    """The number of bytes that a text may have as UTF-8."""

    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Packed:
    """Marks a tuple that is written as one byte string, with `size` bytes for each item."""

    size: int


class Record:
    """Base class of the dataclasses that are written as CBOR.

    Attributes:
        BYTES_MAX, VALUES_MAX: larger data is refused before it is decoded.
        FORMAT: the name of the format in the `Malformed` that `decode` raises.
        MALFORMED: another class for that error, if callers react to it in another way.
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
        """Return the record in `data`, which must be exactly the result of `encode`.

        Raises:
            Malformed: or `MALFORMED` in its place, and nothing else, whatever `data` is.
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
        """Return the map or array that represents this record inside another one."""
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
        """Return the record that `value` represents.

        Raises:
            ValueError: no record has this value.
        """
        layout = _LAYOUTS.get(cls) or _compile(cls)
        found = {}
        if layout[0].key is None:
            if type(value) is not list or len(value) != len(layout):
                raise Malformed("cbor", f"expected an array of {len(layout)}")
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

    assert default is not MISSING, f"{name} needs the default with which it is left out"

    def read_optional(value: Any) -> Any:
        found = read(value)
        if found == default:
            raise Malformed("cbor", f"{name} has its default, which is left out")
        return found

    return _Field(name, key, True, default, read_optional, write)


def _or_null(convert: _Convert) -> _Convert:
    return lambda value: None if value is None else convert(value)


def _split(hint: Any) -> tuple[Any, list[Any]]:
    """Return the type in `hint` and its annotations."""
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
    return _leaf(name, kind, notes), _as_it_is


def _as_it_is(value: Any) -> Any:
    return value


def _leaf(name: str, kind: type[Any], notes: list[Any]) -> _Convert:
    """Return the function that checks the type and the size of a value."""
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
            raise Malformed("cbor", f"{name} expects its items in order, each once")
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

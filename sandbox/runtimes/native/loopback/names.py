"""The name server of a native agent: each name has an address of its own.

It resolves nothing. Whoever connects to an address has said which host it means, in any protocol.
Source: RFC 1035 §4.
"""

import struct
from typing import Final

NAMES_MAX: Final = 4_096  # then new names have no address
QUERY_BYTES_MAX: Final = 512
_HEAD_BYTES: Final = 12
_FIRST: Final = 0x7F40_0001  # 127.64.0.1
_ADDRESS_TYPE: Final = 1  # A; there are no IPv6 addresses here
_ANSWER: Final = struct.Struct("!HHHIHI")  # name, type, class, seconds, length, address
_POINTER: Final = 0xC00C  # to the name in the question
_TTL_S: Final = 60
_RESPONSE: Final = 0x8180  # an answer, with recursion
_REFUSED: Final = 5
_LABEL_MAX: Final = 63


class NameServer:
    """The names that one program has asked for, with their addresses."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._names: list[str] = []

    def name_of(self, address: str) -> str | None:
        """Return the name whose address this is, or None.

        >>> names = NameServer()
        >>> names.address_of("api.example.org")
        '127.64.0.1'
        >>> names.name_of("127.64.0.1")
        'api.example.org'
        """
        number = int.from_bytes(map(int, address.split("."))) - _FIRST
        return self._names[number] if 0 <= number < len(self._names) else None

    def address_of(self, name: str) -> str | None:
        """Return the address of `name`, or None if there are too many names."""
        number = self._number(name)
        return None if number is None else ".".join(map(str, (_FIRST + number).to_bytes(4)))

    def answer(self, query: bytes) -> bytes | None:
        """Return the answer to a DNS message; None if it is not a question."""
        found = _question(query)
        if found is None:
            return None
        name, kind, end = found
        number = self._number(name)
        code = _REFUSED if number is None else 0
        answers = b""
        if number is not None and kind == _ADDRESS_TYPE:
            answers = _ANSWER.pack(_POINTER, kind, 1, _TTL_S, 4, _FIRST + number)
        head = struct.pack("!HHHHH", _RESPONSE | code, 1, 1 if answers else 0, 0, 0)
        return query[:2] + head + query[_HEAD_BYTES:end] + answers

    def _number(self, name: str) -> int | None:
        number = self._numbers.get(name)
        if number is None and len(self._names) < NAMES_MAX:
            number = self._numbers[name] = len(self._names)
            self._names.append(name)
        return number


def _question(query: bytes) -> tuple[str, int, int] | None:
    """Return the name, the type, and the end of the only question in `query`."""
    if not _HEAD_BYTES < len(query) <= QUERY_BYTES_MAX or query[4:6] != b"\0\1":
        return None
    labels = []
    at = _HEAD_BYTES
    while at < len(query) and (length := query[at]):
        if length > _LABEL_MAX:  # a pointer, which no question needs
            return None
        labels.append(query[at + 1 : at + 1 + length])
        at += 1 + length
    end = at + 5
    if end > len(query) or not labels:
        return None
    name = b".".join(labels)
    if not name.isascii():
        return None
    return name.decode().lower(), int.from_bytes(query[at + 1 : at + 3]), end

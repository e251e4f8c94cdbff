"""A DNS server for a native agent, which gives each hostname its own loopback address.

It never makes a real lookup. The address that the agent then connects to identifies the intended
host, whatever the protocol. Source: RFC 1035 §4.
"""

import struct
from typing import Final

NAMES_MAX: Final = 4_096  # queries for additional names are refused
QUERY_BYTES_MAX: Final = 512
_HEAD_BYTES: Final = 12
_FIRST: Final = 0x7F40_0001  # 127.64.0.1
_ADDRESS_TYPE: Final = 1  # A; there are no IPv6 addresses here
_ANSWER: Final = struct.Struct("!HHHIHI")  # name, type, class, TTL, length, address
_POINTER: Final = 0xC00C  # a compression pointer to the name in the question
_TTL_S: Final = 60
_RESPONSE: Final = 0x8180  # flags: response, recursion desired, recursion available
_REFUSED: Final = 5
_LABEL_MAX: Final = 63


class NameServer:
    """Assigns and remembers an address for each hostname that an agent looks up."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._names: list[str] = []

    def name_of(self, address: str) -> str | None:
        """Return the hostname that was assigned `address`, or None."""
        number = int.from_bytes(map(int, address.split("."))) - _FIRST
        return self._names[number] if 0 <= number < len(self._names) else None

    def answer(self, query: bytes) -> bytes | None:
        """Return the response to a DNS query, or None if the query is malformed."""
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
    """Parse a query's single question into (name, type, end offset), or return None."""
    if not _HEAD_BYTES < len(query) <= QUERY_BYTES_MAX or query[4:6] != b"\0\1":
        return None
    labels = []
    offset = _HEAD_BYTES
    while offset < len(query) and (length := query[offset]):
        if length > _LABEL_MAX:  # a compression pointer, which a lone question never needs
            return None
        labels.append(query[offset + 1 : offset + 1 + length])
        offset += 1 + length
    end = offset + 5
    if end > len(query) or not labels:
        return None
    name = b".".join(labels)
    if not name.isascii():
        return None
    return name.decode().lower(), int.from_bytes(query[offset + 1 : offset + 3]), end

"""Read the rows of a damaged database without SQLite, which cannot open it without its schema.

The format is described at https://www.sqlite.org/fileformat.html, sections 1.6 and 2.1. Pages may
contain anything, and their checksums are ignored.
"""

import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import BinaryIO, Final

from sync.storage.wal_file import PAGE_BYTES, committed_pages

type Value = int | float | str | bytes | None
type RawRow = tuple[int | None, list[Value]]  # the rowid, if the b-tree has them

_USABLE_BYTES: Final = PAGE_BYTES - 8  # the rest is the checksum
_FILE_HEADER_BYTES: Final = 100
_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF = 2, 5, 10, 13
_INTEGER_BYTES: Final = {1: 1, 2: 2, 3: 3, 4: 4, 5: 6, 6: 8}  # by serial type
_CONSTANTS: Final = {0: None, 8: 0, 9: 1}
_FLOAT: Final = 7
_GARBLED: Final = (ValueError, IndexError, struct.error)


class RawPages:
    """The pages of a database file, with the committed changes in its write-ahead log.

    Attributes:
        faults: How many pages and rows `rows` has had to skip so far.
    """

    def __init__(self, database: BinaryIO, log: BinaryIO) -> None:
        self._database = database
        self._log = log
        self._in_log = dict(committed_pages(log))
        in_file = database.seek(0, 2) // PAGE_BYTES
        self._numbers = {*range(1, in_file + 1), *self._in_log}
        self.faults = 0

    def roots(self) -> list[int]:
        """Return the b-tree pages that have no parent."""
        trees = set()
        children: set[int] = set()
        for number in self._numbers:
            with suppress(*_GARBLED):
                children.update(self._parse(number)[3])
                trees.add(number)
        return sorted(trees - children)

    def has_rowids(self, root: int) -> bool:
        """Return whether a page among `roots` belongs to a table with rowids."""
        return self._parse(root)[1] in (_TABLE_INTERIOR, _TABLE_LEAF)

    def rows(self, root: int) -> Iterator[RawRow]:
        """Yield the readable rows of the b-tree at `root`, in no particular order."""
        waiting = [root]
        seen = set()
        while waiting:
            number = waiting.pop()
            if number in seen:
                continue
            seen.add(number)
            try:
                page, kind, cells, children = self._parse(number)
            except _GARBLED:
                self.faults += 1
                continue
            waiting += children
            for offset in () if kind == _TABLE_INTERIOR else cells:
                try:
                    row = self._row(page, kind, offset)
                except _GARBLED:
                    self.faults += 1
                else:
                    yield row

    def user_version(self) -> int:
        """Return that field of the header, or 0 if the header is lost."""
        header = self._page(1) if 1 in self._numbers else b""
        return int.from_bytes(header[60:64]) if header.startswith(b"SQLite format 3") else 0

    def _page(self, number: int) -> bytes:
        if number not in self._numbers:
            raise ValueError(number)
        file = self._log if number in self._in_log else self._database
        file.seek(self._in_log.get(number, (number - 1) * PAGE_BYTES))
        return file.read(PAGE_BYTES)

    def _parse(self, number: int) -> tuple[bytes, int, tuple[int, ...], list[int]]:
        """Return a b-tree page, its type, the offsets of its cells, and its children."""
        page = self._page(number)
        start = _FILE_HEADER_BYTES if number == 1 else 0
        kind, count, rightmost = struct.unpack_from(">BxxHxxxI", page, start)
        if kind in (_INDEX_LEAF, _TABLE_LEAF):
            return page, kind, struct.unpack_from(f">{count}H", page, start + 8), []
        if kind not in (_INDEX_INTERIOR, _TABLE_INTERIOR):
            raise ValueError(kind)
        cells = struct.unpack_from(f">{count}H", page, start + 12)
        children = [int.from_bytes(page[offset : offset + 4]) for offset in cells]
        return page, kind, cells, [*children, rightmost]

    def _row(self, page: bytes, kind: int, offset: int) -> RawRow:
        size, offset = _varint(page, offset + (4 if kind == _INDEX_INTERIOR else 0))
        rowid = None
        local_max = (_USABLE_BYTES - 12) * 64 // 255 - 23
        if kind == _TABLE_LEAF:
            unsigned, offset = _varint(page, offset)
            rowid = int.from_bytes(unsigned.to_bytes(8), signed=True)
            local_max = _USABLE_BYTES - 35
        if size <= local_max:
            return rowid, _record(page[offset : offset + size])
        local_min = (_USABLE_BYTES - 12) * 32 // 255 - 23
        local = local_min + (size - local_min) % (_USABLE_BYTES - 4)
        end = offset + (local if local <= local_max else local_min)
        payload = bytearray(page[offset:end])
        following = int.from_bytes(page[end : end + 4])
        seen = set()
        while len(payload) < size:
            if following in seen:
                raise ValueError(following)
            seen.add(following)
            overflow = self._page(following)
            payload += overflow[4:_USABLE_BYTES]
            following = int.from_bytes(overflow[:4])
        return rowid, _record(bytes(payload[:size]))


def _varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the variable-length integer at `offset`, and the offset after it."""
    value = 0
    for at in range(offset, offset + 8):
        value = value << 7 | data[at] & 0x7F
        if data[at] < 0x80:
            return value, at + 1
    return value << 8 | data[offset + 8], offset + 9


def _record(payload: bytes) -> list[Value]:
    header_end, at = _varint(payload, 0)
    offset = header_end
    values: list[Value] = []
    while at < header_end:
        serial, at = _varint(payload, at)
        size = _INTEGER_BYTES.get(serial, 8 if serial == _FLOAT else max(0, (serial - 12) // 2))
        data = payload[offset : offset + size]
        offset += size
        if serial in _CONSTANTS:
            values.append(_CONSTANTS[serial])
        elif serial in _INTEGER_BYTES:
            values.append(int.from_bytes(data, signed=True))
        elif serial == _FLOAT:
            values.append(struct.unpack(">d", data)[0])
        else:
            values.append(data.decode() if serial % 2 else data)
    if offset != len(payload):
        raise ValueError(offset)
    return values

"""Encode and decode the items and answers of the two file services."""

import hashlib
import struct
from collections.abc import Sequence
from enum import IntFlag
from typing import Any, Final

import trio

from akshi_mesh.transport.pace import crossing_s
from akshi_mesh.transport.streams.errors import StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sync.journal.content import FILES_MAX
from sync.journal.tables.files import FileRow

ITEMS_MAX: Final = 256  # per stream; enough that small files do not wait for round trips
LISTED_MAX: Final = 4_096  # numbers in one answer, which take about 2 ms to read
NUMBER_MAX: Final = (1 << 63) - 1  # SQLite's largest integer
CHUNK_BYTES: Final = 1 << 20  # read in one call to a thread
STALL_S: Final = 60.0 + crossing_s(1 << 16)  # a frame may wait behind other traffic
LIST_ITEM: Final = struct.Struct(">16sQQ8s")
GET_ITEM: Final = struct.Struct(">16sQI")
CHANGED: Final = bytes(8)  # in place of a digest
SAME: Final = b"\xff\xff"  # in place of a count
TELLS_REMOVED: Final = 0x80  # in the byte with the mode: each answer starts with a `REMOVED`
REMOVED: Final = struct.Struct(">Q")  # the first entry of the log that the peer has not removed
MISSING: Final = b"\0"
PRESENT: Final = b"\1"


class FileMode(IntFlag):
    """How a node treats the files of one journal."""

    FETCHES_ALL = 1
    KEEPS_ALL = 2
    IS_FULL = 4


def number_of(row: FileRow) -> int:
    return row.seq * FILES_MAX + row.number


def digest_of(numbers: Sequence[int]) -> bytes:
    return hashlib.sha256(_pack(numbers)).digest()[: len(CHANGED)]


def pack_answer(numbers: Sequence[int], digest: bytes) -> bytes:
    return SAME if digest == digest_of(numbers) else len(numbers).to_bytes(2) + _pack(numbers)


def _pack(numbers: Sequence[int]) -> bytes:
    return struct.pack(f">{len(numbers)}Q", *numbers)


async def receive_answer(stream: LinkStream, first: int, last: int) -> Sequence[int] | None:
    """Read the numbers that a peer holds in a range, or None if the digest was right."""
    head = await receive_exactly(stream, len(SAME))
    if head == SAME:
        return None
    count = int.from_bytes(head)
    if count <= LISTED_MAX:
        numbers = struct.unpack(f">{count}Q", await receive_exactly(stream, 8 * count))
        if all(first <= number <= last for number in numbers):
            return numbers
    raise StreamReset("the list of files is malformed")


async def receive_removed(stream: LinkStream) -> int:
    data = await receive_exactly(stream, REMOVED.size)
    return min(int.from_bytes(data), NUMBER_MAX)


async def receive_items(stream: LinkStream, item: struct.Struct) -> list[tuple[Any, ...]]:
    """Read a request up to its END. Raises StreamReset."""
    data = b""
    while len(data) <= ITEMS_MAX * item.size and (chunk := await _receive(stream, CHUNK_BYTES)):
        data += chunk
    if len(data) % item.size or len(data) > ITEMS_MAX * item.size:
        raise StreamReset("the request for files is malformed")
    return list(item.iter_unpack(data))


async def receive_exactly(stream: LinkStream, size_bytes: int) -> bytes:
    data = b""
    while len(data) < size_bytes:
        data += await receive_part(stream, size_bytes - len(data))
    return data


async def receive_part(stream: LinkStream, max_bytes: int) -> bytes:
    """Read at least one byte, or raise StreamReset."""
    if data := await _receive(stream, min(max_bytes, CHUNK_BYTES)):
        return data
    raise StreamReset("the transfer ended early")


async def _receive(stream: LinkStream, max_bytes: int) -> bytes:
    with trio.move_on_after(STALL_S):
        return await stream.receive_some(max_bytes)
    raise StreamReset("the transfer stalled")

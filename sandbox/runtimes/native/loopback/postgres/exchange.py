"""Work out from the headers of a connection's messages whether the server still owes an answer.

The server sends one ReadyForQuery for each Query, FunctionCall and Sync, so counting both sides
also works for a pipeline. The other messages of the extended protocol get none:

- Parse, Bind, Describe, Close and Flush run no statement. asyncpg ends `prepare()` with a Flush.
- An Execute counts as unanswered until a Sync follows, because it may have been a COMMIT.

During COPY FROM STDIN, the server ignores Sync. libpq cannot know in advance that a statement is a
COPY, so it sends one Sync after the Execute, and another after the data.

No permission depends on this. A driver that breaks the protocol only confuses its own tasks.
"""

import struct
from collections.abc import Iterator
from typing import Final

from sandbox.postgres.messages import HEADER_BYTES

_HEADER: Final = struct.Struct(">BI")  # the kind, and a length that includes its own four bytes
_SYNC: Final = ord("S")
_EXECUTE: Final = ord("E")
_COPY_ENDS: Final = b"cf"  # CopyDone and CopyFail
_DRIVER_KINDS: Final = b"QFSE" + _COPY_ENDS  # the first two are Query and FunctionCall
_READY_KINDS: Final = b"Z"
_IDLE: Final = ord("I")  # the status without a transaction


class _MessageScanner:
    """Finds the messages of some `kinds` in a stream of chunks, and skips all bodies."""

    def __init__(self, kinds: bytes) -> None:
        self._kinds = frozenset(kinds)
        self._header = b""  # the start of a header that the last chunk cut off
        self._left_bytes = 0  # of the current message
        self._kind = 0

    @property
    def is_between_messages(self) -> bool:
        return not (self._header or self._left_bytes)

    def ended_in(self, chunk: bytes | bytearray) -> Iterator[tuple[int, int]]:
        """Yield the kind and the last byte of each wanted message that ends in `chunk`."""
        data = self._header + chunk if self._header else chunk
        size = len(data)
        end = self._left_bytes
        kind = self._kind
        kinds = self._kinds
        if 0 < end <= size and kind in kinds:
            yield kind, data[end - 1]
        unpack = _HEADER.unpack_from  # the loop runs once for each row of a result
        last_start = size - HEADER_BYTES
        while end <= last_start:
            kind, length = unpack(data, end)
            end += length + 1 if length >= HEADER_BYTES else HEADER_BYTES
            if kind in kinds and end <= size:
                yield kind, data[end - 1]
        self._kind = kind
        self._left_bytes = max(0, end - size)
        self._header = bytes(data[end:])


class DatabaseExchange:
    """The state of a connection whose login has finished. Pass it every chunk, in order."""

    def __init__(self) -> None:
        self._driver = _MessageScanner(_DRIVER_KINDS)
        self._server = _MessageScanner(_READY_KINDS)
        self._owed = 0  # ReadyForQuery messages
        self._is_extended = False  # the latest statement was an Execute
        self._syncs = 0  # since that statement
        self._status = _IDLE

    @property
    def is_unanswered(self) -> bool:
        """Whether a close would leave the outcome of a statement unknown."""
        is_unsynced = self._is_extended and not self._syncs
        return self._owed > 0 or is_unsynced or not self._driver.is_between_messages

    @property
    def is_busy(self) -> bool:
        """Whether a statement has no answer yet, or a transaction is open."""
        return self.is_unanswered or self._status != _IDLE

    @property
    def is_server_between_messages(self) -> bool:
        return self._server.is_between_messages

    def note_sent(self, chunk: bytes | bytearray) -> None:
        for kind, _ in self._driver.ended_in(chunk):
            if kind == _SYNC:
                self._owed += 1
                self._syncs += 1
                continue
            if kind in _COPY_ENDS:
                self._owed = max(0, self._owed - self._syncs)
            elif kind == _EXECUTE:
                self._is_extended = True
            else:
                self._is_extended = False
                self._owed += 1
            self._syncs = 0

    def note_received(self, chunk: bytes | bytearray) -> None:
        for _, status in self._server.ended_in(chunk):
            self._owed = max(0, self._owed - 1)
            self._status = status

"""Decode the `aws-chunked` framing in which S3 clients upload a body with a trailing checksum.

    5[;chunk-signature=…] ⏎ hello ⏎ 0 ⏎ x-amz-checksum-crc32:NhCmhg== ⏎ ⏎

The framing could split a secret, so the node removes it before the body is scanned or shown.
"""

import re
from enum import Enum, auto
from typing import Final

from sandbox.errors import MalformedInput

LINE_BYTES_MAX: Final = 256  # a size with a chunk's signature has 90
CHUNKS_MAX: Final = 16_384  # and one more for each CHUNK_BYTES_MIN of content
CHUNK_BYTES_MIN: Final = 8 << 10  # as S3 requires
_SIZE: Final = re.compile(rb"([0-9A-Fa-f]{1,8})(?:;.*)?")
_CHECKSUM: Final = re.compile(rb"(x-amz-checksum-[a-z0-9]+): ?([A-Za-z0-9+/=]+)")


class _Expected(Enum):
    SIZE = auto()
    END_OF_CHUNK = auto()
    TRAILER = auto()
    NOTHING = auto()


class AwsChunkedDecoder:
    """Decodes one body incrementally. Its methods raise MalformedInput."""

    def __init__(self) -> None:
        self._expected = _Expected.SIZE
        self._partial_line = b""
        self._unread_bytes = 0  # of the current chunk
        self._chunks = 0
        self._content_bytes = 0
        self._trailer: dict[str, str] = {}

    def feed(self, data: bytes) -> bytes:
        """Return the content in the next piece of the body."""
        data = self._partial_line + data
        content = []
        at = 0
        while at < len(data):
            if self._unread_bytes:
                piece = data[at : at + self._unread_bytes]
                content.append(piece)
                self._unread_bytes -= len(piece)
                self._content_bytes += len(piece)
                at += len(piece)
            elif (end := data.find(b"\r\n", at, at + LINE_BYTES_MAX)) >= 0:
                self._read_line(data[at:end])
                at = end + 2
            elif len(data) - at >= LINE_BYTES_MAX:
                raise _malformed("has a line that is too long")
            else:
                break
        self._partial_line = data[at:]
        return b"".join(content)

    def finish(self) -> dict[str, str]:
        """Check that the body is complete, and return its trailing checksum as a header."""
        if self._expected is not _Expected.NOTHING or self._partial_line:
            raise _malformed("is incomplete")
        return self._trailer

    def _read_line(self, line: bytes) -> None:
        if self._expected is _Expected.SIZE and (size := _SIZE.fullmatch(line)):
            self._chunks += 1
            if self._chunks > CHUNKS_MAX + self._content_bytes // CHUNK_BYTES_MIN:
                raise _malformed(f"has more than {CHUNKS_MAX} chunks")
            self._unread_bytes = int(size[1], 16)
            self._expected = _Expected.END_OF_CHUNK if self._unread_bytes else _Expected.TRAILER
        elif self._expected is _Expected.END_OF_CHUNK and not line:
            self._expected = _Expected.SIZE
        elif self._expected is _Expected.TRAILER and not line:
            self._expected = _Expected.NOTHING
        elif self._expected is _Expected.TRAILER and (found := _CHECKSUM.fullmatch(line)):
            if self._trailer:
                raise _malformed("has two checksums")
            self._trailer = {found[1].decode(): found[2].decode()}
        else:
            raise _malformed("is malformed")


def _malformed(why: str) -> MalformedInput:
    return MalformedInput(f"the aws-chunked body {why}")

"""Read a write-ahead log without SQLite. See https://www.sqlite.org/fileformat.html, section 4."""

from collections.abc import Iterator
from typing import BinaryIO, Final

PAGE_BYTES: Final = 4_096  # SQLite's default, which the node has always used
_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24


def committed_pages(log: BinaryIO) -> Iterator[tuple[int, int]]:
    """Yield the number and the offset in `log` of each committed page, oldest first.

    The checksums of the frames are not verified.
    """
    log.seek(0)
    salt = log.read(_HEADER_BYTES)[16:24]
    offset = _HEADER_BYTES
    transaction = []
    while True:
        log.seek(offset)
        frame = log.read(_FRAME_HEADER_BYTES + PAGE_BYTES)
        # A frame with another salt is left over from before the log restarted.
        if len(frame) < _FRAME_HEADER_BYTES + PAGE_BYTES or frame[8:16] != salt:
            return
        transaction.append((int.from_bytes(frame[:4]), offset + _FRAME_HEADER_BYTES))
        offset += len(frame)
        if any(frame[4:8]):  # only a commit has the size of the database
            yield from transaction
            transaction.clear()

"""Find the dynamic loader that an ELF executable asks for."""

import os
import struct
from typing import Final

_MAGIC: Final = b"\x7fELF\x02\x01"  # 64-bit and little-endian, like every platform with a jail
_FILE_HEADER: Final = struct.Struct("<32xQ16xH")  # e_phoff, e_phnum
_PROGRAM_HEADER: Final = struct.Struct("<I4xQ40x")  # p_type, p_offset
_PT_INTERP: Final = 3
_PATH_BYTES_MAX: Final = 4_096


def loader_of(path: str) -> str | None:
    """Return the path of the dynamic loader (PT_INTERP) that the executable at `path` requests.

    Return None if the file is statically linked, unreadable or not valid ELF.
    """
    try:
        # Without O_NONBLOCK, opening a FIFO would block until it has a writer.
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            header = os.pread(file.fileno(), _FILE_HEADER.size, 0)
            if not header.startswith(_MAGIC):
                return None
            table_offset, count = _FILE_HEADER.unpack(header)
            table = os.pread(file.fileno(), count * _PROGRAM_HEADER.size, table_offset)
            for kind, offset in _PROGRAM_HEADER.iter_unpack(table):
                if kind == _PT_INTERP:
                    name = os.pread(file.fileno(), _PATH_BYTES_MAX, offset)
                    return os.fsdecode(name.partition(b"\0")[0]) or None
    except OSError, OverflowError, struct.error:
        return None
    return None

"""Read the rules of the machine's time zone."""

import io
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

ZONE_BYTES_MAX: Final = 64 << 10  # the largest file in tzdata has 4 KiB
# A TZif header and data block (RFC 8536) with no transitions, and one unnamed local time type.
_NO_TRANSITIONS: Final = b"TZif2" + struct.pack(">15x6L7x", 0, 0, 0, 0, 1, 1)


def machine_zone() -> bytes:
    """Return the machine's time zone as a TZif file, or b"" if libc would fall back to UTC.

    As in tzset(3), `TZ` is a path, a name in the zone database, or a rule such as `JST-9`.
    """
    from zoneinfo import TZPATH, ZoneInfo

    setting = os.environ.get("TZ", "/etc/localtime").removeprefix(":")
    if not setting:
        return b""
    data = 2 * _NO_TRANSITIONS + b"\n" + os.fsencode(setting) + b"\n"
    for folder in (*TZPATH, "/"):
        with suppress(OSError), Path(folder, setting).open("rb") as file:
            data = file.read(ZONE_BYTES_MAX)
            break
    try:
        ZoneInfo.from_file(io.BytesIO(data))
    except ValueError, struct.error:
        return b""
    return data

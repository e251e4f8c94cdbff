"""Tell a tier 1 Python agent the machine's time zone, for `datetime.now()` and its relatives.

The guest gets the zone's rules instead of its name, because it has no zone database. They are
recorded like any result, so a task keeps its zone in a replay.
"""

import base64
import io
import json
import os
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, no_flow

URL: Final = b"http://assistant.akshi.internal/local-zone"
ZONE_BYTES_MAX: Final = 64 << 10  # the largest file in tzdata has 4 KiB
# A TZif header and data block (RFC 8536) with no transitions, and one unnamed local time type.
_NO_TRANSITIONS: Final = b"TZif2" + struct.pack(">15x6L7x", 0, 0, 0, 0, 1, 1)


@dataclass(frozen=True, slots=True)
class ReadLocalZone(CallWithoutTarget):
    """Return a response whose body is a TZif file in base64, or is empty for UTC."""

    name = "task.local-zone"
    capability = None
    effect = Effect.NONE
    flow = no_flow
    is_synchronous = True

    @classmethod
    def read(cls, request: object) -> Self:  # noqa: ARG003 - override
        return cls()

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        agent = context.agent
        # The zone hints at the owner's location, so an agent that does not need it gets UTC.
        gets_utc = agent.utc or agent.builtin or agent.url or agent.world or not agent.source
        body = "" if gets_utc else base64.b64encode(machine_zone()).decode()
        return json.dumps({"status": 200, "headers": {}, "url": URL.decode(), "body": body})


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
    except (ValueError, struct.error):
        return b""
    return data

"""Messages between the node and its helper process. A frame's number identifies the prompt.

node ── ASK ──▶ side ── REQUEST ──▶ node ── HEAD, BODY …, END ──▶ side ── TEXT …, ANSWER ──▶ node
node ── PING ──▶ side ── PONG ──▶ node
"""

import struct
from enum import IntEnum
from typing import Final

HEADER: Final = struct.Struct("!BII")  # kind, number, length
BYTES_MAX: Final = 32 << 20  # fits the JSON-escaped text of a prompt or response


class SideFrame(IntEnum):
    ASK = 1  # the input of `dialects.ask`
    REQUEST = 2  # a JSON line with the last path segment and the headers, then the body
    HEAD = 3  # the HTTP status
    BODY = 4
    END = 5
    TEXT = 6
    ANSWER = 7
    CANCEL = 8
    PING = 9  # space-separated dialects to load before sending PONG
    PONG = 10


def frame(kind: SideFrame, number: int, data: bytes = b"") -> bytes:
    return HEADER.pack(kind, number, len(data)) + data

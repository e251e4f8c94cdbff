"""The messages between the node and its side process; the number names a prompt.

node ── ASK ──▶ side ── REQUEST ──▶ node ── HEAD, BODY …, END ──▶ side ── TEXT …, ANSWER ──▶ node
node ── PING ──▶ side ── PONG ──▶ node
"""

import struct
from enum import IntEnum
from typing import Final

HEADER: Final = struct.Struct("!BII")  # kind, number, length
BYTES_MAX: Final = 32 << 20  # the texts of a prompt or an answer, with escapes


class SideFrame(IntEnum):
    ASK = 1  # a question of `dialects.py`
    REQUEST = 2  # a line of JSON with the last word of the path and the headers, then the body
    HEAD = 3  # the status
    BODY = 4
    END = 5
    TEXT = 6
    ANSWER = 7
    CANCEL = 8
    PING = 9  # the dialects that must be loaded before the PONG, with spaces between them
    PONG = 10


def frame(kind: SideFrame, number: int, data: bytes = b"") -> bytes:
    return HEADER.pack(kind, number, len(data)) + data

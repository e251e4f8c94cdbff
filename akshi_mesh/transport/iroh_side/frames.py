"""The messages between a node and its process for iroh; the number names a stream.

    node ── DIAL, a socket ─▶ side ── OPEN, PATH … ─▶ node           then bytes on that socket
    side ── CALL ─▶ node ── ANSWER, a socket ─▶ side ── OPEN, PATH … ─▶ node
                         └─ IGNORE ─▶ side                           the caller gets no packet

The node writes on a Unix socket, which can carry other sockets; the process answers on its
standard output. Either end closes the socket of a stream that it gives up.
"""

import struct
from enum import IntEnum
from typing import Final

VERSION: Final = "1.2.0"  # of iroh: `main.py` replaces a private method of it
FRAME: Final = struct.Struct("!BQ32s")  # kind, number, key


class IrohFrame(IntEnum):
    DIAL = 1  # with the key of the peer; the node chooses even numbers
    CALL = 2  # with the key that the relay names; the process chooses odd numbers
    ANSWER = 3
    IGNORE = 4
    OPEN = 5  # the QUIC stream is there
    DIRECT = 6  # its packets go directly to the peer from here on
    RELAYED = 7  # they go through the relay again
    ONLINE = 8  # the relay has let this node in; this or OFFLINE is repeated, as a sign of life
    OFFLINE = 9
    FAILED = 10  # in place of OPEN


def frame(kind: IrohFrame, number: int = 0, key: bytes = b"") -> bytes:
    return FRAME.pack(kind, number, key)

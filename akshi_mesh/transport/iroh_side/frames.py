"""The control messages between a node and its iroh helper. A number identifies each stream.

    node ── DIAL, a socket ─▶ helper ── OPEN, DIRECT … ─▶ node       then bytes on that socket
    helper ── CALL ─▶ node ── ANSWER, a socket ─▶ helper ── OPEN, DIRECT … ─▶ node
                           └─ IGNORE ─▶ helper                       the caller gets no packet

The node writes to a Unix socket, which can pass file descriptors, and the helper replies on stdout.
Either side abandons a stream by closing its socket.
"""

import struct
from enum import IntEnum
from typing import Final

VERSION: Final = "1.2.0"  # pinned, because the helper patches a private method and reads the log
FRAME: Final = struct.Struct("!BQ32s")  # kind, number, key


class IrohFrame(IntEnum):
    DIAL = 1  # with the key of the peer; the node chooses even numbers
    CALL = 2  # with the key that the relay names; the process chooses odd numbers
    ANSWER = 3
    IGNORE = 4
    OPEN = 5  # the QUIC stream is open
    DIRECT = 6  # its packets go directly to the peer from here on
    RELAYED = 7  # they go through the relay again
    ONLINE = 8  # connected to the relay; this or OFFLINE is repeated as a heartbeat
    OFFLINE = 9  # the number is an OfflineCause
    FAILED = 10  # in place of OPEN


class OfflineCause(IntEnum):
    NO_ANSWER = 0  # also any failure that is not recognized
    REFUSED = 1
    CERTIFICATE_DATES = 2
    CERTIFICATE_NAME = 3
    CERTIFICATE_UNTRUSTED = 4


def frame(kind: IrohFrame, number: int = 0, key: bytes = b"") -> bytes:
    return FRAME.pack(kind, number, key)

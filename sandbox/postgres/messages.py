"""The framing of PostgreSQL's messages, and the few that the node builds or reads whole."""

import re
from typing import Final

from sandbox.postgres.errors import REJECTED, protocol_violation

HEADER_BYTES: Final = 5
# The messages of a login are far shorter. Relayed messages are not parsed, and have no limit.
BODY_BYTES_MAX: Final = 16_384
FAREWELL_KINDS: Final = (b"E", b"N")  # a server that crashes sends a notice instead of an error
_SQLSTATE: Final = re.compile(rb"[0-9A-Z]{5}")


def message(kind: bytes, body: bytes) -> bytes:
    """Frame a message. The first packet of a connection has an empty `kind`."""
    return kind + (len(body) + 4).to_bytes(4) + body


def parse_header(header: bytes) -> tuple[bytes, int]:
    """Return the kind of a server's message, and the size of its body."""
    size_bytes = int.from_bytes(header[1:]) - 4
    if not 0 <= size_bytes <= BODY_BYTES_MAX:
        raise protocol_violation("a message of an invalid length")
    return header[:1], size_bytes


def error_response(text: str, sqlstate: str = REJECTED) -> bytes:
    """Return a fatal error for a driver, which must be followed by closing the connection."""
    # ASCII is valid in whichever encoding the driver has chosen.
    shown = text.replace("\0", " ").encode("ascii", "backslashreplace")
    return message(b"E", b"SFATAL\0VFATAL\0C%s\0Makshi-node: %s\0\0" % (sqlstate.encode(), shown))


def sqlstate_of(body: bytes) -> str:
    """Return the code of a server's error. The other fields could quote the password."""
    for field in body.split(b"\0"):
        if field.startswith(b"C") and _SQLSTATE.fullmatch(field[1:]):
            return field[1:].decode()
    return REJECTED


def farewell_code(data: bytes) -> str | None:
    """Return the code of the last message, if `data` is nothing but whole errors and notices."""
    code = None
    while data:
        end = 1 + int.from_bytes(data[1:HEADER_BYTES])
        if not data.startswith(FAREWELL_KINDS) or not HEADER_BYTES <= end <= len(data):
            return None
        code = sqlstate_of(data[HEADER_BYTES:end])
        data = data[end:]
    return code


def parse_row(body: bytes) -> tuple[str, ...]:
    """Return the values of a row in text format, with an empty string for NULL."""
    values = []
    end = 2
    for _ in range(int.from_bytes(body[:2])):
        start = end + 4
        end = start + max(0, int.from_bytes(body[end:start], signed=True))
        values.append(body[start:end].decode(errors="replace"))
    if end != len(body):
        raise protocol_violation("an invalid row")
    return tuple(values)

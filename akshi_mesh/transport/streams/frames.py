"""Encode and decode the frames of streams (docs/spec/streams.md §1)."""

import json
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Final

from akshi_mesh.transport.errors import MalformedRecord
from akshi_mesh.transport.streams.errors import StreamRefused
from sandbox.formats.plain_text import replace_unprintable

ID_BYTES: Final = 8
CREDIT_BYTES: Final = 4
DATA_BYTES_MAX: Final = 16_384
SENT_BYTES_MAX: Final = 16_352  # streams take turns in frames of this size; four fill a record
REQUEST_BYTES_MAX: Final = 4_096
REASON_BYTES_MAX: Final = 1_024  # fits a sentence and a command with a DID


class StreamFrame(IntEnum):
    """The frame types of the protocol that multiplexes byte streams over a peer connection."""

    OPEN = 0
    DATA = 1
    CREDIT = 2
    END = 3
    RESET = 4
    REFUSE = 5


_PAYLOAD_SIZES: Final[Mapping[int, range]] = {
    StreamFrame.OPEN: range(REQUEST_BYTES_MAX + 1),
    StreamFrame.DATA: range(1, DATA_BYTES_MAX + 1),
    StreamFrame.CREDIT: range(CREDIT_BYTES, CREDIT_BYTES + 1),
    StreamFrame.END: range(1),
    StreamFrame.RESET: range(REASON_BYTES_MAX + 1),
    StreamFrame.REFUSE: range(REASON_BYTES_MAX + 1),
}


def pack_frame(kind: StreamFrame, stream_id: bytes, payload: bytes | memoryview = b"") -> bytes:
    return bytes([kind]) + stream_id + payload


def unpack_frame(body: bytes) -> tuple[int, bytes, bytes]:
    """Split a stream frame into (frame type, stream ID, payload). Unknown types are accepted.

    Raises:
        MalformedRecord: The frame has the wrong size for its type.
    """
    if len(body) <= ID_BYTES:
        raise MalformedRecord("a stream frame is truncated")
    kind = body[0]
    payload = body[1 + ID_BYTES :]
    if kind in _PAYLOAD_SIZES and len(payload) not in _PAYLOAD_SIZES[kind]:
        raise MalformedRecord("a stream frame has the wrong size")
    return kind, body[1 : 1 + ID_BYTES], payload


def pack_request(request: Mapping[str, Any]) -> bytes:
    """Encode the request that opens a stream as JSON. Raises StreamRefused if it is too long."""
    payload = json.dumps(request).encode()
    if len(payload) > REQUEST_BYTES_MAX:
        raise StreamRefused(f"the stream request is longer than {REQUEST_BYTES_MAX} bytes")
    return payload


def unpack_request(payload: bytes) -> dict[str, Any]:
    """Parse the JSON request that opens a stream. Raises StreamRefused if it is invalid."""
    try:
        request = json.loads(payload.decode())
        json.dumps(request, ensure_ascii=False).encode()  # rejects lone surrogates
    except ValueError, RecursionError:
        raise StreamRefused("the stream request is not valid JSON") from None
    if not isinstance(request, dict) or not isinstance(request.get("service"), str):
        raise StreamRefused("the stream request does not name a service")
    return request


def pack_reason(reason: str) -> bytes:
    return reason.encode(errors="replace")[:REASON_BYTES_MAX]


def unpack_reason(payload: bytes) -> str:
    """Decode a peer's reason for aborting a stream into non-empty text that is safe to print."""
    return replace_unprintable(payload.decode(errors="replace"), "?") or "no reason was given"

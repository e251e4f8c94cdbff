"""Decompress a copy of an HTTP request body, so that the node can check what it sends.

The server gets the agent's own bytes. The node only labels them with their `Content-Encoding` if
it has read them to the end, because the label tells the server to act on the decompressed content.
A body that is corrupt, has trailing bytes or is too large is therefore never labeled. Whatever
could be decompressed is still returned first, so that it is scanned for secrets.
"""

import base64
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from typing import Final, NamedTuple

from sandbox.errors import MalformedInput

ENCODINGS: Final = frozenset({"gzip", "x-gzip", "deflate"})
CONTENT_BYTES_MAX: Final = 64 << 20  # twice the limit of an uncompressed body
MEMBERS_MAX: Final = 4_096  # bgzip writes one gzip member per 64 KiB
# One step reads at most _SLICE_BYTES and writes at most PIECE_BYTES, which takes under 1 ms.
PIECE_BYTES: Final = 64 << 10
_SLICE_BYTES: Final = 4 << 10

_DEFLATE_METHOD: Final = 8  # the low bits of the first byte of a zlib header, RFC 1950 §2.2
# The flags for the optional fields of a gzip header, in the order of the fields. RFC 1952 §2.3.
_EXTRA_FLAG: Final = 4
_TEXT_FLAGS: Final = {"file_name": 8, "comment": 16}
_FIXED_HEADER_BYTES: Final = 10


class ContentPiece(NamedTuple):
    """Decompressed `content`, possibly empty, of the member at `member_offset` in the body."""

    member_offset: int
    content: bytes


def pieces_of(chunks: Iterable[bytes], encoding: str, *, bytes_max: int) -> Iterator[ContentPiece]:
    """Decompress a body in short steps, between which the caller can yield to the event loop.

    Raises:
        MalformedInput: The body is not exactly one valid stream (or several, for gzip), or has more
            than `bytes_max` bytes of content. `why` completes the sentence "the body ...".
    """
    stream = None
    offset = member_offset = members = content_bytes = 0
    for unread in _slices(chunks):
        data = unread
        has_output = False
        while data or has_output:
            if stream is None or stream.eof:
                members += 1
                member_offset = offset
                stream = _new_stream(encoding, data[0], members)
            before = stream.copy()
            try:
                content = stream.decompress(data, PIECE_BYTES)
            except zlib.error:
                yield ContentPiece(member_offset, _content_before_error(before, data))
                raise MalformedInput(f"is not valid {encoding} data") from None
            rest = stream.unused_data if stream.eof else stream.unconsumed_tail
            offset += len(data) - len(rest)
            data = rest
            # At the limit, zlib may still hold output although it has consumed all input.
            has_output = len(content) == PIECE_BYTES and not stream.eof
            content_bytes += len(content)
            yield ContentPiece(member_offset, content)
            if content_bytes > bytes_max:
                raise MalformedInput(f"decompresses to more than {bytes_max} bytes")
    if stream is not None and not stream.eof:
        raise MalformedInput(f"is incomplete {encoding} data")


def _slices(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), _SLICE_BYTES):
            yield chunk[start : start + _SLICE_BYTES]


def _new_stream(encoding: str, first_byte: int, members: int) -> zlib._Decompress:
    if members > MEMBERS_MAX:
        raise MalformedInput(f"has more than {MEMBERS_MAX} gzip members")
    if encoding != "deflate":
        return zlib.decompressobj(16 + zlib.MAX_WBITS)
    if members > 1:
        raise MalformedInput("has extra bytes after its deflate data")
    # RFC 9110 requires the zlib format, but some clients send raw deflate.
    has_header = first_byte & 0x0F == _DEFLATE_METHOD
    return zlib.decompressobj(zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS)


def _content_before_error(stream: zlib._Decompress, data: bytes) -> bytes:
    """Return what `data` decompresses to, up to its error.

    Python discards the output of a call that fails, so a wrong checksum would hide the content.
    """
    content = bytearray()
    with suppress(zlib.error):
        for index in range(len(data)):
            content += stream.decompress(data[index : index + 1])
    return bytes(content)


def members_of(body: bytes, encoding: str, *, bytes_max: int) -> list[dict[str, str]]:
    """Describe everything that a small compressed body tells a server, for an approval request.

    Members are listed separately, because some servers only read the first one. Raises
    `MalformedInput` like `pieces_of`, and if servers could disagree about the content.
    """
    if encoding == "deflate" and _is_zlib_and_raw(body):
        raise MalformedInput("can be read both as zlib and as raw deflate data")
    members = []
    pieces = pieces_of([body], encoding, bytes_max=bytes_max)
    for offset, own_pieces in groupby(pieces, key=lambda piece: piece.member_offset):
        content = b"".join(piece.content for piece in own_pieces)
        member = {} if encoding == "deflate" else _header_fields(body[offset:])
        try:
            member["body"] = content.decode()
        except UnicodeDecodeError:
            member["body_base64"] = base64.b64encode(content).decode()
        members.append(member)
    return members


def _is_zlib_and_raw(body: bytes) -> bool:
    """Return whether `body` starts with both a zlib header and a stored block of raw deflate.

    A stored block starts with one byte, its length, and the complement of its length.
    """
    if len(body) < 5 or body[0] & 0x0F != _DEFLATE_METHOD:
        return False
    return body[1] ^ body[3] == body[2] ^ body[4] == 0xFF


def _header_fields(member: bytes) -> dict[str, str]:
    """Return the free-form fields in the header of a gzip member, which zlib has validated."""
    flags = int.from_bytes(member[3:4])
    rest = member[_FIXED_HEADER_BYTES:]
    fields = {}
    if flags & _EXTRA_FLAG:
        end = 2 + int.from_bytes(rest[:2], "little")
        fields["extra"] = rest[2:end].decode("latin-1")
        rest = rest[end:]
    for name, flag in _TEXT_FLAGS.items():
        if flags & flag:
            text, _, rest = rest.partition(b"\0")
            fields[name] = text.decode("latin-1")
    return fields

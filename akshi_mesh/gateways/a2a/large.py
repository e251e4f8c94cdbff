"""Turn the long parts of a client's message into blobs, and the blobs of answers into URLs.

A parser would hold the loop for a body of megabytes. So this module only follows strings and
brackets, in pieces, and cuts the contents of parts out. The parser gets the short rest.
"""

import base64
import codecs
import json
import re
import secrets
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import BODY_BYTES_MAX, Api, read_bytes
from akshi_mesh.feature import has
from akshi_mesh.http.server import Stream
from identity.blobs import (
    BLOB_BYTES_MAX,
    INLINE_BYTES_MAX,
    NAMED_MAX,
    PIECE_BYTES,
    SCHEME,
    BlobRef,
    blob_at,
    fits_inline,
)
from sandbox.pacing.rate import settle

if has("blob", "operations"):
    from akshi_mesh.features.blob import operations

LARGE_BYTES_MAX: Final = BLOB_BYTES_MAX * 4 // 3 + BODY_BYTES_MAX  # the largest blob in base64
KEPT_BYTES_MAX: Final = 32 << 10  # of contents beside blobs; the rest is for references and names
DEPTH_MAX: Final = 40  # a part may nest 32 levels
MARKS_MAX: Final = 16_384  # strings and brackets outside of contents
SCANNED_BYTES: Final = 256  # at a time where each byte may be a bracket: 0.3 ms
MEDIA_TYPES: Final = {"text": "text/plain; charset=utf-8", "data": "application/json"}
_PATHS: Final = ([b"message", b"parts", b""], [b"params", b"message", b"parts", b""])
_TO_PARTS: Final = {
    "result",
    "task",
    "tasks",
    "statusUpdate",
    "status",
    "message",
    "artifactUpdate",
    "artifact",
    "artifacts",
    "parts",
    "file",
}
_MARK: Final = re.compile(rb'["\[\]{}]')
_COLON: Final = re.compile(rb'\s{0,64}:\s{0,64}["\[{]')
_LINK: Final = re.compile(r"([0-9a-f]{64})/(bafkrei[a-z2-7]{52})/([0-9]{1,8})")


@dataclass(slots=True)
class _Content:
    """The member `raw`, `text` or `data` of a part: where it begins, its value begins, and ends."""

    kind: str
    key: int
    start: int
    end: int = 0
    reference: str = "url"  # the member that takes its place; `uri` in a file of version 0.3


class LargeBodies:
    """Reads the bodies of requests. Each client has one long body in memory at a time."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._turns = defaultdict[str, trio.Lock](trio.Lock)

    async def read(self, caller: Caller, request: Request) -> bytes | bytearray:
        """Return the body, with references in the place of long parts. Raises ControlError."""
        length = request.headers.get("content-length", "0")
        if "transfer-encoding" not in request.headers and int(length) <= INLINE_BYTES_MAX:
            return await read_bytes(request, bytes_max=INLINE_BYTES_MAX)
        async with self._turns[caller.name]:
            body = await read_bytes(request, bytes_max=LARGE_BYTES_MAX)
            try:
                return await self._shortened(caller, body)
            except ValueError as malformed:
                raise BadRequest("not json, or raw of a part is not base64") from malformed

    async def _shortened(self, caller: Caller, body: bytearray) -> bytes:
        contents = await _contents(body)
        if len(body) - sum(one.end - one.start for one in contents) > BODY_BYTES_MAX:
            raise BadRequest(f"more than {BODY_BYTES_MAX} bytes beside the contents of parts")
        values = (json.loads(body[one.start : one.end]) for one in contents)
        if len(body) <= BODY_BYTES_MAX and fits_inline(list(values)):  # without escapes and spaces
            return bytes(body)
        rest = list[bytes | bytearray]()
        at = 0
        room = KEPT_BYTES_MAX
        for one in sorted(contents, key=lambda one: one.end - one.start):
            if (room := room - (one.end - one.start)) >= 0:
                contents.remove(one)
        for one in contents:
            url = await self._store(caller, body, one)
            rest += body[at : one.key], f'"{one.reference}":"{url}"'.encode()
            at = one.end
        return b"".join((*rest, body[at:]))

    async def _store(self, caller: Caller, body: bytearray, content: _Content) -> str:
        pieces = []
        for piece in _decoded(body, content):
            pieces.append(piece)
            await settle()
        blob = await stored(self._api, caller, pieces)
        if blob is None:
            raise ValueError("only padding")
        return str(replace(blob, kind=content.kind))


async def stored(api: Api, caller: Caller, pieces: Sequence[bytes]) -> BlobRef | None:
    """Store the pieces as one blob of `caller`; return None if they are empty."""
    if not has("blob", "operations"):
        raise BadRequest("this node takes no large parts")
    upload = secrets.randbits(52)
    size = sum(map(len, pieces))
    offset = 0
    url = ""
    for piece in filter(None, pieces):
        url = await api.call(caller, operations.put, upload, piece, size=size, offset=offset)
        offset += len(piece)
        await settle()
    return blob_at(url)


async def _contents(body: bytearray) -> list[_Content]:
    """Return the contents of the parts of the message in `body`."""
    found: list[_Content] = []
    keys: list[bytes] = []  # for each open bracket, its current key
    content, depth, marks = None, 0, 0  # the content that has begun, and where it ends
    for start, end in _tokens(body):
        if start == end:
            await settle()
            continue
        if body[start] in b"[{":
            keys.append(b"")
        elif body[start] in b"]}":
            del keys[-1:]
        marks += content is None
        if len(keys) > DEPTH_MAX or marks > MARKS_MAX or len(found) > NAMED_MAX:
            raise BadRequest(f"too deep, too many values, or more than {NAMED_MAX} parts")
        if content is not None:
            if len(keys) == depth:
                found.append(replace(content, end=end))
                content = None
        elif keys and (colon := _COLON.match(body, end)):
            key = keys[-1] = bytes(body[start + 1 : min(end - 1, start + 16)])
            if key in {b"raw", b"text", b"data"} and keys[:-1] in _PATHS:
                content = _Content(key.decode(), start, colon.end() - 1)
                depth = len(keys)
            elif keys[-2:] == [b"file", b"bytes"] and keys[:-2] in _PATHS:
                content = _Content("raw", start, colon.end() - 1, reference="uri")
                depth = len(keys)
    return found


def _tokens(body: bytearray) -> Iterator[tuple[int, int]]:
    """Yield start and end of each string and bracket, and an empty one after a little work."""
    at = 0
    opened = None
    while at < len(body):
        is_plain = opened is not None and body.find(b'"', at, at + PIECE_BYTES) < 0
        piece = _masked(body[at : at + (PIECE_BYTES if is_plain else SCANNED_BYTES)])
        piece = piece.removesuffix(b"\\") or piece  # its escape belongs to the next piece
        if not is_plain:
            for mark in _MARK.finditer(piece):
                place = at + mark.start()
                if mark[0] != b'"':
                    if opened is None:
                        yield place, place + 1
                elif opened is None:
                    opened = place
                else:
                    yield opened, place + 1
                    opened = None
        at += len(piece)
        yield at, at


def _masked(piece: bytearray) -> bytearray:
    """Return `piece` with the same length, but without escaped backslashes and quotes."""
    return piece.replace(rb"\\", b"__").replace(rb"\"", b"__") if b"\\" in piece else piece


def _decoded(body: bytearray, content: _Content) -> Iterator[bytes]:
    """Yield the bytes of a content in pieces. Raises ValueError."""
    if content.kind == "data":
        for at in range(content.start, content.end, PIECE_BYTES):
            yield bytes(body[at : min(at + PIECE_BYTES, content.end)])
    elif body[content.start] not in b'"':
        raise ValueError("no string")
    elif content.kind == "text":
        joined = codecs.getincrementaldecoder("utf-16-le")()  # a cut may divide a surrogate pair
        for text in _texts(body, content):
            yield joined.decode(text.encode("utf-16-le", "surrogatepass")).encode()
        joined.decode(b"", final=True)
    else:  # ProtoJSON allows both alphabets, with and without padding
        left = ""
        for text in _texts(body, content):
            left += text
            whole = len(left) // 4 * 4
            yield base64.b64decode(left[:whole], b"-_", validate=True)
            left = left[whole:]
        yield base64.b64decode(left + "=" * (-len(left) % 4), b"-_", validate=True)


def _texts(body: bytearray, content: _Content) -> Iterator[str]:
    """Yield the value of a string in pieces."""
    decoder = codecs.getincrementaldecoder("utf-8")()
    at = content.start + 1
    end = content.end - 1
    while at < end:
        piece = body[at : min(at + PIECE_BYTES, end)]
        if at + len(piece) < end and (escape := _masked(piece).rfind(b"\\", -5)) > 0:
            del piece[escape:]
        at += len(piece)
        yield json.loads(f'"{decoder.decode(piece, final=at == end)}"')


def with_links(encoded: Callable[[object], bytes], url: str) -> Callable[[object], bytes]:
    """Return `encoded` for tasks and events whose blobs clients fetch below `url`."""

    def linked(value: Any, task_id: str) -> Any:
        if type(value) is list:
            return [linked(item, task_id) for item in value]
        if type(value) is not dict:
            return value
        for link, kind in (("url", "mediaType"), ("uri", "mimeType")):  # of 1.0, and of 0.3
            if blob := blob_at(value.get(link)):
                media = MEDIA_TYPES.get(blob.kind, "application/octet-stream")
                return {kind: media, **value, link: f"{url}/{task_id}/{blob.cid}/{blob.size}"}
        task_id = str(value.get("taskId", value.get("id", task_id)))
        return value | {key: linked(value[key], task_id) for key in _TO_PARTS & value.keys()}

    def encode(value: object) -> bytes:
        data = encoded(value)
        return encoded(linked(value, "")) if SCHEME.encode() in data else data

    return encode


class BlobDownloads:
    """Serves the blobs in answers to the clients that have asked for these."""

    def __init__(self, api: Api) -> None:
        self._api = api

    def public(self, path: str, request: Request) -> None:  # noqa: ARG002 - nothing is public
        return None

    async def answer(self, caller: Caller, path: str, request: Request) -> Response:
        link = _LINK.fullmatch(path)
        if link is None or request.method != "GET" or not has("blob", "operations"):
            return Response(status_code=404)

        async def read(offset: int) -> bytes:
            await settle()
            task_id = bytes.fromhex(link[1])
            return await self._api.call(caller, operations.get, task_id, link[2], offset=offset)

        async def pieces() -> AsyncGenerator[bytes]:
            # If the blob makes room meanwhile, the error breaks the connection: the client notices.
            for offset in range(0, int(link[3]), PIECE_BYTES):
                yield await read(offset)

        with suppress(ControlError):
            if len(await read(int(link[3]) - 1)) == 1:  # so the size is right
                return Stream(pieces(), "application/octet-stream")
        return Response(status_code=404)

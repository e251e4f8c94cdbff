"""Store large message parts as blobs, and turn blobs in results into download URLs.

Parsing megabytes of JSON would block the event loop. Instead, this module scans the body in chunks,
tracking only strings and brackets, and cuts out the parts' contents. The JSON parser sees only the
small remainder.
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
from akshi_mesh.features.blob import operations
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

LARGE_BYTES_MAX: Final = BLOB_BYTES_MAX * 4 // 3 + BODY_BYTES_MAX  # the largest blob in base64
KEPT_BYTES_MAX: Final = 32 << 10  # inline content; leaves space for blob references and names
DEPTH_MAX: Final = 40  # a part may nest 32 levels
MARKS_MAX: Final = 16_384  # strings and brackets outside of contents
SCANNED_BYTES: Final = 256  # chunk size when every byte could be a bracket; takes 0.3 ms
MEDIA_TYPES: Final = {"text": "text/plain; charset=utf-8", "data": "application/json"}
_PATHS: Final = ([b"message", b"parts", b""], [b"params", b"message", b"parts", b""])
TO_PARTS: Final = {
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
    """The location of an A2A message part's content field within a JSON request body.

    `kind` is "raw", "text" or "data". `key` is the byte offset of the field's name, and `start` and
    `end` are the byte offsets of its value.
    """

    kind: str
    key: int
    start: int
    end: int = 0
    reference: str = "url"  # the field that replaces it; `uri` for an A2A 0.3 file


class LargeBodies:
    """Read request bodies, holding at most one large body per client in memory."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._turns = defaultdict[str, trio.Lock](trio.Lock)

    async def read(self, caller: Caller, request: Request) -> bytes | bytearray:
        """Read the JSON body of an A2A request. Raises ControlError if it is invalid or too large.

        Large message parts are moved to the blob store, and replaced in the body by references.
        """
        length = request.headers.get("content-length", "0")
        if "transfer-encoding" not in request.headers and int(length) <= INLINE_BYTES_MAX:
            return await read_bytes(request, bytes_max=INLINE_BYTES_MAX)
        async with self._turns[caller.name]:
            body = await read_bytes(request, bytes_max=LARGE_BYTES_MAX)
            try:
                return await self._shortened(caller, body)
            except ValueError as malformed:
                raise BadRequest(
                    "the body is not valid JSON, or a part's raw field is not base64"
                ) from malformed

    async def _shortened(self, caller: Caller, body: bytearray) -> bytes:
        contents = await _contents(body)
        if len(body) - sum(content.end - content.start for content in contents) > BODY_BYTES_MAX:
            raise BadRequest(
                f"the request exceeds {BODY_BYTES_MAX} bytes, excluding the contents of parts"
            )
        values = (json.loads(body[content.start : content.end]) for content in contents)
        if len(body) <= BODY_BYTES_MAX and fits_inline(list(values)):  # without escapes and spaces
            return bytes(body)
        rest = list[bytes | bytearray]()
        at = 0
        room = KEPT_BYTES_MAX
        # Keep the smallest parts inline for as long as they fit. The others become blobs.
        for content in sorted(contents, key=lambda content: content.end - content.start):
            room -= content.end - content.start
            if room >= 0:
                contents.remove(content)
        for content in contents:
            url = await self._store(caller, body, content)
            rest += body[at : content.key], f'"{content.reference}":"{url}"'.encode()
            at = content.end
        return b"".join((*rest, body[at:]))

    async def _store(self, caller: Caller, body: bytearray, content: _Content) -> str:
        pieces = []
        for piece in _decoded(body, content):
            pieces.append(piece)
            await settle()
        blob = await stored(self._api, caller, pieces)
        if blob is None:
            raise ValueError("the part's base64 content is only padding")
        return str(replace(blob, kind=content.kind))


async def stored(api: Api, caller: Caller, pieces: Sequence[bytes]) -> BlobRef | None:
    """Store the chunks as one blob owned by `caller`. Return None if there is no data."""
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
    """Locate the content of each message part in the JSON `body`."""
    found: list[_Content] = []
    keys: list[bytes] = []  # for each open bracket, its current key
    content = None  # the content being scanned
    depth = 0  # the nesting depth at which that content ends
    marks = 0
    for start, end in _tokens(body):
        if start == end:
            await settle()
            continue
        if body[start] in b"[{":
            keys.append(b"")
        elif body[start] in b"]}":
            del keys[-1:]
        if content is None:
            marks += 1
        if len(keys) > DEPTH_MAX or marks > MARKS_MAX or len(found) > NAMED_MAX:
            raise BadRequest(
                "the request is nested too deeply, has too many values, or has more than "
                f"{NAMED_MAX} parts"
            )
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
    """Yield the (start, end) byte offsets of each string and bracket in the JSON `body`.

    After each chunk of input, an empty range is yielded too. It gives the caller a chance to let
    other tasks run, even in the middle of a long string.
    """
    at = 0
    opened = None
    while at < len(body):
        is_plain = opened is not None and body.find(b'"', at, at + PIECE_BYTES) < 0
        piece = _masked(body[at : at + (PIECE_BYTES if is_plain else SCANNED_BYTES)])
        piece = piece.removesuffix(b"\\") or piece  # do not split an escape sequence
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
    """Replace escaped backslashes and quotes in a chunk of JSON with two underscores each.

    Every remaining quote then delimits a string, and offsets are unchanged.
    """
    return piece.replace(rb"\\", b"__").replace(rb"\"", b"__") if b"\\" in piece else piece


def _decoded(body: bytearray, content: _Content) -> Iterator[bytes]:
    """Decode a part's content in chunks. Raises ValueError if it is malformed."""
    if content.kind == "data":
        for at in range(content.start, content.end, PIECE_BYTES):
            yield bytes(body[at : min(at + PIECE_BYTES, content.end)])
    elif body[content.start] not in b'"':
        raise ValueError("expected a string as the part's content")
    elif content.kind == "text":
        # A chunk boundary may split a surrogate pair.
        joined = codecs.getincrementaldecoder("utf-16-le")()
        for text in _texts(body, content):
            yield joined.decode(text.encode("utf-16-le", "surrogatepass")).encode()
        joined.decode(b"", final=True)
    else:  # ProtoJSON allows both alphabets, with and without padding
        left = ""
        for text in _texts(body, content):
            left += text
            whole = len(left) // 4 * 4
            yield _from_base64(left[:whole])
            left = left[whole:]
        yield _from_base64(left + "=" * (-len(left) % 4))


def _from_base64(text: str) -> bytes:
    """Decode standard or URL-safe base64.

    This avoids `altchars`, with which Python 3.15 deprecates input in the standard alphabet.
    """
    return base64.b64decode(text.replace("-", "+").replace("_", "/"), validate=True)


def _texts(body: bytearray, content: _Content) -> Iterator[str]:
    """Decode a JSON string in chunks."""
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
    """Wrap the encoder `encoded` so that blob references become download links under `url`."""

    def linked(value: Any, task_id: str) -> Any:
        if type(value) is list:
            return [linked(item, task_id) for item in value]
        if type(value) is not dict:
            return value
        for link, kind in (("url", "mediaType"), ("uri", "mimeType")):  # A2A 1.0 and 0.3
            if blob := blob_at(value.get(link)):
                media = MEDIA_TYPES.get(blob.kind, "application/octet-stream")
                return {kind: media, **value, link: f"{url}/{task_id}/{blob.cid}/{blob.size}"}
        task_id = str(value.get("taskId", value.get("id", task_id)))
        return value | {key: linked(value[key], task_id) for key in TO_PARTS & value.keys()}

    def encode(value: object) -> bytes:
        data = encoded(value)
        return encoded(linked(value, "")) if SCHEME.encode() in data else data

    return encode


async def download_blob(api: Api, caller: Caller, path: str, request: Request) -> Response:
    """Serve a blob in a task's result to the client that sent the task."""
    link = _LINK.fullmatch(path)
    if link is None or request.method != "GET":
        return Response(status_code=404)

    async def read(offset: int) -> bytes:
        await settle()
        task_id = bytes.fromhex(link[1])
        return await api.call(caller, operations.get, task_id, link[2], offset=offset)

    async def pieces() -> AsyncGenerator[bytes]:
        # If the blob is evicted during the download, the error aborts the connection, so the
        # client does not mistake the partial data for the whole file.
        for offset in range(0, int(link[3]), PIECE_BYTES):
            yield await read(offset)

    with suppress(ControlError):
        if len(await read(int(link[3]) - 1)) == 1:  # verifies the size given in the URL
            return Stream(pieces(), "application/octet-stream")
    return Response(status_code=404)

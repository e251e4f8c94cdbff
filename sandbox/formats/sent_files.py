"""Stand in for the large contents of a call in its approval request.

A request is stored and sent to operators, so it is small. It names each large part of a message,
and a large HTTP body, by the reference that the node uses for stored content. That reference has
the content's size and hash, so an approval still covers exactly one content.
"""

import base64
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from identity.blobs import BlobRef, blob_at, blobs_in
from identity.cid import wasm_cid, wasm_digest
from identity.errors import Malformed
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.formats.stored_body import StoredBody

_SEND: Final = "a2a.send"
_FETCH: Final = "http-fetch.fetch"
_KEPT_BYTES_MAX: Final = 2_000  # a caption stays readable beside its file
_MEDIA_TYPES: Final = {"text": "text/plain", "data": "application/json"}
# A request without these has no reference. `\u` could spell one of the others.
_SIGNS: Final = ("akshi-blob:", "stored_body", "\\u")
_UNREADABLE: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError)


@dataclass(frozen=True, slots=True)
class SentFile:
    """Content that a request only refers to. The agent chose `name` and `media_type`."""

    name: str
    media_type: str
    size_bytes: int
    cid: str
    sha256: str


def abridge(function: str, arguments: Sequence[Any]) -> tuple[list[Any], dict[str, bytes]]:
    """Replace the large contents in a call's JSON `arguments` with references.

    Return the new arguments, and those contents by CID. Other calls are returned as they are.
    """
    contents: dict[str, bytes] = {}

    def stored(content: bytes) -> StoredBody:
        cid = wasm_cid(sha256(content).digest())
        contents[cid] = content
        return StoredBody(cid, len(content))

    def abridged_part(part: dict[str, Any]) -> dict[str, Any]:
        kind = next((key for key in ("raw", "text", "data") if key in part), None)
        # The receiver can fetch a blob that a part's data refers to, so that must stay visible.
        if kind is None or blobs_in(guest_json.write(part)):
            return part
        content = _content_of(part, kind)
        if len(content) <= _KEPT_BYTES_MAX:
            return part
        rest = {key: value for key, value in part.items() if key != kind}
        return {"url": str(BlobRef(stored(content).cid, len(content), kind)), **rest}

    with suppress(*_UNREADABLE):  # then the request stays too large
        if function == _SEND:
            parts = list(map(abridged_part, json.loads(arguments[1])))
            return [arguments[0], guest_json.write(parts)], contents
        if function == _FETCH:
            request = json.loads(arguments[0])
            text = request.pop("body", "").encode()
            if body := text or base64.b64decode(request.pop("body_base64")):
                return [guest_json.write({**request, "stored_body": str(stored(body))})], contents
    return list(arguments), {}


def _content_of(part: dict[str, Any], kind: str) -> bytes:
    if kind == "raw":
        return base64.b64decode(part[kind], altchars=b"-_", validate=True)
    return (part[kind] if kind == "text" else guest_json.write(part[kind])).encode()


def files_in(request: str) -> list[SentFile]:
    """Return the files that a canonical `request` refers to. A peer's request can be malformed."""
    may_have_files = request.startswith((f'["{_SEND}"', f'["{_FETCH}"'))
    if may_have_files and any(sign in request for sign in _SIGNS):
        with suppress(*_UNREADABLE, Malformed, MalformedInput):
            function, *_, argument, _ = json.loads(request)
            read = _message_files if function == _SEND else _body_files
            return list(read(json.loads(argument)))
    return []


def _message_files(parts: list[dict[str, Any]]) -> Iterator[SentFile]:
    for part in parts:
        own = blob_at(part.get("url"))
        for blob in blobs_in(guest_json.write(part)):
            described = part if blob == own else {}
            media_type = described.get("mediaType") or _MEDIA_TYPES.get(blob.kind, "")
            yield _file(described.get("filename", ""), media_type, StoredBody(blob.cid, blob.size))


def _body_files(request: dict[str, Any]) -> Iterator[SentFile]:
    if "stored_body" in request:
        headers = {name.lower(): value for name, value in request.get("headers", {}).items()}
        name = unquote(urlsplit(request["url"]).path.rpartition("/")[2])
        yield _file(name, headers.get("content-type", ""), StoredBody.parse(request["stored_body"]))


def _file(name: object, media_type: object, body: StoredBody) -> SentFile:
    digest = wasm_digest(body.cid).hex()
    return SentFile(str(name), str(media_type), body.size_bytes, body.cid, digest)


def pack(contents: dict[str, bytes]) -> bytes:
    """Encode the contents that `abridge` returned, to be kept while their request is pending."""
    return json.dumps({cid: data.hex() for cid, data in contents.items()}).encode()


def unpack(packed: bytes, cid: str) -> bytes:
    """Return one content from `pack`. Raises KeyError or ValueError."""
    return bytes.fromhex(json.loads(packed)[cid])

"""Host functions that extract text from an allowed file or a task attachment.

As with blobs (ADR 0028), a guest calls `http-fetch.fetch` with a special URL and the gate routes
the call here. This leaves the WIT imports of existing components unchanged. See
docs/spec/reader.md.
"""

import base64
import hashlib
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol, Self

from identity.blobs import BlobRef, blob_at
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import (
    THREAD_MS,
    CallContext,
    CallWithoutTarget,
    Effect,
    no_flow,
    require_port,
)
from sandbox.capabilities.filesystem import FilePiece, GuestPath, PathCall, ReadFile, secrets_mask
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.formats import guest_json, json_cbor
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Flow
from sandbox.rules.secrets import Mask

ORIGIN: Final = b"http://reader.akshi.internal/"
REQUEST_BYTES_MAX: Final = 128 << 10  # one message part, in base64
NAME_CHARS_MAX: Final = 255
BLOCK_MS: Final = 1.0  # event loop time charged for forwarding one block
BLOCK_BYTES: Final = 64 << 10
LISTED_BYTES_MAX: Final = 1_024  # a refused request is only parsed for its hint up to this size
AFTER_DIGITS_MAX: Final = 9


@dataclass(frozen=True, slots=True)
class DocumentSource:
    """A file to extract text from. `read` takes an offset and length, and may raise PortRefused."""

    name: str
    media_type: str
    read: Callable[[int, int], Awaitable[FilePiece]]
    as_image: bool = False  # return a smaller copy of a photo instead
    page_url: str = ""  # the address of a web page, to get its content first and its links
    table_form: str = ""  # "rows" or "cells", to return only the rows of tables


class ReaderPort(Protocol):
    """The node's jailed document reader processes."""

    async def read(self, user: object, source: DocumentSource, start: int) -> bytes:
        """Extract a document's text, starting at section `start`, and return it as JSON.

        `user` identifies the requester. Different users never share a process.
        """


@dataclass(frozen=True, slots=True)
class ReadFileText(PathCall):
    """Extract the text of an allowed file. Rules, approvals and audit treat it as a file read."""

    name = ReadFile.name

    start: int
    table_form: str = ""

    @classmethod
    def read(cls, request: object) -> Self:
        asked, start = _read_request(request, "file", "path", "as")
        if asked["as"] not in {"", "rows", "cells"}:
            raise MalformedInput('as: expected "rows" or "cells"')
        return cls(GuestPath.parse(asked["path"]), start, table_form=asked["as"])

    @classmethod
    def listed_in(cls, first: Any) -> str:
        is_short = len(first) <= LISTED_BYTES_MAX
        return cls.read(json_cbor.loads(first)).path.mount_word if is_short else ""

    @property
    def shown_arguments(self) -> tuple[str, ...]:
        return (str(self.path),)

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:
        return self.narrowed_flow(agent, context, is_file=True)

    async def perform(self, context: CallContext, target: str) -> str:
        mount = context.mount(target)
        mask = secrets_mask(context)

        async def read(offset: int, length: int) -> FilePiece:
            context.charge(THREAD_MS)
            piece = await context.in_thread(partial(mount.piece, self.path, offset, length, mask))
            context.charge(BLOCK_MS * len(piece.data) / length)
            return piece

        source = DocumentSource(str(self.path), "", read, table_form=self.table_form)
        return await _text(context, source, self.start, mask)


@dataclass(frozen=True, slots=True)
class ReadPartText(CallWithoutTarget):
    """Extract the text of an attachment: inline `data`, or a blob from the conversation."""

    name = "task.read-text"
    capability = None
    effect = Effect.READ
    flow = no_flow  # the task already has the label of the message that contains the part
    is_reread_on_replay = True
    json_bytes_max = 2 * REQUEST_BYTES_MAX

    filename: str
    media_type: str
    blob: BlobRef | None
    data: bytes
    start: int
    as_image: bool = False
    page_url: str = ""
    table_form: str = ""

    @classmethod
    def read(cls, request: object) -> Self:
        keys = ("filename", "mediaType", "raw", "url", "as", "page_url")
        asked, start = _read_request(request, "part", *keys)
        if asked["as"] not in {"", "image", "rows", "cells"}:
            raise MalformedInput('as: expected "image", "rows" or "cells"')
        blob = blob_at(asked["url"])
        try:
            data = base64.b64decode(asked["raw"], validate=True)
        except ValueError:
            raise MalformedInput("raw: expected base64") from None
        if asked["url"] and blob is None:
            raise MalformedInput(
                "url: expected one of the task's files; external links are not followed"
            )
        name = asked["filename"][-NAME_CHARS_MAX:]
        media_type = asked["mediaType"][:NAME_CHARS_MAX]
        page_url = asked["page_url"] and str(Url.parse(asked["page_url"]))
        as_image = asked["as"] == "image"
        table_form = "" if as_image else asked["as"]
        return cls(name, media_type, blob, data, start, as_image, page_url, table_form)

    @property
    def target(self) -> str:
        return self.blob.cid if self.blob else ""

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        blob = self.blob
        blobs = context.ports.blobs
        holder = context.task.id if blob is None else _holder(context, blob)

        async def read(offset: int, length: int) -> FilePiece:
            context.charge(BLOCK_MS)
            if blob is None:
                stamp = hashlib.sha256(self.data).hexdigest()
                return FilePiece(self.data[offset : offset + length], len(self.data), 0, stamp)
            if blobs is None:
                raise ActFailed(
                    FaultCode.UNAVAILABLE, "cannot read the task's file: this node stores no blobs"
                )
            data = blobs.read(holder, blob.cid, offset=offset, count=length)
            return FilePiece(data, blob.size, 0, blob.cid)

        source = DocumentSource(
            self.filename, self.media_type, read, self.as_image, self.page_url, self.table_form
        )
        return await _text(context, source, self.start, secrets_mask(context))


def _holder(context: CallContext, blob: BlobRef) -> bytes:
    """Return the ID of the task through which `blob` can be read.

    This is the current task, unless only an earlier task in its conversation has the blob.
    """
    blobs = context.ports.blobs
    conversations = context.ports.conversations
    own = context.task.id
    if blobs is None or conversations is None:
        return own
    try:
        blobs.read(own, blob.cid, offset=0, count=1)
    except PortRefused:
        context.charge(BLOCK_MS)
        return conversations.earlier_task_with(own, blob.cid) or own
    return own


def _read_request(request: object, path: str, *keys: str) -> tuple[dict[str, str], int]:
    """Parse the request body into its string fields and its numeric `after` cursor."""
    fetch = read_fetch(request)
    if (fetch.method, fetch.url.path) != ("POST", f"/{path}"):
        raise MalformedInput(
            "expected POST /file or POST /part in a request to the document reader"
        )
    asked = guest_json.read(fetch.body.decode(errors="replace"), chars_max=REQUEST_BYTES_MAX)
    known = dict.fromkeys((*keys, "after"), "")
    is_object = isinstance(asked, dict) and asked.keys() <= known.keys()
    if not is_object or not all(isinstance(value, str) for value in asked.values()):
        raise MalformedInput(
            f"expected an object with string values and only the keys {', '.join(known)}"
        )
    after = asked.get("after") or "0"
    if not (after.isascii() and after.isdecimal() and len(after) <= AFTER_DIGITS_MAX):
        raise MalformedInput("after: expected the `next` value of an earlier result")
    return known | asked, int(after)


async def _text(context: CallContext, source: DocumentSource, start: int, mask: Mask | None) -> str:
    """Extract a document's text, and return the reader's output as a JSON-encoded HTTP response.

    `start` is the section to begin at. `mask`, if given, hides secrets in the text.
    """
    task = context.task
    readers = require_port(context.ports.readers, "this node has no document reader")
    reading = readers.read((task.agent, task.originator, task.principal), source, start)
    data = await context.wait_with_clock_paused(context.waited(reading))
    context.charge(BLOCK_MS * len(data) / BLOCK_BYTES)
    if mask is not None:  # secrets in a compressed file only become visible now
        data = mask.cover(data)
        mask.report()
    body = json.dumps(data.decode(errors="replace"), ensure_ascii=False)
    return f'{{"status":200,"headers":{{}},"url":"{ORIGIN.decode()}","body":{body}}}'

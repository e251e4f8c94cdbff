"""Convert between bytes and the parts of a task's messages."""

import base64
import json
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.messenger import (
    ChatEvent,
    ChatReference,
    ContentRejected,
    IncomingFile,
    Messenger,
    get_kind,
    join_lines,
)
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.blob import operations as blobs
from identity.blobs import PIECE_BYTES, blob_at, fits_inline
from sandbox.rules.labels import LOCATION
from sandbox.rules.origins import OWNER, UNTYPED, VOICE, VOICE_NOTE, with_origin


async def file_part(node: NodeContext, data: bytes) -> dict[str, Any]:
    """Store `data` as a blob, and return a part that refers to it."""
    upload = secrets.randbits(48)
    url = ""
    for offset in range(0, len(data), PIECE_BYTES):
        piece = data[offset : offset + PIECE_BYTES]
        url = await node.call(blobs.put, upload, piece, size=len(data), offset=offset)
        await trio.lowlevel.checkpoint()
    return {"url": url} if url else {"raw": ""}


async def event_parts(
    node: NodeContext, store: ChannelStore, messenger: Messenger, event: ChatEvent
) -> list[dict[str, Any]]:
    """Return the parts for one of the owner's messages. A retry calls this again.

    Raises:
        MessengerFailed: a file could not be downloaded.
    """
    row = store.row
    limit_bytes = get_kind(row.messenger).limits.download_bytes
    for file in event.files:
        if file.size_bytes > limit_bytes:
            raise ContentRejected(f"{file.name} is larger than {limit_bytes // 10**6} MB")
    parts = []
    for reference in event.references:
        parts += await _reference_parts(node, messenger, reference, is_trusted=row.is_trusted)
    parts += await text_parts(node, event, is_trusted=row.is_trusted)
    if event.transcript:
        parts.append(await _transcript_part(node, event, is_trusted=row.is_trusted))
        if event.is_voice:
            return parts
    return parts + [await _downloaded(node, messenger, file) for file in event.files]


async def _transcript_part(
    node: NodeContext, event: ChatEvent, *, is_trusted: bool
) -> dict[str, Any]:
    if not event.is_own_voice:
        stored = await file_part(node, event.transcript.encode())
        return stored | {"filename": "transcript.txt", "mediaType": "text/plain"}
    # The file name makes the text an attachment on a node that does not know this origin.
    part = await _text_part(node, event.transcript) | {"filename": VOICE_NOTE}
    return with_origin(part, VOICE if is_trusted else "")


async def _reference_parts(
    node: NodeContext, messenger: Messenger, reference: ChatReference, *, is_trusted: bool
) -> list[dict[str, Any]]:
    origin = reference.origin if is_trusted else ""
    # The file name makes the text an attachment wherever its origin is not known or accepted.
    parts = [with_origin({"text": reference.text, "filename": "quote.txt"}, origin)]
    for file in reference.files:
        part = await _downloaded(node, messenger, file)
        # The owner's own file was an attachment when they first sent it.
        parts.append(part if origin in {OWNER, LOCATION} else with_origin(part, origin))
    return parts


async def _downloaded(
    node: NodeContext, messenger: Messenger, file: IncomingFile
) -> dict[str, Any]:
    stored = await file_part(node, await messenger.download(file))
    return stored | {"filename": file.name, "mediaType": file.media_type}


async def text_parts(
    node: NodeContext, event: ChatEvent, *, is_trusted: bool
) -> list[dict[str, Any]]:
    """Return the parts for an event's text. Only what the owner typed and saw is left unmarked."""
    whole = join_lines(event.text, event.hidden_links)
    if event.is_forwarded:
        heading = event.author and f"Forwarded from {event.author}:"
        whole = join_lines(heading, whole, event.location)
    if not whole:
        return []
    # Labels treat any part with a file name as an attachment, which is untrusted.
    if event.is_forwarded:
        stored = await file_part(node, whole.encode())
        return [stored | {"filename": "forwarded.txt", "mediaType": "text/plain"}]
    if not (is_trusted and event.is_typed):
        return [await untyped_part(node, whole, is_trusted=is_trusted)]
    parts = [await _text_part(node, event.text)]
    if event.hidden_links:
        parts.append(await untyped_part(node, event.hidden_links, is_trusted=is_trusted))
    return parts


async def untyped_part(node: NodeContext, text: str, *, is_trusted: bool) -> dict[str, Any]:
    """Return a part for a chat's text that the owner is not known to have typed."""
    part = await _text_part(node, text)
    return part | ({"metadata": UNTYPED} if is_trusted else {"filename": "untrusted-chat.txt"})


async def _text_part(node: NodeContext, text: str) -> dict[str, Any]:
    """Return a part for `text`, which is stored as a blob if it is too long for a message."""
    if fits_inline(text):
        return {"text": text}
    blob = blob_at((await file_part(node, text.encode()))["url"])
    assert blob is not None, "the text is not empty"
    return {"url": str(replace(blob, kind="text"))}


async def content_of(node: NodeContext, task_id: str, part: Mapping[str, Any]) -> bytes:
    """Return the content of a part of a task's result. A link is returned, and never fetched.

    Raises:
        NotFound: the content is no longer stored, or is malformed.
    """
    blob = blob_at(part.get("url"))
    if blob is not None:
        pieces = []
        for offset in range(0, blob.size, PIECE_BYTES):
            pieces.append(
                await node.call(blobs.get, bytes.fromhex(task_id), blob.cid, offset=offset)
            )
            await trio.lowlevel.checkpoint()
        return b"".join(pieces)
    if "raw" in part:
        try:  # A2A allows both alphabets, with or without padding
            return base64.urlsafe_b64decode(f"{part['raw']}==")
        except ValueError as malformed:
            raise NotFound("its content is not valid base64") from malformed
    if "data" in part:
        return json.dumps(part["data"], ensure_ascii=False, indent=2).encode(errors="replace")
    return str(part.get("text", part.get("url", ""))).encode(errors="replace")


def parts_in(task: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the parts of a task's open question, or else of its result."""
    if task["question"]:
        return list(task["question"]["message"]["parts"])
    artifacts = (task["result"] or {}).get("artifacts", ())
    return [part for artifact in artifacts for part in artifact["parts"]]

"""Convert a task's A2A parts to an ACP prompt, and the agent's text and patch to result parts.

This runs in the jail; see `akshi_acp.py`. Large parts are stored as blobs: docs/spec/blobs.md.
"""

from __future__ import annotations

import base64
import http.client
import json
from contextlib import closing
from pathlib import Path
from typing import Any, Dict

from akshi_agent import RefusedByNode, Task
from akshi_git import BUNDLE_PART, KEY

Json = Dict[str, Any]

INLINE_BYTES_MAX = 22 << 10  # per part, as JSON; two parts must fit in a 48 KiB result
IMAGE_BYTES_MAX = 5 << 20  # the providers' limit; a larger image is passed as a file
_BLOB = "akshi-blob:"
_BLOBS = "blobs.akshi.internal"
_PIECE_BYTES = 240 << 10
_NAME_BYTES_MAX = 200


def prompt_blocks(task: Task, attachments: Path, takes: Json) -> list[Json]:
    """Convert a task's message to Agent Client Protocol (ACP) content blocks.

    Attached files are saved under `attachments`. `takes` says whether the agent accepts images and
    links.
    """
    blocks: list[Json] = []
    for number, part in enumerate(task.parts):
        kind, data = _content(part)
        name = part.get("filename", "")
        media = part.get("mediaType", "")
        if kind == "url":
            blocks.append({"type": "resource_link", "uri": part["url"], "name": name or "link"})
        elif kind != "raw" and not name:
            blocks.append({"type": "text", "text": data.decode(errors="replace")})
        else:
            path = attachments / f"{task.id[:8]}-{number}" / _file_name(name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
            if takes.get("image") and media.startswith("image/") and len(data) <= IMAGE_BYTES_MAX:
                coded = base64.b64encode(data).decode()
                blocks.append({"type": "image", "data": coded, "mimeType": media})
            elif not takes.get("links", True):
                blocks.append({"type": "text", "text": f"An attached file: {path}"})
            else:
                blocks.append({"type": "resource_link", "uri": path.as_uri(), "name": path.name})
    return blocks


def answer_parts(text: str, patch: bytes) -> list[Json]:
    """Return the A2A message parts for an answer: `text`, and any `patch` as `changes.patch`.

    If the node refuses to store the patch, the reason is appended to the text.
    """
    files: list[Json] = []
    if patch:
        try:
            files.append({**_file(patch), "filename": "changes.patch", "mediaType": "text/x-diff"})
        except RefusedByNode as refused:
            text += f"\n\nThere is no changes.patch: {refused}"
    if _fits({"text": text}):
        return [{"text": text}, *files]
    return [{"url": _stored(text.encode()).replace("raw", "text", 1)}, *files]


def bundle_in(task: Task) -> bytes:
    """Return the git bundle attached to a push request, or empty bytes."""
    parts = (part for part in task.parts if part.get("mediaType") == BUNDLE_PART["mediaType"])
    return next((_content(part)[1] for part in parts), b"")


def git_parts(text: str, facts: Json, bundle: bytes) -> list[Json]:
    """Return the A2A message parts that answer a git fetch or push, with `facts` as metadata."""
    files = [{**_file(bundle), **BUNDLE_PART}] if bundle else []
    return [{"text": text, "metadata": {KEY: facts}}, *files]


def _file(data: bytes) -> Json:
    content = {"raw": base64.b64encode(data).decode()}
    return content if _fits(content) else {"url": _stored(data)}


def _fits(part: Json) -> bool:
    return len(json.dumps(part, ensure_ascii=False).encode()) <= INLINE_BYTES_MAX


def _content(part: Json) -> tuple[str, bytes]:
    """Return the kind of an A2A message part, such as "text" or "raw", and its content as bytes.

    A part that refers to the node's blob store is downloaded. Any other URL gives ("url", b"").
    """
    if "text" in part:
        return "text", part["text"].encode(errors="replace")
    if "data" in part:
        return "data", json.dumps(part["data"], ensure_ascii=False).encode(errors="replace")
    if "raw" in part:
        # Accepts standard base64 as well.
        return "raw", base64.b64decode((part["raw"] + "==").replace("-", "+").replace("_", "/"))
    if not part["url"].startswith(_BLOB):
        return "url", b""
    kind, cid, size = part["url"][len(_BLOB) :].split("/")
    offsets = range(0, int(size), _PIECE_BYTES)
    return kind, b"".join(_request("GET", f"/{cid}/{offset}") for offset in offsets)


def _file_name(given: str) -> str:
    name = given.replace("\\", "/").replace("\0", "").rpartition("/")[2]
    name = name.encode(errors="replace")[-_NAME_BYTES_MAX:].decode(errors="ignore")
    return name if name.strip(".") else "file"


def _stored(data: bytes) -> str:
    """Upload `data` to the node's blob store, and return the blob's URL."""
    url = b""
    for offset in range(0, len(data), _PIECE_BYTES):
        url = _request("PUT", f"/{len(data)}/{offset}", data[offset : offset + _PIECE_BYTES])
    return url.decode()


def _request(method: str, path: str, body: bytes | None = None) -> bytes:
    with closing(http.client.HTTPConnection(_BLOBS)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        data = response.read()
    if response.status != 200:
        raise RefusedByNode(json.loads(data)["error"]["message"])
    return data

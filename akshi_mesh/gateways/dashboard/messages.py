"""Prepare the parts of a message for a page: its data, its files, and the diff of its patch."""

import base64
import json
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, ControlError, NotFound
from akshi_mesh.features.blob import operations as blob_operations
from akshi_mesh.gateways.dashboard.view import View
from akshi_mesh.http.server import Stream
from akshi_mesh.presentation.diff import BYTES_MAX, Diff, is_patch, read_diff
from identity.blobs import PIECE_BYTES, blob_at, kind_of
from sandbox.formats.file_names import for_saving

DIFF_LINES_MAX: Final = 2_000
_NUMBER: Final = re.compile(r"[0-9]{1,16}")
_BYTES: Final = "application/octet-stream"
_UNSAFE_START: Final = re.compile(r"^[ .-]+")  # of a hidden file, or of a command's option

Parts = Sequence[Mapping[str, Any]]


def path_of(target: str, context_id: str = "") -> str:
    """Return the dashboard URL path of a chat with the agent `target`.

    Without a `context_id`, the path opens a new chat.
    """
    query = f"?c={quote(context_id, '')}" if context_id else ""
    return f"/chat/{quote(target, safe='/:')}{query}"


def number_in(view: View, name: str) -> int:
    """Return the integer query parameter `name`, or raise BadRequest."""
    if not _NUMBER.fullmatch(text := view.query.get(name, "")):
        raise BadRequest(f"{name}: expected a number")
    return int(text)


def shown_parts(parts: Parts, address: str) -> dict[str, Any]:
    """Return the template variables that list a chat message's JSON data, files and URLs.

    `address` is the prefix of the files' download links.
    """
    files = (
        (_name_of(part), f"{address}part={number}")
        for number, part in enumerate(parts)
        if "raw" in part or blob_at(part.get("url"))
    )
    return {
        "data": [json.dumps(part["data"], ensure_ascii=False) for part in parts if "data" in part],
        "files": list(files),
        "urls": [part["url"] for part in parts if kind_of(part) == "url"],
    }


async def diff_in(view: View, task_id: str, parts: Parts) -> Diff | None:
    """Return the parsed patch among a result's parts, or None if there is no readable patch."""
    if (part := next(filter(is_patch, parts), None)) is None:
        return None
    data = b""
    try:
        if (blob := blob_at(part.get("url"))) is None:
            data = base64.b64decode(part["raw"])
        else:
            task = bytes.fromhex(task_id)
            for at in range(0, min(blob.size, BYTES_MAX + 1), PIECE_BYTES):
                data += await view.call(blob_operations.get, task, blob.cid, offset=at)
    except ControlError, ValueError:  # the download button reports the error
        return None
    return read_diff(data, lines_max=DIFF_LINES_MAX) if data else None


async def file_in(view: View, task_id: str, parts: Parts) -> Response:
    """Serve the attachment whose index in `parts` is given by the `part` query parameter.

    It is sent as a download, so that browsers never render it.
    """
    if (number := number_in(view, "part")) >= len(parts):
        raise NotFound("this message has no such file")
    part = parts[number]
    if (blob := blob_at(part.get("url"))) is None:
        response = Response(base64.b64decode(part.get("raw", "")), media_type=_BYTES)
        return as_download(response, _name_of(part))
    task = bytes.fromhex(task_id)
    return await download(
        lambda at: view.call(blob_operations.get, task, blob.cid, offset=at),
        blob.size,
        _name_of(part),
    )


async def download(read: Callable[[int], Awaitable[bytes]], size_bytes: int, name: str) -> Response:
    """Stream a file to be saved as `name`. `read` returns its piece at an offset."""
    first = await read(0)  # before streaming, so that a failure can still show an error page

    async def pieces() -> AsyncGenerator[bytes]:
        yield first
        offset = len(first)
        with suppress(ControlError):  # the browser sees that bytes are missing
            while offset < size_bytes and (piece := await read(offset)):
                yield piece
                offset += len(piece)

    response = Stream(pieces(), _BYTES)
    response.headers["content-length"] = str(size_bytes)
    return as_download(response, name)


def as_download(response: Response, name: str) -> Response:
    """Make browsers save `response` under a sanitized form of `name`."""
    encoded = quote(_safe_name(name))
    response.headers["content-disposition"] = f"attachment; filename*=UTF-8''{encoded}"
    return response


def _safe_name(name: str) -> str:
    return _UNSAFE_START.sub("_", for_saving(name[-100:], " .()+-"))


def _name_of(part: Mapping[str, Any]) -> str:
    unnamed = {"text": "long text.txt", "data": "data.json"}.get(kind_of(part), "file")
    return _safe_name(str(part.get("filename") or unnamed))

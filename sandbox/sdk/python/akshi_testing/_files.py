"""The attachments of a test's task: their parts, their blobs and their text."""

import base64
import importlib
import mimetypes
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from akshi_testing._abi import response_of

BLOBS = "http://blobs.akshi.internal/"
READ_PART = "http://reader.akshi.internal/part"
_PIECE_BYTES = 240 << 10  # per read of a blob


def file_parts(files: Iterable[Path | str]) -> Iterator[dict[str, str]]:
    for path in map(Path, [files] if isinstance(files, str | Path) else files):
        guessed, compression = mimetypes.guess_type(path)
        media_type = guessed if guessed and not compression else "application/octet-stream"
        raw = base64.b64encode(path.read_bytes()).decode()
        yield {"raw": raw, "filename": path.name, "mediaType": media_type}


def transfer_blob(blobs: list[bytearray], request: dict[str, Any]) -> str:
    """Write or read a piece of a large part (docs/spec/blobs.md). A blob's ID is its index."""
    size_or_id, offset = map(int, request["url"].removeprefix(BLOBS).split("/"))
    if request["method"] == "PUT":
        if offset == 0:
            blobs.append(bytearray())
        blobs[-1] += base64.b64decode(request["body_base64"])
        body = {"body": f"akshi-blob:raw/{len(blobs) - 1}/{size_or_id}"}
    else:
        piece = blobs[size_or_id][offset : offset + _PIECE_BYTES]
        body = {"body_base64": base64.b64encode(piece).decode()}
    return response_of(**body)


def read_text(blobs: list[bytearray], asked: dict[str, str]) -> str:
    """Answer `akshi.files.text` with the node's document reader (docs/spec/reader.md)."""
    if "url" in asked:
        data = bytes(blobs[int(asked["url"].split("/")[1])])
    else:
        data = base64.b64decode(asked.get("raw", ""))
    try:
        # With an import statement, a type checker would read the node's source.
        reader = importlib.import_module("akshi_mesh.authoring.mock_reader")
    except ModuleNotFoundError as missing:
        raise ImportError(
            "the mock host needs the full package akshi-mesh to read a document, because the "
            "client has no parsers: pip install PATH/TO/akshi-mesh"
        ) from missing
    return response_of(body=reader.read_text(data, asked))

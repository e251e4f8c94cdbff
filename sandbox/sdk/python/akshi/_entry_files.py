"""Read and upload the files of journal entries, in pieces. Imported on first use."""

import io
import json
import os
from collections.abc import Iterator
from functools import partial
from typing import Any

from akshi_schema.files import File, is_file
from akshi_values import Json
from akshi_values import is_file as is_file_part

from akshi._files import files
from akshi._filesystem import _Blocks
from akshi._host import _PIECE_BYTES, runtime
from akshi._http import _JOURNALS, _fetch


def new_file(source: Any, *, name: str | None = None, media_type: str | None = None) -> File:
    """Return a file to attach. Unlike the client's, its source can be a task's attachment."""
    if is_file(source) or not (isinstance(source, dict) and is_file_part(source)):
        return File(source, name=name, media_type=media_type)
    file = File(
        b"", name=name or source.get("filename"), media_type=media_type or source.get("mediaType")
    )
    file.source = source
    return file


def open_file(journal: str, place: str, index: int) -> io.BufferedReader:
    def ask(path: str, **more: int) -> bytes:
        body = json.dumps({"journal": journal, "place": place, "index": index, **more})
        return _fetch(f"{_JOURNALS}/{path}", method="POST", body=body).body

    found = json.loads(ask("file-open"))
    read = runtime.bound(lambda offset: ask("file-read", offset=offset))
    raw = _Blocks(found["size_bytes"], _PIECE_BYTES, read)
    # It has no `name`, because libraries would take the writer's choice for a local path.
    file = io.BufferedReader(raw)
    vars(file).update(filename=found.pop("name"), **found)
    return file


def upload(journal: str, given: Any) -> Json:
    """Send a file to the node, and return its upload, name and type."""
    file = given if is_file(given) else new_file(given)
    url = f"{_JOURNALS}/file-write/{journal}/"
    name = ""
    pieces = _pieces(file)
    with runtime.state().uploading:
        last = next(pieces, b"")
        for piece in pieces:
            name = _fetch(url + name, method="PUT", body=last).text
            last = piece
        name = _fetch(url + name, method="POST", body=last).text
    return {"upload": name, "name": file.name, "media_type": file.media_type}


def _pieces(file: Any) -> Iterator[bytes]:
    source = open_file(file.journal, file.place, 0) if file.source is None else file.source
    if isinstance(source, dict):
        yield from files.pieces(source)
    elif isinstance(source, str | os.PathLike):
        with open(source, "rb") as stream:  # noqa: PTH123 - pathlib is slow to import in an agent
            yield from iter(partial(stream.read, _PIECE_BYTES), b"")
    else:
        source = io.BytesIO(source) if isinstance(source, bytes | bytearray) else source
        if hasattr(source, "seekable") and source.seekable():
            source.seek(0)
        elif file.is_consumed:
            raise ValueError(f"could not attach {file.name!r} again: its stream has been read")
        file.is_consumed = True
        while piece := source.read(_PIECE_BYTES):
            if isinstance(piece, str):
                raise TypeError(f"could not attach {file.name!r}: open it in binary mode")
            yield bytes(piece)

"""Read and upload the files of journal entries. This module is imported on first use.

A file can be much larger than the agent's memory, and one host call carries at most `_PIECE_BYTES`.
So a file never passes as a whole. The calls are requests to reserved URLs, which the node serves in
`features/files/task_files.py`. Spec: docs/spec/agent-abi.md.

To read, the agent calls `file-open`, which returns the file's description and lets this task read
it. The result is a seekable stream that calls `file-read` for each piece that is not in its cache.

To write, the agent sends the pieces in order to `file-write`. The first call returns a name for the
upload, which the later calls repeat. Every piece is a PUT, except that the last one is a POST. An
upload does nothing until another call attaches it to an entry or a record, and that call also
reports whether the node could store the file. The node discards unattached uploads with the task.
"""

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

_NEW_UPLOAD = ""  # in place of an upload's name, this makes the node start one


def new_file(source: Any, *, name: str | None = None, media_type: str | None = None) -> File:
    """Return a file to attach. Unlike the client's, its source can be a task's attachment."""
    if is_file(source) or not (isinstance(source, dict) and is_file_part(source)):
        return File(source, name=name, media_type=media_type)
    # `File` is shared with the client and rejects an attachment, so its source is set afterwards.
    file = File(
        b"", name=name or source.get("filename"), media_type=media_type or source.get("mediaType")
    )
    file.source = source
    return file


def open_file(journal: str, place: str, index: int) -> io.BufferedReader:
    """Open the file number `index` of the entry at `place`, with its description as attributes."""
    address = {"journal": journal, "place": place, "index": index}

    def read_piece(offset: int) -> bytes:
        return _post("file-read", {**address, "offset": offset})

    description = json.loads(_post("file-open", address))
    # A library may read from one of its own threads, which belongs to no task.
    raw = _Blocks(description["size_bytes"], _PIECE_BYTES, runtime.bound(read_piece))
    file = io.BufferedReader(raw)
    # It has no `name`, because libraries would take the writer's choice for a local path.
    description["filename"] = description.pop("name")
    vars(file).update(description)
    return file


def _post(call: str, fields: Json) -> bytes:
    return _fetch(f"{_JOURNALS}/{call}", method="POST", body=json.dumps(fields)).body


def upload(journal: str, given: Any) -> Json:
    """Send a file to the node, and return its upload, name and type."""
    file = given if is_file(given) else new_file(given)
    url = f"{_JOURNALS}/file-write/{journal}/"
    upload_name = _NEW_UPLOAD
    pieces = _pieces(file)
    # The node cancels a task's upload when the task starts another one, so threads take turns.
    with runtime.state().uploading:
        # A stream's length is unknown, so each piece is held back until it is known whether another
        # one follows. An empty file is sent as one empty piece.
        held = next(pieces, b"")
        for piece in pieces:
            upload_name = _fetch(url + upload_name, method="PUT", body=held).text
            held = piece
        upload_name = _fetch(url + upload_name, method="POST", body=held).text
    return {"upload": upload_name, "name": file.name, "media_type": file.media_type}


def _pieces(file: Any) -> Iterator[bytes]:
    """Yield the content of a `File`, whatever its source is."""
    source = file.source
    if source is None:  # a file that was read from a record, where it is its patch's only file
        yield from _stream_pieces(file, open_file(file.journal, file.place, 0))
    elif isinstance(source, dict):  # a task's attachment; see `new_file`
        yield from files.pieces(source)
    elif isinstance(source, str | os.PathLike):
        with open(source, "rb") as stream:  # noqa: PTH123 - pathlib is slow to import in an agent
            yield from iter(partial(stream.read, _PIECE_BYTES), b"")
    elif isinstance(source, bytes | bytearray):
        yield from _stream_pieces(file, io.BytesIO(source))
    else:
        yield from _stream_pieces(file, source)


def _stream_pieces(file: Any, stream: Any) -> Iterator[bytes]:
    # The same `File` may be attached twice. A pipe would then silently yield an empty file.
    if hasattr(stream, "seekable") and stream.seekable():
        stream.seek(0)
    elif file.is_consumed:
        raise ValueError(f"could not attach {file.name!r} again: its stream has been read")
    file.is_consumed = True
    while piece := stream.read(_PIECE_BYTES):
        if isinstance(piece, str):
            raise TypeError(f"could not attach {file.name!r}: open it in binary mode")
        yield bytes(piece)

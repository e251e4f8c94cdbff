"""A task's attachments, and the blobs that hold the large parts of a message."""

import base64
import copy
import io
import json
from collections.abc import Iterator

from akshi_values import Document, Json, Parts, is_file
from wit_world.imports import http_fetch as _http_fetch

from akshi._host import _PIECE_BYTES, _base64, _joined, _plain, runtime
from akshi._http import _BLOBS, _fetch

_PARTS_MAX = 64
_PARTS_BYTES_MAX = 48 << 10  # as JSON; longer parts become blobs
_READER = "http://reader.akshi.internal"


class files:
    """Read a task's attachments and create files for its result, up to 32 MiB each.

    This needs no capability.
    """

    @staticmethod
    def read(part: Json) -> bytes:
        """Return the contents of an attachment from `task.files`."""
        whole = io.BytesIO()
        whole.writelines(files.pieces(part))
        return whole.getvalue()

    @staticmethod
    def pieces(part: Json) -> Iterator[bytes]:
        """Yield the contents of an attachment in chunks, for files too large to fit in memory."""
        if "raw" in part:
            yield base64.b64decode(part["raw"])
            return
        if not part.get("url", "").startswith("akshi-blob:"):
            raise ValueError("this part is not a file; pass an item from task.files")
        _, cid, size = part["url"].split("/")
        for offset in range(0, int(size), _PIECE_BYTES):
            yield _fetch(f"{_BLOBS}/{cid}/{offset}").body

    @staticmethod
    def text(file: str | Json, *, after: str = "") -> Document:
        """Extract the text of a PDF, office document, email, web page, spreadsheet or text file.

        Unreadable content does not raise an error. The result's `notes` explain what is missing.

        Args:
            file: An item from `task.files`, or a path in an allowed directory. A path needs the
                `filesystem` capability.
            after: To continue reading a long document, the `next` value of the previous result.
        """
        return _document(file, {"after": after})

    @staticmethod
    def part(data: bytes, filename: str = "", media_type: str = "") -> Json:
        """Create a file part, to return in a list from `answer` or to pass to `a2a.send`."""
        named = {"filename": filename, "mediaType": media_type}
        part = {key: text for key, text in named.items() if text}
        if len(data) <= _PARTS_BYTES_MAX:
            return part | {"raw": _base64(data)}
        return part | {"url": _stored(data)}

    @staticmethod
    def image(part: Json) -> Json:
        """Load an attachment from `task.files` in the format that prompts use for images."""
        if "raw" in part or not part.get("url", "").startswith("akshi-blob:"):
            return {key: part[key] for key in ("raw", "url", "mediaType") if key in part}
        raw = _joined(map(_base64, files.pieces(part)))  # full chunks need no base64 padding
        return {"raw": raw, "mediaType": part.get("mediaType")}


def _parts(message: str | Parts) -> Parts:
    return [{"text": message}] if isinstance(message, str) else message


def _loaded(parts: Parts) -> Parts:
    """Inline any text and data parts that were stored as blobs. Files are read on demand."""
    for part in parts:
        kind = part.get("url", "").partition("/")[0]
        if kind in ("akshi-blob:text", "akshi-blob:data"):
            text = files.read(part).decode()
            del part["url"]
            part.update({"text": text} if kind.endswith("text") else {"data": json.loads(text)})
    return parts


def _written(parts: Parts) -> str:
    """Serialize `parts` as JSON, moving the largest into blobs until the rest fits."""
    parts = list(map(copy.copy, parts))
    # Encoding is the main cost of a large result, so its data is encoded only once.
    data = {
        at: _encode_data(part)
        for at, part in enumerate(parts)
        if isinstance(part, dict) and "data" in part
    }
    if sum(map(len, data.values())) <= _PARTS_BYTES_MAX:
        if len(text := json.dumps(parts)) <= _PARTS_BYTES_MAX:
            return text
        del text  # agents have little memory
    if len(parts) > _PARTS_MAX:  # the node refuses this many, so store none of them
        return json.dumps([{"text": ""}] * (_PARTS_MAX + 1))
    encoders: Json = {"text": str.encode, "raw": base64.b64decode, "data": None}
    sizes = [
        len(_compact(part | {"data": 0})) + len(data[at]) if at in data else len(_compact(part)) + 1
        for at, part in enumerate(parts)
    ]
    for at, part in sorted(enumerate(parts), key=lambda pair: -sizes[pair[0]]):
        kind = next((kind for kind in encoders if part.get(kind)), None)
        if sum(sizes) >= _PARTS_BYTES_MAX and kind is not None:
            content = part.pop(kind)
            url = _stored(data.pop(at) if kind == "data" else encoders[kind](content))
            part["url"] = url.replace("raw", kind, 1)
            sizes[at] = len(_compact(part)) + 1
    return _compact(parts).decode()


def _encode_data(part: Json) -> bytes:
    """Return the JSON of a part's data, which is replaced with plain values if necessary."""
    try:
        return getattr(part, "encoded", b"") or _compact(part["data"])
    except TypeError:
        part["data"] = _plain(part["data"])
        return _compact(part["data"])
    except UnicodeEncodeError:  # the node explains a lone surrogate, but does not look into blobs
        if len(escaped := json.dumps(part["data"])) > _PARTS_BYTES_MAX:
            raise
        return escaped.encode()


def _compact(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _stored(data: bytes) -> str:
    """Store a blob, and return its URL (docs/spec/blobs.md)."""
    return _stored_file(io.BytesIO(data), len(data))


def _stored_file(file: io.BufferedIOBase, size: int) -> str:
    """Like `_stored`, for an open file that need not fit into memory."""
    with runtime.state().uploading:
        for at in range(0, size, _PIECE_BYTES):
            reply = _fetch(f"{_BLOBS}/{size}/{at}", method="PUT", body=file.read(_PIECE_BYTES))
    return str(reply.text)


def _document(file: str | Json, options: Json) -> Document:
    return Document.read(_ask_reader(file, options))


def _ask_reader(file: str | Json, options: Json) -> Json:
    """Call the document reader (docs/spec/reader.md)."""
    if isinstance(file, str):
        url = f"{_READER}/file"
        asked = {"path": file}
    elif is_file(file):
        keys = ("raw", "url", "filename", "mediaType")
        url = f"{_READER}/part"
        asked = {key: file[key] for key in keys if file.get(key)}
    else:
        raise ValueError("this part is not a file; pass an item from task.files")
    request = {"url": url, "method": "POST", "body": json.dumps(asked | options)}
    answer = json.loads(runtime.call(_http_fetch.fetch, json.dumps(request)))
    result: Json = json.loads(answer["body"])
    return result

"""Encode a batch's inputs as message parts, and remember where each one came from."""

import hashlib
import json
from array import array
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from akshi_mesh.api.connection import Waits
from akshi_mesh.client.batch.api import MapResult, describe_input
from akshi_mesh.client.batch.frames import rows_of
from akshi_mesh.client.batch.inputs import InputFile, encode_part, literal_part
from akshi_mesh.client.files import checked_size, upload_file
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.values import to_json
from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX, BlobRef
from identity.cid import wasm_cid
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json


class FileAttachment(NamedTuple):
    """A file that is an input. The state file has only its name and hash, not its content."""

    path: Path
    name: str
    blob: BlobRef

    @classmethod
    def read(cls, path: Path) -> FileAttachment:
        """Hash a file. Raises UsageError or OSError if it cannot be attached."""
        size_bytes = checked_size(path)
        if not path.is_file():  # a pipe could not be read again for the upload
            raise UsageError(f"{str(path)!r} is not a regular file", hint="pass one Path per file")
        with path.open("rb") as file:
            blob = BlobRef(wasm_cid(hashlib.file_digest(file, "sha256").digest()), size_bytes)
        return cls(path.absolute(), path.name.encode(errors="replace").decode(), blob)

    @property
    def part(self) -> dict[str, Any]:
        """The message part, without the media type, which depends on the machine."""
        return {"filename": self.name} | (
            {"url": str(self.blob)} if self.blob.size else {"raw": ""}
        )

    async def upload(self, requests: RequestSender) -> dict[str, Any]:
        """Upload the file and return its part. Raises UsageError if it is gone or has changed."""
        part = await upload_file(requests, self.path)
        if part.get("url") != self.part.get("url"):
            raise UsageError(f"{str(self.path)!r} changed while the batch ran, and was not sent")
        return part


class InputSource:
    """The inputs of one run. Pass each item to `encode` before reading the next.

    Their origins are not in the state file, because an input may move between runs.
    """

    def __init__(self, inputs: Iterable[object], waits: Waits) -> None:
        self.files: dict[int, FileAttachment] = {}  # by index
        self._waits = waits
        self._inputs = inputs
        self._lines = array("Q")

    def __iter__(self) -> Iterator[object]:
        if isinstance(self._inputs, str | bytes | Mapping | Path):
            kind = type(self._inputs).__name__
            raise TypeError(f"expected an iterable of inputs, not a single {kind}")
        return rows_of(self._inputs)

    async def encode(self, index: int, value: Any) -> bytes:
        """Return an input's message part as JSON, or raise UsageError."""
        if isinstance(self._inputs, InputFile):  # it yields encoded parts
            self._lines.append(self._inputs.line)
            return bytes(value)
        try:
            if isinstance(value, Path):
                self.files[index] = await self._waits.run(partial(FileAttachment.read, value))
                return encode_part(self.files[index].part)
            data = guest_json.read(guest_json.write(to_json(value)), chars_max=BLOB_BYTES_MAX)
            return encode_part(literal_part(data) if isinstance(value, str) else {"data": data})
        except (TypeError, MalformedInput, OSError, UsageError) as failure:
            hint = failure.hint if isinstance(failure, UsageError) else ""
            raise UsageError(f"input {index}: {failure}; nothing was sent", hint=hint) from failure

    def describe(self, index: int) -> str:
        """Name an input in an error message."""
        file = self.files.get(index)
        return describe_input(index, self._line(index), file.name if file else None)

    def with_origin(self, result: MapResult) -> MapResult:
        """Return a copy of `result` that says where its input came from."""
        result = result.copy()
        if file := self.files.get(result["index"]):
            result["input_file"] = file.name
        if "error" in result and (line := self._line(result["index"])):
            result["line"] = line
        return result

    def _line(self, index: int) -> int | None:
        return self._lines[index] if index < len(self._lines) else None


def is_same_input(part: bytes, other: bytes) -> bool:
    """Compare two inputs, ignoring the order of keys and what release 0.9 encoded differently."""
    return _comparable(part) == _comparable(other)


def _comparable(encoded: bytes) -> str:
    part = json.loads(encoded)
    match part:
        case {"text": text}:  # without the mark of `literal_part`
            part = {"text": text}
        case {"data": row, "metadata": {"akshi": {"csv": delimiter}}}:
            part["metadata"] = {"akshi": {"csv": delimiter}}  # `readings` depend on other rows
            part["data"] = {_with_lf(name): _with_lf(cell) for name, cell in row.items()}
    return json.dumps(part, sort_keys=True).replace('"NaT"', "null")  # a missing time in pandas


def _with_lf(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")

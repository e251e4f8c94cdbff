"""Encode a batch's inputs as message parts, and remember where each one came from."""

import json
from array import array
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from akshi_mesh.client.batch.api import MapResult, describe_input
from akshi_mesh.client.batch.inputs import InputFile, encode_part, literal_part
from akshi_mesh.client.values import to_json
from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json


class InputSource:
    """The inputs of one run. Pass each item to `encode` before reading the next.

    Their origins are not in the state file, because an input may move between runs.
    """

    def __init__(self, inputs: Iterable[object]) -> None:
        self._inputs = inputs
        self._lines = array("Q")

    def __iter__(self) -> Iterator[object]:
        if isinstance(self._inputs, str | bytes | Mapping):
            kind = type(self._inputs).__name__
            raise TypeError(f"expected an iterable of inputs, not a single {kind}")
        return iter(self._inputs)

    def encode(self, index: int, value: Any) -> bytes:
        """Return an input's message part as JSON, or raise UsageError."""
        if isinstance(self._inputs, InputFile):  # it yields encoded parts
            self._lines.append(self._inputs.line)
            return bytes(value)
        try:
            data = guest_json.read(guest_json.write(to_json(value)), chars_max=BLOB_BYTES_MAX)
            return encode_part(literal_part(data) if isinstance(value, str) else {"data": data})
        except (TypeError, MalformedInput) as failure:
            raise UsageError(f"input {index}: {failure}; nothing was sent") from failure

    def describe(self, index: int) -> str:
        """Name an input in an error message."""
        return describe_input(index, self._line(index))

    def with_origin(self, result: MapResult) -> MapResult:
        """Return a copy of `result` that says where its input came from."""
        result = result.copy()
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
        case {"data": row, "metadata": {"akshi": {"csv": _}}}:
            part["data"] = {_with_lf(name): _with_lf(cell) for name, cell in row.items()}
    return json.dumps(part, sort_keys=True)


def _with_lf(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")

"""Put the contents of blobs into A2A responses, for clients that do not follow links.

Encoding and redacting megabytes at once would block the event loop. So the response is encoded
with a random placeholder for each content, and the contents are encoded in chunks and spliced in.
They need no redaction, because the blob store refuses anything that contains a secret.
"""

import re
import secrets
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import trio

from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.features.blob import operations
from akshi_mesh.gateways.a2a.large import TO_PARTS
from identity.blobs import PIECE_BYTES, BlobRef, blob_at
from sandbox.errors import MalformedInput
from sandbox.formats import long_json
from sandbox.formats.a2a.protocol import Json
from sandbox.pacing.rate import settle

CONTENT_BYTES_MAX: Final = 4 << 20  # per response or event; the remaining parts stay links
RESPONSE_BYTES_MAX: Final = 6 << 20  # those contents as JSON, with space for base64 and escapes
# The JavaScript SDK refuses an event above 4 MiB. The rest of an event came in one envelope.
EVENT_BYTES_MAX: Final = (4 << 20) - (128 << 10)
VALUES_MAX: Final = 1 << 19  # per data part; bounds the memory for validating it
_ONE_LINE: Final = bytes.maketrans(b"\r\n", b"  ")  # a line break would end a server-sent event
_PLACEHOLDER: Final = re.compile(rb'("inline-[0-9a-f]{32}"|\{"object-[0-9a-f]{32}":0\})')


class Inliner:
    """Encodes A2A results, preparing at most one large result per client at a time."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._turns = defaultdict[str, trio.Lock](trio.Lock)

    async def encode(
        self, caller: Caller, result: Json, encoded: Callable[[Json], bytes], *, is_event: bool
    ) -> bytes:
        """Return `encoded(result)`, with contents in place of blob references where possible.

        A blob that is too large, malformed or no longer stored keeps its reference.
        """
        blobs: list[tuple[Json, BlobRef, str]] = []
        result = result if caller.gets_links else _copied(result, "", blobs)
        if not blobs:
            return encoded(result)
        contents: dict[bytes, bytes] = {}
        content_room = CONTENT_BYTES_MAX
        json_room = EVENT_BYTES_MAX if is_event else RESPONSE_BYTES_MAX
        async with self._turns[caller.name]:
            for part, blob, task_id in sorted(blobs, key=lambda found: found[1].size):
                content_room -= blob.size
                if content_room < 0:
                    break
                with suppress(ControlError, MalformedInput, ValueError):
                    data = await self._read(caller, task_id, blob)
                    content = await _as_json(blob.kind, data, json_room)
                    json_room -= len(content)
                    contents[_insert_placeholder(part, blob.kind, content)] = content
        pieces = _PLACEHOLDER.split(encoded(result))
        return b"".join(contents.get(piece, piece) for piece in pieces)

    async def _read(self, caller: Caller, task_id: str, blob: BlobRef) -> bytes:
        pieces = []
        holder = bytes.fromhex(task_id)
        for at in range(0, blob.size + 1, PIECE_BYTES):
            await settle()
            pieces.append(await self._api.call(caller, operations.get, holder, blob.cid, offset=at))
        if sum(map(len, pieces)) != blob.size:
            raise MalformedInput("the reference has the wrong size")
        return b"".join(pieces)


def _copied(value: Any, task_id: str, blobs: list[tuple[Json, BlobRef, str]]) -> Any:
    """Copy an A2A result down to its parts, and append those that refer to blobs to `blobs`."""
    if type(value) is list:
        return [_copied(item, task_id, blobs) for item in value]
    if type(value) is not dict:
        return value
    task_id = str(value.get("taskId", value.get("id", task_id)))
    copy = value | {key: _copied(value[key], task_id, blobs) for key in TO_PARTS & value.keys()}
    if "url" in copy and (blob := blob_at(copy["url"])):
        blobs.append((copy, blob, task_id))
    return copy


async def _as_json(kind: str, data: bytes, bytes_max: int) -> bytes:
    """Return a blob's content as one JSON value. Raises MalformedInput or UnicodeDecodeError."""
    content = data if kind == "raw" else data.decode()
    if kind != "data":
        return (await long_json.write(content, bytes_max=bytes_max)).encode()
    # An agent chose these bytes. Unchecked, they could add fields to the response.
    value = await long_json.read(data, values_max=VALUES_MAX)
    if value is None or len(data) > bytes_max:
        raise MalformedInput("the data is not JSON, or is too long")
    if b"NaN" in data or b"Infinity" in data:
        await long_json.write(value)  # refuses these as numbers, which only Python can parse
    return data.translate(_ONE_LINE).strip()


def _insert_placeholder(part: Json, kind: str, content: bytes) -> bytes:
    """Replace the reference in `part` with a placeholder, and return the placeholder as JSON."""
    del part["url"]
    token = secrets.token_hex(16)
    if content.startswith(b"{"):  # A2A 0.3 wraps data that is not an object
        part[kind] = {f"object-{token}": 0}
        return f'{{"object-{token}":0}}'.encode()
    part[kind] = f"inline-{token}"
    return f'"inline-{token}"'.encode()

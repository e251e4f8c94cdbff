"""References to blobs: parts of a message that do not fit into an envelope.

Spec: docs/spec/blobs.md.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import islice
from json import dumps
from typing import Final

SCHEME: Final = "akshi-blob:"
BLOB_BYTES_MAX: Final = 32 << 20
PIECE_BYTES: Final = 48 << 10  # fits a message of a link, and in hex a request to the API
INLINE_BYTES_MAX: Final = 58 << 10  # of parts as JSON: an envelope has room for these
NAMED_MAX: Final = 64  # as many as a message has parts
_QUOTED: Final = re.compile(r'"akshi-blob:(raw|text|data)/(bafkrei[a-z2-7]{52})/([1-9][0-9]{0,7})"')


@dataclass(frozen=True, slots=True)
class BlobRef:
    """A blob, as the `url` of a part names it. `kind` is the field that it stands for."""

    cid: str
    size: int
    kind: str = "raw"

    def __str__(self) -> str:
        return f"{SCHEME}{self.kind}/{self.cid}/{self.size}"


def blobs_in(json: str) -> list[BlobRef]:
    """Return the blobs that a JSON text names."""
    found = islice(_QUOTED.finditer(json), NAMED_MAX)
    return [BlobRef(one[2], int(one[3]), one[1]) for one in found]


def blob_at(url: object) -> BlobRef | None:
    """Return the blob that `url` names, or None for any other value."""
    return next((blob for blob in blobs_in(f'"{url}"') if str(blob) == url), None)


def fits_inline(content: object) -> bool:
    """Return whether an envelope has room for this JSON value."""
    if isinstance(content, str) and len(content) < INLINE_BYTES_MAX // 8:  # no escape is as long
        return True
    compact = dumps(content, ensure_ascii=False, separators=(",", ":"))
    return len(compact.encode()) <= INLINE_BYTES_MAX


def kind_of(part: Mapping[str, object]) -> str:
    """Return the field that has the content of a part, or that its blob stands for."""
    blob = blob_at(part.get("url"))
    return (
        blob.kind if blob else next((key for key in ("text", "raw", "data") if key in part), "url")
    )


def uploader(client: str | None) -> bytes:
    """Return the holder of the uploads of a program, or of the owner; no task id is as long."""
    return f"uploads of {client or ''}".ljust(33).encode()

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
COUNTED_BYTES_MIN: Final = 256 << 10  # limits a node to 16,384 blobs, which take 3 ms to sum
PIECE_BYTES: Final = 48 << 10  # fits in one link message or, as hex, in one API request
INLINE_BYTES_MAX: Final = 58 << 10  # the largest JSON content that fits in an envelope
NAMED_MAX: Final = 64  # the maximum number of parts in a message
NAMED_BYTES_MAX: Final = 4 * BLOB_BYTES_MAX  # per message; must fit within an account's quota
_QUOTED: Final = re.compile(r'"akshi-blob:(raw|text|data)/(bafkrei[a-z2-7]{52})/([1-9][0-9]{0,7})"')


@dataclass(frozen=True, slots=True)
class BlobRef:
    """A reference to a blob: message content that is stored separately, addressed by its hash.

    The reference goes in the `url` field of an A2A message part. `kind` names the field that would
    otherwise hold the content, such as "text" or "raw".
    """

    cid: str
    size: int
    kind: str = "raw"

    def __str__(self) -> str:
        return f"{SCHEME}{self.kind}/{self.cid}/{self.size}"


def blobs_in(json: str) -> list[BlobRef]:
    """Return the blob references in a JSON string, up to NAMED_MAX."""
    found = islice(_QUOTED.finditer(json), NAMED_MAX)
    return [BlobRef(match[2], int(match[3]), match[1]) for match in found]


def blob_at(url: object) -> BlobRef | None:
    """Parse `url` as a blob reference, or return None if it is anything else."""
    return next((blob for blob in blobs_in(f'"{url}"') if str(blob) == url), None)


def fits_inline(content: object) -> bool:
    """Return whether this JSON value is small enough to send in an envelope."""
    # Fast path: no character takes as many as 8 bytes in JSON.
    if isinstance(content, str) and len(content) < INLINE_BYTES_MAX // 8:
        return True
    compact = dumps(content, ensure_ascii=False, separators=(",", ":"))
    return len(compact.encode()) <= INLINE_BYTES_MAX


def kind_of(part: Mapping[str, object]) -> str:
    """Return the content type of an A2A message part: "text", "raw", "data" or "url".

    If the URL refers to a blob (content stored separately), return the type of that content.
    """
    blob = blob_at(part.get("url"))
    return (
        blob.kind if blob else next((key for key in ("text", "raw", "data") if key in part), "url")
    )


def uploader(client: str | None) -> bytes:
    """Return the ID under which the blob store tracks the uploads of the API client `client`.

    `client` is None for the node's owner. The store uses task IDs in the same way, so this ID is
    padded to at least 33 bytes, which is longer than any task ID.
    """
    return f"uploads of {client or ''}".ljust(33).encode()

"""Upload large parts for a task, and read those of its answer, piece by piece."""

from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Caller, Operations

if TYPE_CHECKING:
    from akshi_mesh.features.blob.service import BlobService

operations = Operations("blob")


@operations.changes(for_clients=True)
async def put(
    blobs: "BlobService", caller: Caller, upload: int, data: bytes, *, size: int, offset: int
) -> str:
    """Store the next piece of a blob; after the last one, return the `url` for a part.

    `upload` is any number that is the same for all pieces, and `size` counts the bytes of all.
    """
    return await blobs.put(caller, upload, data, size=size, offset=offset)


@operations.reads(for_clients=True)
async def get(
    blobs: "BlobService", caller: Caller, task_id: bytes, cid: str, *, offset: int
) -> bytes:
    """Return up to 48 KiB of a blob in the answer to a task; nothing at its end."""
    return blobs.get(caller, task_id, cid, offset=offset)

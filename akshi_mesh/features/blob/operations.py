"""Upload a task's large parts, and download its result's."""

from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.raw import STALL_S, RawBody, RawResult

if TYPE_CHECKING:
    from akshi_mesh.features.blob.service import BlobService

operations = Operations("blob")


@operations.changes(for_clients=True, timeout_s=STALL_S)
async def upload(blobs: BlobService, caller: Caller, body: RawBody) -> str:
    """Store the raw request body as a blob, and return the `url` to use in a part."""
    return await blobs.upload(caller, body)


@operations.reads(for_clients=True, timeout_s=STALL_S)
async def download(blobs: BlobService, caller: Caller, task_id: bytes, cid: str) -> RawResult:
    """Return a blob in a task's result as a raw response body."""
    return await blobs.download(caller, task_id, cid)


@operations.changes(for_clients=True)
async def put(
    blobs: BlobService, caller: Caller, upload: int, data: bytes, *, size: int, offset: int
) -> str:
    """Store the next chunk of a blob. After the last chunk, return the `url` to use in a part.

    `upload` is any number that is the same for all chunks, and `size` is the blob's total size in
    bytes.
    """
    return await blobs.put(caller, upload, data, size=size, offset=offset)


@operations.reads(for_clients=True)
async def get(
    blobs: BlobService, caller: Caller, task_id: bytes, cid: str, *, offset: int
) -> bytes:
    """Return up to 48 KiB of a blob in a task's result, or empty bytes at the end of the blob."""
    return blobs.get(caller, task_id, cid, offset=offset)

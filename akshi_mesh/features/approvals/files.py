"""Read a file that a pending approval request refers to."""

from contextlib import suppress

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.approvals.long_prompts import PIECE_BYTES, PromptFiles
from sandbox.capabilities.blobs import BlobPort
from sandbox.errors import PortRefused
from sandbox.formats import sent_files
from sandbox.rules.approvals import Approval, ApprovalState


async def read_piece(
    approval: Approval,
    number: int,
    offset: int,
    *,
    kept: PromptFiles | None,
    blobs: BlobPort | None,
) -> bytes:
    """Return the piece at `offset` of the file `number`, counted from 1. Raises NotFound.

    Content that was inline in the call is in `kept`. The task holds the rest in `blobs`.
    """
    files = sent_files.files_in(approval.shown.decode(errors="replace"))
    if not 1 <= number <= len(files):
        raise NotFound(f"{approval.id} has no file {number}")
    cid = files[number - 1].cid
    if approval.state is ApprovalState.PENDING:
        if kept is not None:
            with suppress(OSError, KeyError, ValueError):
                packed = await trio.to_thread.run_sync(kept.read_whole, approval.id)
                return sent_files.unpack(packed, cid)[offset : offset + PIECE_BYTES]
        if blobs is not None:
            with suppress(PortRefused):
                return blobs.read_held(approval.task_id, cid, offset=offset, count=PIECE_BYTES)
    raise NotFound(
        f"file {number} of {approval.id} is not stored; it is only kept while the request is "
        "pending, and never if it contains a secret"
    )

"""Receive a copy's sealed files on a holder. Spec: docs/spec/copies.md §7."""

import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Self

import trio

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import store
from akshi_mesh.features.backups.sealed_files import file_list
from akshi_mesh.features.backups.sealed_files.segments import SealedFile
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore, adopt_list, save_list
from akshi_mesh.features.backups.stream_io import receive_exactly, send_in_time
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from identity.errors import Malformed

YES: Final = b"\1"
NO: Final = b"\0"
COUNTS: Final = struct.Struct(">III")  # wanted, over the quota, over the disk's space
WANTED: Final = struct.Struct(">IQ")  # index in the list, offset
RESERVE_BYTES: Final = 1 << 30  # twice what a holder's parts leave free, so that those still fit
# Room for a new full part and for differences, which must not have to displace files.
_COPIES_IN_RESERVE: Final = 4
# Lists may take this much even if the quota is smaller, so that a holder can count what it lacks.
_LIST_BYTES_MIN: Final = 1_000_000
_LISTS_OVER_QUOTA: Final = "their lists exceed its quota; raise [backups] files_quota_mb there"
_DIGEST: Final = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class FilesOffer:
    """A stream's request: the file list of the copy that ends with the part `part_id`."""

    part_id: bytes
    list_id: bytes
    list_bytes: int

    @classmethod
    def parse(cls, request: Mapping[str, object]) -> Self:
        """Raises StreamRefused."""
        match request:
            case {"files_of": str(part_id), "list": str(list_id), "list_bytes": int(list_bytes)}:
                are_digests = _DIGEST.fullmatch(part_id) and _DIGEST.fullmatch(list_id)
                if are_digests and 0 < list_bytes <= file_list.BYTES_MAX:
                    return cls(bytes.fromhex(part_id), bytes.fromhex(list_id), list_bytes)
        raise StreamRefused("the offer of files is malformed")

    def request(self) -> dict[str, object]:
        return {
            "files_of": self.part_id.hex(),
            "list": self.list_id.hex(),
            "list_bytes": self.list_bytes,
        }


def store_of_copy(folder: Path, part_id: bytes, reserve_bytes: int) -> tuple[Path, SealedFileStore]:
    """Find the copy that ends with a part, and the store for its files. Raises Refused."""
    for copy in store.copies_in(folder):
        if copy.label.parts[-1:] == (part_id,):
            copy_bytes = sum(path.stat().st_size for path in copy.files())
            return copy.path, SealedFileStore(
                folder, reserve_bytes + _COPIES_IN_RESERVE * copy_bytes
            )
    raise Refused("it lacks the copy that they belong to")


async def receive_files(
    stream: LinkStream, folder: Path, quota_bytes: int, thread: trio.CapacityLimiter
) -> None:
    """Serve one stream of the device with this `folder`.

    Raises:
        StreamRefused, StreamReset, Refused, OSError, trio.TooSlowError: Files were not stored.
    """
    in_thread = partial(trio.to_thread.run_sync, limiter=thread)
    offer = FilesOffer.parse(stream.request)
    copy, held = await in_thread(store_of_copy, folder, offer.part_id, RESERVE_BYTES)
    try:
        files = await in_thread(adopt_list, copy, offer.list_id)
        # Only lists count here. If files did, a full holder could never learn which to delete.
        room_bytes = max(quota_bytes, _LIST_BYTES_MIN) - await in_thread(held.list_bytes)
        if files is None and offer.list_bytes > room_bytes:
            raise Refused(_LISTS_OVER_QUOTA)
        await send_in_time(stream, YES if files is None else NO)
        if files is None:
            data = await receive_exactly(stream, offer.list_bytes)
            files = await in_thread(save_list, copy, data)
    except Malformed:
        raise StreamReset("the file list is malformed") from None
    plan = await in_thread(held.plan, files, quota_bytes)
    counts = COUNTS.pack(len(plan.wanted), plan.over_quota, plan.over_disk)
    await send_in_time(stream, counts + b"".join(WANTED.pack(*item) for item in plan.wanted))
    for index, start in plan.wanted:
        if await receive_exactly(stream, 1) == YES:
            await _receive_file(stream, held, files[index], start, thread)
    await send_in_time(stream, YES)


async def _receive_file(
    stream: LinkStream,
    held: SealedFileStore,
    file: SealedFile,
    start: int,
    thread: trio.CapacityLimiter,
) -> None:
    in_thread = partial(trio.to_thread.run_sync, limiter=thread)
    with await in_thread(held.open_partial, file, start) as target:
        for offset in file.offsets(start):
            segment = await receive_exactly(stream, file.segment_bytes(offset))
            if not await in_thread(file.is_intact, offset, segment):
                raise StreamReset("a file arrived damaged")
            await in_thread(held.append, target, segment)
    await in_thread(held.publish, file)

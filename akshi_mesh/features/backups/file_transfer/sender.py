"""Seal the files of a copy, and send a destination those that it lacks."""

import hashlib
import shutil
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

import trio

from akshi_mesh.features.backups.file_transfer import receiving
from akshi_mesh.features.backups.file_transfer.receiving import COUNTS, NO, WANTED, YES, FilesOffer
from akshi_mesh.features.backups.sealed_files import file_list
from akshi_mesh.features.backups.sealed_files.file_list import OwnFileList
from akshi_mesh.features.backups.sealed_files.segments import SealedFile
from akshi_mesh.features.backups.sealed_files.store import (
    DISK_FULL,
    FilePlan,
    SealedFileStore,
    adopt_list,
    save_list,
)
from akshi_mesh.features.backups.settings import CopyPermit
from akshi_mesh.features.backups.stream_io import (
    IN_FLIGHT_BYTES_MAX,
    SERVICE,
    receive_exactly,
    send_in_time,
)
from akshi_mesh.transport.streams.errors import StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sync.journal.tables.file_uploads import staged_uploads
from sync.journal.tables.files import FileTable
from sync.metering import METERED

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

IS_METERED: Final = "a metered link carries no files"
OVER_QUOTA: Final = "they exceed its quota; raise [backups] files_quota_mb there"
UNREADABLE: Final = "they are damaged or gone on this node; to check, run: akshi-node fsck --hashes"
TOO_MANY: Final = f"a copy has up to {file_list.COUNT_MAX:,} files; run: akshi-node backup FILE"


def is_metered(node: NodeContext, peer: bytes) -> bool:
    return node.config.mesh.metered or node.mesh.support.advertises(peer, METERED)


class OutgoingFiles:
    """One attempt to bring the files of the copy that ends with `part_id` to one destination.

    Attributes:
        left_out: The number of files that cannot be copied, by the reason.
        unsent: The number of the others that the destination is not known to have.
        on_start: Called once the destination has asked for files.
    """

    def __init__(
        self, node: NodeContext, permit: CopyPermit, part_id: bytes, listed: OwnFileList
    ) -> None:
        self.left_out = Counter({TOO_MANY: len(listed.sources) - len(listed.files)})
        self.unsent = len(listed.files)
        self.offer = FilesOffer(part_id, file_list.id_of(listed.encoded), len(listed.encoded))
        self.on_start: Callable[[], None] = lambda: None
        self._node = node
        self._permit = permit
        self._listed = listed

    async def send_to(self, peer: bytes) -> None:
        """Send the files to a device. Raises AkshiError, OSError or trio.TooSlowError."""
        streams = self._node.links.streams
        async with await streams.open(peer, SERVICE, self.offer.request()) as stream:
            list_bytes = 0
            if await receive_exactly(stream, 1) == YES:
                list_bytes = self.offer.list_bytes
                await send_in_time(stream, self._listed.encoded)
            plan = await self._receive_plan(stream, behind_bytes=list_bytes)
            for file, start in self._accept(plan):
                await self._send_file(stream, file, start)
            await receive_exactly(stream, 1, behind_bytes=IN_FLIGHT_BYTES_MAX)
            self.unsent = 0

    async def _receive_plan(self, stream: LinkStream, *, behind_bytes: int) -> FilePlan:
        counts = await receive_exactly(stream, COUNTS.size, behind_bytes=behind_bytes)
        count, over_quota, over_disk = COUNTS.unpack(counts)
        files = self._listed.files
        if count + over_quota + over_disk <= len(files):
            wanted = list(WANTED.iter_unpack(await receive_exactly(stream, count * WANTED.size)))
            if all(
                index < len(files) and files[index].resumes_at(start) for index, start in wanted
            ):
                return FilePlan(wanted, over_quota, over_disk)
        raise StreamReset("it asked for files that were not offered")

    async def _send_file(self, stream: LinkStream, file: SealedFile, start: int) -> None:
        source = await trio.to_thread.run_sync(self._open, file)
        if source is None:
            self._leave_out(file)
            await send_in_time(stream, NO)
            return
        with source:
            await send_in_time(stream, YES)
            for offset in file.offsets(start):
                if is_metered(self._node, stream.peer):  # it has become so during the transfer
                    raise StreamReset(IS_METERED)
                segment = await trio.to_thread.run_sync(file.seal, source, offset, self._permit)
                await send_in_time(stream, segment)

    async def store_in(self, folder: Path) -> None:
        """Write the files to this device's part of the owner's folder. Raises Refused, OSError."""
        in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)  # a mount may hang
        held, plan = await in_thread(self._plan_folder, folder)
        for file, _ in self._accept(plan):
            if not await in_thread(self._write_file, held, file):
                self._leave_out(file)
        self.unsent = 0

    def _plan_folder(self, folder: Path) -> tuple[SealedFileStore, FilePlan]:
        reserve_bytes = min(receiving.RESERVE_BYTES, shutil.disk_usage(folder).total // 10)
        copy, held = receiving.store_of_copy(folder, self.offer.part_id, reserve_bytes)
        if adopt_list(copy, self.offer.list_id) is None:
            save_list(copy, self._listed.encoded)
        return held, held.plan(self._listed.files, quota_bytes=None)

    def _write_file(self, held: SealedFileStore, file: SealedFile) -> bool:
        """Write `file` in one pass, because a cloud drive cannot append. False if unreadable."""
        source = self._open(file)
        if source is None:
            return False
        with source, held.open_partial(file, 0) as target:
            for offset in file.offsets():
                held.append(target, file.seal(source, offset, self._permit))
        held.publish(file)
        return True

    def _accept(self, plan: FilePlan) -> list[tuple[SealedFile, int]]:
        self.left_out.update({OVER_QUOTA: plan.over_quota, DISK_FULL: plan.over_disk})
        self.unsent = len(plan.wanted)
        if plan.wanted:
            self.on_start()
        return [(self._listed.files[index], start) for index, start in plan.wanted]

    def _open(self, file: SealedFile) -> IO[bytes] | None:
        """Open a sound source of `file`, if there is one. This blocks.

        A holder keeps the first content that it gets under an ID, so it must be the right one.
        """
        for stored in self._listed.sources[file]:
            for name in dict.fromkeys((stored.earlier, stored.name)):
                with suppress(OSError), ExitStack() as stack:
                    source = stack.enter_context((self._node.home.files_path / name).open("rb"))
                    if hashlib.file_digest(source, "sha256").hexdigest() == stored.sha256:
                        stack.pop_all()
                        return source
        return None

    def _leave_out(self, file: SealedFile) -> None:
        """Count an unreadable file, unless the node has erased or moved it since the copy."""
        self.unsent -= 1
        database = self._node.database
        staged = {name for name, _, _ in staged_uploads(database)}
        for stored in self._listed.sources[file]:
            row = FileTable(database).named(stored.name)
            if stored.name in staged or (row and row.is_held):
                self.left_out[UNREADABLE] += 1
                return

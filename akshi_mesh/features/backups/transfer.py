"""Send a copy to a holder or to the owner's folder, and receive the copies of other devices.

Spec: docs/spec/copies.md §4.
"""

import hashlib
import re
import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final

import structlog
import trio

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups import sealed, store
from akshi_mesh.features.backups.config import BackupsConfig
from akshi_mesh.features.backups.file_transfer.receiving import receive_files
from akshi_mesh.features.backups.label import NO_LABEL, CopyLabel
from akshi_mesh.features.backups.layout import MARKER
from akshi_mesh.features.backups.operations import HeldCopy
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore
from akshi_mesh.features.backups.store import IncomingCopy, PartOffer
from akshi_mesh.features.backups.stream_io import (
    IDLE_TIMEOUT_S,
    IN_FLIGHT_BYTES_MAX,
    SERVICE,
    receive_exactly,
)
from akshi_mesh.process.home import LockHolder
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.pace import crossing_s
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

log = structlog.get_logger()

CHUNK_BYTES: Final = 256 << 10  # read or written in one call to a thread
RESERVE_BYTES: Final = 512 << 20  # a holder leaves this free, which is above its own disk warning
MACHINE_ID_BYTES: Final = 16
_PART_BYTES_LIMIT: Final = 1 << 50  # beyond any quota, and fits into an offset
_OFFSET: Final = struct.Struct(">Q")
_PART_ID: Final = re.compile(r"[0-9a-f]{64}")
_ORIGIN: Final = re.compile(r"|[0-9a-f]{32}")
_MALFORMED: Final = "the list of parts is malformed"


def machine_id() -> bytes:
    """Return a value that the nodes and containers on one machine share until it restarts."""
    name = LockHolder.here("node").boot_or_host
    return hashlib.blake2b(name.encode(), digest_size=MACHINE_ID_BYTES).digest()


class OutgoingCopy:
    """The open files of a copy, which stay readable even if a newer copy replaces them.

    Attributes:
        was_requested: Whether the destination lacked any of the copy's bytes, and asked for them.
    """

    def __init__(
        self, stack: ExitStack, parts: Sequence[tuple[PartOffer, Path]], label: CopyLabel = NO_LABEL
    ) -> None:
        self.was_requested = False
        self._label = label
        self._offers = [offer for offer, _ in parts]
        self._files = [stack.enter_context(path.open("rb")) for _, path in parts]

    async def send_to(self, node: NodeContext, peer: bytes) -> bool:
        """Send the copy until `peer` has verified it. Return whether it is on this machine.

        Raises:
            AkshiError: The peer is unreachable, or has not accepted the copy.
            trio.TooSlowError: The peer has stopped responding.
        """
        parts = [[offer.id.hex(), offer.size_bytes] for offer in self._offers]
        label = self._label
        request = {"parts": parts, "complete": label.is_complete, "origin": label.origin.hex()}
        async with await node.links.streams.open(peer, SERVICE, request) as stream:
            response = await receive_exactly(stream, _OFFSET.size * len(parts))
            offsets = [offset for (offset,) in _OFFSET.iter_unpack(response)]
            in_flight_bytes = 0
            for _, file in self._seek_to_missing(offsets):
                while data := await trio.to_thread.run_sync(file.read, CHUNK_BYTES):
                    in_flight_bytes = min(in_flight_bytes + len(data), IN_FLIGHT_BYTES_MAX)
                    with trio.fail_after(IDLE_TIMEOUT_S + crossing_s(in_flight_bytes)):
                        await stream.send_all(data)
            with trio.fail_after(IDLE_TIMEOUT_S + crossing_s(in_flight_bytes)):
                await stream.send_eof()
            answer = await receive_exactly(stream, MACHINE_ID_BYTES, behind_bytes=in_flight_bytes)
            return answer == machine_id()

    def store_in(self, folder: Path, device: bytes) -> None:
        """Write the copy to the owner's folder. This blocks. Raises OperatorError or OSError."""
        if not (folder / MARKER).is_file():
            raise Refused(
                f"its file {MARKER} is missing; is the disk mounted? To set up a new folder, run: "
                "akshi-node backup --automatic --to FOLDER"
            )
        incoming = IncomingCopy(
            folder, device, self._offers, label=self._label, is_owners_folder=True
        )
        for offer, file in self._seek_to_missing(incoming.begin(wall_ms())):
            incoming.write(offer, file)
        incoming.finish(wall_ms())

    def _seek_to_missing(self, offsets: Sequence[int]) -> list[tuple[PartOffer, IO[bytes]]]:
        """Seek each file past the bytes that the destination has. Return the incomplete parts."""
        missing: list[tuple[PartOffer, IO[bytes]]] = []
        for offer, file, offset in zip(self._offers, self._files, offsets, strict=True):
            if offset < offer.size_bytes:
                file.seek(offset)
                missing.append((offer, file))
        self.was_requested = bool(missing)
        return missing


class CopyHolder:
    """Holds the copies of the owner's other devices."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._root = store.held_folder(node.home)
        self._busy: set[bytes] = set()  # the devices that are sending a copy
        self._busy_with_files: set[bytes] = set()
        # With one thread, devices cannot use up the node's other threads, and a transfer that
        # begins during `prune` waits for the deletion.
        self._thread = trio.CapacityLimiter(1)

    def check(self, stream: LinkStream) -> None:
        """Raise StreamRefused unless the stream's peer may store copies here."""
        if not self._node.devices.is_unrestricted(stream.peer):
            raise StreamRefused(
                "it holds copies only of the unrestricted full devices of its group"
            )

    async def serve(self, stream: LinkStream, generation: bytes) -> None:
        """Receive one copy from a machine of `generation`, or the files of a copy.

        Raises:
            StreamRefused, StreamReset: It was not stored.
        """
        has_files = "files_of" in stream.request
        busy = self._busy_with_files if has_files else self._busy
        if stream.peer in busy:
            raise StreamRefused("it is still busy with another copy of this device")
        busy.add(stream.peer)
        try:
            if has_files:
                quota_bytes = self._node.config.section(BackupsConfig).files_quota_mb * 1_000_000
                folder = store.folder_of(self._root, stream.peer)
                await receive_files(stream, folder, quota_bytes, self._thread)
            else:
                offers = parse_offers(stream.request.get("parts"))
                label = replace(parse_label(stream.request), generation=generation)
                await self._receive(stream, offers, label)
        except sealed.InvalidCopy as failure:
            raise StreamReset(f"the copy is invalid: {failure.why}") from None
        except Refused as failure:
            raise StreamReset(str(failure)) from None
        except OSError as failure:
            raise StreamReset(f"it could not store the copy: {failure.strerror}") from None
        except trio.TooSlowError:
            raise StreamReset("the transfer stalled") from None
        finally:
            busy.remove(stream.peer)

    def newest_copies(self) -> list[HeldCopy]:
        return [
            HeldCopy(str(Did(device)), copy.received_ms)
            for device in store.devices_in(self._root)
            for copy in store.copies_in(store.folder_of(self._root, device))[:1]
        ]

    async def prune(self) -> None:
        """Delete expired copies. A removed or blocked device's copies never expire."""
        for device in store.devices_in(self._root):
            if self._node.devices.is_unrestricted(device) and device not in self._busy:
                await self._in_thread(store.prune, store.folder_of(self._root, device), wall_ms())

    async def verify(self) -> None:
        """Check the signatures of all held copies, label the damaged ones, and check some files."""
        checker = store.CopyChecker()
        for device in store.devices_in(self._root):
            for copy in store.held_copies(self._node.home, device):
                is_intact = await self._in_thread(checker.check, copy)
                if not is_intact and copy.path.exists():  # it may have expired in the meantime
                    log.warning("copy.failed", why=f"the held copy {copy.path} is damaged")
            held = SealedFileStore(store.folder_of(self._root, device))
            for file_id in await self._in_thread(held.due_for_check, wall_ms()):
                if not await self._in_thread(held.verify, file_id):
                    why = f"the held file {held.path_of(file_id)} was damaged, and is deleted"
                    log.warning("copy.failed", why=why)

    async def _receive(
        self, stream: LinkStream, offers: Sequence[PartOffer], label: CopyLabel
    ) -> None:
        quota_bytes = self._node.config.section(BackupsConfig).quota_mb * 1_000_000
        incoming = IncomingCopy(
            self._root, stream.peer, offers, label=label, reserve_bytes=RESERVE_BYTES
        )
        offsets = await self._in_thread(incoming.begin, wall_ms(), quota_bytes)
        with trio.fail_after(IDLE_TIMEOUT_S):
            await stream.send_all(b"".join(map(_OFFSET.pack, offsets)))
        for offer, offset in zip(offers, offsets, strict=True):
            for start in range(offset, offer.size_bytes, CHUNK_BYTES):
                data = await receive_exactly(stream, min(CHUNK_BYTES, offer.size_bytes - start))
                await self._in_thread(incoming.append, offer, data)
        with trio.fail_after(IDLE_TIMEOUT_S):
            if await stream.receive_some():
                raise StreamReset("the copy is longer than announced")
        await self._in_thread(incoming.finish, wall_ms())
        with trio.fail_after(IDLE_TIMEOUT_S):
            await stream.send_all(machine_id())

    async def _in_thread[ResultT](self, work: Callable[..., ResultT], *arguments: Any) -> ResultT:
        return await trio.to_thread.run_sync(work, *arguments, limiter=self._thread)


def parse_label(request: Mapping[str, object]) -> CopyLabel:
    """Parse what a stream's request says about its copy. Raises StreamRefused."""
    match request.get("complete", True), request.get("origin", ""):
        case bool(is_complete), str(origin) if _ORIGIN.fullmatch(origin):
            return CopyLabel(is_complete=is_complete, origin=bytes.fromhex(origin))
    raise StreamRefused("the copy's label is malformed")


def parse_offers(parts: object) -> list[PartOffer]:
    """Parse the `parts` of a stream's request. Raises StreamRefused."""
    if isinstance(parts, list) and 0 < len(parts) <= len(sealed.PART_NAMES):
        offers = [_parse_offer(part) for part in parts]
        if len({offer.id for offer in offers}) == len(offers):
            return offers
    raise StreamRefused(_MALFORMED)


def _parse_offer(part: object) -> PartOffer:
    match part:
        case [str(part_id), int(size_bytes)]:
            if _PART_ID.fullmatch(part_id) and 0 < size_bytes < _PART_BYTES_LIMIT:
                return PartOffer(bytes.fromhex(part_id), size_bytes)
    raise StreamRefused(_MALFORMED)

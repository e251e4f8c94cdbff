"""Keep files within their quotas, and store those that peers send.

The bytes are outside node.db, so no transaction covers both. The order of the steps makes up for
that. A file is verified and moved into place before its row says that it is held. A file is only
unlinked after the deletion of its row is on disk. So a crash can leave surplus bytes for
`sweeper.py` to find, but never a held file without its bytes.

Each file counts toward the quota of a *sponsor*. node.db counts the held files. A file that is
still arriving is counted by a *claim* in memory, so that concurrent transfers cannot exceed the
quota together. An interrupted download keeps a claim for its bytes so far, and can be resumed.

An entry can be erased during any wait. `PartialFile` therefore checks that the entry still exists
around each write, and the partial file is deleted if it does not.
"""

import errno
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from enum import Enum, auto
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import trio

from akshi_mesh.api.errors import Damaged, NotFound
from akshi_mesh.features.files.damage import DamagedFiles
from akshi_mesh.features.files.errors import FilesFull, WrongBytes
from akshi_mesh.features.files.folder import FileAppender, FileFolder
from akshi_mesh.features.journal.limits import QUOTA_WARNED
from akshi_mesh.features.journal.notes import SHOWN_MAX
from sync.errors import StoreFull
from sync.journal.quota import describe_quota
from sync.journal.tables.files import (
    FILE_OVERHEAD_BYTES,
    LOCAL,
    FileRow,
    forget_trash,
    fullest_file_quotas,
    is_in_trash,
    names_in_trash,
    used_file_bytes,
)

if TYPE_CHECKING:
    from akshi_mesh.features.files.state import FileState

RAISE_QUOTA: Final = "raise files_mb in [quota] of runtime.toml, and restart the node"
RESUMABLE_MAX: Final = 256  # a peer could otherwise leave a million partial files
UNLINKED_MAX: Final = 256  # per transaction


class PartialState(Enum):
    ARRIVING = auto()
    WRONG = auto()  # its size or hash does not match the entry
    PUBLISHED = auto()


class FileStore:
    """Accounts for the files on disk.

    Attributes:
        claims: The quota and size of each file in `incoming` that node.db does not count.
    """

    def __init__(self, state: FileState) -> None:
        self.state = state
        self.database = state.database
        self.table = state.table
        self.folder = FileFolder(state.path)
        self.claims: dict[str, tuple[bytes, int]] = {}
        self.partials = WeakValueDictionary[str, PartialFile]()  # for reporting progress
        self.moving = trio.Lock()  # held to unlink files, or to move uploads
        self.damaged = DamagedFiles(self)

    def sponsor_of(self, row: FileRow) -> bytes:
        """Return the quota for a file that did not come from an upload."""
        journals = self.state.journals
        log = journals.store.log(row.log)
        assert log is not None, "logs are never deleted"
        return journals.erasures.quotas.sponsor_of(log.name) or LOCAL

    def check_room(self, row: FileRow) -> None:
        """Raise FilesFull unless a missing file can be fetched."""
        sponsor = self.sponsor_of(row)
        if sponsor != LOCAL:  # a restored node must get all of its own files back
            self.check_quota(row.stored, sponsor, row.size_bytes)
        _, partial_bytes = self.claims.get(row.stored, (sponsor, 0))
        with disk_errors():
            self.folder.check_space(row.size_bytes - partial_bytes)

    def check_quota(self, name: str, sponsor: bytes, size_bytes: int) -> None:
        """Raise FilesFull unless the incoming file `name` may grow to `size_bytes`."""
        claims = self.claims | {name: (sponsor, size_bytes)}
        claimed = sum(size + FILE_OVERHEAD_BYTES for key, size in claims.values() if key == sponsor)
        if used_file_bytes(self.database, sponsor) + claimed > self.state.quota_mb << 20:
            raise FilesFull(
                f"could not store the file: {self._describe(sponsor)} would exceed their quota of "
                f"{self.state.quota_mb} MiB",
                hint=f"erase files, or {RAISE_QUOTA}",
            )

    def warnings(self) -> Iterator[str]:
        yield from self.damaged.warnings()
        quota_mb = self.state.quota_mb
        for sponsor, used in fullest_file_quotas(
            self.database, QUOTA_WARNED * (quota_mb << 20), SHOWN_MAX
        ):
            yield (
                f"{self._describe(sponsor)} take {used / (quota_mb << 20):.0%} of their quota of "
                f"{quota_mb} MiB; erase files, or {RAISE_QUOTA}"
            )

    def _describe(self, sponsor: bytes) -> str:
        if not sponsor.startswith(LOCAL):
            return f"the files in {describe_quota(sponsor, self.state.name_of)}"
        writer = sponsor.removeprefix(LOCAL).decode().replace(":", " ", 1)
        return f"the files of {writer or 'this node'}"

    def require(self, row: FileRow) -> None:
        """Raise NotFound if the entry of `row` has gone since the row was read."""
        current = self.table.find(row.journal, row.place, row.number)
        if current is None or current.id != row.id:
            raise NotFound(f"entry {row.place} was erased or removed, and so was its file")

    @asynccontextmanager
    async def partial(self, row: FileRow) -> AsyncIterator[PartialFile]:
        """Start or resume storing a missing file. Only one task at a time may do so."""
        if is_in_trash(self.database, row.stored):
            await self.empty_trash()  # the entry was removed, and has returned
        self.require(row)
        self.check_room(row)
        part = self.partials[row.stored] = PartialFile(self, row)
        is_resumed = row.stored in self.claims
        self.claims[row.stored] = (self.sponsor_of(row), row.size_bytes)
        try:
            if is_resumed:
                with disk_errors():
                    await trio.to_thread.run_sync(part.file.resume)
            yield part
        finally:
            with trio.CancelScope(shield=True), suppress(OSError):
                await self._leave(row, part, is_resumed=is_resumed)

    async def _leave(self, row: FileRow, part: PartialFile, *, is_resumed: bool) -> None:
        """Release a download's claim, and either delete its partial file or keep it resumable."""
        self.claims.pop(row.stored, None)
        is_unfinished = part.state is PartialState.ARRIVING
        is_surplus = is_unfinished and len(self.claims) >= RESUMABLE_MAX
        if part.state is PartialState.WRONG or is_surplus or self.table.named(row.stored) is None:
            await trio.to_thread.run_sync(self.folder.unlink, [row.stored])
        elif is_unfinished and (part.offset or is_resumed):
            self.claims[row.stored] = (self.sponsor_of(row), part.offset)
            async with self.moving:
                if self.table.named(row.stored):
                    await trio.to_thread.run_sync(part.file.write)

    async def empty_trash(self) -> None:
        """Unlink the files of deleted entries, and discarded uploads."""
        async with self.moving:
            while names := [name for (name,) in names_in_trash(self.database, UNLINKED_MAX)]:
                await self.state.flushed()  # or a power cut could bring back only the entry
                await trio.to_thread.run_sync(self.folder.unlink, names)
                with self.database.transaction():
                    for name in names:
                        self.claims.pop(name, None)
                        forget_trash(self.database, name)
                self.state.on_unlinked()


class PartialFile:
    """A file that is arriving from peers. It is unreadable before `publish`."""

    def __init__(self, store: FileStore, row: FileRow) -> None:
        self.file = FileAppender(store.folder, row.stored)
        self.state = PartialState.ARRIVING
        self._store = store
        self._row = row

    @property
    def offset(self) -> int:
        return self.file.size_bytes

    async def write(self, data: bytes) -> None:
        """Append `data`. Raises WrongBytes, FilesFull, or NotFound after an erasure."""
        if self.offset + len(data) > self._row.size_bytes:
            raise self._wrong()
        if self.file.add(data):
            self._store.require(self._row)
            with disk_errors():
                await trio.to_thread.run_sync(self.file.write)
            self._store.require(self._row)

    async def publish(self) -> None:
        """Verify the file, and make it available. Raises the same errors as `write`."""
        store = self._store
        store.require(self._row)
        with disk_errors():
            await trio.to_thread.run_sync(self._finish)
            self.state = PartialState.PUBLISHED
            with store.database.transaction():
                store.table.set_sponsor(self._row.stored, store.sponsor_of(self._row))
        store.require(self._row)

    def _finish(self) -> None:
        row = self._row
        self.file.finish()
        if (self.offset, self.file.hash.hexdigest()) != (row.size_bytes, row.sha256):
            raise self._wrong()
        self._store.folder.publish([(row.stored, row.stored)])

    def _wrong(self) -> WrongBytes:
        self.state = PartialState.WRONG
        return WrongBytes(f"the received file does not match entry {self._row.place}")


@contextmanager
def disk_errors() -> Iterator[None]:
    """Report a full disk as FilesFull, and other failures of the folder as Damaged."""
    try:
        yield
    except (OSError, StoreFull) as failure:
        if isinstance(failure, OSError) and failure.errno not in {errno.ENOSPC, errno.EDQUOT}:
            why = f"could not access the node's files: {failure.strerror}"
            raise Damaged(
                why, hint="check the disk, and the home's entry-files folder"
            ) from failure
        why = "could not store the file: the node's disk is nearly full"
        raise FilesFull(why, hint="free disk space on the node, and try again") from failure

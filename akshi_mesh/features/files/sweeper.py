"""Keep the folder of files in step with node.db.

A complete file without a row is *spare*: a restore or a repair has lost its entry. It may be the
only copy, so it stays until the entry returns, or is known to be erased or removed.
"""

import math
from typing import Final, NoReturn

import trio

from akshi_mesh.features.files.folder import DAMAGED, sizes_in
from akshi_mesh.features.files.store import FileStore
from akshi_mesh.process.containment import contained
from sync.errors import JournalError
from sync.journal.entry import EntryPlace
from sync.journal.tables.file_uploads import (
    abandoned_uploads,
    forget_upload,
    has_upload,
    has_uploads,
    unsigned_uploads,
    uploads_to_move,
)
from sync.journal.tables.files import LOCAL, FileRow, take_backlog
from sync.journal.tables.lookups import is_removed_or_erased

UPLOAD_KEPT_MS: Final = 6 * 3_600_000  # enough to upload an entry's other files on a slow link
POLL_S: Final = 10.0  # while there are uploads, or after a failure
PAUSE_S: Final = 0.2  # lets files share a flush of their folder
ROWS_MAX: Final = 256  # per transaction


class FileSweeper:
    def __init__(self, store: FileStore) -> None:
        self._store = store
        self._state = store.state
        self._db = store.database
        self._table = store.table
        self._spare: dict[str, int] = {}  # sizes by name
        store.table.observers.append(self._adopt)

    async def recover(self) -> None:
        """Compare the folder with node.db. Nothing else may use the folder meanwhile."""
        folder = self._store.folder
        incoming = await trio.to_thread.run_sync(sizes_in, folder.incoming)
        with self._db.transaction():
            for name, sponsor, nonce in unsigned_uploads(self._db):
                is_resent = nonce is None and sponsor.startswith(LOCAL + b"agent:")  # by a replay
                if is_resent or name not in incoming:  # or a backup has left it out
                    self._table.discard(name)
        for name, size_bytes in incoming.items():
            if row := self._table.named(name):
                self._store.claims[name] = (self._store.sponsor_of(row), size_bytes)
            elif not has_upload(self._db, name):
                await trio.to_thread.run_sync((folder.incoming / name).unlink)
        self._list_backlog()
        await self.sweep()
        sizes = await trio.to_thread.run_sync(sizes_in, folder.path)
        after = 0
        while rows := self._table.select("id > ? ORDER BY id LIMIT ?", (after, ROWS_MAX)):
            with self._db.transaction():
                for row in rows:
                    is_there = sizes.pop(row.stored, None) == row.size_bytes
                    if is_there != row.is_held and row.upload is None:
                        quota = self._store.sponsor_of(row) if is_there else None
                        self._table.set_sponsor(row.stored, quota)
            after = rows[-1].id
        self._spare = sizes
        self._adopt_set_aside()
        damaged = (name.removesuffix(DAMAGED) for name in sizes if name.endswith(DAMAGED))
        self._store.damaged.names.update(damaged)
        await self.purge()

    def _list_backlog(self) -> None:
        journals = self._state.journals.store
        with self._db.transaction():
            for key, seq in take_backlog(self._db):
                if (log := journals.log(key)) and journals.entries.has(log, seq):
                    (data,) = journals.entries.read(log, seq, seq + 1)
                    self._table.add(log, [(seq, data)])

    def _adopt_set_aside(self) -> None:
        """List the spare files of set-aside entries. A repair lists only the journals' entries."""
        journals = self._state.journals.store
        with self._db.transaction():
            for place in set(filter(None, map(_place_of, self._spare))):
                if log := journals.log(place.log):
                    self._table.add_set_aside(log, place.seq)

    def _adopt(self, row: FileRow) -> None:
        if self._spare.pop(row.stored, None) == row.size_bytes:
            self._table.set_sponsor(row.stored, self._store.sponsor_of(row))

    async def run(self) -> NoReturn:
        while True:
            is_idle = False
            with contained("files.not_swept"):
                await self.sweep()
                is_idle = not has_uploads(self._db)
            await trio.sleep(PAUSE_S)
            with trio.move_on_after(math.inf if is_idle else POLL_S):
                await self._state.sweep_due.wait()

    async def sweep(self) -> None:
        """Delete what is no longer needed, and name uploads after their entries."""
        with self._db.transaction():
            for (name,) in abandoned_uploads(
                self._db, self._state.now_ms(), UPLOAD_KEPT_MS, ROWS_MAX
            ):
                self._table.discard(name)
        await self._store.empty_trash()
        while await self._move_uploads() == ROWS_MAX:
            pass

    async def _move_uploads(self) -> int:
        async with self._store.moving:
            if moves := uploads_to_move(self._db, ROWS_MAX):
                await self._state.flushed()
                await trio.to_thread.run_sync(self._store.folder.publish, moves)
                with self._db.transaction():
                    for name, _ in moves:
                        forget_upload(self._db, name)
        return len(moves)

    async def purge(self) -> None:
        """Sweep, and delete the spare files whose entries will not return."""
        for name in list(self._spare):
            if name in self._spare and self._is_deleted(name):
                with self._db.transaction():
                    self._table.discard(name)
                del self._spare[name]
            await trio.lowlevel.checkpoint()
        await self.sweep()

    def _is_deleted(self, name: str) -> bool:
        if (place := _place_of(name)) is None:
            return False
        if self._table.named(name.removesuffix(DAMAGED)):  # such as a set-aside entry's file
            return False
        return is_removed_or_erased(self._db, *place)


def _place_of(name: str) -> EntryPlace | None:
    """Return the place in a file's name, or None if the node did not write that file."""
    try:
        return EntryPlace.parse(":".join(name.split("-")[:2]))
    except JournalError:
        return None

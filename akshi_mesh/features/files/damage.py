"""Quarantine the stored files whose bytes have changed, so that the node fetches them again.

A reader's mismatch only raises a suspicion. Its bytes may have changed on their way, or have come
from a damaged file that was replaced meanwhile. So the node hashes the stored file itself, and
renames only the very file that it has hashed.
"""

import hashlib
import os
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.features.files.errors import file_damaged
from akshi_mesh.features.files.folder import DAMAGED
from akshi_mesh.features.journal.notes import SHOWN_MAX
from sync.journal.tables.files import FileRow

if TYPE_CHECKING:
    from akshi_mesh.features.files.store import FileStore

CUTS_MAX: Final = 1_024  # a client resumes at once, so only the latest ones matter

DownloadPosition = tuple[str, str, int, int]  # journal, place, index and offset

log = structlog.get_logger()


class DamagedFiles:
    """Checks suspected files, and reports the damaged ones.

    Attributes:
        names: The files that have a `*.damaged` copy, or that had one since the node started.
        refetch: Starts fetching a file, even in an on-demand journal.
    """

    def __init__(self, store: FileStore) -> None:
        self.names: set[str] = set()
        self.refetch: Callable[[FileRow], object] = lambda _row: None
        self._store = store
        self._hashing = trio.Lock()  # clients can ask for checks, so they take turns
        self._cuts: list[tuple[DownloadPosition, str]] = []

    async def verify(self, row: FileRow) -> bool:
        """Return whether a file is here and sound, and quarantine it if its hash is wrong.

        Raises OSError, or NotFound after an erasure.
        """
        store = self._store
        async with self._hashing:
            try:
                hashed, sha256 = await trio.to_thread.run_sync(self._hash, row)
            except FileNotFoundError:
                return False
            if sha256 == row.sha256:
                return True
            async with store.moving:
                store.require(row)
                with trio.CancelScope(shield=True):  # node.db must follow the folder
                    quarantine = store.folder.quarantine
                    if await trio.to_thread.run_sync(quarantine, row.stored, row.upload, hashed):
                        self._note(row)
        return False

    def _hash(self, row: FileRow) -> tuple[os.stat_result, str]:
        with self._store.folder.open(row.stored, row.upload) as file:
            return os.fstat(file.fileno()), hashlib.file_digest(file, "sha256").hexdigest()

    def _note(self, row: FileRow) -> None:
        log.error("files.damaged", journal=row.journal, place=str(row.place), index=row.number)
        self.names.add(row.stored)
        with self._store.database.transaction():
            self._store.table.set_sponsor(row.stored, None)
        self.refetch(row._replace(sponsor=None))

    def note_cut(self, position: DownloadPosition, name: str) -> None:
        """Remember that a download of the file `name` ended early, because of damage."""
        self._cuts.append((position, name))
        del self._cuts[:-CUTS_MAX]

    def check_resumption(self, position: DownloadPosition) -> None:
        """Raise Damaged once for each download that was cut off at `position`.

        A partly sent response cannot report an error, so its client asks for the rest. If the
        node had fetched the file again by then, the client would add good data to a corrupt start.
        """
        for cut, name in self._cuts:
            if cut == position:
                self._cuts.remove((cut, name))
                raise file_damaged(name)

    def warnings(self) -> Iterator[str]:
        table = self._store.table
        for row in islice(filter(None, map(table.named, sorted(self.names))), SHOWN_MAX):
            file = table.description(row)
            name = repr(file.name) if file else row.number
            what = f"the file {name} of entry {row.place} in {row.journal}"
            if row.is_held:
                yield f"{what} was damaged, and was fetched again; check this node's disk"
            else:
                yield (
                    f"{what} is damaged, and is kept as {self._store.folder.path / row.stored}"
                    f"{DAMAGED}; connect a peer that has the file, or restore a backup"
                )

"""The service for the files of entries. It loads its parts when the node first has a file."""

from collections.abc import AsyncIterable, Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.files.state import FileState, owner_of
from akshi_mesh.features.journal.config import QuotaConfig
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled_ms
from sync.journal.entry import EntryPlace
from sync.journal.tables.files import FileRow, has_files, uses_files

if TYPE_CHECKING:
    from akshi_mesh.api.operation import Caller
    from akshi_mesh.api.shapes import PeerFiles, PeerGap
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.files.reading import FileReader, OpenedFile
    from akshi_mesh.features.files.store import FileStore
    from akshi_mesh.features.files.sweeper import FileSweeper
    from akshi_mesh.features.files.transfer.exchange import FileExchange
    from akshi_mesh.features.files.uploads import FileUploads, StoredUpload
    from akshi_mesh.features.journal.operations import FileSource
    from akshi_mesh.features.journal.writes import NewEntry, Written

TABLES: Final = ()  # they are part of the journals' schema


class FileService:
    """Stores and opens files. Its callers check who may read or write a journal.

    Without a `node`, it exchanges no files with peers.
    """

    owner_of = staticmethod(owner_of)

    def __init__(self, state: FileState, node: NodeContext | None = None) -> None:
        self.state = state
        self.table = state.table
        self._node = node
        self._used = trio.Event()
        self.table.observers.append(lambda _row: state.sweep_due.notify())

    @cached_property
    def store(self) -> FileStore:
        from akshi_mesh.features.files.store import FileStore

        store = FileStore(self.state)
        if node := self._node:
            store.damaged.refetch = lambda row: self.exchange.reads.want(row, node.me)
        return store

    @cached_property
    def uploads(self) -> FileUploads:
        from akshi_mesh.features.files.uploads import FileUploads

        return FileUploads(self.store, self.open)

    @cached_property
    def sweeper(self) -> FileSweeper:
        from akshi_mesh.features.files.sweeper import FileSweeper

        return FileSweeper(self.store)

    @cached_property
    def _reader(self) -> FileReader:
        from akshi_mesh.features.files.reading import FileReader

        return FileReader(self.store)

    @cached_property
    def exchange(self) -> FileExchange:
        from akshi_mesh.features.files.transfer.exchange import FileExchange

        assert self._node is not None, "the node runs"
        return FileExchange(self._node, self._journals, self.store, self._reader)

    @cached_property
    def _journals(self) -> JournalService:
        assert self._node is not None, "the node runs"
        return self._node.extended(JournalService)

    def append(
        self,
        caller: Caller,
        journal: str,
        entry: NewEntry,
        *,
        sources: Sequence[FileSource],
        key: str | None,
    ) -> Written:
        """Implement the journals' `EntryFiles`."""
        writes = self._journals.writes
        return self.uploads.append(writes, caller, journal, entry, sources=sources, key=key)

    async def fetch(self, row: FileRow) -> None:
        if self._node is not None:
            await self.exchange.reads.fetch(row)

    def _has_any(self) -> bool:
        return has_files(self.state.database)

    def with_peer(self, peer: bytes) -> PeerFiles | None:
        return self.exchange.reports.with_peer(peer) if self._used.is_set() else None

    def gaps_with(self, peer: bytes) -> list[PeerGap]:
        return list(self.exchange.gaps.with_peer(peer)) if self._used.is_set() else []

    def remarks_on(self, peer: bytes) -> list[str]:
        return self.exchange.gaps.remarks(peer) if self._used.is_set() else []

    def acknowledge(self, journal: str) -> int:
        return self.exchange.gaps.acknowledge(journal) if self._used.is_set() else 0

    def forget_acknowledgments(self, journal: str) -> None:
        if self._used.is_set():
            self.exchange.gaps.forget_acknowledgments(journal)

    def missing_files(self, places: Sequence[EntryPlace], peer: bytes) -> set[EntryPlace]:
        return self.exchange.reports.missing_files(places, peer) if self._has_any() else set()

    def refusal_of_files(self, journal: str, places: set[EntryPlace], peer: bytes) -> Denied | None:
        return self.exchange.reports.refusal_of_files(journal, places, peer)

    def awaiting_files(self, journal: str, peer: bytes) -> set[EntryPlace]:
        return self.exchange.reports.awaiting_files(journal, peer) if self._has_any() else set()

    async def receive(
        self, owner: str, journal: str, chunks: AsyncIterable[bytes], *, size_bytes: int | None
    ) -> StoredUpload:
        """Store a file for `owner` to attach. Raises FilesFull, FileHasSecret or BadRequest."""
        return await self.uploads.receive(owner, journal, chunks, size_bytes=size_bytes)

    async def open(
        self,
        journal: str,
        place: EntryPlace,
        index: int,
        *,
        offset: int = 0,
        wait_s: float = 0,
        scan_secrets: bool = False,
    ) -> OpenedFile:
        """Open a file of an entry. Raises NotFound, FileNotAvailable, FileHasSecret or Damaged."""
        row = self._row(journal, place, index)
        if not row.is_held:
            with trio.move_on_after(wait_s if wait_s > 0 else 0):
                await self.fetch(row)
            row = self._row(journal, place, index)
        return await self._reader.open(row, offset=offset, scan_secrets=scan_secrets)

    async def verify(self, journal: str, place: EntryPlace, index: int) -> bool:
        """Hash a file, and return whether it is here and sound. Raises NotFound."""
        row = self._row(journal, place, index)
        return row.is_held and await self._reader.verify(row)

    def _row(self, journal: str, place: EntryPlace, index: int) -> FileRow:
        row = self.table.find(journal, place, index)
        if row is None:
            why = f"journal {journal[:64]!r} has no file {index} in entry {place}"
            raise NotFound(f"{why}; the entry may have been erased or removed")
        return row

    def fetched_bytes(self, journal: str, place: EntryPlace, index: int) -> int:
        """Return how much of a file is here. An unknown file has no bytes."""
        row = self.table.find(journal, place, index)
        if row is None:
            return 0
        part = self.store.partials.get(row.stored)
        return row.size_bytes if row.is_held else getattr(part, "offset", 0)

    async def wait_used(self) -> None:
        """Return once this home has a file, or an entry with one."""
        await self._used.wait()

    def warnings(self) -> Iterable[str]:
        return self.store.warnings() if self._used.is_set() else ()

    async def purge(self) -> None:
        """Finish deleting the files of erased and removed entries."""
        if self._used.is_set():
            await self.sweeper.purge()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        if self.state.path.exists() or uses_files(self.state.database):
            with contained("files.not_swept"):
                await self.sweeper.recover()
            self.state.sweep_due.notify()
        task_status.started()
        await self.state.sweep_due.wait()
        self._used.set()
        await self.sweeper.run()


def build(node: NodeContext) -> FileService:
    def confirm_erasures() -> None:
        with node.mesh.transaction():
            node.mesh.after_commit(node.mesh.journals.confirm_unlinked())

    quota = node.config.section(QuotaConfig)
    state = FileState(
        database=node.database,
        journals=node.mesh.journals,
        path=node.home.files_path,
        quota_mb=quota.files_mb or 10 * quota.journal_mb,
        name_of=node.name_of,
        now_ms=settled_ms,
        flushed=node.flusher.wait,
        all_secrets=node.all_secrets,
        strong_secrets=node.strong_secrets,
        on_unlinked=confirm_erasures,
    )
    node.files = service = FileService(state, node)
    node.extended(JournalService).files = service
    node.early_runs.append(service.run)
    node.erasure.steps.insert(0, service.purge)
    node.warnings.append(service.warnings)
    _add_transfer(node, service)
    return service


def _add_transfer(node: NodeContext, service: FileService) -> None:
    # The transfer starts with the first file, whose entry may already have been removed by then.
    early: list[FileRow] = []
    service.table.observers.append(early.append)

    async def run(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await service.wait_used()
        service.table.observers.remove(early.append)
        await service.exchange.run(early)

    for name in ("file-list", "file-get"):
        node.links.streams.serve(
            name,
            handle=lambda stream: service.exchange.sender.serve(stream),
            check=lambda stream: service.exchange.sender.check(stream),
        )
    node.early_runs.append(run)

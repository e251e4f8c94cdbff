"""Start and stop the transfer on each link, and pass local changes on to it."""

from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from akshi_mesh.features.files.transfer.fetcher import FileFetcher
from akshi_mesh.features.files.transfer.gaps import FileGaps
from akshi_mesh.features.files.transfer.holders import FileHolders
from akshi_mesh.features.files.transfer.peers import FileLink, FilePeers, FileRanges
from akshi_mesh.features.files.transfer.protocol import NUMBER_MAX, FileMode, number_of
from akshi_mesh.features.files.transfer.reads import FileReads
from akshi_mesh.features.files.transfer.reports import FileReports
from akshi_mesh.features.files.transfer.sender import FileSender
from akshi_mesh.features.files.transfer.topics import FileTopics
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.journal.tables.files import FileRow, newest_file_id

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.files.reading import FileReader
    from akshi_mesh.features.files.store import FileStore
    from akshi_mesh.features.journal.service import JournalService

GATHER_S: Final = 0.02  # changes within this time are passed on together
ROOM_S: Final = 30.0  # between checks of a full disk, which cause no traffic
REVIEW_S: Final = 3_600.0  # until a peer that sent wrong bytes, or a full keeper, is tried again


class FileExchange:
    """Assembles the parts of the transfer."""

    def __init__(
        self,
        node: NodeContext,
        journals: JournalService,
        store: FileStore,
        reader: FileReader,
    ) -> None:
        assert journals.keepers is not None, "the node runs"
        self._keepers = journals.keepers
        self.peers = peers = FilePeers(node, store)
        self.topics = FileTopics(peers)
        self.holders = FileHolders(peers, self.topics, journals.delivery.changed)
        self.fetcher = FileFetcher(peers, self.holders)
        self.reads = FileReads(peers, self.holders, self.fetcher)
        self.sender = FileSender(peers, self.topics, self.holders, self.reads, reader)
        self.gaps = FileGaps(peers)
        self.reports = FileReports(peers, self.holders, self.fetcher, self.sender, self.gaps)
        node.warnings.append(self.reports.warnings)
        self._due = Signal()
        self._changed = FileRanges()
        self._renewed: set[bytes] = set()

    async def run(self, changed: list[FileRow]) -> NoReturn:
        """Run the transfer. `changed` has the rows that changed before, and is emptied."""
        peers = self.peers
        while changed:
            self._note_change(changed.pop())
        peers.table.observers.append(self._note_change)
        await self.topics.load()
        peers.sharing.on_change.fill(self._note_sharing)
        peers.node.follow(lambda _config: self._note_sharing(*peers.links))
        self._note_sharing(*peers.sharing.links)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.reads.run)
            nursery.start_soon(self._review)
            while True:
                with trio.move_on_after(ROOM_S):
                    await self._due.wait()
                with contained("files.not_fetched"):
                    answered_id = peers.answered_id()  # a new link does not hide the known gaps
                    while self._renewed:
                        self._renew(self._renewed.pop(), nursery, answered_id)
                    self._spread()
                    self.fetcher.recheck_room()
                await trio.sleep(GATHER_S)
        raise AssertionError("unreachable: the nursery ends only by raising")

    def _note_change(self, row: FileRow) -> None:
        if (number := number_of(row)) <= NUMBER_MAX:
            self._changed.include(row.log, number, number)
        if row.is_held:
            self._keepers.grew(row.journal)
        self.topics.note_change(row)
        self.reads.note_change(row)
        self._due.notify()

    def _note_sharing(self, *keys: bytes) -> None:
        self._renewed.update(keys)
        self._due.notify()

    def _spread(self) -> None:
        for log, (first, last) in self._changed.items():
            for link in self.peers.links.values():
                link.to_ask.include(log, first, last)
                link.to_tell.include(log, first, last)
        newest_id = newest_file_id(self.peers.node.database) or 0
        if self._changed or newest_id > self.peers.spread_id:
            self._changed.clear()
            self.peers.spread_id = newest_id
            self.peers.wake()

    def _renew(self, peer: bytes, nursery: trio.Nursery, answered_id: int) -> None:
        peers = self.peers
        current = peers.sharing.links.get(peer)
        if current and current.theirs is not None:
            with contained("files.not_fetched"):  # on a full disk, the link must still be renewed
                self.holders.note_journals(peer, current.theirs)
        if current and not current.journals:
            current = None
        link = peers.links.get(peer)
        if link and link.sync is not current:
            peers.links.pop(peer).scope.cancel()
            self._redial(link)
        self.fetcher.stop_unwanted()
        if current is None:
            return
        if peer not in peers.links:
            peers.links[peer] = FileLink(current, answered_id)
            nursery.start_soon(self._serve, peers.links[peer])
        link = peers.links[peer]
        link.must_ask_all = True
        link.list_due.notify()
        link.fetch_due.notify()
        self.reads.ask_again(link)

    async def _serve(self, link: FileLink) -> None:
        with link.scope, contained("files.not_fetched"):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.holders.follow, link)
                await self.fetcher.follow(link)

    def _redial(self, link: FileLink) -> None:
        """Dial a keeper again if its link has closed while it was fetching files."""
        policy = self._keepers.policy
        for journal in filter(partial(policy.is_keeper, link.peer), link.sync.journals):
            mode = self.holders.mode_of(link.peer, journal)
            if FileMode.FETCHES_ALL not in mode or FileMode.IS_FULL in mode:
                continue
            is_behind = policy.keeps(journal) and self.reports.lacking(link.peer, journal)[0]
            if is_behind or self.reports.has_sole_copies(journal):
                self._keepers.redial(journal)

    async def _review(self) -> NoReturn:
        while True:
            for journal in filter(self.reports.has_sole_copies, self._keepers.policy.journals()):
                self._keepers.redial(journal)
            old = set(self.peers.wrong)
            await trio.sleep(REVIEW_S)
            self.peers.wrong -= old
            self._note_sharing(*(peer for peer, _ in old))

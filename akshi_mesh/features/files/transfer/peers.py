"""The state that the parts of the transfer share: the linked peers, and what each may have."""

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.files.transfer.protocol import FileMode
from akshi_mesh.transport.streams.errors import StreamReset
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.entry import LogName
from sync.journal.link import JournalLink
from sync.journal.tables.files import FileRow, FileTable

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.files.store import FileStore

FAILURES: Final = (
    StreamReset,
    ControlError,
    StorageUnavailable,
)  # of the link, the folder or node.db
RETRY: Final = Backoff(0.5, 3_600.0)  # a peer that keeps failing costs almost no traffic
READS_MAX: Final = 4  # concurrent reads from one peer, which serves twice as many streams


class FileRanges(dict[bytes, tuple[int, int]]):
    """The first and last file number of one range for each log."""

    def include(self, log: bytes, first: int, last: int) -> None:
        known = self.get(log, (first, last))
        self[log] = (min(first, known[0]), max(last, known[1]))


@dataclass(eq=False, slots=True)
class FileInTransit:
    """The file that a stream is carrying."""

    row: FileRow
    offset: int


@dataclass(eq=False)
class FileLink:
    """The state of the transfer on one link."""

    sync: JournalLink
    answered_id: int = 0  # `FilePeers.spread_id` when the last finished comparison began
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    to_ask: FileRanges = field(default_factory=FileRanges)
    to_tell: FileRanges = field(default_factory=FileRanges)
    told_modes: dict[str, FileMode] = field(default_factory=dict)
    must_ask_all: bool = True
    probed: set[bytes] = field(default_factory=set)  # logs; see `topics.py`
    list_due: Signal = field(default_factory=Signal)
    fetch_due: Signal = field(default_factory=Signal)
    reads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(READS_MAX))
    error: str = ""  # why the last background fetch failed
    bytes_per_s: float = math.inf  # of the last background fetch, if it took long

    @property
    def peer(self) -> bytes:
        return self.sync.peer


class FilePeers:
    """Applies the journals' settings and sharing rules to files.

    Attributes:
        unfit: The smallest file of each log for which there is no space, and why.
        wrong: The peers that sent wrong bytes, each with the row ID of the file.
        spread_id: The row ID of the newest file that the links know about.
        rounds: The number of finished comparisons.
    """

    def __init__(self, node: NodeContext, store: FileStore) -> None:
        self.node = node
        self.store = store
        self.table: FileTable = self.store.table
        self.sharing = node.mesh.journals.sharing
        self.links: dict[bytes, FileLink] = {}
        self.unfit: dict[bytes, tuple[FileRow, str]] = {}
        self.wrong: set[tuple[bytes, int]] = set()
        self.spread_id = 0
        self.rounds = 0

    def mode(self, journal: str) -> FileMode:
        config = self.node.config
        table = next((table for table in config.journals if table.name == journal), None)
        default = "on-demand" if config.mesh.metered else "all"
        mode = FileMode(0) if table and table.keep else FileMode.KEEPS_ALL
        if ((table and table.files) or default) == "all":
            mode |= FileMode.FETCHES_ALL
        if any(row.journal == journal for row, _ in self.unfit.values()):
            mode |= FileMode.IS_FULL
        return mode

    def fetches_all(self, journal: str) -> bool:
        return FileMode.FETCHES_ALL in self.mode(journal)

    def shares(self, peer: bytes, journal: str) -> bool:
        link = self.sharing.links.get(peer)
        may_sync = self.node.mesh.journals.peers.may_sync
        return bool(link and journal in link.journals and may_sync(peer, journal))

    def carried(self, peer: bytes, log_id: bytes) -> LogName | None:
        """Return a stored log's name, if `peer` may have its files.

        The author's standing does not matter. Both nodes may still show the entries of a former
        writer, and an entry signs the hashes of its files, so a file cannot add anything to it.
        """
        link = self.sharing.links.get(peer)
        store = self.node.mesh.journals.store
        log = store.log(log_id)
        if link is None or log is None or log.name.journal not in link.shared:
            return None
        node = store.authors.node_of(log.name.author)
        return log.name if self.sharing.carries(link, log.name.journal, node) else None

    def journal_of(self, peer: bytes, log_id: bytes) -> str | None:
        name = self.carried(peer, log_id)
        return name.journal if name else None

    def sole_writers(self, link: JournalLink, journal: str) -> list[bytes]:
        """Return the nodes whose logs a write-only link carries, or nothing for any other link."""
        ends = ((self.node.me, link.only_mine), (link.peer, link.only_theirs))
        return [node for node, journals in ends if journal in journals]

    def answered_id(self) -> int:
        """Return the row ID up to which all linked peers have been asked about the files."""
        return min([self.spread_id, *(link.answered_id for link in self.links.values())])

    def is_missing(self, row: FileRow) -> bool:
        current = self.table.find(row.journal, row.place, row.number)
        return current is not None and current.id == row.id and not current.is_held

    def wake(self) -> None:
        for link in self.links.values():
            link.list_due.notify()
            link.fetch_due.notify()

"""Choose the logs whose files this node compares with a peer.

A node answers for every log that a link carries, whatever its author's standing. It cannot also ask
about all of them: the hub of a star would then tell each station about every other station's files.
So a log is a *topic* on a link only if the peer probably stores it:

- The link syncs the log's entries.
- The peer *watches* the log: it has asked about the log, although the link does not sync it.

A node that leaves out a stored log, such as a removed writer's, asks about it once, in order
to watch it. A peer that stores the log too, now or later, then asks in turn and announces its
changes. Any other peer stays silent. A station never stores the logs that it refuses, so it never
asks, and its hub never mentions them.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

import trio

from akshi_mesh.features.files.transfer.peers import FileLink, FilePeers
from akshi_mesh.features.files.transfer.protocol import NUMBER_MAX
from sync.journal.entry import LogName
from sync.journal.link import JournalLink
from sync.journal.tables.file_holders import holds_file_of
from sync.journal.tables.files import FileRow, next_log_with_files
from sync.journal.terms import JournalNode

WATCHED_MAX: Final = 4_096  # logs per peer; beyond that, the peer counts as watching all of them
LOADED_PER_TURN: Final = 256  # logs, which take about 3 ms


class LogInterest(Enum):
    """Why this node asks a peer about a log."""

    SYNCED = auto()
    WATCHED = auto()  # by the peer
    PROBE = auto()  # it is unknown whether the peer stores the log, so ask once about all of it


class FileTopic(NamedTuple):
    journal: str
    interest: LogInterest


@dataclass(eq=False, slots=True)
class _WatchedLogs:
    """The logs that a peer watches on one link. This node may not store them yet."""

    link: JournalLink
    logs: set[bytes] = field(default_factory=set)

    @property
    def is_full(self) -> bool:
        return len(self.logs) >= WATCHED_MAX


class FileTopics:
    """Knows the logs that have files, and those that each peer watches."""

    def __init__(self, peers: FilePeers) -> None:
        self._peers = peers
        self._sharing = peers.sharing
        self._store = peers.node.mesh.journals.store
        self._with_files: defaultdict[str, set[bytes]] = defaultdict(set)  # by journal
        # This is not part of `FileLink`, because a peer can ask before this node has any file.
        self._watched: dict[bytes, _WatchedLogs] = {}

    async def load(self) -> None:
        """Find the logs that have files, without reading the others, or every file's row."""
        log = b""
        while True:
            for _ in range(LOADED_PER_TURN):
                found = next_log_with_files(self._peers.node.database, log)
                if found is None:
                    return
                log, journal = found
                self._with_files[journal].add(log)
            await trio.lowlevel.checkpoint()

    def note_change(self, row: FileRow) -> None:
        self._with_files[row.journal].add(row.log)

    def candidates(self, link: JournalLink) -> set[bytes]:
        """Return the logs with files that `link` carries."""
        found: set[bytes] = set()
        logs = self._sharing.logs
        for journal in link.journals & self._with_files.keys():
            with_files = self._with_files[journal]
            writers = self._peers.sole_writers(link, journal)
            if not writers:
                found |= with_files
            logs.refresh()
            for writer in writers:  # a keeper has thousands of such links, so do not scan
                for source in logs.written_on(writer, [journal]):
                    found |= with_files.intersection(logs.ids_of(source))
        return found

    def topic(self, link: FileLink, log: bytes, *, is_review: bool) -> FileTopic | None:
        """Return why to compare a log's files on `link`, or None if there is no reason.

        A review of all logs also checks the stored lists, because the peer may have been restored.
        """
        name = self._peers.carried(link.peer, log)
        if name is None:
            return None
        if self._is_watched(link.sync, log):
            return FileTopic(name.journal, LogInterest.WATCHED)
        if self._sharing.is_shared(link.sync, name):
            return FileTopic(name.journal, LogInterest.SYNCED)
        if log in link.probed:
            return None
        if self._is_left_out_here(link.sync, name) or (
            is_review and holds_file_of(self._peers.node.database, link.peer, log)
        ):
            return FileTopic(name.journal, LogInterest.PROBE)
        return None

    def _is_left_out_here(self, link: JournalLink, name: LogName) -> bool:
        """Return whether this node has to ask first, because the peer may be waiting for that."""
        author = JournalNode(name.journal, self._store.authors.node_of(name.author))
        if author.node != link.peer and link.their_terms.is_stranger(author):
            return False  # the peer reported that it stores no log of that author
        writer = (name.journal, name.author)
        return writer in link.refusals_sent or not self._sharing.offers(link, *writer)

    def _is_watched(self, link: JournalLink, log: bytes) -> bool:
        watched = self._watched.get(link.peer)
        if watched is None or watched.link is not link:
            return False
        return watched.is_full or log in watched.logs

    def note_watch(self, peer: bytes, log: bytes) -> None:
        """Remember that `peer` stores a log. The first time, ask about that log in turn."""
        links = self._sharing.links
        current = links.get(peer)
        if current is None or self._is_watched(current, log):
            return
        if peer not in self._watched or self._watched[peer].link is not current:
            self._watched = {
                key: old for key, old in self._watched.items() if links.get(key) is old.link
            }
            self._watched[peer] = _WatchedLogs(current)
        watched = self._watched[peer]
        watched.logs.add(log)
        if link := self._peers.links.get(peer):
            link.to_ask.include(log, 0, NUMBER_MAX)
            link.must_ask_all |= watched.is_full
            link.list_due.notify()

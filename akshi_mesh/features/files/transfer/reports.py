"""Say which files have yet to arrive, for `peers`, `status` and `wait_synced`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.shapes import PeerFiles
from akshi_mesh.features.files.transfer.fetcher import FileFetcher
from akshi_mesh.features.files.transfer.gaps import FileGaps
from akshi_mesh.features.files.transfer.holders import HELD_BY, FileHolders
from akshi_mesh.features.files.transfer.peers import FilePeers
from akshi_mesh.features.files.transfer.protocol import FileMode
from akshi_mesh.features.files.transfer.sender import FileSender
from akshi_mesh.features.journal.notes import SHOWN_MAX
from sync.journal.entry import EntryPlace
from sync.journal.tables.files import IS_AT_PEER, IS_SHOWN

_TOTALS: Final = f"count(*), coalesce(sum(size_bytes), 0) FROM journal_files f WHERE {IS_SHOWN}"
_OWN_LOGS: Final = "SELECT key FROM journal_logs WHERE run IS NOT NULL"


@dataclass(eq=False, repr=False)
class FileReports:
    peers: FilePeers
    holders: FileHolders
    fetcher: FileFetcher
    sender: FileSender
    gaps: FileGaps

    def has_sole_copies(self, journal: str) -> bool:
        """Return whether no peer has one of the files that were attached here."""
        condition = f"log IN ({_OWN_LOGS}) AND journal = ? AND sponsor IS NOT NULL AND {IS_SHOWN}"
        return bool(
            self.peers.table.select(f"{condition} AND NOT {IS_AT_PEER} LIMIT 1", (journal,))
        )

    def lacking(self, peer: bytes, journal: str) -> tuple[int, int]:
        """Return the count and size of the files here that `peer` has not confirmed."""
        node = self.peers.node
        sharing = self.peers.sharing
        link = sharing.links.get(peer) or node.mesh.journals.peers.former.get(peer)
        if link and journal in link.only_theirs:  # a keeper has thousands of such peers
            return 0, 0
        sql = f"SELECT log, {_TOTALS} AND journal = ? AND sponsor IS NOT NULL AND NOT {HELD_BY}"
        sql += "" if link else f" AND log IN ({_OWN_LOGS})"
        # The peer never fetches the files of entries that it has erased, and does not say which.
        partly_erased = {
            found.author.node
            for found in node.mesh.journals.tallies.with_peer(peer)
            if found.author.journal == journal and found.there.hidden > found.here.hidden
        }
        count = size_bytes = 0
        for log_id, files, log_bytes in node.database.rows(f"{sql} GROUP BY log", (journal, peer)):
            log = node.mesh.journals.store.log(log_id)
            if log and node.mesh.journals.store.authors.node_of(log.name.author) in partly_erased:
                continue
            if link is None or (log and sharing.is_shared(link, log.name)):
                count += files
                size_bytes += log_bytes
        return count, size_bytes

    def with_peer(self, peer: bytes) -> PeerFiles:
        found = PeerFiles(to_send=0, to_send_bytes=0, to_fetch=0, to_fetch_bytes=0, is_full=False)
        for journal in self.peers.sharing.names(peer):
            mode = self.holders.mode_of(peer, journal)
            if FileMode.FETCHES_ALL in mode:
                count, size_bytes = self.lacking(peer, journal)
                found["to_send"] += count
                found["to_send_bytes"] += size_bytes
                found["is_full"] |= count > 0 and FileMode.IS_FULL in mode
            if self.peers.fetches_all(journal):
                sql = f"SELECT {_TOTALS} AND sponsor IS NULL AND journal = ? AND {HELD_BY}"
                ((count, size_bytes),) = self.peers.node.database.rows(sql, (journal, peer))
                awaited, awaited_bytes = self.gaps.awaited(peer, journal)
                found["to_fetch"] += count + awaited
                found["to_fetch_bytes"] += size_bytes + awaited_bytes
        for stream, sent in self.sender.sending.items():
            if stream.peer == peer:
                found["to_send_bytes"] = max(0, found["to_send_bytes"] - sent.offset)
        for fetch in self.fetcher.running:
            progress = fetch.progress
            if fetch.link.peer == peer and progress and self.peers.is_missing(progress.row):
                row = progress.row
                if not (self.peers.fetches_all(row.journal) and self.holders.holds(peer, row.id)):
                    found["to_fetch"] += 1
                    found["to_fetch_bytes"] += row.size_bytes
                found["to_fetch_bytes"] -= progress.offset
        return found

    def missing_files(self, places: Sequence[EntryPlace], peer: bytes) -> set[EntryPlace]:
        """Return the entries in `places` whose files are not all stored on `peer`."""
        condition = f"log = ? AND seq = ? AND NOT {HELD_BY} LIMIT 1"
        return {place for place in places if self.peers.table.select(condition, (*place, peer))}

    def refusal_of_files(self, journal: str, peer: bytes) -> Denied | None:
        """Return the error for a peer that will not fetch a journal's files automatically."""
        node = self.peers.node
        if FileMode.FETCHES_ALL in self.holders.mode_of(peer, journal):
            return None
        why = f"{node.name_of(peer)} fetches the files of {journal!r} only on demand"
        return Denied(why, hint="to wait only for the entries, pass files=False")

    def awaiting_files(self, journal: str, peer: bytes) -> set[EntryPlace]:
        """Return the entries whose files were attached here, and that `peer` has yet to fetch."""
        if FileMode.FETCHES_ALL not in self.holders.mode_of(peer, journal):
            return set()
        condition = f"log IN ({_OWN_LOGS}) AND journal = ? AND NOT {HELD_BY} AND {IS_SHOWN}"
        return {row.place for row in self.peers.table.select(condition, (journal, peer))}

    def warnings(self) -> Iterator[str]:
        peers = self.peers
        node = peers.node
        for why in sorted({why for _, why in peers.unfit.values()})[:SHOWN_MAX]:
            yield f"fetching files is paused: {why}"
        for peer, count in Counter(peer for peer, _ in peers.wrong).most_common(SHOWN_MAX):
            yield f"{node.name_of(peer)} sent wrong bytes for {count} of its files; check its disk"
        for link in [link for link in peers.links.values() if link.error][:SHOWN_MAX]:
            yield f"could not fetch files from {node.name_of(link.peer)}: {link.error}"

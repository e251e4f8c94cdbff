"""Say which files have yet to arrive, for `peers`, `status` and `wait_synced`."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.shapes import PeerFiles
from akshi_mesh.features.files.transfer.fetcher import FileFetcher
from akshi_mesh.features.files.transfer.gaps import FileGaps
from akshi_mesh.features.files.transfer.holders import FileHolders
from akshi_mesh.features.files.transfer.peers import FilePeers
from akshi_mesh.features.files.transfer.protocol import FileMode
from akshi_mesh.features.files.transfer.sender import FileSender
from akshi_mesh.features.journal.notes import SHOWN_MAX
from akshi_mesh.presentation.human import plural
from sandbox.formats.hints import run_on
from sync.journal.entry import EntryPlace
from sync.journal.tables.file_holders import (
    DELIVERED_TO,
    OWN_LOGS,
    REMOVED_BY,
    WAS_DELIVERED,
    files_to_fetch,
    removed_too_early,
    undelivered_files,
)
from sync.journal.tables.files import IS_AT_PEER, IS_SHOWN


@dataclass(eq=False, repr=False)
class FileReports:
    peers: FilePeers
    holders: FileHolders
    fetcher: FileFetcher
    sender: FileSender
    gaps: FileGaps

    def has_sole_copies(self, journal: str) -> bool:
        """Return whether no peer has one of the files that were attached here."""
        condition = f"log IN ({OWN_LOGS}) AND journal = ? AND sponsor IS NOT NULL AND {IS_SHOWN}"
        condition += f" AND NOT {IS_AT_PEER} AND NOT {WAS_DELIVERED} LIMIT 1"
        return bool(self.peers.table.select(condition, (journal,)))

    def lacking(self, peer: bytes, journal: str) -> tuple[int, int]:
        """Return the count and size of the files here that `peer` has not confirmed."""
        node = self.peers.node
        sharing = self.peers.sharing
        link = sharing.links.get(peer) or node.mesh.journals.peers.former.get(peer)
        if link and journal in link.only_theirs:  # a keeper has thousands of such peers
            return 0, 0
        # The peer never fetches the files of entries that it has erased, and does not say which.
        partly_erased = {
            found.author.node
            for found in node.mesh.journals.tallies.with_peer(peer)
            if found.author.journal == journal and found.there.hidden > found.here.hidden
        }
        count = size_bytes = 0
        rows = undelivered_files(node.database, journal, peer, own_only=not link)
        for log_id, files, log_bytes in rows:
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
                count, size_bytes = files_to_fetch(self.peers.node.database, journal, peer)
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
        """Return the entries in `places` whose files have not all reached `peer`."""
        condition = f"log = ? AND seq = ? AND NOT {DELIVERED_TO} LIMIT 1"
        select = self.peers.table.select
        return {place for place in places if select(condition, (*place, peer, peer))}

    def refusal_of_files(
        self, journal: str, places: Collection[EntryPlace], peer: bytes
    ) -> Denied | None:
        """Return the error for a peer that will not fetch the missing files of `places`."""
        name = self.peers.node.name_of(peer)
        if FileMode.FETCHES_ALL not in self.holders.mode_of(peer, journal):
            why = f"{name} fetches the files of {journal!r} only on demand"
            return Denied(why, hint="to wait only for the entries, pass files=False")
        condition = f"log = ? AND seq = ? AND {REMOVED_BY} LIMIT 1"
        for place in sorted(places):
            if self.peers.table.select(condition, (*place, peer)):
                why = f"{name} removed {place} of {journal!r} before it had confirmed its files"
                return Denied(why, hint=_refetch_hint(name, journal))
        return None

    def awaiting_files(self, journal: str, peer: bytes) -> set[EntryPlace]:
        """Return the entries whose files were attached here, and that `peer` has yet to fetch."""
        if FileMode.FETCHES_ALL not in self.holders.mode_of(peer, journal):
            return set()
        condition = f"log IN ({OWN_LOGS}) AND journal = ? AND NOT {DELIVERED_TO} AND {IS_SHOWN}"
        return {row.place for row in self.peers.table.select(condition, (journal, peer, peer))}

    def warnings(self) -> Iterator[str]:
        peers = self.peers
        node = peers.node
        for why in sorted({why for _, why in peers.unfit.values()})[:SHOWN_MAX]:
            yield f"fetching files is paused: {why}"
        for peer, count in Counter(peer for peer, _ in peers.wrong).most_common(SHOWN_MAX):
            yield f"{node.name_of(peer)} sent wrong bytes for {count} of its files; check its disk"
        for link in [link for link in peers.links.values() if link.error][:SHOWN_MAX]:
            yield f"could not fetch files from {node.name_of(link.peer)}: {link.error}"
        may_sync = node.mesh.journals.peers.may_sync
        removed = [row for row in removed_too_early(node.database) if may_sync(*row[:2])]
        for peer, journal, count in removed[:SHOWN_MAX]:
            name = node.name_of(peer)
            yield (
                f"{name} removed entries of {journal!r} before it had confirmed "
                f"{plural(count, 'file')} in them; {_refetch_hint(name, journal)}"
            )


def _refetch_hint(name: str, journal: str) -> str:
    return f"{run_on(name)} akshi-node journal refetch {journal}"

"""Report the files that this node should have, but cannot get from any peer.

A file is a *gap* if its entry is shown, this node fetches all files of the journal, the file is
missing or damaged here, and no peer that still shares the journal has listed it. Every new file is
in that state until the peers have answered, so it counts as a file to fetch until then.

Their answers prove little if the writer is not among them: entries travel faster than files, so a
hub may still be fetching the file from a slow or sleeping writer. Such a file is *on its way*, and
counts as a file to fetch, for as long as its entry is new here and this node accepts its writer.
"""

import json
import shlex
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from typing import Final

import trio

from akshi_mesh.api.shapes import PeerGap
from akshi_mesh.features.files.transfer.peers import FilePeers
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.machine_clock import now
from sync.clock import DAY_MS
from sync.journal.tables.missing_files import (
    acknowledge_file,
    forget_acknowledged_files,
    lacks_files,
    missing_files,
    missing_groups,
)

CACHED_S: Final = 1.0  # `peers` asks once for each peer; trust can change without a database write
ON_ITS_WAY_MS: Final = 7 * DAY_MS  # a laptop may be off for days in the middle of an upload


@dataclass(slots=True)
class UnlistedFiles:
    """Counts the missing files that no peer has listed. Each counter is keyed by author's node."""

    gaps: Counter[bytes] = field(default_factory=Counter)
    unacknowledged: Counter[bytes] = field(default_factory=Counter)  # a part of `gaps`
    awaited: Counter[bytes] = field(default_factory=Counter)  # unanswered, or on their way
    awaited_bytes: Counter[bytes] = field(default_factory=Counter)


class FileGaps:
    def __init__(self, peers: FilePeers) -> None:
        self._peers = peers
        self._db = peers.node.database
        self._engine = peers.node.mesh.journals
        self._cached: dict[str, UnlistedFiles] = {}
        self._cached_for: tuple[int, ...] = ()

    def with_peer(self, peer: bytes) -> Iterator[PeerGap]:
        """Describe the gaps in the journals that `peer` shares. Acknowledged ones have no hint."""
        for journal in filter(
            self._peers.fetches_all, sorted(self._engine.peers.shared_with(peer))
        ):
            unlisted = self._unlisted(journal)
            if count := self._on_link(peer, journal, unlisted.gaps):
                text = f"this node lacks {plural(count, 'file')} of {journal!r} that no peer lists"
                hint = (
                    "connect a peer that has the files, or restore a backup; if they are lost: "
                    f"akshi-node journal acknowledge {shlex.quote(journal)}"
                )
                is_acknowledged = not self._on_link(peer, journal, unlisted.unacknowledged)
                yield {
                    "text": f"{text} (acknowledged)" if is_acknowledged else text,
                    "hint": "" if is_acknowledged else hint,
                    "kind": "files",
                    "journal": journal,
                    "is_acknowledged": is_acknowledged,
                }

    def awaited(self, peer: bytes, journal: str) -> tuple[int, int]:
        """Return the count and size of the new files that `peer` may be about to list."""
        if not self._peers.shares(peer, journal):
            return 0, 0
        unlisted = self._unlisted(journal)
        count = self._on_link(peer, journal, unlisted.awaited)
        return count, self._on_link(peer, journal, unlisted.awaited_bytes)

    def remarks(self, peer: bytes) -> list[str]:
        """List the journals shared with `peer` whose files this node deliberately omits."""
        return [
            f"files on demand in {journal!r}"
            for journal in sorted(self._engine.peers.shared_with(peer))
            if not self._peers.fetches_all(journal) and lacks_files(self._db, journal)
        ]

    def acknowledge(self, journal: str) -> int:
        """Stop warning about the journal's present gaps, and return their number."""
        if not self._peers.fetches_all(journal):
            return 0
        is_listed = cache(self._is_listed)
        rows = missing_files(self._db, journal, self._peers.answered_id())
        names = [stored for stored, holders in rows if not is_listed(journal, holders)]
        with self._db.transaction():
            for name in names:
                acknowledge_file(self._db, name)
        return len(names)

    def forget_acknowledgments(self, journal: str) -> None:
        with self._db.transaction():
            forget_acknowledged_files(self._db, journal)

    def _on_link(self, peer: bytes, journal: str, counts: Counter[bytes]) -> int:
        """Add up the counts of the authors that the link with `peer` carries."""
        link = self._peers.sharing.links.get(peer) or self._engine.peers.former.get(peer)
        writers = self._peers.sole_writers(link, journal) if link else ()
        return sum(counts[node] for node in writers) if writers else counts.total()

    def _unlisted(self, journal: str) -> UnlistedFiles:
        period = int(trio.current_time() / CACHED_S)
        state = (self._db.written, self._peers.spread_id, self._peers.rounds, period)
        if state != self._cached_for:
            self._cached_for = state
            self._cached.clear()
        if journal not in self._cached:
            self._cached[journal] = self._count(journal)
        return self._cached[journal]

    def _count(self, journal: str) -> UnlistedFiles:
        unlisted = UnlistedFiles()
        store = self._engine.store
        since_ms = now().wall_ms - ON_ITS_WAY_MS
        damaged = json.dumps(list(self._peers.store.damaged.names))
        groups = missing_groups(self._db, journal, self._peers.answered_id(), since_ms, damaged)
        is_listed = cache(self._is_listed)
        for log_id, holders, is_awaited, is_new, is_acknowledged, count, size_bytes in groups:
            if is_listed(journal, holders):
                continue
            log = store.log(log_id)
            assert log is not None, "logs are never deleted"
            node = store.authors.node_of(log.name.author)
            is_on_its_way = is_new and not is_acknowledged and self._may_yet_send(node, journal)
            if is_awaited or is_on_its_way:
                unlisted.awaited[node] += count
                unlisted.awaited_bytes[node] += size_bytes
            else:
                unlisted.gaps[node] += count
                unlisted.unacknowledged[node] += 0 if is_acknowledged else count
        return unlisted

    def _may_yet_send(self, writer: bytes, journal: str) -> bool:
        """Return whether `writer` is accepted here, and cannot be asked whether it has a file."""
        if writer == self._peers.node.me or self._peers.shares(writer, journal):
            return False
        peers = self._engine.peers
        relays = {*peers.announced(), *peers.former}
        return peers.may_write(writer, journal) or any(
            peers.may_relay(relay, journal, writer) for relay in relays
        )

    def _is_listed(self, journal: str, holders: str | None) -> bool:
        """Return whether one of `holders`, in hex with commas, can still be asked for files."""
        for peer in map(bytes.fromhex, holders.split(",") if holders else ()):
            link = self._peers.sharing.links.get(peer) or self._engine.peers.former.get(peer)
            has_left = link and link.theirs is not None and journal not in link.theirs
            if not has_left and self._engine.peers.may_sync(peer, journal):
                return True
        return False

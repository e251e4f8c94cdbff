"""Find this node's entries that every peer refuses, and that none can have. See erasures.md §8.

An unconfirmed entry is not always a refused one. A peer may be offline, or may have stored the
entry just before it made this node a reader. Erasures are signed, so they would reach such a copy.
An entry therefore counts only if every peer of the journal is connected, refuses its author, and
has just answered that it does not have the entry.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from sync.journal.delivered import DeliveredLogs
from sync.journal.messages import Effect, Policy
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log

# A log from release 0.8 has a negative `unsynced_from`, because its confirmations are unknown.
_UNCONFIRMED: Final = (
    "SELECT key FROM journal_logs INDEXED BY journal_logs_unsynced"
    " WHERE unsynced_from IS NOT NULL AND unsynced_from >= 0"
    " AND journal = (SELECT id FROM journal_names WHERE name = ?) ORDER BY id"
)


@dataclass(eq=False, repr=False)
class RefusedEntries:
    """Decides which of this node's entries `journal erase --refused` may erase."""

    store: JournalStore
    sharing: Sharing
    policy: Policy
    delivered: DeliveredLogs

    def peers_of(self, journal: str) -> set[bytes]:
        """Return the peers that get this node's entries of `journal`, connected or not."""
        sql = "SELECT peer FROM journal_peers WHERE journal = ?"
        known = {peer for (peer,) in self.store.database.rows(sql, (journal,))}
        known |= {peer for peer, link in self.sharing.links.items() if journal in link.journals}
        return {peer for peer in known if self.policy.may_sync(peer, journal)}

    def unconfirmed_logs(self, journal: str) -> list[bytes]:
        """Return the IDs of this node's logs that end with entries that no peer has confirmed."""
        return [key for (key,) in self.store.database.rows(_UNCONFIRMED, (journal,))]

    def ask(self, log: Log, peers: Collection[bytes]) -> list[Effect]:
        """Ask `peers` how much of `log` they have, if all of them refuse its author."""
        if not self._all_refuse(log, peers):
            return []
        return [self.delivered.ask_refusing(self.sharing.links[peer], log) for peer in peers]

    def is_answered(self, log: Log, peers: Collection[bytes]) -> bool:
        return not any(self.delivered.copy_of(peer, log.id).is_doubted for peer in peers)

    def first_refused(self, log: Log, peers: Collection[bytes]) -> int:
        """Return the index from which `log` may be erased, or its size if none of it may."""
        if not (self._all_refuse(log, peers) and self.is_answered(log, peers)):
            return log.size
        # `unsynced_from` never decreases, so it also remembers what a restored peer has lost.
        first: int = self.store.database.value(
            "SELECT max(iif(unsynced_from >= 0, unsynced_from, size),"
            " (SELECT coalesce(max(size), 0) FROM delivered_logs WHERE log = key))"
            " FROM journal_logs WHERE id = ?",
            (log.row,),
        )
        return first

    def _all_refuse(self, log: Log, peers: Collection[bytes]) -> bool:
        writer = (log.name.journal, log.name.author)
        links = [self.sharing.links.get(peer) for peer in peers]
        return bool(links) and all(link is not None and writer in link.refused for link in links)

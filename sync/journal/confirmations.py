"""Learn which peers have applied this node's erasures, and confirm theirs.

Storing an erasure is not enough, because it may wait for the peer's owner. So the signer keeps
asking, and the peer answers with the number of leading records that name no stored entry.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from sync.journal.entry import BATCH_ENTRIES_MAX, EntryPlace, base_journal, is_erasures
from sync.journal.link import JournalLink
from sync.journal.messages import AskApplied, Effect, ErasuresApplied
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log

ASKED_MAX: Final = 32  # erasure logs per reconciliation


@dataclass(eq=False, repr=False)
class ErasureConfirmations:
    """Handles `AskApplied` and `ErasuresApplied`."""

    store: JournalStore
    me: bytes
    postponed: dict[bytes, bytes] = field(default_factory=dict)  # signers, by erasure log

    def of(self, journal: str, places: Iterable[EntryPlace]) -> dict[bytes, bool]:
        """Map the peers that store our erasures of `places` to whether they have applied them."""
        sources = (self.store.tombstones.source_of(journal, place, self.me) for place in places)
        last_in_log = dict(sorted(filter(None, sources)))
        sql = "SELECT peer, applied > ?2 FROM journal_confirmations WHERE log = ?1 AND size > ?2"
        answers: dict[bytes, list[bool]] = {}
        for source in last_in_log.items():
            for peer, is_applied in self.store.database.rows(sql, source):
                answers.setdefault(peer, []).append(is_applied)
        return {peer: all(got) for peer, got in answers.items() if len(got) == len(last_in_log)}

    def note_sharing(self, link: JournalLink) -> None:
        """Remember that the peer gets this node's entries, and so may have to erase some."""
        for journal in link.journals - link.only_theirs - link.recorded:
            sql = "INSERT OR IGNORE INTO journal_peers VALUES (?, ?)"
            self.store.database.execute(sql, (journal, link.peer))
            link.recorded.add(journal)

    def ever_shared(self, journal: str) -> set[bytes]:
        """Return the peers that have synced `journal` with this node, in any run."""
        sql = "SELECT peer FROM journal_peers WHERE journal = ?"
        return {peer for (peer,) in self.store.database.rows(sql, (journal,))}

    def ask(self, link: JournalLink) -> list[Effect]:
        """Ask about the erasure logs that the peer has not fully confirmed."""
        names = [name for name in link.shared if (name, self.me) not in link.refused]
        rows = self.store.database.rows(
            "SELECT l.key FROM json_each(?) CROSS JOIN journal_names n ON n.name = value"
            " CROSS JOIN journal_logs l ON l.author = ? AND l.journal = n.id"
            " LEFT JOIN journal_confirmations c ON c.log = l.key AND c.peer = ?"
            " WHERE coalesce(c.applied, 0) < l.size ORDER BY l.id DESC LIMIT ?",
            (json.dumps(list(filter(is_erasures, names))), self.me, link.peer, ASKED_MAX),
        )
        return [link.send_effect(AskApplied(key)) for (key,) in rows]

    def answer(self, link: JournalLink, log_id: bytes) -> list[Effect]:
        """Confirm an erasure log, if the peer on `link` has signed it."""
        log = self.store.shared_log(log_id, link.shared)
        if log is None or not is_erasures(log.name.journal) or log.name.author != link.peer:
            return []
        sql = "SELECT 1 FROM file_trash CROSS JOIN erasures USING (log, seq) WHERE source = ?"
        if self.store.database.value(sql, (log.id,)):
            self.postponed[log.id] = link.peer
            return []
        applied = self.store.database.value(
            "SELECT coalesce(min(source_seq), ?2) FROM erasures"
            " WHERE source = ?1 AND source_seq < ?2 AND unapplied IS NOT NULL",
            (log.id, log.size),
        )
        applied = min(applied, self._first_ungranted(log))
        return [link.send_effect(ErasuresApplied(log.id, log.size, applied))]

    def _first_ungranted(self, source: Log) -> int:
        """Return the first erasure without `eraser:NAME`, so that its patch could be stored."""
        database = self.store.database
        undecided = "WHERE record IS NOT NULL AND is_granted IS NULL AND source = ?1"
        first = f"SELECT coalesce(min(source_seq), ?2) FROM erasures {undecided}"  # noqa: S608
        start = database.value(first, (source.id, source.size))
        database.execute(  # the signer's own patches need no permission
            f"UPDATE erasures SET is_granted = false {undecided}"  # noqa: S608
            " AND source_seq < ?2 AND unapplied IS NULL AND eraser = (SELECT coalesce(node, author)"
            " FROM journal_logs LEFT JOIN journal_attestations USING (author) WHERE key = log)",
            (source.id, start + BATCH_ENTRIES_MAX),
        )
        return int(database.value(first, (source.id, source.size)))

    def note(self, link: JournalLink, answer: ErasuresApplied) -> None:
        log = self.store.shared_log(answer.log, link.shared)
        if log is None or not is_erasures(log.name.journal) or log.name.author != self.me:
            return
        # A peer must not confirm records before they are written.
        applied = min(answer.applied, log.size)
        if not link.erases_records:  # the peer confirms a missing patch, and may store it later
            applied = self.store.database.value(
                "SELECT coalesce(min(source_seq), ?1) FROM erasures"
                " WHERE journal = ?2 AND record IS NOT NULL AND source = ?3 AND source_seq < ?1",
                (applied, base_journal(log.name.journal), log.id),
            )
        row = (log.id, link.peer, min(answer.size, log.size), applied)
        self.store.database.execute("REPLACE INTO journal_confirmations VALUES (?, ?, ?, ?)", row)

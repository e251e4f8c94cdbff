"""Apply a peer's erasures of *other* authors' entries, for the owner. Spec: erasures.md §7.

An owner *rejects* a thief's entries by signing ordinary erasure records for them. Those records are
void on every other node, because any writer could otherwise wipe a journal. They take effect only
when that node's owner releases them, and then count as the owner's own erasures.

A release covers only places that exist here: stored entries, withheld tombstones and holes. A
record can also name an index that its author has not written yet. Releasing that record would erase
a future entry that the owner has never seen, so it stays void until the place arrives.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from sync.journal.entry import EntryPlace
from sync.journal.erasures import ERASED_MAX, JournalErasures
from sync.journal.members import MemberPolicy
from sync.journal.messages import Policy
from sync.journal.sharing import Sharing
from sync.sql import SqlConnection

SIGNERS_MAX: Final = 8  # named for one journal's withheld entries
_JOURNAL_ID: Final = "(SELECT id FROM journal_names WHERE name = ?1)"
_VOID: Final = f"""
FROM erasures e CROSS JOIN journal_logs l ON l.key = e.log
LEFT JOIN journal_attestations a USING (author)
WHERE e.journal = ?1 AND e.eraser = ?2 AND l.journal = {_JOURNAL_ID}
AND (e.unapplied = 'void' OR (e.unapplied IS NULL AND e.seq < l.size AND NOT EXISTS (
    SELECT 1 FROM erasures valid
    WHERE (valid.log, valid.journal, valid.seq) = (e.log, e.journal, e.seq)
    AND (valid.eraser IN (x'', coalesce(a.node, l.author)) OR valid.is_granted)
)))
"""


def void_places(database: SqlConnection, journal: str, signer: bytes) -> Iterator[EntryPlace]:
    """Yield the places that a release of the erasures of `signer` would erase, in order.

    This reads all stored erasures, so a node calls it in its reader's thread.
    """
    sql = f"SELECT DISTINCT e.log, e.seq {_VOID} ORDER BY 1, 2"
    return map(EntryPlace._make, database.execute(sql, (journal, signer)))


@dataclass(eq=False, repr=False)
class Rejections:
    """Releases void erasures, in the caller's transaction."""

    erasures: JournalErasures
    sharing: Sharing
    policy: Policy
    members: MemberPolicy

    def __post_init__(self) -> None:
        self._store = self.erasures.store
        self._db = self._store.database

    def may_write(self, journal: str, signer: bytes) -> bool:
        """Return whether a new entry of `signer` would be accepted here on its own standing.

        A permit or a keeper can also supply a former writer's entries, so neither counts.
        """
        if not self.erasures.may_release(journal, signer):
            return False
        if self.sharing.admission.admits_node(journal, signer):
            return True
        if self.policy.is_barred(journal, signer):
            return False
        if chain := self._store.authors.membership(signer):
            membership = self.members.open(chain, signer)
            return membership is not None and self.members.may_write(membership, journal)
        known = self._db.rows("SELECT peer FROM journal_peers WHERE journal = ?", (journal,))
        peers = {*self.sharing.links, *(peer for (peer,) in known)}
        return any(self.policy.takes_all_writers(peer, journal) for peer in peers)

    def signers_of_withheld(self, journal: str) -> list[bytes]:
        """Return the writers whose void erasures account for withheld entries of `journal`."""
        rows = self._db.rows(
            "SELECT DISTINCT eraser FROM journal_tombstones t INDEXED BY journal_withheld"
            " CROSS JOIN journal_logs l ON l.id = t.log"
            " CROSS JOIN erasures e ON e.log = l.key AND e.journal = ?1 AND e.seq = t.seq"
            f" WHERE NOT is_erased AND l.journal = {_JOURNAL_ID} LIMIT ?2",
            (journal, SIGNERS_MAX),
        )
        return [signer for (signer,) in rows if self.may_write(journal, signer)]

    def release(self, journal: str, signer: bytes, only: Sequence[EntryPlace] | None) -> int:
        """Apply up to ERASED_MAX void erasures of `signer`, and return their number."""
        if not self.may_write(journal, signer):
            return 0
        if only is None:
            sql = f"SELECT DISTINCT e.log, e.seq {_VOID} LIMIT ?3"
            places = list(map(EntryPlace._make, self._db.rows(sql, (journal, signer, ERASED_MAX))))
        else:
            sql = f"SELECT 1 {_VOID} AND e.log = ?3 AND e.seq = ?4"
            places = [place for place in only if self._db.value(sql, (journal, signer, *place))]
        due = []
        for place in places:
            self._store.tombstones.add_for_owner(journal, place)
            # An erasure of a patch is not confirmed while it could still be granted.
            self._db.execute(
                "UPDATE erasures SET is_granted = false WHERE record IS NOT NULL"
                " AND is_granted IS NULL AND (log, seq, journal, eraser) = (?, ?, ?, ?)",
                (*place, journal, signer),
            )
            if log := self._store.log(place.log):
                due.append((log, place.seq))
        self.erasures.apply(journal, due)
        return len(due)

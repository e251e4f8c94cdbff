"""Choose what the owner can do about each difference. The `journal` feature puts it into words.

A difference rests on a peer's claim, so no remedy may be harmful if the peer lies. The one remedy
that deletes entries therefore needs signed erasures that this node already stores, and the one that
admits authors for good is not offered if it could bring back a writer that the owner has removed.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from functools import cache
from typing import Final

from sync.journal.differences import OTHERS, Difference
from sync.journal.messages import Cause, Policy
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.terms import JournalNode

ERASURES_READ_MAX: Final = 256  # to find their signers, of which there is rarely more than one


class Remedy(Enum):
    """What explains a difference, and ends it. `journal acknowledge` applies to all of them."""

    APPLY_ERASURES = auto()  # journal erase NAME --from SIGNER
    APPLY_ERASURES_OF_OTHERS = auto()  # the same, which lists them first
    ACCEPT_ALL_WRITERS = auto()  # journal accept NAME --from PEER --all-writers
    REFETCH = auto()  # journal refetch NAME --author WHO --from PEER
    OWN_ENTRIES_REFUSED = auto()  # the peer shares the journal for writing, or erase --refused here
    PEER_LACKS = auto()  # `status` on the peer has the command
    READER_WROTE = auto()  # the author may only read here, so nothing is missing
    FORK = auto()  # trust accept-fork, on the node that hides the entries
    HOLES = auto()  # journal refetch NAME, which needs no permit
    ERASED_HERE = auto()  # the peer may have the last copy
    ERASED_THERE = auto()  # this node may have the last copy
    UNEXPLAINED = auto()


@dataclass(frozen=True, slots=True)
class Advice:
    """The remedy for a difference. `signer` is the node whose erasures it would apply."""

    difference: Difference
    remedy: Remedy
    signer: bytes | None = None


@dataclass(eq=False, repr=False)
class Remedies:
    """Applies this node's policy and stored erasures to differences."""

    store: JournalStore
    sharing: Sharing
    policy: Policy
    me: bytes
    may_write: Callable[[str, bytes], bool]  # see `Rejections.may_write`
    waiting_cuts: Callable[[str, bytes], set[bytes]]  # see `JournalTrees.waiting_cuts`

    def advise(self, differences: Iterable[Difference]) -> list[Advice]:
        unapplied = cache(self._unapplied_erasures)
        has_former_writer = cache(self.has_former_writer)
        waiting_cuts = cache(self.waiting_cuts)
        advice = []
        for found in differences:
            journal, node = found.author
            if found.author == OTHERS:
                advice.append(Advice(found, Remedy.UNEXPLAINED))
            elif erasure := unapplied(journal).get(node):
                # This comes first, because the peer's surplus may consist only of erased entries.
                advice.append(Advice(found, *erasure))
            elif found.there.cause is Cause.ERASED and node in waiting_cuts(journal, found.peer):
                advice.append(Advice(found, Remedy.APPLY_ERASURES_OF_OTHERS, found.peer))
            elif self._may_accept_all(found) and not has_former_writer(journal):
                advice.append(Advice(found, Remedy.ACCEPT_ALL_WRITERS))
            else:
                advice.append(Advice(found, self._other_remedy(found)))
        return advice

    def has_signed_erasure(self, author: JournalNode) -> bool:
        """Return whether a peer could apply a signed erasure of an entry that is erased here."""
        signers = self.store.database.rows(
            "SELECT DISTINCT eraser FROM (SELECT eraser FROM journal_logs l"
            " INDEXED BY journal_logs_author CROSS JOIN erasures e ON e.log = key"
            " WHERE e.journal = ?1 AND erased AND eraser <> x'' AND author IN"
            " (SELECT ?2 UNION SELECT author FROM journal_attestations WHERE node = ?2) LIMIT ?3)",
            (*author, ERASURES_READ_MAX),
        )
        may_erase = self.sharing.admission.may_erase
        return any(may_erase(author.journal, signer, if_approved=True) for (signer,) in signers)

    def is_reader(self, author: JournalNode) -> bool:
        """Return whether `author` may read the journal here, but not write to it."""
        journal, node = author
        return self.policy.may_sync(node, journal) and not self._admits(author)

    def _admits(self, author: JournalNode) -> bool:
        return self.sharing.admission.admits_node(*author)

    def _other_remedy(self, found: Difference) -> Remedy:
        here = found.here
        there = found.there
        if Cause.FORKED in (here.cause, there.cause):
            return Remedy.FORK
        if found.lacking:
            if self.is_reader(found.author):
                return Remedy.READER_WROTE
            has_all_logs = here.hidden > 0 and here.stored >= there.stored
            return Remedy.HOLES if has_all_logs and self._needs_no_permit(found) else Remedy.REFETCH
        if found.lacking_there:
            is_refused = found.author.node == self.me and there.stored < here.stored
            return Remedy.OWN_ENTRIES_REFUSED if is_refused else Remedy.PEER_LACKS
        if here.cause is Cause.ERASED and here.shown <= there.shown:
            return Remedy.ERASED_HERE
        return Remedy.ERASED_THERE if there.cause is Cause.ERASED else Remedy.UNEXPLAINED

    def _needs_no_permit(self, found: Difference) -> bool:
        """Return whether this node would accept the author's missing entries without a permit."""
        journal, node = found.author
        if self._admits(found.author) or self.store.authors.membership(node) is not None:
            return True
        is_relay = self.policy.takes_all_writers(found.peer, journal)
        return is_relay and not self.policy.is_barred(journal, node)

    def _may_accept_all(self, found: Difference) -> bool:
        """Return whether the author is a stranger, whose entries `--all-writers` would bring."""
        journal, node = found.author
        return (
            found.lacking > 0
            and not found.here.stored
            and not self._admits(found.author)
            and not self.policy.is_barred(journal, node)
            and self.policy.author_admitted(journal, found.peer)
            and not self.policy.takes_all_writers(found.peer, journal)
        )

    def has_former_writer(self, journal: str) -> bool:
        """Return whether `journal` has a log here whose author is no longer admitted."""
        self.sharing.logs.refresh()
        authors = map(JournalNode._make, self.sharing.logs.nodes_in({journal}))
        return not all(map(self._admits, authors))

    def _unapplied_erasures(self, journal: str) -> dict[bytes, tuple[Remedy, bytes]]:
        """Find the stored entries that a signed erasure names, and that the owner could release.

        Return a remedy and one signer for the node of each author.
        """
        rows = self.store.database.rows(
            "SELECT DISTINCT coalesce(a.node, l.author), eraser, unapplied = 'valid'"
            " FROM erasures e INDEXED BY erasures_unapplied CROSS JOIN journal_logs l ON key = log"
            " LEFT JOIN journal_attestations a USING (author)"
            " WHERE unapplied IS NOT NULL AND unapplied <> 'hidden'"
            " AND e.journal = ? AND eraser <> x'' ORDER BY 3, 2",
            (journal,),
        )
        admission = self.sharing.admission
        found = {}
        for node, signer, is_valid in rows:  # a valid erasure comes last, and so takes precedence
            if is_valid and admission.may_erase(journal, signer, if_approved=True):
                found[node] = (Remedy.APPLY_ERASURES, signer)
            elif not is_valid and self.may_write(journal, signer):
                found[node] = (Remedy.APPLY_ERASURES_OF_OTHERS, signer)
        return found

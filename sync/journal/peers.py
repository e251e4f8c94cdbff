"""Report which journals each peer syncs, and how far it has got. Nothing here sends a message."""

from collections import Counter
from dataclasses import replace
from typing import Final

from sync.journal.entry import base_journal
from sync.journal.link import DeliveryPhase, JournalLink
from sync.journal.messages import NAMES_MAX, Policy
from sync.journal.progress import Backlog, PeerProgress
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.summaries import FIRST_LOG, LAST_LOG
from sync.journal.terms import Mark

FORMER_LINKS_MAX: Final = 256  # disconnected peers whose progress is kept
# The most logs that `backlog` scans, which takes about 1 ms. It runs on the event loop for every
# peer, and a single peer can create thousands of authors.
BACKLOG_LOGS_MAX: Final = 2_048


class JournalPeers:
    """Answers questions about the connected peers, and about those whose links have closed."""

    def __init__(self, store: JournalStore, sharing: Sharing, policy: Policy) -> None:
        self._store = store
        self._policy = policy
        self._sharing = sharing
        self.former: dict[bytes, JournalLink] = {}  # closed links; the oldest comes first

    def keep_progress(self, link: JournalLink) -> None:
        """Remember what the peer had confirmed when `link` closed."""
        if link.progress.compared_ms is not None:
            self.former[link.peer] = replace(
                link,
                known={},
                pushed={},
                delivery=DeliveryPhase.AWAITING_DIGEST,
                undelivered={},
                asked_held={},
                answered={},
                announced=set(),
            )
            if len(self.former) > FORMER_LINKS_MAX:
                del self.former[next(iter(self.former))]

    def rejected_authors(self, journal: str) -> dict[bytes, bytes]:
        """Return the authors whose entries in `journal` were offered by peers but rejected here.

        Each author's key maps to the key of the node that claims to run that author. If no such
        node is known, the key maps to itself.
        """
        admission = self._sharing.admission
        authors = {
            author
            for link in self._sharing.links.values()
            for name, author in link.refusals_sent
            if name == journal and not admission.passes_on(journal, author)
        }
        relays = [link for link in self._sharing.links.values() if journal in link.takes_all]
        for link in relays:
            authors -= {
                author
                for author in authors
                if self._store.has_log(journal, author)
                and admission.takes(journal, author, link.source())
            }
        return {author: admission.claims.get(author, author) for author in authors}

    def is_level(self, peer: bytes, journal: str) -> bool:
        """Return whether this node and `peer` are known to have the same entries in `journal`.

        Only comparisons since the last `LevelAsked` event count. If one of the two nodes is
        write-only for the journal, only the entries written by that node are compared.
        """
        link = self._sharing.links.get(peer)
        return link is not None and self._sharing.is_level(link, journal)

    def backlog(self, peer: bytes) -> Backlog:
        """Return how far behind `peer` is, which is also known after its link has closed.

        With more than BACKLOG_LOGS_MAX stored logs, the count is approximate: other nodes' entries
        are only counted when a digest is sent to `peer`.
        """
        sharing = self._sharing
        link = sharing.links.get(peer) or self.former.get(peer)
        if link is None or link.theirs is None:
            return Backlog()
        unaccepted = tuple(name for name in link.mine if name not in link.theirs)
        refused = tuple(name for name in link.mine if sharing.is_refused(link, name))
        progress = link.progress
        if not link.shared or progress.compared_ms is None:
            return Backlog(unaccepted=unaccepted, refused=refused)
        if sharing.log_count <= BACKLOG_LOGS_MAX:
            entries = progress.unconfirmed(sharing.rows_within(link, FIRST_LOG, LAST_LOG))
        else:
            entries = max(progress.unconfirmed(sharing.own_rows(link)), progress.last_unconfirmed)
        # Digests omit the refused logs, but the peer is still missing their entries.
        entries += sharing.refused_entries(link)
        return Backlog(entries, progress.compared_ms, unaccepted, refused)

    def ended(self, peer: bytes) -> list[str]:
        """Return the journals that this node still shares, but that `peer` has stopped sharing."""
        marks = self._store.differences.marks_of(peer)
        ended = {journal for journal, bits in marks.items() if Mark.ENDED in bits}
        link = self._sharing.links.get(peer) or self.former.get(peer)
        # If the peer's list is full, a journal may be missing only because it did not fit.
        if link and link.theirs is not None and len(link.theirs) < NAMES_MAX:
            sql = "SELECT 1 FROM journal_peers WHERE journal = ? AND peer = ?"
            missing = set(link.mine) - link.theirs
            ended |= {name for name in missing if self._store.database.value(sql, (name, peer))}
        return sorted(journal for journal in ended if self._policy.may_sync(peer, journal))

    def offered(self, journal: str) -> dict[bytes, bool]:
        """Return the connected peers, and whether each one shares `journal` with this node."""
        return {
            peer: link.theirs is not None and journal in link.theirs
            for peer, link in self._sharing.links.items()
        }

    def announced(self) -> dict[bytes, tuple[frozenset[str], frozenset[str]]]:
        """Map each connected peer to (journals that we offer it, journals that it offers us)."""
        return {
            peer: (frozenset(link.mine), link.theirs or frozenset())
            for peer, link in self._sharing.links.items()
        }

    def offered_to_devices(self) -> dict[bytes, frozenset[str]]:
        """Map each connected peer to the journals that it claims to share with all own devices."""
        return {peer: link.for_devices for peer, link in self._sharing.links.items()}

    def may_write(self, node: bytes, journal: str) -> bool:
        """Return whether a permission lets `node` write to `journal`."""
        return self._sharing.admission.admits_node(journal, node)

    def may_relay(self, peer: bytes, journal: str, node: bytes) -> bool:
        """Return whether the policy lets `peer` supply `node`'s entries as those of any writer."""
        policy = self._policy
        return policy.takes_all_writers(peer, journal) and not policy.is_barred(journal, node)

    def refusing(self, journal: str) -> list[bytes]:
        """Return the connected peers that refuse `journal` entries of this node or its agents."""
        links = self._sharing.links.values()
        return [link.peer for link in links if self._sharing.is_refused(link, journal)]

    def may_sync(self, peer: bytes, journal: str) -> bool:
        return self._policy.may_sync(peer, journal)

    def declines(self, peer: bytes, journal: str) -> bool:
        """Return whether a connected `peer` knows of `journal`, and has not accepted it."""
        link = self._sharing.links.get(peer)
        if link is None or link.delivery is DeliveryPhase.AWAITING_DIGEST:
            return False
        return journal in link.mine and journal not in link.journals

    def crowded_out(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` may sync, but that do not fit in one side's `Names`."""
        link = self._sharing.links.get(peer) or self.former.get(peer)
        if link is None or link.theirs is None:
            return []
        missing: set[str] = set()
        if len(link.mine) == NAMES_MAX:
            missing |= self._sharing.permitted(peer, link.theirs).difference(link.mine)
        if len(link.theirs) == NAMES_MAX:
            missing |= set(link.mine) - link.theirs
        return sorted(missing)

    def full_at(self, peer: bytes) -> frozenset[str]:
        """Return the journals in which a connected `peer` has no room for this node's entries."""
        link = self._sharing.links.get(peer)
        return link.their_terms.full & link.journals if link else frozenset()

    def accepting(self, journal: str) -> list[bytes]:
        """Return the connected peers that sync `journal`, and accept this node's entries."""
        links = (link for link in self._sharing.links.values() if journal in link.shared)
        return [link.peer for link in links if not self._sharing.is_refused(link, journal)]

    def shared_with(self, peer: bytes) -> frozenset[str]:
        """Return the journals that `peer` syncs, or synced until its link closed."""
        link = self._sharing.links.get(peer) or self.former.get(peer)
        return link.journals if link else frozenset()

    def progress_in(self, journal: str) -> list[PeerProgress]:
        """Return what each peer that has synced `journal` in this run has confirmed."""
        links = (*self._sharing.links.values(), *self.former.values())
        return [link.progress for link in links if journal in link.shared]

    def over_quota(self, peer: bytes) -> Counter[tuple[str, bytes]]:
        """Count by journal and quota the entries that `peer` has, and that did not fit here."""
        counts = Counter[tuple[str, bytes]]()
        link = self._sharing.links.get(peer) or self.former.get(peer)
        if link is None:
            return counts
        shared = link.shared
        for log_id, full in self._sharing.over_quota.items():
            theirs = link.progress.size_of(log_id)
            if theirs and full.journal in shared:
                log = self._store.log(log_id)
                if (lacking := theirs - (log.size if log else 0)) > 0:
                    counts[base_journal(full.journal), full.sponsor] += lacking
        return counts

    def offers_of(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` offers but this node does not share with it."""
        mine, theirs = self.announced().get(peer, (frozenset(), frozenset()))
        return sorted(theirs - mine)

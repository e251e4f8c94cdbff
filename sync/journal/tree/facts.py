"""Look up in the database what `rules.py` needs to know."""

from dataclasses import dataclass
from typing import Final

from sync.journal.content import PATCH_MARK, erasable_record
from sync.journal.entry import Entry, EntryPlace
from sync.journal.messages import Policy
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.tree.nodes import LEVELS_MAX, TreeNodes
from sync.journal.tree.policy import TreeState
from sync.journal.tree.rules import Sides, Target

# A node keeps all adopted cuts in memory, so each downstream may bring only this many for each
# level of its branch. A thief who fills its own level cannot stop its inviter from cutting it.
CUTS_MAX: Final = 1_024


@dataclass(eq=False, repr=False)
class StoredFacts:
    """The `Facts` of the journal of `state`."""

    store: JournalStore
    policy: Policy
    state: TreeState
    me: bytes

    def __post_init__(self) -> None:
        self._db = self.store.database
        self._links = self.state.links
        self.journal = self.state.journal
        self.nodes = TreeNodes(self._db, self.journal, self.me)

    def log(self, log_id: bytes) -> Log | None:
        return self.store.shared_log(log_id, frozenset([self.journal]))

    def is_behind(self, node: bytes, peer: bytes) -> bool:
        return peer in self.nodes.branches(node, self._links)

    def may_name(self, signer: bytes, node: bytes) -> bool:
        return self.nodes.may_name(signer, node, self._links)

    def depth(self, signer: bytes, peer: bytes) -> int:
        """Return how many invitations lie between the downstream `peer` and `signer`."""
        chain = [signer, *self.nodes.inviters(signer)]
        return chain.index(peer) if peer in chain else LEVELS_MAX

    def has_room_for_cut(self, signer: bytes, peer: bytes) -> bool:
        count: int = self._db.value(
            "SELECT count(*) FROM tree_rulings WHERE journal = ? AND link = ? AND depth = ?"
            " AND kind = 'cut' AND adopted NOT NULL",
            (self.journal, peer, self.depth(signer, peer)),
        )
        return count < CUTS_MAX

    def target(self, place: EntryPlace) -> Target | None:
        log = self.log(place.log)
        if log is None or place.seq >= log.size:
            return None
        data = self.store.tombstones.stored(log, place.seq) or self.store.bin.entry(place)
        return self.describe(log, data)

    def describe(self, log: Log, data: bytes | None) -> Target:
        author = log.name.author
        node = self.store.authors.node_of(author)
        if data is None or (record := record_of(data)) is None:
            return Target(author, node, is_known=data is not None)
        return Target(author, node, True, record, is_delete=erasable_record(data) is None)

    def has_obeyed(self, signer: bytes, place: EntryPlace) -> bool:
        target = self.target(place)
        if target is None or not self.policy.may_erase(self.journal, signer, is_member=False):
            return False
        sql = (
            "SELECT 1 FROM erasures WHERE (log, seq, journal, eraser) = (?, ?, ?, ?)"
            " AND (? OR is_granted) AND coalesce(unapplied, 'hidden') = 'hidden'"
        )
        return bool(self._db.value(sql, (*place, self.journal, signer, signer == target.node)))

    def sides(self, signer: bytes, author_node: bytes) -> Sides:
        links = self._links
        # A branch that was removed since is still below this node.
        branches = self.nodes.branches(signer, links)
        is_signer_below = bool(branches) or self.me in self.nodes.inviters(signer)
        return Sides(
            signer,
            self.me,
            links.upstream,
            is_signer_below=is_signer_below,
            is_same_branch=bool(branches & self.nodes.branches(author_node, links)),
            is_author_above=self.nodes.is_above(author_node, links),
            has_consent=links.upstream in links.erasers,
        )


def record_of(data: bytes) -> str | None:
    """Return the ID of the record that an encoded entry changes, or None for a plain entry."""
    return Entry.tag_of(data) if Entry.field_of(data, "originator").endswith(PATCH_MARK) else None

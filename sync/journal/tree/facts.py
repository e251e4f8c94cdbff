"""Look up in the database what `rules.py` needs to know."""

from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from sync.journal.content import PATCH_MARK, erasable_record
from sync.journal.entry import ERASURES, Entry, EntryPlace
from sync.journal.messages import Policy
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.tree.moves import ADOPTED_MOVES, greatest_sizes
from sync.journal.tree.nodes import LEVELS_MAX, OF_NODE, TreeNodes
from sync.journal.tree.policy import TreeState
from sync.journal.tree.rules import PeerWord, Sides, Target
from sync.journal.tree.rulings import MoveConsent, NodeCut, parse_ruling

# A node keeps all adopted cuts in memory, so each downstream may bring only this many for each
# level of its branch. A thief who fills its own level cannot stop its inviter from cutting it.
CUTS_MAX: Final = 1_024
CUT_BYTES_MAX: Final = 2 << 20  # of their texts, which can list 50,000 logs
NODES_MAX: Final = 2_048  # that one downstream may bring, because each may need a cut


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

    def knows(self, node: bytes) -> bool:
        return (
            node in self._links.peers or self.nodes.row(node).is_in_tree or bool(self.logs_of(node))
        )

    def is_behind(self, node: bytes, peer: bytes) -> bool:
        return peer in self.nodes.branches(node, self._links)

    def has_brought(self, peer: bytes, subject: EntryPlace | NodeCut) -> bool:
        if isinstance(subject, EntryPlace):
            if (old := self._inviter_before_move(subject)) and self._leads_to(peer, old):
                return True
            if not self.nodes.has_moved(peer, subject.log, subject.seq, subject.seq + 1):
                return False
            log = self.store.log(subject.log)
            return log is not None and self._is_distant(self.store.authors.node_of(log.name.author))
        # The old inviter may learn of a theft only after the move, or have been offline during it.
        if self.has_left(subject.node, peer):
            return True
        if not self._is_distant(subject.node):
            return False
        logs = self.logs_of(subject.node)
        kept = [(log, subject.sizes.get(log.id, 0)) for log in logs]
        has_any = any(self.nodes.has_moved(peer, log.id, log.size, log.size) for log in logs)
        return has_any and all(
            size >= log.size or self.nodes.has_moved(peer, log.id, size, log.size)
            for log, size in kept
        )

    def _leads_to(self, above: bytes, node: bytes) -> bool:
        return above == node or above in self.nodes.inviters(node)

    def _inviter_before_move(self, place: EntryPlace) -> bytes | None:
        """Return the inviter under which an entry was written, or None if no move followed."""
        done = self.state.moves.done
        log = self.store.log(place.log) if done else None
        moves = done.get(self.store.authors.node_of(log.name.author), ()) if log else ()
        return next((move.old for move in moves if place.seq < move.sizes.get(place.log, 0)), None)

    def has_left(self, node: bytes, above: bytes) -> bool:
        """Return whether `node` has moved away from any inviter in the branch of `above`."""
        return any(self._leads_to(above, old) for old in self.state.moves.left_by(node))

    def sizes_before_move(self, node: bytes, above: bytes) -> dict[bytes, int]:
        """Return how much of each log `node` had written when it first came below `above`.

        Later moves are ignored. An inviter in that branch can consent to them itself, with any
        sizes, and must not gain control of earlier entries by doing so.
        """
        moves = self.state.moves.done.get(node, ())
        earlier = takewhile(lambda move: not self._leads_to(above, move.old), moves)
        return greatest_sizes(move.sizes for move in earlier)

    def was_written_elsewhere(self, place: EntryPlace, above: bytes) -> bool:
        """Return whether an entry was written before a move, outside the branch of `above`."""
        old = self._inviter_before_move(place)
        return old is not None and not self._leads_to(above, old)

    def precedes_move(self, word: PeerWord, subject: EntryPlace | NodeCut) -> bool:
        if isinstance(subject, EntryPlace):
            return self.was_written_elsewhere(subject, word.peer)
        earlier = self.sizes_before_move(subject.node, word.peer)
        # A long cut has several parts, which only take effect together. Check them all at the
        # last part, when the earlier ones have arrived.
        if not earlier or subject.part < subject.parts:
            return False
        kept = self._listed(EntryPlace(word.place.log, word.place.seq + 1 - subject.part), subject)
        # A cut that answers a request has the authority of the requester, which may be above both
        # inviters. So it may undo as much as the request, which was checked when it was adopted.
        if subject.cause and (request := self._adopted_request(subject.cause, subject.node)):
            asked = self._listed(subject.cause, request)
            earlier = {log: min(size, asked.get(log, 0)) for log, size in earlier.items()}
        return any(kept.get(log, 0) < size for log, size in earlier.items())

    def _adopted_request(self, place: EntryPlace, node: bytes) -> NodeCut | None:
        """Return the last part of the request at `place`, which is the one that was checked."""
        first = self._adopted_cut(place)
        last = first and self._adopted_cut(EntryPlace(place.log, place.seq + first.parts - 1))
        if not (first and last) or last.after_ms is None or last.node != node:
            return None
        return last if first.parts == last.parts == last.part else None

    def _adopted_cut(self, place: EntryPlace) -> NodeCut | None:
        sql = "SELECT text FROM tree_rulings WHERE log = ? AND seq = ? AND kind = 'cut'"
        text = self._db.value(f"{sql} AND adopted NOT NULL", place)
        cut = parse_ruling("", text) if text else None
        return cut if isinstance(cut, NodeCut) else None

    def _listed(self, first: EntryPlace, cut: NodeCut) -> dict[bytes, int]:
        """Return the sizes in all parts of `cut`, the first of which is at `first`."""
        sql = "SELECT text FROM tree_rulings WHERE log = ? AND seq >= ?2 AND seq < ?2 + ?"
        rows = self._db.rows(f"{sql} AND kind = 'cut' ORDER BY seq", (*first, cut.parts))
        parts = (parse_ruling("", text) for (text,) in rows)
        return {
            log: size
            for part in parts
            if isinstance(part, NodeCut)
            for log, size in part.sizes.items()
        }

    def may_move(self, consent: MoveConsent, signer: bytes) -> bool:
        return (
            consent.number == self.state.moves.next_number(consent.node)
            and consent.old == self.nodes.row(consent.node).inviter
            and self.nodes.may_consent(signer, consent.node, consent.new)
        )

    def has_room_for_move(self, signer: bytes, peer: bytes) -> bool:
        ((count, size_bytes),) = self._db.rows(
            f"SELECT count(*), total(octet_length(text)) FROM {ADOPTED_MOVES}"  # noqa: S608
            " AND link = ? AND budget = ?",
            (self.journal, peer, self.level_of(signer, peer)),
        )
        return bool(count < CUTS_MAX and size_bytes < CUT_BYTES_MAX)

    def _is_distant(self, node: bytes) -> bool:
        """Return False for this node and its peers, which are behind no link but their own."""
        return not self.nodes.is_near(node, self.nodes.source(node), self._links)

    def is_orphan(self, node: bytes) -> bool:
        state = self.state
        if not (state.standing.by_node or state.former):
            return False
        # Removing the upstream leaves the nodes below this one where they are.
        inviters = takewhile(lambda key: key != self.me, self.nodes.inviters(node))
        return any(key in state.standing.by_node or key in state.former for key in inviters)

    def logs_of(self, node: bytes) -> list[Log]:
        """Return the logs and erasure logs of `node` and its agents."""
        sql = f"SELECT key FROM journal_logs l WHERE {OF_NODE} ORDER BY id"  # noqa: S608
        names = (self.journal, self.journal + ERASURES)
        keys = (key for name in names for (key,) in self._db.rows(sql, (name, node)))
        return list(filter(None, map(self.store.log, keys)))

    def may_name(self, signer: bytes, node: bytes, peer: bytes) -> bool:
        is_agent = self.store.authors.vouched_by(node) is not None
        return not is_agent and self.nodes.may_name(signer, node, peer, self._links)

    def budget_of(self, cut: NodeCut, signer: bytes, peer: bytes) -> int:
        """Return the signer's level below `peer`, or its complement for the cut of a new author.

        The authors that a thief has invented must not use up the room for later removals.
        """
        level = self.level_of(signer, peer)
        return ~level if cut.cause and not cut.sizes else level

    def level_of(self, signer: bytes, peer: bytes) -> int:
        """Return how many levels `signer` is below `peer`, or LEVELS_MAX if it is elsewhere."""
        chain = [signer, *self.nodes.inviters(signer)]
        return chain.index(peer) if peer in chain else LEVELS_MAX

    def has_room_for(self, cut: NodeCut, signer: bytes, peer: bytes) -> bool:
        budget = self.budget_of(cut, signer, peer)
        ((count, size_bytes),) = self._db.rows(
            "SELECT count(*), total(octet_length(text)) FROM tree_rulings WHERE journal = ?"
            " AND link = ? AND budget = ? AND kind = 'cut' AND adopted NOT NULL",
            (self.journal, peer, budget),
        )
        count_max = 2 * NODES_MAX if budget < 0 else CUTS_MAX
        return bool(count < count_max and size_bytes < CUT_BYTES_MAX)

    def has_room_for_node(self, node: bytes, peer: bytes) -> bool:
        if peer not in self._links.downstreams or node in (peer, self.me) or self.knows(node):
            return True
        removed = min(len(self.state.standing.by_node), NODES_MAX)
        return self.nodes.count_brought(peer) < NODES_MAX + removed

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
        branches = self.nodes.branches(signer, links)
        is_signer_below = bool(branches) or self.nodes.was_below(signer, links)
        upstream = links.upstream if links.may_upstream_destroy else None
        # Former inviters count too. Otherwise a move would stop the timers of their erasures.
        former = self.state.moves.left_by(self.me)
        destroyers = (upstream, *self.nodes.inviters(upstream), *former) if upstream else ()
        return Sides(
            signer,
            self.me,
            links.upstream,
            is_signer_below=is_signer_below,
            is_same_branch=bool(branches & self.nodes.branches(author_node, links)),
            is_author_above=self.nodes.is_above(author_node, links),
            has_consent=links.upstream in links.erasers,
            has_limited_consent=signer in destroyers,
        )


def record_of(data: bytes) -> str | None:
    """Return the ID of the record that an encoded entry changes, or None for a plain entry."""
    return Entry.tag_of(data) if Entry.field_of(data, "originator").endswith(PATCH_MARK) else None

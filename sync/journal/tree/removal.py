"""Turn "undo what this node did after that time" into cuts. Spec: docs/spec/trees.md §5."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from sync.errors import JournalError, NotBelow
from sync.journal.entry import Entry, EntryPlace, time_at, wall_of
from sync.journal.tables.rows import Log
from sync.journal.tree.cuts import AdoptedCut
from sync.journal.tree.facts import StoredFacts
from sync.journal.tree.rulings import NodeCut, parse_ruling

TOGETHER_MS: Final = 600_000  # one catch-up can take this long to deliver all logs of a node
_STORED: Final = (  # the entries of the log with the row ID ?1 and the ID ?2, hidden or not
    "(SELECT seq, time FROM journal_entries WHERE log = ?1"
    " UNION ALL SELECT seq, time FROM tree_bin WHERE log = ?2)"
)


@dataclass(frozen=True, slots=True)
class Removal:
    """What removing `node` from `journal` would sign, and what it would undo.

    Attributes:
        cuts: The cut or request for `node`, followed by the cuts of its new authors.
        after_ms: The time that was given, or the date of the entry that was given.
        entries: How many stored entries it would hide. For a request, the inviter has the last say.
        erasures: How many of the node's erasures it would undo.
        uses_dates: The entries' own dates stand in for arrivals that this node does not know.
        spares_earlier: Some entries after the given time are kept, because the node wrote them
            before it moved to this branch.
    """

    journal: str
    node: bytes
    cuts: tuple[NodeCut, ...]
    after_ms: int
    entries: int
    erasures: int
    is_before_first_arrival: bool
    uses_dates: bool
    spares_earlier: bool = False

    @property
    def is_request(self) -> bool:
        return self.cuts[0].after_ms is not None

    @property
    def new_authors(self) -> tuple[bytes, ...]:
        return tuple(cut.node for cut in self.cuts[1:])


@dataclass(frozen=True, slots=True)
class _Boundary:
    """Keeps what had arrived by `arrived_ms`, unless it is dated after `dated_ms`."""

    arrived_ms: int
    dated_ms: int | None = None
    last: EntryPlace | None = None

    @property
    def after_ms(self) -> int:
        return self.arrived_ms if self.dated_ms is None else self.dated_ms


@dataclass(eq=False, repr=False)
class RemovalPlanner:
    """Plans removals in the journal of `facts`. It changes nothing."""

    facts: StoredFacts
    now_ms: int

    def __post_init__(self) -> None:
        self._store = self.facts.store
        self._db = self._store.database

    def decides(self, node: bytes) -> bool:
        """Return whether the arrivals on this node count for `node`, which then is its peer."""
        facts = self.facts
        row = facts.nodes.row(node)
        if node in facts.state.links.moved and node != facts.state.links.upstream:
            return row.inviter == facts.me
        if row.was_neighbor or facts.state.links.is_neighbor(node):
            return True
        if row.is_in_tree:
            return row.inviter == facts.me
        source = None if node in facts.state.links.peers else facts.nodes.source(node)
        return source is None or not facts.nodes.row(source).is_in_tree

    def plan(self, node: bytes, after: int | EntryPlace) -> Removal:
        """Plan a removal after a time or an entry. Raises NotBelow, or JournalError."""
        facts = self.facts
        is_request = not self.decides(node)
        is_below = facts.me in facts.nodes.inviters(node)
        is_below |= bool(facts.nodes.branches(node, facts.state.links))
        is_below |= self._may_pursue(node)
        if node == facts.me or (is_request and not is_below):
            raise NotBelow(facts.journal, node)
        boundary = _Boundary(after) if isinstance(after, int) else self._after_entry(after)
        floor = facts.sizes_before_move(node, facts.me) if is_below else {}
        cuts = self._cuts(node, boundary, floor)
        spares_earlier = bool(floor) and cuts[0].sizes != self._sizes(node, boundary)
        if is_request:
            cuts = [replace(cuts[0], after_ms=boundary.after_ms)]
        logs = [(cut, log) for cut in cuts for log in self.facts.logs_of(cut.node)]
        marks = self._store.marks
        return Removal(
            facts.journal,
            node,
            tuple(cuts),
            boundary.after_ms,
            entries=sum(self._entries(cut, log) for cut, log in logs),
            erasures=sum(self._erasures(cut, log) for cut, log in logs),
            is_before_first_arrival=bool(logs) and not cuts[0].sizes,
            uses_dates=marks.is_lost(boundary.arrived_ms, self.now_ms)
            or any(marks.undated(log.id, log.size) > cut.sizes.get(log.id, 0) for cut, log in logs),
            spares_earlier=spares_earlier,
        )

    def _may_pursue(self, node: bytes) -> bool:
        """Return whether `node` has moved out of this branch, and no other node has removed it.

        A thief must not escape by moving first. But if another node has removed the key already,
        the answer to a new request would replace that cut, and could bring stolen entries back.
        """
        facts = self.facts
        standing = facts.state.standing
        deciders = {standing.deciders[cut.place] for cut in standing.by_node.get(node, ())}
        return facts.has_left(node, facts.me) and deciders <= {facts.me}

    def answer(self, request: NodeCut, place: EntryPlace) -> list[NodeCut]:
        """Return the cuts that answer a request. They also keep what the requester had by then."""
        assert request.after_ms is not None, "only a request is answered"
        first, *rest = self._cuts(request.node, _Boundary(request.after_ms), request.sizes)
        return [replace(first, cause=place), *rest]

    def latecomers(self) -> list[NodeCut]:
        """Return cuts for the authors that a thief invited, but that arrived only after its cut.

        They come over other links, or return after a restore.
        """
        standing = self.facts.state.standing
        own = {
            adopted.cut.node: adopted
            for of_node in standing.by_node.values()
            for adopted in of_node
            if adopted.signer == self.facts.me and adopted.cut.after_ms is None
        }
        cuts = []
        for node, inviter, named_at, first_ms in (
            self.facts.nodes.confirmed_invitees() if own else ()
        ):
            if inviter not in own or node in own or node in self.facts.state.links.peers:
                continue
            if node in self.facts.state.links.moved:
                continue  # `named_at` is the place of its first inviter's name
            cut = own[inviter]
            if cut.covers(named_at) and self._is_late(node, first_ms, cut):
                is_secondary = cut.cut.cause in standing.deciders
                cuts.append(NodeCut(node, {}, cut.cut.cause if is_secondary else cut.place))
        return cuts

    def _is_late(self, node: bytes, first_ms: int, cut: AdoptedCut) -> bool:
        """Return whether `node` is a new author that was not fully known when `cut` was signed.

        A restored node answers a request while it is still catching up, so by then it may have had
        the name of such an author, but not yet its logs.
        """
        if first_ms > wall_of(cut.time):
            return True
        sql = "SELECT text FROM tree_rulings WHERE log = ? AND seq = ?"
        text = cut.cut.cause and self._db.value(sql, cut.cut.cause)
        request = parse_ruling("", text) if text else None
        if not isinstance(request, NodeCut) or request.after_ms is None:
            return False
        return first_ms > request.after_ms and not self._sizes(node, _Boundary(request.after_ms))

    def _after_entry(self, place: EntryPlace) -> _Boundary:
        log = self._store.log(place.log)
        data = log and (
            self._store.tombstones.stored(log, place.seq) or self._store.bin.entry(place)
        )
        if not data:
            raise JournalError(f"this node does not store the entry {place}")
        dated_ms = wall_of(Entry.time_of(data))
        arrived_ms = self._store.marks.arrival_of(*place) or dated_ms
        return _Boundary(arrived_ms + TOGETHER_MS, dated_ms, place)

    def _cuts(self, node: bytes, boundary: _Boundary, floor: Mapping[bytes, int]) -> list[NodeCut]:
        sizes = self._sizes(node, boundary)
        sizes.update((log_id, max(size, sizes.get(log_id, 0))) for log_id, size in floor.items())
        return [
            NodeCut(node, sizes),
            *(NodeCut(key, {}) for key in self._new_authors(node, boundary)),
        ]

    def _new_authors(self, node: bytes, boundary: _Boundary) -> Iterator[bytes]:
        """Yield the authors that `node` has brought or invited since the boundary."""
        facts = self.facts
        sources = facts.nodes.new_after(boundary.after_ms)
        brought = {key for key, link in sources.items() if link == node}
        for author in sources:
            if author == node or author in facts.state.links.peers:
                continue
            inviters = facts.nodes.inviters(author)
            is_invited = node in takewhile(lambda key: key != facts.me, inviters)
            is_invited &= author in brought or facts.nodes.row(author).upstream in inviters[:1]
            # Another branch may have invited an author that happened to come over this link.
            is_vouched = facts.me in inviters or not brought.issuperset(inviters[-1:])
            is_suspect = is_invited or (author in brought and not is_vouched)
            # After a restore, every author seems new. One with an earlier entry is not.
            if is_suspect and not self._sizes(author, boundary):
                yield author

    def _sizes(self, node: bytes, boundary: _Boundary) -> dict[bytes, int]:
        sizes = ((log.id, self._size(log, boundary)) for log in self.facts.logs_of(node))
        return {log_id: size for log_id, size in sizes if size}

    def _size(self, log: Log, boundary: _Boundary) -> int:
        if boundary.last and boundary.last.log == log.id:
            return boundary.last.seq + 1
        marks = self._store.marks
        size = min(marks.size_at(log.id, boundary.arrived_ms), log.size)
        is_lost = marks.is_lost(boundary.arrived_ms, self.now_ms)
        undated = log.size if is_lost else min(marks.undated(log.id, log.size), log.size)
        if size < undated:
            size = self._dated_by(log, boundary.arrived_ms, size, undated)
        return (
            size if boundary.dated_ms is None else self._dated_by(log, boundary.dated_ms, 0, size)
        )

    def _dated_by(self, log: Log, at_ms: int, start: int, end: int) -> int:
        """Return the end of the leading entries in a range that are dated by `at_ms`.

        A tombstone has no date, so it is kept only if such an entry follows it.
        """
        span = f"FROM {_STORED} WHERE seq >= ?3 AND seq < ?4"
        values = (log.row, log.id, start, end, time_at(at_ms + 1))
        first_late = self._db.value(f"SELECT min(seq) {span} AND time >= ?5", values)
        end = end if first_late is None else first_late
        last = self._db.value(f"SELECT max(seq) {span}", (log.row, log.id, start, end))
        return int(max(start, min(log.removed, end)) if last is None else last + 1)

    def _entries(self, cut: NodeCut, log: Log) -> int:
        if log.name.journal != self.facts.journal:
            return 0
        sql = f"SELECT count(*) FROM {_STORED} WHERE seq >= ?3"  # noqa: S608
        return int(self._db.value(sql, (log.row, log.id, cut.sizes.get(log.id, 0))))

    def _erasures(self, cut: NodeCut, log: Log) -> int:
        sql = (  # what an equal has erased stays erased
            "SELECT count(*) FROM tree_logs CROSS JOIN tree_rulings USING (log) WHERE log = ?"
            " AND role <> 'equal' AND seq >= ? AND kind = 'erasure' AND adopted NOT NULL"
        )
        return int(self._db.value(sql, (log.id, cut.sizes.get(log.id, 0))))

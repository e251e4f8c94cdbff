"""Hide the entries that rulings name, bring them back, and destroy them. Spec: trees.md §6.

Each reason for hiding an entry is a row of `erasures` whose eraser is this node's owner, so all
other code sees an ordinary erased entry. The row's `source` is the log of the erasure, or `CUT`.
The entry is hidden while it has such a row, and `_settle` acts whenever one comes or goes.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sync.journal.entry import ERASURES, Entry, EntryPlace, is_erasures, tombstone_of, wall_of
from sync.journal.erasures import DAILY_MAX, DAY_MS, JournalErasures
from sync.journal.tables.bin import Binned
from sync.journal.tables.handled import HandledTable
from sync.journal.tables.rows import Log
from sync.journal.tables.set_aside import SetAsideTable
from sync.journal.tables.tombstones import OWNER
from sync.journal.tree.cuts import CutsInForce
from sync.journal.tree.facts import StoredFacts, record_of
from sync.journal.tree.forecast import TimedCopies
from sync.journal.tree.nodes import OF_NODE, TreeNodes
from sync.journal.tree.rules import Fate, Target, fate_of, is_destroyed_at_once
from sync.journal.tree.rulings import EntryErasure, Retirement, parse_ruling

CUT: Final = b"cut"
STEP_MAX: Final = 256  # entries or rulings per step
REASONS_MAX: Final = 16  # considered for one entry; any further ones can only delay its destruction
_REASON: Final = "erasures WHERE log = ? AND seq = ? AND journal = ? AND eraser = x''"


class _Reason(NamedTuple):
    """An adopted erasure or retirement that counts."""

    place: EntryPlace
    signer: bytes
    record: str


@dataclass(eq=False, repr=False)
class Hiding:
    """Works in the caller's transaction. `clock` returns the wall and running clocks, in ms.

    Attributes:
        changed: The journals in which entries were hidden, returned or destroyed. The caller
            clears it.
        on_branch_erased: See `JournalTrees`.
    """

    erasures: JournalErasures
    clock: Callable[[], tuple[int, int]]
    on_branch_erased: Callable[[str, bytes, bool], None]
    changed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._store = self.erasures.store
        self._db = self._store.database
        self.timed = TimedCopies(self._db)

    # --- reasons ----------------------------------------------------------------------------------

    def apply_ruling(
        self,
        facts: StoredFacts,
        place: EntryPlace,
        signer: bytes,
        ruling: EntryErasure | Retirement,
    ) -> None:
        """Apply an adopted ruling, or undo it if a cut covers it."""
        journal = facts.journal
        counts = facts.state.standing.counts(signer, place)
        if isinstance(ruling, Retirement):
            self._apply_retirement(facts, signer, ruling.record, counts=counts)
            return
        target = ruling.target
        log = facts.log(target.log)
        if log is None or target.seq >= log.size:
            return  # `screen` applies it when the entry arrives
        if counts:
            self._db.execute(
                "INSERT INTO erasures (log, seq, journal, eraser, source, source_seq)"
                " VALUES (?, ?, ?, x'', ?, ?) ON CONFLICT DO UPDATE"
                " SET source_seq = min(source_seq, excluded.source_seq)",
                (*target, journal, *place),
            )
            if ruling.record and signer != facts.me:  # it was stored before the link was in a tree
                self._db.execute(
                    "UPDATE erasures SET is_granted = false WHERE is_granted IS NULL"
                    " AND record NOT NULL AND (log, seq, journal, eraser) = (?, ?, ?, ?)",
                    (*target, journal, signer),
                )
        else:
            sql = f"DELETE FROM {_REASON} AND source = ? AND source_seq = ?"  # noqa: S608
            self._db.execute(sql, (*target, journal, *place))
            if not self._db.changes():
                return
        self._settle(facts, log, target.seq)

    def _apply_retirement(
        self, facts: StoredFacts, signer: bytes, record_id: str, *, counts: bool
    ) -> None:
        key = (facts.journal, record_id, signer)
        if counts:
            self._db.execute(
                "INSERT OR IGNORE INTO retired_records VALUES (?, ?, ?, 0, false)", key
            )
        elif all(found.signer != signer for found in self.retirements(facts, record_id)):
            sql = "DELETE FROM retired_records WHERE (journal, record, eraser) = (?, ?, ?)"
            self._db.execute(sql, key)
        # Its signer cannot name the cut patches that never reached it.
        for place in self._store.bin.of_record(facts.journal, record_id):
            sql = "SELECT is_cut FROM tree_bin WHERE log = ? AND seq = ?"
            if (not counts or self._db.value(sql, place)) and (log := facts.log(place.log)):
                self._settle(facts, log, place.seq)

    def retirements(self, facts: StoredFacts, record_id: str) -> list[_Reason]:
        rows = self._db.rows(
            "SELECT log, seq, signer, tag FROM tree_rulings WHERE journal = ? AND tag = ?"
            " AND kind = 'retirement' AND adopted NOT NULL LIMIT ?",
            (facts.journal, record_id, REASONS_MAX),
        )
        return _counting(facts, rows)

    def screen(self, facts: StoredFacts, log: Log, start: int, end: int) -> None:
        """Hide what has just arrived in a range of `log`, before any read can see it."""
        for source, seq, signer, tag, target_seq in self._db.rows(
            "SELECT log, min(seq), signer, tag, target_seq FROM tree_rulings WHERE target_log = ?"
            " AND target_seq >= ? AND target_seq < ? AND adopted NOT NULL AND +journal = ?"
            " GROUP BY target_seq, log LIMIT ?",
            (log.id, start, end, facts.journal, REASONS_MAX * STEP_MAX),
        ):
            erasure = EntryErasure(EntryPlace(log.id, target_seq), tag)
            self.apply_ruling(facts, EntryPlace(source, seq), signer, erasure)
        cut_nodes = facts.state.standing.by_node
        if cut_nodes and not cut_nodes.keys().isdisjoint(self._keys(log)):
            # The batch may follow a gap, and that is no reason to visit its indexes.
            self._apply_cuts(facts, log, max(start, end - STEP_MAX), end)

    def note_standing(self, journal: str, before: CutsInForce, after: CutsInForce) -> None:
        """Have `step` revisit the logs whose cuts have changed."""
        for node in after.changed_nodes(before):
            for name in (journal, journal + ERASURES):
                sql = f"SELECT key FROM journal_logs l WHERE {OF_NODE}"  # noqa: S608
                for (log_id,) in self._db.rows(sql, (name, node)):
                    self.revisit(log_id, min(before.kept(node, log_id), after.kept(node, log_id)))

    def revisit(self, log_id: bytes, start: int) -> None:
        sql = (
            "INSERT INTO tree_stale VALUES (?, ?) ON CONFLICT DO UPDATE SET start = min(start, ?2)"
        )
        self._db.execute(sql, (log_id, start))

    def step(self, facts: StoredFacts, log: Log, start: int) -> None:
        """Apply the current cuts to the next entries or rulings of a log."""
        if is_erasures(log.name.journal):
            end: int | None = start + STEP_MAX if start + STEP_MAX < log.size else None
            self._revisit_rulings(facts, log, start, start + STEP_MAX)
        else:
            end = self._apply_cuts(facts, log, start, log.size)
        self._db.execute("DELETE FROM tree_stale WHERE log = ?", (log.id,))
        if end is not None:
            self.revisit(log.id, end)

    def _revisit_rulings(self, facts: StoredFacts, log: Log, start: int, end: int) -> None:
        span = "WHERE log = ? AND seq >= ? AND seq < ?"
        sql = f"UPDATE tree_claims SET outcome = NULL, awaits = NULL {span}"  # noqa: S608
        self._db.execute(sql, (log.id, start, end))
        sql = f"SELECT seq, signer, tag, text FROM tree_rulings {span} AND adopted NOT NULL"  # noqa: S608
        for seq, signer, tag, text in self._db.rows(sql, (log.id, start, end)):
            if isinstance(ruling := parse_ruling(tag, text), EntryErasure | Retirement):
                self.apply_ruling(facts, EntryPlace(log.id, seq), signer, ruling)

    def _apply_cuts(self, facts: StoredFacts, log: Log, start: int, end: int) -> int | None:
        """Hide or return up to STEP_MAX entries. Return where to continue, or None at `end`."""
        rows = self._store.tombstones.with_entries(log, start, end, STEP_MAX)
        keys = self._keys(log)
        for seq, data in rows:
            place = EntryPlace(log.id, seq)
            content = data or self._store.bin.entry(place)
            at_ms = wall_of(Entry.time_of(content)) if content else None
            if facts.state.standing.decider(keys, place, at_ms):
                sql = "INSERT OR IGNORE INTO erasures (log, seq, journal, source, eraser)"
                self._db.execute(f"{sql} VALUES (?, ?, ?, ?, x'')", (*place, facts.journal, CUT))
                self._settle(facts, log, seq)
                continue
            sql = f"DELETE FROM {_REASON} AND source = ?"  # noqa: S608
            self._db.execute(sql, (*place, facts.journal, CUT))
            if self._db.changes():
                self._settle(facts, log, seq)
        return rows[-1][0] + 1 if len(rows) == STEP_MAX else None

    def _keys(self, log: Log) -> tuple[bytes, bytes]:
        """Return the keys whose cuts cover a log. The second is its author's node.

        A cut node could pose as another node's agent, so the author's own key counts if it has
        acted as a node. No other agent's does, because any downstream can claim an unused key.
        """
        author = log.name.author
        node = self._store.authors.node_of(author)
        if author != node and TreeNodes(self._db, log.name.journal).row(author).source:
            return author, node
        return node, node

    # --- effects ----------------------------------------------------------------------------------

    def _settle(self, facts: StoredFacts, log: Log, seq: int) -> None:
        """Hide, destroy or return one entry, according to the reasons that it now has."""
        journal = facts.journal
        place = EntryPlace(log.id, seq)
        self.changed.add(journal)
        sql = f"SELECT source, source_seq FROM {_REASON} AND source <> x'' LIMIT ?"  # noqa: S608
        sources = self._db.rows(sql, (*place, journal, REASONS_MAX))
        if not sources:
            self._bring_back(log, seq)
            return
        tombstones = self._store.tombstones
        tombstones.reports.add(journal, [place])
        data = tombstones.replace_entry(log, seq) or self._store.bin.entry(place)
        if data is not None:
            self._keep(facts, log, place, data, sources)
        SetAsideTable(self._db, self._store.files).erase([place])
        tombstones.refresh(log, seq, seq + 1)

    def _keep(
        self,
        facts: StoredFacts,
        log: Log,
        place: EntryPlace,
        data: bytes,
        sources: Iterable[tuple[bytes, int]],
    ) -> None:
        """Put a hidden entry into the bin, with its time of destruction and its history line."""
        target = facts.describe(log, data)
        sql = "SELECT log, seq, signer, tag FROM tree_rulings WHERE log = ? AND seq = ?"
        reasons = _counting(facts, (row for at in sources for row in self._db.rows(sql, at)))
        if not reasons and target.record and not target.is_delete:
            reasons = self.retirements(facts, target.record)
        time = Entry.time_of(data)
        cutter = facts.state.standing.decider(self._keys(log), place, wall_of(time))
        decider = reasons[0].signer if reasons else cutter or facts.me
        sides = [facts.sides(reason.signer, target.node) for reason in reasons]
        fates = dict(zip(reasons, map(fate_of, sides), strict=True))
        is_timed = self._grant_timer(facts, place, target, fates)
        since_ms = self.clock()[1] if is_timed else None
        for reason in () if is_timed else reasons:
            self.timed.note_untimed(reason.place)
        row = Binned(*place, facts.journal, time, target.record, decider, not reasons, since_ms)
        self._store.bin.put(row, data)
        self._store.files.report(place)
        self.write_history(log, place.seq, data, decider, is_cut=not reasons)
        for reason, side in zip(reasons, sides, strict=True):
            is_at_once = is_destroyed_at_once(side, target)
            if is_at_once and self._use_allowance(facts.journal, reason, target):
                self.destroy(facts.journal, [place])
                return

    def _grant_timer(
        self, facts: StoredFacts, place: EntryPlace, target: Target, fates: Mapping[_Reason, Fate]
    ) -> bool:
        """Return whether a hidden copy is destroyed after the undo time.

        This may count the erasure toward its signer's daily limit.
        """
        if Fate.AFTER_UNDO in fates.values():
            return True
        limited = [reason for reason, fate in fates.items() if fate is Fate.AFTER_UNDO_WITHIN_LIMIT]
        if limited and self._store.bin.is_timed(place):
            return True  # an erasure is revisited whenever a cut changes, but counts only once
        upstream = facts.state.links.upstream
        for reason in limited:
            above = None if reason.signer == upstream else upstream
            is_allowed = self._use_allowance(facts.journal, reason, target, above=above)
            self.on_branch_erased(facts.journal, reason.signer, is_allowed)
            if is_allowed:
                return True
        return False

    def _use_allowance(
        self, journal: str, reason: _Reason, target: Target, *, above: bytes | None = None
    ) -> bool:
        """Count an erasure toward its signer's daily limit, in which a record counts once.

        Return False if the limit is used up. If the signer is above the upstream, `above` is that
        upstream. All such signers also share one limit, because a stolen upstream can invent them.
        """
        now_ms = self.clock()[0]
        since = (reason.signer, now_ms - DAY_MS)
        today = "FROM tree_rulings WHERE signer = ? AND destroyed_ms > ?"
        record_id = reason.record if reason.record == target.record else ""
        is_counted = f"SELECT 1 {today} AND +journal = ? AND tag = ?"
        if record_id and self._db.value(is_counted, (*since, journal, record_id)):
            return True
        if self._db.value(f"SELECT count(*) {today}", since) >= DAILY_MAX:
            return False
        # An erasure's `link` is the upstream whose shared limit it has used.
        sql = "SELECT count(*) FROM tree_rulings INDEXED BY tree_destroyed"
        sql += " WHERE destroyed_ms > ? AND link = ?"
        if above and self._db.value(sql, (now_ms - DAY_MS, above)) >= DAILY_MAX:
            return False
        sql = "UPDATE tree_rulings SET destroyed_ms = ?, link = ? WHERE log = ? AND seq = ?"
        self._db.execute(sql, (now_ms, above, *reason.place))
        return True

    def write_history(
        self, log: Log, seq: int, data: bytes, decider: bytes, *, is_cut: bool
    ) -> None:
        if (record_id := record_of(data)) is not None:
            line = (record_id, log.name.author, Entry.time_of(data), decider, is_cut)
            sql = "REPLACE INTO tree_history VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
            self._db.execute(sql, (log.id, seq, log.name.journal, *line))

    def destroy(self, journal: str, places: Sequence[EntryPlace]) -> None:
        """Delete the bin's copies at `places`, with their files."""
        for place in places:
            log = self._store.log(place.log)
            if log is None:  # a repair has lost it
                self._store.bin.delete(place.log, place.seq, place.seq + 1)
            else:
                self.erasures.destroy_hidden(log, place.seq)
                self._store.tombstones.refresh(log, place.seq, place.seq + 1)
            self.changed.add(journal)

    def _bring_back(self, log: Log, seq: int) -> None:
        """Show an entry again. Without a copy it counts as withheld, and peers are asked for it."""
        store = self._store
        journal = log.name.journal
        place = EntryPlace(log.id, seq)
        if self._db.value(
            "SELECT 1 FROM erasures WHERE log = ? AND seq = ? AND journal = ?"
            " AND (eraser = ? OR is_granted OR applied_ms NOT NULL)",
            (*place, journal, OWNER),
        ):
            return  # this node's owner or an equal has erased it too
        self._db.execute("DELETE FROM tree_history WHERE log = ? AND seq = ?", place)
        sql = "DELETE FROM discarded_entries WHERE node = ? AND log = ? AND seq = ?"
        self._db.execute(sql, (self._keys(log)[1], *place))
        if (number := store.tombstones.reports.withdraw(place)) is not None:
            HandledTable(self._db).return_entry(journal, place, number)
        store.arrivals.note_return(journal, log.row, seq)
        tombstone = store.tombstones.unerase(log, seq)
        data = store.bin.entry(place)
        if data is not None and tombstone_of(data) == tombstone:
            store.bin.delete(log.id, seq, seq + 1)
            store.supply(log, {seq: data})
        else:
            self.destroy(journal, [place])


def _counting(facts: StoredFacts, rows: Iterable[tuple[bytes, int, bytes, str]]) -> list[_Reason]:
    reasons = (_Reason(EntryPlace(log, seq), signer, tag) for log, seq, signer, tag in rows)
    standing = facts.state.standing
    return [reason for reason in reasons if standing.counts(reason.signer, reason.place)]

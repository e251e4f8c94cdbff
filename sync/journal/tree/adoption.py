"""Read erasure logs, and adopt the rulings for which a neighbor has given its word.

A ruling and a word for it travel in different logs, so either can arrive first. When both are
here, they make a *claim*, which `rules.judge` decides. A claim that fails is kept with the node or
entry that it awaits, and is judged again when that arrives, or when the links change.

Each record is read once, and each neighbor's word for it makes at most one claim. So the work is
proportional to what was stored, however often a lying node repeats an `apply`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from sync.errors import JournalError
from sync.journal.entry import ERASURES, Entry, EntryPlace
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.tree.cuts import AdoptedCut, CutsInForce, standing_of
from sync.journal.tree.facts import StoredFacts
from sync.journal.tree.hiding import Hiding
from sync.journal.tree.links import Role
from sync.journal.tree.rules import IGNORED, ClaimOutcome, PeerWord, judge
from sync.journal.tree.rulings import (
    Apply,
    EntryErasure,
    MoveConsent,
    MoveDone,
    Naming,
    NodeCut,
    Retirement,
    Ruling,
    parse_ruling,
)
from sync.sql import SqlConnection

STEP_MAX: Final = 256  # records or claims per step, which takes up to about 50 ms
_KINDS: Final = {
    EntryErasure: "erasure",
    Retirement: "retirement",
    Naming: "naming",
    NodeCut: "cut",
    MoveConsent: "move",
    MoveDone: "move",
}
_CLAIM: Final = "INSERT OR IGNORE INTO tree_claims (log, seq, peer, journal)"
_AGAIN: Final = "UPDATE tree_claims SET outcome = NULL, awaits = NULL"


@dataclass(eq=False, repr=False)
class Adoption:
    """Works in the caller's transaction. `on_standing` receives the new cuts of a journal.

    `on_moves` is called with a journal in which a record of a move has been read or adopted.
    """

    store: JournalStore
    hiding: Hiding
    on_standing: Callable[[str, CutsInForce], None]
    on_moves: Callable[[str], None]

    def __post_init__(self) -> None:
        self._db = self.store.database

    # --- reading ----------------------------------------------------------------------------------

    def note_log(self, facts: StoredFacts, log_id: bytes, signer: bytes) -> None:
        """Have an erasure log read to its end, or from its start if its signer's role is new."""
        self._db.execute(
            "INSERT INTO tree_logs VALUES (?, ?, ?, ?4, 0, true) ON CONFLICT DO UPDATE SET"
            " read = iif(role = ?4, read, 0), role = ?4, is_due = true",
            (log_id, facts.journal, signer, facts.nodes.role_of(signer, facts.state.links).value),
        )

    def note_links(self, facts: StoredFacts) -> None:
        """Reconsider every log and claim, because the links have changed."""
        for log_id, signer in self._db.rows(
            "SELECT key, author FROM journal_logs"
            " WHERE journal = (SELECT id FROM journal_names WHERE name = ?)",
            (facts.journal + ERASURES,),
        ):
            self.note_log(facts, log_id, signer)
        self._db.execute(f"{_AGAIN} WHERE outcome NOT NULL AND journal = ?", (facts.journal,))

    def note_arrival(self, awaited: bytes, start: int = 0, end: int = 1) -> bool:
        """Have the claims judged again that await a node, or a range of a log."""
        sql = f"{_AGAIN} WHERE awaits = ? AND awaits_seq >= ? AND awaits_seq < ?"
        self._db.execute(sql, (awaited, start, end))
        return bool(self._db.changes())

    def read(self, facts: StoredFacts, log_id: bytes) -> bool:
        """Read the next records of an erasure log. Return whether more remain."""
        ((start, role),) = self._db.rows(
            "SELECT read, role FROM tree_logs WHERE log = ?", (log_id,)
        )
        log = self.store.log(log_id)
        size = log.size if log else 0  # a repair may have lost the log
        end: int = max(start, min(size, start + STEP_MAX))
        sql = "UPDATE tree_logs SET read = ?, is_due = ? WHERE log = ?"
        self._db.execute(sql, (end, end < size, log_id))
        if log is None or start == end or self.store.authors.vouched_by(log.name.author):
            return end < size  # an agent's records are never valid
        signer = log.name.author
        for seq, data in enumerate(list(self.store.entries.read(log, start, end)), start):
            said = self._index(facts, log, seq, Entry.parse(data))
            if said and role in (Role.SELF, Role.UPSTREAM, Role.DOWNSTREAM):
                self._hear(facts.journal, signer, said)
        if role != Role.DISTANT:
            self._claim(facts.journal, signer, Apply(log_id, start, end))
        for peer, first, stop in self._db.rows(
            "SELECT peer, start, stop FROM tree_words INDEXED BY tree_words_ahead"
            " WHERE journal = ? AND log = ? AND stop > ? AND start < ?",
            (facts.journal, log_id, start, end),
        ):
            self._claim(facts.journal, peer, Apply(log_id, max(first, start), min(stop, end)))
        if signer in facts.state.moves.allowed:  # the signer may have named its new upstream
            self.on_moves(facts.journal)
        return end < size

    def _index(self, facts: StoredFacts, log: Log, seq: int, entry: Entry) -> Apply | None:
        """Store a ruling, or return the record if it is an `apply`."""
        ruling: Ruling | Apply | None
        try:
            ruling = parse_ruling(entry.tag, entry.text)
        except JournalError:
            ruling = None
        if isinstance(ruling, Apply):
            return ruling
        if isinstance(ruling, Naming) and ruling.is_above:
            facts.nodes.note_upstream(log.name.author, ruling.node)
            self.note_arrival(log.name.author)
        target = ruling.target if isinstance(ruling, EntryErasure) else (None, None)
        content = (entry.tag, entry.text, _KINDS[type(ruling)]) if ruling else ("", "", "malformed")
        self._db.execute(
            "INSERT OR IGNORE INTO tree_rulings (log, seq, journal, signer, time, tag, text, kind,"
            " target_log, target_seq) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (log.id, seq, facts.journal, log.name.author, entry.time, *content, *target),
        )
        return None

    def _hear(self, journal: str, peer: bytes, said: Apply) -> None:
        """Merge an `apply` with the peer's earlier ones, and make claims for what is new in it."""
        key = (journal, said.log, peer)
        sql = "FROM tree_words WHERE journal = ? AND log = ? AND peer = ?"
        touching = []
        for start, stop in self._db.execute(
            f"SELECT start, stop {sql} AND stop >= ? ORDER BY stop", (*key, said.start)
        ):
            if start > said.stop:
                break
            touching.append((start, stop))
        first = said.start
        for start, stop in (*touching, (said.stop, said.stop)):
            if first < start:
                self._claim(journal, peer, Apply(said.log, first, start))
            first = max(first, stop)
        starts, stops = zip((said.start, said.stop), *touching, strict=True)
        self._db.execute(f"DELETE {sql} AND stop BETWEEN ? AND ?", (*key, said.start, max(stops)))
        sql = "INSERT INTO tree_words VALUES (?, ?, ?, ?, ?)"
        self._db.execute(sql, (*key, min(starts), max(stops)))

    def _claim(self, journal: str, peer: bytes, said: Apply) -> None:
        self._db.execute(
            f"{_CLAIM} SELECT log, seq, ?, journal FROM tree_rulings WHERE log = ? AND seq >= ?"  # noqa: S608
            " AND seq < ? AND +journal = ? AND adopted IS NULL AND kind <> 'malformed'"
            " AND (signer <> ?6 OR signer = ?1) ORDER BY seq",  # an echo of own rulings is no claim
            (peer, said.log, said.start, said.stop, journal, self.hiding.erasures.me),
        )

    # --- judging ----------------------------------------------------------------------------------

    def judge_claims(self, facts: StoredFacts, now_ms: int, *, of: bytes | None = None) -> bool:
        """Judge the next claims, or only those `of` one peer. Return whether there were any."""
        only = "" if of is None else "AND peer = ?3"
        claims = self._db.rows(
            "SELECT c.rowid, log, seq, peer, signer, tag, text FROM tree_claims c"  # noqa: S608
            " INDEXED BY tree_claims_outcome CROSS JOIN tree_rulings USING (log, seq)"
            f" WHERE outcome IS NULL AND c.journal = ?1 {only} LIMIT ?2",
            (facts.journal, STEP_MAX, *filter(None, [of])),
        )
        adopted: set[EntryPlace] = set()
        has_new_cuts = False
        has_new_moves = False
        removed: set[bytes] = set()
        for row, log_id, seq, peer, signer, tag, text in claims:
            place = EntryPlace(log_id, seq)
            if place in adopted:
                continue
            ruling = parse_ruling(tag, text)
            assert not isinstance(ruling, Apply), "an apply is not stored as a ruling"
            word = _word(facts, peer, signer, place)
            verdict = judge(ruling, word, facts)
            if verdict.outcome is ClaimOutcome.ADOPTED:
                adopted.add(place)
                self._adopt(facts, place, ruling, word, now_ms)
                has_new_cuts |= isinstance(ruling, NodeCut)
                has_new_moves |= isinstance(ruling, MoveConsent | MoveDone)
                if isinstance(ruling, NodeCut) and ruling.node in facts.state.links.moved:
                    removed.add(ruling.node)
                continue
            if not facts.state.standing.counts(signer, place):
                verdict = IGNORED  # its signer was cut, which ends the warning
            awaits = verdict.awaits if isinstance(verdict.awaits, tuple) else (verdict.awaits, 0)
            self._db.execute(
                "UPDATE tree_claims SET outcome = ?, awaits = ?, awaits_seq = ? WHERE rowid = ?",
                (verdict.outcome.value, *awaits, row),
            )
        if has_new_cuts:
            self.on_standing(facts.journal, load_standing(self._db, facts.journal))
        elif has_new_moves:
            self.on_moves(facts.journal)
        for node in removed:  # the answer to a request may have come first
            self.note_arrival(node)
        return bool(claims)

    def _adopt(
        self, facts: StoredFacts, place: EntryPlace, ruling: Ruling, word: PeerWord, now_ms: int
    ) -> None:
        self._db.execute("DELETE FROM tree_claims WHERE log = ? AND seq = ?", place)
        order = 0
        budget: tuple[bytes | None, int | None] = (None, None)
        if isinstance(ruling, NodeCut):
            sql = "SELECT count(*) FROM tree_rulings WHERE journal = ? AND kind = 'cut'"
            order = self._db.value(f"{sql} AND adopted NOT NULL", (facts.journal,))
            if word.role is Role.DOWNSTREAM:
                budget = (word.peer, facts.budget_of(ruling, word.signer, word.peer))
        elif isinstance(ruling, MoveConsent | MoveDone) and word.role is Role.DOWNSTREAM:
            budget = (word.peer, facts.level_of(word.signer, word.peer))
        self._db.execute(
            "UPDATE tree_rulings SET adopted = ?, is_unsaid = ?, link = ?, budget = ?"
            " WHERE log = ? AND seq = ?",
            (order, _unsaid(word), *budget, *place),
        )
        if isinstance(ruling, Naming):
            facts.nodes.note_name(word.signer, ruling, place, word.peer, now_ms)
            self.note_arrival(ruling.node)
        elif isinstance(ruling, EntryErasure | Retirement):
            self.hiding.apply_ruling(facts, place, word.signer, ruling)

    # --- this node's word -------------------------------------------------------------------------

    def take_unsaid(self, facts: StoredFacts) -> list[Apply]:
        """Return the next words that this node must sign."""
        links = facts.state.links
        if not links.is_tree:
            return []
        # A leaf has nobody to tell what its upstream said, until it invites a node.
        least = _FROM_TREE if links.downstreams else _FROM_EQUAL
        rows = self._db.rows(
            "SELECT log, seq FROM tree_rulings INDEXED BY tree_unsaid"
            " WHERE journal = ? AND is_unsaid AND is_unsaid >= ? LIMIT ?",
            (facts.journal, least, 16 * STEP_MAX),
        )
        words = words_for(map(EntryPlace._make, rows))
        for word in words:
            sql = "UPDATE tree_rulings SET is_unsaid = 0 WHERE log = ? AND seq >= ? AND seq < ?"
            self._db.execute(sql, (word.log, word.start, word.stop))
        return words


_FROM_TREE: Final = 1  # the values of `is_unsaid`
_FROM_EQUAL: Final = 2


def _unsaid(word: PeerWord) -> int:
    return {Role.SELF: 0, Role.EQUAL: _FROM_EQUAL}.get(word.role, _FROM_TREE)


def _word(facts: StoredFacts, peer: bytes, signer: bytes, place: EntryPlace) -> PeerWord:
    links = facts.state.links
    role = facts.nodes.role_of(peer, links)
    may_write = role is Role.DOWNSTREAM and facts.policy.author_admitted(facts.journal, peer)
    return PeerWord(peer, role, signer, place, may_write=may_write, is_eraser=peer in links.erasers)


def words_for(places: Iterable[EntryPlace]) -> list[Apply]:
    """Return the fewest words that name exactly `places`, which must be fewer than APPLIED_MAX."""
    words: list[Apply] = []
    for log_id, of_log in groupby(sorted(set(places)), lambda place: place.log):
        for place in of_log:
            if words and (words[-1].log, words[-1].stop) == place:
                words[-1] = replace(words[-1], stop=place.seq + 1)
            else:
                words.append(Apply(log_id, place.seq, place.seq + 1))
    return words


def load_standing(database: SqlConnection, journal: str) -> CutsInForce:
    rows: Sequence[tuple[bytes, int, bytes, int, int, str]] = database.rows(
        "SELECT log, seq, signer, time, adopted, text FROM tree_rulings"
        " WHERE journal = ? AND kind = 'cut' AND adopted NOT NULL",
        (journal,),
    )
    return standing_of(
        AdoptedCut(EntryPlace(log_id, seq), signer, time, order, cut)
        for log_id, seq, signer, time, order, text in rows
        if isinstance(cut := parse_ruling("", text), NodeCut)
    )

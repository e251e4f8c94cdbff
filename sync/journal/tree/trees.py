"""The trees of all journals: their cached state, and the steps that keep it applied.

Whatever a peer can cause is queued in a table, and `step` works it off in bounded portions. So a
crash loses nothing, and no lying node can hold up the event loop.
"""

import hashlib
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from sync.clock import Moment
from sync.errors import JournalError
from sync.hook import Hook
from sync.journal.entry import ERASURES, Entry, EntryPlace, LogName, base_journal, is_erasures
from sync.journal.erasures import JournalErasures
from sync.journal.messages import Forecast, Policy
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.terms import LinkTerms, Mark
from sync.journal.tree.adoption import STEP_MAX, Adoption, load_standing, words_for
from sync.journal.tree.cuts import CutsInForce
from sync.journal.tree.facts import StoredFacts
from sync.journal.tree.from_above import RemovalFromAbove, removals_from_above
from sync.journal.tree.hiding import Hiding
from sync.journal.tree.links import Role, TreeLinks
from sync.journal.tree.move_plans import MovePlanner
from sync.journal.tree.moves import load_moves
from sync.journal.tree.nodes import OF_NODE, TreeNodes
from sync.journal.tree.policy import TreePolicy, TreeState
from sync.journal.tree.readers import ReadOnlyLink, read_only_links
from sync.journal.tree.removal import Removal, RemovalPlanner
from sync.journal.tree.rules import ClaimOutcome
from sync.journal.tree.rulings import (
    NAME,
    Apply,
    EntryErasure,
    MoveConsent,
    MoveDone,
    NameTerms,
    Naming,
    NodeCut,
    Retirement,
    Ruling,
    parse_ruling,
)
from sync.journal.tree.running_clock import SAVE_S, RunningClock
from sync.journal.tree.view import TreeView
from sync.journal.unsynced import UnsyncedEntries

# Appends records to this node's erasure log of a journal, signs them, and returns their places.
Sign = Callable[[str, Sequence[str | Naming]], list[EntryPlace]]
COMMAND_STEPS: Final = 16  # taken at once for the owner, so that a small removal shows at once
LIMITED: Final = b"limited"  # suffix of a stored consent if the upstream has only `destroyer:NAME`
WAITING_MAX: Final = 10_000  # rulings that the owner can review and adopt at a time


class JournalTrees:
    """Change its state only in a transaction, after setting `now`.

    Attributes:
        policy: The owner's policy, with what follows from the trees.
        is_due: `step` has work.
        expires_at: The monotonic time at which `step` must age the bin.
        is_policy_stale: The answers of `policy` have changed. The engine resets this.
        on_branch_erased: Called when an erasure under `destroyer:NAME` hides an entry, with the
            journal, the signer, and whether it was within the daily limit.
        on_cuts_changed: Called inside the transaction that adopts a cut, a request or a move.
    """

    def __init__(self, store: JournalStore, policy: Policy, me: bytes, now: Moment) -> None:
        self._store = store
        self._db = store.database
        self._me = me
        self._links_of: Callable[[str], TreeLinks] = lambda _journal: TreeLinks()
        self._has_position: Callable[[str], bool] = lambda _journal: False
        self._states: dict[str, TreeState] = {}
        self._unnamed: set[str] = set()  # journals whose neighbors may lack a name
        self._caught_up: set[str] = set()  # journals whose new nodes can now be vetted
        self._arrived: dict[str, set[bytes]] = {}  # the nodes whose move here is yet to be signed
        self._must_review = False
        self._clock = RunningClock(self._db, now.mono_s)
        self.now = now
        self.policy = TreePolicy(policy, self.state, store.differences.own_writers_only)
        self.view = TreeView(self._db)
        self.is_due = False
        self.expires_at = math.inf
        self.is_policy_stale = False
        self.on_branch_erased: Hook[[str, bytes, bool], None] = Hook(lambda *_event: None)
        self.on_cuts_changed: Hook[[], None] = Hook(lambda: None)
        self._db.after_rollback.append(self._forget)

    def attach(self, erasures: JournalErasures, sign: Sign) -> None:
        """Connect the parts of the engine that need `policy` to be built."""
        self._erasures = erasures
        self._sign = sign
        self._hiding = Hiding(
            erasures, lambda: (self.now.wall_ms, self._running_ms()), self.on_branch_erased
        )
        self._adoption = Adoption(self._store, self._hiding, self._on_standing, self._on_moves)
        erasures.before_apply.fill(self._before_erasure)

    def use(
        self, links_of: Callable[[str], TreeLinks], has_position: Callable[[str], bool]
    ) -> None:
        """Take each journal's links from `links_of`, now and after every `PolicyChanged`.

        `has_position` says more cheaply whether those have an upstream or a downstream.
        """
        self._has_position = has_position
        self._links_of = links_of
        self._states.clear()
        self._must_review = self.is_due = True

    # --- state ------------------------------------------------------------------------------------

    def state(self, journal: str) -> TreeState:
        state = self._states.get(journal)
        if state is None:
            state = self._states[journal] = self._load(journal)
        return state

    def _load(self, journal: str, standing: CutsInForce | None = None) -> TreeState:
        was_active = self._db.value("SELECT 1 FROM tree_journals WHERE journal = ?", (journal,))
        if not (was_active or self._has_position(journal)):
            return TreeState(journal)
        links = self._links_of(journal)
        standing = standing or load_standing(self._db, journal)
        removed = standing.by_node.keys()
        # An invited node that joined with `--equal`, or runs an older release, never follows.
        nodes = self._nodes(journal)
        followers = nodes.neighbors_ever()
        moves = load_moves(self._db, journal, nodes, standing)
        departed = links.downstreams & moves.departed(self._me)
        invited = links.downstreams.difference(removed, departed)
        links = replace(
            links,
            upstream=None if links.upstream in removed else links.upstream,
            downstreams=invited & followers,
            peers=links.peers - departed,
            moved=frozenset(moves.done),
        )
        # A neighbor that was lost through a move is not `former`, whose entries would be refused.
        parted = (*moves.left_by(self._me), *moves.moved_away(self._me))
        return TreeState(
            journal,
            links,
            standing,
            is_active=links.is_tree or bool(was_active),
            is_read_only=self._is_read_only(journal, links.upstream),
            invited=invited,
            former=followers.difference(links.peers, links.neighbors, removed, parted),
            departed=departed,
            moves=moves,
        )

    def _is_read_only(self, journal: str, upstream: bytes | None) -> bool:
        if self._is_marked(journal, upstream, Mark.READ_ONLY):
            return True
        may_write = self._is_marked(journal, upstream, Mark.DOWNSTREAM)
        return not may_write and bool(self._accepted_from_above(journal))

    def _accepted_from_above(self, journal: str) -> list[bytes]:
        """Return the present and former upstreams whose read-only offer the owner has accepted."""
        accepted = sorted(self._store.differences.accepted_read_only(journal))
        return [key for key in accepted if self._nodes(journal).has_named_upstream(self._me, key)]

    def _is_marked(self, journal: str, peer: bytes | None, mark: Mark) -> bool:
        marks = self._store.differences.marks_of(peer) if peer else {}
        return mark in marks.get(journal, Mark(0))

    def _forget(self) -> None:
        if any(state.is_active for state in self._states.values()):
            self._states.clear()
            self._must_review = self.is_due = True

    def _nodes(self, journal: str) -> TreeNodes:
        return TreeNodes(self._db, journal, self._me)

    def _facts(self, journal: str) -> StoredFacts:
        return StoredFacts(self._store, self.policy, self.state(journal), self._me)

    def _running_ms(self) -> int:
        return self._clock.at(self.now.mono_s)

    def _active(self) -> list[str]:
        return [name for (name,) in self._db.rows("SELECT journal FROM tree_journals")]

    def review(self) -> None:
        """Act on any change of the links. Call this when the owner's policy has changed."""
        self._must_review = False
        before = self._states
        self._states = {}
        for journal in sorted({*self.policy.mesh_journals(), *self._active()}):
            self._review(journal, before[journal].standing if journal in before else None)

    def _review(self, journal: str, standing: CutsInForce | None) -> None:
        state = self._states[journal] = self._load(journal, standing)
        if not state.is_active:
            return
        links = state.links
        self._unnamed.add(journal)
        self.is_due = True
        state.moves.write_to(self._nodes(journal))
        if not state.is_read_only:  # a new upstream allows writing
            self.end_read_only(journal)
        writers = [key for key in links.downstreams if self.policy.author_admitted(journal, key)]
        groups = (links.downstreams, links.peers, links.erasers, writers)
        described = repr([links.upstream, state.is_read_only, *map(sorted, groups)])
        digest = hashlib.sha256(described.encode()).digest()
        consent = links.upstream if links.upstream in links.erasers else b""
        if links.upstream and links.may_upstream_destroy and not consent:
            consent = links.upstream + LIMITED
        sql = "SELECT links, consent FROM tree_journals WHERE journal = ?"
        stored = self._db.row(sql, (journal,))
        if stored == (digest, consent):
            return
        self._db.execute("REPLACE INTO tree_journals VALUES (?, ?, ?)", (journal, digest, consent))
        self.is_policy_stale = True
        if links.upstream:
            self._nodes(journal).note_neighbor(links.upstream)
        else:
            UnsyncedEntries(self._db).release_relayed(journal)
        self._adoption.note_links(self._facts(journal))
        if stored and stored[1] != consent:
            self._revisit_timers(journal)

    def _revisit_timers(self, journal: str) -> None:
        """Decide again which hidden copies the undo time destroys."""
        for (log_id,) in self._db.rows("SELECT log FROM tree_logs WHERE journal = ?", (journal,)):
            self._hiding.revisit(log_id, 0)

    def _on_standing(self, journal: str, standing: CutsInForce) -> None:
        before = self.state(journal).standing
        self._hiding.note_standing(journal, before, standing)
        self.is_policy_stale |= before.by_node.keys() != standing.by_node.keys()
        self._on_moves(journal, standing)

    def _on_moves(self, journal: str, standing: CutsInForce | None = None) -> None:
        before = self.state(journal)
        self._review(journal, standing or before.standing)
        after = self.state(journal)
        if (before.moves.done, before.departed) != (after.moves.done, after.departed):
            self.is_policy_stale = True
            for node in {*before.moves.done, *after.moves.done}:
                self._adoption.note_arrival(node)
        if before.moves.left_by(self._me) != after.moves.left_by(self._me):
            self._revisit_timers(journal)
        self.on_cuts_changed()  # a move changes which removals are from above

    # --- events -----------------------------------------------------------------------------------

    def marks_for(self, journal: str, peer: bytes) -> Mark:
        """Return the marks of the tree that this node sends to `peer`."""
        links = self.state(journal).links
        if peer == links.upstream:
            return Mark.UPSTREAM
        if peer not in links.downstreams:
            return Mark.DOWNSTREAM if peer in self.state(journal).invited else Mark(0)
        sql = "SELECT 1 FROM tree_claims WHERE outcome = ? AND journal = ? AND peer = ?"
        marks = Mark.DOWNSTREAM | (Mark.ERASER if peer in links.erasers else Mark(0))
        is_refused = self._db.value(sql, (ClaimOutcome.REFUSED.value, journal, peer))
        return marks | Mark.REFUSED if is_refused else marks

    def note_terms(self, peer: bytes, terms: LinkTerms) -> None:
        """Start to treat an invited `peer` as a downstream once it says that it follows."""
        for journal, marks in terms.tree_marks:
            if Mark.UPSTREAM in marks and self.policy.may_sync(peer, journal):
                state = self.state(journal)
                if peer in state.invited and state.moves.is_allowed(peer, self._me):
                    self._arrived.setdefault(journal, set()).add(peer)
                    self.is_due = True
                if peer in state.invited and peer not in state.links.downstreams:
                    self._nodes(journal).note_neighbor(peer)
                    self._review(journal, state.standing)

    def note_marks(self, peer: bytes) -> None:
        """Act on the marks that were just stored for `peer`."""
        for journal, state in list(self._states.items()):
            if peer != state.links.upstream:
                continue
            if state.is_read_only != self._is_read_only(journal, peer):
                self._review(journal, state.standing)

    def note_level(self, journal: str) -> None:
        """Note that this node has all that its upstream has in `journal`."""
        if self._nodes(journal).has_unvetted():
            self._caught_up.add(journal)
            self.is_due = True

    def has_room_for(self, name: LogName, peer: bytes) -> bool:
        """Return False if `peer` has brought too many nodes to add that of the new log `name`."""
        journal = base_journal(name.journal)
        if not self.state(journal).is_active:
            return True
        return self._facts(journal).has_room_for_node(
            self._store.authors.node_of(name.author), peer
        )

    def note_stored(self, log: Log, start: int, end: int, peer: bytes, *, has_grown: bool) -> bool:
        """Act on what `peer` has just added to a range of `log`. Return whether any is hidden."""
        journal = base_journal(log.name.journal)
        node = self._store.authors.node_of(log.name.author)
        if has_grown:
            self._store.marks.note(log.id, start, end, self.now.wall_ms)
        is_new = self._nodes(journal).note_delivery(node, peer, log.id, self.now.wall_ms)
        if not self.state(journal).is_active:
            return False
        if self._must_review:
            self.review()
        facts = self._facts(journal)
        self.is_due |= is_new and self._adoption.note_arrival(node)
        links = facts.state.links
        is_arriving = peer == node and facts.state.moves.is_allowed(node, self._me)
        if has_grown and (is_arriving or (peer in links.downstreams and facts.is_orphan(node))):
            facts.nodes.note_moved(peer, log.id, start, end)
        if is_erasures(log.name.journal):
            self.note_signed(log)
            return False
        if has_grown and links.upstream and peer in links.downstreams and node != self._me:
            UnsyncedEntries(self._db).written(log, start)
        self.is_due |= self._adoption.note_arrival(log.id, start, end)
        self._hiding.screen(facts, log, start, end)
        self.is_due |= bool(self._hiding.changed)
        return self._store.tombstones.any_between(log, start, end)

    def note_signed(self, log: Log) -> None:
        """Have the new records of an erasure log read."""
        journal = base_journal(log.name.journal)
        if self.state(journal).is_active:
            self._adoption.note_log(self._facts(journal), log.id, log.name.author)
            self.is_due = True

    def read_now(self, log: Log) -> None:
        """Take one step for records that have just arrived, so that they can be confirmed."""
        journal = base_journal(log.name.journal)
        if self.state(journal).is_active:
            self._adoption.read(self._facts(journal), log.id)
            self._adoption.judge_claims(self._facts(journal), self.now.wall_ms, of=log.name.author)

    def _before_erasure(self, journal: str, due: Sequence[tuple[Log, int]]) -> None:
        """Leave history lines for what the owner or an equal is about to destroy."""
        if not self.state(journal).is_active:
            return
        for log, seq in due:
            place = EntryPlace(log.id, seq)
            self.is_due |= self._adoption.note_arrival(log.id, seq, seq + 1)
            data = self._store.tombstones.stored(log, seq)
            if self._db.value("SELECT is_cut FROM tree_bin WHERE log = ? AND seq = ?", place):
                data = self._store.bin.entry(place)  # no corrected time will bring it back
            if data:
                sql = "SELECT eraser FROM erasures WHERE log = ? AND seq = ? AND journal = ?"
                sql += " AND +unapplied = 'valid'"
                decider = self._db.value(sql, (*place, journal)) or self._me
                self._hiding.write_history(log, seq, data, decider, is_cut=False)

    # --- steps ------------------------------------------------------------------------------------

    def step(self) -> None:
        """Do a bounded part of the remaining work."""
        if self._must_review:
            self.review()
        self.is_due = (
            self._read_step()
            or self._judge_step()
            or self._vet_step()
            or self._revisit_step()
            or self._sign_step()
            # This comes last, because any of the others may bring an entry back.
            or self._expire_step()
        )

    def take_changed(self) -> list[str]:
        """Return the journals in which entries were hidden, returned or destroyed since."""
        changed = sorted(self._hiding.changed)
        self._hiding.changed.clear()
        if changed:
            self._clock.save(self.now.mono_s)
            self._db.require_flush()
        for journal in changed:
            self._erasures.on_erased(journal, ())
        return changed

    def _read_step(self) -> bool:
        sql = "SELECT log, journal FROM tree_logs INDEXED BY tree_logs_due WHERE is_due LIMIT 1"
        if row := self._db.row(sql):
            self._adoption.read(self._facts(row[1]), row[0])
        return row is not None

    def _judge_step(self) -> bool:
        journal = self._db.value("SELECT journal FROM tree_claims WHERE outcome IS NULL LIMIT 1")
        return bool(journal) and self._adoption.judge_claims(self._facts(journal), self.now.wall_ms)

    def _vet_step(self) -> bool:
        if not self._caught_up:
            return False
        journal = min(self._caught_up)
        self._caught_up.remove(journal)
        for node in self._nodes(journal).vet_all():
            self._adoption.note_arrival(node)
        return True

    def _revisit_step(self) -> bool:
        row = self._db.row("SELECT log, start FROM tree_stale LIMIT 1")
        if row and (log := self._store.log(row[0])):
            self._hiding.step(self._facts(base_journal(log.name.journal)), log, row[1])
        elif row:  # a repair has lost the log
            self._db.execute("DELETE FROM tree_stale WHERE log = ?", row[:1])
        return row is not None

    def _sign_step(self) -> bool:
        for journal in self._active():
            facts = self._facts(journal)
            planner = RemovalPlanner(facts, self.now.wall_ms)
            texts = [
                *self._missing_names(facts),
                *self._completed_moves(facts),
                *self._adoption.take_unsaid(facts),
                *planner.latecomers(),
            ]
            if texts:
                self._sign(journal, [it if isinstance(it, Naming) else str(it) for it in texts])
                return True
            for request in facts.state.standing.requests():
                if self._answers(facts, request.cut.node):
                    self._sign_cuts(journal, planner.answer(request.cut, request.place))
                    return True
        return False

    def _answers(self, facts: StoredFacts, node: bytes) -> bool:
        """Return whether this node must answer a request to remove `node`."""
        row = facts.nodes.row(node)
        if row.inviter:
            return row.inviter == self._me or (row.was_neighbor and facts.is_orphan(node))
        return not row.label and (row.was_neighbor or node in facts.state.links.peers)

    def _missing_names(self, facts: StoredFacts) -> list[Naming]:
        if facts.journal not in self._unnamed:
            return []
        self._unnamed.remove(facts.journal)
        links = facts.state.links
        namings = []
        left = () if links.upstream else self._accepted_from_above(facts.journal)
        for node in sorted({*links.neighbors, *left}):
            signed = (facts.nodes.row(node).own_name, facts.nodes.terms(self._me, node))
            name = _name_for(node, links.names.get(node, signed[0]))
            terms = self._terms_for(facts.state, node)
            if signed != (name, terms):
                namings.append(Naming(node, name, node not in links.downstreams, terms))
        return namings

    def _terms_for(self, state: TreeState, node: bytes) -> NameTerms:
        if node not in state.links.downstreams:
            return NameTerms.UPSTREAM if state.links.upstream else NameTerms.FORMER_UPSTREAM
        if not self.policy.owner.author_admitted(state.journal, node):
            return NameTerms.READER
        return NameTerms.READER_BY_INHERITANCE if state.is_read_only else NameTerms.WRITER

    def _completed_moves(self, facts: StoredFacts) -> list[MoveDone]:
        links = facts.state.links
        arrived = links.downstreams.intersection(self._arrived.pop(facts.journal, ()))
        return [
            record
            for node in sorted(arrived)
            for record in MovePlanner(facts).completion(node, _name_for(node, links.names[node]))
        ]

    def _expire_step(self) -> bool:
        self.expires_at = math.inf
        for journal in self._active():
            wait_ms = self.destroys_in_ms(journal)
            if wait_ms == 0:
                since_ms = self._running_ms() - (self.state(journal).links.undo_ms or 0)
                self._hiding.destroy(journal, self._store.bin.expired(journal, since_ms, STEP_MAX))
                return True
            if wait_ms is not None:
                wait_s = min((wait_ms + 1) / 1_000, SAVE_S)
                self.expires_at = min(self.expires_at, self.now.mono_s + wait_s)
        if self.expires_at < math.inf:
            self._clock.save(self.now.mono_s)
        return False

    # --- the owner's commands ---------------------------------------------------------------------

    def plan_removal(
        self, journal: str, node: bytes, after: int | EntryPlace, now_ms: int
    ) -> Removal:
        """Preview removing `node`, and undoing what followed a time or one of its entries.

        Raises:
            NotBelow: `node` is this node, or is in another branch.
            JournalError: `after` is an entry that this node does not store.
        """
        state = self.state(journal)
        if not state.is_active:
            state = replace(state, links=TreeLinks(peers=self._links_of(journal).peers))
        facts = StoredFacts(self._store, self.policy, state, self._me)
        return RemovalPlanner(facts, now_ms).plan(node, after)

    def remove(self, removal: Removal) -> EntryPlace:
        """Sign and adopt a planned removal. Return the place of its last ruling."""
        self._activate(removal.journal)
        place = self._sign_cuts(removal.journal, removal.cuts)
        self._catch_up(removal.journal, place.log)
        return place

    def adopt(self, journal: str, places: Iterable[EntryPlace]) -> None:
        """Give this node's word for up to WAITING_MAX rulings that its owner has reviewed."""
        if words := words_for(places):
            self._activate(journal)
            self._catch_up(journal, self._sign(journal, list(map(str, words)))[0].log)

    def move_planner(self, journal: str) -> MovePlanner:
        return MovePlanner(self._facts(journal))

    def allow_move(self, journal: str, consent: Sequence[MoveConsent]) -> None:
        """Sign and adopt what `MovePlanner.consent` has returned."""
        self._catch_up(journal, self._sign(journal, list(map(str, consent)))[0].log)

    def end_read_only(self, journal: str) -> None:
        """Forget that the owner has accepted `journal` as read-only from an upstream."""
        for upstream in self._accepted_from_above(journal):
            self._store.differences.forget_read_only(upstream, journal)

    def destroy_hidden(self, journal: str, places: Iterable[EntryPlace]) -> None:
        """Destroy this node's hidden copies for its owner, without signing anything."""
        hidden = [place for place in places if self.view.is_hidden(place)]
        self._erasures.erase_here(journal, hidden)
        self._hiding.changed.add(journal)

    def _activate(self, journal: str) -> None:
        self._db.execute("INSERT OR IGNORE INTO tree_journals VALUES (?, x'', x'')", (journal,))
        self._review(journal, None)

    def _sign_cuts(self, journal: str, cuts: Sequence[NodeCut]) -> EntryPlace:
        first, *others = cuts
        places = self._sign(journal, list(map(str, first.split())))
        # A corrected time replaces the first cut, and must lift the others with it.
        if texts := [str(replace(cut, cause=places[0])) for cut in others]:
            places = self._sign(journal, texts)
        return places[-1]

    def _catch_up(self, journal: str, own_log: bytes) -> None:
        while self._adoption.read(self._facts(journal), own_log):
            pass
        while self._adoption.judge_claims(self._facts(journal), self.now.wall_ms, of=self._me):
            pass
        for _ in range(COMMAND_STEPS):
            if not (self._read_step() or self._judge_step() or self._revisit_step()):
                break

    # --- reads ------------------------------------------------------------------------------------

    def links(self, journal: str) -> TreeLinks:
        """Return the links that are in effect."""
        return self.state(journal).links

    def is_tree(self, journal: str) -> bool:
        return self.links(journal).is_tree

    def is_tree_link(self, journal: str, peer: bytes) -> bool:
        return self.links(journal).is_neighbor(peer)

    def is_read_only(self, journal: str) -> bool:
        """See `TreeState.is_read_only`."""
        return self.state(journal).is_read_only

    def read_only_from(self, journal: str) -> list[bytes]:
        """Return the current or former upstreams whose read-only share blocks all writes here."""
        return self._accepted_from_above(journal) if self.is_read_only(journal) else []

    def read_only_links(self, journal: str) -> list[ReadOnlyLink]:
        return read_only_links(self._nodes(journal), self._me)

    def precedes_move(self, journal: str, place: EntryPlace) -> bool:
        """Return whether an entry's node wrote it in another branch, and has moved since."""
        return self._facts(journal).was_written_elsewhere(place, self._me)

    def removed(self, journal: str) -> frozenset[bytes]:
        return frozenset(self.state(journal).standing.by_node)

    def is_removed(self, journal: str, node: bytes) -> bool:
        return node in self.state(journal).standing.by_node

    def from_above(self) -> list[RemovalFromAbove]:
        """Return the removals in force that a node above this one has decided, in any journal."""
        states = map(self.state, self._active())
        return [
            found for state in states for found in removals_from_above(self._db, state, self._me)
        ]

    def is_below(self, journal: str, node: bytes) -> bool:
        nodes = self._nodes(journal)
        return self._me in nodes.inviters(node) or bool(nodes.branches(node, self.links(journal)))

    def is_retired(self, journal: str, record_id: str) -> bool:
        is_active = self.state(journal).is_active
        return is_active and bool(self._hiding.retirements(self._facts(journal), record_id))

    def may_clean_up(self, journal: str) -> bool:
        """Return whether no upstream would refuse this node's erasure of a whole record."""
        upstream = self.links(journal).upstream
        return upstream is None or self._is_marked(journal, upstream, Mark.ERASER)

    def follows(self, journal: str, peer: bytes) -> bool:
        """Return whether `peer` last said that this node is its upstream."""
        return self._is_marked(journal, peer, Mark.UPSTREAM)

    def refused(self, journal: str) -> dict[bytes, int]:
        """Count the rulings that this node has refused, by the downstream that sent them."""
        sql = "SELECT peer, count(*) FROM tree_claims WHERE outcome = ? AND journal = ? GROUP BY 1"
        return dict(self._db.rows(sql, (ClaimOutcome.REFUSED.value, journal)))

    def refused_by(self, journal: str) -> list[bytes]:
        """Return the upstream, if it has refused a ruling that this node signed or adopted."""
        upstream = self.links(journal).upstream
        return [upstream] if upstream and self._is_marked(journal, upstream, Mark.REFUSED) else []

    def destroys_in_ms(self, journal: str) -> int | None:
        """Return the running time until the bin next destroys an entry, or None if never."""
        undo_ms = self.links(journal).undo_ms
        since_ms = self._store.bin.first_since_ms(journal)
        if undo_ms is None or since_ms is None:
            return None
        return max(0, since_ms + undo_ms - self._running_ms())

    def forecast(self, log: Log) -> Forecast:
        """Return when this node destroys its copies of what an erasure log names."""
        journal = base_journal(log.name.journal)
        wait_ms = self.links(journal).undo_ms
        if wait_ms is not None:
            since_ms = self._store.bin.last_since_ms(journal)
            wait_ms = 0 if since_ms is None else max(0, since_ms + wait_ms - self._running_ms())
        return self._hiding.timed.forecast(log.id, self.first_unadopted(log), wait_ms)

    def holders(self, journal: str, place: EntryPlace) -> dict[bytes, bool]:
        """Map the peers of `journal` to whether they have confirmed this node's ruling."""
        sql = "SELECT peer FROM journal_confirmations WHERE log = ? AND size > ?"
        confirmed = {peer for (peer,) in self._db.rows(sql, place)}
        peers = self.links(journal).peers - self.removed(journal)
        return {peer: peer in confirmed for peer in sorted(peers)}

    def journals_of(self, node: bytes) -> list[str]:
        """Return the journals in which `node` has a log or a name."""
        sql = "SELECT 1 FROM tree_nodes WHERE journal = ?1 AND node = ?2"
        sql += f" UNION ALL SELECT 1 FROM journal_logs l WHERE {OF_NODE}"  # noqa: S608
        journals = sorted({*self._store.journals(), *self._active()})
        return [journal for journal in journals if self._db.value(sql, (journal, node))]

    def waiting(
        self, journal: str, peer: bytes, *, prefix: str = ""
    ) -> list[tuple[EntryPlace, Ruling]]:
        """Return the first WAITING_MAX erasures and cuts of `peer` that are not adopted here."""
        found: list[tuple[EntryPlace, Ruling]] = []
        for log_id, seq, data in self._db.execute(
            "SELECT key, seq, data FROM journal_logs l CROSS JOIN journal_entries e ON e.log = l.id"  # noqa: S608
            f" WHERE {OF_NODE} AND author = ?2 AND seq < size AND NOT EXISTS (SELECT 1 FROM"
            " tree_rulings r WHERE r.log = key AND r.seq = e.seq AND adopted NOT NULL)"
            " AND instr(data, ?3)",
            (journal + ERASURES, peer, prefix.encode()),
        ):
            entry = Entry.parse(data)
            try:
                ruling = parse_ruling(entry.tag, entry.text)
            except JournalError:
                continue
            if not isinstance(ruling, Apply) and self._would_act(journal, ruling):
                found.append((EntryPlace(log_id, seq), ruling))
            if len(found) == WAITING_MAX:
                break
        return found

    def waiting_cuts(self, journal: str, peer: bytes) -> set[bytes]:
        """Return the nodes that `peer` has cut, and this node has not."""
        cuts = (ruling for _, ruling in self.waiting(journal, peer, prefix="cut "))
        return {cut.node for cut in cuts if isinstance(cut, NodeCut)}

    def _would_act(self, journal: str, ruling: Ruling) -> bool:
        """Return False for a ruling that is in effect, or could erase an entry nobody has seen."""
        if isinstance(ruling, EntryErasure):
            log = self._store.shared_log(ruling.target.log, frozenset([journal]))
            exists = log is not None and ruling.target.seq < log.size
            return exists and not self._erasures.is_erased(journal, ruling.target)
        if isinstance(ruling, NodeCut):
            return ruling.node != self._me
        return isinstance(ruling, Retirement)

    def first_unadopted(self, log: Log) -> int:
        """Return the first erasure in a log that waits for a word, or else the size of the log."""
        row = self._db.row("SELECT read, role FROM tree_logs WHERE log = ?", (log.id,))
        if row is None or row[1] in (Role.EQUAL, Role.SELF):
            return log.size
        first: int | None = self._db.value(
            "SELECT min(seq) FROM tree_rulings INDEXED BY tree_unadopted"
            " WHERE log = ? AND kind = 'erasure' AND adopted IS NULL",
            (log.id,),
        )
        return min(log.size, row[0] if first is None else first)

    def unconfirmed_below(self, log: Log) -> dict[bytes, int]:
        """Map each downstream to the first erasure in a log that its branch has not confirmed."""
        downstreams = self.links(base_journal(log.name.journal)).downstreams
        sql = "SELECT peer, applied FROM journal_confirmations WHERE log = ?"
        applied = dict(self._db.rows(sql, (log.id,))) if downstreams else {}
        sql = (
            "SELECT min(seq) FROM tree_rulings INDEXED BY tree_erasures"
            " WHERE log = ? AND seq >= ? AND kind = 'erasure'"
        )
        firsts = {
            start: self._db.value(sql, (log.id, start))
            for start in {applied.get(peer, 0) for peer in downstreams}
        }
        pairs = ((peer, firsts[applied.get(peer, 0)]) for peer in sorted(downstreams))
        return {peer: first for peer, first in pairs if first is not None}


def _name_for(node: bytes, wanted: str | None) -> str:
    return wanted if wanted and NAME.fullmatch(wanted) else node.hex()[:8]

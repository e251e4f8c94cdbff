"""Share journals with each connected peer, within per-peer work limits.

Two nodes compare a digest of all shared logs. If it differs, they compare one row for each log. New
entries are sent along a tree (`push_tree.py`) immediately.
"""

import hashlib
import math
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from sync.hook import Hook
from sync.journal import messages
from sync.journal.entry import LOG_ID_BYTES, LogName
from sync.journal.members import MemberPolicy
from sync.journal.messages import (
    NAMES_MAX,
    ROWS_MAX,
    TAG_BYTES,
    Effect,
    ForkFound,
    Have,
    Message,
    Policy,
    Row,
    SendSync,
)
from sync.journal.progress import PeerProgress
from sync.journal.push_tree import PushTree, Writer
from sync.journal.receiver import Admission
from sync.journal.store import JournalStore, Log, LogState

ANNOUNCE_S: Final = 0.2  # announcement delay; a guess at how long pushes take to arrive
KNOWN_MAX: Final = 8_192  # log sizes cached per peer; the cache is cleared when full
REFUSED_MAX: Final = 4_096  # authors that a peer refuses; past this, the oldest is offered again
BUDGET_S: Final = 5.0  # half a reconciliation period, so that each period has a full budget
SERVED_MAX: Final = 4  # how often the same batch may be sent to a peer per BUDGET_S
PROBES_MAX: Final = 128  # leaves sent per peer in each BUDGET_S period
# The rows that one peer can make us read or compare in BUDGET_S (12 µs each); always enough to read
# all rows four times. Later messages are ignored, as if they were lost.
LOOKED_MAX: Final = 16_384
LOOK_ROWS: Final = 64  # the fixed cost of one comparison, in rows
CHANGED_MAX: Final = 256  # changed logs that may be left unread until the next comparison
_Listed = tuple[Row, tuple[str, bytes], Writer]
FIRST_LOG = bytes(LOG_ID_BYTES)
LAST_LOG = b"\xff" * LOG_ID_BYTES


class Sharing:
    """Tracks the connected peers, and decides which journal logs each peer may receive."""

    def __init__(
        self, store: JournalStore, policy: Policy, members: MemberPolicy, *, me: bytes, network: str
    ) -> None:
        self._store = store
        self._policy = policy
        self._members = members
        self._me = me
        self.device_journals: Hook[[bytes], Collection[str]] = Hook(lambda _peer: ())
        self.tree = PushTree(me)
        self.admission = Admission(store, policy, members, me=me, network=network)
        self.links: dict[bytes, JournalLink] = {}
        # A cache of all logs, sorted by ID, each with (journal, node) and (journal, author). A peer
        # can create 16,384 logs, which would take 0.15 s to read from the database.
        self._ids: list[bytes] = []
        self._logs: list[_Listed] = []
        self._ids_of: dict[tuple[str, bytes], set[bytes]] = {}  # by journal and node
        self._member_nodes: set[bytes] = set()  # nodes whose membership is stored
        self._whole_from: dict[bytes, int] = {}  # the end of the last gap, by log
        store.watch_states()
        self.refresh()

    def refresh(self, *, beyond: int = 0) -> None:
        """Reload the cached summaries of the journal logs that have changed.

        Do nothing unless more than `beyond` logs have changed.
        """
        if len(self._store.changed) <= beyond:
            return
        for key, state in sorted(self._store.changed_states().items()):
            place = self._between(key, key)
            for _, source, _ in self._logs[place]:
                self._ids_of[source].discard(key)
            self._whole_from.pop(key, None)
            if state is None:
                del self._ids[place], self._logs[place]
            else:
                if state.whole_from:
                    self._whole_from[key] = state.whole_from
                row = Row(key, state.size, tag(state))
                node = state.vouched_by or state.author
                self._ids[place] = [key]
                self._logs[place] = [(row, (state.journal, node), (state.journal, state.author))]
                self._ids_of.setdefault((state.journal, node), set()).add(key)
                if state.is_of_member:
                    self._member_nodes.add(node)
                else:
                    self._member_nodes.discard(node)

    @property
    def log_count(self) -> int:
        """The number of logs that this node stores, in all journals."""
        self.refresh()
        return len(self._ids)

    def _between(self, first: bytes, last: bytes) -> slice:
        return slice(bisect_left(self._ids, first), bisect_right(self._ids, last))

    def names(self, peer: bytes, also: Iterable[str] = ()) -> tuple[str, ...]:
        """Return the names of the journals shared with `peer`, as many as fit in one message.

        `also` lists names to consider besides the configured and stored journals.
        """
        candidates = {*self._policy.mesh_journals(), *self._store.journals(), *also}
        shared = {name for name in candidates if self._policy.may_sync(peer, name)}
        return tuple(sorted(shared)[:NAMES_MAX])

    def send_names(self, link: "JournalLink") -> Effect:
        """Build the outgoing message that tells a peer which journals this node shares with it.

        The message also makes the peer offer entries again from authors that this node rejected
        earlier. This node's record of the rejections that it sent is therefore cleared.
        """
        link.refusals_sent.clear()
        link.asked.clear()
        only_own = tuple(name for name in link.mine if self._members.is_write_only(link.peer, name))
        link.only_mine = frozenset(only_own)
        return link.send_effect(messages.Names(link.mine, only_own, self.names_for_devices(link)))

    def withdraw_refusals(self, name: LogName) -> list[Effect]:
        """Make peers offer a refused author again, if another peer has introduced it since."""
        writer = (name.journal, name.author)
        return [
            self.send_names(link)
            for link in self.links.values()
            if writer in link.refusals_sent and self.admission.admits(*writer)
        ]

    def names_for_devices(self, link: "JournalLink") -> tuple[str, ...]:
        """Return the journals to announce on `link` as shared with all own devices."""
        shared = self.device_journals(link.peer) if link.reads_devices else ()
        return tuple(name for name in link.mine if name in shared)

    def rows(self, link: "JournalLink") -> list[Row]:
        """Return a summary row for each log shared over this link, sorted by log ID."""
        rows = self.rows_within(link, FIRST_LOG, LAST_LOG)
        link.rows = len(rows)
        return rows

    def rows_within(self, link: "JournalLink", first: bytes, last: bytes) -> list[Row]:
        """Summarize the logs shared over `link` with IDs from `first` to `last` inclusive."""
        self.refresh()
        return self._summarize(link, self._carried(link, first, last))

    def own_rows(self, link: "JournalLink") -> list[Row]:
        """Summarize the logs of this node and its agents that are shared over `link`."""
        journals = [name for name in link.shared if self._carries(link, name, self._me)]
        return self._summarize(link, self._own_logs(journals))

    def _summarize(self, link: "JournalLink", logs: list[_Listed]) -> list[Row]:
        """Return the rows of the `logs` that both sides of `link` accept."""
        shared = link.shared
        members = self._member_nodes
        sources = {source for _, source, _ in logs}
        admitted = {
            source_key
            for source_key in sources
            if source_key[0] in shared
            and (source_key[1] in members or self.admission.admits_node(*source_key))
        }
        if link.refused:
            logs = [log for log in logs if log[2] not in link.refused]
        if link.refusals_sent and members:  # members' logs that we accept only from other peers
            sent = link.refusals_sent
            logs = [log for log in logs if log[2] not in sent or log[1][1] not in members]
        if admitted != sources:
            logs = [log for log in logs if log[1] in admitted]
        rows = [row for row, _, _ in logs]
        if self._whole_from and not link.reads_holes:
            return [
                row for row in rows if link.can_follow(row.log, self._whole_from.get(row.log, 0))
            ]
        return rows

    def refused_own_rows(self, link: "JournalLink") -> list[Row]:
        """Summarize the logs of this node and its agents that the peer has refused."""
        logs = self._own_logs(link.shared.intersection(journal for journal, _ in link.refused))
        return [row for row, _, writer in logs if writer in link.refused]

    def is_refused(self, link: "JournalLink", journal: str) -> bool:
        """Return whether the peer refuses this node's or its agents' entries in `journal`."""
        logs = self._own_logs([journal]) if link.refused else []
        return any(writer in link.refused for _, _, writer in logs)

    def _own_logs(self, journals: Iterable[str]) -> list[_Listed]:
        self.refresh()
        keys = (key for journal in journals for key in self._ids_of.get((journal, self._me), ()))
        return [self._logs[bisect_left(self._ids, key)] for key in keys]

    def _carried(self, link: "JournalLink", first: bytes, last: bytes) -> list[_Listed]:
        """Return the logs with IDs from `first` to `last` that may be synced over `link`.

        A node that only writes to a journal does not receive other nodes' logs of it.
        """
        narrow = link.only_mine | link.only_theirs
        if not link.shared <= narrow:
            logs = self._logs[self._between(first, last)]
            return [log for log in logs if self._carries(link, *log[1])] if narrow else logs
        # A keeper stores thousands of nodes' logs, so avoid scanning them for a write-only link.
        sources = [(name, node) for name in link.shared for node in (self._me, link.peer)]
        ids = (self._ids_of.get(source, ()) for source in sources if self._carries(link, *source))
        keys = sorted(key for some in ids for key in some if first <= key <= last)
        return [self._logs[bisect_left(self._ids, key)] for key in keys]

    def _carries(self, link: "JournalLink", journal: str, node: bytes) -> bool:
        is_mine = journal in link.only_mine
        is_theirs = journal in link.only_theirs
        if not (is_mine or is_theirs):
            return True
        return (is_mine and node == self._me) or (is_theirs and node == link.peer)

    def is_shared(self, link: "JournalLink", name: LogName) -> bool:
        key = (name.journal, name.author)
        return (
            name.journal in link.shared
            and key not in link.refused
            and self.admission.passes_on(*key)
            and self._carries(link, name.journal, self._store.node_of(name.author))
        )

    def is_level(self, link: "JournalLink", journal: str) -> bool:
        """Return whether `journal` is in sync with the peer on `link`.

        It is not if the peer has refused entries written by this node or its agents.
        """
        return link.is_level and journal in link.shared and not self.is_refused(link, journal)

    def send_proof(self, link: "JournalLink", log: Log) -> Effect:
        proof = self._store.proof(log)
        assert proof is not None, "a frozen log has a fork proof"
        return link.send_effect(self.proof_message(link, log, proof))

    def proof_message(self, link: "JournalLink", log: Log, proof: bytes) -> messages.Entries:
        assert log.frozen_at is not None
        message = messages.Entries(log.id, log.frozen_at, (), None, proof)
        return self.vouched(link, log.name.author, message)

    def vouched(
        self, link: "JournalLink", author: bytes, message: messages.Entries, *, again: bool = False
    ) -> messages.Entries:
        """Return `message` with the certificates that the peer needs to accept `author`'s entries.

        These are the agent's attestation and its node's fleet membership. They are normally sent
        once per connection, unless `again` is true.
        """
        attestation = membership = None
        if again or author not in link.attested:
            # Older peers cannot parse it.
            if link.reads_mutual or not self._store.is_mutual(author):
                attestation = self._store.attestation(author)
            if link.reads_members and message.has_room_for_membership:
                membership = self._store.membership(self._store.node_of(author))
        if (attestation or membership) and len(link.attested) < messages.ROWS_MAX:
            link.attested.add(author)
        return replace(message, attestation=attestation, membership=membership)

    def fork_found(self, log: Log, proof: bytes, *, is_new: bool) -> list[Effect]:
        """Build the messages that tell peers that `log`'s author signed conflicting histories.

        If `is_new`, also report the conflict to the operator. Further proofs for the same log are
        not reported, because an author can produce any number of them.
        """
        assert log.frozen_at is not None
        effects: list[Effect] = []
        if is_new:
            name = log.name
            effects.append(ForkFound(name.author, name.journal, name.epoch, log.frozen_at))
        for link in self.links.values():
            if self.is_shared(link, log.name):
                effects.append(link.send_effect(self.proof_message(link, log, proof)))
        return effects

    def spread(
        self,
        log: Log,
        message: messages.Entries,
        now_s: float,
        *,
        but: bytes | None = None,
        is_complete: bool = True,
    ) -> list[Effect]:
        """Push new entries along the broadcast tree, and notify one other peer a little later.

        Peers known to have the entries are skipped. While this node is still catching up on the log
        (`is_complete` is false), nothing is pushed and only the one notification is sent.
        """
        writer = journal, author = (log.name.journal, log.name.author)
        if not self.admission.passes_on(journal, author):
            return []
        node = self._store.node_of(author)
        sharing = [
            link
            for link in self.links.values()
            if journal in link.shared and self._carries(link, journal, node)
        ]
        eager = self.tree.eager(writer, [link.peer for link in sharing]) if is_complete else []
        effects: list[Effect] = []
        lazy: list[bytes] = []
        for link in sharing:
            if link.peer == but or writer in link.refused:
                continue
            if link.known.get(log.id, 0) >= message.end or not link.can_follow(
                log.id, log.whole_from
            ):
                continue
            if link.peer not in eager:
                lazy.append(link.peer)
                continue
            link.note_size(log.id, message.end)
            link.pushed[log.id] = message.end
            effects.append(link.send_effect(self.vouched(link, author, message)))
        if lazy:
            self.links[self.tree.next_lazy(lazy)].announce(log.id, now_s)
        return effects

    def set_eager(self, link: "JournalLink", log: Log, *, is_eager: bool) -> None:
        """Set whether future entries from the writer of `log` are pushed to the peer on `link`."""
        self.tree.learn((log.name.journal, log.name.author), link.peer, is_eager=is_eager)

    def report_duplicate_push(self, link: "JournalLink", log: Log) -> list[Effect]:
        """Tell a peer that this node already had the entries of `log` that it pushed.

        This is sent at most once per journal and author in each rate limit period.
        """
        if not remember(link.budget.repeated, (log.name.journal, log.name.author)):
            return []
        return [link.send_effect(Have((Row(log.id, log.size, tag(log)),), None))]

    def announcement(self, link: "JournalLink") -> list[Effect]:
        """Build the message that tells the peer on `link` which logs have new entries.

        Logs on which the peer has caught up are omitted.
        """
        logs = [log for log in map(self._store.log, sorted(link.news)) if log is not None]
        link.news.clear()
        link.announce_at = math.inf
        rows = []
        for log in logs:
            if self.is_shared(link, log.name) and link.known.get(log.id, 0) < log.size:
                if len(link.announced) >= KNOWN_MAX:
                    link.announced.clear()
                link.announced.add(log.id)
                rows.append(Row(log.id, log.size, tag(log)))
        return [link.send_effect(Have(tuple(rows), None))] if rows else []


@dataclass(slots=True)
class LinkBudget:
    """Rate limit counters for one peer's journal requests in the current BUDGET_S seconds."""

    began_at: float
    served: dict[tuple[bytes, int], int] = field(default_factory=dict)  # requests, by batch
    probes: int = 0  # leaves that the peer has asked for
    looked: int = 0  # rows read or compared
    names_answered: bool = False
    # Writers for which the peer was already told that its push was redundant.
    repeated: dict[Writer, None] = field(default_factory=dict)

    def may_serve(self, log: bytes, start: int) -> bool:
        """Count a request for `log`'s entries from index `start`, and return whether to serve it.

        Return False if the peer has repeated this request too often, or made too many different
        ones, in the current period.
        """
        if len(self.served) >= KNOWN_MAX:
            return False
        count = self.served[log, start] = self.served.get((log, start), 0) + 1
        return count <= SERVED_MAX

    def may_answer_probe(self) -> bool:
        self.probes += 1
        return self.probes <= PROBES_MAX


@dataclass(slots=True)
class JournalLink:
    """The state of journal replication with one connected peer."""

    peer: bytes
    mine: tuple[str, ...]  # the journals that we have announced
    reconcile_at: float  # the time of the next comparison
    budget: LinkBudget

    # Which journals are shared.
    theirs: frozenset[str] | None = None  # None until the peer sent its names
    names_owed: bool = False  # the peer's `Names` arrived while it was over budget
    rows: int = 0  # number of rows at the last full comparison
    # Journals for which this node or the peer is write-only. Only that side's logs are synced.
    only_mine: frozenset[str] = frozenset()
    only_theirs: frozenset[str] = frozenset()
    for_devices: frozenset[str] = frozenset()  # which of `theirs` it shares with all own devices
    reads_devices: bool = False  # supports that field of `Names`
    is_level: bool = False  # a matching digest arrived since `LevelAsked`
    progress: PeerProgress = field(default_factory=PeerProgress)  # outlives the link

    # Author admission. The dicts are insertion-ordered sets, so the oldest key can be evicted.
    refused: dict[Writer, None] = field(default_factory=dict)  # writers that the peer refused
    refusals_sent: dict[Writer, None] = field(default_factory=dict)
    asked: dict[Writer, None] = field(default_factory=dict)  # attestation requested
    attested: set[bytes] = field(default_factory=set)  # authors whose attestation we sent
    # Whether the peer reads attestations signed by the agent's key; otherwise it gets none.
    reads_mutual: bool = True
    reads_members: bool = False  # supports memberships in entries, and `wants_answer`

    reads_holes: bool = False  # supports entries that start after a gap
    asked_holes: int = 0  # the ID of the last gap requested from the peer

    answered: dict[bytes, int] = field(default_factory=dict)  # log -> end of our last response

    # Push and announcement state, keyed by log ID.
    known: dict[bytes, int] = field(default_factory=dict)  # entries that the peer has
    pushed: dict[bytes, int] = field(default_factory=dict)  # the size after our last push
    news: set[bytes] = field(default_factory=set)  # logs to announce at `announce_at`
    announce_at: float = math.inf
    announced: set[bytes] = field(default_factory=set)  # announced logs, not yet requested

    @property
    def shared(self) -> frozenset[str]:
        """The journals that this node and the peer have both offered to share."""
        return frozenset() if self.theirs is None else self.theirs.intersection(self.mine)

    def send_effect(self, message: Message) -> SendSync:
        """Return an instruction to send `message` to this peer. Nothing is sent yet."""
        return SendSync(self.peer, messages.encode(message))

    def answer_effect(self, answer: messages.Entries) -> SendSync:
        """Return an instruction to send `answer`, the entries that this peer requested.

        Also record where they end, so that the reply to a pipelined request can start there.
        """
        if len(self.answered) >= KNOWN_MAX:
            self.answered.clear()
        self.answered[answer.log] = answer.end
        return SendSync(self.peer, messages.encode(answer), is_answer=True)

    def can_follow(self, log: bytes, whole_from: int) -> bool:
        """Return whether the peer can sync from our copy of `log`, which may be missing entries.

        Our copy is complete from index `whole_from` onward. A peer that does not support gaps must
        already have all earlier entries. Otherwise the log must not be advertised, because the
        peer's requests would fail and it would mark this node as unreliable.
        """
        return self.reads_holes or self.known.get(log, 0) >= whole_from

    def note_size(self, log: bytes, size: int) -> None:
        """Remember that the peer has at least `size` entries of `log`."""
        if len(self.known) >= KNOWN_MAX:
            self.known.clear()
            self.pushed.clear()
        self.known[log] = max(size, self.known.get(log, 0))

    def announce(self, log: bytes, now_s: float) -> None:
        """Schedule a message that tells this peer that `log` has new entries.

        If ROWS_MAX logs are already pending, the peer finds out at the next full comparison of
        logs.
        """
        if len(self.news) < ROWS_MAX:  # otherwise the next reconciliation finds it
            self.news.add(log)
            self.announce_at = min(self.announce_at, now_s + ANNOUNCE_S)

    def may_look(self, rows: int) -> bool:
        """Count the work of comparing `rows` log summaries against the peer's rate limit.

        Return False if the peer has already reached the limit.
        """
        if self.budget.looked >= max(LOOKED_MAX, 4 * self.rows):
            return False
        self.budget.looked += LOOK_ROWS + rows
        return True

    def renew_budget(self, now_s: float) -> None:
        """Reset the peer's work budget if its period has elapsed."""
        if now_s - self.budget.began_at >= BUDGET_S:
            self.budget = LinkBudget(now_s)


def remember(table: dict[Writer, None], key: Writer) -> bool:
    """Add `key` to the ordered set `table`, evicting the oldest key if the set is full.

    Return False if `key` was already present.
    """
    if key in table:
        return False
    if len(table) >= REFUSED_MAX:
        del table[next(iter(table))]
    table[key] = None
    return True


def tag(log: Log | LogState) -> bytes:
    """Return an 8-byte fingerprint of the log's content and fork state."""
    previous = log.previous
    if log.frozen_at is not None:
        fork = b"disputed" if log.disputed else b"frozen"
        return hashlib.sha256(fork + log.frozen_at.to_bytes(8) + log.root).digest()[:TAG_BYTES]
    if previous is None:
        return log.root[:TAG_BYTES]
    before = previous.epoch + previous.size.to_bytes(8) + previous.root
    return hashlib.sha256(log.root + before).digest()[:TAG_BYTES]


def digest(rows: Iterable[Row]) -> bytes:
    """Return one hash over the log summaries `rows`, which must be sorted by log ID."""
    return hashlib.sha256(messages.pack_rows(rows)).digest()


def parts(rows: Sequence[Row]) -> Iterator[Have]:
    """Split sorted log summaries into `Have` messages whose ranges together cover all log IDs."""
    first = FIRST_LOG
    for at in range(0, max(len(rows), 1), ROWS_MAX):
        part = tuple(rows[at : at + ROWS_MAX])
        last = LAST_LOG if at + ROWS_MAX >= len(rows) else part[-1].log
        yield Have(part, (first, last))
        first = (int.from_bytes(last) + 1).to_bytes(LOG_ID_BYTES + 1)[1:]


def rows_to_send(mine: Sequence[Row], theirs: Have) -> list[Row]:
    """Return the summaries in `mine` of logs that the peer lacks, is behind on, or disagrees on.

    `theirs` is the peer's own list. Only log IDs within its bounds are compared.
    """
    assert theirs.bounds is not None
    first, last = theirs.bounds
    known = {row.log: row for row in theirs.rows}
    needed = []
    for row in mine:
        if first <= row.log <= last:
            other = known.get(row.log)
            if other is None or (other != row and row.size >= other.size):
                needed.append(row)
    return needed[:ROWS_MAX]

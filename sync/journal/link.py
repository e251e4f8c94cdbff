"""The state of journal replication with one peer, and the limits on the work that it can cause."""

import math
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

from sync.journal import messages
from sync.journal.differences import Difference
from sync.journal.entry import ERASURES
from sync.journal.members import EntrySource
from sync.journal.messages import ROWS_MAX, Message, SendSync
from sync.journal.progress import PeerProgress
from sync.journal.push_tree import Writer
from sync.journal.stalls import StallWatch
from sync.journal.terms import NO_TERMS, JournalNode, LinkTerms
from sync.metering import QuietDigests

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


class TallyVerdict(Enum):
    """Whether a peer shows the same entries as this node."""

    PENDING = auto()  # the digests have not matched since the last change
    SAME = auto()
    DIFFERENT = auto()


@dataclass(slots=True)
class TallyState:
    """What this node knows of one peer's tally. `tallies.py` maintains it."""

    verdict: TallyVerdict = TallyVerdict.PENDING
    peer_hash: bytes | None = None  # from the last matching digest
    own_hash: bytes | None = None  # this node's, at that time
    answer: messages.TallyReply | None = None  # the last one, which may have another hash
    differences: list[Difference] | None = None  # None until they are first known in this run
    is_explained: bool = False  # `differences` belongs to the last matching digest
    is_asking: bool = False
    is_awaited: bool = False  # a command waits for the differences
    asked_at: float = -math.inf
    repeats: int = 0  # consecutive answers that had the same authors and causes
    confirmed_permits: set[JournalNode] = field(default_factory=set)  # the owner's, on this link
    reminded_at: float = -math.inf  # when `Names` was last repeated because of a permit

    def note_new_terms(self) -> None:
        """Compare again, because one side may have changed whom it accepts."""
        self.verdict = TallyVerdict.PENDING
        self.repeats = 0

    def for_next_link(self) -> TallyState:
        """Return the part that outlives a link, so that reconnecting does not cost a tally."""
        return TallyState(answer=self.answer, differences=self.differences, asked_at=self.asked_at)


class DeliveryPhase(Enum):
    """Whether `delivered.py` knows which own logs a peer is missing."""

    AWAITING_DIGEST = auto()  # one side has sent `Names`, so the shared journals may have changed
    TRACKING = auto()  # a digest has arrived since, and `JournalLink.undelivered` is maintained


class AwaitedLog(NamedTuple):
    """A peer's open question about the first `size` entries of a log, and the last answer."""

    size: int
    is_reached: bool = False
    gaps: tuple[int, ...] | None = None  # None until the first answer


@dataclass(slots=True)
class LinkBudget:
    """Rate limit counters for one peer's journal requests in the current BUDGET_S seconds."""

    began_at: float
    served: dict[tuple[bytes, int], int] = field(default_factory=dict)  # requests, by batch
    probes: int = 0  # leaves that the peer has asked for
    held_answers: int = 0
    looked: int = 0  # rows read or compared
    examined: int = 0  # the same, for ranges of logs
    names_answered: bool = False
    erasures_checked: bool = False
    # Writers for which the peer was already told that its push was redundant.
    repeated: dict[Writer, None] = field(default_factory=dict)
    refusals: dict[Writer, None] = field(default_factory=dict)  # writers that we have refused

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
    takes_all: frozenset[str] = frozenset()  # journals for which we asked it for all writers
    sends_all: frozenset[str] = frozenset()  # journals for which it asked us for all writers
    is_level: bool = False  # a matching digest arrived since `LevelAsked`
    progress: PeerProgress = field(default_factory=PeerProgress)  # outlives the link
    quiet_digests: QuietDigests = field(default_factory=QuietDigests)
    stall: StallWatch = field(default_factory=StallWatch)

    # Author admission. The dicts are insertion-ordered sets, so the oldest key can be evicted.
    refused: dict[Writer, None] = field(default_factory=dict)  # writers that the peer refused
    refusals_sent: dict[Writer, None] = field(default_factory=dict)
    held: dict[Writer, int] = field(default_factory=dict)  # entries it has of refused writers
    # Stored writers that are no longer admitted but that the peer lists, and whether we list them.
    former_writers: dict[Writer, bool] = field(default_factory=dict)
    asked: dict[Writer, None] = field(default_factory=dict)  # attestation requested
    attested: set[bytes] = field(default_factory=set)  # authors whose attestation we sent

    asked_holes: int = 0  # the ID of the last gap requested from the peer
    filling_at: float | None = None  # when the rest of a partly filled gap was requested
    has_filled: bool = False  # the peer filled a gap since `asked_holes` was last reset

    asked_withheld: tuple[int, int] = (0, 0)  # the log's row ID and index of the last request
    recorded: set[str] = field(default_factory=set)  # see `ErasureConfirmations.note_sharing`

    delivery: DeliveryPhase = DeliveryPhase.AWAITING_DIGEST
    # This node's logs that the peer may be missing, and their last examined size on the peer.
    undelivered: dict[bytes, int] = field(default_factory=dict)
    asked_held: dict[bytes, int] = field(default_factory=dict)  # the size in our last question
    awaited: dict[bytes, AwaitedLog] = field(default_factory=dict)  # its open questions

    my_terms: LinkTerms = NO_TERMS
    their_terms: LinkTerms = NO_TERMS
    are_marks_stored: bool = False  # those in `their_terms`
    tally: TallyState = field(default_factory=TallyState)

    answered: dict[bytes, int] = field(default_factory=dict)  # log -> end of our last response

    # Push and announcement state, keyed by log ID.
    known: dict[bytes, int] = field(default_factory=dict)  # entries that the peer has
    pushed: dict[bytes, int] = field(default_factory=dict)  # the size after our last push
    news: set[bytes] = field(default_factory=set)  # logs to announce at `announce_at`
    announce_at: float = math.inf
    catching_up: set[bytes] = field(default_factory=set)  # logs that it has fetched only in part
    announced: set[bytes] = field(default_factory=set)  # announced logs, not yet requested

    @property
    def journals(self) -> frozenset[str]:
        """The journals that this node and the peer have both offered to share."""
        return frozenset() if self.theirs is None else self.theirs.intersection(self.mine)

    @property
    def shared(self) -> frozenset[str]:
        """The `journals`, and the hidden journals of their erasures."""
        return _with_erasures(self.journals)

    @property
    def digest_prefix(self) -> bytes:
        """The bytes that a digest hashes before its rows: the names of the write-only journals.

        A member that starts to read still has only its own logs. Without the prefix, a digest that
        its keeper sent just before would match, and pass for a confirmation of the whole journal.
        """
        write_only = self.only_mine | self.only_theirs
        return b"".join(name.encode() + b"\0" for name in sorted(write_only & self.journals))

    def reset_delivery(self) -> None:
        """Have the next digest work out again which own logs the peer is missing."""
        self.delivery = DeliveryPhase.AWAITING_DIGEST
        self.undelivered = {}

    def source(self, chain: bytes | None = None) -> EntrySource:
        """Describe this peer as the sender of entries that came with the membership `chain`."""
        return EntrySource(self.peer, chain, self.takes_all, self.my_terms.permits)

    def send_effect(self, message: Message) -> SendSync:
        """Return an instruction to send `message` to this peer. Nothing is sent yet."""
        return SendSync(self.peer, messages.encode(message))

    def answer_effect(self, answer: messages.Entries, *, has_more: bool) -> SendSync:
        """Return an instruction to send `answer`, the entries that this peer requested.

        Also record where they end, so that the reply to a pipelined request can start there.
        """
        if len(self.answered) >= KNOWN_MAX:
            self.answered.clear()
            self.catching_up.clear()
        self.answered[answer.log] = answer.end
        if has_more:
            self.catching_up.add(answer.log)
        else:
            self.catching_up.discard(answer.log)
        return SendSync(self.peer, messages.encode(answer), is_answer=True)

    def note_refusal(self, refusal: messages.Refuse) -> None:
        writer = (refusal.journal, refusal.author)
        remember(self.refused, writer)
        self.held.pop(writer, None)
        if refusal.held and len(self.held) < REFUSED_MAX:
            self.held[writer] = refusal.held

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


@lru_cache(maxsize=256)
def _with_erasures(journals: frozenset[str]) -> frozenset[str]:
    return journals | {journal + ERASURES for journal in journals}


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

"""Messages between nodes about journals, and the events and effects of the journal engine.

Each message is a CBOR map with one valid encoding:

    Names    the journals that I share with you
    Digest   a hash over all my logs of these journals
    Have     one row for each log: its size and a tag of its content
    Want     a request for a log, from an index on
    Entries  a part of a log, with the checkpoint or fork proof that covers it
    Probe    a request for the leaf at an index, if two histories seem to differ
    Leaf     that leaf, with its path to a signed root
    Refuse   this node stores no entries of this author in this journal

With many logs, `AskRange` and `RangeReply` take the place of `Have` (see `ranges.py`).
`AskApplied` and `ErasuresApplied` confirm erasures (see `confirmations.py`).
`AskHeld` and `HeldEntries` confirm entries (see `delivered.py`).
`AskTally` and `TallyReply` compare what a digest omits (see `tallies.py`).

Each message may be lost, repeated or delayed without harm. Spec: docs/spec/journal.md.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import pairwise
from typing import Annotated, Any, Final, Protocol, Self, cast, get_args

from identity import cbor
from identity.cbor import OPTIONAL, Between, Length, Packed, Record
from identity.errors import Malformed
from identity.membership import CHAIN_BYTES_MAX
from sync.errors import JournalError
from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    ENTRY_BYTES_MAX,
    KEY_BYTES,
    LOG_ID_BYTES,
    SIZE_MAX,
    TAG_CHARS_MAX,
    base_journal,
    check_name,
)
from sync.merkle import HASH_BYTES, PATH_HASHES_MAX, Frontier
from sync.messages import LinkDown, LinkRoom, LinkUp

MESSAGE_BYTES_MAX: Final = 60 * 1024
NAMES_MAX: Final = 128  # journals that one link carries; see `Sharing.names`
TAG_BYTES: Final = 8
SIZE_BYTES: Final = 8
ROW_BYTES: Final = LOG_ID_BYTES + SIZE_BYTES + TAG_BYTES
ROWS_MAX: Final = 1_000  # rows per message
GAPS_MAX: Final = 64  # reported per log; the last one covers any others
DISCARDED_MAX: Final = 1_024  # reported per log; a gap covers any earlier ones
KEPT_MAX: Final = 64  # record IDs per confirmation, at most 33 KB
RANGE_PARTS: Final = 16  # one for each value of the next hex digit of a log ID
RANGE_DEPTH_MAX: Final = 8  # enough for billions of logs
RANGE_ROWS_MAX: Final = 256  # 8 KB
SALT_BYTES: Final = 8
FINGERPRINT_BYTES: Final = 8
PAIRS_MAX: Final = 256  # authors in one field of `Names`; two full fields still fit in a message
TALLY_ROWS_MAX: Final = 256  # at most 35 KB
COUNTING: Final = b""  # in place of a tally's hash, until the sender has computed it
SIGNED_BYTES_MAX: Final = 8 * 1024  # a checkpoint or a fork proof
# Small enough for the largest batch, a proof and an attestation to fit in one message.
ATTESTATION_BYTES_MAX: Final = 2 * 1024


@dataclass(frozen=True, slots=True, order=True)
class Row:
    """A summary of one log for reconciliation: its size and a fingerprint of its content."""

    log: bytes
    size: int
    tag: bytes
    # Precomputed, because each comparison needs it for every log.
    packed: bytes = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "packed", self.log + self.size.to_bytes(SIZE_BYTES) + self.tag)


def pack_rows(rows: Iterable[Row]) -> bytes:
    """Return the bytes of `rows`, as they are sent and hashed."""
    return b"".join([row.packed for row in rows])


LogId = Annotated[bytes, Length(LOG_ID_BYTES)]
Hash = Annotated[bytes, Length(HASH_BYTES)]
Size = Annotated[int, Between(0, SIZE_MAX)]
RecordId = Annotated[str, Length(1, TAG_CHARS_MAX)]
Signed = Annotated[bytes, Length(1, SIGNED_BYTES_MAX)]
# Each item is the index of a journal in `Names.names`, followed by the key of a node.
Pairs = Annotated[tuple[bytes, ...], OPTIONAL, Packed(1 + KEY_BYTES), Length(0, PAIRS_MAX)]


@dataclass(frozen=True, slots=True)
class Names(Record):
    """A message that lists the journals that the sender shares.

    For journals in `only_own`, the sender wants to receive only the logs that its own node wrote.
    It shares those in `for_devices` with all of its owner's devices. For those in `all_writers`,
    it stores what the receiver sends, whoever wrote it. `terms.py` explains the other fields.
    """

    names: Annotated[tuple[str, ...], 1, Length(0, NAMES_MAX)]
    only_own: Annotated[tuple[str, ...], 2, OPTIONAL, Length(0, NAMES_MAX)] = ()
    for_devices: Annotated[tuple[str, ...], 3, OPTIONAL, Length(0, NAMES_MAX)] = ()
    all_writers: Annotated[tuple[str, ...], 4, OPTIONAL, Length(0, NAMES_MAX)] = ()
    marks: Annotated[bytes, 5, OPTIONAL, Length(0, NAMES_MAX)] = b""
    permits: Annotated[Pairs, 6] = ()
    writers: Annotated[Pairs, 7] = ()
    cut_off: Annotated[tuple[str, ...], 8, OPTIONAL, Length(0, NAMES_MAX)] = ()

    def check(self) -> None:
        for name in self.names:
            check_name(name)
        for key in ("only_own", "for_devices", "all_writers", "cut_off"):
            if not set(getattr(self, key)) <= set(self.names):
                raise JournalError(
                    f"the field {key!r} lists a journal that is not in the field 'names'"
                )
        if len(self.marks) not in (0, len(self.names)):
            raise JournalError("the field 'marks' must have one byte for each journal")
        if any(pair[0] >= len(self.names) for pair in (*self.permits, *self.writers)):
            raise JournalError("an author belongs to a journal that is not in the field 'names'")


@dataclass(frozen=True, slots=True)
class Digest(Record):
    digest: Annotated[Hash, 1]
    wants_answer: Annotated[bool, 2, OPTIONAL] = False  # even if the digests are equal
    # The hash of the sender's tally, or COUNTING. It is absent if the tally is empty.
    tally: Annotated[bytes | None, 3, Length(0, FINGERPRINT_BYTES)] = None
    # The sender has discarded some entry of the receiver, so sizes alone confirm nothing.
    has_discarded: Annotated[bool, 4, OPTIONAL] = False

    def check(self) -> None:
        if self.tally and len(self.tally) != FINGERPRINT_BYTES:
            raise JournalError(f"the hash of a tally must have {FINGERPRINT_BYTES} bytes")


@dataclass(frozen=True, slots=True)
class Have(Record):
    """A message that summarizes the logs that its sender has, sorted by log ID.

    If `bounds` is set, the list is complete for that inclusive range of IDs.
    """

    rows: tuple[Row, ...]
    bounds: tuple[bytes, bytes] | None

    def to_value(self) -> dict[int, cbor.Value]:
        """Encode the message, packing the rows into one byte string since there are often a
        thousand.
        """
        rows = pack_rows(self.rows)
        return {1: rows} if self.bounds is None else {1: rows, 2: b"".join(self.bounds)}

    @classmethod
    def from_value(cls, value: Any) -> Self:
        if not {1} <= value.keys() <= {1, 2}:
            raise JournalError(
                "a journal summary (Have message) must have field 1, and may have field 2"
            )
        rows = _rows(value[1])
        if 2 not in value:
            return cls(rows, None)
        bounds = value[2]
        if type(bounds) is not bytes or len(bounds) != 2 * LOG_ID_BYTES:
            raise JournalError("the bounds of a journal summary (Have message) must be two log ids")
        first = bounds[:LOG_ID_BYTES]
        last = bounds[LOG_ID_BYTES:]
        if first > last or (rows and not first <= rows[0].log <= rows[-1].log <= last):
            raise JournalError(
                "a journal summary (Have message) lists logs outside its declared range"
            )
        return cls(rows, (first, last))


@dataclass(frozen=True, slots=True)
class Want(Record):
    """A request for a batch of a log's entries, beginning at index `start`.

    If `until` is set, several requests can be in flight. The peer then continues where its previous
    response ended, and ignores the request once it has reached index `until`.
    """

    log: Annotated[LogId, 1]
    start: Annotated[Size, 2]
    needs_attestation: Annotated[bool, 3, OPTIONAL] = False
    until: Annotated[Size | None, 4] = None
    fills_hole: Annotated[bool, 5, OPTIONAL] = False  # so a response without entries is useless
    is_withheld: Annotated[bool, 6, OPTIONAL] = False  # so is one without the entry at `start`


@dataclass(frozen=True, slots=True)
class Entries(Record):
    log: Annotated[LogId, 1]
    start: Annotated[Size, 2]
    entries: Annotated[
        tuple[Annotated[bytes, Length(1, ENTRY_BYTES_MAX)], ...], 3, Length(0, BATCH_ENTRIES_MAX)
    ]
    checkpoint: Annotated[Signed | None, 4] = None
    proof: Annotated[Signed | None, 5] = None
    attestation: Annotated[bytes | None, 6, Length(1, ATTESTATION_BYTES_MAX)] = None
    # The Merkle frontier at `start`, included when the sender has a gap just before it.
    peaks: Annotated[bytes | None, 7, Length(HASH_BYTES, PATH_HASHES_MAX * HASH_BYTES)] = None
    # The fleet membership of the author's node.
    membership: Annotated[bytes | None, 8, Length(1, CHAIN_BYTES_MAX)] = None

    @property
    def has_room_for_membership(self) -> bool:
        """Whether this message stays within its size limit if a membership certificate is added."""
        return len(self.proof or b"") <= SIGNED_BYTES_MAX - CHAIN_BYTES_MAX

    @property
    def base(self) -> Frontier | None:
        return None if self.peaks is None else Frontier.parse(self.start, self.peaks)

    @property
    def end(self) -> int:
        return self.start + len(self.entries)

    def beyond(self, size: int) -> Self:
        """Return the message with the entries before index `size` removed."""
        known = min(max(size - self.start, 0), len(self.entries))
        peaks = self.peaks if size < self.start else None
        return replace(self, start=self.start + known, entries=self.entries[known:], peaks=peaks)

    def check(self) -> None:
        total = sum(map(len, self.entries))
        if total > BATCH_BYTES_MAX:
            raise JournalError(f"{total} bytes of entries are too many for one signed batch")
        if (self.checkpoint is None) == (self.proof is None):
            raise JournalError(
                "a message with journal entries must have either a signed checkpoint or a "
                "proof, but not both"
            )
        if self.base is not None and self.checkpoint is None:
            raise JournalError(
                "the journal sync message has Merkle peaks without a checkpoint to verify "
                "them against"
            )
        if self.checkpoint is not None and not self.entries and self.peaks is None:
            raise JournalError("the journal sync message has a checkpoint without entries")
        if self.end > SIZE_MAX:
            raise JournalError("a log size is out of range in the journal sync message")


@dataclass(frozen=True, slots=True)
class Probe(Record):
    log: Annotated[LogId, 1]
    index: Annotated[Size, 2]


@dataclass(frozen=True, slots=True)
class Leaf(Record):
    checkpoint: Annotated[Signed, 1]
    index: Annotated[Size, 2]
    leaf: Annotated[Hash, 3]
    path: Annotated[tuple[bytes, ...], 4, Packed(HASH_BYTES), Length(0, PATH_HASHES_MAX)]


@dataclass(frozen=True, slots=True)
class Refuse(Record):
    journal: Annotated[str, 1]
    author: Annotated[bytes, 2, Length(KEY_BYTES)]
    held: Annotated[Size | None, 3] = None  # entries that were stored while the author was admitted

    def check(self) -> None:
        check_name(base_journal(self.journal))


@dataclass(frozen=True, slots=True)
class AskRange(Record):
    """A request to summarize the logs whose IDs start with the `depth` hex digits of `prefix`."""

    salt: Annotated[bytes, 1, Length(SALT_BYTES)]
    depth: Annotated[int, 2, Between(0, RANGE_DEPTH_MAX)]
    prefix: Annotated[Size, 3]
    count: Annotated[Size, 4]  # the sender's own logs in the range
    invites: Annotated[bool, 5, OPTIONAL] = False  # the receiver should search too

    def check(self) -> None:
        if self.prefix >= RANGE_PARTS**self.depth:
            raise JournalError("the prefix of a range of logs has more digits than its depth")


@dataclass(frozen=True, slots=True)
class RangeReply(Record):
    """The fingerprints of the parts of a requested range, or else all of its rows."""

    salt: Annotated[bytes, 1, Length(SALT_BYTES)]
    fingerprints: Annotated[
        tuple[bytes, ...], 2, OPTIONAL, Packed(FINGERPRINT_BYTES), Length(0, RANGE_PARTS)
    ] = ()
    packed_rows: Annotated[bytes, 3, OPTIONAL, Length(0, RANGE_ROWS_MAX * ROW_BYTES)] = b""

    @property
    def rows(self) -> tuple[Row, ...]:
        return _rows(self.packed_rows)

    def check(self) -> None:
        if len(self.fingerprints) not in ((0,) if self.rows else (0, RANGE_PARTS)):
            raise JournalError(f"a range of logs must have either rows or {RANGE_PARTS} hashes")


@dataclass(frozen=True, slots=True)
class AskApplied(Record):
    log: Annotated[LogId, 1]


@dataclass(frozen=True, slots=True)
class Forecast(Record):
    """When a branch of a tree destroys the copies that an erasure log has hidden.

    Attributes:
        timed: The number of leading records whose copies will all be gone after `wait_s`.
        wait_s: Running time, since a bin does not age while its node is off.
        untimed: The first record of which a copy stays until an owner erases it.
    """

    timed: Annotated[Size, 1]
    wait_s: Annotated[Size, 2]
    untimed: Annotated[Size | None, 3] = None


@dataclass(frozen=True, slots=True)
class ErasuresApplied(Record):
    """The sender has `size` records of an erasure log, and no entry of the first `applied`.

    `kept` are IDs that the signer has retired, but of which the sender has patches that the signer
    did not name. If there are KEPT_MAX, any other ID may be among them too.
    """

    log: Annotated[LogId, 1]
    size: Annotated[Size, 2]
    applied: Annotated[Size, 3]
    kept: Annotated[tuple[RecordId, ...], 4, OPTIONAL, Length(0, KEPT_MAX)] = ()
    forecast: Annotated[Forecast | None, 5] = None


@dataclass(frozen=True, slots=True)
class AskHeld(Record):
    """A request for `HeldEntries`, now and once the receiver has `size` entries of `log`."""

    log: Annotated[LogId, 1]
    size: Annotated[Size, 2]


@dataclass(frozen=True, slots=True)
class HeldEntries(Record):
    """The sender has the entries from `removed` to `size` on disk, except for `gaps`.

    It never showed those at the indexes `discarded`, because they were erased before they arrived.
    """

    log: Annotated[LogId, 1]
    size: Annotated[Size, 2]
    removed: Annotated[Size, 3]
    gaps: Annotated[tuple[Size, ...], 4, Length(0, 2 * GAPS_MAX)]  # the start and end of each
    discarded: Annotated[tuple[Size, ...], 5, OPTIONAL, Length(0, DISCARDED_MAX)] = ()

    def check(self) -> None:
        if len(self.gaps) % 2:
            raise JournalError("each gap in a log must have a start and an end")


class Cause(Enum):
    """Why an author is in a tally. A block or a revocation is not revealed."""

    NOT_ACCEPTED = 0
    ERASED = 1
    FORKED = 2


@dataclass(frozen=True, slots=True)
class TallyRow(Record):
    """What the sender has of one node and its agents, beyond what the digest implies."""

    journal: str
    node: Annotated[bytes, Length(KEY_BYTES)]
    left_out: Size  # the total size of the logs that the digest omits
    hidden: Size  # the entries that are not shown, in any log
    fingerprint: Annotated[bytes, Length(FINGERPRINT_BYTES)]
    cause: Cause

    def check(self) -> None:
        check_name(self.journal)


@dataclass(frozen=True, slots=True)
class AskTally(Record):
    """A request for a `TallyReply`."""

    def to_value(self) -> dict[int, cbor.Value]:
        return {}

    @classmethod
    def from_value(cls, value: Any) -> Self:
        if value:
            raise JournalError("a request for a tally must not have any fields")
        return cls()


@dataclass(frozen=True, slots=True)
class TallyReply(Record):
    """The first rows of a tally, the hash of all rows, and the hash of those that do not fit."""

    rows: Annotated[tuple[TallyRow, ...], 1, Length(0, TALLY_ROWS_MAX)] = ()
    hash: Annotated[bytes | None, 2, Length(FINGERPRINT_BYTES)] = None
    rest: Annotated[bytes | None, 3, Length(FINGERPRINT_BYTES)] = None

    def check(self) -> None:
        authors = [(row.journal, row.node) for row in self.rows]
        if any(first >= second for first, second in pairwise(authors)):
            raise JournalError("the rows of a tally are not in order")


type Message = (
    Names
    | Digest
    | Have
    | Want
    | Entries
    | Probe
    | Leaf
    | Refuse
    | AskRange
    | RangeReply
    | AskApplied
    | ErasuresApplied
    | AskHeld
    | HeldEntries
    | AskTally
    | TallyReply
)
# A message type's position in that union is its wire code.
_KINDS: Final[tuple[type[Message], ...]] = get_args(Message.__value__)


def encode(message: Message) -> bytes:
    """Return `message` in CBOR, at most `MESSAGE_BYTES_MAX`; field 0 is its kind."""
    fields = cast("dict[int, cbor.Value]", message.to_value())
    data = cbor.dumps({0: _KINDS.index(type(message)), **fields})
    assert len(data) <= MESSAGE_BYTES_MAX, "the message exceeds the size limit"
    return data


def parse(data: bytes) -> Message:
    """Decode a journal message without verifying signatures.

    Raises JournalError if it is malformed.
    """
    try:
        fields: Any = cbor.loads(data, size_max=MESSAGE_BYTES_MAX)
        number = fields.pop(0, None) if type(fields) is dict else None
        if type(number) is not int or not 0 <= number < len(_KINDS):
            raise JournalError("the journal message is not a map with a known kind")
        return _KINDS[number].from_value(fields)
    except Malformed as failure:
        raise JournalError(failure.why) from failure


def _rows(data: object) -> tuple[Row, ...]:
    if type(data) is not bytes or len(data) % ROW_BYTES or len(data) > ROWS_MAX * ROW_BYTES:
        raise JournalError(
            "the list of logs in the journal sync message has an invalid type or length"
        )
    cut = (LOG_ID_BYTES, LOG_ID_BYTES + SIZE_BYTES, ROW_BYTES)
    rows = []
    for at in range(0, len(data), ROW_BYTES):
        row = data[at : at + ROW_BYTES]
        size = int.from_bytes(row[cut[0] : cut[1]])
        if size > SIZE_MAX:
            raise JournalError("a log size is out of range in the journal sync message")
        rows.append(Row(row[: cut[0]], size, row[cut[1] :]))
    if any(a.log >= b.log for a, b in pairwise(rows)):
        raise JournalError("the journal message's rows are not in order")
    return tuple(rows)


@dataclass(frozen=True, slots=True)
class Received:
    """The peer sent a SYNC message with this body."""

    peer: bytes
    body: bytes


@dataclass(frozen=True, slots=True)
class Informed:
    """`peer` was the first to report that `node` is revoked or lost. See `tables/permits.py`.

    `journals` are those in which the report barred `node`, and `peer` may relay other writers.
    """

    peer: bytes
    node: bytes
    journals: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LevelAsked:
    """A request to check promptly whether this node is in sync with `peer`."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class PolicyChanged:
    """Trust, permissions or journal scopes changed."""


@dataclass(frozen=True, slots=True)
class SendSync:
    """An instruction to send a journal sync message to a peer.

    Losing it is harmless: the next comparison of the two nodes' logs finds what is missing.
    """

    peer: bytes
    body: bytes
    is_answer: bool = False  # responses are queued if the link is full, not dropped


@dataclass(frozen=True, slots=True)
class Misbehaved:
    """The peer broke the protocol: drop the link."""

    peer: bytes
    why: str


@dataclass(frozen=True, slots=True)
class EntryNotKept:
    """A journal entry was not stored because a quota is full. This is not a protocol violation."""

    peer: bytes
    why: str


@dataclass(frozen=True, slots=True)
class ForkFound:
    """The author signed two histories, so the log's entries from `index` onward are hidden."""

    author: bytes
    journal: str
    epoch: bytes
    index: int


@dataclass(frozen=True, slots=True)
class EntriesAppended:
    """The journal has new entries or erasures."""

    journal: str


type Event = LinkUp | LinkDown | LinkRoom | Received | Informed | LevelAsked | PolicyChanged
type Effect = SendSync | Misbehaved | EntryNotKept | ForkFound | EntriesAppended


class Policy(Protocol):
    """Decides which journals are shared with which peers, and whose entries are stored."""

    def mesh_journals(self) -> Collection[str]:
        """Return the journals that this node shares with any peer, including empty ones."""

    def may_sync(self, peer: bytes, journal: str) -> bool:
        """Return whether the journal is shared and the peer has the permission `journal:NAME`."""

    def author_admitted(self, journal: str, node: bytes) -> bool:
        """Return whether to store entries written by `node` and by the agents that it attests
        to.
        """

    def takes_all_writers(self, peer: bytes, journal: str) -> bool:
        """Return whether to store the entries that `peer` itself sends, whoever wrote them."""

    def is_barred(self, journal: str, node: bytes) -> bool:
        """Return whether to refuse `node`'s entries even from a peer that relays all writers."""

    def may_erase(self, journal: str, node: bytes, *, is_member: bool) -> bool:
        """Return False if `node` is blocked, revoked or removed, so that it deletes nothing.

        `is_member` is set if its entries came with a fleet membership that has not been revoked,
        or if the owner approves its erasures. The node then needs no trust entry.
        """

    def sponsor_of(self, peer: bytes) -> bytes:
        """Return the node whose storage quota `peer`'s journal entries count against.

        If `peer` has access through a chain of delegated grants, this is the node that received the
        first grant. Fleet members may also share a quota. Otherwise it is `peer` itself.
        """

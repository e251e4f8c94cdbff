"""Journal value types: names, entries, cursors, timestamps, checkpoints and fork proofs.

A journal consists of append-only logs, one per (journal, author, epoch). Readers see a single list,
merged by (hybrid time, author, epoch, sequence).

A hybrid time is Unix milliseconds shifted left by 16 bits, plus a counter for entries in the same
millisecond (Kulkarni et al. 2014, "Logical Physical Clocks").

A checkpoint is an envelope in which the author signs the log's size and Merkle root, so one
signature covers all its entries. Its body is {1 journal, 2 epoch, 3 size, 4 root, 5 previous log
[epoch, size, root]}. Field 5 is absent in an author's first log, and is the same in all of a log's
checkpoints.

A log is forked if its author signed two different histories. See docs/spec/journal.md.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated, ClassVar, Final, Literal, NamedTuple, Self

from identity import cbor, envelope
from identity.cbor import Between, Length, Packed, Record
from identity.envelope import Author
from identity.errors import Malformed
from sync.clock import Moment
from sync.errors import JournalError
from sync.merkle import HASH_BYTES, PATH_HASHES_MAX, Frontier, join_path, leaf_hash, root_from_path

COUNTER_BITS: Final = 16
TIME_MAX: Final = (1 << 63) - 1  # fits a signed 64-bit column
AHEAD_MS_MAX: Final = 5 * 60 * 1000  # the clock skew that the mesh allows
ENTRY_BYTES_MAX: Final = 16 * 1024
ORIGINATOR_CHARS_MAX: Final = 512  # a did:key and the name of an agent
TAG_CHARS_MAX: Final = 128
NONCE_BYTES: Final = 16
EPOCH_BYTES: Final = 16
KEY_BYTES: Final = 32
TASK_ID_BYTES: Final = 32
LOG_ID_BYTES: Final = 16
SIZE_MAX: Final = 1 << 40  # entries per log; a row ID packs the log and the sequence number
# The most entries that one checkpoint may add. They all fit in one message, so a node never has to
# buffer unverified entries.
BATCH_ENTRIES_MAX: Final = 256
BATCH_BYTES_MAX: Final = 48 * 1024
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")
_CURSOR = re.compile(r"([0-9a-f]{16})-([0-9a-f]{32})-(0|[1-9][0-9]{0,12})")
_PLACE = re.compile(r"([0-9a-f]{32}):(0|[1-9][0-9]{0,12})")
ERASURES: Final = "/erasures"  # follows a journal's name to name the hidden journal of its erasures
TOMBSTONE_BYTES: Final = 1 + HASH_BYTES  # a zero byte, which starts no entry, and the leaf hash
BODY_BYTES_MAX: Final = 512
PROOF_BYTES_MAX: Final = 8 * 1024
# The time of a checkpoint is not checked: each entry has its own time, and the view holds back
# entries from the future.
_ANY_TIME_MS: Final = (1 << 64) - 1
Epoch = Annotated[bytes, Length(EPOCH_BYTES)]
Size = Annotated[int, Between(1, SIZE_MAX)]
Root = Annotated[bytes, Length(HASH_BYTES)]


def check_name(name: str) -> str:
    """Return `name` if it is a valid journal name, or raise JournalError.

    The allowed characters have no special meaning in globs, paths or shells.
    """
    if _NAME.fullmatch(name) is None:
        raise JournalError(f"journal name {name[:80]!r}: expected 1 to 64 of a-z A-Z 0-9 . _ -")
    return name


def is_erasures(journal: str) -> bool:
    return journal.endswith(ERASURES)


def base_journal(journal: str) -> str:
    """Return the journal whose erasures `journal` holds, or else `journal` itself."""
    return journal.removesuffix(ERASURES)


def is_tombstone(data: bytes) -> bool:
    return len(data) == TOMBSTONE_BYTES and not data[0]


def has_tombstones(entries: Sequence[bytes]) -> bool:
    return TOMBSTONE_BYTES in map(len, entries) and any(map(is_tombstone, entries))


def tombstone_of(data: bytes) -> bytes:
    """Return the tombstone for an encoded entry, or `data` itself if it is a tombstone."""
    return data if is_tombstone(data) else b"\0" + leaf_hash(data)


def leaves_of(entries: Sequence[bytes]) -> list[bytes]:
    """Return the leaf hashes of encoded entries and tombstones."""
    if has_tombstones(entries):
        return [tombstone_of(data)[1:] for data in entries]
    return list(map(leaf_hash, entries))


def times_of(entries: Sequence[bytes]) -> list[int]:
    """Validate encoded entries, and return their timestamps. A tombstone has the time 0."""
    if has_tombstones(entries):
        return [0 if is_tombstone(data) else Entry.time_of(data) for data in entries]
    return list(map(Entry.time_of, entries))


class EntryPlace(NamedTuple):
    """Names an entry by its log's ID and its index, which reveal nothing about its content."""

    log: bytes
    seq: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `LOG:INDEX`, or raise JournalError."""
        found = _PLACE.fullmatch(text)
        if found is None:
            raise JournalError(f"invalid entry {text[:80]!r}: expected LOG:INDEX")
        return cls(bytes.fromhex(found[1]), int(found[2]))

    def __str__(self) -> str:
        return f"{self.log.hex()}:{self.seq}"


@dataclass(frozen=True, slots=True, order=True)
class LogName:
    """Identifies the log that one author wrote to one journal during one run of its node.

    `epoch` is the random ID of that run.
    """

    journal: str
    author: bytes
    epoch: bytes

    def __post_init__(self) -> None:
        check_name(base_journal(self.journal))
        assert len(self.author) == KEY_BYTES
        assert len(self.epoch) == EPOCH_BYTES

    @property
    def id(self) -> bytes:
        """The 16 bytes that identify the log in messages and in the database."""
        encoded = cbor.dumps(["akshi-mesh/log", self.journal, self.author, self.epoch])
        return hashlib.sha256(encoded).digest()[:LOG_ID_BYTES]


@dataclass(frozen=True, slots=True)
class Entry:
    """A journal entry, as signed by its author.

    The codec is hand-written for speed: `Record` would add 2 µs to the 23 µs that replicating an
    entry takes.
    """

    time: int
    nonce: bytes
    originator: str
    tag: str
    text: str
    task_id: bytes | None = None

    def __post_init__(self) -> None:
        if not 0 <= self.time <= TIME_MAX:
            raise JournalError("the entry's timestamp is out of range")
        if len(self.nonce) != NONCE_BYTES:
            raise JournalError("the entry's nonce is not 16 bytes")
        if len(self.originator) > ORIGINATOR_CHARS_MAX:
            raise JournalError("the entry's originator is too long")
        if len(self.tag) > TAG_CHARS_MAX:
            raise JournalError(f"the tag is longer than {TAG_CHARS_MAX} characters")
        if self.task_id is not None and len(self.task_id) != TASK_ID_BYTES:
            raise JournalError("the task id is not 32 bytes")

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Decode an entry. Raises JournalError unless `data` is its canonical encoding."""
        try:
            fields = cbor.loads(data, size_max=ENTRY_BYTES_MAX)
        except Malformed as failure:
            raise JournalError(failure.why) from failure
        if type(fields) is not dict or not _FIELDS.issuperset(fields):
            raise JournalError("the entry is not a map, or has unknown fields")
        time = fields.get(1)
        nonce = fields.get(2)
        originator = fields.get(3)
        tag = fields.get(4)
        text = fields.get(5)
        task_id = fields.get(6)
        if type(time) is not int or type(nonce) is not bytes or type(text) is not str:
            raise JournalError(
                "the entry's time, nonce or text field is missing or of the wrong type"
            )
        if type(originator) is not str or type(tag) is not str:
            raise JournalError(
                "the entry's originator or tag field is missing or of the wrong type"
            )
        if len(fields) == 6 and type(task_id) is not bytes:
            raise JournalError("the task id is not bytes")
        assert task_id is None or type(task_id) is bytes
        return cls(time, nonce, originator, tag, text, task_id)

    @classmethod
    def time_of(cls, data: bytes) -> int:
        """Validate an encoded entry as `parse` does, and return only its timestamp.

        A fast path for the usual encoding makes this six times faster. Raises JournalError.
        """
        try:
            time = _fast_parse_time(data)
        except IndexError, UnicodeDecodeError:
            time = None
        return cls.parse(data).time if time is None else time

    @classmethod
    def nonce_of(cls, data: bytes) -> bytes:
        return data[13:29] if data[2] == 0x1B else cls.parse(data).nonce

    @classmethod
    def tag_of(cls, data: bytes) -> str:
        return cls.field_of(data, "tag")

    @classmethod
    def field_of(cls, data: bytes, name: Literal["originator", "tag", "text"]) -> str:
        """Return a field of an entry that is known to be valid, much faster than `parse`."""
        if data[2] != 0x1B:  # not the layout of `_fast_parse_time`
            return str(getattr(cls.parse(data), name))
        start = end = 29
        for reached in ("originator", "tag", "text"):
            size = data[end + 1] - 0x60  # 24 and 25 mean 1 or 2 more length bytes
            start = end + 2 + max(0, size - 23)
            end = start + (size if size < 24 else int.from_bytes(data[end + 2 : start]))
            if reached == name:
                break
        return data[start:end].decode()

    def encode(self) -> bytes:
        """Return the bytes of the entry, which are hashed into the log's tree.

        Raises:
            JournalError: longer than `ENTRY_BYTES_MAX`, or text that is not Unicode.
        """
        fields: dict[int, cbor.Value] = {
            1: self.time,
            2: self.nonce,
            3: self.originator,
            4: self.tag,
            5: self.text,
        }
        if self.task_id is not None:
            fields[6] = self.task_id
        try:
            data = cbor.dumps(fields)
        except Malformed as failure:
            raise JournalError(failure.why) from failure
        if len(data) > ENTRY_BYTES_MAX:
            size = f"{len(data)} bytes, at most {ENTRY_BYTES_MAX} are allowed"
            raise JournalError(f"entry: {size}")
        return data

    @property
    def id(self) -> str:
        """The entry's user-facing ID: its random nonce in hex."""
        return self.nonce.hex()


_FIELDS: Final = frozenset({1, 2, 3, 4, 5, 6})
_TASK_ID_HEAD: Final = b"\x06\x58\x20"  # key 6, and 32 bytes


def _fast_parse_time(data: bytes) -> int | None:
    """Return the timestamp of a valid entry in the usual layout, or None if it needs a full parse.

    The layout is: a5 or a6, 01 1b time, 02 50 nonce, 03 originator, 04 tag, 05 text, 06 58 20 task
    ID.
    """
    if len(data) > ENTRY_BYTES_MAX or data[1:3] != b"\x01\x1b" or data[11:13] != b"\x02\x50":
        return None
    time = int.from_bytes(data[3:11])
    at = 29
    if not 1 << 32 <= time <= TIME_MAX:
        return None
    for key, chars_max in ((3, ORIGINATOR_CHARS_MAX), (4, TAG_CHARS_MAX), (5, ENTRY_BYTES_MAX)):
        if data[at] != key:
            return None
        size = data[at + 1] - 0x60  # a CBOR text head; 24 and 25 mean 1 or 2 more length bytes
        at += 2
        if size == 24 and data[at] >= 24:
            size = data[at]
            at = at + 1
        elif size == 25 and data[at]:
            size = data[at] << 8 | data[at + 1]
            at = at + 2
        elif not 0 <= size < 24:
            return None
        if len(data[at : at + size].decode()) > chars_max:
            return None
        at += size
    if data[0] == 0xA6 and data[at : at + 3] == _TASK_ID_HEAD:
        return time if len(data) == at + 3 + TASK_ID_BYTES else None
    return time if data[0] == 0xA5 and len(data) == at else None


@dataclass(frozen=True, slots=True)
class Cursor:
    """A position in a journal: after the entry with this time, log and sequence number."""

    time: int
    log: bytes
    seq: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a cursor from its string form, or raise JournalError."""
        found = _CURSOR.fullmatch(text)
        if found is None or int(found[1], 16) > TIME_MAX:
            raise JournalError(
                f"invalid cursor {text[:80]!r}: use a cursor returned by an earlier read"
            )
        return cls(int(found[1], 16), bytes.fromhex(found[2]), int(found[3]))

    def __str__(self) -> str:
        return f"{self.time:016x}-{self.log.hex()}-{self.seq}"


# --- times ----------------------------------------------------------------------------------------


def time_at(wall_ms: int) -> int:
    """Return the earliest hybrid logical clock timestamp in the millisecond `wall_ms`."""
    return max(0, wall_ms) << COUNTER_BITS


def wall_of(time: int) -> int:
    """Return the wall-clock milliseconds of a hybrid logical clock timestamp."""
    return time >> COUNTER_BITS


def due_until(wall_ms: int) -> int:
    """Return the highest hybrid logical clock timestamp that is due at the time `wall_ms`.

    Reads mark an entry with a later timestamp, and it is not yet its tag's latest.
    """
    return time_at(wall_ms + AHEAD_MS_MAX + 1) - 1


class HybridClock:
    """A hybrid logical clock, which orders each new entry after all entries seen so far."""

    def __init__(self, last: int = 0) -> None:
        self._last = last

    def saw(self, *times: int, wall_ms: int) -> None:
        """Advance the clock past these timestamps, ignoring any more than 5 minutes in the
        future.
        """
        due = due_until(wall_ms)
        self._last = max(self._last, max((time for time in times if time <= due), default=0))

    def tick(self, wall_ms: int) -> int:
        """Advance the clock, and return the timestamp for the next entry."""
        # Our own clock was set back by more than the tolerance. Start from the wall clock, or
        # every new entry would be dated in the future too.
        if self._last > due_until(wall_ms):
            self._last = 0
        self._last = max(self._last + 1, time_at(wall_ms))
        return self._last


@dataclass(frozen=True, slots=True, order=True)
class Previous(Record):
    """A reference to the log that the same author wrote in its previous process run.

    It holds that run's ID (epoch), and the log's last known size and Merkle root.
    """

    epoch: Epoch
    size: Size
    root: Root


@dataclass(frozen=True, slots=True)
class _CheckpointBody(Record):
    BYTES_MAX: ClassVar = BODY_BYTES_MAX
    MALFORMED: ClassVar = JournalError

    journal: Annotated[str, 1]
    epoch: Annotated[Epoch, 2]
    size: Annotated[Size, 3]
    root: Annotated[Root, 4]
    previous: Annotated[Previous | None, 5] = None

    def check(self) -> None:
        check_name(base_journal(self.journal))
        if self.previous is not None and self.previous.epoch == self.epoch:
            raise JournalError("a journal log cannot be its own predecessor")


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A signed statement that the first `size` entries of `log` have this Merkle root."""

    log: LogName
    size: int
    root: bytes
    previous: Previous | None = None
    raw: bytes = field(default=b"", compare=False, repr=False)

    @property
    def body(self) -> bytes:
        """The encoded body of the checkpoint's envelope."""
        log = self.log
        return _CheckpointBody(log.journal, log.epoch, self.size, self.root, self.previous).encode()

    def sealed(self, author: Author, now: Moment) -> Self:
        """Return a copy of this checkpoint whose `raw` is an envelope signed by `author`."""
        assert author.public_key == self.log.author
        _, raw = author.seal(envelope.Kind.CHECKPOINT, self.body, issued_ms=now.wall_ms)
        return type(self)(self.log, self.size, self.root, self.previous, raw)

    @classmethod
    def open(cls, data: bytes, *, network: str) -> Self:
        """Verify `data` and return the checkpoint.

        Raises:
            JournalError: not a checkpoint, or not its only valid encoding.
            IdentityError: whatever `open_envelope` raises.

        Cost: one Ed25519 verification.
        """
        opened = envelope.open_envelope(data, network=network, me=None, now_ms=_ANY_TIME_MS)
        if opened.kind is not envelope.Kind.CHECKPOINT:
            raise JournalError(
                f"expected a checkpoint, got an envelope of kind {opened.kind.value}"
            )
        if opened.topic is not None or opened.in_reply_to is not None:
            raise JournalError("a checkpoint must not have a topic or in_reply_to")
        body = _CheckpointBody.decode(opened.body)
        log = LogName(body.journal, opened.author, body.epoch)
        return cls(log, body.size, body.root, body.previous, data)


# --- forks ----------------------------------------------------------------------------------------

_TWO_HEADS: Final = 1
_TWO_LEAVES: Final = 2
_Hashes = Annotated[tuple[bytes, ...], Packed(HASH_BYTES), Length(0, PATH_HASHES_MAX)]


@dataclass(frozen=True, slots=True)
class _Heads(Record):
    form: Annotated[int, 1, Between(_TWO_HEADS, _TWO_LEAVES)]
    one: Annotated[bytes, 2]
    two: Annotated[bytes, 3]


@dataclass(frozen=True, slots=True)
class _Leaves(_Heads):
    index: Annotated[int, 4, Between(0, SIZE_MAX - 1)]
    before: Annotated[_Hashes, 5]
    leaf_one: Annotated[bytes, 6]
    rights_one: Annotated[_Hashes, 7]
    leaf_two: Annotated[bytes, 8]
    rights_two: Annotated[_Hashes, 9]


@dataclass(frozen=True, slots=True)
class Branch:
    """One of two conflicting histories that an author signed for the same log.

    Attributes:
        checkpoint: The signed size and Merkle root of this history.
        leaf: The hash of the first entry that differs from the other history.
        rights: The right-hand sibling hashes in that entry's Merkle inclusion proof.
    """

    checkpoint: bytes
    leaf: bytes
    rights: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ForkProof:
    """A verified proof that an author signed two histories of one log. There are two forms:

        1  Two contradictory checkpoints: the same size with different roots, or different
           previous logs.
        2  Two checkpoints with inclusion proofs for different leaves at the same index. They
           share the hashes left of the index, which proves that all earlier entries match.

    Form 2 identifies the first differing entry. Form 1 does not (unless the size is 1), so the log
    is frozen at the last possible point of divergence until a form 2 proof is found.

    `index` is the position at which the log is frozen, and `head` is one of the two checkpoints.
    """

    head: Checkpoint
    index: int
    frontier: Frontier | None  # covers the `index` entries before the fork; None if unknown
    rootless: bool  # the previous logs differ, so no entry is known to be common
    previous: Previous | None
    raw: bytes

    @property
    def log(self) -> LogName:
        return self.head.log

    @property
    def rank(self) -> tuple[int, bool, bool]:
        """A sort key that puts the proof of the earliest, most precisely located conflict first.

        Proofs of equal rank are equivalent.
        """
        return (self.index, not self.rootless, self.frontier is None)

    @classmethod
    def of_heads(cls, one: Checkpoint, two: Checkpoint, *, network: str) -> Self:
        """Build a proof that a log has forked from two contradictory signed checkpoints.

        Raises:
            JournalError: the checkpoints do not contradict each other.
        """
        pair = sorted((one.raw, two.raw))
        return cls.parse(_Heads(_TWO_HEADS, *pair).encode(), network=network)

    @classmethod
    def of_leaves(cls, before: Frontier, one: Branch, two: Branch, *, network: str) -> Self:
        """Build a proof that a log has forked into the histories `one` and `two`.

        `before` is the Merkle frontier of the entries that they have in common.

        Raises:
            JournalError: the paths do not lead to the signed roots, or do not differ.
        """
        first, second = sorted((one, two), key=lambda branch: branch.checkpoint)
        proof = _Leaves(
            form=_TWO_LEAVES,
            one=first.checkpoint,
            two=second.checkpoint,
            index=before.size,
            before=before.peaks,
            leaf_one=first.leaf,
            rights_one=first.rights,
            leaf_two=second.leaf,
            rights_two=second.rights,
        )
        return cls.parse(proof.encode(), network=network)

    @classmethod
    def parse(cls, data: bytes, *, network: str) -> Self:
        """Decode and verify a proof that an author signed two conflicting histories of a log.

        This takes two Ed25519 verifications and at most 128 hashes.

        Raises:
            JournalError: the proof is malformed or shows no conflict.
            IdentityError: a signed checkpoint in the proof fails verification.
        """
        try:
            fields = cbor.loads(data, size_max=PROOF_BYTES_MAX)
            has_leaves = type(fields) is dict and fields.get(1) == _TWO_LEAVES
            proof = (_Leaves if has_leaves else _Heads).from_value(fields)
        except Malformed as failure:
            raise JournalError(failure.why) from failure
        if proof.one >= proof.two:
            raise JournalError("the fork proof's checkpoints are identical or not in order")
        first = Checkpoint.open(proof.one, network=network)
        second = Checkpoint.open(proof.two, network=network)
        if first.log != second.log:
            raise JournalError("the fork proof's checkpoints belong to different logs")
        if isinstance(proof, _Leaves):
            return cls._of_leaves(first, second, proof, data)
        return cls._of_heads(first, second, data)

    @classmethod
    def _of_heads(cls, one: Checkpoint, two: Checkpoint, raw: bytes) -> Self:
        if one.previous != two.previous:
            return cls(one, 0, Frontier(), True, None, raw)
        if one.size != two.size or one.root == two.root:
            raise JournalError("invalid fork proof: the checkpoints do not contradict each other")
        index = one.size - 1
        return cls(one, index, None if index else Frontier(), False, one.previous, raw)

    @classmethod
    def _of_leaves(cls, one: Checkpoint, two: Checkpoint, proof: _Leaves, raw: bytes) -> Self:
        index = proof.index
        before = Frontier(proof.index, proof.before)
        if proof.leaf_one == proof.leaf_two:
            raise JournalError(
                "the fork proof's leaves are identical, so it shows no conflicting journal entries"
            )
        for checkpoint, leaf, rights in (
            (one, proof.leaf_one, proof.rights_one),
            (two, proof.leaf_two, proof.rights_two),
        ):
            path = join_path(before, rights, size=checkpoint.size)
            root = root_from_path(leaf, path, index=index, size=checkpoint.size)
            if root != checkpoint.root:
                raise JournalError(
                    "a Merkle path in the fork proof does not lead to the signed root"
                )
        if one.previous != two.previous:
            raise JournalError(
                "the checkpoints name different previous logs, so the journal fork proof "
                "must not include Merkle leaves"
            )
        return cls(one, index, before, False, one.previous, raw)

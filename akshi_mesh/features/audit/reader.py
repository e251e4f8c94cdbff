"""Read the audit log, and check every record, hash and checkpoint.

The database has all leaf hashes, and one hash for every 256 hashes of the level below, as in
c2sp.org/tlog-tiles. So computing a root (RFC 6962) needs only a few reads, even for a million
leaves.

Checkpoints are C2SP signed notes: text, blank line, signature lines.

    akshi.log/z6Mk…          origin, which is also the name of the key
    1234                     how many records
    <base64>                 the root of the Merkle tree over them

    — akshi.log/z6Mk… <base64 of key id ‖ signature>

Spec: docs/spec/audit.md; c2sp.org/signed-note, c2sp.org/tlog-checkpoint.
"""

import base64
import binascii
import hashlib
import re
import string
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, Self

from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.storage.audit_log import TILE_BITS, TILE_WIDTH, stored_hashes
from identity import cbor
from identity.errors import BadSignature
from identity.keys import Did, SignedFormat, SigningKey, verify
from sandbox.audit import AuditEvent, AuditRecord
from sync.merkle import EMPTY_ROOT, HASH_BYTES, Frontier, leaf_hash, peak_ranges, root, split
from sync.storage.database import Database

ED25519: Final = b"\x01"  # c2sp.org/signed-note, "Signature types"
KEY_ID_BYTES: Final = 4
NOTE_BYTES_MAX: Final = 16_384
_DASH: Final = "\u2014 "
_DID: Final = "did:key:"
TABLES = {"audit", "audit_tiles", "audit_checkpoints", "audit_pruned"}
_WRONG_MAX = 100  # problems in one report
SEQ_MAX: Final = (1 << 63) - 1
_TASK_ID = re.compile(r"[0-9A-Fa-f]{8,64}")
_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


class LogChanged(CommandFailed):
    """The log contradicts one of its signed checkpoints, so the node refuses to sign another."""

    hint = "akshi-node audit verify"


def origin_of(public_key: bytes) -> str:
    """Return the name of a node's audit log, which is derived from the node's `public_key`.

    Signed checkpoints use it both as the log's origin and as the name of the signing key.
    """
    return SignedFormat.NOTE.value.decode() + str(Did(public_key)).removeprefix(_DID)


def key_id(name: str, public_key: bytes) -> bytes:
    """Return the 4-byte key ID used in the signature line of a C2SP signed note."""
    named = name.encode() + b"\n" + ED25519 + public_key
    return hashlib.sha256(named).digest()[:KEY_ID_BYTES]


def open_note(data: bytes, *, name: str, public_key: bytes) -> str:
    """Verify that `public_key` signed `data`, a C2SP signed note, and return the note's text.

    Raises:
        CommandFailed: `data` is not a signed note, or this key did not sign it.
    """
    text, lines = _split(data)
    unsigned = CommandFailed(f"the checkpoint has no valid signature from {name}")
    wanted = key_id(name, public_key)
    good = False
    for line in lines:
        signer, _, encoded = line.removeprefix(_DASH).partition(" ")
        signature = _decoded(encoded)
        if not line.startswith(_DASH) or not signer or len(signature) <= KEY_ID_BYTES:
            raise CommandFailed("not a checkpoint: a signature line is malformed")
        if signer == name and signature[:KEY_ID_BYTES] == wanted:
            try:
                verify(public_key, text.encode(), signature[KEY_ID_BYTES:])
            except BadSignature as failure:
                raise unsigned from failure
            good = True
    if not good:
        raise unsigned
    return text


@dataclass(frozen=True, slots=True)
class AuditCheckpoint:
    """The Merkle root hash of the first `size` records of the audit log named `origin`."""

    origin: str
    size: int
    root: bytes

    @property
    def text(self) -> str:
        """The part of the signed note that the signature covers."""
        return f"{self.origin}\n{self.size}\n{base64.b64encode(self.root).decode()}\n"

    def signed(self, key: SigningKey) -> bytes:
        """Sign this checkpoint with the audit log's `key`, and return it as a C2SP signed note."""
        assert self.origin == origin_of(key.public_key), "a log has one key"
        text = self.text.encode()
        signature = key.sign_as(SignedFormat.NOTE, text)
        line = base64.b64encode(key_id(self.origin, key.public_key) + signature).decode()
        return text + f"\n{_DASH}{self.origin} {line}\n".encode()

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an audit log checkpoint from the text that its signature covers.

        Raises:
            CommandFailed: the text is not in the canonical form.
        """
        lines = text.split("\n")
        if len(lines) != len(("origin", "size", "root", "")) or not lines[0]:
            raise CommandFailed("not a checkpoint: expected three lines")
        root = _decoded(lines[2])
        if not lines[1].isascii() or not lines[1].isdigit() or len(lines[1]) > len(str(1 << 63)):
            raise CommandFailed("not a checkpoint: the size is not a number")
        parsed = cls(lines[0], int(lines[1]), root)
        if len(root) != HASH_BYTES or parsed.text != text:
            raise CommandFailed("not a checkpoint: the size or root hash is not in canonical form")
        return parsed

    @classmethod
    def open(cls, data: bytes, public_key: bytes) -> Self:
        """Parse a signed audit log checkpoint, and verify it against the node's `public_key`.

        Raises:
            CommandFailed: the signature is invalid, or the checkpoint belongs to another log.
        """
        name = origin_of(public_key)
        checkpoint = cls.parse(open_note(data, name=name, public_key=public_key))
        if checkpoint.origin != name:
            raise CommandFailed(f"the checkpoint belongs to a different log: {checkpoint.origin}")
        return checkpoint


def checkpoint_of(data: bytes) -> AuditCheckpoint:
    """Parse a signed audit log checkpoint without verifying its signature.

    Raises:
        CommandFailed: `data` is not a checkpoint.
    """
    return AuditCheckpoint.parse(_split(data)[0])


def _split(data: bytes) -> tuple[str, list[str]]:
    if len(data) > NOTE_BYTES_MAX:
        raise CommandFailed("not a checkpoint: it is too long")
    try:
        whole = data.decode()
    except UnicodeDecodeError as failure:
        raise CommandFailed("not a checkpoint: it is not utf-8") from failure
    if any(character < " " and character != "\n" for character in whole):
        raise CommandFailed("not a checkpoint: it has a control character")
    before, blank, after = whole.rpartition("\n\n")
    if not blank or not after.endswith("\n"):
        raise CommandFailed("not a checkpoint: no signatures")
    return before + "\n", after[:-1].split("\n")


def _decoded(encoded: str) -> bytes:
    try:
        data = base64.b64decode(encoded, validate=True)
    except (binascii.Error, ValueError) as failure:
        raise CommandFailed("not a checkpoint: bad base64") from failure
    if base64.b64encode(data).decode() != encoded:
        raise CommandFailed("not a checkpoint: bad base64")
    return data


class Hashes(Protocol):
    """Read access to the stored hashes of the audit log's Merkle tree."""

    def hashes(self, level: int, start: int, count: int) -> list[bytes]:
        """Return `count` hashes at `level` from index `start`. Each covers 256 ** level leaves."""


def tree_root(stored: Hashes, size: int) -> bytes:
    """Return the Merkle root of the first `size` leaves."""
    return range_root(stored, 0, size) if size else EMPTY_ROOT


def range_root(stored: Hashes, low: int, high: int) -> bytes:
    """Return the Merkle root of the leaves from index `low` up to, but excluding, `high`.

    `low` must be a multiple of the smallest power of two that is at least `high - low`.
    """
    size = high - low
    # Only subtrees whose size is a power of two can be computed directly from stored hashes. Split
    # any other range as in RFC 6962, section 2.1.
    if size & (size - 1):
        middle = low + split(size)
        return root([range_root(stored, low, middle), range_root(stored, middle, high)])
    level = (size.bit_length() - 1) // TILE_BITS
    shift = level * TILE_BITS
    return root(stored.hashes(level, low >> shift, size >> shift))


@dataclass(frozen=True, slots=True)
class StoredRecord:
    """One row of the audit log. `entry` is its salt plus the encoded record, or empty if pruned."""

    seq: int
    leaf: bytes
    entry: bytes
    record: AuditRecord | None


@dataclass(frozen=True, slots=True)
class AuditFilter:
    """Selects audit records by agent, event type and text. None matches anything.

    `text` matches a substring of the record's text fields, or a prefix of its hex task ID.
    If `any_of` has texts, one of them must be such a substring too.
    """

    agent: str | None = None
    events: Collection[AuditEvent] | None = None
    text: str | None = None
    any_of: tuple[str, ...] = ()

    def in_sql(self) -> tuple[str, list[str | bytes]]:
        """Return a SQL condition that prefilters records, and its parameters.

        The condition has a few false positives, which `covers` removes. SQLite scans a record in 1
        µs, whereas decoding it takes 40 µs.
        """
        where = ""
        values = list[str | bytes]()
        if self.agent is not None:
            where += " AND instr(record, ?)"
            values.append(cbor.dumps(self.agent))
        if self.events is not None:
            where += f" AND ({' OR '.join(['instr(record, ?)'] * len(self.events)) or '0'})"
            values += [cbor.dumps(event.value) for event in self.events]
        if self.text:
            where += " AND (instr(lower(CAST(record AS TEXT)), ?) OR instr(record, ?))"
            digits = self._task_digits
            task_id = bytes.fromhex(digits[: len(digits) // 2 * 2])
            values += [_lower(self.text), task_id or self.text.encode()]
        return where, values

    def covers(self, record: AuditRecord) -> bool:
        """Return whether `record` matches this filter."""
        if self.agent is not None and record.agent != self.agent:
            return False
        if self.events is not None and record.event not in self.events:
            return False
        fields = (
            *(record.event.value, record.agent, record.originator, record.function, record.code),
            *(record.detail, *(value for _, value in record.facts)),
        )

        def contains(wanted: str) -> bool:
            return any(_lower(wanted) in _lower(text) for text in fields)

        if self.any_of and not any(map(contains, self.any_of)):
            return False
        if self._task_digits and record.task_id.hex().startswith(self._task_digits):
            return True
        return not self.text or contains(self.text)

    @property
    def _task_digits(self) -> str:
        """The lowercased search text if it could be a task ID prefix, otherwise empty."""
        return self.text.lower() if self.text and _TASK_ID.fullmatch(self.text) else ""


def _lower(text: str) -> str:
    """Lowercase only ASCII letters, like SQLite's `lower`."""
    return text.translate(_LOWER)


@dataclass(frozen=True, slots=True)
class AuditReader:
    """Reads and verifies the audit log's records, Merkle tree hashes and signed checkpoints."""

    database: Database

    @property
    def is_there(self) -> bool:
        """Whether the audit tables exist. They are created when the node first runs."""
        return all(map(self.database.has_table, TABLES))

    @property
    def size(self) -> int:
        return int(self.database.value("SELECT coalesce(max(seq), 0) FROM audit"))

    @property
    def pruned_through(self) -> int:
        """Return the sequence number of the last audit record whose content was deleted, or 0."""
        return self.database.value("SELECT through FROM audit_pruned") or 0

    @property
    def dropped_through(self) -> int:
        """The sequence number of the last audit record that was deleted entirely, or 0.

        Unlike a pruned record, such a record has lost its Merkle leaf hash as well as its content.
        """
        if not self.database.has_table("audit_dropped"):
            return 0  # the database comes from a release without this table
        return self.database.value("SELECT through FROM audit_dropped") or 0

    def require_hash(self, seq: int) -> None:
        """Raise UsageError if the leaf hash of record `seq` was removed."""
        if seq <= self.dropped_through:
            why = f"audit records up to {self.dropped_through} were removed; your export has them"
            raise UsageError(why, hint="akshi-node audit verify PATH")

    def hashes(self, level: int, start: int, count: int) -> list[bytes]:
        return stored_hashes(self.database, level, start, count)

    def tail(
        self,
        *,
        limit: int,
        wanted: AuditFilter | None = None,
        before: int | None = None,
        depth: int | None = None,
    ) -> list[tuple[int, AuditRecord]]:
        """Return the newest `limit` matching records with their sequence numbers, oldest first.

        Only sequence numbers below `before` are scanned, and at most `depth` of them.
        """
        wanted = wanted or AuditFilter()
        where, texts = wanted.in_sql()
        end = min(before or SEQ_MAX, self.size + 1)
        after = max(self.pruned_through, end - 1 - (end if depth is None else depth))
        found: list[tuple[int, AuditRecord]] = []
        for seq, data in self.database.execute(
            f"SELECT seq, record FROM audit WHERE seq > ? AND seq < ?{where} ORDER BY seq DESC",  # noqa: S608
            (after, end, *texts),
        ):
            record = AuditRecord.from_cbor(data)
            if wanted.covers(record):
                found.append((seq, record))
            if len(found) >= limit:
                break
        return found[::-1]

    def rows(self, first: int, last: int) -> Iterator[tuple[int, bytes, bytes, bytes]]:
        """Yield the raw rows of the audit records numbered `first` to `last`, inclusive.

        Each row is (sequence number, Merkle leaf hash, salt, encoded record).
        """
        sql = "SELECT seq, leaf, salt, record FROM audit WHERE seq BETWEEN ? AND ? ORDER BY seq"
        yield from self.database.execute(sql, (first, last))

    def kept(self, first: int, last: int) -> Iterator[StoredRecord]:
        """Yield the decoded audit records with sequence numbers `first` to `last`, inclusive."""
        for seq, leaf, salt, data in self.rows(first, last):
            record = AuditRecord.from_cbor(data) if data else None
            yield StoredRecord(seq, leaf, salt + data, record)

    def one(self, seq: int) -> StoredRecord:
        """Return the record `seq`.

        Raises:
            UsageError: there is no such record.
        """
        for kept in self.kept(seq, seq):
            return kept
        raise UsageError(f"audit record {seq} not found: the log has {self.size} records")

    def of_task(self, task_id: bytes) -> list[int]:
        """Return the numbers of the records about a task. This reads the whole log."""
        stored = self.kept(self.pruned_through + 1, self.size)
        return [kept.seq for kept in stored if kept.record and kept.record.task_id == task_id]

    def about(
        self, task_ids: Sequence[bytes], *, since_ms: int, until_ms: int, limit: int
    ) -> list[tuple[int, AuditRecord]]:
        """Return the first `limit` records for these tasks in a time range, oldest first."""
        if not task_ids:
            return []
        # A 32-byte ID does not occur by chance, so a match anywhere in a record refers to the task.
        has_id = " OR ".join(["instr(record, ?)"] * len(task_ids))
        rows = self.database.execute(
            # Placeholders only.
            f"SELECT seq, record FROM audit WHERE seq >= ? AND seq < ? AND ({has_id})"  # noqa: S608
            " ORDER BY seq LIMIT ?",
            (self._first_from(since_ms), self._first_from(until_ms + 1), *task_ids, limit),
        )
        return [(seq, AuditRecord.from_cbor(data)) for seq, data in rows]

    def _first_from(self, at_ms: int) -> int:
        """Find the first record at or after `at_ms`, assuming that timestamps never decrease."""
        low = self.pruned_through + 1
        high = self.size + 1
        while low < high:
            middle = (low + high) // 2
            data = self.database.value("SELECT record FROM audit WHERE seq = ?", (middle,))
            if AuditRecord.from_cbor(data).at_ms < at_ms:
                low = middle + 1
            else:
                high = middle
        return low

    def checkpoints(self) -> list[tuple[int, bytes]]:
        """Return (record count, signed text) for each audit log checkpoint, smallest first."""
        rows = self.database.rows("SELECT size, note FROM audit_checkpoints ORDER BY size")
        return [(size, note) for size, note in rows]

    def newest_checkpoint(self) -> bytes | None:
        found: bytes | None = self.database.value(
            "SELECT note FROM audit_checkpoints ORDER BY size DESC LIMIT 1"
        )
        return found

    def root(self, size: int) -> bytes:
        """Return the Merkle root of the first `size` records."""
        return tree_root(self, size)

    def check(self, public_key: bytes | None = None, *, against: bytes | None = None) -> list[str]:
        """Check every record, hash and checkpoint; return one line for each problem.

        Signatures are only checked if the node's `public_key` is given. `against` is an additional
        checkpoint, such as a copy from another machine.
        """
        return _Check(self, public_key).run(against)


def _pruned_by(data: bytes) -> tuple[int, int]:
    """Return how far the audit log was pruned, according to the encoded audit record `data`.

    The result is two sequence numbers: the last record whose content was deleted, and the last
    whose leaf hash was deleted as well. Both are 0 if `data` does not report a pruning.
    """
    if b"pruned" not in data:  # decoding takes 40 µs, and few records are about pruning
        return 0, 0
    record = AuditRecord.from_cbor(data)
    last = record.fact("subject").rpartition("-")[2]
    if record.event is not AuditEvent.PRUNED or not last.isdigit():
        return 0, 0
    dropped = record.fact("dropped")
    return int(last), int(dropped) if dropped.isdigit() else 0


class _Check:
    """The state of one verification pass over the entire log."""

    def __init__(self, reader: AuditReader, public_key: bytes | None) -> None:
        self._reader = reader
        self._public_key = public_key
        self._wrong: list[str] = []
        self._signed: dict[int, list[AuditCheckpoint]] = {}

    def run(self, against: bytes | None) -> list[str]:
        notes = [note for _, note in self._reader.checkpoints()]
        for note in [*notes, *([against] if against is not None else [])]:
            self._read(note)
        size = self._reader.size
        pruned = self._reader.pruned_through
        dropped = self._reader.dropped_through
        frontier = self._begin(dropped)
        leaves = list[bytes]()
        expected = dropped + 1
        reported = (0, 0)
        for seq, leaf, salt, data in self._reader.rows(expected, size):
            if seq != expected:
                self._add_problem(f"audit records {expected} to {seq - 1} are missing")
            if (data or seq > pruned) and leaf_hash(salt + data) != leaf:
                self._add_problem(f"audit record {seq} was changed")
            reported = max(reported, _pruned_by(data))
            leaves.append(leaf)
            expected = seq + 1
            # Hash the leaves in batches, but stop at every signed size to compare the roots.
            if len(leaves) < TILE_WIDTH and frontier.size + len(leaves) not in self._signed:
                continue
            frontier = frontier.extended(leaves)
            leaves = []
            self._check_roots(frontier)
            if len(self._wrong) >= _WRONG_MAX:
                return self._wrong
        if pruned > reported[0] or dropped > reported[1]:
            self._add_problem(
                f"records up to {pruned} were erased, but the log has no record of pruning them"
            )
        self._signed.pop(0, None)
        for missing in sorted(self._signed):
            self._add_problem(
                f"a checkpoint of {missing} records was signed, but the log has {size}"
            )
        self._check_tiles(size, dropped)
        return self._wrong

    def _begin(self, dropped: int) -> Frontier:
        """Return the Merkle tree state after the first `dropped` records, where checking starts.

        Those records have been deleted, so the state is rebuilt from the stored subtree hashes.
        """
        ranges = peak_ranges(dropped)
        peaks = (range_root(self._reader, start, start + count) for start, count in ranges)
        frontier = Frontier(dropped, tuple(peaks))
        for size in [size for size in self._signed if 0 < size < dropped]:
            del self._signed[size]
            self._add_problem(f"a checkpoint of {size} records can be checked only with an export")
        if dropped:
            self._check_roots(frontier)
        return frontier

    def _check_roots(self, frontier: Frontier) -> None:
        for checkpoint in self._signed.pop(frontier.size, ()):
            if checkpoint.root != frontier.root:
                self._add_problem(
                    f"the checkpoint of {checkpoint.size} records has a different root"
                )

    def _read(self, note: bytes) -> None:
        try:
            if self._public_key is None:
                checkpoint = checkpoint_of(note)
            else:
                checkpoint = AuditCheckpoint.open(note, self._public_key)
        except CommandFailed as failure:
            self._add_problem(str(failure))
        else:
            self._signed.setdefault(checkpoint.size, []).append(checkpoint)

    def _check_tiles(self, size: int, dropped: int) -> None:
        level = 1
        hashes = size >> TILE_BITS
        while hashes:
            for position in range(dropped >> TILE_BITS if level == 1 else 0, hashes):
                below = self._reader.hashes(level - 1, position << TILE_BITS, TILE_WIDTH)
                stored = self._reader.hashes(level, position, 1)
                if len(below) != TILE_WIDTH or stored != [root(below)]:
                    self._add_problem(
                        f"hash {position} of level {level} does not match its child hashes"
                    )
            level = level + 1
            hashes = hashes >> TILE_BITS

    def _add_problem(self, line: str) -> None:
        if len(self._wrong) < _WRONG_MAX:
            self._wrong.append(line)


def shown(seq: int, record: AuditRecord) -> AuditLine:
    """Convert a record and its sequence number to the JSON output format."""
    return {
        "seq": seq,
        "at_ms": record.at_ms,
        "until_ms": record.until_ms,
        "event": record.event.value,
        "agent": record.agent,
        "originator": record.originator,
        "task_id": record.task_id.hex(),
        "number": record.number,
        "function": record.function,
        "code": record.code,
        "detail": record.detail,
        "request_hash": record.request_hash.hex(),
        "count": record.count,
        "facts": dict(record.facts),
    }

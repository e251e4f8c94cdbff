"""Export the audit log as a tiled log (c2sp.org/tlog-tiles) or as a bundle.

    checkpoint                   the signed note covering the first N records
    tile/0/… tile/1/… …          hashes, 256 per file
    tile/entries/…               the entries (salt and record) of a level 0 tile
    tile/remaining/…             the same for a tile with pruned entries, which are empty

A bundle is an archive of these files, plus the node's DID and the verifier script. A single-task
bundle contains only that task's records, their proofs, and the envelopes that the two nodes signed:

    records.json                 records and proofs
    evidence/network             the network name, which every signature covers
    evidence/result.cbor         the RESULT, signed by the node that ran the task
    evidence/receipt.cbor        the RECEIPT for the result, signed by the task's sender
    evidence/other.cbor          a contradicting envelope, if any
"""

import base64
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.errors import UsageError
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.features.audit.reader import (
    AuditReader,
    checkpoint_of,
    origin_of,
    range_root,
    shown,
)
from akshi_mesh.features.audit.receipts import of_task
from akshi_mesh.features.audit.verify_audit import companions, place
from akshi_mesh.storage.archive import file_exists, pack
from akshi_mesh.storage.audit_log import SALT_BYTES, TILE_BITS, TILE_WIDTH
from identity.files import replace_file
from sync.merkle import consistency_path, inclusion_path
from sync.tasks.lists import find_tasks

LENGTH_BYTES: Final = 2
CHECKPOINT: Final = "checkpoint"
SELECTION: Final = "records.json"
VERIFIER: Final = "verify_audit.py"
TASK_ID_DIGITS: Final = 64
PREFIX_DIGITS_MIN: Final = 8

File = tuple[str, bytes]


# --- the tiled log --------------------------------------------------------------------------------


class Tile(NamedTuple):
    """A block of up to 256 consecutive hashes from one level of the audit log's Merkle tree.

    The block has `width` hashes, starting at index `number` * 256 of `level`.
    """

    level: int
    number: int
    width: int

    @property
    def place(self) -> str:
        return place(self.number, self.width)

    @property
    def name(self) -> str:
        return f"tile/{self.level}/{self.place}"


def tiles_of(size: int) -> Iterator[Tile]:
    """Yield each tile (block of hashes) of a Merkle tree with `size` leaves, lowest level first."""
    level = 0
    while hashes := size >> (level * TILE_BITS):
        for number in range(-(-hashes // TILE_WIDTH)):
            yield Tile(level, number, min(TILE_WIDTH, hashes - number * TILE_WIDTH))
        level += 1


def entry_bundle(entries: Sequence[bytes]) -> bytes:
    """Concatenate audit log entries for export, each prefixed with its big-endian length."""
    return b"".join(len(entry).to_bytes(LENGTH_BYTES, "big") + entry for entry in entries)


def log_files(reader: AuditReader, note: bytes) -> Iterator[File]:
    """Yield the files of an audit log export, up to the signed checkpoint `note`.

    The checkpoint's own file comes last.
    """
    size = checkpoint_of(note).size
    for tile in tiles_of(size):
        start = tile.number * TILE_WIDTH
        hashes = reader.hashes(tile.level, start, tile.width)
        if not hashes and tile.level == 0 and start < reader.dropped_through:
            continue  # these files only exist in an earlier export
        yield tile.name, b"".join(hashes)
        if tile.level == 0:
            rows = reader.rows(start + 1, start + tile.width)
            entries = [salt + data for _, _, salt, data in rows]
            # The standard does not allow empty (pruned) entries, so partly pruned tiles go to a
            # separate directory.
            if any(entries):
                kind = "entries" if all(entries) else "remaining"
                yield f"tile/{kind}/{tile.place}", entry_bundle(entries)
    yield CHECKPOINT, note


def export_directory(reader: AuditReader, note: bytes, directory: Path) -> int:
    """Export the audit log as Merkle tree tiles in `directory`. Return how many files were written.

    If the directory has an older export of the same log, update it.

    Raises:
        UsageError: the directory has other files.
    """
    before = directory / CHECKPOINT
    if before.exists():
        if checkpoint_of(before.read_bytes()).origin != checkpoint_of(note).origin:
            raise file_exists(directory)
    elif directory.exists() and any(directory.iterdir()):
        raise file_exists(directory)
    written = 0
    for name, data in log_files(reader, note):
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, data, mode=0o666, is_durable=False)  # too many files to fsync each
        written += 1
    return written


def note_exported(note: bytes, path: Path) -> None:
    """Save the checkpoint `note` at `path`, to record how much of the audit log was exported.

    The log's size limit only removes records that this checkpoint covers.
    """
    with suppress(OSError):  # the home may be read-only; then nothing is removed
        path.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(path, note, mode=0o666)


# --- proofs ---------------------------------------------------------------------------------------


def proof(reader: AuditReader, seq: int, size: int) -> dict[str, object]:
    """Return audit record `seq` with its Merkle inclusion proof for the first `size` records.

    Raises:
        UsageError: there is no such record among the first `size`.
    """
    if not 1 <= seq <= size:
        raise UsageError(f"audit record {seq} not found: the log has {size} records")
    reader.require_hash(seq)
    path = inclusion_path(partial(range_root, reader), seq - 1, size)
    kept = reader.one(seq)
    return {
        "seq": seq,
        "entry": _base64(kept.entry),
        "leaf": _base64(kept.leaf),
        "proof": list(map(_base64, path)),
    }


def growth(reader: AuditReader, old_size: int, size: int) -> dict[str, object]:
    """Return the consistency proof from `old_size` to `size` records (RFC 9162 §2.1.4).

    Raises:
        UsageError: the log has fewer than `old_size` records.
    """
    if not 1 <= old_size <= size:
        raise UsageError(f"audit record {old_size} not found: the log has {size} records")
    if old_size % TILE_WIDTH:
        reader.require_hash(old_size)
    path = consistency_path(partial(range_root, reader), old_size, size)
    return {
        "from": old_size,
        "from_root": _base64(reader.root(old_size)),
        "to": size,
        "proof": list(map(_base64, path)),
    }


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


# --- bundles --------------------------------------------------------------------------------------


def selection(reader: AuditReader, note: bytes, seqs: Iterable[int]) -> list[File]:
    """Return the files of an audit bundle that holds only the records numbered `seqs`.

    Each record comes with its inclusion proof for the signed checkpoint `note`.

    Raises:
        UsageError: the checkpoint does not cover one of the records.
    """
    size = checkpoint_of(note).size
    records = [proof(reader, seq, size) for seq in seqs]
    return [(SELECTION, json.dumps(records, indent=1).encode()), (CHECKPOINT, note)]


def task_files(reader: AuditReader, note: bytes, task: str, *, network: str) -> list[File]:
    """Return the files of an audit bundle with one task's records, proofs and signed receipts.

    `task` is the task's ID or a unique prefix of it. `note` is a signed checkpoint of the log.

    Raises:
        UsageError: `task` is not a valid ID, or the checkpoint covers no record of that task.
    """
    try:
        # A full ID finds the records even after the task itself was deleted.
        is_whole = len(task) == TASK_ID_DIGITS
        found = [bytes.fromhex(task)] if is_whole else find_tasks(reader.database, task)
    except ValueError:
        found = []
    task_id = found[0] if len(found) == 1 and len(task) >= PREFIX_DIGITS_MIN else b""
    size = checkpoint_of(note).size
    seqs = [seq for seq in reader.of_task(task_id) if seq <= size] if task_id else []
    if not seqs:
        raise UsageError(
            f"no audit records found for task {task[:80]!r}", hint="akshi-node task list"
        )
    evidence: list[File] = []
    for held in of_task(reader.database, task_id):
        named = (("result", held.result), ("receipt", held.receipt), ("other", held.other))
        evidence += [(f"evidence/{name}.cbor", data) for name, data in named if data]
    if evidence:
        evidence.insert(0, ("evidence/network", network.encode()))
    return [*selection(reader, note, seqs), *evidence]


def write_bundle(path: Path, files: Iterable[File], *, public_key: bytes, at_s: int) -> int:
    """Archive the audit log `files` with the node's DID and a verifier script, at `path`.

    Return the size of the archive in bytes.

    Raises the same errors as `pack`.
    """
    more = [
        *companions(origin_of(public_key), public_key).items(),
        (VERIFIER, (Path(__file__).parent / VERIFIER).read_bytes()),
    ]
    return pack(path, (*more, *files), at_s=at_s)


# --- records as JSON ------------------------------------------------------------------------------


class ExportedRecord(AuditLine):
    """An audit record with the inputs of its leaf hash, SHA-256(0x00 ‖ salt ‖ record)."""

    leaf: str
    salt: str
    record: str


def exported(
    reader: AuditReader, *, agent: str | None, since_ms: int | None, until_ms: int | None
) -> Iterator[ExportedRecord]:
    """Yield the unpruned records that match the agent and time range. None matches anything."""
    for kept in reader.kept(reader.pruned_through + 1, reader.size):
        record = kept.record
        if (
            record is not None
            and (agent is None or record.agent == agent)
            and (since_ms is None or record.until_ms >= since_ms)
            and (until_ms is None or record.at_ms < until_ms)
        ):
            salt = kept.entry[:SALT_BYTES]
            data = kept.entry[SALT_BYTES:]
            line = shown(kept.seq, record)
            yield {**line, "leaf": kept.leaf.hex(), "salt": salt.hex(), "record": data.hex()}

"""Append to the audit log: one table of the node's database, and the Merkle tree over it.

A row holds the record, a salt, and the leaf hash over both. So a record can be deleted later while
the tree still proves that the record existed. Each record is inserted in the transaction of the
action that it describes: if the record cannot be stored, the action does not happen.

Every 256th record also writes the hash over its tile. No part of the tree is kept in memory, so a
transaction that fails leaves nothing to undo.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING

from sandbox.audit import DURABLE, URGENT, AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sync.errors import (
    DatabaseDamaged,
    StorageUnavailable,
    StoreError,
    StoreFull,
    StoreUnreadable,
)
from sync.merkle import leaf_hash, root
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.process.disk_reserve import DiskReserve

SCHEMA = (
    """
CREATE TABLE IF NOT EXISTS audit (
    seq INTEGER PRIMARY KEY,
    leaf BLOB NOT NULL,
    salt BLOB NOT NULL,
    record BLOB NOT NULL
) STRICT
""",
    # Each row is the hash over 256 hashes of the level below, from `position` * 256 on.
    """
CREATE TABLE IF NOT EXISTS audit_tiles (
    level INTEGER NOT NULL,
    position INTEGER NOT NULL,
    hash BLOB NOT NULL,
    PRIMARY KEY (level, position)
) STRICT, WITHOUT ROWID
""",
    # Signed checkpoints. Peers may hold any of them, so none is ever changed.
    """
CREATE TABLE IF NOT EXISTS audit_checkpoints (
    size INTEGER PRIMARY KEY,
    at_ms INTEGER NOT NULL,
    note BLOB NOT NULL
) STRICT
""",
    # The salts and records up to `through` are deleted.
    """
CREATE TABLE IF NOT EXISTS audit_pruned (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    through INTEGER NOT NULL
) STRICT
""",
    # The rows up to `through`, a multiple of 256, are deleted; the hashes over their tiles stay.
    """
CREATE TABLE IF NOT EXISTS audit_dropped (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    through INTEGER NOT NULL
) STRICT
""",
    # See `features/audit/true_ages.py`.
    """
CREATE TABLE IF NOT EXISTS audit_clock (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    boot TEXT NOT NULL,
    boot_ms INTEGER NOT NULL,
    wall_ms INTEGER NOT NULL,
    first INTEGER NOT NULL,
    from_ms INTEGER NOT NULL,
    high_ms INTEGER NOT NULL,
    behind_first INTEGER NOT NULL
) STRICT
""",
    # The clock jumped by `by_ms` after it had dated the records `first` to `last`. `from_ms` is the
    # earliest time that it showed for them.
    """
CREATE TABLE IF NOT EXISTS audit_clock_steps (
    number INTEGER PRIMARY KEY,
    first INTEGER NOT NULL,
    last INTEGER NOT NULL,
    from_ms INTEGER NOT NULL,
    by_ms INTEGER NOT NULL
) STRICT
""",
)
SALT_BYTES = 16
TILE_BITS = 8
TILE_WIDTH = 1 << TILE_BITS
HIGH = ("tier", "high")


@contextlib.contextmanager
def as_store_error() -> Iterator[None]:
    """If the block raises `AuditUnavailable` due to a `StoreError`, raise that cause instead."""
    try:
        yield
    except AuditUnavailable as unavailable:
        if isinstance(unavailable.__cause__, StoreError):
            raise unavailable.__cause__ from unavailable
        raise


@contextlib.contextmanager
def refuse_without_storage(code: FaultCode = FaultCode.UNAVAILABLE) -> Iterator[None]:
    """Fail the agent's call with the error `code` if the block cannot access the node's storage.

    The cause is logged. Database corruption is not caught, and stops the node.

    Raises:
        PortRefused: The storage could not be read or written.
    """
    try:
        yield
    except (StorageUnavailable, StoreUnreadable) as error:
        import structlog  # imported lazily, to keep commands fast

        structlog.get_logger().error("store.trouble", why=str(error), hint=error.hint)
        raise PortRefused(code, "the node cannot write to its disk") from error


@dataclass(eq=False, repr=False)
class AuditLog:
    """Appends records to the node's audit log, and maintains the Merkle tree over them."""

    database: Database
    _: KW_ONLY
    draw: Callable[[int], bytes]
    wall_ms: Callable[[], int]
    reserve: DiskReserve | None = None
    cleaned: Callable[[str], str] = str  # redacts secrets from a string

    def note(
        self,
        event: AuditEvent,
        *,
        subject: str,
        code: str = "",
        detail: str = "",
        agent: str = "",
        facts: Iterable[tuple[str, str]] = (),
    ) -> None:
        """Append a record of a change to trust, secrets, spending, approvals or agents.

        Call this before making the change, in the same transaction if there is one. `subject` is
        what changed, such as a DID or a secret's name. `code` is the outcome, as listed in
        docs/spec/audit.md. `detail` is truncated to 256 characters. Never put a secret's value or a
        message body into `facts`.

        Raises:
            AuditUnavailable: The record could not be stored, so the change must not be made.
        """
        self.record(
            AuditRecord.of_change(
                at_ms=self.wall_ms(),
                event=event,
                agent=agent,
                code=code,
                detail=detail,
                facts=(("subject", subject), *facts),
            )
        )

    def record(self, *records: AuditRecord) -> None:
        """Append `records` atomically, joining the open transaction if there is one.

        Raises:
            AuditUnavailable: The records could not be stored, so their actions must not happen.
        """
        values: list[bytes] = []
        fsync = False
        for record in records:
            salt = self.draw(SALT_BYTES)
            data = record.without_secrets(self.cleaned).to_cbor()
            values += (leaf_hash(salt + data), salt, data)
            fsync = fsync or record.event in DURABLE or HIGH in record.facts
        try:
            try:
                if records:
                    self._append(values, fsync=fsync)
            except StoreFull:
                is_urgent = all(record.event in URGENT for record in records)
                if self.reserve is None or not is_urgent or self.database.in_transaction:
                    raise
                with self.reserve.lent():
                    self._append(values, fsync=fsync)
        except DatabaseDamaged:
            raise  # the store is damaged and must not be used any more
        except StoreError as failure:
            raise AuditUnavailable(why=str(failure)) from failure

    def _append(self, values: list[bytes], *, fsync: bool) -> None:
        """Insert audit rows from a flat list of (leaf, salt, record) values."""
        count = len(values) // 3
        marks = ", ".join(["(?, ?, ?)"] * count)
        with self.database.joined(fsync=fsync):
            self.database.execute(f"INSERT INTO audit (leaf, salt, record) VALUES {marks}", values)  # noqa: S608
            seq = self.database.last_row
            # `seq` is the last of the `count` new rows. If its offset in the tile is below `count`,
            # this batch completed a tile, which needs its hash. If that fails, the next `_grow`
            # catches up.
            if seq & (TILE_WIDTH - 1) < count:
                with self.database.transaction():
                    self._grow(seq)

    def _grow(self, size: int) -> None:
        """Extend the stored Merkle tree to cover an audit log of `size` records.

        This stores the root of each newly completed tile, which is a group of TILE_WIDTH hashes.
        """
        level = 1
        hashes = size >> TILE_BITS
        while hashes:
            known = self.database.value(
                "SELECT coalesce(max(position), -1) + 1 FROM audit_tiles WHERE level = ?", (level,)
            )
            for position in range(known, hashes):
                below = stored_hashes(self.database, level - 1, position << TILE_BITS, TILE_WIDTH)
                self.database.execute(
                    "INSERT INTO audit_tiles VALUES (?, ?, ?)", (level, position, root(below))
                )
            level = level + 1
            hashes = hashes >> TILE_BITS


def stored_hashes(database: Database, level: int, start: int, count: int) -> list[bytes]:
    """Return `count` hashes from one level of the audit log's Merkle tree, from index `start`.

    Level 0 holds the leaf hashes.
    """
    if level == 0:
        sql = "SELECT leaf FROM audit WHERE seq > ? AND seq <= ? ORDER BY seq"
        rows = database.rows(sql, (start, start + count))
    else:
        sql = (
            "SELECT hash FROM audit_tiles WHERE level = ? AND position >= ? AND position < ?"
            " ORDER BY position"
        )
        rows = database.rows(sql, (level, start, start + count))
    return [row[0] for row in rows]

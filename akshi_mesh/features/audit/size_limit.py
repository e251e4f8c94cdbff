"""Keep the audit log within `[audit] keep`. Spec: docs/spec/audit.md, "Removing".

Records are removed in whole tiles of 256, along with their leaf hashes. Each tile's hash is
retained. Only exported records are removed: the export command saves its checkpoint in a file.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.audit.reader import AuditReader, checkpoint_of
from akshi_mesh.features.audit.receipts import ReceiptStore
from akshi_mesh.storage.audit_log import TILE_WIDTH, AuditLog
from sandbox.audit import AuditEvent, AuditRecord
from sync.keep import Keep

ROW_BYTES: Final = 64  # per-row overhead: sequence number, leaf hash, salt and header
COUNTED_A_TURN: Final = 8_192  # records counted per step
REMOVED_A_TURN: Final = 4 * TILE_WIDTH


def note_pruned(log: AuditLog, first: int, through: int, *, dropped: int) -> None:
    """Write an audit record stating that the records `first` to `through` were pruned.

    `dropped` is the number of records at the start of the log whose leaf hashes are also gone.
    """
    facts = [("dropped", str(dropped))] if dropped else []
    log.note(AuditEvent.PRUNED, subject=f"{first}-{through}", facts=facts)


@dataclass(eq=False, repr=False)
class SizeLimit:
    """Tracks the size of the audit log and removes its oldest exported records."""

    log: AuditLog
    receipts: ReceiptStore
    _: KW_ONLY
    exported_path: Path
    keep: Keep | None

    def __post_init__(self) -> None:
        self._reader = AuditReader(self.log.database)
        self._bytes = self._counted = 0  # `_bytes` covers the records up to `_counted`
        self._pruned = -1  # the value of `pruned_through` at the last count

    def warnings(self) -> Iterator[str]:
        """Yield a warning if the log is too large and cannot shrink until it is exported."""
        if self._surplus() > 0 and self._exported() < self._reader.dropped_through + TILE_WIDTH:
            yield (
                f"the audit log is larger than {self.keep}, but records must be exported "
                "before they can be removed: akshi-node audit export DIRECTORY"
            )

    def turn(self) -> bool:
        """Do one batch of measuring or shrinking the audit log. Return True if more may remain.

        Raises:
            StoreError, AuditUnavailable: the node cannot write to its disk; nothing was removed.
        """
        if self.keep is None:
            return False
        reader = self._reader
        first = reader.dropped_through
        if self._pruned != reader.pruned_through:
            # Age-based pruning changed the row sizes, so count again from the start.
            self._bytes = 0
            self._counted = first
            self._pruned = reader.pruned_through
        size = reader.size
        end = min(size, self._counted + COUNTED_A_TURN)
        self._bytes = self._bytes + self._bytes_of(self._counted, end)
        self._counted = end
        if end < size or self._surplus() <= 0:
            return end < size
        through = first
        freed = 0
        last = min(self._exported(), first + REMOVED_A_TURN)
        while through + TILE_WIDTH <= last and freed < self._surplus():
            freed += self._bytes_of(through, through + TILE_WIDTH)
            through += TILE_WIDTH
        if through > first:
            self._remove(first, through)
            self._bytes = self._bytes - freed
            self._pruned = reader.pruned_through
        return through > first

    def _surplus(self) -> int:
        return 0 if self.keep is None else self._bytes - self.keep.size_bytes

    def _bytes_of(self, after: int, through: int) -> int:
        sql = "SELECT total(length(record) + ?) FROM audit WHERE seq > ? AND seq <= ?"
        return int(self.log.database.value(sql, (ROW_BYTES, after, through)))

    def _exported(self) -> int:
        """Return the number of exported records, or 0 if the export does not match this log."""
        reader = self._reader
        with suppress(OSError, CommandFailed):
            note = checkpoint_of(self.exported_path.read_bytes())
            is_here = reader.dropped_through <= note.size <= reader.size
            if is_here and reader.root(note.size) == note.root:
                return note.size
        return 0

    def _remove(self, first: int, through: int) -> None:
        database = self.log.database
        pruned = max(through, self._reader.pruned_through)
        last = database.value("SELECT record FROM audit WHERE seq = ?", (through,))
        with database.transaction():
            note_pruned(self.log, first + 1, pruned, dropped=through)
            database.execute("DELETE FROM audit WHERE seq <= ?", (through,))
            database.execute("DELETE FROM audit_checkpoints WHERE size < ?", (through,))
            database.execute("INSERT OR REPLACE INTO audit_pruned VALUES (1, ?)", (pruned,))
            database.execute("INSERT OR REPLACE INTO audit_dropped VALUES (1, ?)", (through,))
            if last:  # otherwise age-based pruning already removed the receipts
                self.receipts.prune_oldest(AuditRecord.from_cbor(last).at_ms, 2 * REMOVED_A_TURN)

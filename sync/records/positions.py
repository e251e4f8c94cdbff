"""Issue and check the positions among a journal's changes of records, and list those changes."""

import hashlib
from typing import Final

from sync.errors import UnknownPosition
from sync.journal.feed import Position
from sync.journal.tables.arrivals import RUN_BYTES
from sync.record_tables import SALT_ROW
from sync.records.index import RecordIndex

RUNS_MAX: Final = 10_000  # for each journal; a node that starts every day needs 27 years for these


def last_change(index: RecordIndex) -> int:
    sql = "SELECT max(change) FROM journal_records WHERE journal = ?"
    return int(index.database.value(sql, (index.journal,)) or 0)


def issue_position(index: RecordIndex, run: bytes) -> Position:
    """Return the position after the last change. Flush the transaction before giving it out.

    A restore or a power cut makes the node number other changes alike, so a position also names a
    run of the node that has reached its number. `journal remove` does the same within a run, and
    leaves a salt that gives the run a new name.
    """
    database = index.database
    last = last_change(index)
    sql = "SELECT run FROM journal_record_runs WHERE journal = ? AND last = ?"
    issuer = database.value(sql, (index.journal, last)) if last else b""
    if issuer is None:
        salt = database.value(sql, (index.journal, SALT_ROW)) or b""
        named = b"records" + run + salt + index.journal.encode()
        issuer = hashlib.sha256(named).digest()[:RUN_BYTES]
        _note_run(index, issuer, last)
    return Position(issuer, last)


def _note_run(index: RecordIndex, run: bytes, last: int) -> None:
    database = index.database
    row = (index.journal, run, last)
    database.execute(
        "UPDATE journal_record_runs SET last = ?3 WHERE journal = ?1 AND run = ?2", row
    )
    if database.changes():
        return
    database.execute("INSERT INTO journal_record_runs VALUES (?, ?, ?)", row)
    database.execute(
        "DELETE FROM journal_record_runs WHERE journal = ?1 AND last > 0 AND last <= (SELECT last"
        " FROM journal_record_runs WHERE journal = ?1 ORDER BY last DESC LIMIT 1 OFFSET ?2)",
        (index.journal, RUNS_MAX),
    )


def check_position(index: RecordIndex, text: str) -> Position:
    """Parse a position, where "" is the beginning. Raises UnknownPosition."""
    position = Position.parse(text)
    sql = "SELECT 1 FROM journal_record_runs WHERE journal = ? AND run = ? AND last >= ?"
    if position and (not text or index.database.value(sql, (index.journal, *position))):
        return position
    why = (
        "it is not a position of these records, or this node was restored or repaired since, "
        "or the journal was removed"
    )
    error = UnknownPosition(index.journal, text, why, is_malformed=position is None)
    error.hint = "discard your copy of the records, and watch them from the start"
    raise error


def changes_after(index: RecordIndex, number: int, limit: int) -> list[tuple[int, str]]:
    """Return the number of the last change and the ID of each record that has changed since."""
    sql = (
        "SELECT change, id FROM journal_records WHERE journal = ? AND change > ? ORDER BY 1 LIMIT ?"
    )
    return index.database.rows(sql, (index.journal, number, limit))

"""Select records from the index: by their fields, or by what has changed since a position."""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from sync.errors import UnknownPosition
from sync.journal.content import canonical_json
from sync.journal.feed import Position
from sync.journal.tables.arrivals import RUN_BYTES
from sync.records.index import RecordIndex
from sync.sql import SqlConnection

SortKey = tuple[str | float, str]  # the value that a record is sorted by, and its ID
# Names are compared with the keys from `json_each`, so none is ever read as a JSON path. A missing
# field sorts first. A cursor holds the value, so only the start of a long text counts.
_SORT_VALUE: Final = """coalesce((
    SELECT iif(typeof(f.value) = 'text', substr(f.value, 1, 200), f.value)
    FROM json_each(r.value) f WHERE f.key = ?2), -9e999)"""
_MATCHES: Final = """r.journal = ?1 AND r.value IS NOT NULL AND has_conflicts >= ?3 AND NOT EXISTS (
    SELECT 1 FROM json_each(?4) w LEFT JOIN json_each(r.value) f ON f.key = w.key
    WHERE f.value IS NOT w.value
    OR replace(f.type, 'real', 'integer') != replace(w.type, 'real', 'integer'))"""
_IN_RANGES: Final = """(?5 IS NULL OR EXISTS (
    SELECT 1 FROM journal_patches p CROSS JOIN journal_logs l ON l.id = p.log
    CROSS JOIN json_each(?5, '$."' || lower(hex(l.key)) || '"') span
    WHERE record = r.number AND seq >= span.value ->> 0 AND seq < span.value ->> 1))"""


class RecordQuery(NamedTuple):
    """Selects and sorts the visible records of a journal.

    Attributes:
        order_by: A field, or empty to sort by ID.
        where: The values that fields must have, as canonical JSON.
        ranges: The JSON {LOG: [[START, STOP]]}, to select records with a patch in these ranges.
    """

    journal: str
    order_by: str = ""
    conflicts: bool = False
    where: str = "{}"
    ranges: str | None = None
    is_descending: bool = False

    def scan(self, database: SqlConnection, after: SortKey | None, limit: int) -> list[SortKey]:
        """Return the next matches. This may read every record, so call it in a thread."""
        beyond, direction = ("<", "DESC") if self.is_descending else (">", "ASC")
        value = "0"
        start = f"r.id {beyond} ?7"
        order = f"r.id {direction}"
        if self.order_by:
            value = _SORT_VALUE
            start = f"(sorted, r.id) {beyond} (?6, ?7)"
            order = f"sorted {direction}, {order}"
        return database.rows(
            f"SELECT {value} AS sorted, r.id FROM journal_records r WHERE {_MATCHES}"  # noqa: S608
            f" AND {_IN_RANGES} AND {start if after else 'true'} ORDER BY {order} LIMIT ?8",
            (*self[:5], *(after or (0, "")), limit),
        )

    def count_deleted(self, database: SqlConnection) -> int:
        """Count the deleted records with a patch in `ranges`. Call it in a thread."""
        sql = (
            "SELECT count(*) FROM journal_records r WHERE r.journal = ?1"  # noqa: S608
            f" AND r.value IS NULL AND NOT (stale OR is_oversized) AND {_IN_RANGES}"
        )
        return int(database.value(sql, self[:5]))

    def key_of(self, rows: Callable[..., Iterable[Any]], info: Mapping[str, Any]) -> Any:
        """Return (sort value or None,) if the `RecordInfo` matches. `rows` runs SQL on no table."""
        sql = (
            f"SELECT nullif({_SORT_VALUE}, -9e999)"  # noqa: S608
            f" FROM (SELECT ?1 AS journal, ?5 AS value, ?6 AS has_conflicts) r WHERE {_MATCHES}"
        )
        record = (canonical_json(info["value"]), bool(info["conflicts"]))
        return next(iter(rows(sql, (*self[:4], *record))), None)

    def matches(self, database: SqlConnection, record_id: str) -> bool:
        """Return whether a record still has the fields and conflicts for which `scan` chose it."""
        sql = f"SELECT 1 FROM journal_records r WHERE {_MATCHES} AND r.id = ?5"  # noqa: S608
        return bool(database.value(sql, (*self[:4], record_id)))


def issue_position(index: RecordIndex, run: bytes) -> Position:
    """Return the position after the last change. Flush the transaction before giving it out.

    A restore or a power cut makes the node number other changes alike, so a position also names a
    run of the node that has reached its number.
    """
    database = index.database
    sql = "SELECT max(change) FROM journal_records WHERE journal = ?"
    last = database.value(sql, (index.journal,)) or 0
    sql = "SELECT run FROM journal_record_runs WHERE journal = ? AND last = ?"
    issuer = database.value(sql, (index.journal, last)) if last else b""
    if issuer is None:
        issuer = hashlib.sha256(b"records" + run + index.journal.encode()).digest()[:RUN_BYTES]
        sql = "REPLACE INTO journal_record_runs VALUES (?, ?, ?)"
        database.execute(sql, (index.journal, issuer, last))
    return Position(issuer, last)


def check_position(index: RecordIndex, text: str) -> Position:
    """Parse a position, where "" is the beginning. Raises UnknownPosition."""
    position = Position.parse(text)
    sql = "SELECT 1 FROM journal_record_runs WHERE journal = ? AND run = ? AND last >= ?"
    if position and (not text or index.database.value(sql, (index.journal, *position))):
        return position
    why = "it is not a position of these records, or this node was restored or repaired since"
    error = UnknownPosition(index.journal, text, why, is_malformed=position is None)
    error.hint = "discard your copy of the records, and watch them from the start"
    raise error


def changes_after(index: RecordIndex, number: int, limit: int) -> list[tuple[int, str]]:
    """Return the number of the last change and the ID of each record that has changed since."""
    sql = (
        "SELECT change, id FROM journal_records WHERE journal = ? AND change > ? ORDER BY 1 LIMIT ?"
    )
    return index.database.rows(sql, (index.journal, number, limit))

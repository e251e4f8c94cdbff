"""List one node's entries in the order in which they arrived here, for the owner to review.

A thief chooses his entries' timestamps and IDs, and a fork can hide them from
reads. He cannot change what had already arrived, so this order is the owner's best evidence. Unlike
the feed, it includes every stored entry. These queries can read a whole journal, so a node runs
them in its reader's thread.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Iterator
from typing import Final, NamedTuple

from sync.journal.entry import EntryPlace, is_erasures
from sync.sql import SqlConnection

_AUTHORS: Final = "(SELECT ?1 UNION SELECT author FROM journal_attestations WHERE node = ?1)"
# An entry arrives again when an accepted fork unhides it, so only its first arrival counts. One
# that a fork has hidden from the start has no arrival, and comes last.
_IN_ORDER: Final = f"""
WITH logs AS (
    SELECT id, key FROM journal_logs
    WHERE author IN {_AUTHORS} AND journal = (SELECT id FROM journal_names WHERE name = ?2)
)
SELECT key, seq FROM (
    SELECT key, seq, a.last - a.stop + seq AS number FROM logs
    CROSS JOIN journal_arrivals a ON a.log = logs.id
    CROSS JOIN journal_entries e ON e.log = logs.id AND seq >= a.start AND seq < a.stop
    UNION ALL SELECT key, seq, NULL FROM logs CROSS JOIN journal_entries e ON e.log = logs.id
) GROUP BY key, seq ORDER BY min(number) NULLS LAST, key, seq
"""
_ARRIVAL: Final = """
SELECT ?3 >= min(visible, size), (
    SELECT wall_ms FROM journal_marks WHERE journal = ?1 AND after <= (
        SELECT iif(?3 < stop, last - stop + ?3, NULL) FROM journal_arrivals
        WHERE log = l.id AND start <= ?3 ORDER BY start DESC LIMIT 1
    ) ORDER BY after DESC, id DESC LIMIT 1
) FROM journal_logs l WHERE key = ?2
"""


class EntryArrival(NamedTuple):
    """`at_ms` is up to an hour before the arrival (see `arrival_times.py`), or None if unknown."""

    is_hidden_by_fork: bool
    at_ms: int | None


def places_by_arrival(database: SqlConnection, journal: str, node: bytes) -> Iterator[EntryPlace]:
    """Yield the places of the stored entries that `node` and its agents wrote to `journal`."""
    return map(EntryPlace._make, database.execute(_IN_ORDER, (node, journal)))


def arrival_of(database: SqlConnection, journal: str, place: EntryPlace) -> EntryArrival:
    is_hidden, at_ms = database.row(_ARRIVAL, (journal, *place)) or (False, None)
    return EntryArrival(bool(is_hidden), at_ms)


def journals_written_by(database: SqlConnection, node: bytes) -> list[str]:
    """Return the journals in which an entry of `node` or one of its agents is stored."""
    rows = database.rows(
        "SELECT DISTINCT name FROM journal_logs l CROSS JOIN journal_names n ON n.id = l.journal"
        f" WHERE author IN {_AUTHORS} AND EXISTS (SELECT 1 FROM journal_entries WHERE log = l.id)"
        " ORDER BY name",
        (node,),
    )
    return [name for (name,) in rows if not is_erasures(name)]

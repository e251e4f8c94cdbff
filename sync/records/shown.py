"""Turn rows of `journal_records` into records as one reader is shown them.

Every key, sum and cursor is computed from these records, and never from a stored value. Otherwise
a `prefix` condition would reveal a redacted secret one character at a time.
"""

import json
from collections.abc import Iterable, Iterator
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple

from sync.journal.redaction import Redaction, SortedMembers
from sync.sql import SqlConnection

COLUMNS: Final = "r.number, r.id, r.value, r.change, r.has_conflicts"
# The names of a row's sets as a JSON array, or null. The paths lead to the accumulators in
# `MergedRecord.dump`, and to their latest operations. `instr` spares most rows the parsing.
SET_NAMES: Final = """iif(instr(state, '"members"'), (
    SELECT json_group_array(a.key) FROM json_each(state, '$[2]') a
    WHERE a.value -> '$[2][2].members' NOT NULL), NULL)"""
# Each call of the parser or the redactor has a high fixed cost, but a page needs only a few rows.
_BATCH_CHARS: Final = 8 << 10


class StoredRow(NamedTuple):
    """The `COLUMNS` of a visible record."""

    number: int
    id: str
    value: str
    change: int
    has_conflicts: bool


def shown_id(redaction: Redaction, record_id: str, number: int) -> str:
    """Return an ID as it is shown. The record's `number` keeps a redacted ID unique."""
    shown = redaction.data(record_id)
    return record_id if shown == record_id else f"{shown}\x01{number}"


def with_sets(fields: dict[str, Any], set_names: str | None) -> dict[str, Any]:
    """Mark the `SET_NAMES` among a row's fields, so that their redacted members are shown last."""
    for name in json.loads(set_names) if set_names else ():
        if isinstance(fields[name], list):
            fields[name] = SortedMembers(fields[name])
    return fields


def shown_rows(
    database: SqlConnection, rows: Iterable[tuple[Any, ...]], redaction: Redaction
) -> Iterator[tuple[StoredRow, str, dict[str, Any]]]:
    """Yield each row with its `shown_id` and its redacted fields."""
    for batch in _batches(map(StoredRow._make, rows)):
        values = json.loads(f"[{','.join(row.value for row in batch)}]")
        texts = (f"{encode_basestring(row.id)}\n{row.value}" for row in batch)
        has_secret = bool(redaction.fingerprint) and redaction.finds_in_text("\n".join(texts))
        for row, fields in zip(batch, values, strict=True):
            if has_secret:
                sql = f"SELECT {SET_NAMES} FROM journal_records WHERE number = ?"  # noqa: S608
                marked = with_sets(fields, database.value(sql, (row.number,)))
                yield row, shown_id(redaction, row.id, row.number), redaction.data(marked)
            else:
                yield row, row.id, fields


def _batches(rows: Iterable[StoredRow]) -> Iterator[list[StoredRow]]:
    batch = []
    chars = 0
    for row in rows:
        batch.append(row)
        chars += len(row.id) + len(row.value)
        if chars >= _BATCH_CHARS:
            yield batch
            batch = []
            chars = 0
    yield batch

"""Select records from the index: by their fields, or by what has changed since a position."""

import hashlib
import heapq
import json
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, NamedTuple, Self

from sync.errors import UnknownPosition
from sync.journal.content import canonical_json
from sync.journal.feed import Position
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.tables.arrivals import RUN_BYTES
from sync.records.index import RecordIndex
from sync.sql import SqlConnection

SORTED_CHARS: Final = 200  # a cursor holds the value, so only the start of a long text counts
_IDS_AT_ONCE: Final = 2_048  # searched for secrets in one step, which takes about 1 ms
_SEARCHED_CHARS: Final = 32 << 10  # of values, likewise
_RUN_MATCHES: Final = 2_048  # sorted in one call, during which the event loop cannot run
_IN_RANGES: Final = """(?2 IS NULL OR EXISTS (
    SELECT 1 FROM journal_patches p CROSS JOIN journal_logs l ON l.id = p.log
    CROSS JOIN json_each(?2, '$."' || lower(hex(l.key)) || '"') span
    WHERE record = r.number AND seq >= span.value ->> 0 AND seq < span.value ->> 1))"""


class SortKey(NamedTuple):
    """A record's place in a list. `id` comes from `RecordQuery.key_id`."""

    is_text: bool
    value: str | float
    id: str

    @classmethod
    def of(cls, value: Any, key_id: str) -> Self:
        """Sort missing values first, then numbers and booleans, then everything else as text."""
        if value is None:
            return cls(is_text=False, value=-math.inf, id=key_id)
        if isinstance(value, int | float):
            return cls(is_text=False, value=+value, id=key_id)  # the sign turns True into 1
        text = value if isinstance(value, str) else canonical_json(value)
        return cls(is_text=True, value=text[:SORTED_CHARS], id=key_id)

    @property
    def json_value(self) -> str | float | None:
        return None if self.value == -math.inf else self.value


Match = tuple[SortKey, str]  # with the record's stored ID
_Row = tuple[int, str, str, str]  # a record's number, ID, queried fields, and whole value if needed


@dataclass(frozen=True, slots=True)
class RecordQuery:
    """Selects and sorts the visible records of a journal, as `redaction` shows them.

    SQLite only supplies the rows. It cannot redact, and it rounds integers beyond 64 bits.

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
    redaction: Redaction = NO_REDACTION
    _wanted: dict[str, Any] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_wanted", json.loads(self.where))

    def key_of(self, info: Mapping[str, Any], key_id: str) -> SortKey | None:
        """Return the key of a redacted `RecordInfo` if it matches, apart from `ranges`."""
        if self.conflicts and not info["conflicts"]:
            return None
        return self._key_of(info["value"], key_id)

    def _key_of(self, fields: Mapping[str, Any], key_id: str) -> SortKey | None:
        for name, wanted in self._wanted.items():
            if not _is_equal(fields.get(name), wanted):
                return None
        return SortKey.of(fields.get(self.order_by), key_id)

    def key_id(self, record_id: str, number: int) -> str:
        """Return the ID as it is shown. The record's `number` keeps a redacted ID unique."""
        shown = self.redaction.data(record_id)
        return record_id if shown == record_id else f"{shown}\x01{number}"

    def follows(self, key: SortKey, other: SortKey) -> bool:
        return key < other if self.is_descending else key > other

    def scan(self, database: SqlConnection, after: SortKey | None, limit: int) -> list[Match]:
        """Return the next matches. This may read every record, so call it in a thread."""
        has_secret_id = self._has_secret_id(database)
        if not (self.order_by or has_secret_id):  # the rows are in order already
            return list(islice(self._matches(database, after, has_secret_id=False), limit))
        matches = self._matches(database, None, has_secret_id=has_secret_id)
        if after is not None:
            matches = (match for match in matches if self.follows(match[0], after))
        return self._first(matches, limit)

    def _first(self, matches: Iterator[Match], limit: int) -> list[Match]:
        """Return the first `limit` in order. One long sort would hold the GIL until it ends."""
        runs: list[list[Match]] = []
        while True:
            run = sorted(islice(matches, _RUN_MATCHES), reverse=self.is_descending)
            runs.append(run)
            if not run or len(runs) * _RUN_MATCHES > 4 * limit:  # this bounds the memory
                runs = [list(islice(heapq.merge(*runs, reverse=self.is_descending), limit))]
            if not run:
                return runs[0]

    def _has_secret_id(self, database: SqlConnection) -> bool:
        sql = (
            "SELECT max(id), json_group_array(id) FROM"
            " (SELECT id FROM journal_records WHERE journal = ? AND id > ? ORDER BY id LIMIT ?)"
        )
        last = "" if self.redaction.fingerprint else None
        while last is not None:
            ((last, ids),) = database.rows(sql, (self.journal, last, _IDS_AT_ONCE))
            if self.redaction.finds_in_text(ids):
                return True
        return False

    def _matches(
        self, database: SqlConnection, after: SortKey | None, *, has_secret_id: bool
    ) -> Iterator[Match]:
        """Yield the matches whose stored IDs follow `after`'s stored ID, in stored ID order."""
        beyond, direction = ("<", "DESC") if self.is_descending else (">", "ASC")
        start = f"id {beyond} ?4" if after else "?4 IS NULL"
        names = {*self._wanted, *filter(None, [self.order_by])}
        fields, parameters = _projection(names, first_parameter=5)
        whole = "value" if names and self.redaction.fingerprint else "''"
        rows = database.execute(
            f"SELECT number, id, {fields}, {whole} FROM journal_records r"  # noqa: S608
            f" WHERE journal = ?1 AND value IS NOT NULL AND {_IN_RANGES}"
            f" AND has_conflicts >= ?3 AND {start} ORDER BY id {direction}",
            (self.journal, self.ranges, self.conflicts, after and after.id, *parameters),
        )
        for batch in _batches(rows):
            has_secret = self.redaction.finds_in_text("\n".join(row[-1] for row in batch))
            shown = json.loads(f"[{','.join(row[2] for row in batch)}]")
            for (number, record_id, _, stored), values in zip(batch, shown, strict=True):
                is_redacted = has_secret and self.redaction.finds_in_text(stored)
                seen = self.redaction.data(json.loads(stored)) if is_redacted else values
                key_id = self.key_id(record_id, number) if has_secret_id else record_id
                if key := self._key_of(seen, key_id):
                    yield key, record_id

    def changed(
        self, database: SqlConnection, since: int, numbers: range, limit: int
    ) -> list[tuple[int, str, bool]]:
        """Return the first records among `numbers` whose last change is after the change `since`.

        Each has its number, its ID, and whether it has a patch in `ranges`. Call this in a thread.
        """
        return database.rows(
            f"SELECT number, id, {_IN_RANGES} FROM journal_records r WHERE number IN"  # noqa: S608
            " (SELECT number FROM journal_records INDEXED BY journal_records_change"
            " WHERE journal = ?1 AND change > ?3 AND number >= ?4 AND number < ?5"
            " ORDER BY number LIMIT ?6) ORDER BY number",
            (self.journal, self.ranges, since, numbers.start, numbers.stop, limit),
        )

    def count_deleted(self, database: SqlConnection) -> int:
        """Count the deleted records with a patch in `ranges`. Call it in a thread."""
        sql = (
            "SELECT count(*) FROM journal_records r WHERE r.journal = ?1"  # noqa: S608
            f" AND r.value IS NULL AND NOT (stale OR is_oversized) AND {_IN_RANGES}"
        )
        return int(database.value(sql, (self.journal, self.ranges)))


def _projection(names: set[str], first_parameter: int) -> tuple[str, list[str]]:
    """Return SQL for a JSON object with a record's fields `names`, and its parameters.

    Parsing only these fields saves most of a scan's time. The operator -> keeps a number's digits.
    """
    if not all(name.isprintable() and not {'"', "\\"} & set(name) for name in names):
        return "value", []  # a JSON path cannot spell every name
    numbers = range(first_parameter, first_parameter + len(names))
    members = ", ".join(f"""?{n}, value -> ('$."' || ?{n} || '"')""" for n in numbers)
    return f"json_object({members})", list(names)


def _batches(rows: Iterable[_Row]) -> Iterator[list[_Row]]:
    """Group rows, because each call of the parser or the redactor has a high fixed cost."""
    batch: list[_Row] = []
    chars = 0
    for row in rows:
        batch.append(row)
        chars += len(row[1]) + len(row[2]) + len(row[3])
        if chars >= _SEARCHED_CHARS:
            yield batch
            batch = []
            chars = 0
    yield batch


def _is_equal(value: Any, wanted: Any) -> bool:
    """Compare numbers exactly and by value, and arrays and objects by their JSON."""
    if value != wanted:
        return False
    if isinstance(wanted, dict | list):
        return canonical_json(value) == canonical_json(wanted)
    return isinstance(value, bool) == isinstance(wanted, bool)


def last_change(index: RecordIndex) -> int:
    sql = "SELECT max(change) FROM journal_records WHERE journal = ?"
    return int(index.database.value(sql, (index.journal,)) or 0)


def issue_position(index: RecordIndex, run: bytes) -> Position:
    """Return the position after the last change. Flush the transaction before giving it out.

    A restore or a power cut makes the node number other changes alike, so a position also names a
    run of the node that has reached its number.
    """
    database = index.database
    last = last_change(index)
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

"""Paginate the groups of a `count` or `sum` query. Spec: docs/spec/queries.md §3.

The node keeps no state between two pages, so it computes all groups again for each page, and
returns one slice of them. Records can change in between. If a record moves from a group on one page
to a group on another, the caller would count it twice or not at all.

The cursor lets the node detect that. It has three parts:

- A hash of the query, so that the cursor of another query is refused.
- A hash of all groups returned so far, with their totals.
- The sort key of the last group, after which the next page starts.

For each page, the node hashes the earlier groups again, and sets `has_changed` if the hash differs.
The caller then starts over (`GroupCollector` in the SDK). If no page sets `has_changed`, the pages
together equal a snapshot taken at the last page.
"""

import base64
import hashlib
import json
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from sync.errors import JournalError
from sync.journal.content import canonical_json
from sync.records.groups import GroupPlace, place_of

PAGE_GROUPS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 256 << 10  # of JSON
GroupTotal = tuple[list[Any], Any]


@dataclass(frozen=True, slots=True)
class GroupPaging:
    """Selects which groups a response contains. Raises JournalError.

    A caller that passes neither `limit` nor `after` would not notice a cursor, so it gets all
    groups or an error.
    """

    min_count: int = 1
    limit: int | None = None
    after: str | None = None

    def __post_init__(self) -> None:
        for name, number in (("min_count", self.min_count), ("limit", self.limit)):
            if number is not None and number < 1:
                raise JournalError(f"invalid {name} {number}: expected at least 1")

    def page(self, totals: Sequence[GroupTotal], question: object) -> dict[str, Any]:
        """Return the response fields for the sorted `totals`. `question` identifies the query."""
        digest = _digest([question, self.min_count])
        start = 0
        has_changed = False
        if self.after:
            earlier, place = _parse_cursor(self.after, digest)
            start = bisect_right(totals, place, key=lambda total: place_of(total[0]))
            has_changed = _digest(totals[:start]) != earlier
        end = self._end(totals, start)
        if self.limit is None and not self.after:
            if end < len(totals) or len(canonical_json(totals).encode()) > PAGE_BYTES_MAX:
                raise _too_many(len(totals))
            return {"groups": totals}
        after = None
        if end < len(totals):
            last = [(key.hex(), text) for key, text in place_of(totals[end - 1][0])]
            cursor = json.dumps([digest, _digest(totals[:end]), last])
            after = base64.urlsafe_b64encode(cursor.encode()).decode()
        return {"groups": totals[start:end], "after": after, "has_changed": has_changed}

    def _end(self, totals: Sequence[GroupTotal], start: int) -> int:
        """Return the index at which a page ends. Its first group may exceed the byte limit."""
        stop = min(len(totals), start + min(self.limit or PAGE_GROUPS_MAX, PAGE_GROUPS_MAX))
        size_bytes = 1  # two brackets, minus the comma that is counted for the last group
        for index in range(start, stop):
            size_bytes += len(canonical_json(totals[index]).encode()) + 1
            if size_bytes > PAGE_BYTES_MAX and index > start:
                return index
        return stop


ALL_GROUPS: Final = GroupPaging()


def _digest(data: object) -> str:
    return hashlib.sha256(json.dumps(data).encode()).hexdigest()[:32]


def _parse_cursor(text: str, digest: str) -> tuple[object, GroupPlace]:
    """Return the hash of the earlier groups, and the sort key of the last one."""
    why = "it is not the `after` of a page of groups"
    with suppress(ValueError, TypeError, RecursionError):
        of_query, earlier, last = json.loads(base64.urlsafe_b64decode(text))
        if of_query == digest:
            return earlier, [(bytes.fromhex(key), str(spelling)) for key, spelling in last]
        why = "it belongs to another query"
    raise JournalError(
        f"could not continue after this cursor: {why}",
        hint="repeat the query unchanged with its own cursor, or start again without `after`",
    )


def _too_many(count: int) -> JournalError:
    why = f"the groups exceed {PAGE_BYTES_MAX >> 10} KiB"
    if count > PAGE_GROUPS_MAX:
        why = f"there are more than {PAGE_GROUPS_MAX:,} groups"
    return JournalError(
        f"could not return all groups in one answer: {why}",
        hint="pass `limit` to get pages, or `min_count` to leave out the small groups",
    )

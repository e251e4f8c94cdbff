"""Read a record's patches for display, which is cheaper than parsing them for a merge."""

import json
from typing import Any, Final, NamedTuple

from sync.journal.content import PATCH_MARK, has_file
from sync.journal.entry import Entry, wall_of
from sync.records.index import MERGED_BYTES_MAX, RecordIndex
from sync.records.patch import DELETED, Patch

# The last column is true if the patch is known to be well formed: it has already been merged, and
# its record has no malformed patch.
_PATCHES: Final = """
SELECT arrival, l.key, p.seq, author, e.time, data, arrival <= merged AND NOT malformed
FROM journal_records r CROSS JOIN journal_patches p ON record = number
CROSS JOIN journal_entries e USING (log, seq) CROSS JOIN journal_logs l ON l.id = p.log
WHERE r.journal = ? AND r.id = ? AND arrival > ? ORDER BY arrival"""


class ShownPatch(NamedTuple):
    """A well-formed patch. `values` is decoded JSON, and is empty for a delete."""

    place: str
    author: bytes
    originator: str
    at_ms: int
    values: dict[str, Any]
    is_file: bool
    is_delete: bool
    applied: list[str]
    by: str | None


class ShownPatches(NamedTuple):
    """Consecutive patches. `size_bytes` includes the malformed ones that were skipped."""

    patches: list[ShownPatch]
    size_bytes: int
    after: int | None


def shown_patches(index: RecordIndex, record_id: str, after: int) -> ShownPatches:
    """Return the next patches of a record, whose ID is valid, in the order of their arrival."""
    patches: list[ShownPatch] = []
    size_bytes = 0
    rows = index.database.execute(_PATCHES, (index.journal, record_id, after))
    for arrival, log, seq, author, time, data, is_checked in rows:
        if size_bytes >= MERGED_BYTES_MAX:
            return ShownPatches(patches, size_bytes, after)
        size_bytes += len(data)
        after = arrival
        text = Entry.field_of(data, "text")
        if not is_checked and Patch.parse(text) is None:
            continue
        fields = json.loads(text)
        # `applied` and `by` need only the names of the values, so those are not encoded again.
        patch = Patch(fields["rank"], fields["set"], fields["seen"])
        is_delete = DELETED in patch.values  # no other patch may have that name
        shown = ShownPatch(
            place=f"{log.hex()}:{seq}",
            author=author,
            originator=Entry.field_of(data, "originator").removesuffix(PATCH_MARK),
            at_ms=wall_of(time),
            values={} if is_delete else fields["set"],
            is_file=has_file(text),
            is_delete=is_delete,
            applied=patch.applied,
            by=patch.by,
        )
        patches.append(shown)
    return ShownPatches(patches, size_bytes, None)

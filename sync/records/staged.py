"""Show records as a task sees them, with its staged patches. The mock host shares this module.

A staged patch has no log yet. It is merged as part of the log `STAGED`, and so names the agent's
real log in `seen`, like any other.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from sync.errors import RecordRefused
from sync.journal.content import EntryFile
from sync.journal.tables.agent_records import IS_PATCH
from sync.records.changes import check_by, check_id
from sync.records.index import RecordIndex, RecordRow, Steps, finish, merge_until
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import BATCH, Patch
from sync.records.updates import change_request
from sync.records.writing import ChangeRequest, PlannedWrite
from sync.sql import SqlConnection

STAGED: Final = "staged"
Json = dict[str, Any]
_PATCHES: Final = (
    "FROM journal_staged INDEXED BY journal_staged_patches"
    f" WHERE {IS_PATCH} AND journal = ? AND author = ?"
)


class TaskIndex(RecordIndex):
    """A journal's records, with the patches that a subclass returns from `staged`."""

    # The last record whose staged patches were late: its row, those patches and its dumped state.
    _remerged: tuple[RecordRow, list[PlacedPatch], str] | None = None

    def staged(self, record_id: str) -> list[PlacedPatch]:
        raise NotImplementedError

    def refresh(self, record_ids: Sequence[str]) -> Steps[None]:
        """For the first record, also do in steps the merge that `merged` would do at once."""
        yield from super().refresh(record_ids)
        while late := next(filter(self._needs_remerge, record_ids[:1]), None):
            key = (self.row(late), self.staged(late))
            record = yield from merge_until(partial(self._pages_after, late, key[1]), None)
            self._remerged = (*key, record.dump())
            yield from super().refresh(record_ids)

    def _needs_remerge(self, record_id: str) -> bool:
        if not self.staged(record_id) or self.row(record_id).is_oversized:
            return False
        return not self._with_staged(record_id).is_exact

    def merged(self, record_id: str) -> MergedRecord:
        record = self._with_staged(record_id)
        if record.is_exact:
            return record
        pages = partial(self._pages_after, record_id, self.staged(record_id))
        return finish(merge_until(pages, None))

    def _with_staged(self, record_id: str) -> MergedRecord:
        record = super().merged(record_id)
        staged = self.staged(record_id)
        if self._remerged and self._remerged[:2] == (self.row(record_id), staged):
            return MergedRecord.load(self._remerged[2])
        for placed in staged:
            record.add(placed)
        return record

    def _all_pages(self, record_id: str) -> Iterator[list[PlacedPatch]]:
        return self._pages_after(record_id, self.staged(record_id))

    def _pages_after(
        self, record_id: str, staged: list[PlacedPatch]
    ) -> Iterator[list[PlacedPatch]]:
        yield staged
        yield from self.pages(record_id)

    def replay(self, record_id: str, until: str) -> Steps[MergedRecord]:
        """Find a version among all combinations of earlier arrivals and earlier staged patches."""
        staged = self.staged(record_id)
        record = yield from super().replay(record_id, until)
        while staged and record.version != until:
            record = yield from merge_until(partial(self._pages_after, record_id, staged), until)
            staged = staged[:-1]
        return record


def write_info(journal: str, write: PlannedWrite) -> Json:
    """Return the API's `WriteInfo` for a write whose `record` has its staged patches."""
    fields = sorted(name for patch in write.patches if not patch.is_delete for name in patch.values)
    info = {"id": write.id, "journal": journal, "version": write.record.version, "fields": fields}
    return info | {"places": [], "is_repeat": False, "is_erased": False}


def staged_patch(nonce: bytes, text: str) -> PlacedPatch:
    patch = Patch.parse(text)
    assert patch is not None, "this node wrote it"
    return PlacedPatch(STAGED, int.from_bytes(nonce), patch)


def write_request(update: Json, describe: Callable[[Json], EntryFile]) -> ChangeRequest:
    """Convert an agent's update. `describe` finds an upload. Raises JournalError."""
    files = {name: describe(source) for name, source in update["files"].items()}
    if update["delete"]:
        by = check_by(update["by"])
        return ChangeRequest(check_id(update["id"]), None, update["version"], by=by)
    return change_request({**update, "fields": update["fields"] | files})


def files_written_back(write: PlannedWrite, given: Mapping[str, object]) -> dict[str, str]:
    """Return, by field, the place of each file that `write` repeats and that is not `given`."""
    return {
        name: next(old.place for old in write.record.plain_writes(name) if old.value == value)
        for patch in write.patches
        for name, value in patch.values.items()
        if value.is_file and name not in given
    }


def patch_info(placed: PlacedPatch, author: str = "", at_ms: int = 0) -> Json:
    """Return the API's `PatchInfo` for a patch that is not in a node's log."""
    log, seq, patch = placed
    info = {
        "place": f"{log}:{seq}",
        "author": author,
        "writer": author,
        "originator_name": "",
        "at_ms": at_ms,
        "values": {} if patch.is_delete else json.loads(str(patch))["set"],
        "is_file": any(value.is_file for value in patch.values.values()),
        "is_delete": patch.is_delete,
    }
    if patch.by is not None:
        info["by"] = patch.by
    return info | {"applied": patch.applied} if patch.applied else info


def conflict_info(refusal: RecordRefused) -> Json:
    why = f"{refusal}; {refusal.hint}"
    return {"conflict": {"why": why, "reason": refusal.reason, "fields": refusal.fields}}


def staged_patches(
    database: SqlConnection, journal: str, author: bytes, task_id: bytes, record_id: str
) -> list[tuple[bytes, str]]:
    sql = f"SELECT nonce, text {_PATCHES} AND task = ? AND tag = ? ORDER BY number, part"
    return database.rows(sql, (journal, author, task_id, record_id))


def staged_record_ids(
    database: SqlConnection, journal: str, author: bytes, task_id: bytes, after: str, *, limit: int
) -> list[tuple[str]]:
    sql = f"SELECT DISTINCT tag {_PATCHES} AND task = ? AND tag > ? ORDER BY tag LIMIT ?"
    return database.rows(sql, (journal, author, task_id, after, limit))


def has_staged_batch(database: SqlConnection, task_id: bytes, journal: str) -> bool:
    sql = (
        f"SELECT 1 FROM journal_staged WHERE task = ? AND journal = ? AND {IS_PATCH}"  # noqa: S608
        f" AND text -> '$.seen.{BATCH}' NOT NULL LIMIT 1"
    )
    return bool(database.value(sql, (task_id, journal)))


def other_task_on(
    database: SqlConnection, journal: str, author: bytes, task_id: bytes, record_id: str
) -> bytes | None:
    """Return a task other than `task_id` that has staged a patch of the record."""
    sql = f"SELECT task {_PATCHES} AND task <> ? AND tag = ?"
    found: bytes | None = database.value(sql, (journal, author, task_id, record_id))
    return found

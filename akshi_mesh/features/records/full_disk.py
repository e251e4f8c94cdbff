"""Read records while node.db cannot be written.

A read first indexes the patches that have arrived, and that is a write. If it fails, the read is
repeated as on a stopped node: on a read-only connection, with an index in memory.

The triggers that purge an erased value do not reach that index. So it is thrown away, together with
any answer that came from it, as soon as the stored entries change.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from akshi_mesh.features.journal.operations import Note
from sync.errors import StorageUnavailable
from sync.journal.tables.lookups import entry_totals

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService
    from akshi_mesh.features.records.service import RecordService


@dataclass(eq=False, repr=False)
class FullDiskReads:
    """Keeps the index in memory between the reads of one outage, such as the pages of an export."""

    records: RecordService
    with_temporary_index: Callable[[JournalService], RecordService]
    _fallback: RecordService | None = field(default=None, init=False)
    _state: object = field(default=None, init=False)  # of the entries that `_fallback` has indexed

    async def read[AnswerT: Any](
        self, ask: Callable[[RecordService], Awaitable[AnswerT]]
    ) -> AnswerT:
        """Call `ask` with the node's service, or else with one that writes nothing."""
        journals = self.records.journals
        while True:
            if self._fallback and self._state != self._entries_state():
                self._fallback = None
            try:
                return await ask(self.records)
            except StorageUnavailable as error:
                if journals.mesh is None or journals.database.in_memory:
                    raise
                note = Note(text=f"records may be out of date: {error}", hint=error.hint)
            state = self._entries_state()
            if self._fallback is None or state != self._state:
                reader = journals.database.reader()
                stopped = replace(journals, database=reader, mesh=None, keepers=None)
                self._fallback = self.with_temporary_index(stopped)
                self._state = state
            answer = await ask(self._fallback)
            if state == self._entries_state():
                answer["notes"].append(note)
                return answer

    def _entries_state(self) -> object:
        return entry_totals(self.records.journals.database)

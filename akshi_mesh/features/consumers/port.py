"""Serve `task.entries`, by encoding a consumer's batch in pages."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from akshi_mesh.features.consumers.outcomes import BatchOutcomes
from identity import cbor
from identity.keys import Did
from sandbox.call_report import CallReport
from sandbox.capabilities.entries import page_response
from sandbox.errors import ActFailed, FaultCode
from sandbox.hostcall import TEXT_BYTES_MAX
from sync.errors import StorageUnavailable
from sync.journal.consumers import count_of, slice_of
from sync.journal.content import FILES_MARK, PATCH_MARK, content_of
from sync.journal.engine import JournalEngine
from sync.journal.entry import EntryPlace, wall_of
from sync.journal.redaction import NO_REDACTION, Redaction
from sync.journal.tables.handled import REPORTS, EntryRange

PAGE_ENTRIES_MAX: Final = 1_024  # takes about 10 ms
PAGE_BYTES_MAX: Final = 512 << 10  # leaves room for ordinary escapes in a host call's result


class ConsumerAdapter:
    """Implements the sandbox's `ConsumerPort`."""

    def __init__(
        self,
        journals: JournalEngine,
        outcomes: BatchOutcomes | None = None,
        redaction: Callable[[], Redaction] = lambda: NO_REDACTION,
    ) -> None:
        self._redaction = redaction
        self._outcomes = outcomes or BatchOutcomes(journals.consumers)
        self._consumers = journals.consumers

    def page(
        self,
        task_id: bytes,
        journal: str,
        start: int,
        *,
        is_bare: bool = False,
        is_legacy: bool = False,
        is_redacted: bool = True,
    ) -> str:
        consumer = self._consumers.of_task(task_id)
        if consumer is None or consumer.journal != journal:
            why = f"this task was not started by a consumer of the journal {journal!r}"
            raise ActFailed(FaultCode.INVALID, why)
        ranges = slice_of(consumer.batch, start, PAGE_ENTRIES_MAX)
        if self._consumers.remaining(consumer, ranges) != ranges:
            raise ActFailed(FaultCode.UNAVAILABLE, "some of this task's entries were removed")
        if ranges and ranges[0].log == REPORTS:
            handled = self._consumers.handled
            erased = handled.erased(consumer.name, journal, ranges[0].start, ranges[-1].stop)
            end = start + count_of(ranges)
            page = {"place": list(map(str, erased)), "text": []}
            return page_response(
                page, end if end < count_of(consumer.batch) else None, is_bare=is_bare
            )
        authors, entries = self._read(ranges)
        if not entries:
            raise ActFailed(FaultCode.INVALID, f"this task has no entry at {start}")
        places = [str(EntryPlace(log, seq)) for log, *span in ranges for seq in range(*span)]
        while True:
            end = start + len(entries)
            next_start = end if end < count_of(consumer.batch) else None
            columns = (
                _stored_columns(authors, entries)
                if is_legacy
                else _columns(authors, entries, places)
            )
            if is_redacted:
                written = columns.keys() & {"tag", "text", "extras"}
                columns |= self._redaction().data({name: columns[name] for name in written})
            response = page_response(columns, next_start, is_bare=is_bare)
            if len(response.encode()) <= TEXT_BYTES_MAX:
                return response
            entries = entries[: len(entries) // 2]

    def _read(self, ranges: Sequence[EntryRange]) -> tuple[list[bytes], list[Any]]:
        """Return the author and the fields of each entry, up to `PAGE_BYTES_MAX`."""
        authors = []
        encoded = []
        size_bytes = 0
        for part in ranges:
            author = self._consumers.aside.author_of(part.log)
            for data in self._consumers.read(part):
                authors.append(author)
                encoded.append(data)
                size_bytes += len(data)
                if size_bytes >= PAGE_BYTES_MAX:
                    return authors, cbor.loads_checked(encoded)
        return authors, cbor.loads_checked(encoded)

    def report_of(self, task_id: bytes) -> CallReport | None:
        consumer = self._consumers.of_task(task_id)
        return None if consumer is None else self._outcomes.report_of(consumer)

    def note_received(self, task_id: bytes) -> None:
        self._consumers.received.add(task_id)

    def note_effect(self, task_id: bytes, *, changes: int = 0, has_spent: bool = False) -> None:
        try:
            if has_spent and (consumer := self._consumers.of_task(task_id)) and consumer.changes:
                self._outcomes.report_of(consumer).has_paid_late = True
            self._consumers.note_effect(task_id, changes=changes, has_spent=has_spent)
        except StorageUnavailable as error:
            raise ActFailed(FaultCode.UNAVAILABLE, "the node's disk cannot be written") from error


def _columns(
    authors: Sequence[bytes], entries: Sequence[Any], places: Sequence[str]
) -> dict[str, object]:
    """Turn entries into columns, which a guest decodes much faster than one object per entry.

    The numbers are the keys of `Entry.encode`.
    """
    entries = list(entries)
    extras = []
    for index, entry in enumerate(entries):
        if entry[3].endswith((PATCH_MARK, FILES_MARK)):
            content = content_of(entry[3], entry[4], entry[5])
            entries[index] = {**entry, 3: content.originator, 5: content.text}
            extras.append((index, content.extras()))
    return _stored_columns(authors, entries) | {"place": places[: len(entries)], "extras": extras}


def _stored_columns(authors: Sequence[bytes], entries: Sequence[Any]) -> dict[str, object]:
    """Return the columns of release 0.9. A replay compares their hash, so they must not change."""
    writers: dict[tuple[bytes, str], int] = {}
    indexes = [
        writers.setdefault((author, entry[3]), len(writers))
        for author, entry in zip(authors, entries, strict=False)
    ]
    return {
        "id": [entry[2].hex() for entry in entries],
        "at_ms": [wall_of(entry[1]) for entry in entries],
        "tag": [entry[4] for entry in entries],
        "text": [entry[5] for entry in entries],
        "writer": indexes,
        "writers": [(str(Did(author)), originator) for author, originator in writers],
    }

"""The lines that erased and undone patches leave in a record's history."""

import json
from typing import Final

from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.records.operations import UndoneInfo, UndoneLine
from identity.keys import Did
from sync.journal.entry import Entry, EntryPlace, wall_of
from sync.journal.tables.bin import BinTable
from sync.journal.tree.view import HistoryLine, TreeView
from sync.records.patch import Patch

# A thief can write any number of patches, so a history has only the values of the latest.
VALUES_MAX: Final = 100
PAGE_LINES: Final = 100  # for an agent, whose memory is small


def undone_patches(
    reader: JournalReader, journal: str, record_id: str, *, with_values: bool
) -> list[UndoneInfo]:
    lines = TreeView(reader.database).history(journal, record_id)
    values_from = len(lines) - VALUES_MAX if with_values else len(lines)
    return [
        _describe(reader, line, with_values=number >= values_from)
        for number, line in enumerate(lines)
    ]


def undone_page(
    reader: JournalReader, journal: str, record_id: str, after: str
) -> tuple[list[UndoneInfo], str | None]:
    """Return the lines after the cursor `after`, without values, and the next cursor if any."""
    lines = TreeView(reader.database).history(journal, record_id)
    rest = [line for line in lines if _cursor(line) > after]
    page = [_describe(reader, line, with_values=False) for line in rest[:PAGE_LINES]]
    return page, _cursor(rest[PAGE_LINES - 1]) if len(rest) > PAGE_LINES else None


def undone_lines(reader: JournalReader, journal: str, after: str | None) -> list[UndoneLine]:
    """Return the next lines of all records, with their values. Only the owner may see those."""
    place = EntryPlace.parse(after) if after else None
    return [
        UndoneLine(id=record_id, **_describe(reader, line, with_values=True))
        for record_id, line in TreeView(reader.database).lines_after(journal, place, PAGE_LINES)
    ]


def _cursor(line: HistoryLine) -> str:
    """Return a text that sorts as the lines do."""
    return f"{line.time:016x}{line.place.log.hex()}{line.place.seq:016x}"


def _describe(reader: JournalReader, line: HistoryLine, *, with_values: bool) -> UndoneInfo:
    info = UndoneInfo(
        place=str(line.place),
        author=str(Did(line.author)),
        writer=reader.writer_of(line.author),
        at_ms=wall_of(line.time),
        outcome="undone" if line.is_cut else "erased",
        decider=reader.writer_of(line.decider),
    )
    # The bin may have an erased patch too, but no read shows anything of that.
    data = BinTable(reader.database).entry(line.place) if line.is_cut else None
    text = None if data is None else Entry.parse(data).text
    if text is not None and (patch := Patch.parse(text)):
        if patch.by is not None:
            info["by"] = patch.by
        if with_values:
            info["values"] = json.loads(text)["set"]
            info["applied"] = patch.applied
    return info

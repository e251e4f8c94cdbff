"""The lines that erased and undone patches leave in a record's history."""

import json
from typing import Final

from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.records.operations import UndoneInfo
from identity.keys import Did
from sync.journal.entry import Entry, wall_of
from sync.journal.tree.view import TreeView
from sync.records.patch import Patch

# A thief can write any number of patches, so a history has only the latest lines and values.
LINES_MAX: Final = 5_000
VALUES_MAX: Final = 100


def undone_patches(
    reader: JournalReader, journal: str, record_id: str, *, with_values: bool
) -> list[UndoneInfo]:
    lines = TreeView(reader.database).history(journal, record_id)[-LINES_MAX:]
    found = []
    for number, line in enumerate(lines):
        info = UndoneInfo(
            place=str(line.place),
            author=str(Did(line.author)),
            writer=reader.writer_of(line.author),
            at_ms=wall_of(line.time),
            outcome="undone" if line.is_cut else "erased",
            decider=reader.writer_of(line.decider),
        )
        text = None if line.data is None else Entry.parse(line.data).text
        if text is not None and (patch := Patch.parse(text)):
            if patch.by is not None:
                info["by"] = patch.by
            if with_values and number >= len(lines) - VALUES_MAX:
                info["values"] = json.loads(text)["set"]
                info["applied"] = patch.applied
        found.append(info)
    return found

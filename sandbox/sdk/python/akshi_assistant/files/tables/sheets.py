"""Read the rows of a file through the node's document reader."""

import akshi
from akshi_assistant.errors import NotCalled
from akshi_assistant.files.tables.layout import Row
from akshi_assistant.files.tables.quotes import problem
from akshi_values import Json, Note

# A larger table is refused. These fit into the 64 MiB that a Python agent has by default.
ROWS_MAX = 20_000
CHARS_MAX = 4_000_000
# The reader's warnings have no codes (docs/spec/reader.md), so only their remedies tell them apart.
# With these, the total is given along with the warning. Any other warning, such as for a damaged
# sheet, refuses the file. A test compares these prefixes with the reader's text.
_TOLERATED_REMEDIES = (
    "save it as UTF-8",  # the encoding is uncertain
    "save it as PDF",  # pictures and embedded files were skipped
    "save it as xlsx",  # formats, comments or very many repetitions of a cell were skipped
    "open it in a spreadsheet",  # formulas have no stored results
)


def read(file: str | Json) -> tuple[dict[str, list[Row]], list[str]]:
    """Return the rows of each sheet by its name, and the reader's warnings.

    Raises:
        NotCalled: The file is over `ROWS_MAX` or `CHARS_MAX`, or could not be read completely.
        Fault: The node refused to read the file.
    """
    sheets: dict[str, list[Row]] = {}
    warnings: dict[str, None] = {}  # an ordered set
    type_lists: dict[str, list[str]] = {}  # rows with the same types share a list, to save memory
    after: str | None = ""
    chars = 0
    while after is not None:
        batch = akshi._ask_reader(file, {"after": after, "as": "cells"})
        for note in (Note(**raw_note) for raw_note in batch["notes"]):
            if not note.remedy.startswith(_TOLERATED_REMEDIES):
                raise problem("the table could not be read completely", str(note))
            warnings[f"Warning: {note}"] = None
        for section in batch["sections"]:
            text = section.get("text", "")
            types = section.get("types", "")
            if types not in type_lists:
                type_lists[types] = types.split("\t")
                chars += len(types)
            field_count = len(type_lists[types]) if batch["kind"] in ("csv", "text") else None
            row = Row(text.split("\t"), type_lists[types], field_count)
            sheets.setdefault(section.get("heading", ""), []).append(row)
            chars += len(text)
        if chars > CHARS_MAX or sum(map(len, sheets.values())) > ROWS_MAX:
            raise NotCalled(
                f"the table exceeds {ROWS_MAX} rows or {CHARS_MAX} characters; split it"
            )
        after = batch["next"]
    return sheets, list(warnings)

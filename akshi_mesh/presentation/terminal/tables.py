"""Lay out a table in columns, or as one record per row if the terminal is too narrow."""

from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from akshi_mesh.presentation.escape import width_of
from akshi_mesh.presentation.terminal.styled_text import (
    ScreenRow,
    Style,
    TextRun,
    text_of,
    usual_width,
    wrap_words,
)

GAP: Final = 2  # spaces between columns
COLUMN_WIDTH_MIN: Final = 12  # narrower columns would split ordinary words
LABEL_WIDTH_MAX: Final = 60  # a longer header is shown once, instead of in every record

type Cells = Sequence[ScreenRow]


def table_rows(
    table: Sequence[Cells], right_aligned: Sequence[bool], width: int
) -> list[ScreenRow]:
    """Return rows of at most `width` columns for `table`, whose first entry is the header."""
    natural = [
        max(width_of(text_of(cell)) for cell in column) for column in zip(*table, strict=True)
    ]
    room = width - GAP * (len(natural) - 1)
    for limit in range(min(room, max(*natural, COLUMN_WIDTH_MIN)), COLUMN_WIDTH_MIN - 1, -1):
        if sum(min(limit, column) for column in natural) <= room:
            rows = _columns(table, right_aligned, limit)
            # Padding assumes the usual widths, so check that the rows fit on any terminal.
            if all(width_of(text_of(row)) <= width for row in rows):
                return rows
            break
    return _records(table, width)


def _columns(table: Sequence[Cells], right_aligned: Sequence[bool], limit: int) -> list[ScreenRow]:
    wrapped = [[list(wrap_words(cell, limit)) for cell in cells] for cells in table]
    widths = [
        max(usual_width(line) for cell in column for line in cell)
        for column in zip(*wrapped, strict=True)
    ]
    has_tall_cells = any(len(cell) > 1 for cells in wrapped[1:] for cell in cells)
    rows: list[ScreenRow] = []
    for number, cells in enumerate(wrapped):
        if number > 1 and has_tall_cells:
            rows.append([])
        for lines in zip_longest(*cells, fillvalue=list[TextRun]()):
            rows.append(_aligned(lines, widths, right_aligned))
        if number == 0:
            rule = (" " * GAP).join("-" * column for column in widths)
            rows.append([TextRun(rule, (Style.DIM,))])
    return rows


def _aligned(cells: Cells, widths: Sequence[int], right_aligned: Sequence[bool]) -> ScreenRow:
    row: ScreenRow = []
    indent = 0
    for cell, width, is_right in zip(cells, widths, right_aligned, strict=True):
        padding = width - usual_width(cell)
        if cell:
            row += [TextRun(" " * (indent + padding if is_right else indent)), *cell]
            indent = GAP if is_right else GAP + padding
        else:
            indent += GAP + padding
    return row


def _records(table: Sequence[Cells], width: int) -> list[ScreenRow]:
    header, *body = table
    has_labels = bool(body) and all(usual_width(cell) <= LABEL_WIDTH_MAX for cell in header)
    rows: list[ScreenRow] = []
    for cells in body if has_labels else table:
        if rows:
            rows.append([])
        for label, cell in zip(header, cells, strict=True):
            line = [*label, TextRun(": "), *cell] if has_labels and label else cell
            rows += wrap_words(line, width)
    return rows

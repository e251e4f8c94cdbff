"""Shared spreadsheet helpers, and a calamine-based reader for the binary xls and xlsb formats."""

import datetime
import io
import re
from collections.abc import Iterator
from itertools import chain, islice
from typing import IO, Final

from python_calamine import CalamineWorkbook, PasswordError

from sandbox.reader.cell_types import Merges, Number
from sandbox.reader.outline import Block, Grid, Heading, NotReadable, Remark, clean, guarded

# Only a spreadsheet program stores the results of formulas; libraries that write files do not.
NO_RESULTS: Final = Remark(
    "some of its formulas have no stored result, so their cells are empty",
    "open it in a spreadsheet program, and save it",
)
_PAGE_WORDS: Final = frozenset({"page", "of", "seite", "von", "página", "pagina", "de", "sur"})
_LONG_INTEGER: Final = re.compile(r"-?[1-9][0-9]{15,18}")
_EXACT_MAX: Final = 2**53  # a float holds every integer up to this
_ROWS_AHEAD: Final = 1_000  # rows to inspect to find a table's first column
# A TxO record of an xls ([MS-XLS] 2.4.329), and the parts of an xlsb.
_BESIDE_THE_CELLS: Final = (b"\xb6\x01\x12\x00", b"xl/comments", b"xl/drawings/")


def sheet_table(
    name: str, rows: Iterator[dict[int, str] | Remark], more: list[Block]
) -> Iterator[Block]:
    """Yield a sheet's name as a heading, its `rows` as a table, then the blocks in `more`.

    An empty sheet gets no heading. Iterating over `rows` may append to `more`.
    """
    read: Iterator[dict[int, str] | Remark] = guarded(filter(None, rows), sheet_part(name))
    first = list(islice(read, _ROWS_AHEAD))
    left = min((min(row) for row in first if isinstance(row, dict)), default=0)
    if not all(isinstance(block, Remark) for block in (*first, *more)):
        yield Heading(1, name)
    yield Grid(_shifted(row, left) for row in chain(first, read))
    yield from more


def _shifted(row: dict[int, str] | Remark, left: int) -> dict[int, str] | Remark:
    return {column - left: text for column, text in row.items()} if isinstance(row, dict) else row


def sheet_part(name: str) -> str:
    """Return the phrase that identifies a sheet in a warning."""
    return f"its sheet {clean(name)[:100]}"


def counts_pages(margin: str) -> bool:
    """Return whether a header or footer is only page-number boilerplate, such as "Page of"."""
    return _PAGE_WORDS.issuperset(re.findall(r"\w+", margin.lower()))


def column_name(column: int) -> str:
    """Convert a zero-based column index to letters.

    >>> column_name(0), column_name(16_383)
    ('A', 'XFD')
    """
    return (column_name(column // 26 - 1) if column >= 26 else "") + chr(ord("A") + column % 26)


def number_text(value: str | float) -> str:
    """Format a number with 15 significant digits, or an integer with all that were stored.

    Non-numbers are returned unchanged.
    """
    if isinstance(value, str) and _LONG_INTEGER.fullmatch(value):
        return value
    try:
        number = float(value)
    except ValueError:
        return str(value)
    is_exact = number.is_integer() and abs(number) <= _EXACT_MAX
    return str(int(number)) if is_exact else f"{number:.15g}"


def binary_blocks(file: IO[bytes], *, is_typed: bool = False) -> Iterator[Block]:
    """Yield each sheet of an xls or xlsb file as a heading and a table."""
    file.seek(0)
    data = file.read()
    try:
        book = CalamineWorkbook.from_filelike(io.BytesIO(data))
    except PasswordError:
        raise NotReadable("it is encrypted", "save a copy without a password") from None
    for name in book.sheet_names:
        yield from sheet_table(name, _binary_rows(book, name, is_typed=is_typed), [])
    if is_typed:
        yield Remark("its currency formats and formulas are not read", "save it as xlsx")
    if any(sign in data for sign in _BESIDE_THE_CELLS):
        yield Remark("its comments and text boxes are not read", "save it as xlsx")


def _binary_rows(book: CalamineWorkbook, name: str, *, is_typed: bool) -> Iterator[dict[int, str]]:
    sheet = book.get_sheet_by_name(name)
    merges = Merges()
    if is_typed and sheet.start:
        for (first_row, column), (last_row, _) in sheet.merged_cell_ranges or ():
            merges.add(column - sheet.start[1], first_row, last_row)
    for number, row in enumerate(sheet.iter_rows() if sheet.height else ()):
        if row.count("") < len(row):
            cells = {column: _shown(value) for column, value in enumerate(row) if value != ""}
            yield merges.filled(number, cells)


def _shown(value: object) -> str:
    """Format a cell's value for display."""
    if isinstance(value, float) or type(value) is int:
        return Number(number_text(value))
    if isinstance(value, datetime.datetime):
        return str(value).removesuffix(" 00:00:00")
    return str(value)

"""The rows of a CSV file or a sheet, and which of them is the header."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_readings import amount_readings, is_value
    from akshi_schema.convert import folded
else:
    from sandbox.sdk.python.akshi_schema.cell_readings import amount_readings, is_value
    from sandbox.sdk.python.akshi_schema.convert import folded

SAMPLE_LINES: Final = 50  # for detecting the delimiter and the header
RECALCULATE_HINT: Final = "open the file in a spreadsheet program, recalculate it, and save it"


class TableRow(NamedTuple):
    """A row of cells. docs/spec/reader.md defines the `kinds` and `details` of a workbook's."""

    line: int
    cells: list[str]
    kinds: str = ""
    details: Mapping[str, str] = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class TableSource:
    """The rows below a header. A workbook has no `delimiter`."""

    name: str
    header: TableRow
    rows: Iterator[TableRow]
    delimiter: str = ""


def has_name(cells: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether a row has one of `names`, in any spelling."""
    return not {folded(cell) for cell in cells if cell.strip()}.isdisjoint(map(folded, names))


def repeats_header(cells: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether a row is the header again. `names` are stripped, and the last is not empty.

    In a single column, such a row may be a value.
    """
    if len(names) < 2 or len(cells) < len(names):
        return False
    return all(cell.strip() == name for cell, name in zip(cells, names, strict=False))


def decimal_comma_in(cells: Iterable[str]) -> str:
    """Return a cell whose text is a number only if a comma is the decimal mark, or else ""."""
    for cell in cells:
        may_be_one = "," in cell or cell.count(".") > 1
        if may_be_one and amount_readings(cell.strip())[0].keys() == {","}:
            return cell.strip()
    return ""


def header_by_name(rows: Sequence[list[str]], id_names: Sequence[str]) -> int:
    """Return which of a table's first rows is the header, or 0 for the first that has cells.

    That row is the header if it names the ID column. If it does not, it is a title only if a later
    row has more cells. The header is then the first such row that names the ID column, or else the
    widest row, so that the error can list its columns.
    """
    if any(not name.strip() or name.isdecimal() for name in id_names):
        return 0  # the header row cannot be found without the ID column's name
    widths = _widths(rows)
    first = next(iter(widths), 0)
    for index, width in widths.items():
        if (index == first or width > widths[first]) and has_name(rows[index], id_names):
            return 0 if index == first else index
    widest = max(widths, key=widths.__getitem__, default=0)
    return widest if widths and _is_title(widths[first], widths[widest]) else 0


def header_by_shape(rows: Sequence[list[str]]) -> int:
    """Return the header of a table whose columns are unknown, or 0 if there is any doubt.

    A header that is followed by rows with unquoted delimiters looks much like a title. So besides
    being narrow, a title must be padded as a spreadsheet saves it, or be followed by a blank line,
    or else the rows below the header must have numbers or dates, which a header has not.
    """
    widths = _widths(rows)
    widest = max(widths.values(), default=0)
    index = next((at for at, width in widths.items() if not _is_title(width, widest)), 0)
    above = [rows[at] for at in widths if at < index]
    below = [rows[at] for at in widths if at > index]
    if not (above and below) or any(is_value(cell.strip()) for cell in rows[index]):
        return 0
    is_padded = all(len(row) >= len(rows[index]) for row in above)
    has_values = any(is_value(cell.strip()) for cell in below[0])
    return index if is_padded or index - 1 not in widths or has_values else 0


def _widths(rows: Sequence[list[str]]) -> dict[int, int]:
    counts = (sum(1 for cell in row if cell.strip()) for row in rows)
    return {index: count for index, count in enumerate(counts) if count}


def _is_title(width: int, widest: int) -> bool:
    """A header may leave a column without a name, as pandas does, but a title leaves most."""
    return width < widest and width <= max(2, widest // 2)

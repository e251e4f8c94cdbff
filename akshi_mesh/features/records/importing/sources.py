"""Open the file of an import, find its header, and yield its rows in one form for all formats."""

import csv
import io
import json
import re
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, NamedTuple

from akshi_mesh.cli import output
from akshi_mesh.cli.input_files import open_input_file
from akshi_mesh.client.batch.inputs import SAMPLE_LINES, InputFile, delimiter_of
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.importing.columns import find_name
from akshi_mesh.features.records.importing.findings import quoted
from akshi_mesh.features.records.importing.json_arrays import items_of
from akshi_mesh.features.records.importing.options import ImportOptions
from identity.blobs import BLOB_BYTES_MAX
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

FORMATS: Final = {
    **dict.fromkeys(("", ".jsonl", ".ndjson", ".json"), "jsonl"),
    **dict.fromkeys((".csv", ".tsv", ".txt"), "csv"),
    **dict.fromkeys((".xlsx", ".xlsm", ".xls", ".ods"), "xlsx"),  # the reader explains the last two
}
_ANY_DELIMITER: Final = re.compile(r'[,;\t|"]')
_START_BYTES: Final = 4_096


class TableRow(NamedTuple):
    """A row of cells. In a workbook, `kinds` has the reader's letter for each cell."""

    line: int
    cells: list[str]
    kinds: str = ""


@dataclass(frozen=True, slots=True)
class TableSource:
    """The rows below a header. A workbook has no `delimiter`."""

    name: str
    header: TableRow
    rows: Iterator[TableRow]
    delimiter: str = ""


@dataclass(frozen=True, slots=True)
class JsonSource:
    """JSON values, each with its line."""

    name: str
    items: Iterator[tuple[int, Any]]


def open_source(
    stack: ExitStack, options: ImportOptions, home: Path, on_row: Callable[[int], object]
) -> TableSource | JsonSource:
    """Open the file. A workbook is read at once, and `on_row` gets the number of rows so far."""
    file = open_input_file(
        stack,
        options.file,
        FORMATS,
        options.file_format,
        options.encoding,
        keep_quotes=options.keep_quotes,
    )
    file.rerun_flags = ""
    start = file.file.read(_START_BYTES)
    file.file.seek(0)
    if file.format == "xlsx" or start.startswith(b"PK\3\4"):
        return _workbook(stack, file, options, home, on_row)
    if options.sheet is not None:
        raise UsageError(f"--sheet does not apply to {file.name}, which is not a workbook")
    if file.format == "csv":
        return _delimited(file, options)
    if options.header_line or options.unescape:
        raise UsageError("--header-line and --unescape do not apply to JSON")
    return JsonSource(file.name, _json_items(file, start, options))


def _delimited(file: InputFile, options: ImportOptions) -> TableSource:
    def lines_above(lines: list[str]) -> int:
        if options.header_line:
            return options.header_line - 1
        # The first line is split at any delimiter, so that a wrong guess cannot hide its ID.
        first = next((line for line in lines if line.strip() and line[:4].lower() != "sep="), "")
        if _names_id(_ANY_DELIMITER.split(first), options):
            return 0
        index = _header_index(len(lines), partial(_cells_at, lines), options)
        if any(line.strip(",;\t|\r\n ") for line in lines[:index]):
            _note_skipped(file.name, f"line {index + 1}")
        return index

    rows = (TableRow(file.line, cells) for cells in file.cell_rows(lines_above))
    header = _header(file.name, rows)
    return TableSource(file.name, header, rows, file.delimiter)


def _cells_at(lines: list[str], index: int) -> list[str]:
    """Return the cells of a line, if the table started there."""
    if lines[index][:4].lower() == "sep=":
        return []
    delimiter = delimiter_of(lines[index], lines[index:])
    with suppress(csv.Error):
        return next(csv.reader(lines[index:], delimiter=delimiter, skipinitialspace=True))
    return []


def _header_index(count: int, cells_at: Callable[[int], list[str]], options: ImportOptions) -> int:
    """Return which of the first rows is the header, or 0 for the first that has cells.

    That row is the header if it names the ID column. If it does not, it is a title only if a later
    row has more cells. The header is then the first such row that names the ID column, or else the
    widest row, so that the error can list its columns.
    """
    if any(not name.strip() or name.isdecimal() for name in _id_names(options)):
        return 0  # the header row cannot be found without the ID column's name
    widths: dict[int, int] = {}
    for index in range(count):
        if names := [name for cell in cells_at(index) if (name := cell.strip())]:
            widths[index] = len(names)
            is_wider = len(names) > next(iter(widths.values()))
            if _names_id(names, options) and (len(widths) == 1 or is_wider):
                return index if is_wider else 0
    first = next(iter(widths), 0)
    widest = max(widths, key=widths.__getitem__, default=0)
    # A header may leave a column without a name, as pandas does, but a title leaves most of them.
    return widest if widths and widths[first] <= max(2, widths[widest] // 2) < widths[widest] else 0


def _id_names(options: ImportOptions) -> list[str]:
    renamed = [old for old, new in options.renames.items() if new == options.id_column]
    return [options.id_column, *renamed]


def _names_id(cells: list[str], options: ImportOptions) -> bool:
    names = [name for cell in cells if (name := cell.strip())]
    return any(find_name(name, names) is not None for name in _id_names(options))


def _note_skipped(name: str, place: str) -> None:
    output.note(
        f"{name}: skipped the text above the header in {place}; --header-line overrides this"
    )


def _header(name: str, rows: Iterator[TableRow]) -> TableRow:
    header = next(rows, None)
    if header is None:
        raise UsageError(f"{name} has no header and no rows; nothing was written")
    return header


def _workbook(
    stack: ExitStack,
    file: InputFile,
    options: ImportOptions,
    home: Path,
    on_row: Callable[[int], object],
) -> TableSource:
    from akshi_mesh.features.records.importing.workbooks import copy_sheet

    spool = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - on `stack`
    count = 0

    def add(row: str) -> None:
        nonlocal count
        spool.write(f"{row}\n".encode())
        count += 1
        on_row(count)

    def is_header(row: str) -> bool:
        return _names_id(TableRow(*json.loads(row)).cells, options)

    sheet = copy_sheet(file.file, file.name, options.sheet, home, add=add, is_header=is_header)
    name = f"{file.name}, sheet {quoted(sheet)}"
    spool.seek(0)
    every_row = (TableRow(*json.loads(line)) for line in spool)
    rows: Iterator[TableRow] = (
        row
        for row in every_row
        if row.line >= (options.header_line or 0)
        and ("".join(row.cells).strip() or "f" in row.kinds)
    )
    if not options.header_line:
        first = list(islice(rows, SAMPLE_LINES))
        if index := _header_index(len(first), lambda index: first[index].cells, options):
            _note_skipped(name, f"row {first[index].line}")
        rows = chain(first[index:], rows)
    return TableSource(name, _header(name, rows), rows)


def _json_items(file: InputFile, start: bytes, options: ImportOptions) -> Iterator[tuple[int, Any]]:
    encoding = options.encoding or json.detect_encoding(start)
    try:
        if start.decode(encoding, "ignore").lstrip("\ufeff \t\r\n").startswith("["):
            with io.TextIOWrapper(file.file, encoding) as text:
                if text.read(1) != "\ufeff":
                    text.seek(0)
                yield from items_of(text, file.name)
            return
        document = _document(file, encoding) if options.file.suffix.lower() == ".json" else None
    except (UnicodeError, LookupError):
        why = f"could not read {file.name} as {encoding}; nothing was written"
        raise UsageError(why, hint="save it as UTF-8, or add --encoding") from None
    if isinstance(document, dict):
        yield from ((1, item) for item in _wrapped(file.name, document, options.id_column))
    else:
        yield from ((file.line, json.loads(part)["data"]) for part in file)


def _document(file: InputFile, encoding: str) -> object:
    """Return the value of a file that is one JSON text, or else None."""
    data = file.file.read(BLOB_BYTES_MAX + 1)
    file.file.seek(0)
    with suppress(MalformedInput, UnicodeError):
        text = data.decode(encoding)
        document = guest_json.read(text, chars_max=BLOB_BYTES_MAX)
        if rounding := guest_json.rounding_problem(text):
            raise UsageError(f"{file.name}: {rounding}")
        guest_json.write(document)  # refuses a lone surrogate
        return document
    return None


def _wrapped(name: str, document: dict[str, Any], id_column: str) -> Sequence[object]:
    """Return the records of an API's response, such as {"count": 2, "results": […]}."""
    arrays = [
        key
        for key, value in document.items()
        if value and isinstance(value, list) and all(isinstance(item, dict) for item in value)
    ]
    if len(arrays) != 1 or find_name(id_column, list(document)) is not None:
        return [document]
    output.note(f"{name}: the records are the items of {quoted(arrays[0])}")
    items: list[object] = document[arrays[0]]
    return items

"""Open the file of an import, as a table or as JSON values."""

import io
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.input_files import WORKBOOK_FORMATS, is_workbook, open_input_file
from akshi_mesh.client.batch.inputs import InputFile
from akshi_mesh.client.batch.tables import TableSource
from akshi_mesh.commands.records.importing.columns import find_name
from akshi_mesh.commands.records.importing.findings import quoted
from akshi_mesh.commands.records.importing.json_arrays import items_of
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

FORMATS: Final = {
    **dict.fromkeys(("", ".jsonl", ".ndjson", ".json"), "jsonl"),
    **dict.fromkeys((".csv", ".tsv", ".txt"), "csv"),
    **WORKBOOK_FORMATS,
}
_START_BYTES: Final = 4_096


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
    file.header_line = options.header_line
    id_column = options.id_columns[0]
    id_names = [id_column, *(old for old, new in options.renames.items() if new == id_column)]
    if is_workbook(file, options.sheet):
        from akshi_mesh.cli.workbooks import read_sheet

        read_sheet(stack, file, options.sheet, home, id_names=id_names, on_row=on_row)
    if file.format != "jsonl":
        return file.table(id_names)
    if options.header_line or options.unescape:
        raise UsageError("--header-line and --unescape do not apply to JSON")
    start = file.file.read(_START_BYTES)
    file.file.seek(0)
    return JsonSource(file.name, _json_items(file, start, options))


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
    except UnicodeError, LookupError:
        why = f"could not read {file.name} as {encoding}; nothing was written"
        raise UsageError(why, hint="save it as UTF-8, or add --encoding") from None
    if isinstance(document, dict):
        yield from ((1, item) for item in _wrapped(file.name, document, options.id_columns[0]))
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

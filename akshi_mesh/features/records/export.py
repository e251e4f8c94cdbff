"""Write records as CSV or JSON Lines, in a form that `records update-many` reads back.

A header must name the fields of all records, and a cell's form depends on the other values in its
column. So the records are first *spooled* to a temporary file, while only the columns are kept in
memory. The output is written once all reading has succeeded.

Records are read in the order of their IDs. In any other order, an edit during the export could
move a record, which would then be missing or appear twice.

The last column has each record's version, so that an import writes only the cells that were edited.

Peers choose the text, and a spreadsheet runs a cell that looks like a formula: see `escaping.py`.
"""

import json
import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date
from enum import Enum, StrEnum
from typing import IO, Any, Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.escaping import escaped
from akshi_mesh.features.records.operations import PAGE_MAX, RecordInfo
from akshi_mesh.presentation.diagnostics import PROGRAM
from akshi_mesh.presentation.human import plural
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sync.journal.redaction import MARK

# Excel's limits. The first also bounds the memory and the file if each record has its own fields.
COLUMNS_MAX: Final = 16_384
ROWS_MAX: Final = 1_048_576
CELL_CHARS_MAX: Final = 32_767
STEP_ROWS: Final = 1_000  # between two reports of progress
_DATE: Final = re.compile(r"[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}")
# What an import stores for the type `decimal`. A leading zero marks a code.
_DECIMAL: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,19})(?:\.[0-9]{1,18})?")
_LIKE_THOUSANDS: Final = re.compile(r"-?[1-9][0-9]{0,2},[0-9]{3}")
_MANY_DIGITS: Final = re.compile(r"[0-9]{19}")
_LISTED_KEYS: Final = frozenset({"journal", "version", "conflicts", "value"})
_encode: Final = json.JSONEncoder(ensure_ascii=False).encode
VERSION_COLUMN: Final = "_version"
_VERSION_CELL: Final = re.compile(r"v?([0-9a-f]{32})")  # `records list --json` has no letter


def version_cell(version: str) -> str:
    """Start a version with a letter, because a spreadsheet rounds hex that looks like a number."""
    return f"v{version}"


def version_in(cell: object) -> str:
    """Return the version in a cell, or "". Other programs also have a column with this name."""
    found = _VERSION_CELL.fullmatch(cell.strip().lower()) if isinstance(cell, str) else None
    return found[1] if found else ""


class ExportFormat(Enum):
    CSV = "csv"
    SEMICOLONS = "semicolons"  # CSV for the regions that write a decimal comma
    JSON_LINES = "jsonl"

    @property
    def extension(self) -> str:
        return "jsonl" if self is ExportFormat.JSON_LINES else "csv"


class CellType(StrEnum):
    """How a CSV column is written. These are the values of `--type`."""

    TEXT = "text"
    DATE = "date"
    INTEGER = "integer"
    NUMBER = "number"
    NUMERIC = "numeric"  # integers and floats, which keeps 2 apart from 2.0
    DECIMAL = "decimal"  # text with the exact digits of an amount
    BOOLEAN = "boolean"
    JSON = "json"


def with_decimal_comma(value: object) -> str | None:
    """Return the cell that CSV with semicolons has for decimal text, or None for other values."""
    return value.replace(".", ",") if isinstance(value, str) and _DECIMAL.fullmatch(value) else None


def page_call(
    call: Callable[..., Any], journal: str, conditions: Sequence[Any], after: str | None
) -> Any:
    """Request the next page of an export with `call`. A whole journal needs no query index."""
    if conditions:
        return call(operations.find, journal, conditions, after=after, limit=PAGE_MAX)
    return call(operations.list_, journal, after=after, limit=PAGE_MAX)


@dataclass(eq=False, repr=False)
class RecordExport:
    """One export. Call `add` for each page and then `write`. `spool` is an empty temporary file."""

    spool: IO[bytes]
    format: ExportFormat
    is_history: bool = False  # its rows are changes, which no import reads
    count: int = field(default=0, init=False)
    _columns: dict[str, set[CellType]] = field(default_factory=dict, init=False)
    _spaced: set[str] = field(default_factory=set, init=False)  # an import would trim their text
    _with_points: set[str] = field(default_factory=set, init=False)  # some text has a point
    _needs_mark: bool = field(default=False, init=False)  # a decimal looks like 1,200
    _id_column: str = field(default="id", init=False)
    _losses: Counter[str] = field(default_factory=Counter, init=False)

    def add(self, records: Iterable[RecordInfo]) -> None:
        """Spool records. Raises BadRequest if they have too many fields for CSV."""
        for record in records:
            files = record["files"]
            fields = {name: value for name, value in record["value"].items() if name not in files}
            self.add_row(record["id"], fields, record["version"])
            self._losses["files"] += len(files)
            self._losses["conflicts"] += bool(record["conflicts"])

    def add_row(self, record_id: str, fields: dict[str, Any], version: str = "") -> None:
        line = _encode([record_id, fields, version])
        self.spool.write(f"{line}\n".encode())
        self.count += 1
        self._losses["redacted"] += MARK in line
        if "id" in map(str.lower, fields):
            self._id_column = "_id"  # no field's name starts with an underscore
        if self.format is not ExportFormat.JSON_LINES:
            self._note_types(fields)

    def _note_types(self, fields: dict[str, Any]) -> None:
        for name, value in fields.items():
            types = self._columns.setdefault(name, set())
            if value is not None:
                types.add(_type_of(value))
            if isinstance(value, str) and value != value.strip():
                self._spaced.add(name)
            if isinstance(value, str) and "." in value:
                self._with_points.add(name)
        if len(self._columns) + 2 > COLUMNS_MAX:  # with the ID and the version
            raise BadRequest(
                f"could not export as CSV: the records need more than {COLUMNS_MAX:,} columns",
                hint="export them as JSON Lines, or select fewer records",
            )

    def write(self, file: IO[bytes], on_progress: Callable[[int], object] = lambda _: None) -> None:
        """Write the whole output. `on_progress` regularly gets the number of lines so far."""
        self.spool.seek(0)
        records = map(json.loads, self.spool)
        is_json = self.format is ExportFormat.JSON_LINES
        lines = self._json_lines(records) if is_json else self._csv_lines(records)
        for number, line in enumerate(lines):
            if number % STEP_ROWS == 0:
                on_progress(number)
            file.write(line.encode())

    def _json_lines(self, records: Iterable[Any]) -> Iterator[str]:
        for record_id, fields, version in records:
            row = fields
            # An import would take such a row for a line of `list --json`.
            if fields.keys() >= _LISTED_KEYS and not self.is_history:
                row = {"journal": "", "version": "", "conflicts": {}, "value": fields}
            last = {} if self.is_history else {VERSION_COLUMN: version_cell(version)}
            yield self._json({self._id_column: record_id, **row, **last}) + "\n"

    def _csv_lines(self, records: Iterable[Any]) -> Iterator[str]:
        delimiter = ";" if self.format is ExportFormat.SEMICOLONS else ","
        types = self._column_types()
        last = [] if self.is_history else [VERSION_COLUMN]
        header = map(self._text_cell, [self._id_column, *types, *last])
        yield f"\ufeff{delimiter.join(header)}\r\n"  # without the BOM, Excel assumes a code page
        for record_id, fields, version in records:
            cells = [self._cell(fields.get(name), kind) for name, kind in types.items()]
            if not self.is_history:
                cells.append(f'"{version_cell(version)}"')
            yield delimiter.join([self._text_cell(record_id), *cells]) + "\r\n"

    def _column_types(self) -> dict[str, CellType]:
        return {name: self._common_type(name) for name in self._columns}

    def _common_type(self, name: str) -> CellType:
        types = self._columns[name]
        if types == {CellType.DECIMAL} and name not in self._with_points:
            return CellType.TEXT  # digits alone may be postal codes
        if len(types) == 1:
            return next(iter(types))
        if types <= {CellType.TEXT, CellType.DATE, CellType.DECIMAL}:
            return CellType.TEXT
        if types == {CellType.INTEGER, CellType.NUMBER}:
            return CellType.NUMERIC  # unlike JSON, it may be saved with decimal commas
        return CellType.JSON

    def _cell(self, value: Any, kind: CellType) -> str:
        if value is None:
            return ""
        if kind in {CellType.TEXT, CellType.DATE}:
            return self._text_cell(value)
        if kind is CellType.DECIMAL:
            return self._decimal_cell(value)
        text = self._json(value) if kind is CellType.JSON else _encode(value)
        if kind in {CellType.NUMBER, CellType.NUMERIC} and self.format is ExportFormat.SEMICOLONS:
            text = text.replace(".", ",")
            return f"{text}0" if _LIKE_THOUSANDS.fullmatch(text) else text
        return text if isinstance(value, int | float) else self._text_cell(text)

    def _decimal_cell(self, digits: str) -> str:
        if self.format is not ExportFormat.SEMICOLONS:
            return digits
        cell = digits.replace(".", ",")
        # A float gets another zero to tell it from thousands, but that would change a decimal.
        self._needs_mark |= bool(_LIKE_THOUSANDS.fullmatch(cell))
        return cell

    def _json(self, value: object) -> str:
        """Encode `value`, and count it if the strict parser of an import would refuse it."""
        text = _encode(value)
        if _MANY_DIGITS.search(text):
            try:
                guest_json.read(text, chars_max=len(text))
            except MalformedInput:
                self._losses["integers"] += 1
        return text

    def _text_cell(self, text: str) -> str:
        """Quote all text, because a spreadsheet may split at more than one delimiter."""
        text = escaped(text)
        if "\0" in text:
            self._losses["nul"] += 1
            text = text.replace("\0", "\ufffd")
        if len(text) > CELL_CHARS_MAX:
            self._losses["long"] += 1
        return '"' + text.replace('"', '""') + '"'

    @property
    def noun(self) -> str:
        return "change" if self.is_history else "record"

    def notes(self) -> list[str]:
        """Report what is missing from the written file."""
        losses = self._losses
        files = plural(losses["files"], "file") if losses["files"] else "files"
        where = f" in {plural(losses['conflicts'], 'record')}" if losses["conflicts"] else ""
        left_out = f"the export leaves out {files}, history and the losing side of conflicts{where}"
        notes = [] if self.is_history else [left_out]
        if count := losses["redacted"]:
            notes.append(f"{MARK} stands for a secret in {plural(count, self.noun)}")
        if count := losses["nul"]:
            notes.append(f"NUL became U+FFFD in {plural(count, 'cell')}; JSON Lines would keep it")
        if count := losses["long"]:
            cells = plural(count, "cell")
            notes.append(f"Excel will shorten {cells} to {CELL_CHARS_MAX:,} characters")
        if self.format is not ExportFormat.JSON_LINES and self.count >= ROWS_MAX:
            notes.append(f"a spreadsheet opens only the first {ROWS_MAX:,} rows")
        if (count := losses["integers"]) and not self.is_history:
            values = plural(count, "JSON value")
            notes.append(f"an import will refuse {values} with an integer of more than 64 bits")
        return notes

    def import_options(self) -> list[str]:
        """Return the options that make `records update-many` read the same values back."""
        options = [] if self._id_column == "id" else ["--id", self._id_column]
        if self.format is not ExportFormat.JSON_LINES:
            options.append("--unescape")
        if self._needs_mark:
            options += ["--decimal-mark", "comma"]
        for name, kind in self._column_types().items():
            if kind is not CellType.TEXT or name in self._spaced:
                typed = f"{name}={kind}"
                options += [f"--type={typed}"] if name.startswith("-") else ["--type", typed]
        return options

    def import_command(self, journal: str, path: str) -> str:
        """Return the shell command that imports the file at `path` again."""
        words = [PROGRAM, "records", "update-many", journal, path]
        if not path.lower().endswith(f".{self.format.extension}"):
            words += ["--format", self.format.extension]
        return shlex.join([*words, *self.import_options()])


def _type_of(value: object) -> CellType:
    """Return the type that reads `value` back. Only JSON reads numbers of extreme sizes."""
    if isinstance(value, str):
        if _DECIMAL.fullmatch(value):
            return CellType.DECIMAL
        return CellType.DATE if _is_date(value) else CellType.TEXT
    if isinstance(value, bool):
        return CellType.BOOLEAN
    if isinstance(value, int | float) and (value == 0 or 1e-99 < abs(value) < 1e99):
        return CellType.INTEGER if isinstance(value, int) else CellType.NUMBER
    return CellType.JSON


def _is_date(text: str) -> bool:
    if _DATE.fullmatch(text):
        with suppress(ValueError):
            date.fromisoformat(text)
            return True
    return False

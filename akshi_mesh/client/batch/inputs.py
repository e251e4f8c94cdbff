"""Read the lines or rows of a file, and encode each as the JSON of a message part."""

import csv
import io
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import IO, TYPE_CHECKING, Any, Final

from akshi_mesh.client.batch.row_parts import check_cells, row_parts
from akshi_mesh.client.batch.tables import (
    SAMPLE_LINES,
    TableRow,
    TableSource,
    has_name,
    header_by_name,
    header_by_shape,
    repeats_header,
)
from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.formats.text_encoding import (
    SAMPLE_BYTES,
    UncertainEncoding,
    document_encoding,
    possible_readings,
)
from sandbox.reader.text import csv_delimiter, is_text

_ANY_DELIMITER: Final = re.compile(r'[,;\t|"]')
_TOO_LARGE: Final = f"an input is limited to {BLOB_BYTES_MAX >> 20} MiB"
_AS_UTF8: Final = "save the file as UTF-8, or name its encoding with --encoding"
_KEEP_QUOTES: Final = "if the quotes are part of the text, add --keep-quotes"
_HINTS: Final = {
    "lines": "put one input on each line",
    "jsonl": "put one JSON value on each line; to convert an array: jq -c '.[]' FILE",
    "csv": "name the line of the header with --header-line, remove any footnotes, and put double "
    "quotes around a cell that contains the delimiter",
    "xlsx": "name the row of the header with --header-line, and give each column a name",
}


def literal_part(text: str) -> dict[str, Any]:
    """Return a text part, marked if a typed agent would otherwise read another value from it."""
    is_ambiguous = _is_quoted(text) or text.removeprefix("\ufeff").strip() == "null"
    return {"text": text, **({"metadata": {"akshi": {"literal": True}}} if is_ambiguous else {})}


def _is_quoted(text: str) -> bool:
    """Return whether `text` is a JSON string."""
    text = text.removeprefix("\ufeff")
    try:
        return text.lstrip().startswith('"') and isinstance(json.loads(text), str)
    except ValueError:
        return False


def encode_part(part: dict[str, Any]) -> bytes:
    encoded = guest_json.write(part).encode()
    if len(encoded) > BLOB_BYTES_MAX:
        raise MalformedInput(_TOO_LARGE)
    return encoded


@dataclass(eq=False)
class InputFile:
    """A seekable file of inputs. Iterating raises UsageError at the first malformed line."""

    file: IO[bytes]
    name: str
    format: str
    encoding: str | None
    note: Callable[[str], object]  # reports what was guessed or skipped
    # Looks up the agent's input schema: empty if the agent is not typed, and None if unknown.
    input_schema: Callable[[], Mapping[str, Any] | None] = dict
    keep_quotes: bool | None = None  # None refuses a TSV file that can be read both ways
    rerun_flags: str = " --restart"  # the flags needed to read the file differently
    header_line: int | None = None
    sheet_rows: Iterator[TableRow] | None = None  # of a workbook, which `read_sheet` has read
    line: int = 0  # the line on which the current input starts
    delimiter: str = ""  # of CSV, once it has been detected
    _has_noted_quotes: bool = False
    _skipped: int = 0

    def __iter__(self) -> Iterator[bytes]:
        is_table = self.format in {"csv", "xlsx"}
        with self._reporting():
            parts = map(encode_part, self._rows() if is_table else self._values(self._lines()))
            first = next(parts, None)
            if first is None:  # usually a failed export, which must not replace a batch
                raise self._error(1, "the file has no inputs", _HINTS[self.format])
            yield from chain([first], parts)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        """Give an error its line, and report the blank lines at the end."""
        try:
            yield
        except MalformedInput as failure:
            raise self._error(self.line, failure.why, _HINTS[self.format]) from None
        except csv.Error as failure:
            why = f"bad quoting: {failure}".replace("'\t'", "a tab")
            hint = f"close each quoted cell, and double the quotes inside it; or, {_KEEP_QUOTES}"
            raise self._error(self.line, why, hint) from None
        if self._skipped:
            self.note(f"{self.name}: blank lines are not inputs; skipped {self._skipped:,}")
            self._skipped = 0

    def _error(self, line: int, why: str, hint: str) -> UsageError:
        unit = "row" if self.format == "xlsx" else "line"
        return UsageError(f"{self.name}, {unit} {line}: {why}; nothing was sent", hint=hint)

    def _detect_encoding(self) -> str:
        start = self.file.read(SAMPLE_BYTES)
        if not is_text(start):
            raise self._error(1, "the file is not text", "export it as CSV or JSON Lines")
        self.file.seek(0)
        sample = b""
        first = 1
        for number, line in enumerate(iter(partial(self.file.readline, BLOB_BYTES_MAX), b""), 1):
            if not line.isascii():
                first = first if sample else number
                sample += line
            if len(sample) >= SAMPLE_BYTES:
                break
        self.file.seek(0)
        try:
            # The lines of UTF-16 cannot be picked as bytes.
            encoding = document_encoding(sample if sample and b"\0" not in start else start)
        except UncertainEncoding as uncertain:
            why = "the text is not UTF-8, and its encoding is not certain"
            readings = possible_readings(sample, uncertain.guess).items()
            options = ", ".join(f"--encoding {name} for {words!r}" for name, words in readings)
            hint = f"save it as UTF-8, or add the option whose text is right: {options}"
            raise self._error(first, why, hint) from None
        if not encoding.lower().startswith("utf"):
            self.note(f"reading {self.name} as {encoding}; --encoding overrides this")
        return encoding

    def _lines(self) -> Iterator[str]:
        encoding = self.encoding or self._detect_encoding()
        number = 1
        try:
            # Bad bytes become surrogates, so that the error is found on its own line.
            with io.TextIOWrapper(self.file, encoding, "surrogateescape", newline="") as text:
                while line := text.readline(BLOB_BYTES_MAX + 1):
                    if len(line.encode()) > BLOB_BYTES_MAX:
                        raise self._error(number, _TOO_LARGE, _HINTS[self.format])
                    if "\0" in line:
                        raise self._error(number, "the text has a NUL character", _AS_UTF8)
                    # Concatenated files have several BOMs, and `copy` on Windows appends Ctrl-Z.
                    yield line.lstrip("\ufeff").removesuffix("\x1a")
                    number += 1
        except UnicodeError:
            raise self._error(number, f"the text is not valid {encoding}", _AS_UTF8) from None
        except LookupError:
            raise UsageError(f"unknown encoding {encoding!r}", hint=_AS_UTF8) from None

    def _values(self, lines: Iterator[str]) -> Iterator[dict[str, Any]]:
        for line in lines:
            self.line += 1
            if not line.strip():
                self._skipped += 1
            elif self.format == "jsonl":
                data = guest_json.read(line, chars_max=BLOB_BYTES_MAX)
                if rounding := guest_json.rounding_problem(line):
                    raise UsageError(f"{self.name}, line {self.line}: {rounding}")
                yield {"data": data}
            elif self.keep_quotes:
                yield literal_part(line.rstrip("\r\n"))
            else:
                self._note_quoted_line(line)
                yield {"text": line.rstrip("\r\n")}

    def _note_quoted_line(self, line: str) -> None:
        if self._has_noted_quotes or not _is_quoted(line):
            return
        self._has_noted_quotes = True
        schema = self.input_schema()
        if schema is None or any(map(_is_free_text, _alternatives(schema))):
            agent = "a typed agent" if schema is None else "the agent"
            self._note_quotes(f"{agent} removes a line's quotes, and decodes its JSON escapes")

    def _check_spanning_cell(self, names: list[str], cells: list[str]) -> None:
        lines = "\t".join(cells).rstrip("\r\n").replace("\r\n", "\n").split("\n")
        has_full_lines = all(line.count("\t") + 1 == len(cells) for line in lines)
        if self.keep_quotes is None and len(lines) > 1 and len(cells) > 1 and has_full_lines:
            why = f"a quoted cell spans {len(lines)} lines, each of which could also be a row"
            hint = f"{_KEEP_QUOTES}; otherwise add --no-keep-quotes"
            raise self._error(self.line, why, hint)
        for name, cell in zip(names or cells, cells, strict=False):
            if (breaks := cell.count("\n") or cell.count("\r")) and not self._has_noted_quotes:
                self._has_noted_quotes = True
                self._note_quotes(
                    f"the quoted cell in column {name[:40]!r} spans {breaks + 1} lines"
                )

    def _note_quotes(self, effect: str) -> None:
        self.note(f"{self.name}, line {self.line}: {effect}; {_KEEP_QUOTES}{self.rerun_flags}")

    def _rows(self) -> Iterator[dict[str, Any]]:
        table = self.table()
        self.line = table.header.line
        names = _column_names(table.header.cells)
        self.note(f"{self.name} has the columns {', '.join(names)[:200]}")
        if unmatched := _unmatched(names, self.input_schema() or {}):
            self.note(unmatched)
        for line, part in row_parts(names, self._full_rows(table, names), table.delimiter or ","):
            self.line = line
            yield part

    def _full_rows(self, table: TableSource, names: list[str]) -> Iterator[TableRow]:
        has_repeated = False
        for row in table.rows:
            self.line = row.line
            if not table.delimiter:
                row.cells.extend([""] * (len(names) - len(row.cells)))
                check_cells(self.name, names, row)
            if not repeats_header(row.cells, names):
                _check_row(names, row.cells)
                yield row
            elif not has_repeated:
                has_repeated = True
                self.note(f"{self.name}: skipped each repetition of the header")

    def table(self, id_names: Sequence[str] = ()) -> TableSource:
        """Find the header of a CSV file or a sheet. The rows are those that are not blank.

        `id_names` are the possible names of a column that the header must have, if any is known.
        """
        rows = self._csv_rows(id_names) if self.sheet_rows is None else self._sheet(id_names)
        header = next(rows, None)
        if header is None:
            raise self._error(1, "the file is empty", "give it a header and rows")
        return TableSource(self.name, header, rows, self.delimiter)

    def _sheet(self, id_names: Sequence[str]) -> Iterator[TableRow]:
        rows = (
            row
            for row in self.sheet_rows or ()
            if row.line >= (self.header_line or 0)
            and ("".join(row.cells).strip() or "f" in row.kinds)
        )
        start = list(islice(rows, SAMPLE_LINES))
        if not self.header_line:
            width = max((len(row.cells) for row in start), default=0)
            cells = [row.cells + [""] * (width - len(row.cells)) for row in start]
            if index := header_by_name(cells, id_names) if id_names else header_by_shape(cells):
                self._note_title(f"row {start[index].line}")
                del start[:index]
        # A cell of the header that is merged downwards makes the next rows a part of the header.
        while len(start) > 1 and "r" in start[1].kinds:
            self.note(f"{self.name}: skipped row {start.pop(1).line}, which continues the header")
        for row in chain(start, rows):
            yield row._replace(kinds=row.kinds.replace("r", "t"))

    def _csv_rows(self, id_names: Sequence[str]) -> Iterator[TableRow]:
        with self._reporting():
            lines = self._lines()
            start = list(islice(lines, SAMPLE_LINES))
            skipped = self.header_line - 1 if self.header_line else _lines_above(start, id_names)
            if not self.header_line and any(line.strip(",;\t|\r\n ") for line in start[:skipped]):
                self._note_title(f"line {skipped + 1}")
            for cells in self._cell_rows(islice(chain(start, lines), skipped, None), skipped):
                yield TableRow(self.line, cells)

    def _note_title(self, place: str) -> None:
        why = f"skipped the text above the header in {place}; --header-line overrides this"
        self.note(f"{self.name}: {why}")

    def _cell_rows(self, lines: Iterator[str], skipped: int = 0) -> Iterator[list[str]]:
        csv.field_size_limit(BLOB_BYTES_MAX)
        start = list(islice(lines, SAMPLE_LINES))
        first = next((line for line in start if line.strip()), "")
        has_hint = first[:4].lower() == "sep=" and first[4:5] in set(",;\t|")  # from Excel
        delimiter = first[4] if has_hint else delimiter_of(first, start)
        if has_hint:
            start.remove(first)
        elif self.name.lower().endswith(".tsv") and ("\t" in first or self.keep_quotes):
            delimiter = "\t"  # even if every line has as many commas
        self.delimiter = delimiter
        is_spaced = f"{delimiter} " in first
        reader = csv.reader(
            chain(start, lines),
            delimiter=delimiter,
            quoting=csv.QUOTE_NONE if self.keep_quotes else csv.QUOTE_MINIMAL,
            skipinitialspace=is_spaced,
            strict=True,
        )
        names: list[str] = []
        self.line = first_line = skipped + (2 if has_hint else 1)
        for cells in reader:
            # Many programs write TSV or a single column without quoting, so a quote may be text.
            if delimiter == "\t" or len(cells) == 1:
                self._check_spanning_cell(names, cells)
            if any(map(str.strip, cells)):
                names = names or [cell.strip() for cell in cells]
                yield cells
            else:
                self._skipped += 1
            self.line = first_line + reader.line_num


def _lines_above(lines: list[str], id_names: Sequence[str]) -> int:
    """Return how many of a CSV file's first lines precede its header."""
    texts = (at for at, line in enumerate(lines) if line.strip() and line[:4].lower() != "sep=")
    first = next(texts, None)
    # The first line is split at any delimiter, so that a wrong guess cannot hide its ID.
    if first is None or has_name(_ANY_DELIMITER.split(lines[first]), id_names):
        return 0
    if not id_names and _is_table(_rows_from(lines, first)):
        return 0
    rows = [next(_rows_from(lines, index), []) for index in range(len(lines))]
    return header_by_name(rows, id_names) if id_names else header_by_shape(rows)


def _rows_from(lines: list[str], index: int) -> Iterator[list[str]]:
    """Yield the rows of a table, if it started at this line."""
    if lines[index][:4].lower() != "sep=":
        with suppress(csv.Error):
            delimiter = delimiter_of(lines[index], lines[index:])
            yield from csv.reader(lines[index:], delimiter=delimiter, skipinitialspace=True)


def _is_table(rows: Iterator[list[str]]) -> bool:
    """Return whether the first row is a header that fits the others."""
    filled = [cells for cells in rows if "".join(cells).strip()]
    with suppress(MalformedInput, IndexError):
        names = _column_names(filled[0])
        for cells in filled[1 : max(2, len(filled) - 1)]:  # the sample may end within a cell
            _check_row(names, cells)
        return True
    return False


def _alternatives(schema: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the members of a union, or the schema itself. A peer may send any shape."""
    members = schema["anyOf"] if isinstance(schema.get("anyOf"), list) else [schema]
    return [member for member in members if isinstance(member, dict)]


def _is_free_text(schema: dict[str, Any]) -> bool:
    return schema.get("type") == "string" and not schema.keys() & {"format", "pattern", "enum"}


def _unmatched(columns: list[str], schema: Mapping[str, Any]) -> str:
    """Return a note if a column matches no field and an optional field has no column, or ""."""
    if TYPE_CHECKING:
        from akshi_schema.convert import folded
    else:
        from sandbox.sdk.python.akshi_schema.convert import folded
    records = [
        record
        for record in _alternatives(schema)
        if isinstance(record.get("properties"), dict)
        and isinstance(record.get("required", []), list)
    ]
    given = set(map(folded, columns))
    matches = [len(given.intersection(map(folded, record["properties"]))) for record in records]
    # Of a union, consider only the alternatives that use the most columns.
    records = [
        record for record, count in zip(records, matches, strict=True) if count == max(matches)
    ]
    fields = {name: field for record in records for name, field in record["properties"].items()}
    known = set(map(folded, fields))
    ignored = [name for name in columns if name and folded(name) not in known]
    unset = []
    for name, field in fields.items():
        is_required = all(name in record.get("required", []) for record in records)
        match field:
            case {"enum": [_]} | {"const": _}:  # a tag has only one value, and needs no column
                continue
        if not is_required and folded(name) not in given:
            unset.append(name)
    if not (ignored and unset):
        return ""
    effect = "uses its default" if len(records) == 1 else "gets no column"
    return (
        f"the agent ignores the columns {', '.join(ignored)[:200]}, and {effect} for "
        f"{', '.join(unset)[:200]}; if a column is misnamed, rename it and add --restart"
    )


def delimiter_of(header: str, lines: list[str]) -> str:
    """Detect the delimiter, without mistaking punctuation in a single column for one."""
    if in_header := "".join(sign for sign in ",;\t|" if sign in header):
        return csv_delimiter("".join(lines), in_header)
    found = csv_delimiter("".join(lines))
    is_common = 2 * sum(found in line for line in lines) >= sum(map(bool, map(str.strip, lines)))
    return found if is_common else ","  # if it is common, the header is a title, and is refused


def _column_names(cells: list[str]) -> list[str]:
    names = [cell.strip() for cell in cells]
    while names and not names[-1]:
        names.pop()
    given = list(filter(None, names))
    if len(set(given)) < len(given):
        raise MalformedInput(f"the header repeats the name {max(given, key=given.count)[:40]!r}")
    return names


def _check_row(names: list[str], cells: list[str]) -> None:
    if len(cells) < len(names) or any(map(str.strip, cells[len(names) :])):
        raise MalformedInput(
            f"the number of cells is {len(cells)}, but the header has {len(names)}"
        )
    for at, name in enumerate(names):
        if at and not name and cells[at].strip():  # pandas and R do not name the first column
            raise MalformedInput(f"column {at + 1} has a cell, but no name in the header")

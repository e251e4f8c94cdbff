"""Read the lines or rows of a text file, and encode each as the JSON of a message part."""

import csv
import io
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import IO, TYPE_CHECKING, Any, Final

from akshi_mesh.errors import UsageError
from identity.blobs import BLOB_BYTES_MAX
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.reader.text import csv_delimiter, encoding_of, is_text

SAMPLE_BYTES: Final = 32 << 10  # for detecting the encoding
SAMPLE_LINES: Final = 50  # for detecting the delimiter
_TOO_LARGE: Final = f"an input is limited to {BLOB_BYTES_MAX >> 20} MiB"
_AS_UTF8: Final = "save the file as UTF-8, or name its encoding, as in --encoding cp1252"
_KEEP_QUOTES: Final = "if the quotes are part of the text, add --keep-quotes"
_HINTS: Final = {
    "lines": "put one input on each line",
    "jsonl": "put one JSON value on each line; to convert an array: jq -c '.[]' FILE",
    "csv": "start with one row of column names, remove titles and totals, and put double quotes "
    "around a cell that contains the delimiter",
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
    keep_quotes: bool = False
    rerun_flags: str = " --restart"  # the flags needed to read the file differently
    line: int = 0  # the line on which the current input starts
    delimiter: str = ""  # of CSV, once it has been detected
    _has_noted_quotes: bool = False
    _skipped: int = 0

    def __iter__(self) -> Iterator[bytes]:
        parse = self._rows if self.format == "csv" else self._values
        with self._reporting():
            parts = map(encode_part, parse(self._lines()))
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

    def _error(self, line: int, why: str, hint: str) -> UsageError:
        return UsageError(f"{self.name}, line {line}: {why}; nothing was sent", hint=hint)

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
        encoding, is_sure = encoding_of(start, sample or start)
        if not is_sure:
            raise self._error(first, f"the text is not UTF-8, and may be {encoding}", _AS_UTF8)
        if not encoding.startswith("utf"):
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

    def _note_spanning_cell(self, names: list[str], cells: list[str]) -> None:
        for name, cell in zip(names or cells, cells, strict=False):
            if (breaks := cell.count("\n") or cell.count("\r")) and not self._has_noted_quotes:
                self._has_noted_quotes = True
                self._note_quotes(
                    f"the quoted cell in column {name[:40]!r} spans {breaks + 1} lines"
                )

    def _note_quotes(self, effect: str) -> None:
        self.note(f"{self.name}, line {self.line}: {effect}; {_KEEP_QUOTES}{self.rerun_flags}")

    def _rows(self, lines: Iterator[str]) -> Iterator[dict[str, Any]]:
        names: list[str] = []
        for cells in self._cell_rows(lines):
            if names:
                yield {"data": _row(names, cells), "metadata": {"akshi": {"csv": self.delimiter}}}
            else:
                names = _column_names(cells)
                self.note(f"{self.name} has the columns {', '.join(names)[:200]}")
                if unmatched := _unmatched(names, self.input_schema() or {}):
                    self.note(unmatched)

    def cell_rows(self, lines_above: Callable[[list[str]], int]) -> Iterator[list[str]]:
        """Yield the cells of a CSV file's header and of each row that is not blank, unchecked.

        `lines_above` gets the first lines, and returns how many of them precede the header.
        """
        with self._reporting():
            lines = self._lines()
            start = list(islice(lines, SAMPLE_LINES))
            skipped = lines_above(start)
            yield from self._cell_rows(islice(chain(start, lines), skipped, None), skipped)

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
                self._note_spanning_cell(names, cells)
            if any(map(str.strip, cells)):
                names = names or [cell.strip() for cell in cells]
                yield cells
            else:
                self._skipped += 1
            self.line = first_line + reader.line_num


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
    while not names[-1]:
        names.pop()
    if "" in names[1:]:  # pandas and R leave the first column without a name
        raise MalformedInput(f"column {names.index('', 1) + 1} of the header has no name")
    if len(set(names)) < len(names):
        raise MalformedInput(f"the header repeats the name {max(names, key=names.count)[:40]!r}")
    return names


def _row(names: list[str], cells: list[str]) -> dict[str, str]:
    if len(cells) < len(names) or any(map(str.strip, cells[len(names) :])):
        raise MalformedInput(
            f"the number of cells is {len(cells)}, but the header has {len(names)}"
        )
    if len(names) > 1 and cells[: len(names)] == names:
        raise MalformedInput("the header occurs a second time")
    return dict(zip(names, cells, strict=False))

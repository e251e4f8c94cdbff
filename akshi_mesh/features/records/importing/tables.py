"""Turn the rows of a CSV file or a sheet into IDs and fields."""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.importing.columns import (
    FieldNames,
    TableColumn,
    find_name,
    kind_like,
    type_note,
)
from akshi_mesh.features.records.importing.findings import ImportFindings, quoted, quoted_all
from akshi_mesh.features.records.importing.options import ImportOptions
from akshi_mesh.features.records.importing.sources import TableRow, TableSource
from sync.records.patch import is_field_name

_ID_HINT: Final = "name the column that identifies each record with --id"
_TOTAL_WORDS: Final = frozenset(
    {"total", "totals", "subtotal", "subtotals", "sum", "totale", "totaal", "итого", "合计", "合計"}
    | {"summe", "zwischensumme", "gesamtsumme", "gesamt", "gesamtergebnis"}
)
_WORD: Final = re.compile(r"\w+")
_LABEL_CHARS_MAX: Final = 60
_FOOTNOTE_WORDS_MIN: Final = 5  # a name or a product has fewer


class TableReader:
    """Pass all rows through `observed_rows`, and then each of its results to `read`."""

    def __init__(
        self,
        source: TableSource,
        stored: Mapping[str, Sequence[str]],
        options: ImportOptions,
        findings: ImportFindings,
    ) -> None:
        self._source = source
        self._stored = stored
        self._options = options
        self._findings = findings
        self._headers = [self._header_name(cell) for cell in source.header.cells]
        while len(self._headers) > 1 and not self._headers[-1]:
            self._headers.pop()
        self._unnamed: set[int] = set()  # columns that must stay empty
        self._skipped = {self._index("--skip-column", name) for name in options.skipped_columns}
        self._id, self._columns = self._planned_columns()
        findings.check()
        output.note(f"{source.name} has the columns {', '.join(self._headers)[:200]}")

    def _header_name(self, cell: str) -> str:
        if self._options.unescape and cell.strip():  # the names of an export are exact
            return cell.removeprefix("'")
        return cell.strip()

    def _index(self, option: str, wanted: str, names: Sequence[str] = ()) -> int:
        """Return the column that an option names, by its header, its field or its number."""
        index = find_name(wanted, self._headers)
        if index is None:
            index = find_name(wanted, names)
        if index is None and wanted.isdecimal() and len(wanted) < 6 and int(wanted):
            index = int(wanted) - 1
            self._headers += [""] * (index + 1 - len(self._headers) if option != "--type" else 0)
        if index is None or index >= len(self._headers):
            why = f"{option} names {quoted(wanted)}, which is not a column of {self._source.name}"
            raise UsageError(f"{why}; its columns are {quoted_all(self._headers)}")
        return index

    def _planned_columns(self) -> tuple[TableColumn, list[TableColumn]]:
        options = self._options
        renames = {self._index("--rename", old): new for old, new in options.renames.items()}
        names = [renames.get(index, header) for index, header in enumerate(self._headers)]
        id_index = self._id_index(names)
        types = {self._index("--type", name, names): kind for name, kind in options.types.items()}
        counted = {self._index("--stock-take", name, names) for name in options.stock_takes}
        fields = FieldNames(self._stored, options, self._findings)
        make = partial(TableColumn, options=options, delimiter=self._source.delimiter)
        taken = {names[id_index]} if id_index not in renames else set()
        columns = []
        for index, given in enumerate(names):
            if index == id_index or index in self._skipped:
                continue
            if not given:
                # pandas and R write their row numbers in a first column without a name.
                self._unnamed.update({index} - {0})
                continue
            name = given if index in renames else fields.field_for(given, names, 0)
            if name is not None:
                self._check_name(index, name, taken)
                is_matched = options.match_fields or index in counted
                kind = types.get(index) or (kind_like(self._stored, name) if is_matched else "")
                columns.append(make(index, name, kind))
        id_name = names[id_index]
        return make(id_index, id_name, types.get(id_index, ""), is_id=True), columns

    def _id_index(self, names: list[str]) -> int:
        wanted = self._options.id_column
        index = find_name(wanted, names)
        if index is None:
            index = find_name(wanted, self._headers)
        if index is None:
            place = self._findings.place(self._source.header.line)
            why = f"{self._source.name} has no column {quoted(wanted)}"
            why += f"; its header in {place} has {quoted_all(names)}; nothing was written"
            raise UsageError(why, hint=f"{_ID_HINT}, or the header with --header-line")
        return index

    def _check_name(self, index: int, name: str, taken: set[str]) -> None:
        if name in taken:
            self._refuse_column(index, f"repeats the name {quoted(name)}")
        elif not is_field_name(name):
            rule = "a field's name has up to 64 characters on one line, and does not start with _"
            self._refuse_column(index, f"is called {quoted(name)}, but {rule}")
        taken.add(name)

    def _refuse_column(self, index: int, why: str) -> None:
        hint = f"add --rename {index + 1}=NAME or --skip-column {index + 1}"
        self._findings.add_problem(self._source.header.line, f"column {index + 1} {why}", hint)

    def observed_rows(self) -> Iterator[tuple[int, Any, object]]:
        """Yield the line, the ID's cell and the JSON data of each row that stands for a record."""
        rows = self._source.rows
        row = next(rows, None)
        while row is not None:
            following = next(rows, None)
            if self._is_record(row, is_last=following is None):
                cells = row.cells + [""] * (len(self._headers) - len(row.cells))
                kinds = row.kinds.ljust(len(cells), "t")
                for column in (self._id, *self._columns):
                    column.observe(cells[column.index], kinds[column.index])
                yield row.line, cells[self._id.index], [cells, kinds]
            row = following
        for column in self._columns:
            column.settle()

    def _is_record(self, row: TableRow, *, is_last: bool) -> bool:
        findings = self._findings
        width = len(self._headers)
        is_short = len(row.cells) < width and bool(self._source.delimiter)
        if width > 1 and row.cells[:width] == self._headers and not self._options.unescape:
            findings.add_note(row.line, "header", "skipped a repetition of the header")
            return False
        if summary := self._summary(row, is_last=is_last):
            if self._options.skip_totals:
                findings.add_note(row.line, "total", f"skipped {summary}")
            elif is_short or not self._id_cell(row):
                findings.add_problem(row.line, f"{summary} is not a record", "add --skip-totals")
            else:
                text = f"{summary} becomes a record; to leave it out, add --skip-totals"
                findings.add_note(row.line, "total", text)
                return self._fits(row, is_short=False)
            return False
        return self._fits(row, is_short=is_short)

    def _fits(self, row: TableRow, *, is_short: bool) -> bool:
        for index in sorted(self._unnamed):
            if "".join(row.cells[index : index + 1]).strip():
                self._unnamed.remove(index)
                self._refuse_column(index, "has cells, but no name")
        if not is_short and not "".join(row.cells[len(self._headers) :]).strip():
            return True
        place = self._findings.place(self._source.header.line)
        why = f"the number of cells is {len(row.cells)}, but the header in {place} has "
        hint = "if that is not the header, add --header-line; otherwise correct the row"
        self._findings.add_problem(row.line, f"{why}{len(self._headers)}", hint)
        return False

    def _id_cell(self, row: TableRow) -> str:
        return "".join(row.cells[self._id.index : self._id.index + 1]).strip()

    def _summary(self, row: TableRow, *, is_last: bool) -> str:
        """Describe a row that is a total or a footnote, or else return ""."""
        id_cell = self._id_cell(row)
        if "s" not in row.kinds and not is_last and id_cell[-1:].isdigit() and " " not in id_cell:
            return ""  # most rows
        label, *others = [text for cell in row.cells if (text := cell.strip())] or [""]
        if "s" in row.kinds and (is_last or not id_cell):
            return f"the total {quoted(label)}"
        if id_cell not in {"", label}:
            return ""
        words = set(_WORD.findall(label.casefold()[:_LABEL_CHARS_MAX])) - {"grand", "sub"}
        has_only_amounts = all(any(map(str.isdigit, text)) or text == "-" for text in others)
        has_gaps = len(others) + 1 < len(self._headers)
        is_loose = not id_cell or (is_last and has_gaps)
        is_named = words & _TOTAL_WORDS and (len(words) == 1 or (is_loose and " " in label))
        if is_named and has_only_amounts:
            return f"the total {quoted(label)}"
        is_prose = len(label.split()) >= _FOOTNOTE_WORDS_MIN or ": " in label or label[:1] == "*"
        has_gaps &= len(self._headers) > 2  # a list of sentences may lack its only other cell
        return f"the remark {quoted(label)}" if is_prose and has_gaps and not others else ""

    def read(self, line: int, data: Any) -> tuple[object, dict[str, Any]]:
        """Return the ID and the fields of a row."""
        cells, kinds = data
        record_id, *values = (
            column.read(cells[column.index], kinds[column.index], line, self._findings)
            for column in (self._id, *self._columns)
        )
        return record_id, {
            column.name: value for column, value in zip(self._columns, values, strict=True)
        }

    def type_notes(self) -> Iterator[str]:
        """Yield notes on the columns whose types the user may not have meant."""
        date_flags: list[str] = []
        other_flags: list[str] = []
        for column in self._columns:
            is_noted = column.is_guessed and column.has_cells
            if is_noted and (note := type_note(self._stored, column.name, column.kind)):
                yield note
            if kind := column.likely_kind:
                flags = date_flags if kind == "date" else other_flags
                flags += ["--type", f"{column.name}={kind}"]
        if date_flags:
            yield f"dates are stored as written; for ISO dates, add {shlex.join(date_flags)}"
        if other_flags:
            repeat = shlex.join(other_flags)
            yield f"cells are stored as text; for numbers and booleans, repeat with {repeat}"

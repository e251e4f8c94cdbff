"""Turn the rows of a CSV file or a sheet into IDs and fields."""

import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from akshi_mesh.cli import output
from akshi_mesh.client.batch.tables import TableRow, TableSource, decimal_comma_in, repeats_header
from akshi_mesh.commands.records.importing.columns import (
    FieldNames,
    StoredValue,
    TableCell,
    TableColumn,
    find_name,
    kind_like,
    type_note,
)
from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted, quoted_all
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.totals import (
    Suspicion,
    Verdicts,
    has_total_word,
    judge,
    label_of,
    suspicion_of,
)
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.escaping import unescaped
from akshi_mesh.features.records.export import VERSION_COLUMN, version_in
from akshi_mesh.features.records.operations import RecordState
from sync.records.patch import is_field_name

_ID_HINT: Final = "name each column that identifies a record with its own --id"
TOTAL_HINT: Final = "to leave it out, add --skip-totals; to import it as a record, add --exact"


class TableReader:
    """Pass all rows through `observed_rows`, and then its results to the other methods."""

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
        self._header_cells = [cell.strip() for cell in source.header.cells[: len(self._headers)]]
        self._unnamed: set[int] = set()  # columns that must stay empty
        self._extra: set[int] = set()  # columns beyond the header that were refused
        self._skipped = {self._index("--skip-column", name) for name in options.skipped_columns}
        self._version_index: int | None = None
        self._has_suspects = False
        self._verdicts = Verdicts()
        self._ids, self._columns = self._planned_columns()
        findings.check()
        output.note(f"{source.name} has the columns {', '.join(self._headers)[:200]}")

    def _header_name(self, cell: str) -> str:
        if self._options.unescape and cell.strip():  # the names of an export are exact
            return unescaped(cell, is_export=True)
        name = unescaped(cell) if self._options.is_tidy else cell
        return name if name in self._stored else name.strip()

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

    def _planned_columns(self) -> tuple[list[TableColumn], list[TableColumn]]:
        options = self._options
        renames = {self._index("--rename", old): new for old, new in options.renames.items()}
        names = [renames.get(index, header) for index, header in enumerate(self._headers)]
        id_indexes = [self._id_index(wanted, names) for wanted in options.id_columns]
        # The parts of an ID are also stored as fields, so that a query can use them.
        id_only = id_indexes if len(id_indexes) == 1 else []
        types = {self._index("--type", name, names): kind for name, kind in options.types.items()}
        counted = {self._index("--stock-take", name, names) for name in options.stock_takes}
        fields = FieldNames(self._stored, options, self._findings)
        make = partial(TableColumn, options=options, delimiter=self._source.delimiter)
        taken = {names[index] for index in id_only if index not in renames}
        columns = []
        for index, given in enumerate(names):
            if index in id_only or index in self._skipped:
                continue
            if given.lower() == VERSION_COLUMN and index not in renames:
                self._version_index = index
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
                columns.append(make(index, name, kind, is_declared=index in types))
                columns[-1].allows_merged = index in id_indexes
        make_id = partial(make, is_id=True, allows_merged=True)
        return [make_id(index, names[index], types.get(index, "")) for index in id_indexes], columns

    def _id_index(self, wanted: str, names: list[str]) -> int:
        # This is how an export names the ID if a field is called id.
        if wanted == "id" and names[0] == "_id" and "id" in map(str.lower, self._stored):
            return 0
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

    def observed_rows(self) -> Iterator[tuple[int, Sequence[object], object]]:
        """Yield the line, the ID's cells and the JSON data of each row that may be a record."""
        rows = self._source.rows
        width = len(self._headers)
        columns = [*self._ids, *self._columns]
        comma_cell = ""
        row = next(rows, None)
        while row is not None:
            following = next(rows, None)
            if self._lacks_only_version(row):
                row.cells.append("")
            suspicion = suspicion_of(row, self._id_cell(row), width, is_last=following is None)
            if self._is_wanted(row, suspicion):
                self._has_suspects |= bool(suspicion)
                comma_cell = comma_cell or decimal_comma_in(row.cells)
                cells = row.cells + [""] * (width - len(row.cells))
                data = [cells, row.kinds.ljust(len(cells), "t"), row.details or {}, suspicion]
                if suspicion <= Suspicion.WORD or self._options.exact:
                    for column in columns:
                        column.observe(_cell(data, column.index))
                yield row.line, [cells[column.index] for column in self._ids], data
            row = following
        for column in self._columns:
            column.settle()
            if not self._options.unescape:  # an export's text says nothing about its numbers
                column.doubt(comma_cell)

    def _lacks_only_version(self, row: TableRow) -> bool:
        """Return whether a row was added to an export, and has not lost one of its other cells."""
        is_one_short = len(row.cells) == self._version_index == len(self._headers) - 1
        return is_one_short and bool(self._source.delimiter) and not version_in(row.cells[-1])

    def _is_wanted(self, row: TableRow, suspicion: Suspicion) -> bool:
        width = len(self._headers)
        is_short = len(row.cells) < width and bool(self._source.delimiter)
        # An exported record may equal its header in all but the version.
        may_be_record = self._options.unescape and self._version_index is None
        if repeats_header(row.cells, self._header_cells) and not may_be_record:
            self._findings.add_note(row.line, "header", "skipped a repetition of the header")
            return False
        if suspicion > Suspicion.WORD and (is_short or not self._id_cell(row)):
            # It cannot be a record.
            if self._options.exact and not self._options.skip_totals:
                why = f"{_described(row, suspicion)} is not a record"
                self._findings.add_problem(row.line, why, "add --skip-totals")
                return False
            if suspicion is Suspicion.REMARK:
                self._findings.add_note(row.line, "total", f"skipped {_described(row, suspicion)}")
                return False
            return True
        return self._fits(row, is_short=is_short)

    def _fits(self, row: TableRow, *, is_short: bool) -> bool:
        for index in sorted(self._unnamed):
            if "".join(row.cells[index : index + 1]).strip():
                self._unnamed.remove(index)
                self._refuse_column(index, "has cells, but no name")
        if not is_short and not "".join(row.cells[len(self._headers) :]).strip():
            return True
        if not self._source.delimiter:  # a sheet's cells cannot have slipped into other columns
            self._refuse_extra_columns(row)
            return False
        place = self._findings.place(self._source.header.line)
        why = f"the number of cells is {len(row.cells)}, but the header in {place} has "
        hint = "if that is not the header, add --header-line; otherwise correct the row"
        self._findings.add_problem(row.line, f"{why}{len(self._headers)}", hint)
        return False

    def _refuse_extra_columns(self, row: TableRow) -> None:
        for index in range(len(self._headers), len(row.cells)):
            if row.cells[index].strip() and index not in self._extra:
                self._extra.add(index)
                why = f"has a cell in {self._findings.place(row.line)}, but no name"
                self._refuse_column(index, why)

    def _id_cell(self, row: TableRow) -> str:
        index = self._ids[0].index
        return row.cells[index].strip() if index < len(row.cells) else ""

    def find_totals(self, staged: Callable[[], Iterator[tuple[int, int, Any]]]) -> None:
        """Compare the rows that may be totals with the others. Call this before `is_skipped`."""
        if self._has_suspects:
            self._verdicts = judge(
                lambda: ((TableRow(line, *data[:3]), data[3]) for _, line, data in staged())
            )

    def is_skipped(self, line: int, data: Any) -> bool:
        """Return whether a row is certainly a total or a footnote, and note that."""
        if not data[3]:
            return False
        suspicion = Suspicion(data[3])
        options = self._options
        is_sum = line in self._verdicts.sums
        if options.skip_totals:
            is_skipped = is_sum or suspicion is not Suspicion.WORD
        elif suspicion is Suspicion.REMARK:
            is_skipped = options.is_tidy and not options.unescape
            is_skipped &= 0 < self._verdicts.last_record < line and self._verdicts.is_prose_proof
        else:
            is_skipped = options.is_tidy and self._is_total(line, data)
            is_skipped &= not self._is_exported(TableRow(line, data[0]))
        described = _described(TableRow(line, data[0]), suspicion)
        if is_skipped:
            self._findings.add_note(line, "total", f"skipped {described}")
        elif options.exact and suspicion is not Suspicion.WORD:
            text = f"{described} becomes a record; to leave it out, add --skip-totals"
            self._findings.add_note(line, "total", text)
        return is_skipped

    def _is_total(self, line: int, data: Any) -> bool:
        if data[3] != Suspicion.FORMULA:
            return data[3] == Suspicion.LABEL and line in self._verdicts.sums
        row = TableRow(line, *data[:3])
        # A row with an ID and a name may be a set, whose price adds up those of its parts.
        is_named = bool(self._id_cell(row)) and any(
            cell.strip() and letter == "t" and index != self._ids[0].index
            for index, (cell, letter) in enumerate(zip(row.cells, row.kinds, strict=True))
        )
        return self._verdicts.is_formula_proof and (has_total_word(label_of(row)) or not is_named)

    def _is_exported(self, row: TableRow) -> bool:
        return self._options.unescape and bool(self._id_cell(row))

    def doubt(self, line: int, data: Any) -> str:
        """Return why a row that is not skipped may still not be a record, or else ""."""
        if not data[3] or not self._options.is_tidy:
            return ""
        row = TableRow(line, data[0])
        label = quoted(label_of(row))
        if self._is_exported(row):  # an export has only records, unless a total was added to it
            is_total = self._is_total(line, data)
            return f"{label} may be a total that was added to the export" if is_total else ""
        if data[3] == Suspicion.WORD:
            is_sum = line in self._verdicts.sums
            return f"{label} may be a total, because it has the sum of other rows" if is_sum else ""
        if data[3] == Suspicion.FORMULA:
            return f"{label} may be a total, because it has the formula of a sum"
        if data[3] == Suspicion.REMARK:
            return f"{label} may be a remark, because the rest of its row is empty"
        return f"{label} is named like a total, but does not have the sum of the other rows"

    def read_id(self, line: int, data: Any) -> tuple[list[object], str]:
        """Return the parts of a row's ID, and the bare number if it is a workbook's padded code."""
        cells = [_cell(data, column.index) for column in self._ids]
        parts = [
            column.read(cell, line, self._findings)
            for column, cell in zip(self._ids, cells, strict=True)
        ]
        return parts, cells[0].detail if len(cells) == 1 and cells[0].letter == "p" else ""

    def read_version(self, data: Any) -> str:
        return "" if self._version_index is None else version_in(data[0][self._version_index])

    def texts(self, data: Any, fields: Collection[str]) -> dict[str, str]:
        """Return the cells of some fields, before their conversion."""
        return {
            column.name: column.text_of(data[0][column.index]) or ""
            for column in self._columns
            if column.name in fields
        }

    def read(self, line: int, data: Any, record: RecordState | None) -> dict[str, Any]:
        """Return the fields of a row. `record` is what an unedited row would show."""
        fields = {}
        values = record["value"] if record and self._options.is_tidy else {}
        for column in self._columns:
            name = column.name
            stored = None
            if record and name in values:
                stored = StoredValue(values[name], name in record["files"])
            fields[name] = column.read(_cell(data, column.index), line, self._findings, stored)
        return fields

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


def _cell(data: Any, index: int) -> TableCell:
    cells, kinds, details, _ = data
    return TableCell(cells[index], kinds[index], details.get(str(index), "") if details else "")


def _described(row: TableRow, suspicion: Suspicion) -> str:
    return f"the {'remark' if suspicion is Suspicion.REMARK else 'total'} {quoted(label_of(row))}"

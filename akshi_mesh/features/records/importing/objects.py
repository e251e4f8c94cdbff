"""Turn JSON objects, and the lines of `records list --json`, into IDs and fields."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.importing.columns import (
    FieldNames,
    TableColumn,
    find_name,
    kind_like,
    type_note,
)
from akshi_mesh.features.records.importing.findings import ImportFindings, quoted
from akshi_mesh.features.records.importing.options import ImportOptions
from akshi_mesh.features.records.importing.sources import JsonSource

_LISTED_KEYS: Final = frozenset({"journal", "version", "conflicts"})


class ObjectReader:
    """The counterpart of `TableReader` for JSON, in which each object has its own keys."""

    def __init__(
        self,
        source: JsonSource,
        journal: str,
        stored: Mapping[str, Sequence[str]],
        options: ImportOptions,
        findings: ImportFindings,
    ) -> None:
        self._source = source
        self._own_journal = journal if stored else None  # an empty one has no files to keep
        self._options = options
        self._findings = findings
        self._stored = stored
        self._columns: dict[str, TableColumn] = {}  # of the fields whose text is converted
        self._fields = FieldNames(stored, options, findings)
        self._unused = {
            *(("--type", name) for name in options.types),
            *(("--rename", name) for name in options.renames),
            *(("--skip-column", name) for name in options.skipped_columns),
            *(("--stock-take", name) for name in options.stock_takes),
        }

    def observed_rows(self) -> Iterator[tuple[int, Any, object]]:
        """Yield the line, the ID and the fields of each object."""
        for line, item in self._source.items:
            if isinstance(item, dict):
                record_id, fields = self._split(line, item)
                named = self._named(line, fields)
                yield line, record_id, [record_id, named, self._observed_cells(line, named)]
            else:
                self._findings.add_problem(line, "expected a JSON object")
        self._findings.check()
        for option, name in sorted(self._unused):
            raise UsageError(f"{option} names {quoted(name)}, which no object of the file has")

    def _split(self, line: int, item: dict[str, Any]) -> tuple[object, dict[str, Any]]:
        options = self._options
        renamed = [old for old, new in options.renames.items() if new == options.id_column]
        self._unused -= {("--rename", old) for old in renamed}
        keys = list(item)
        index = find_name(next(iter(renamed), options.id_column), keys)
        record_id = None if index is None else item.pop(keys[index])
        if item.keys() >= _LISTED_KEYS and isinstance(item.get("value"), dict):
            return record_id, self._listed_fields(line, item)
        item.pop("", None)  # pandas and R write their row numbers in a column without a name
        return record_id, item

    def _listed_fields(self, line: int, listed: dict[str, Any]) -> dict[str, Any]:
        fields: dict[str, Any] = listed["value"]
        files = listed.get("files")
        for name in sorted(fields.keys() & files) if isinstance(files, dict) else ():
            if self._options.skip_files:
                del fields[name]
                self._findings.add_note(line, "file", f"the file in {quoted(name)} was left out")
            elif listed["journal"] != self._own_journal:  # there, the description keeps the file
                text = f"the file in {quoted(name)} was left out, and its description is stored as "
                self._findings.add_note(line, "file", f"{text}data; --skip-files omits that too")
        return fields

    def _named(self, line: int, given: dict[str, Any]) -> dict[str, Any]:
        keys = list(given)
        renames = {
            self._key("--rename", old, keys): new for old, new in self._options.renames.items()
        }
        skipped = {self._key("--skip-column", name, keys) for name in self._options.skipped_columns}
        fields: dict[str, Any] = {}
        for key, value in given.items():
            if key in skipped:
                continue
            name = renames.get(key) or self._fields.field_for(key, given, line)
            if name in fields:
                why = f"several keys would fill the field {quoted(name)}"
                self._findings.add_problem(line, why, "add --rename or --skip-column")
            elif name is not None:
                fields[name] = value
        for name in self._options.stock_takes:
            self._key("--stock-take", name, list(fields))
        return fields

    def _key(self, option: str, wanted: str, keys: list[str]) -> str | None:
        index = find_name(wanted, keys)
        if index is None:
            return None
        self._unused.discard((option, wanted))
        return keys[index]

    def _observed_cells(self, line: int, fields: dict[str, Any]) -> dict[str, tuple[str, str]]:
        """Return the values to convert, as the cell and the kind that a workbook would have."""
        options = self._options
        keys = list(fields)
        types = {self._key("--type", name, keys): kind for name, kind in options.types.items()}
        cells = {}
        for name, value in fields.items():
            is_text = isinstance(value, str)
            kind = types.get(name, "")
            if is_text and not kind and self._stored:
                if options.match_fields:
                    kind = kind_like(self._stored, name).removesuffix("text")
                elif note := type_note(self._stored, name, "text"):
                    self._findings.add_note(line, f"type {name}", note)
            if kind and value is not None:
                if name not in self._columns:
                    self._columns[name] = TableColumn(0, name, kind, options, ",")
                letter = "n" if type(value) in {int, float} else "t"
                cells[name] = (value if is_text else json.dumps(value), letter)
                self._columns[name].observe(*cells[name])
        return cells

    def read(self, line: int, data: Any) -> tuple[object, dict[str, Any]]:
        """Return the ID and the fields of an object."""
        record_id, fields, cells = data
        for name, (cell, letter) in cells.items():
            fields[name] = self._columns[name].read(cell, letter, line, self._findings)
        return record_id, fields

    def type_notes(self) -> Iterator[str]:
        return iter(())

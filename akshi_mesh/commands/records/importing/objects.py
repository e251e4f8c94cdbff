"""Turn JSON objects, and the lines of `records list --json`, into IDs and fields."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from akshi_mesh.client.batch.tables import decimal_comma_in
from akshi_mesh.commands.records.importing.columns import (
    FieldNames,
    TableCell,
    TableColumn,
    find_name,
    kind_like,
    type_note,
)
from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.sources import JsonSource
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.export import VERSION_COLUMN, version_in
from akshi_mesh.features.records.operations import RecordState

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

    def observed_rows(self) -> Iterator[tuple[int, Sequence[object], object]]:
        """Yield the line, the ID's parts and the JSON data of each object."""
        comma_cell = ""
        for line, item in self._source.items:
            if isinstance(item, dict):
                version = self._take_version(item)
                parts, fields = self._split(line, item)
                named = self._named(line, fields)
                texts = (value for value in fields.values() if isinstance(value, str))
                comma_cell = comma_cell or decimal_comma_in(texts)
                yield line, parts, [parts, named, self._observed_cells(line, named), version]
            else:
                self._findings.add_problem(line, "expected a JSON object")
        for column in self._columns.values():
            column.doubt(comma_cell)
        self._findings.check()
        for option, name in sorted(self._unused):
            raise UsageError(f"{option} names {quoted(name)}, which no object of the file has")

    def _take_version(self, item: dict[str, Any]) -> str:
        """Return the version that an object shows. Remove its key, unless an option names that."""
        version = version_in(item.get(VERSION_COLUMN))
        if not version:
            return version_in(item["version"]) if _is_listed(item) else ""
        named = [*self._options.renames, *self._options.skipped_columns]
        if VERSION_COLUMN in named:
            return ""
        del item[VERSION_COLUMN]
        return version

    def _split(self, line: int, item: dict[str, Any]) -> tuple[list[object], dict[str, Any]]:
        keys = [self._id_key(wanted, list(item)) for wanted in self._options.id_columns]
        parts = [None if key is None else item[key] for key in keys]
        if _is_listed(item):
            return parts, self._listed_fields(line, item)
        if len(keys) == 1:  # the parts of an ID are also stored as fields
            item.pop(keys[0] or "", None)
        item.pop("", None)  # pandas and R write their row numbers in a column without a name
        return parts, item

    def _id_key(self, wanted: str, keys: list[str]) -> str | None:
        renamed = [old for old, new in self._options.renames.items() if new == wanted]
        self._unused -= {("--rename", old) for old in renamed}
        # This is how an export names the ID if a field is called id.
        if wanted == "id" and keys[:1] == ["_id"] and "id" in map(str.lower, self._stored):
            return "_id"
        index = find_name(next(iter(renamed), wanted), keys)
        return None if index is None else keys[index]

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

    def _observed_cells(self, line: int, fields: dict[str, Any]) -> dict[str, TableCell]:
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
                    like = kind_like(self._stored, name)
                    kind = "" if like in {"text", "decimal text", "mixed"} else like
                elif note := type_note(self._stored, name, "text"):
                    self._findings.add_note(line, f"type {name}", note)
            if kind and value is not None:
                if name not in self._columns:
                    self._columns[name] = TableColumn(0, name, kind, options, ",")
                letter = "n" if type(value) in {int, float} else "t"
                cells[name] = TableCell(value if is_text else json.dumps(value), letter)
                self._columns[name].observe(cells[name])
        return cells

    def read_id(self, _line: int, data: Any) -> tuple[list[object], str]:
        return data[0], ""

    def read_version(self, data: Any) -> str:
        return str(data[3])

    def read(self, line: int, data: Any, record: RecordState | None) -> dict[str, Any]:
        """Return the fields of an object."""
        fields: dict[str, Any] = data[1]
        stored = record["value"] if record and self.read_version(data) else {}
        for name in fields.keys() & stored.keys():
            # JavaScript saves an exported 4.0 as 4, and pandas may do the opposite.
            is_respelled = {type(fields[name]), type(stored[name])} == {int, float}
            if is_respelled and fields[name] == stored[name]:
                fields[name] = stored[name]
        for name, cell in data[2].items():
            fields[name] = self._columns[name].read(TableCell(*cell), line, self._findings)
        return fields

    def type_notes(self) -> Iterator[str]:
        return iter(())


def _is_listed(item: dict[str, Any]) -> bool:
    return item.keys() >= _LISTED_KEYS and isinstance(item.get("value"), dict)

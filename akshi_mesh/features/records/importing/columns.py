"""Decide which field a column fills, and how its cells are read."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.features.records.importing.dates import DateColumn, is_written_date
from akshi_mesh.features.records.importing.findings import BadCell, ImportFindings, Noting, quoted
from akshi_mesh.features.records.importing.numbers import EMPTY_HINT, NumberColumn
from akshi_mesh.features.records.importing.options import ImportOptions
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sync.records.patch import DELETED

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cells import cell_to_json
    from akshi_schema.convert import Mismatch, folded
else:
    from sandbox.sdk.python.akshi_schema.cells import cell_to_json
    from sandbox.sdk.python.akshi_schema.convert import Mismatch, folded

_NUMBER_KINDS: Final = ("integer", "number", "amount", "numeric")  # see `NumberColumn`
_CLASSES: Final = {"boolean": bool, "array": list, "object": dict}
# How to read cells, by the types that a field has in the journal. Any other field is text.
_STORED_KINDS: Final[Mapping[tuple[str, ...], str]] = {
    ("integer",): "amount",
    ("integer", "number"): "numeric",
    **{(kind,): kind for kind in ("number", "date", "datetime", *_CLASSES)},
}
_NATIVE_KINDS: Final = {"n": "numeric", "s": "numeric", "ns": "numeric", "b": "boolean"}
_JSON_TYPES: Final = {
    **dict.fromkeys(("", "date", "datetime"), "text"),
    **dict.fromkeys(_NUMBER_KINDS, "number"),
}
_ESCAPED: Final = ("'=", "'+", "'-", "'@", "''")


def find_name(wanted: str, names: Sequence[str]) -> int | None:
    """Return the index of `wanted`, or else of the first name that differs only in its spelling."""
    if wanted in names:
        return names.index(wanted)
    similar = (index for index, name in enumerate(names) if folded(name) == folded(wanted))
    return next(similar, None)


class FieldNames:
    """Finds the field for a column of a table or a key of JSON. `stored` has the journal's."""

    def __init__(
        self, stored: Collection[str], options: ImportOptions, findings: ImportFindings
    ) -> None:
        self._stored = stored
        self._options = options
        self._findings = findings
        self._similar: dict[str, list[str]] = {}
        for name in stored:
            self._similar.setdefault(folded(name), []).append(name)

    def field_for(self, name: str, siblings: Collection[str], line: int) -> str | None:
        """Return the field of a column that no option names, or None if it is skipped."""
        if name.startswith("_") and name != DELETED:  # skipping that one would restore a record
            text = f"skipped the system column {quoted(name)}; to keep it, use --rename"
            self._findings.add_note(line, f"system {name}", text)
            return None
        if name in self._stored:
            return name
        similar = [other for other in self._similar.get(folded(name), ()) if other not in siblings]
        if not similar:
            return name
        if self._options.match_fields and len(similar) == 1:
            return similar[0]
        remedy = "add --match-fields" if len(similar) == 1 else "choose one with --rename"
        text = f"{quoted(name)} becomes a new field beside {quoted(similar[0])}; to update that, "
        self._findings.add_note(line, f"similar {name}", text + remedy)
        return name


@dataclass(eq=False)
class TableColumn:
    """A column that is imported. Pass all cells to `observe`, call `settle`, and then `read`.

    `kind` is empty until an option, the journal or the cells of a workbook have decided it.
    """

    index: int
    name: str
    kind: str
    options: ImportOptions
    delimiter: str
    is_id: bool = False
    _reader: NumberColumn | DateColumn | None = None
    _letters: set[str] = field(default_factory=set)  # the kinds of a workbook's cells
    _has_times: bool = False
    _is_iso: bool = True  # if the cells are dates
    _candidates: list[str] = field(default_factory=lambda: ["integer", "number", "boolean", "date"])

    def __post_init__(self) -> None:
        self.is_guessed = not self.kind
        self._choose_reader()

    def _choose_reader(self) -> None:
        if self.kind in _NUMBER_KINDS:
            is_strict = self.options.refuses_mixed_marks
            mark = self.options.decimal_mark
            self._reader = NumberColumn(self.kind, self.delimiter, mark, is_strict=is_strict)
        elif self.kind in {"date", "datetime"}:
            self._reader = DateColumn(self.kind, self.options.date_order)

    def _text(self, cell: str) -> str | None:
        stripped = cell.strip()
        if not stripped or (stripped in self.options.empty_texts and not self.is_id):
            return None
        return cell.removeprefix("'") or None if self.options.unescape else cell

    def observe(self, cell: str, letter: str) -> None:
        text = self._text(cell)
        if text is None:
            return
        self._letters.add(letter)
        self._has_times |= letter == "d" and ":" in text
        if self._reader and letter == "t":
            self._reader.observe(text)
        elif self._candidates and not self.kind:
            self._candidates = [kind for kind in self._candidates if _looks_like(kind, text)]
            self._is_iso &= len(text) == 10 and text[4] == "-"

    def settle(self) -> None:
        """Take the type from a workbook's cells, if the column has none yet.

        An export names the type of every column but text, so its postal codes stay text.
        """
        letters = "".join(sorted(self._letters))
        if not (self.kind or self.is_id or self.options.unescape):
            dates = "datetime" if self._has_times else "date"
            self.kind = dates if letters == "d" else _NATIVE_KINDS.get(letters, "")
            self._choose_reader()

    @property
    def has_cells(self) -> bool:
        return bool(self._letters)

    @property
    def likely_kind(self) -> str:
        """The type that all cells would fit, if the column has none and stores them as text."""
        is_open = self.has_cells and not (self.kind or self.is_id)
        kind = next(iter(self._candidates), "") if is_open else ""
        return "" if kind == "date" and self._is_iso else kind

    def read(self, cell: str, letter: str, line: int, findings: ImportFindings) -> Any:
        """Return the value of a cell. A bad cell gives None, and adds a problem to `findings`."""

        def note(subject: str, text: str) -> None:
            findings.add_note(line, f"{subject} {self.name}", f"column {quoted(self.name)}: {text}")

        try:
            return self._value(cell, letter, note)
        except BadCell as bad:
            findings.add_problem(line, f"column {quoted(self.name)}: {bad}", bad.hint)
            return None

    def _value(self, cell: str, letter: str, note: Noting) -> Any:
        if letter == "f":
            hint = "open the file in a spreadsheet program, and save it"
            raise BadCell("the formula has no stored result", hint=hint)
        text = self._text(cell)
        if text is None:
            return None
        if letter == "e":
            raise BadCell(f"the formula failed with {quoted(text)}", hint=EMPTY_HINT)
        if isinstance(self._reader, NumberColumn) and text.strip():
            return self._reader.read(text, note, is_native=letter in "ns")
        if isinstance(self._reader, DateColumn):
            return self._reader.read(text, note)
        if self.kind in {"", "text"}:
            if not self.options.unescape and text.startswith(_ESCAPED):
                note("escaped", f"{quoted(text)} keeps its apostrophe; --unescape removes it")
            return text
        return _structured(self.kind, text)


def kind_like(stored: Mapping[str, Sequence[str]], name: str) -> str:
    """Return how to read cells so that they match the journal's field, or "" if it has none."""
    return _STORED_KINDS.get(tuple(stored[name]), "text") if stored.get(name) else ""


def type_note(stored: Mapping[str, Sequence[str]], name: str, kind: str) -> str:
    """Return a note if values of this `kind` get another JSON type than the journal's field has."""
    wanted = kind_like(stored, name)
    if not wanted or _JSON_TYPES.get(wanted, wanted) == _JSON_TYPES.get(kind, kind):
        return ""
    return (
        f"the journal has {' and '.join(stored[name])} values in {quoted(name)}, but this file's "
        f"are stored as {_JSON_TYPES.get(kind, kind)} values; to convert them, add --match-fields"
    )


def _structured(kind: str, text: str) -> Any:
    try:
        if kind == "json":  # a spreadsheet saves booleans in capitals
            text = text.lower() if text in {"TRUE", "FALSE"} else text
            value = guest_json.read(text)
            guest_json.write(value)  # refuses a lone surrogate
            _check_digits(text)
            return value
        value = cell_to_json(text, {"type": kind})
        if isinstance(value, _CLASSES.get(kind, ())):
            if kind != "boolean":
                _check_digits(text)
            return value
    except (MalformedInput, Mismatch):
        pass
    noun = "JSON value" if kind == "json" else kind
    raise BadCell(f"{quoted(text)} is not a valid {noun}", hint=EMPTY_HINT)


def _check_digits(text: str) -> None:
    if rounding := guest_json.rounding_problem(text):
        raise BadCell(rounding)


def _looks_like(kind: str, cell: str) -> bool:
    text = cell.strip()
    if text.startswith(("0", "+")) and text[1:].isdigit():
        return False  # a postal code or a phone number would lose its first character
    if kind == "date":
        return is_written_date(text) and ":" not in text
    if text.isascii() and text.isdigit() and kind != "boolean":
        return True
    try:
        return not isinstance(cell_to_json(text, {"type": kind}), str)
    except Mismatch:  # an ambiguous number
        return True

"""Decide which field a column fills, and how its cells are read."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from akshi_mesh.client.batch.tables import RECALCULATE_HINT
from akshi_mesh.commands.records.importing.dates import DateColumn, is_written_date
from akshi_mesh.commands.records.importing.findings import BadCell, ImportFindings, Noting, quoted
from akshi_mesh.commands.records.importing.numbers import EMPTY_HINT, NumberColumn
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.saved_forms import is_exported_form, is_saved_form
from akshi_mesh.commands.records.importing.stored import is_same_value
from akshi_mesh.features.records.escaping import unescaped
from akshi_mesh.features.records.export import with_decimal_comma
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sync.records.patch import DELETED

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_readings import amount_readings, is_currency
    from akshi_schema.cells import cell_to_json
    from akshi_schema.convert import Mismatch, folded
else:
    from sandbox.sdk.python.akshi_schema.cell_readings import amount_readings, is_currency
    from sandbox.sdk.python.akshi_schema.cells import cell_to_json
    from sandbox.sdk.python.akshi_schema.convert import Mismatch, folded

_NUMBER_KINDS: Final = ("integer", "number", "amount", "numeric", "decimal")  # see `NumberColumn`
_CLASSES: Final = {"boolean": bool, "array": list, "object": dict}
# How to read cells, by the types that a field has in the journal. See `kind_like`.
_STORED_KINDS: Final[Mapping[tuple[str, ...], str]] = {
    ("integer",): "amount",
    ("integer", "number"): "numeric",
    ("date", "datetime"): "text",
    ("decimal",): "decimal text",
    **{(kind,): kind for kind in ("number", "date", "datetime", *_CLASSES)},
}
_TEXT_TYPES: Final = frozenset({"text", "decimal", "date", "datetime"})
_JSON_TYPES: Final = {
    **dict.fromkeys(_NUMBER_KINDS, "number"),
    **dict.fromkeys(("", "decimal text", *_TEXT_TYPES), "text"),
}
_NUMBER_LETTERS: Final = "nsm"  # see docs/spec/reader.md
# A leading zero or plus sign, or an exponent without the sign that programs write, as in 12E3.
_NUMERIC_CODE: Final = re.compile(r"[0+][0-9].*|[0-9]+[eE][0-9]+", re.DOTALL)
_ESCAPED: Final = ("'=", "'+", "'-", "'@", "''")
# What a spreadsheet saves for a formula that has failed, in several languages.
_ERROR: Final = re.compile(
    r"#(?:N/[AD]|NV|[¡¿]?(?:DIV/0|NULL|NUM|REF|VALUE|NAME|SPILL|CALC|WERT|BEZUG|ZAHL|VALEUR|NOM"
    r"|NOMBRE|VALOR|NUL|ÜBERLAUF|DIVISION/0|SAKNAS|VÄRDEFEL|REFERENS|NAMN|OGILTIGT|SKÄRNING"
    r")[!?])|Err:5[0-9]{2}"
)


class TableCell(NamedTuple):
    """A cell, with the letter and the detail that docs/spec/reader.md defines for a workbook."""

    text: str
    letter: str = "t"
    detail: str = ""


class StoredValue(NamedTuple):
    """What a cell's field has in the journal."""

    value: Any
    is_file: bool = False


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

    `kind` is empty until an option, the journal or the cells of a workbook have decided it. Besides
    the values of `--type`, it may be "mixed", for which each cell has its own type, or "decimal
    text", which is like "decimal" but keeps what is not a number. `is_declared` is for `--type`.
    """

    index: int
    name: str
    kind: str
    options: ImportOptions
    delimiter: str
    is_id: bool = False
    is_declared: bool = False
    allows_merged: bool = False
    _letters: set[str] = field(default_factory=set)  # the kinds of a workbook's cells
    _has_times: bool = False
    _has_codes: bool = False
    _is_iso: bool = True  # if the cells are dates
    _candidates: list[str] = field(default_factory=lambda: ["integer", "number", "boolean", "date"])

    def __post_init__(self) -> None:
        self.is_guessed = not self.kind
        is_open_sheet = self.is_guessed and not self.delimiter
        self._may_have_dates = is_open_sheet or (self.kind == "mixed" and not self.delimiter)
        self._may_have_amounts = is_open_sheet or self.kind in {"mixed", "decimal text"}
        is_declared_text = self.is_declared and self.kind == "text"
        self._drops_spaces = self.options.is_tidy and not (self.is_id or is_declared_text)
        kind = self.kind.removesuffix(" text")
        number_kind = kind if kind in _NUMBER_KINDS else "numeric"
        self._numbers = NumberColumn(number_kind, self.delimiter, self.options.decimal_mark)
        self._dates = DateColumn(self.kind, self.options.date_order)

    def text_of(self, cell: str) -> str | None:
        """Return a cell without its escapes and stray spaces, or None if it counts as empty."""
        stripped = cell.strip()
        options = self.options
        if not stripped or (stripped in options.empty_texts and not self.is_id):
            return None
        text = stripped if self._drops_spaces else cell
        if "'" in text and (options.unescape or options.is_tidy):
            text = unescaped(text, is_export=options.unescape)
        return (text.strip() if self._drops_spaces else text) or None

    def observe(self, cell: TableCell) -> None:
        text = self.text_of(cell.text)
        if text is None:
            return
        self._letters.add(cell.letter)
        if cell.letter in _NUMBER_LETTERS:
            self._numbers.observe(text, native=cell.detail)
        elif cell.letter == "d":
            self._has_times |= ":" in text
        elif self.kind in {"date", "datetime"}:
            self._dates.observe(text)
        elif self.kind in _NUMBER_KINDS or (self._may_have_amounts and _is_amount(text)):
            self._numbers.observe(text)
        elif self._may_have_dates and text[0].isdigit() and is_written_date(text):
            self._dates.observe(text)
        self._has_codes |= cell.letter == "p" or (text[0] == "0" and text[1:].isdigit())
        if self._candidates and not (self.kind or self.is_id):
            self._candidates = [kind for kind in self._candidates if _looks_like(kind, text)]
            self._is_iso &= len(text) == 10 and text[4] == "-"

    def settle(self) -> None:
        """Take the type from a workbook's cells, if the column has none yet.

        Numbers beside a code such as 01234 are codes too. An export names the type of every column
        but text, so its postal codes also stay text.
        """
        dates = "datetime" if self._has_times else "date"
        if not (self.kind or self.is_id or self.options.unescape or self._has_codes):
            if self._letters and self._letters.issubset(_NUMBER_LETTERS):
                self.kind = "numeric"
            elif self._letters - {"t"}:
                self.kind = {"d": dates, "b": "boolean"}.get("".join(self._letters), "mixed")
        if self.is_guessed or self.kind == "mixed":
            self._dates.kind = dates

    def doubt(self, comma_cell: str) -> None:
        """Take note of a cell with a decimal comma, in any column of the file."""
        self._numbers.doubt(comma_cell)

    @property
    def has_cells(self) -> bool:
        return bool(self._letters)

    @property
    def likely_kind(self) -> str:
        """The type that all cells would fit, if the column has none and stores them as text."""
        is_open = self.has_cells and not (self.kind or self.is_id)
        kind = next(iter(self._candidates), "") if is_open else ""
        return "" if kind == "date" and self._is_iso else kind

    def read(
        self,
        cell: TableCell,
        line: int,
        findings: ImportFindings,
        stored: StoredValue | None = None,
    ) -> Any:
        """Return the value of a cell. A bad cell gives None, and adds a problem to `findings`.

        If the cell only shows the `stored` value in another form, the result is that value.
        """

        def note(subject: str, text: str) -> None:
            findings.add_note(line, f"{subject} {self.name}", f"column {quoted(self.name)}: {text}")

        text = self.text_of(cell.text)
        if stored and cell.letter not in "fuem":
            if text is None:  # an export has no other form for these
                is_blank = stored.is_file or is_exported_form("", stored.value)
                return stored.value if is_blank else None
            is_shown = cell.text == stored.value or is_exported_form(text, stored.value)
            is_reread = bool(self.options.decimal_mark) and isinstance(stored.value, float)
            if self.delimiter == ";" and not self.options.decimal_mark:
                is_shown |= text == with_decimal_comma(stored.value)
            if is_shown and not (self.is_declared or is_reread):
                if (
                    isinstance(stored.value, str)
                    and stored.value.strip() == cell.text != stored.value
                ):
                    note(
                        "spaces",
                        f"{quoted(stored.value)} keeps its spaces; --exact writes the cell",
                    )
                return stored.value
        else:
            stored = None
        value = failure = None
        try:
            value = self._value(cell, text, note)
        except BadCell as bad:
            failure = bad
        if stored and text and self._is_saved_form(text, value, stored.value):
            # A spreadsheet has one type of number, so it is not worth a note that 4.0 is now 4.
            if value != stored.value:
                shown = quoted(str(stored.value))
                why = f"{quoted(text)} is a spreadsheet's form of {shown}, which stays"
                findings.list_cell(line, f"column {quoted(self.name)}: {why}; --exact writes it")
            return stored.value
        if failure:
            findings.add_problem(line, f"column {quoted(self.name)}: {failure}", failure.hint)
        return value

    def _is_saved_form(self, text: str, value: Any, stored: Any) -> bool:
        """`value` is what the cell was read as, or None if it was refused."""
        if stored is None or is_same_value(value, stored):
            return False
        if self.is_declared and (text == stored or type(value) not in {type(stored), type(None)}):
            return False  # the user asks for a conversion
        if self.kind in {"date", "datetime"} and value and value[:10] != str(stored)[:10]:
            return False  # the column has settled the order of day and month
        has_two_readings = len(set(amount_readings(text.strip())[0].values())) > 1
        if has_two_readings and type(value) in {int, float} and abs(value) >= 1_000:
            return False  # the column has settled that the separator in 1,234 groups thousands
        is_equal = value == stored and not isinstance(value, bool) and not isinstance(stored, bool)
        return is_equal or is_saved_form(text, stored)

    def _value(self, cell: TableCell, text: str | None, note: Noting) -> Any:
        if cell.letter in "fu":
            raise BadCell("the formula has no stored result", hint=RECALCULATE_HINT)
        if text is None:
            return None
        may_be_error = self.options.is_tidy and not (self.is_declared and self.kind == "text")
        if cell.letter == "e" or (may_be_error and self.delimiter and _ERROR.fullmatch(text)):
            hint = f"correct it, or read it as an empty cell with --empty {quoted(text)}"
            raise BadCell(f"the formula failed with {quoted(text)}", hint=hint)
        if cell.letter == "m" and not (self.is_declared or self.allows_merged):
            why = (
                f"{quoted(text)} is merged over several rows, and may be an amount that counts once"
            )
            raise BadCell(why, hint="unmerge it, or name the column with --type to repeat it")
        kind = self._kind_of(cell, text)
        if kind in _NUMBER_KINDS and text.strip():
            if cell.letter == "p":
                return self._numbers.read(cell.detail, note, native="")
            native = cell.detail if cell.letter in _NUMBER_LETTERS else None
            return self._numbers.read(text, note, native=native)
        if kind in {"date", "datetime"}:
            return self._dates.read(text, note)
        if kind not in {"", "text"}:
            return _structured(kind, text)
        if not self.options.unescape and text != cell.text:
            note("escaped", f"{quoted(cell.text)} is read as {quoted(text)}; --exact keeps it")
        elif not self.options.unescape and text.startswith(_ESCAPED):
            note("escaped", f"{quoted(text)} keeps its apostrophe; --unescape removes it")
        return text

    def _kind_of(self, cell: TableCell, text: str) -> str:
        """Return the type of one cell, which is its column's unless that allows several."""
        if self.kind not in {"mixed", "decimal text"}:
            return self.kind
        if self.kind == "decimal text":
            return "decimal" if _is_amount(text) else "text"
        if not self.delimiter:
            kinds = dict.fromkeys(_NUMBER_LETTERS, "numeric") | {"b": "boolean", "d": "date"}
            if cell.letter in kinds:
                return kinds[cell.letter]
            # A number or a date that was typed or pasted as text means the same as its neighbors.
            if "n" in self._letters and _is_amount(text):
                return "numeric"
            return "date" if "d" in self._letters and is_written_date(text) else "text"
        if _is_amount(text):
            return "numeric"
        if _NUMERIC_CODE.fullmatch(text.strip()):
            return "text"
        try:  # an export writes JSON in such a column
            _structured("json", text)
        except BadCell:
            return "text"
        return "json"


def _is_amount(text: str) -> bool:
    """Return whether a cell that may also be text is an amount, and not a code such as 2XXL."""
    readings, unit = amount_readings(text.strip())
    return (
        bool(readings)
        and (not unit or is_currency(unit))
        and not _NUMERIC_CODE.fullmatch(text.strip())
    )


def kind_like(stored: Mapping[str, Sequence[str]], name: str) -> str:
    """Return how to read cells so that they match the journal's field, or "" if it has none."""
    if not (types := stored.get(name)):
        return ""
    return _STORED_KINDS.get(tuple(types), "text" if _TEXT_TYPES.issuperset(types) else "mixed")


def type_note(stored: Mapping[str, Sequence[str]], name: str, kind: str) -> str:
    """Return a note if values of this `kind` get another JSON type than the journal's field has."""
    wanted = kind_like(stored, name)
    if wanted in {"", "mixed"} or _JSON_TYPES.get(wanted, wanted) == _JSON_TYPES.get(kind, kind):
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
    except MalformedInput, Mismatch:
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
    if kind == "number":
        return bool(amount_readings(text)[0])
    try:
        return not isinstance(cell_to_json(text, {"type": kind}), str)
    except Mismatch:  # an ambiguous number
        return True

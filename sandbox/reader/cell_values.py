"""Extract the exact cells of an xlsx sheet, for an import of records.

The other table forms are written for a model: they collapse whitespace, mark formatting in the
text, and drop row numbers. Here, each section is JSON. docs/spec/reader.md has the format.
"""

import json
from collections.abc import Iterator
from typing import IO, Final, NamedTuple

from sandbox.reader.cell_types import padded
from sandbox.reader.excel import Workbook, column_index, unescaped
from sandbox.reader.markup import Element
from sandbox.reader.office import Archive, relationship_of
from sandbox.reader.outline import Finding, NotReadable, TextSection

COLUMNS_MAX: Final = 16_384  # Excel's limit
_CODE_CHARS_MAX: Final = 60  # of a format that pads; the file controls it, and each cell repeats it


class _Cell(NamedTuple):
    """`kind` is a letter. `detail` is a number's currency, or a padded code's bare number."""

    text: str
    kind: str = "t"
    detail: str = ""


_EMPTY: Final = _Cell("")


def values_in(file: IO[bytes], kind: str, table_form: str) -> Iterator[Finding]:
    """Yield the sheets that have cells, for the form "sheets", or the rows of "sheet INDEX"."""
    file.seek(0)
    if kind != "xlsx" or file.read(2) != b"PK" or "xl/workbook.bin" in (archive := Archive(file)):
        raise NotReadable("it is not an xlsx workbook", "save it as xlsx, without a password")
    main = archive.main("xl/workbook.xml")
    root = archive.tree(main)
    parts = archive.related(main)
    sheets = root.findall("{*}sheets/{*}sheet")
    if table_form == "sheets":
        for index, sheet in enumerate(sheets):
            _, part = parts[relationship_of(sheet)]
            if any(len(cell) for row in archive.elements(part, "row") for cell in row):
                is_hidden = sheet.get("state", "visible") != "visible"
                yield _section([index, sheet.get("name", ""), is_hidden])
        return
    book = _ValueWorkbook(archive, root, dict(parts.values()))
    _, part = parts[relationship_of(sheets[int(table_form.removeprefix("sheet "))])]
    yield from map(_section, book.value_rows(part))
    yield from archive.remarks()


def _section(value: object) -> TextSection:
    return TextSection(json.dumps(value, ensure_ascii=False))


def _plain_text(parent: Element) -> str:
    """Return the text of a string, without its formatting and its phonetic annotations."""
    pieces = (*parent.iterfind("{*}t"), *parent.iterfind("{*}r/{*}t"))
    text = unescaped("".join(piece.text or "" for piece in pieces))
    return text.encode("utf-16", "surrogatepass").decode("utf-16")  # joins escaped surrogates


class _ValueWorkbook(Workbook):
    def __init__(self, archive: Archive, root: Element, parts: dict[str, str]) -> None:
        super().__init__(archive, root, is_typed=True)
        self._codes: dict[str, str] = {}  # the formats that may pad with zeros, by style index
        if (part := parts.get("sharedStrings", "xl/sharedStrings.xml")) in archive:
            self._texts += map(_plain_text, archive.elements(part, "si"))
        if (part := parts.get("styles", "xl/styles.xml")) in archive:
            list(self.learn_formats(part))
            styles = archive.tree(part)
            codes = {
                own.get("numFmtId"): own.get("formatCode", "")
                for own in styles.iterfind("{*}numFmts/{*}numFmt")
            }
            for index, style in enumerate(styles.iterfind("{*}cellXfs/{*}xf")):
                code = codes.get(style.get("numFmtId"), "")
                if len(code) <= _CODE_CHARS_MAX and padded("0", code):
                    self._codes[str(index)] = code

    def value_rows(self, part: str) -> Iterator[tuple[int, list[str], str, dict[str, str]]]:
        """Yield each row that is not empty: its number, and its cells' texts, kinds and details."""
        merges = self._merges(part)
        number = 0
        for row in self._archive.elements(part, "row"):
            number = int(row.get("r", number + 1))
            cells: dict[int, _Cell] = {}
            column = -1
            for element in row.iterchildren("{*}c"):
                column = max(column + 1, column_index(element.get("r", "").rstrip("0123456789")))
                cell = self._typed_value(element, column) if len(element) else _EMPTY
                if cell != _EMPTY and column < COLUMNS_MAX:
                    cells[column] = cell
            if cells:
                cells |= _repeated(merges.covering(number, cells), cells)
                ordered = [cells.get(column, _EMPTY) for column in range(max(cells) + 1)]
                kinds = "".join(cell.kind for cell in ordered)
                details = {
                    str(column): cell.detail for column, cell in cells.items() if cell.detail
                }
                yield number, [cell.text for cell in ordered], kinds, details

    def _typed_value(self, cell: Element, column: int) -> _Cell:
        stored = cell.get("t", "n")
        if (inline := cell.find("{*}is")) is not None:
            return _Cell(_plain_text(inline))
        value = cell.findtext("{*}v", "")
        formula = cell.find("{*}f")
        is_sum = self._is_sum(formula, column)
        if formula is not None and self._lacks_result(value, stored):
            return _Cell("", "u" if is_sum else "f")
        if not value:
            return _EMPTY
        if stored == "s":
            return _Cell(self._texts[int(value)])
        if stored == "b":
            return _Cell("false" if value == "0" else "true", "b")
        if stored != "n":
            return _Cell(self._value(cell), stored if stored in ("d", "e") else "t")
        style = cell.get("s", "0")
        text = self._number(value, self._formats.get(style, ""))
        if text[4:5] == "-" == text[7:8]:
            return _Cell(text, "d")
        if ":" in text:
            return _Cell(text)
        if style in self._codes and not is_sum and (code := padded(text, self._codes[style])):
            return _Cell(code, "p", text)
        return _Cell(text, "s" if is_sum else "n", self._currencies.get(style, ""))


def _repeated(covering: dict[int, _Cell], own: dict[int, _Cell]) -> dict[int, _Cell]:
    """Return the merged cells that cover a row, with the kinds of their repetitions.

    A plain whole number to the left of all the row's `own` cells labels a group of rows, as the
    outer index of pandas does. Any other number may be an amount, which must count only once.
    """
    first_own = min(own.keys() - covering.keys(), default=0)
    repeated = {}
    for column, cell in covering.items():
        is_label = column < first_own and cell.text.isdigit() and not cell.detail
        if cell.kind == "t":
            repeated[column] = cell._replace(kind="r")
        elif cell.kind in "ns" and not is_label:
            repeated[column] = cell._replace(kind="m")
        else:
            repeated[column] = cell
    return repeated

"""Extract the exact cells of an xlsx sheet, for an import of records.

The other table forms are written for a model: they collapse whitespace, mark formatting in the
text, and drop row numbers. Here, each section is JSON. docs/spec/reader.md has the format.
"""

import json
import re
from collections.abc import Iterator
from typing import IO, Final

from sandbox.reader.cell_types import Number
from sandbox.reader.excel import Workbook, column_index, unescaped
from sandbox.reader.markup import Element, attribute
from sandbox.reader.office import Archive, relationship_of
from sandbox.reader.outline import Finding, NotReadable, TextSection

COLUMNS_MAX: Final = 16_384  # Excel's limit
_PADDED: Final = re.compile(r"0{2,20}")  # the number format of a postal code or an article number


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
    is_1904 = attribute(root.find("{*}workbookPr"), "date1904") in ("1", "true")
    book = _ValueWorkbook(archive, dict(parts.values()), is_1904=is_1904)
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
    def __init__(self, archive: Archive, parts: dict[str, str], *, is_1904: bool) -> None:
        super().__init__(archive, is_1904=is_1904, is_typed=True)
        self._widths: dict[str, int] = {}  # of numbers that are padded with zeros, by style index
        if (part := parts.get("sharedStrings", "xl/sharedStrings.xml")) in archive:
            self._texts += map(_plain_text, archive.elements(part, "si"))
        if (part := parts.get("styles", "xl/styles.xml")) in archive:
            list(self.learn_formats(part))
            root = archive.tree(part)
            codes = {
                own.get("numFmtId"): own.get("formatCode", "")
                for own in root.iterfind("{*}numFmts/{*}numFmt")
            }
            for index, style in enumerate(root.iterfind("{*}cellXfs/{*}xf")):
                if _PADDED.fullmatch(code := codes.get(style.get("numFmtId"), "")):
                    self._widths[str(index)] = len(code)

    def value_rows(self, part: str) -> Iterator[tuple[int, list[str], str]]:
        """Yield the number, the cells and the cells' kinds of each row that is not empty."""
        merges = self._merges(part)
        number = 0
        for row in self._archive.elements(part, "row"):
            number = int(row.get("r", number + 1))
            cells: dict[int, str] = {}
            kinds: dict[int, str] = {}
            column = -1
            for cell in row.iterchildren("{*}c"):
                column = max(column + 1, column_index(cell.get("r", "").rstrip("0123456789")))
                text, kind = self._typed_value(cell, column) if len(cell) else ("", "t")
                if (text or kind == "f") and column < COLUMNS_MAX:
                    cells[column] = Number(text) if kind in "ns" else text
                    kinds[column] = kind
            if cells:
                cells = merges.filled(number, cells)
                columns = range(max(cells) + 1)
                letters = "".join(kinds.get(column, "t") for column in columns)
                yield number, [cells.get(column, "") for column in columns], letters

    def _typed_value(self, cell: Element, column: int) -> tuple[str, str]:
        stored = cell.get("t", "n")
        if (inline := cell.find("{*}is")) is not None:
            return _plain_text(inline), "t"
        value = cell.findtext("{*}v", "")
        formula = cell.find("{*}f")
        if not value:
            return "", "f" if formula is not None and stored != "str" else "t"
        if stored == "s":
            return self._texts[int(value)], "t"
        if stored == "b":
            return "false" if value == "0" else "true", "b"
        if stored != "n":
            return self._value(cell), stored if stored in ("d", "e") else "t"
        style = cell.get("s", "0")
        text = self._number(value, self._formats.get(style, ""))
        if ":" in text or text[4:5] == "-" == text[7:8]:
            return text, "d" if "-" in text else "t"
        if style in self._widths and text.isdigit():
            return text.zfill(self._widths[style]), "t"
        return text, "s" if self._is_sum(formula, column) else "n"

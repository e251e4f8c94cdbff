"""Extract the cells, comments, text boxes, charts and footers of an xlsx workbook.

We do not use calamine here, because it allocates each sheet as a full rectangle, so one stray cell
in the last row exhausts memory. Our cost is proportional to the cells actually present.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final

from sandbox.reader.cell_types import Merges, Number, currency_in, is_column_sum
from sandbox.reader.marks import PLAIN, STRUCK, written
from sandbox.reader.markup import Element, attribute, blocks_in, name_of
from sandbox.reader.office import (
    EMBEDDED,
    OOXML,
    Archive,
    beside,
    marks_in,
    relationship_of,
    titled,
)
from sandbox.reader.outline import (
    AS_PDF,
    PICTURES,
    SAVE_AGAIN,
    Block,
    Heading,
    Remark,
    guarded,
    one_line,
)
from sandbox.reader.sheets import (
    NO_RESULTS,
    column_name,
    counts_pages,
    number_text,
    sheet_part,
    sheet_table,
)

# Built-in number format IDs, from ECMA-376 part 1, 18.8.30.
_DATES: Final = frozenset(map(str, [*range(14, 23), *range(27, 37), *range(50, 59)]))
_TIMES: Final = ("18", "19", "20", "21", "45", "47")
_DURATION: Final = "46"
_DOLLARS: Final = ("5", "6", "7", "8", "42", "44")  # other currencies have their own definition
_RANGE: Final = re.compile(r"([A-Z]{1,3})(\d{1,7}):[A-Z]{1,3}(\d{1,7})")
_LITERAL: Final = re.compile(r'"[^"]{0,255}"|[\\_*].|\[(?![hms]{1,2}\])[^\]]{0,40}\]|general')
_ESCAPE: Final = re.compile(r"_x([0-9A-Fa-f]{4})_")
_MARGIN_CODE: Final = re.compile(r'&(?:"[^"]{0,100}"|K[0-9A-Fa-f+-]{6}|\d{1,3}|.)')
_DAY_MS: Final = 86_400_000
_FEW_ROWS: Final = 3  # with fewer rows, a sheet's content is probably in its images
# Skip chart series, whose values duplicate the cells.
_DRAWING: Final = replace(OOXML, skipped=OOXML.skipped | {"ser"})


def xlsx_blocks(archive: Archive, *, is_typed: bool = False) -> Iterator[Block]:
    """Yield each sheet as a heading and a table, followed by its comments and drawings.

    With `is_typed`, a numeric cell is a `Number`, and merged text is repeated in each of its rows.
    """
    main = archive.main("xl/workbook.xml")
    root = archive.tree(main)
    parts = archive.related(main)
    book = Workbook(archive, root, is_typed=is_typed)
    named = dict(parts.values())
    for kind, title, learn in (
        ("sharedStrings", "texts", book.learn_texts),
        ("styles", "formats", book.learn_formats),
    ):
        if (part := named.get(kind, f"xl/{kind}.xml")) in archive:
            yield from guarded(learn(part), f"the list of its {title}")
    for sheet in root.iterfind("{*}sheets/{*}sheet"):
        name = sheet.get("name", "")
        (_, part) = parts.get(relationship_of(sheet), ("", ""))
        more = list[Block]()
        yield from sheet_table(name, book.rows(name, part, more), more)


class Workbook:
    """Reads sheets, using the workbook's shared strings and styles."""

    def __init__(self, archive: Archive, root: Element, *, is_typed: bool) -> None:
        self._archive = archive
        self._is_1904 = attribute(root.find("{*}workbookPr"), "date1904") in ("1", "true")
        # A library that cannot calculate stores 0 for each formula, and sets this flag.
        self._is_uncalculated = attribute(root.find("{*}calcPr"), "fullCalcOnLoad") in ("1", "true")
        self._is_typed = is_typed
        self._texts: list[str] = []
        self._formats: dict[str, str] = {}  # "date", "time" or "duration", by style index
        self._currencies: dict[str, str] = {}  # by style index
        self._shared_sums: dict[str, bool] = {}  # by the index of a shared formula
        self._struck: set[str] = set()
        self._lacks_results = self._lacks_texts = False  # in the sheet that is being read

    def learn_texts(self, part: str) -> Iterator[Block]:
        """Load the workbook's shared strings from the ZIP member `part`.

        This yields nothing. It is a generator so that `guarded` can turn its errors into warnings.
        """
        self._texts += map(_rich_text, self._archive.elements(part, "si"))
        yield from ()

    def learn_formats(self, part: str) -> Iterator[Block]:
        """Load the workbook's date, currency and strikethrough styles from the ZIP member `part`.

        This yields nothing. It is a generator so that `guarded` can turn its errors into warnings.
        """
        root = self._archive.tree(part)
        kinds = dict.fromkeys(_DATES, "date") | dict.fromkeys(_TIMES, "time")
        kinds[_DURATION] = "duration"
        currencies = dict.fromkeys(_DOLLARS, "$")
        for own in root.iterfind("{*}numFmts/{*}numFmt"):
            kinds[own.get("numFmtId")] = _kind_of(own.get("formatCode", ""))
            currencies[own.get("numFmtId")] = currency_in(own.get("formatCode", ""))
        fonts = enumerate(root.iterfind("{*}fonts/{*}font"))
        struck = {str(number) for number, font in fonts if marks_in(font) & STRUCK}
        for number, style in enumerate(root.iterfind("{*}cellXfs/{*}xf")):
            self._formats[str(number)] = kinds.get(style.get("numFmtId"), "")
            self._currencies[str(number)] = currencies.get(style.get("numFmtId"), "")
            if style.get("fontId") in struck:
                self._struck.add(str(number))
        yield from ()

    def rows(self, name: str, part: str, more: list[Block]) -> Iterator[dict[int, str] | Remark]:
        """Yield the non-empty cells of each row of the sheet `name`, stored in ZIP member `part`.

        Afterward, append the sheet's comments, drawings, header and footer to `more`.
        """
        self._lacks_results = self._lacks_texts = False
        margins = list[Block]()
        count = 0
        for row in guarded(self._rows(part, margins), sheet_part(name)):
            count += 1
            yield row
        more += guarded(self._beside(part, is_bare=count < _FEW_ROWS), sheet_part(name))
        more += titled(Heading(2, "Header and footer"), margins)
        if self._lacks_results:
            more.append(NO_RESULTS)
        if self._lacks_texts:
            more.append(Remark(f"{sheet_part(name)} has cells whose text is lost", SAVE_AGAIN))

    def _rows(self, part: str, margins: list[Block]) -> Iterator[dict[int, str]]:
        merges = self._merges(part) if self._is_typed else Merges()
        number = 0
        for element in self._archive.elements(part, "row", "headerFooter"):
            if name_of(element) == "headerFooter":
                margins += filter(None, map(_margin, element))
                continue
            stated = element.get("r", "")[:9]
            number = int(stated) if stated.isdecimal() else number + 1
            if cells := self._cells(element):
                yield merges.filled(number, cells)

    def _merges(self, part: str) -> Merges:
        """Find a sheet's merged cells. This takes its own pass, because they follow the rows."""
        merges = Merges()
        for element in self._archive.elements(part, "row", "mergeCell"):
            if merged := _RANGE.fullmatch(element.get("ref", "")):
                merges.add(column_index(merged[1]), int(merged[2]), int(merged[3]))
        return merges

    def _cells(self, row: Element) -> dict[int, str]:
        cells = {}
        column = -1
        for cell in row.iterchildren("{*}c"):
            column = max(column + 1, column_index(cell.get("r", "").rstrip("0123456789")))
            if len(cell) and (text := self._value(cell)):
                cells[column] = (
                    f"~~{text}~~" if self._struck and cell.get("s") in self._struck else text
                )
            if self._is_typed and len(cell) and cell.get("t", "n") == "n":
                style = cell.get("s", "0")
                is_sum = self._is_sum(cell.find("{*}f"), column)
                if is_sum or (text and not self._formats.get(style)):
                    currency = self._currencies.get(style, "")
                    cells[column] = Number(cells.get(column, ""), currency, is_sum=is_sum)
        return cells

    def _is_sum(self, formula: Element | None, column: int) -> bool:
        if formula is None:
            return False
        index = formula.get("si", "")
        if not formula.text:  # a copy of an earlier formula, relative to its own cell
            return self._shared_sums.get(index, False)
        self._shared_sums[index] = is_column_sum(formula.text, column_name(column))
        return self._shared_sums[index]

    def _value(self, cell: Element) -> str:
        kind = cell.get("t", "n")
        value = ""
        has_formula = False
        for child in cell:
            if (name := name_of(child)) == "is":
                return _rich_text(child)
            value = child.text or "" if name == "v" else value
            has_formula = has_formula or name == "f"
        if has_formula and self._lacks_result(value, kind):
            self._lacks_results = True
            return ""
        if not value:
            return ""
        if kind == "n":
            return self._number(value, self._formats.get(cell.get("s", "0"), ""))
        if kind == "s":
            with suppress(ValueError, IndexError):
                return self._texts[int(value)]
            self._lacks_texts = True
            return ""
        if kind == "d":
            return value.replace("T", " ").removesuffix(" 00:00:00")
        return str(value != "0") if kind == "b" else unescaped(value)

    def _lacks_result(self, value: str, kind: str) -> bool:
        """Return whether the `value` of a formula's cell is not its result."""
        if kind == "str":  # a string result may be empty
            return False
        return not value or (self._is_uncalculated and kind == "n" and value == "0")

    def _number(self, value: str, kind: str) -> str:
        """Format a numeric cell, as a date or duration if its style says so and the value fits."""
        if kind:
            with suppress(ValueError, OverflowError):
                # A spreadsheet shows milliseconds at most. Any further digits are float noise.
                time_ms = round(float(value) * _DAY_MS)
                if time_ms >= 0:
                    return self._time(time_ms, kind)
                if kind != "date":
                    return f"-{self._time(-time_ms, 'duration')}"
        return number_text(value)

    def _time(self, time_ms: int, kind: str) -> str:
        seconds, rest_ms = divmod(time_ms, 1_000)
        fraction = f".{rest_ms:03}" if rest_ms else ""
        if kind == "duration" or time_ms < _DAY_MS:
            return f"{seconds // 3_600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{fraction}"
        # Excel wrongly treats 1900 as a leap year, with February 29 as day 60.
        start = (1904, 1, 1) if self._is_1904 else (1899, 12, 30 + (time_ms < 60 * _DAY_MS))
        return f"{datetime(*start) + timedelta(seconds=seconds)}{fraction}".removesuffix(
            " 00:00:00"
        )

    def _beside(self, part: str, *, is_bare: bool) -> Iterator[Block]:
        """Yield the comments, text boxes and charts of the sheet in the ZIP member `part`.

        `is_bare` means that the sheet has few rows. Any images may then be its main content, so a
        warning says that they were not read.
        """
        for kind, name in dict.fromkeys(self._archive.related(part).values()):
            if kind == "comments":
                comments = self._archive.tree(name).iterfind(".//{*}comment")
                lines = [
                    f"{note.get('ref')}: {' '.join(map(_rich_text, note))}" for note in comments
                ]
                yield from titled(Heading(2, "Comments"), [*lines])
            elif kind == "drawing":
                root = self._archive.tree(name)
                yield from titled(Heading(2, "Text boxes"), blocks_in(root, _DRAWING))
                yield from beside(self._archive, name, _DRAWING, level=2)
                if is_bare and root.find(".//{*}pic") is not None:
                    yield Remark(PICTURES, AS_PDF)
            elif kind in ("oleObject", "package"):
                yield Remark(EMBEDDED, AS_PDF)


@lru_cache(maxsize=1 << 15)
def column_index(letters: str) -> int:
    """Convert column letters to a zero-based index, or -1 if invalid."""
    number = 0
    for letter in letters.upper() if re.fullmatch("[A-Za-z]{1,3}", letters) else "":
        number = 26 * number + ord(letter) - ord("A") + 1
    return number - 1


def _kind_of(code: str) -> str:
    """Classify an Excel number format as "date", "time", "duration" or "".

    >>> [_kind_of(code) for code in ("dd.mm.yy", "[h]:mm", '[Red]0.0 "days"', "General")]
    ['date', 'duration', '', '']
    """
    signs = _LITERAL.sub("", code.lower()).partition(";")[0]
    if "[" in signs:
        return "duration"
    if re.search("[hs]", signs) and not re.search("[dy]", signs):
        return "time"
    return "date" if re.search("[dmy]", signs) else ""


def _rich_text(parent: Element) -> str:
    """Return the text of a cell or comment, without phonetic annotations."""
    if len(parent) == 1 and name_of(only := parent[0]) == "t":
        return unescaped(only.text or "")
    runs = [
        (marks_in(run.find("{*}rPr")), run.findtext("{*}t", ""))
        if name_of(run) == "r"
        else (PLAIN, run.text or "")
        for run in parent.iterchildren("{*}t", "{*}r")
    ]
    return unescaped(written(runs))


def unescaped(text: str) -> str:
    return _ESCAPE.sub(lambda code: chr(int(code[1], 16)), text) if "_x" in text else text


def _margin(element: Element) -> str:
    """Return a header's or footer's text, without font, alignment and page number codes."""
    code = unescaped(element.text or "")
    signs = {"&&": "&", "&L": " ", "&C": " ", "&R": " "}
    text = one_line(_MARGIN_CODE.sub(lambda found: signs.get(found[0], ""), code))
    return "" if counts_pages(text) else text

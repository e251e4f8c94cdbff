"""Extract text from OpenDocument files (odt, odp and ods)."""

import posixpath
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from lxml import etree

from sandbox.reader.cell_types import Merges, Number, currency_around, is_column_sum
from sandbox.reader.marks import HIDDEN, LOWERED, PLAIN, RAISED, STRUCK
from sandbox.reader.markup import Dialect, Element, attribute, blocks_in, name_of, number_in
from sandbox.reader.office import EMBEDDED, Archive, has_little_text, titled
from sandbox.reader.outline import (
    AS_PDF,
    PICTURES,
    Block,
    Heading,
    NotReadable,
    Remark,
    Slide,
    guarded,
)
from sandbox.reader.sheets import NO_RESULTS, column_name, counts_pages, number_text, sheet_table

REPEATS_MAX: Final = 1_000_000  # cells per file that run-length encoding may expand to
_REPEATED: Final = Remark("cells that repeat very often are read once", "save it as xlsx")
_DRAWN: Final = ("frame", "custom-shape", "rect", "ellipse", "caption", "g")
_FIELDS: Final = ("{*}page-count", "{*}sheet-name", "{*}title", "{*}file-name", "{*}time")
_OF_A_SHEET: Final = ("table-row", "shapes", "table")


def _open_level(element: Element) -> int:
    if name_of(element) == "h":
        return number_in(attribute(element, "outline-level"))
    return int(attribute(element, "class") == "title")


_OPEN_DOCUMENT: Final = Dialect(
    paragraphs=frozenset({"p", "h", "frame", "annotation"}),
    skipped=frozenset(
        {"tracked-changes", "binary-data", "note-citation", "page-number", "creator", "date"}
    ),
    table="table",
    row="table-row",
    cells=frozenset({"table-cell", "covered-table-cell"}),
    signs={
        "s": lambda _: " ",
        "tab": lambda _: "\t",
        "line-break": lambda _: "\n",
        "note": lambda note: (
            f" ({' '.join(text for body in note[-1:] for text in body.itertext())})"
        ),
        "form": lambda form: "\n".join(
            f"{attribute(control, 'name')}: {value}"
            for control in form.iterfind(".//*")
            if (value := attribute(control, "current-value") or attribute(control, "current-state"))
        ),
    },
    level_of=_open_level,
    span_of=lambda cell: (number_in(attribute(cell, "number-columns-repeated")), 1),
)


class OpenDocument:
    """An OpenDocument file. The constructor raises `NotReadable` if it is encrypted."""

    def __init__(self, archive: Archive, *, is_typed: bool = False) -> None:
        if (manifest := "META-INF/manifest.xml") in archive:
            with archive.open(manifest) as part:
                if b"encryption-data" in part.read():
                    raise NotReadable("it is encrypted", "save a copy without a password")
        self._archive = archive
        self._marks: dict[str, int] = {}  # formatting flags, by style name
        self._dialect = replace(_OPEN_DOCUMENT, marks_of=self._marks_of)
        self._repeats = 0
        self._is_typed = is_typed
        self._merges = Merges()  # of the sheet that is being read

    def blocks(self, kind: str) -> Iterator[Block]:
        """Yield the document's content, then (except for slides) its headers and footers."""
        margins = list(guarded(self._margins(kind), "the list of its styles"))
        yield from guarded(self._sheets() if kind == "ods" else self._pages())
        if kind != "odp":
            yield from titled(Heading(0, "Header and footer"), margins)

    def _margins(self, kind: str) -> Iterator[Block]:
        """Load the named styles, and yield the visible headers and footers."""
        if "styles.xml" in self._archive:
            root = self._archive.tree("styles.xml")
            self._learn(root)
            for margin in root.iterfind("{*}master-styles/*/*"):
                if kind == "ods":  # these fields only contain placeholders
                    etree.strip_elements(margin, *_FIELDS, with_tail=False)
                if attribute(margin, "display") != "false":
                    blocks = blocks_in(margin, self._dialect)
                    yield from (block for block in blocks if not counts_pages(str(block)))
            # content.xml reuses automatic style names
            self._learn(root.find("{*}styles"), anew=True)

    def _learn(self, parent: Element | None, *, anew: bool = False) -> None:
        if anew:
            self._marks.clear()
        for style in () if parent is None else parent.iter("{*}style"):
            inherited = self._marks.get(attribute(style, "parent-style-name"), PLAIN)
            own = _marks_in(style.find("{*}text-properties"), inherited)
            self._marks[attribute(style, "name")] = own

    def _marks_of(self, element: Element, marks: int) -> int:
        return marks | self._marks.get(attribute(element, "style-name"), PLAIN)

    def _pages(self) -> Iterator[Block]:
        root = self._archive.tree("content.xml")
        self._learn(root.find("{*}automatic-styles"))
        body = root.find("{*}body")
        for date in body.iterfind(".//{*}p//{*}date"):  # a field, not the date of a comment
            if name_of(date.getparent()) not in ("annotation", "change-info"):
                date.tag = "span"
        slides = body.findall("{*}presentation/{*}page")
        for number, part in enumerate(slides or [body], 1 if slides else 0):
            blocks = blocks_in(part, self._dialect)
            objects = list(self._objects(part, number))
            yield from (Slide(number), *blocks)
            yield from titled(Heading(2 if slides else 0, "Chart or formula"), objects)
            is_titles = all(isinstance(block, Heading) for block in blocks)
            is_bare = not objects and (is_titles if slides else has_little_text(blocks))
            if is_bare and part.find(".//{*}image") is not None:
                yield Remark(PICTURES, AS_PDF, number)

    def _objects(self, parent: Element, page: int = 0) -> Iterator[Block]:
        """Yield the text of embedded charts and formulas, and a warning for other objects."""
        for embedded in parent.iter("{*}object", "{*}object-ole"):
            name = posixpath.normpath(f"{attribute(embedded, 'href')}/content.xml")
            if name in self._archive:
                yield from guarded(self._object(name), "a chart or formula in it", page)
            else:
                yield Remark(EMBEDDED, AS_PDF, page)

    def _object(self, name: str) -> Iterator[Block]:
        root = self._archive.tree(name)
        source = root.find("{*}semantics/{*}annotation")  # a formula's source text
        yield from blocks_in(root if source is None else source, _OPEN_DOCUMENT)

    # --- spreadsheets -----------------------------------------------------------------------------

    def _sheets(self) -> Iterator[Block]:
        """Stream the sheets row by row, because the whole tree might not fit in memory."""
        elements = self._archive.elements("content.xml", "automatic-styles", *_OF_A_SHEET)
        for first in elements:
            if name_of(first) == "automatic-styles":
                self._learn(first)
            elif (table := next(first.iterancestors("{*}table"), None)) is not None:
                name = attribute(table, "name")
                more = list[Block]()
                rows = self._rows(table, first, elements, more)
                yield from sheet_table(name, rows, more)

    def _rows(
        self, table: Element, element: Element, following: Iterator[Element], more: list[Block]
    ) -> Iterator[dict[int, str]]:
        """Yield the rows of one sheet, and add its comments, text boxes and warnings to `more`."""
        number = 1
        self._merges = Merges()
        comments = list[Block]()
        drawn = list[Block]()
        while element is not table:
            if name_of(element) == "shapes":
                drawn += [*blocks_in(element, self._dialect), *self._objects(element)]
            elif name_of(element) == "table-row":
                cells = self._cells(element, number, comments, drawn)
                height = _count(element, "rows")
                yield from [cells] * (self._times(height, len(cells), drawn) if cells else 0)
                number += height
            element = next(following, table)
        more += titled(Heading(2, "Comments"), comments) + titled(Heading(2, "Text boxes"), drawn)

    def _cells(
        self, row: Element, number: int, comments: list[Block], drawn: list[Block]
    ) -> dict[int, str]:
        cells = dict[int, str]()
        column = 0
        for cell in row:
            width = _count(cell, "columns")
            for child in list(cell):
                if name_of(child) == "annotation":
                    words = " ".join(map(str, blocks_in(child, self._dialect)))
                    comments.append(f"{column_name(column)}{number}: {words}")
                elif name_of(child) in _DRAWN:
                    drawn += [*blocks_in(child, self._dialect), *self._objects(child)]
                else:
                    continue
                cell.remove(child)
            if text := self._value(cell):
                if self._is_typed:
                    text = _typed(cell, text, column)
                    height = number_in(attribute(cell, "number-rows-spanned"))
                    self._merges.add(column, number, number + height - 1)
                cells |= dict.fromkeys(range(column, column + self._times(width, 1, drawn)), text)
            elif not len(cell) and attribute(cell, "formula") and NO_RESULTS not in drawn:
                drawn.append(NO_RESULTS)
            column += width
        return cells and self._merges.filled(number, cells)

    def _value(self, cell: Element) -> str:
        """Return a cell's raw number or date, ignoring its display format, or else its text."""
        values = {key.rpartition("}")[2]: value for key, value in cell.items()}
        if "value" in values and values.get("value-type") not in ("string", "error"):
            text = number_text(values["value"])
        elif "date-value" in values:
            text = values["date-value"].replace("T", " ").removesuffix(" 00:00:00")
        else:
            blocks = blocks_in(cell, self._dialect) if len(cell) else []
            return " ".join(map(str, blocks)) or values.get("string-value", "")
        return f"~~{text}~~" if self._marks_of(cell, PLAIN) & STRUCK else text

    def _times(self, count: int, cells: int, remarks: list[Block]) -> int:
        """Return how often to expand a repeated row or cell, which is normally `count`.

        If the file would exceed REPEATS_MAX repeated cells, return 1 and add a warning to
        `remarks`.
        """
        if self._repeats + (count - 1) * cells > REPEATS_MAX:
            if _REPEATED not in remarks[-1:]:
                remarks.append(_REPEATED)
            return 1
        self._repeats += (count - 1) * cells
        return count


def _typed(cell: Element, text: str, column: int) -> str:
    if attribute(cell, "value-type") not in ("float", "currency", "percentage"):
        return text
    formula = attribute(cell, "formula")
    is_sum = bool(formula) and is_column_sum(formula, column_name(column))
    # A file that was converted from xlsx has its currencies only in the displayed text.
    currency = attribute(cell, "currency") or currency_around("".join(cell.itertext()))
    return Number(text, currency, is_sum=is_sum)


def _count(element: Element, what: str) -> int:
    count = attribute(element, f"number-{what}-repeated")
    return max(1, int(count[:10])) if count.isdecimal() else 1


def _marks_in(properties: Element | None, marks: int) -> int:
    position = attribute(properties, "text-position").partition(" ")[0].strip("0%")
    if position:
        marks |= LOWERED if position.startswith(("sub", "-")) else RAISED
    if attribute(properties, "text-line-through-style") not in ("", "none"):
        marks |= STRUCK
    return marks | HIDDEN if attribute(properties, "display") == "none" else marks

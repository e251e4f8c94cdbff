"""Find paragraphs, headings and tables in a tree of elements, and read HTML that way.

A `Dialect` says what the elements of a format mean. The text of an unknown element is kept.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from lxml import etree

from sandbox.reader.outline import Block, Grid, Heading, Remark, one_line
from sandbox.reader.text import decoded

Element = Any  # lxml has no types
_SPAN_MAX: Final = 100  # columns or rows of one cell
_CELL_CHARS_MAX: Final = 2_000  # a table with a longer cell lays out a page
_CHARSET: Final = re.compile(rb"""(?:charset|encoding) ?= ?["']?([\w-]{1,40})""", re.IGNORECASE)
_BLANKS: Final = re.compile(r"[ \t\r\n]+")


@dataclass(frozen=True, slots=True)
class Dialect:
    """The meaning of the elements of a format, by their names without a namespace.

    Attributes:
        texts: only these elements have text; if there are none, all have.
        signs: elements that stand for a text, such as a line break.
        level_of: returns the level of a heading, or 0.
        span_of: returns the columns and the rows that a cell covers.
    """

    paragraphs: frozenset[str]
    skipped: frozenset[str]
    table: str
    row: str
    cells: frozenset[str]
    signs: Mapping[str, Callable[[Element], str]]
    level_of: Callable[[Element], int]
    texts: frozenset[str] = field(default_factory=frozenset)
    span_of: Callable[[Element], tuple[int, int]] = lambda _: (1, 1)


def name_of(element: Element) -> str:
    """Return the name of an element without its namespace; a comment has none."""
    return element.tag.rpartition("}")[2] if isinstance(element.tag, str) else ""


def attribute(element: Element | None, name: str) -> str:
    """Return an attribute of any namespace, or nothing."""
    items = () if element is None else element.items()
    return next((value for key, value in items if key.rpartition("}")[2] == name), "")


def number_in(text: str | None, default: int = 1) -> int:
    """Return the small number in an attribute."""
    return min(int(text), _SPAN_MAX) if text and text.isdecimal() and len(text) < 9 else default


def blocks_in(element: Element, dialect: Dialect) -> list[Block]:
    """Return the blocks within `element`."""
    walk = _Walk(dialect)
    walk.enter(element)
    walk.end_paragraph()
    return walk.blocks


class _Walk:
    """Collects the blocks of a tree."""

    def __init__(self, dialect: Dialect) -> None:
        self.blocks: list[Block] = []
        self._dialect = dialect
        self._texts: list[str] = []

    def enter(self, element: Element, *, keeps_lines: bool = False) -> None:
        """Take the content of `element`."""
        texts = self._dialect.texts
        keeps_lines = keeps_lines or element.tag in ("pre", "textarea")
        if not texts or name_of(element) in texts:
            self._write(element.text, keeps_lines=keeps_lines)
        for child in element:
            self._visit(child, keeps_lines=keeps_lines)
            if not texts:
                self._write(child.tail, keeps_lines=keeps_lines)

    def end_paragraph(self) -> None:
        if text := "".join(self._texts).strip():
            self.blocks.append(text)
        self._texts.clear()

    def _write(self, text: str | None, *, keeps_lines: bool) -> None:
        if text:
            self._texts.append(text if keeps_lines else _BLANKS.sub(" ", text))

    def _visit(self, element: Element, *, keeps_lines: bool) -> None:
        dialect, name = self._dialect, name_of(element)
        if not name or name in dialect.skipped:
            return
        if name in dialect.signs:
            self._texts.append(dialect.signs[name](element))
        elif name == dialect.table:
            self.end_paragraph()
            self.blocks += self._table(element)
        elif name not in dialect.paragraphs:
            self.enter(element, keeps_lines=keeps_lines)
        else:
            self.end_paragraph()
            first = len(self.blocks)
            self.enter(element, keeps_lines=keeps_lines)
            self.end_paragraph()
            found = self.blocks[first:]
            if (level := dialect.level_of(element)) and all(type(one) is str for one in found):
                self.blocks[first:] = [Heading(level, " ".join(map(str, found)))]

    def _table(self, table: Element) -> list[Block]:
        """Return a table as a grid; or as its blocks, if it only lays them out."""
        dialect = self._dialect
        rows = [
            [
                (blocks_in(cell, dialect), dialect.span_of(cell))
                for cell in _below(row, dialect.cells)
            ]
            for row in _below(table, {dialect.row})
        ]
        inner = [block for row in rows for blocks, _ in row for block in blocks]
        is_data = all(type(one) is str and len(one) <= _CELL_CHARS_MAX for one in inner)
        for row in list(_below(table, {dialect.row})):  # a caption or stray text remains
            for cell in list(_below(row, dialect.cells)):
                cell.clear(keep_tail=True)
        return [*blocks_in(table, dialect), *([Grid(list(_grid(rows)))] if is_data else inner)]


def _below(element: Element, names: frozenset[str] | set[str]) -> Iterator[Element]:
    """Yield the outermost elements with one of `names` below `element`."""
    for child in element:
        if name_of(child) in names:
            yield child
        else:
            yield from _below(child, names)


def _grid(rows: list[list[tuple[list[Block], tuple[int, int]]]]) -> Iterator[list[str]]:
    """Yield rows whose cells stand in their columns; a cell of several rows is in each."""
    above: dict[tuple[int, int], str] = {}
    for number, row in enumerate(rows):
        cells: list[str] = []
        for blocks, (width, height) in [*row, ([], (1, 1))]:
            while (number, len(cells)) in above:
                cells.append(above.pop((number, len(cells))))
            for text in (" ".join(map(str, blocks)), *[""] * (width - 1)):
                above |= {(number + below, len(cells)): text for below in range(1, height)}
                cells.append(text)
        yield cells


def _value_of(field: Element) -> str:
    kind = field.get("type", "text").lower()
    if kind in ("checkbox", "radio"):
        return "[ ] " if field.get("checked") is None else "[x] "
    return "" if kind in ("hidden", "password") else f" {field.get('value', '')} "


_LEVELS: Final = {f"h{level}": level for level in range(1, 7)}
_BOXES: Final = """address article aside blockquote caption dd details div dl dt fieldset figcaption
figure footer form header hr legend li main nav ol option p pre section summary td textarea th title
tr ul"""
_HTML: Final = Dialect(
    paragraphs=frozenset({*_LEVELS, *_BOXES.split()}),
    skipped=frozenset({"script", "style", "template", "svg"}),
    table="table",
    row="tr",
    cells=frozenset({"td", "th"}),
    signs={
        "br": lambda _: "\n",
        "img": lambda image: f" {one_line(image.get('alt', ''))} ",
        "input": _value_of,
    },
    level_of=lambda element: _LEVELS.get(element.tag, 0),
    span_of=lambda cell: (number_in(cell.get("colspan")), number_in(cell.get("rowspan"))),
)


def html_blocks(data: bytes, declared: str = "") -> Iterator[Block]:
    """Yield what a browser shows of a page, without its scripts."""
    named = _CHARSET.search(data[:4_096])
    text, doubts = decoded(data, declared or (named[1].decode() if named else ""))
    yield from doubts
    parser = etree.HTMLParser(encoding="utf-8", huge_tree=True)
    # The parser would drop what follows these, and a browser shows it.
    text = re.sub(r"</(?:body|html)>", "", text, flags=re.IGNORECASE)
    root = etree.fromstring(text.encode(errors="replace") or b" ", parser)
    blocks = [] if root is None else blocks_in(root, _HTML)
    yield from blocks
    remedy = "open it in a browser, and print it as PDF"
    if any(error.level == etree.ErrorLevels.FATAL for error in parser.error_log):
        yield Remark("a part of it is nested too deeply, or broken", remedy)
    elif root is not None and len(blocks) <= 2 and root.find(".//script") is not None:
        is_short = sum(len(str(one)) for one in blocks) < 200
        yield from [Remark("its scripts may show more text", remedy)] * is_short

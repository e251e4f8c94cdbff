"""Group a parser's blocks into text sections, each with its page, heading and table header."""

import re
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from sandbox.reader.cell_types import Number

SECTION_CHARS_MAX: Final = 20_000
TITLE_CHARS_MAX: Final = 200  # a longer heading is a paragraph in the wrong style
HEADER_CHARS_MAX: Final = 2_000  # likewise, a longer first row is not a header
SAVE_AGAIN: Final = "open it in its program, and save it again"
AS_PDF: Final = "save it as PDF"
PICTURES: Final = "the text in its pictures is not read"
_TITLE_ROWS_MAX: Final = 10  # title rows that may precede a table's header
_GAP_MAX: Final = 30  # consecutive empty cells to render; longer gaps are elided
_NAME_CHARS_MAX: Final = 50  # for the column name that labels a cell after such a gap
_UNPRINTED: Final = re.compile("[\0-\x08\x0e-\x1f\x7f-\x9f\xad\ud800-\udfff\ufeff\ufffe\uffff]")
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]{0,30}m")  # ANSI colors in saved terminal output
_LINE_END: Final = re.compile("\r\n?|[\v\f\u2028\u2029]")


class TextSection(NamedTuple):
    """A section of extracted text. If it consists of table rows, `header` is the header row.

    A single row may have the `types` of its cells, with tabs between them.
    """

    text: str
    page: int = 0
    heading: str = ""
    header: str = ""
    types: str = ""


class Remark(NamedTuple):
    """A warning that part of a document was skipped or may have been misread.

    It applies to the pages from `page` to `last_page`, or to the whole file if `page` is 0.
    """

    why: str
    remedy: str
    page: int = 0
    last_page: int = 0


class NotReadable(Exception):
    """Text extraction from a file cannot start or continue. `remark` is the user's warning."""

    def __init__(self, why: str, remedy: str) -> None:
        super().__init__(why)
        self.remark = Remark(why, remedy)


class Heading(NamedTuple):
    """A heading in a document. A subheading has a larger `level` than its parent."""

    level: int
    text: str


class Grid(NamedTuple):
    """A table. Each row is a list of cells, or a sparse dict keyed by column index."""

    rows: Iterable[Sequence[str] | dict[int, str] | Remark]


class Slide(NamedTuple):
    """The start of a slide."""

    number: int


Finding = TextSection | Remark
Block = str | Heading | Grid | Slide | Finding  # a str is a paragraph


def guarded[ItemT](
    items: Iterable[ItemT], part: str = "it", page: int = 0
) -> Iterator[ItemT | Remark]:
    """Yield from `items`. If that raises an error, yield a warning instead and stop.

    `part` and `page` tell the user which part of the document could not be read.
    """
    try:
        yield from items
    except NotReadable as unreadable:
        why, remedy, *_ = unreadable.remark
        yield Remark(why if part == "it" else f"{part}: {why}", remedy, page)
    except MemoryError, RecursionError:
        yield Remark(f"{part} takes too much memory or time", "split it, or print it as PDF", page)
    except Exception:  # a corrupt file can raise anything
        yield Remark(f"{part} is broken", SAVE_AGAIN, page)


def clean(text: str) -> str:
    """Return `text` in NFC, with line feeds and tabs as its only control characters."""
    text = _LINE_END.sub("\n", _COLOUR.sub("", text))
    return unicodedata.normalize("NFC", _UNPRINTED.sub("", text))


def one_line(text: str) -> str:
    """Collapse each run of whitespace into a single space."""
    return " ".join(text.split())


def pieces_of(text: str) -> Iterator[str]:
    """Split text into section-sized chunks, preferably at paragraph, line or word boundaries."""
    at = 0
    while at < len(text):
        end = at + SECTION_CHARS_MAX
        if end < len(text):
            half = at + SECTION_CHARS_MAX // 2
            places = (text.rfind(mark, half, end) for mark in ("\n\n", "\n", " "))
            end = next((place + 1 for place in places if place >= 0), end)
        if piece := text[at:end].strip("\n").rstrip():
            yield piece
        at = end


def findings_of(blocks: Iterable[Block]) -> Iterator[Finding]:
    """Convert a document's blocks into text sections and warnings, in order."""
    outline = _Outline()
    for block in guarded(blocks):
        yield from outline.add(block)
    yield from outline.leave(0)


def rows_of(blocks: Iterable[Block], *, is_typed: bool) -> Iterator[Finding]:
    """Yield the rows of a document's tables, with tabs between their cells, and its warnings.

    Unlike the " | " of `findings_of`, a tab never occurs in a cell, so no column can shift.
    """
    sheet = ""
    for block in blocks:
        if isinstance(block, Heading) and block.level == 1:
            sheet = clean(one_line(block.text))[:TITLE_CHARS_MAX]
        elif isinstance(block, Remark):
            yield block
        elif isinstance(block, Grid):
            remarks = list[Remark]()
            for row in guarded(block.rows):
                if isinstance(row, Remark):
                    remarks.append(row)
                elif cells := _nonempty(row):
                    line = "\t".join(cells.get(column, "") for column in range(max(cells) + 1))
                    if len(line) > SECTION_CHARS_MAX:
                        raise NotReadable("one of its rows is too long", "shorten that row")
                    types = _types(row) if is_typed else ""
                    yield TextSection(clean(line), heading=sheet, types=types)
            yield from remarks


def _types(row: Sequence[str] | dict[int, str]) -> str:
    if not isinstance(row, dict):  # delimited text has no types
        return "\t" * min(len(row) - 1, SECTION_CHARS_MAX)
    cells = map(row.get, range(min(max(row) + 1, SECTION_CHARS_MAX)))
    types = (one_line(clean(cell.type)) if isinstance(cell, Number) else "" for cell in cells)
    return "\t".join(types)


class _Outline:
    """Tracks the current heading path, and buffers paragraphs until their section is complete."""

    def __init__(self) -> None:
        self._page = 0
        self._headings: list[Heading] = []
        self._is_bare = False  # the last heading has no content yet
        self._paragraphs: list[str] = []
        self._chars = 0

    def add(self, block: Block) -> Iterator[Finding]:
        match block:
            case Heading(level, text) if 0 < len(one_line(text)) <= TITLE_CHARS_MAX:
                yield from self.leave(level)
                self._headings.append(Heading(level, clean(one_line(text))))
                self._is_bare = True
            case Heading(_, text) | str(text):
                if self._chars + len(text) > SECTION_CHARS_MAX:
                    yield from self._flush()
                self._paragraphs.append(text)
                self._chars += len(text) + 2
            case Grid():
                yield from self._flush()
                remarks = list[Remark]()
                yield from self._table(_filled(block, remarks))
                yield from remarks
            case Slide(number):
                yield from self.leave(0)
                self._page = number
            case TextSection():  # from an attachment
                yield from self._flush()
                above = [heading.text for heading in self._headings]
                self._is_bare = False
                yield block._replace(heading=" > ".join(filter(None, [*above, block.heading])))
            case Remark():
                yield block

    def leave(self, level: int) -> Iterator[TextSection]:
        """End the open document sections at heading `level` and deeper, and yield their text.

        A heading with nothing under it is yielded as ordinary text.
        """
        yield from self._flush()
        if self._is_bare and self._headings[-1].level >= level:
            yield from self._sections(self._headings.pop().text)
        self._headings = [heading for heading in self._headings if heading.level < level]

    def _flush(self) -> Iterator[TextSection]:
        paragraphs = self._paragraphs
        self._paragraphs = []
        self._chars = 0
        yield from self._sections("\n\n".join(text for text in paragraphs if text.strip()))

    def _table(self, rows: Iterator[dict[int, str]]) -> Iterator[TextSection]:
        # Title rows fill few cells, so the header is the first row that is over half full.
        first = list(islice(rows, _TITLE_ROWS_MAX))
        counts = list(map(len, first))
        at = next((at for at, count in enumerate(counts) if 2 * count > max(counts)), 0)
        top = [_line(row, first[at] if number > at else {}) for number, row in enumerate(first)]
        lines = (_line(row, first[at]) for row in rows)
        yield from self._sections("\n".join(line.strip(" |") for line in top[:at]))
        header = ""
        waiting = top[at:]
        if waiting[1:] and len(waiting[0]) <= HEADER_CHARS_MAX:
            header = clean(waiting.pop(0))
        chars = sum(map(len, waiting))
        for line in lines:
            chars += len(line) + 1
            if chars > SECTION_CHARS_MAX:
                yield from self._rows(waiting, header)
                waiting = []
                chars = len(line)
            waiting.append(line)
        yield from self._rows(waiting, header)

    def _rows(self, lines: Sequence[str], header: str) -> Iterator[TextSection]:
        return self._sections("\n".join(lines), header)

    def _sections(self, text: str, header: str = "") -> Iterator[TextSection]:
        heading = " > ".join(item.text for item in self._headings)
        for piece in pieces_of(clean(text)):
            self._is_bare = False
            yield TextSection(piece, self._page, heading, header)


def _filled(grid: Grid, remarks: list[Remark]) -> Iterator[dict[int, str]]:
    """Yield each row's non-empty cells, skipping empty rows. Warnings go into `remarks`."""
    for row in guarded(grid.rows):
        if isinstance(row, Remark):
            remarks.append(row)
        elif cells := _nonempty(row):
            yield cells


def _nonempty(row: Sequence[str] | dict[int, str]) -> dict[int, str]:
    cells = row.items() if isinstance(row, dict) else enumerate(row)
    return {column: text for column, cell in cells if (text := one_line(cell))}


def _line(cells: Mapping[int, str], names: Mapping[int, str]) -> str:
    """Format a table row, given as text by column index, as one line.

    Cells that follow a long run of empty columns go at the end, labeled from the header `names`.

    >>> _line({0: "Ann", 2: "940", 900: "late", 999: "x"}, {900: "note"})
    'Ann |  | 940 | … | note: late | x'
    """
    near = list[str]()
    far = list[str]()
    for column, text in cells.items():
        if 0 <= (gap := column - len(near)) <= _GAP_MAX:
            near += [*[""] * gap, text]
        else:
            far.append(f"{names[column][:_NAME_CHARS_MAX]}: {text}" if column in names else text)
    return " | ".join([*near, "…", *far] if far else near)

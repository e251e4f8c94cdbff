"""Extract text from Word and PowerPoint files, and read the ZIP container of office formats.

We collect every text element, wherever it is. Libraries with a document model tend to lose text
boxes, fields and tracked insertions.
"""

import posixpath
import re
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from string import ascii_letters
from typing import IO, Final
from urllib.parse import unquote

from lxml import etree

from sandbox.reader.marks import HIDDEN, LOWERED, PLAIN, RAISED, STRUCK
from sandbox.reader.markup import Dialect, Element, attribute, blocks_in, name_of, number_in
from sandbox.reader.outline import (
    AS_PDF,
    PICTURES,
    SAVE_AGAIN,
    Block,
    Heading,
    NotReadable,
    Remark,
    Slide,
    clean,
    guarded,
)

# The total XML read from one file, which guards against zip bombs. A million cells take 40 MB.
UNPACKED_BYTES_MAX: Final = 256 << 20
EMBEDDED: Final = "other files are embedded in it, and are not read"
_FEW_CHARS: Final = 400  # with less text, the content is probably in images
_NAMES_CHARS_MAX: Final = 200  # for listing corrupt parts in a warning
_PARSING: Final = {
    "resolve_entities": False,
    "load_dtd": False,
    "no_network": True,
    "huge_tree": True,
    "recover": True,
}
_HEADING_STYLE: Final = re.compile(r"heading ?([1-9])", re.IGNORECASE)
_BESIDE_THE_TEXT: Final = {  # keyed by the last segment of the relationship type
    "header": "Header",
    "footer": "Footer",
    "footnotes": "Footnotes",
    "endnotes": "Endnotes",
    "comments": "Comments",
    "diagramData": "Diagram",
    "chart": "Chart",
    "chartEx": "Chart",
    "notesSlide": "Notes",
}
_EMBEDDED: Final = frozenset({"aFChunk", "oleObject", "package"})
_OFF: Final = ("0", "false", "off", "none", "noStrike")
_MARKS: Final = {"strike": STRUCK, "dstrike": STRUCK, "vanish": HIDDEN}
_STYLE_OF: Final = {"p": "{*}pPr/{*}pStyle", "r": "{*}rPr/{*}rStyle"}
_ALIGNMENTS: Final = {"superscript": RAISED, "subscript": LOWERED}
_SYMBOLS: Final = {  # the characters that each symbol font draws for Latin-1 codes
    "Symbol": {
        **dict(
            zip(ascii_letters, "αβχδεφγηιϕκλμνοπθρστυϖωξψζΑΒΧΔΕΦΓΗΙϑΚΛΜΝΟΠΘΡΣΤΥςΩΞΨΖ", strict=True)
        ),
        **dict(zip("£³±´°¹»®¥-<>·", "≤≥±×°≠≈→∞−<>•", strict=True)),
    },
    "Wingdings": dict(zip("üûþýx¨oà", "✓✗☑☒☒☐☐→", strict=True)),
}


class Archive:
    """An office file's ZIP container. Raises `NotReadable` if too much is decompressed."""

    def __init__(self, file: IO[bytes]) -> None:
        self._zip = zipfile.ZipFile(file)
        self._parts = {_key(info.filename): info for info in self._zip.infolist()}
        self._unpacked = 0
        self._damaged: list[str] = []

    def __contains__(self, name: str) -> bool:
        return _key(name) in self._parts

    def check_size(self) -> None:
        """Check the size of all non-media ZIP members, before another library unpacks them."""
        self._count(sum(info.file_size for key, info in self._parts.items() if "media/" not in key))

    def open(self, name: str) -> IO[bytes]:
        self._count((part := self._parts[_key(name)]).file_size)
        return self._zip.open(part)

    def tree(self, name: str) -> Element:
        """Parse an XML part, recovering from syntax errors, and return its root."""
        with self.open(name) as part:
            root = etree.fromstring(part.read(), parser := etree.XMLParser(**_PARSING))
        if root is None:
            raise ValueError(f"{name} is not XML")
        self._note(name, parser.error_log)
        return root

    def elements(self, name: str, *wanted: str) -> Iterator[Element]:
        """Stream the `wanted` XML elements of the ZIP member `name`, clearing each after use."""
        with self.open(name) as part:
            events = etree.iterparse(part, tag=[f"{{*}}{tag}" for tag in wanted], **_PARSING)
            for _, element in events:
                yield element
                element.clear()
                while (before := element.getprevious()) is not None and before.tag == element.tag:
                    element.getparent().remove(before)
        self._note(name, events.error_log)

    def remarks(self) -> Iterator[Remark]:
        """Yield a warning if any part read so far had XML errors."""
        if self._damaged:
            names = clean(", ".join(dict.fromkeys(self._damaged)))[:_NAMES_CHARS_MAX]
            yield Remark(f"it is damaged, so text may be missing ({names})", SAVE_AGAIN)

    def related(self, name: str = "") -> dict[str, tuple[str, str]]:
        """Return what the ZIP member `name` links to, as {relationship ID: (type, member)}."""
        folder, last = posixpath.split(name)
        listing = posixpath.join(folder, "_rels", f"{last}.rels")
        found = {}
        for link in self.tree(listing) if listing in self else ():
            target = posixpath.normpath(posixpath.join(folder, link.get("Target", ""))).lstrip("/")
            if target in self:
                found[link.get("Id")] = link.get("Type", "").rpartition("/")[2], target
        return found

    def main(self, usual: str) -> str:
        """Return the name of the ZIP member that holds the main document.

        If the archive does not declare one, return `usual`.
        """
        parts = self.related().values()
        return next((name for kind, name in parts if kind == "officeDocument"), usual)

    def _count(self, size: int) -> None:
        if self._unpacked + size > UNPACKED_BYTES_MAX:
            why = f"it unpacks to more than {UNPACKED_BYTES_MAX >> 20} MiB"
            raise NotReadable(why, "split it into smaller files")
        self._unpacked += size

    def _note(self, name: str, errors: Element) -> None:
        if errors.filter_from_fatals():
            self._damaged.append(name)


def _key(name: str) -> str:
    """Normalize a part name for lookup. Some programs write Windows-style paths."""
    return unquote(name).replace("\\", "/").lower()


def relationship_of(element: Element) -> str:
    """Return the relationship ID by which an Office XML element links to another ZIP member."""
    return next((value for key, value in element.items() if key.endswith("}id")), "")


def marks_in(properties: Element | None, marks: int = PLAIN) -> int:
    """Return the formatting flags `marks`, updated from an Office XML `properties` element.

    The flags record formatting such as strikethrough and superscript.
    """
    if properties is None:
        return marks
    for prop in properties:  # Word and Excel
        if (name := name_of(prop)) in _MARKS:
            marks = (
                marks & ~_MARKS[name] if attribute(prop, "val") in _OFF else marks | _MARKS[name]
            )
        elif name == "vertAlign":
            marks = marks & ~(RAISED | LOWERED) | _ALIGNMENTS.get(attribute(prop, "val"), PLAIN)
    if baseline := properties.get("baseline", "").strip("0%"):  # slides and drawings
        marks |= LOWERED if baseline.startswith("-") else RAISED
    return marks if properties.get("strike", "off") in _OFF else marks | STRUCK


def _marks_of(element: Element, marks: int) -> int:
    if (name := name_of(element)) == "r":
        for properties in element.iterchildren("{*}rPr"):
            marks = marks_in(properties, marks)
    return marks | {"sup": RAISED, "sub": LOWERED}.get(name, PLAIN)  # in a formula


def _symbol(symbol: Element) -> str:
    code = attribute(symbol, "char")[-2:]
    letter = chr(int(code, 16)) if re.fullmatch("[0-9A-Fa-f]{2}", code) else ""
    return _SYMBOLS.get(attribute(symbol, "font"), {}).get(letter, "\ufffd")


def _choice(choices: Element) -> str:
    """Return the chosen entry of a drop-down list."""
    chosen = attribute(choices.find("{*}result"), "val") or attribute(
        choices.find("{*}default"), "val"
    )
    entries = choices.findall("{*}listEntry")[number_in(chosen, 0) :]
    return attribute(entries[0], "val") if entries else ""


def _brackets(group: Element) -> tuple[str, str]:
    begin, end = (group.find(f"{{*}}dPr/{{*}}{name}") for name in ("begChr", "endChr"))
    return (
        "(" if begin is None else attribute(begin, "val"),
        ")" if end is None else attribute(end, "val"),
    )


def _slide_level(element: Element) -> int:
    holder = element.find("{*}nvSpPr/{*}nvPr/{*}ph")
    return int(attribute(holder, "type") in ("title", "ctrTitle"))


def _check_box(box: Element) -> str:
    state = box.find("{*}checked")
    state = box.find("{*}default") if state is None else state
    return "[ ] " if state is None or attribute(state, "val") in _OFF else "[x] "


OOXML: Final = Dialect(
    paragraphs=frozenset({"p", "sp", "text", "v"}),
    # Deleted text, compatibility duplicates, and formatting properties.
    skipped=frozenset({"del", "moveFrom", "Fallback", "pPr", "rPr", "spPr", "rt"}),
    table="tbl",
    row="tr",
    cells=frozenset({"tc"}),
    texts=frozenset({"t", "text", "v"}),
    signs={
        "tab": lambda _: "\t",
        "br": lambda _: "\n",
        "cr": lambda _: "\n",
        "noBreakHyphen": lambda _: "-",
        "checkBox": _check_box,
        "ddList": _choice,
        "sym": _symbol,
        "fld": lambda field: "" if field.get("type") == "slidenum" else "".join(field.itertext()),
    },
    level_of=_slide_level,
    span_of=lambda cell: (number_in(attribute(cell.find("{*}tcPr/{*}gridSpan"), "val")), 1),
    marks_of=_marks_of,
    around={  # in a formula
        "num": lambda _: ("(", ")/"),
        "den": lambda _: ("(", ")"),
        "rad": lambda _: ("√(", ")"),
        "d": _brackets,
    },
)


def docx_blocks(archive: Archive) -> Iterator[Block]:
    """Yield a Word document's body, then its headers, footers, notes and comments."""
    main = archive.main("word/document.xml")
    styles = _WordStyles()
    yield from guarded(styles.read(archive, main), "the list of its styles")
    dialect = replace(OOXML, level_of=styles.level_of, marks_of=styles.marks_of)
    yield from guarded(_document(archive, main, dialect))
    yield from beside(archive, main, dialect, level=0)


def _document(archive: Archive, main: str, dialect: Dialect) -> Iterator[Block]:
    blocks = blocks_in(root := archive.tree(main), dialect)
    yield from blocks
    if has_little_text(blocks) and next(root.iter("{*}blip", "{*}imagedata"), None) is not None:
        yield Remark(PICTURES, AS_PDF)


class _WordStyles:
    """Maps Word style IDs, which are localized, to heading levels and formatting flags."""

    def __init__(self) -> None:
        self._levels: dict[str, int] = {}
        self._marks: dict[str, int] = {}

    def read(self, archive: Archive, main: str) -> Iterator[Block]:
        """Load the styles of the Word document in the ZIP member `main`.

        This yields nothing. It is a generator so that `guarded` can turn its errors into warnings.
        """
        for kind, name in archive.related(main).values():
            for style in archive.tree(name).iterfind("{*}style") if kind == "styles" else ():
                own = attribute(style, "styleId")
                base = attribute(style.find("{*}basedOn"), "val")
                self._levels[own] = self.level_of(style, "{*}basedOn")
                self._marks[own] = marks_in(style.find("{*}rPr"), self._marks.get(base, PLAIN))
        yield from ()

    def level_of(self, element: Element, reference: str = "{*}pPr/{*}pStyle") -> int:
        style = attribute(element.find(reference), "val")
        named = _HEADING_STYLE.fullmatch(attribute(element.find("{*}name"), "val") or style)
        outline = number_in(attribute(element.find("{*}pPr/{*}outlineLvl"), "val"), -1) + 1
        level = outline or (int(named[1]) if named else self._levels.get(style, 0))
        return level % 10  # level 10 is body text

    def marks_of(self, element: Element, marks: int) -> int:
        if reference := _STYLE_OF.get(name_of(element)):
            marks |= self._marks.get(attribute(element.find(reference), "val"), PLAIN)
        return _marks_of(element, marks)


def pptx_blocks(archive: Archive) -> Iterator[Block]:
    """Yield a PowerPoint file's slides in order, each with its speaker notes."""
    main = archive.main("ppt/presentation.xml")
    parts = archive.related(main)
    for number, listed in enumerate(archive.tree(main).iterfind("{*}sldIdLst/{*}sldId"), 1):
        _, name = parts.get(relationship_of(listed), ("", ""))
        yield Slide(number)
        yield from guarded(_slide(archive, name, number), page=number)
        yield from guarded(beside(archive, name, level=2, page=number), page=number)


def _slide(archive: Archive, name: str, number: int) -> Iterator[Block]:
    blocks = blocks_in(root := archive.tree(name), OOXML)
    yield from sorted(blocks, key=lambda block: not isinstance(block, Heading))
    if all(isinstance(block, Heading) for block in blocks) and root.find(".//{*}pic") is not None:
        yield Remark(PICTURES, AS_PDF, number)


def beside(
    archive: Archive, name: str, dialect: Dialect = OOXML, *, level: int, page: int = 0
) -> Iterator[Block]:
    """Yield the headers, notes, comments and charts linked from the archive member `name`.

    Each kind gets its own heading at `level`.
    """
    parts = list(dict.fromkeys(archive.related(name).values()))
    for kind, title in _BESIDE_THE_TEXT.items():
        blocks = list[Block]()
        for part in (part for its_kind, part in parts if its_kind == kind):
            # The single-item loop defers parsing until `guarded` can catch its errors.
            read = (block for path in [part] for block in blocks_in(archive.tree(path), dialect))
            blocks += guarded(read, f"its part “{title}”", page)
        yield from titled(Heading(level, title), blocks)
    if any(kind in _EMBEDDED for kind, _ in parts):
        yield Remark(EMBEDDED, AS_PDF, page)


def titled(heading: Heading, blocks: list[Block]) -> list[Block]:
    """Prepend `heading` to `blocks`, unless they contain no text."""
    return blocks if all(isinstance(block, Remark) for block in blocks) else [heading, *blocks]


def has_little_text(blocks: list[Block]) -> bool:
    return sum(len(str(block)) for block in blocks[:_FEW_CHARS]) < _FEW_CHARS

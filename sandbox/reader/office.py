"""The text of the files of Word, PowerPoint and LibreOffice, which are archives of XML.

All text elements are taken, wherever they stand: so text boxes, fields and tracked insertions are
not lost, as they are with libraries that model a document.
"""

import posixpath
import re
import zipfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import IO, Final

from lxml import etree

from sandbox.reader.markup import Dialect, Element, attribute, blocks_in, name_of, number_in
from sandbox.reader.outline import Block, Heading, NotReadable, Remark, Slide

UNPACKED_BYTES_MAX: Final = (
    256 << 20
)  # of all XML in one file; a sheet of a million cells has 40 MB
_FEW_CHARS: Final = 400  # with less text, the pictures of a document are its content
_AS_PDF: Final = "save it as PDF"
_PICTURES: Final = "the text in its pictures is not read"
_HEADING_STYLE: Final = re.compile(r"heading ?([1-9])", re.IGNORECASE)
_BESIDE_THE_TEXT: Final = {  # by the end of the type of a relationship
    "header": "Header",
    "footer": "Footer",
    "footnotes": "Footnotes",
    "endnotes": "Endnotes",
    "comments": "Comments",
    "diagramData": "Diagram",
    "chart": "Chart",
    "notesSlide": "Notes",
}
_EMBEDDED: Final = frozenset({"aFChunk", "oleObject", "package"})


class Archive:
    """An office file. Raises NotReadable if it would unpack to too much."""

    def __init__(self, file: IO[bytes]) -> None:
        self._zip = zipfile.ZipFile(file)
        self.names = set(self._zip.namelist())

    def check_size(self) -> None:
        parts = [one for one in self._zip.infolist() if "media/" not in one.filename]
        if (
            sum(one.file_size for one in parts if "Pictures/" not in one.filename)
            > UNPACKED_BYTES_MAX
        ):
            why = f"it unpacks to more than {UNPACKED_BYTES_MAX >> 20} MiB"
            raise NotReadable(why, "split it into smaller files")

    def read(self, name: str) -> bytes:
        with self._zip.open(name) as part:
            return part.read(UNPACKED_BYTES_MAX)

    def tree(self, name: str) -> Element:
        parser = etree.XMLParser(resolve_entities=False, huge_tree=True)
        return etree.fromstring(self.read(name), parser)

    def related(self, name: str = "") -> dict[str, tuple[str, str]]:
        """Return the kind and the name of each part to which a part refers, by its id."""
        folder, last = posixpath.split(name)
        listing = posixpath.join(folder, "_rels", f"{last}.rels")
        found = {}
        for one in self.tree(listing) if listing in self.names else ():
            target = posixpath.normpath(posixpath.join(folder, one.get("Target", ""))).lstrip("/")
            if target in self.names:
                found[one.get("Id")] = one.get("Type", "").rpartition("/")[2], target
        return found

    def main(self, usual: str) -> str:
        """Return the name of the part with the document itself."""
        parts = self.related().values()
        return next((name for kind, name in parts if kind == "officeDocument"), usual)


def _slide_level(element: Element) -> int:
    holder = element.find("{*}nvSpPr/{*}nvPr/{*}ph")
    return int(attribute(holder, "type") in ("title", "ctrTitle"))


def _check_box(box: Element) -> str:
    state = box.find("{*}checked")
    state = box.find("{*}default") if state is None else state
    return "[ ] " if state is None or attribute(state, "val") in ("0", "false") else "[x] "


_OOXML: Final = Dialect(
    paragraphs=frozenset({"p", "sp", "text", "v"}),
    # What is deleted, what stands there twice for old programs, and formats.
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
        "fld": lambda one: "" if one.get("type") == "slidenum" else "".join(one.itertext()),
    },
    level_of=_slide_level,
    span_of=lambda cell: (number_in(attribute(cell.find("{*}tcPr/{*}gridSpan"), "val")), 1),
)


def docx_blocks(archive: Archive) -> Iterator[Block]:
    """Yield a document of Word; then its headers, footnotes and comments."""
    main = archive.main("word/document.xml")
    root = archive.tree(main)
    blocks = blocks_in(root, replace(_OOXML, level_of=_word_levels(archive, main)))
    yield from blocks
    yield from _beside(archive, main, level=0)
    if _is_pictures(blocks) and root.find(".//{*}blip") is not None:
        yield Remark(_PICTURES, _AS_PDF)


def _word_levels(archive: Archive, main: str) -> Callable[[Element], int]:
    """Return the function that finds headings. The ids of styles differ between languages."""
    levels: dict[str, int] = {}

    def level_of(element: Element, reference: str = "{*}pPr/{*}pStyle") -> int:
        style = attribute(element.find(reference), "val")
        named = _HEADING_STYLE.fullmatch(attribute(element.find("{*}name"), "val") or style)
        outline = number_in(attribute(element.find("{*}pPr/{*}outlineLvl"), "val"), -1) + 1
        return (outline or (int(named[1]) if named else levels.get(style, 0))) % 10  # 10 is text

    for kind, name in archive.related(main).values():
        for style in archive.tree(name).iterfind("{*}style") if kind == "styles" else ():
            levels[attribute(style, "styleId")] = level_of(style, "{*}basedOn")
    return level_of


def pptx_blocks(archive: Archive) -> Iterator[Block]:
    """Yield the slides of PowerPoint in their order, each with its notes."""
    main = archive.main("ppt/presentation.xml")
    parts = archive.related(main)
    for number, listed in enumerate(archive.tree(main).iterfind("{*}sldIdLst/{*}sldId"), 1):
        _, name = parts[next(value for key, value in listed.items() if key.endswith("}id"))]
        root = archive.tree(name)
        blocks = blocks_in(root, _OOXML)
        yield Slide(number)
        yield from sorted(blocks, key=lambda one: not isinstance(one, Heading))
        yield from _beside(archive, name, level=2, page=number)
        if all(isinstance(one, Heading) for one in blocks) and root.find(".//{*}pic") is not None:
            yield Remark(_PICTURES, _AS_PDF, number)


def _beside(archive: Archive, name: str, *, level: int, page: int = 0) -> Iterator[Block]:
    """Yield the parts with text to which a part refers, each under a heading."""
    parts = list(dict.fromkeys(archive.related(name).values()))
    for kind, title in _BESIDE_THE_TEXT.items():
        trees = [archive.tree(part) for its_kind, part in parts if its_kind == kind]
        if blocks := [block for tree in trees for block in blocks_in(tree, _OOXML)]:
            yield from (Heading(level, title), *blocks)
    if any(kind in _EMBEDDED for kind, _ in parts):
        yield Remark("other files are embedded in it, and are not read", _AS_PDF, page)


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
        "note": lambda note: f" ({' '.join(note[-1].itertext())})",
        "form": lambda form: "\n".join(
            f"{attribute(one, 'name')}: {value}"
            for one in form.iterfind(".//*")
            if (value := attribute(one, "current-value") or attribute(one, "current-state"))
        ),
    },
    level_of=_open_level,
    span_of=lambda cell: (number_in(attribute(cell, "number-columns-repeated")), 1),
)


def open_document_blocks(archive: Archive) -> Iterator[Block]:
    """Yield a text or a presentation of LibreOffice."""
    if b"encryption-data" in archive.read("META-INF/manifest.xml"):
        raise NotReadable("it is encrypted", "save a copy without a password")
    body = archive.tree("content.xml").find("{*}body")
    for date in body.iterfind(".//{*}p//{*}date"):  # a field of the text, not the date of a comment
        if name_of(date.getparent()) not in ("annotation", "change-info"):
            date.tag = "span"
    slides = body.findall("{*}presentation/{*}page")
    for number, part in enumerate(slides or [body], 1 if slides else 0):
        blocks = blocks_in(part, _OPEN_DOCUMENT)
        yield from (Slide(number), *blocks)
        is_bare = (
            all(isinstance(one, Heading) for one in blocks) if slides else _is_pictures(blocks)
        )
        if is_bare and part.find(".//{*}image") is not None:
            yield Remark(_PICTURES, _AS_PDF, number)
    if "styles.xml" in archive.names and not slides:
        masters = archive.tree("styles.xml").iterfind("{*}master-styles")
        if margins := [block for one in masters for block in blocks_in(one, _OPEN_DOCUMENT)]:
            yield from (Heading(0, "Header and footer"), *margins)


def _is_pictures(blocks: list[Block]) -> bool:
    return sum(len(str(one)) for one in blocks[:_FEW_CHARS]) < _FEW_CHARS

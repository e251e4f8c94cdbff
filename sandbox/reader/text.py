"""Decode plain text in any common encoding, and parse lightweight markup headings and CSV."""

import codecs
import csv
import io
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from sandbox.formats.text_encoding import UncertainEncoding, document_encoding
from sandbox.reader.outline import Block, Grid, Heading, Remark

_LOOK_BYTES: Final = 4_096
_SAMPLE_BYTES: Final = 32 << 10
_AS_UTF8: Final = "save it as UTF-8"
_CONTROLS: Final = bytes([*range(1, 7), *range(0x10, 0x1A), *range(0x1C, 0x20)])
_UNDERLINES: Final = frozenset("=-~^\"'`#*+.:_")  # of reStructuredText
_HEADINGS: Final = {"org": re.compile(r"\A(\*+) (.*)"), "adoc": re.compile(r"\A(=+) (.*)")}
_LISTING: Final = re.compile(r"-{4,}|\.{4,}")  # begins and ends code in AsciiDoc
_CARD: Final = re.compile(r"BEGIN:V(?:CALENDAR|CARD)\b", re.IGNORECASE)
_FOLD: Final = re.compile(r"\r?\n[ \t]")
_ESCAPE: Final = re.compile(r"\\([nN,;\\])")
_DELIMITERS: Final = ",;\t|"


def is_text(data: bytes) -> bool:
    r"""Return whether a file that begins with `data` is text.

    >>> is_text("un café noir".encode("utf-16-be")), is_text(b"\0\0\0\1")
    (True, False)
    """
    start = data[:_LOOK_BYTES]
    unpadded = start.rstrip(b"\0") or start  # some programs pad files with NULs
    controls = len(unpadded) - len(unpadded.translate(None, _CONTROLS))
    if 30 * (unpadded.count(0) + controls) <= len(unpadded):
        return True
    with suppress(UncertainEncoding):
        return document_encoding(start).lower().startswith(("utf-16", "utf-32"))
    return False


def decoded(data: bytes, declared: str = "") -> tuple[str, list[Remark]]:
    """Decode `data`, and return the text and any warnings.

    `declared` is the encoding that the file claims. It is ignored if the data looks like Unicode.
    """
    doubts = []
    try:
        encoding = document_encoding(data)
    except UncertainEncoding as uncertain:  # nobody can be asked, and the text is only read
        encoding = uncertain.guess
        why = f"its encoding is not certain; read as {encoding}, some letters may be wrong"
        doubts = [Remark(why, _AS_UTF8)]
    if declared and (doubts or not encoding.lower().startswith("utf")):
        with suppress(LookupError, ValueError):
            is_latin = codecs.lookup(declared).name == "iso8859-1"  # browsers treat it as cp1252
            return data.decode("cp1252" if is_latin else declared), []
    try:
        return data.decode(encoding), doubts
    except UnicodeDecodeError:
        why = f"some of its bytes are not {encoding}, and are left out"
        return data.decode(encoding, "replace"), [Remark(why, _AS_UTF8)]


def is_card(text: str) -> bool:
    """Return whether `text` is an iCalendar or vCard file (RFC 5545, RFC 6350)."""
    return _CARD.match(text) is not None


def lines_of(text: str) -> list[str]:
    """Split `text` at CR, LF and CRLF only, unlike `str.splitlines`."""
    return text.replace("\r\n", "\n").replace("\r", "\n").split("\n")


def text_blocks(text: str, suffix: str = "") -> Iterator[Block]:
    """Yield the blocks of non-Markdown text, detecting RST, Org and AsciiDoc headings."""
    if is_card(text):  # lines may be folded anywhere, even within a word
        yield _ESCAPE.sub(lambda sign: sign[1].lower().replace("n", "\n"), _FOLD.sub("", text))
    elif suffix == "rst":
        yield from _underlined(lines_of(text))
    elif suffix in _HEADINGS:
        is_code = False
        waiting = list[str]()
        for line in lines_of(text):
            is_code ^= suffix == "adoc" and bool(_LISTING.fullmatch(line))
            if not is_code and (heading := _HEADINGS[suffix].fullmatch(line)):
                yield from ("\n".join(waiting), Heading(len(heading[1]), heading[2]))
                waiting = []
            else:
                waiting.append(line)
        yield "\n".join(waiting)
    else:
        yield text


def _underlined(lines: list[str]) -> Iterator[Block]:
    """Yield reStructuredText blocks. Heading levels follow the order of underline styles."""
    levels = dict[tuple[str, bool], int]()
    waiting = list[str]()
    for line in map(str.rstrip, lines):
        before, title = ["", "", *waiting[-2:]][-2:]
        is_rule = len(line) >= 3 and line[0] in _UNDERLINES and not line.strip(line[0])
        if is_rule and title and before in ("", line):
            level = levels.setdefault((line[0], bool(before)), len(levels) + 1)
            yield from ("\n".join(waiting[:-2]), Heading(level, title))
            waiting = []
        else:
            waiting.append(line)
    yield "\n".join(waiting)


def csv_blocks(text: str) -> Iterator[Block]:
    """Parse CSV text as a table, detecting a comma, semicolon, tab or pipe delimiter."""
    # The limit applies to the whole process, so lowering it would break other readers.
    csv.field_size_limit(max(csv.field_size_limit(), len(text) + 1))
    if text[:4].lower() == "sep=":  # Excel's hint
        text = text.partition("\n")[2]
    lines = io.StringIO(text, newline=None).readlines()
    yield Grid(_csv_rows(lines, csv_delimiter(text)))


def csv_delimiter(text: str, candidates: str = _DELIMITERS) -> str:
    """Return the most likely delimiter of CSV text."""

    def fit(delimiter: str) -> tuple[int, int]:
        """Score a CSV delimiter by how consistently it splits the first 50 rows.

        Return the number of rows that have the most common column count, and that count.
        """
        start = io.StringIO(text[:_SAMPLE_BYTES], newline=None)
        widths = [len(row) for row in islice(csv.reader(start, delimiter=delimiter), 50)]
        return max(((widths.count(width), width) for width in widths if width > 1), default=(0, 0))

    return max(candidates, key=fit)


def _csv_rows(lines: list[str], delimiter: str) -> Iterator[list[str]]:
    """Yield CSV rows, recovering from an unclosed quote that would swallow the remaining lines."""
    at = 0
    while at < len(lines):
        start = at
        rest = map(lines.__getitem__, range(at, len(lines)))
        reader = csv.reader(rest, delimiter=delimiter, strict=True)
        try:
            for row in reader:
                at = start + reader.line_num
                yield row
        except csv.Error:
            line = lines[at]
            is_open = line.count('"') % 2
            yield (
                line.split(delimiter) if is_open else next(csv.reader([line], delimiter=delimiter))
            )
            at += 1

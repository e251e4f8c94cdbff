"""Decode plain text in any common encoding, and parse lightweight markup headings and CSV."""

import codecs
import csv
import io
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from sandbox.reader.outline import Block, Grid, Heading, Remark

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # must precede UTF-16, whose BOM is a prefix of it
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
_LOOK_BYTES: Final = 4_096
_SAMPLE_BYTES: Final = 32 << 10
# chardet confidence thresholds, measured on single sentences. Above the first it was always right.
# Below the second it picked rare encodings for Western text.
_SURE: Final = 0.1
_GUESS: Final = 0.03
_AS_UTF8: Final = "save it as UTF-8"
_CONTROLS: Final = bytes([*range(1, 7), *range(0x10, 0x1A), *range(0x1C, 0x20)])
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]|\x1b\$")  # ESC $ indicates ISO-2022-JP
_UNDERLINES: Final = frozenset("=-~^\"'`#*+.:_")  # of reStructuredText
_HEADINGS: Final = {"org": re.compile(r"\A(\*+) (.*)"), "adoc": re.compile(r"\A(=+) (.*)")}
_LISTING: Final = re.compile(r"-{4,}|\.{4,}")  # begins and ends code in AsciiDoc
_CARD: Final = re.compile(r"BEGIN:V(?:CALENDAR|CARD)\b", re.IGNORECASE)
_FOLD: Final = re.compile(r"\r?\n[ \t]")
_ESCAPE: Final = re.compile(r"\\([nN,;\\])")
_DELIMITERS: Final = ",;\t|"


def is_text(data: bytes) -> bool:
    r"""Return whether a file that begins with `data` is text.

    >>> is_text("café".encode("utf-16-be")), is_text(b"\0\0\0\1")
    (True, False)
    """
    start = data[:_LOOK_BYTES]
    if _wide_encoding(start):
        return True
    start = start.rstrip(b"\0") or start  # some programs pad files with NULs
    controls = len(start) - len(start.translate(None, _CONTROLS))
    return 30 * (start.count(0) + controls) <= len(start)


def decoded(data: bytes, declared: str = "") -> tuple[str, list[Remark]]:
    """Decode `data`, and return the text and any warnings.

    `declared` is the encoding that the file claims. It is ignored if the data looks like Unicode.
    """
    encoding = _wide_encoding(data[:_LOOK_BYTES])
    doubts = []
    if not encoding and _is_utf8(data):
        encoding = "utf-8"
    if not encoding and declared:
        with suppress(LookupError, ValueError):
            is_latin = codecs.lookup(declared).name == "iso8859-1"  # browsers treat it as cp1252
            return data.decode("cp1252" if is_latin else declared), []
    if not encoding:
        encoding, is_sure = _guessed(data)
        why = f"its encoding is not certain; read as {encoding}, some letters may be wrong"
        doubts = [] if is_sure else [Remark(why, _AS_UTF8)]
    try:
        return data.decode(encoding), doubts
    except UnicodeDecodeError:
        why = f"some of its bytes are not {encoding}, and are left out"
        return data.decode(encoding, "replace"), [Remark(why, _AS_UTF8)]


def encoding_of(start: bytes, sample: bytes) -> tuple[str, bool]:
    """Return a file's encoding and whether it is certain, given a sample of its non-ASCII lines."""
    if encoding := _wide_encoding(start[:_LOOK_BYTES]):
        return encoding, True
    return ("utf-8", True) if _is_utf8(sample) else _guessed(sample)


def _wide_encoding(start: bytes) -> str:
    """Detect an encoding from a BOM or from UTF-16's zero bytes. Return "" if there is neither."""
    for mark, encoding in _MARKS:
        if start.startswith(mark):
            return encoding
    even = start[::2].count(0)
    odd = start[1::2].count(0)
    if min(even, odd) * 20 >= max(even, odd) or max(even, odd) * 20 < len(start):
        return ""
    return "utf-16-be" if even > odd else "utf-16-le"


def _is_utf8(data: bytes) -> bool:
    """Return whether `data` is UTF-8, perhaps with a few bad bytes."""
    if data.isascii():
        return b"\x1b$" not in data
    text = data.decode("utf-8", "replace")
    beyond_ascii = len(text) - len(text.encode("ascii", "ignore"))
    return 5 * (text.count("\ufffd") - data.count("\ufffd".encode())) <= beyond_ascii


def _guessed(data: bytes) -> tuple[str, bool]:
    """Return the most likely encoding, and whether the guess is confident."""
    import chardet

    first = _BEYOND_ASCII.search(data)
    start = max(0, (first.start() if first else 0) - 200)
    found = chardet.detect(sample := data[start : start + _SAMPLE_BYTES], prefer_superset=True)
    encoding = found["encoding"] or ""
    confidence = found["confidence"]
    if not encoding or (confidence < _GUESS and not encoding.startswith("Windows")):
        return "Windows-1252", False
    is_western = sample.decode(encoding, "replace") == sample.decode("cp1252", "replace")
    return encoding, confidence >= (_GUESS if is_western else _SURE)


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

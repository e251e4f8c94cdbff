"""Plain text in any common encoding: its headings, its tables, and CSV."""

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
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
_LOOK_BYTES: Final = 4_096
_SAMPLE_BYTES: Final = 32 << 10
# Of chardet, measured on single sentences: above the first it was always right; below the second
# it named rare encodings for western texts.
_SURE: Final = 0.1
_GUESS: Final = 0.03
_AS_UTF8: Final = "save it as UTF-8"
_CONTROLS: Final = bytes([*range(1, 7), *range(0x10, 0x1A), *range(0x1C, 0x20)])
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]|\x1b\$")  # the second begins Japanese in ISO 2022
_RULE: Final = re.compile(r"={3,}|-{3,}|~{3,}")
_TABLE_RULE: Final = re.compile(r"[ |:-]{3,}")
_HEADINGS: Final = {  # the sign that begins a heading, by suffix
    "org": "*",
    "adoc": "=",
    **dict.fromkeys(("", "txt", "text", "md", "markdown", "mdx", "rst"), "#"),
}
_DELIMITERS: Final = ",;\t|"


def is_text(data: bytes) -> bool:
    r"""Return whether a file that begins with `data` is text.

    >>> is_text("café".encode("utf-16-be")), is_text(b"\0\0\0\1")
    (True, False)
    """
    start = data[:_LOOK_BYTES]
    if _wide_encoding(start):
        return True
    start = start.rstrip(b"\0") or start  # some programs fill a file up
    controls = len(start) - len(start.translate(None, _CONTROLS))
    return 30 * (start.count(0) + controls) <= len(start)


def decoded(data: bytes, declared: str = "") -> tuple[str, list[Remark]]:
    """Return the text in `data`, and the doubts about it. Files often declare a wrong encoding."""
    encoding, doubts = _wide_encoding(data[:_LOOK_BYTES]), []
    if not encoding and _is_utf8(data):
        encoding = "utf-8"
    if not encoding and declared:
        with suppress(LookupError, ValueError):
            is_latin = codecs.lookup(declared).name == "iso8859-1"  # as browsers take it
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


def _wide_encoding(start: bytes) -> str:
    """Return the encoding that a mark or the zeros of UTF-16 give away, or nothing."""
    for mark, encoding in _MARKS:
        if start.startswith(mark):
            return encoding
    even, odd = start[::2].count(0), start[1::2].count(0)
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
    """Return the most likely encoding, and whether it is beyond doubt."""
    import chardet

    first = _BEYOND_ASCII.search(data)
    start = max(0, (first.start() if first else 0) - 200)
    found = chardet.detect(sample := data[start : start + _SAMPLE_BYTES], prefer_superset=True)
    encoding, confidence = found["encoding"] or "", found["confidence"]
    if not encoding or (confidence < _GUESS and not encoding.startswith("Windows")):
        return "Windows-1252", False
    is_western = sample.decode(encoding, "replace") == sample.decode("cp1252", "replace")
    return encoding, confidence >= (_GUESS if is_western else _SURE)


def text_blocks(text: str, suffix: str = "") -> Iterator[Block]:
    """Yield a text, with the headings and tables of Markdown and its relatives."""
    sign = _HEADINGS.get(suffix)
    if sign is None:
        yield text
        return
    is_code, waiting = False, list[str]()
    lines = (line.rstrip("\n") for line in io.StringIO(text, newline=None))
    for line in lines:
        is_code ^= line.lstrip().startswith("```")
        if not is_code and line.startswith(sign) and line.lstrip(sign).startswith(" "):
            found: Block = Heading(len(line) - len(line.lstrip(sign)), line.strip(f"{sign} "))
        elif not is_code and _RULE.fullmatch(line.rstrip()) and _ends_with_title(waiting):
            found = Heading("=-~".index(line[0]) + 1, waiting.pop())
        elif not is_code and "|" in line and _is_table_rule(line) and waiting:
            found = Grid(_table_rows(waiting.pop(), lines, after := list[str]()))
            yield from ("\n".join(waiting), found)
            waiting = after
            continue
        else:
            waiting.append(line)
            continue
        yield from ("\n".join(waiting), found)
        waiting = []
    yield "\n".join(waiting)


def _ends_with_title(lines: list[str]) -> bool:
    """Return whether the last line is a paragraph of its own."""
    before, last = ["", "", *lines[-2:]][-2:]
    return bool(last.strip()) and (
        not before.strip() or bool(_RULE.fullmatch(before) and lines[2:])
    )


def _is_table_rule(line: str) -> bool:
    return "-" in line and bool(_TABLE_RULE.fullmatch(line))


def _table_rows(header: str, lines: Iterator[str], after: list[str]) -> Iterator[list[str]]:
    """Yield the rows of a table of Markdown, and put the line behind it into `after`."""
    yield header.strip().strip("|").split("|")
    for line in lines:
        if "|" not in line:
            after.append(line)
            return
        yield line.strip().removeprefix("|").split("|")


def csv_blocks(text: str) -> Iterator[Block]:
    """Yield the table in a text with commas, semicolons, tabs or bars between its cells."""
    csv.field_size_limit(len(text) + 1)
    if text[:4].lower() == "sep=":  # Excel's hint
        text = text.partition("\n")[2]

    def fit(delimiter: str) -> tuple[int, int]:
        """Return how many of the first rows have the same width, and that width."""
        start = io.StringIO(text[:_SAMPLE_BYTES], newline=None)
        widths = [len(row) for row in islice(csv.reader(start, delimiter=delimiter), 50)]
        return max(((widths.count(one), one) for one in widths if one > 1), default=(0, 0))

    yield Grid(csv.reader(io.StringIO(text, newline=None), delimiter=max(_DELIMITERS, key=fit)))

"""OCR with Tesseract, which runs inside the reader's jail."""

import os
import re
import subprocess
from functools import cache
from itertools import groupby
from typing import Final, NamedTuple

from sandbox.worker import confine

PROGRAM: Final = "TESSERACT"  # the environment variable with its path, if it is installed
LIBRARIES: Final = "TESSERACT_LIBRARIES"  # the variable with its own library directory, if any
CPU_S_MAX: Final = 60  # per page; a typical page takes 3 s per language
LANGUAGES_MAX: Final = 4  # each makes it slower
# Mean confidence out of 100. A clean scan scores over 90, and the wrong script below 50.
_SURE: Final = 70
# A line in the wrong script still has confident digits and lookalike words, which lift its mean. So
# a line also counts as unread if this share of its characters is in words below _DOUBTFUL.
_DOUBTFUL: Final = 60
_DOUBTFUL_SHARE: Final = 1 / 3
_LINE_LETTERS_MIN: Final = 3  # a shorter line is usually a speck or a rule
_COLUMNS: Final = 12
# A space inside Thai, Lao, Burmese, Khmer, Japanese or Chinese text, which do not separate words.
GAP: Final = re.compile(
    "(?<=[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3001-\u30ff\u3400-\u9fff\uff01-\uff9f]) "
    "(?=[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3001-\u30ff\u3400-\u9fff\uff01-\uff9f])"
)


class Recognised(NamedTuple):
    """An OCR result.

    `is_sure` is true if the page's mean confidence is high. Even then, it may have unread lines.
    """

    text: str
    is_sure: bool
    has_unread_line: bool


def has_tesseract() -> bool:
    return PROGRAM in os.environ


def recognise(picture: bytes, dots_per_inch: int) -> Recognised:
    """Run OCR on a PGM image. Raises `OSError` or `SubprocessError`."""
    options = ["stdin", "stdout", "--dpi", str(dots_per_inch), "-c", "tessedit_create_tsv=1"]
    installed = _installed()
    languages = sorted(installed - {"osd", "equ"}, key=lambda code: (code != "eng", code))
    options += ["-l", "+".join(languages[:LANGUAGES_MAX])]
    found = _read(_run(options, picture))
    if not found.is_sure and "osd" in installed:  # the page may be rotated
        turned = _read(_run([*options, "--psm", "1"], picture))
        return turned if turned.is_sure else found
    return found


@cache
def _installed() -> frozenset[str]:
    return frozenset(_run(["--list-langs"], b"").splitlines()[1:])


def _run(options: list[str], picture: bytes) -> str:
    # The jail has no /proc/self/exe, which the loader needs to find libraries through $ORIGIN.
    libraries = {"LD_LIBRARY_PATH": os.environ[LIBRARIES]} if LIBRARIES in os.environ else {}
    return subprocess.run(
        [os.environ[PROGRAM], *options],
        env={**os.environ, **libraries},
        input=picture,
        capture_output=True,
        check=True,
        preexec_fn=lambda: confine.processor_time(CPU_S_MAX),
    ).stdout.decode(errors="replace")


def _read(table: str) -> Recognised:
    """Parse Tesseract's TSV output, in which each row ends with a confidence and a word."""
    rows = [line.split("\t") for line in table.splitlines()[1:]]
    words = [row for row in rows if len(row) == _COLUMNS and row[-1].strip()]
    # Columns 2 to 4 number the block, the paragraph and the line.
    lines = [list(line) for _, line in groupby(words, key=lambda row: row[2:5])]
    text = "\n".join(GAP.sub("", " ".join(row[-1] for row in line)) for line in lines)
    return Recognised(text, _is_sure(words), any(map(_is_unread, lines)))


def _is_sure(words: list[list[str]]) -> bool:
    return bool(words) and sum(float(row[-2]) for row in words) >= _SURE * len(words)


def _is_unread(line: list[list[str]]) -> bool:
    characters = "".join(row[-1] for row in line)
    if sum(map(str.isalnum, characters)) < _LINE_LETTERS_MIN:
        return False
    doubtful = sum(len(row[-1]) for row in line if float(row[-2]) < _DOUBTFUL)
    return not _is_sure(line) or doubtful >= _DOUBTFUL_SHARE * len(characters)

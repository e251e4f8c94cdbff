"""Turn bytes into text: strictly for configuration and codes, and by detection for documents.

The jailed reader uses this module, and cannot import `sandbox.errors`.
"""

import codecs
import re
from contextlib import suppress
from typing import Final

SAMPLE_BYTES: Final = 32 << 10  # chardet's time grows with its input, and its answer hardly does
# On 180 generated tables in nine legacy encodings, chardet was never wrong from this confidence on.
# At half of it, two files were misread.
_CONFIDENCE_MIN: Final = 0.1
# Longest first, because a UTF-32 mark starts with a UTF-16 mark.
_OTHER_MARKS: Final = {
    "utf-32": (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE),
    "utf-16": (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE),
}
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]|\x1b\$")  # ESC $ indicates ISO-2022-JP
# What Excel saves CSV in, for the alphabets that chardet confuses in a short table.
_OFFICE_ENCODINGS: Final = tuple(f"Windows-{page}" for page in (1252, 1250, 1254, 1257, 1251))
_WORDS_SHOWN_MIN: Final = 3  # one word may be a single letter, which looks right in any alphabet
_WORD_BEYOND_ASCII: Final = re.compile(rb"[A-Za-z]{0,12}[\x80-\xff][A-Za-z\x80-\xff]{0,11}")


class NotUtf8(ValueError):
    """Text that must be UTF-8 is not, from `line` on."""

    def __init__(self, line: int, cause: str) -> None:
        super().__init__(f"{cause}: save it as utf-8")
        self.line = line


class UncertainEncoding(ValueError):
    """A document's encoding could not be detected. `guess` is the most likely one."""

    def __init__(self, guess: str) -> None:
        super().__init__(f"its encoding is not certain, and may be {guess}")
        self.guess = guess


def decode_utf8(data: bytes) -> str:
    """Decode UTF-8, with or without a byte order mark. Raises NotUtf8."""
    if b"\0" in data[:2]:
        raise NotUtf8(1, "not a text file, or saved as utf-16")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as failure:
        for name, marks in _OTHER_MARKS.items():
            if data.startswith(marks):
                raise NotUtf8(1, f"saved as {name}") from failure
        lines = failure.object[: failure.start].decode().split("\n")
        byte = failure.object[failure.start]
        cause = f"column {len(lines[-1]) + 1}: byte {byte:#04x} is not utf-8"
        raise NotUtf8(len(lines), cause) from failure


def document_encoding(data: bytes) -> str:
    """Return the name of a document's encoding. Raises UncertainEncoding.

    A name is returned instead of the text, because callers stream a large file or write it back.
    """
    if data.startswith(codecs.BOM_UTF8):
        return "utf-8-sig"
    if _is_utf8(data):
        return "utf-8"
    import chardet

    # A long ASCII start would fill the sample. UTF-32 needs it to begin at a multiple of 4.
    first = _BEYOND_ASCII.search(data)
    start = max(0, (first.start() if first else 0) - 200) // 4 * 4
    found = chardet.detect(
        data[start : start + SAMPLE_BYTES],
        encoding_era=chardet.EncodingEra.MODERN_WEB,  # or short Western text passes for DOS
        prefer_superset=True,
    )
    if not found["encoding"] or found["confidence"] < _CONFIDENCE_MIN:
        raise UncertainEncoding(found["encoding"] or "utf-8")
    return found["encoding"]


def possible_readings(data: bytes, guess: str) -> dict[str, str]:
    """Return a few words of `data` in each likely encoding, for a person to choose from.

    chardet's guess is wrong for a third of short French tables. The words are chosen so that
    encodings which give different texts also show different words. Of equal ones, the first stays.

    >>> possible_readings("Köln;Tür;Crème".encode("cp1252"), "Windows-1250")["Windows-1252"]
    'Köln Tür Crème'
    """
    readings = {guess: ""}
    for name in _OFFICE_ENCODINGS:
        with suppress(UnicodeDecodeError):
            data.decode(name)
            readings[name] = ""
    for count, word in enumerate(dict.fromkeys(_WORD_BEYOND_ASCII.findall(data[:SAMPLE_BYTES]))):
        longer = {
            name: f"{words} {word.decode(name, 'replace')}" for name, words in readings.items()
        }
        if count < _WORDS_SHOWN_MIN or len({*longer.values()}) > len({*readings.values()}):
            readings = longer
    names: dict[str, str] = {}
    for name, words in readings.items():
        names.setdefault(words[1:], name)
    return {name: words for words, name in names.items()}


def _is_utf8(data: bytes) -> bool:
    """Return whether `data` is UTF-8, perhaps with a few bad bytes.

    chardet takes UTF-8 with one bad byte for a legacy encoding, which would garble every accent.
    It is also slow to load.
    """
    start = data[:SAMPLE_BYTES].rstrip(b"\0")  # some programs pad files with NULs
    if 20 * start.count(0) > len(start):  # UTF-16 and UTF-32 are often valid UTF-8
        return False
    if data.isascii():
        return b"\x1b$" not in data
    text = data.decode("utf-8", "replace")
    beyond_ascii = len(text) - len(text.encode("ascii", "ignore"))
    return 5 * (text.count("\ufffd") - data.count("\ufffd".encode())) <= beyond_ascii

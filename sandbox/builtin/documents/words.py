"""Language-independent tokenization and stemming for the full-text index."""

import re
import unicodedata
from operator import add

STEM_CHARS = 6  # "cancel" finds "cancellation", and "kündigen" finds "Kündigung"
TAIL = "~"  # marks a term that is the reversed end of a long word
_TAIL_CHARS = 8
_COMPOUND_CHARS = 7
_SHORT_CHARS = 3  # Suffixes are not removed from shorter words.
_KNOWN_MAX = 50_000
_KNOWN_BYTES_MAX = 40
# Accents, and the vowels that Hebrew and Arabic mostly leave out.
_MARKS = re.compile("[\u0300-\u036f\u0591-\u05c7\u0640\u064b-\u065f\u0670\u093c\u200b-\u200d\xad]")
# Letters that NFKD does not decompose, but that people type without their diacritic.
_PLAIN: dict[int, int | str] = {
    **str.maketrans("ıłøđħðىةیک", "ilodhdيهيك"),
    **str.maketrans("ךםןףץ", "כמנפצ"),
    **{ord(letter): plain for letter, plain in {"æ": "ae", "œ": "oe", "þ": "th", "_": " "}.items()},
    **{zero + digit: str(digit) for zero in (0x660, 0x6F0, 0x966, 0xE50) for digit in range(10)},
}
# Thai, Lao, Burmese, Khmer, Japanese and Chinese have no spaces, and Korean joins its endings.
_RUNS = re.compile(
    "([\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af]+)"
)
_SYLLABLE = re.compile("[\u3400-\ud7af]")
_WORD = re.compile(r"[\w\u0900-\u0963\u0966-\u0dff]+")  # with the vowel signs of Indian scripts
_ENDING = re.compile(r"(?:ies|ied|ing|ed|es|en|e|y|(?<!s)s|[аеиоуыья]{1,2}|[ाीेोंँए]{1,3})$")
_ARABIC_START = re.compile("^(?:[وبكف]?ال|لل|و(?=...))(?=..)")
_ARABIC_END = re.compile("(?<=..)(?:ها|ان|ات|ون|ين|يه|ه|ي)$")
_SPACED = bytes(
    byte if byte > 0x7F or bytes([byte]).isalnum() else 0x20 for byte in range(256)
).lower()


def words_of(text: str) -> list[str]:
    """Split text into words without case or accents. Scripts without spaces yield bigrams.

    >>> words_of("Crème_BRÛLÉE, Opłata, 東京都")
    ['creme', 'brulee', 'oplata', '東京', '京都', '東', '京', '都']
    """
    if text.isascii():
        return _WORD.findall(text.lower().replace("_", " "))
    text = _MARKS.sub("", unicodedata.normalize("NFKD", text).casefold())
    words: list[str] = []
    for at, part in enumerate(_RUNS.split(unicodedata.normalize("NFC", text).translate(_PLAIN))):
        words += _pairs(part) if at % 2 else _WORD.findall(part)
    return words


def _pairs(run: str) -> list[str]:
    """Split text written without spaces, such as Chinese, into overlapping character pairs.

    Single characters that can be words are also included.
    """
    return [*map(add, run, run[1:], strict=False), *(_SYLLABLE.findall(run) if run[1:] else run)]


def is_unspaced(word: str) -> bool:
    """Return whether `word` is from a script that is written without spaces."""
    return _RUNS.match(word) is not None


def base_of(word: str) -> str:
    """Strip a word's inflectional affixes. Numbers and codes are unchanged."""
    if "\u0621" <= word[0] <= "\u06d3":
        return _ARABIC_END.sub("", _ARABIC_START.sub("", word))
    ending = None if is_code(word) else _ENDING.search(word, max(_SHORT_CHARS, len(word) - 3))
    return word[: ending.start()] if ending else word


def is_code(word: str) -> bool:
    return not word.isalpha() and any(map(str.isdigit, word))


def stem(word: str) -> str:
    """Return the stem that a word's inflected forms share.

    >>> stem("leases"), stem("leasing"), stem("cancellation"), stem("de89370400")
    ('leas', 'leas', 'cancel', 'de89370400')
    """
    return word if is_code(word) else base_of(word)[:STEM_CHARS]


def tail_of(base: str) -> str:
    """Return an index term made of the last letters of `base`, reversed.

    Reversing them lets a prefix search find compound words that end in `base`.
    """
    return TAIL + base[: -_TAIL_CHARS - 1 : -1]


def _terms_of_word(word: str) -> str:
    if is_code(word):
        return word
    base = base_of(word)
    return f"{base[:STEM_CHARS]}  {tail_of(base)}" if len(base) >= _COMPOUND_CHARS else base


class _Known(dict[bytes, str]):
    """A cache from tokens to their index terms. A lookup is ten times faster than stemming."""

    def __missing__(self, token: bytes) -> str:
        text = token.decode()
        words = [text] if text.isascii() else words_of(text)
        terms = "  ".join(
            [word if len(word) < _SHORT_CHARS else _terms_of_word(word) for word in words]
        )
        if len(token) <= _KNOWN_BYTES_MAX:
            if len(self) >= _KNOWN_MAX:
                self.clear()
            self[token] = terms
        return terms


_known = _Known()


def terms_of(text: str) -> str:
    """Convert `text` to the space-separated terms that the search index stores for it.

    The terms are each word's stem and, for a long word, `~` followed by its last letters reversed.

    >>> terms_of("Die Kaltmiete: 940")
    ' die  kaltmi  ~teimtlak  940 '
    """
    tokens = text.encode(errors="replace").translate(_SPACED).split()
    return f" {'  '.join(map(_known.__getitem__, tokens))} "

"""Decide whether a text is related to a query, for searches with the built-in embedder.

That embedder hashes its features into few dimensions, so about half of all unrelated texts have a
positive similarity. A minimum score would also lose misspellings, which score just as low. The
embedder knows only spelling, so a hit that shares no spelling with the query is a hash collision.
"""

import re
import unicodedata
from typing import Final

from sync.embeddings import TEXT_CHARS_MAX

SHARED_LETTERS: Final = 4  # any two sentences are likely to share three
SHARED_SYLLABLES: Final = 2  # the length of most Chinese, Japanese and Korean words
_TYPO_LETTERS_MAX: Final = 8  # a longer word with one typo still shares enough letters in a row
# The groups are a run of syllables, a run of Thai, Lao, Tibetan, Myanmar or Khmer, and a word of
# any other script. The Indic ranges add the vowel signs, which `\w` leaves out.
_RUN: Final = re.compile(
    r"([\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af\U00020000-\U0003ffff]+)"
    r"|([\u0e00-\u109f\u1780-\u17ff]+)"
    r"|((?:[\u0900-\u0963\u0966-\u0dff]"
    r"|[^\W\u3040-\u30ff\u3400-\u9fff\uac00-\ud7af\U00020000-\U0003ffff"
    r"\u0900-\u109f\u1780-\u17ff])+)"
)
_ACCENTS: Final = dict.fromkeys(range(0x300, 0x370))


class Relevance:
    """What a text must share with `query`: a word, or `SHARED_LETTERS` consecutive letters.

    A word also counts with one typo, which may leave too few letters in a row. In a script without
    spaces, a short word counts wherever it appears.

    >>> [Relevance("two keys").is_shared_by(text) for text in ("a key", "monkeys", "a keypad")]
    [True, True, False]
    """

    def __init__(self, query: str) -> None:
        self._pieces: set[str] = set()
        self._spellings: set[str] = set()
        for syllables, unspaced, word in _RUN.findall(_folded(query)):
            if word:
                self._spellings |= _spellings(word)
            if not word or len(word) >= SHARED_LETTERS:
                run = syllables or unspaced or word
                size = SHARED_SYLLABLES if syllables else SHARED_LETTERS
                self._pieces.update(run[at : at + size] for at in range(len(run) - size + 1))
                self._pieces.add(run[:size])

    def is_shared_by(self, text: str) -> bool:
        folded = _folded(text)
        if any(piece in folded for piece in self._pieces):
            return True
        words = {word for _, _, word in _RUN.findall(folded)}
        return any(not self._spellings.isdisjoint(_spellings(word)) for word in words)


def _spellings(word: str) -> set[str]:
    """Return `word`, and `word` less a letter. Words that differ by one typo share one of these."""
    if len(word) == SHARED_LETTERS:
        return {word, word[:-1]}  # "keys" is a form of "key", but "hand" is not one of "and"
    if SHARED_LETTERS < len(word) <= _TYPO_LETTERS_MAX:
        return {word, *(word[:at] + word[at + 1 :] for at in range(len(word)))}
    return {word}


def _folded(text: str) -> str:
    """Return the part of `text` that is embedded, without case and accents."""
    decomposed = unicodedata.normalize("NFKD", text[:TEXT_CHARS_MAX]).casefold()
    return unicodedata.normalize("NFC", decomposed.translate(_ACCENTS))

"""Rank passages by the words of a question, and say whether they are about it at all."""

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from sandbox.builtin.documents.passages import Passage
from sandbox.builtin.documents.query import Form, Word, sentences_of
from sandbox.builtin.documents.words import is_unspaced, terms_of

SMALL_WORTH = 0.15  # of a small word; a rare one has up to ten
SENTENCE_WEIGHT = 0.5  # of the words that stand in one sentence
CLOSE_LOOKS = 12  # passages whose sentences are looked at
# With some passages, it is worth saying that none has a word; with many, that is a sure sign.
SOME_PASSAGES, MANY_PASSAGES = 50, 1_000
PROOF_MIN = 0.5  # of a form that counts as the word
_K1, _B, _USUAL_CHARS = 1.0, 0.5, 700  # of BM25


class Fit(NamedTuple):
    """How much of a question a passage has.

    Attributes:
        share: from 0 to 1.
        proof: about the number of rare words that they have in common.
    """

    share: float = 0.0
    proof: float = 0.0


class WordRanking:
    """The worth of each word, by the `counts` of passages that have its forms, among `total`."""

    def __init__(self, words: Sequence[Word], counts: Mapping[Form, int], total: int) -> None:
        self._words, self._counts, self._total = words, counts, max(total, 1)
        self._worth: dict[str, float] = {}  # by pattern
        for word in words:
            for form in word.forms:
                rarity = SMALL_WORTH if word.is_small else self._idf(counts[form])
                worth = word.weight * form.weight * rarity
                if word.is_small or counts[form]:
                    self._worth[form.pattern] = max(worth, self._worth.get(form.pattern, 0.0))

    @property
    def absent(self) -> list[Word]:
        """The words of the question that no passage has, if there are enough passages to tell."""
        return [
            word
            for word in self._words
            if word.weight == 1.0 and not (word.is_small or is_unspaced(word.text))
            if word.is_name or self._total >= SOME_PASSAGES
            if not any(self._counts[form] for form in word.forms if form.proof > PROOF_MIN)
        ]

    def _idf(self, count: int) -> float:
        return math.log(1 + (max(self._total - count, 0) + 0.5) / (count + 0.5))

    def best(self, passages: Iterable[Passage]) -> dict[Passage, float]:
        """Return the best passages with their scores, the best first."""
        scores = {one: score for one in passages if (score := self._score(one))}
        first = sorted(scores, key=lambda one: -scores[one])[:CLOSE_LOOKS]
        scores = {one: scores[one] + SENTENCE_WEIGHT * self._of_sentence(one) for one in first}
        return dict(sorted(scores.items(), key=lambda one: -one[1]))

    def _score(self, passage: Passage) -> float:
        damping = _K1 * (1 - _B + _B * len(passage.text) / _USUAL_CHARS)
        return sum(
            worth * count * (_K1 + 1) / (count + damping)
            for pattern, worth in self._worth.items()
            if (count := passage.terms.count(pattern))
        )

    def _of_sentence(self, passage: Passage) -> float:
        held = [one for one in self._worth.items() if one[0] in passage.terms]
        return max(
            sum(worth for pattern, worth in held if pattern in terms)
            for terms in map(terms_of, sentences_of(passage.text))
        )

    def fit(self, passage: Passage, *, with_earlier: bool) -> Fit:
        """Return the fit to the sentence of the question that the passage fits best."""
        asked = [word for word in self._words if not word.is_small]
        most = max((word.weight for word in asked if word.sentence >= 0), default=0.0)
        numbers = {one.sentence for one in asked if one.weight == most or one.sentence < 0}
        groups = [[word for word in asked if word.sentence == number] for number in numbers]
        groups = [group for group in groups if with_earlier or group[0].sentence >= 0]
        own = [word for word in asked if word.sentence >= 0]
        return max((self._fit(passage, group) for group in (own, *groups)), default=Fit())

    def _fit(self, passage: Passage, words: Sequence[Word]) -> Fit:
        found = whole = 0.0
        for word in words:
            forms = word.forms
            proof = max((one.proof for one in forms if one.pattern in passage.terms), default=0.0)
            worth = self._telling(word, self._counts[forms[0]], is_found=proof > PROOF_MIN)
            found, whole = found + proof * worth, whole + worth
        return Fit(found / whole, found) if whole else Fit()

    def _telling(self, word: Word, count: int, *, is_found: bool) -> float:
        """Return how much it says that a passage has a word, or lacks it; 1 for a rare one."""
        size = min(math.log(self._total + 1) / math.log(MANY_PASSAGES), 1.0)
        rarity = min(self._idf(count) / self._idf(1), 1.0)
        if is_found:
            worth = size * rarity + (1 - size)
        elif is_unspaced(word.text):  # most such pairs are the end of a word and the next one
            worth = size * rarity * (0.5 if count else 0.25)
        else:
            worth = size * rarity * (3.0 if word.is_name and not count else 1.0)
        return word.weight * worth * (0.4 if is_unspaced(word.text) else 1.0)

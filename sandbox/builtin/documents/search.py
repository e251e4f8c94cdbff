"""Find the passages for a question, by its words and by its meaning."""

import math
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain, zip_longest
from typing import NamedTuple

import akshi

from sandbox.builtin.documents import meaning
from sandbox.builtin.documents.corpus import Documents
from sandbox.builtin.documents.passages import Passage
from sandbox.builtin.documents.query import Form, Word, as_typed, points_back, words_to_find
from sandbox.builtin.documents.ranking import Fit, WordRanking

PASSAGES_MAX, CHARS_MAX = 6, 4_000  # for the model
CANDIDATES = 60
MATCHES_MAX = 5_000  # that FTS5 ranks; frequent words only order the candidates of rare ones
SCORE_SHARE_MIN = 0.35  # of the best score; weaker passages only confuse a small model
# The words of a passage answer a question if they reach the share or the proof: ENOUGH without
# vectors; GOOD to go before the nearest passage; SURE if no passage is near.
ENOUGH, GOOD, SURE = Fit(0.4, 1.5), Fit(0.6, 1.5), Fit(0.75, 2.5)
# A passage is near from this part of the way between the cosine of unrelated texts and 1. Among
# more passages, one comes nearer by chance. Measured with all-MiniLM-L6-v2.
NEAR_MIN, NEAR_PER_DECADE, NEAR_MIN_MAX = 0.24, 0.03, 0.36
NEAR_WITHOUT_NAME = 0.45  # if no passage has a name or a number of the question
NEAR_SHARE_MIN = 0.6
# Unless words or a passage are convincing, the sentences of the nearest passages are compared, too.
NEAR_SURE, SENTENCE_DISCOUNT = 0.55, 0.02


class Findings(NamedTuple):
    """The passages for the model, the best first, and words whose absence makes them doubtful."""

    passages: list[Passage]
    absent: list[str]


def search(corpus: Documents, question: str, earlier: Sequence[str] = ()) -> Findings:
    """Return what is found for a question; no passage, if none is about it."""
    words = words_to_find(question, earlier)
    goes_on = bool(earlier) and points_back(question)
    vector = _vector(corpus, f"{earlier[-1]} {question}" if goes_on else question)
    for _ in range(3):  # in a large folder, files may have changed that were not listed
        by_words, fit, absent = _by_words(corpus, words, with_earlier=goes_on)
        cosines = _cosines(corpus, vector, looks_closer=fit.proof < GOOD.proof)
        lacks_name = any(word.is_name for word in absent)
        near = None if cosines is None else _near(corpus, cosines, lacks_name=lacks_name)
        found = _within_limits(_merged(corpus, by_words, fit, near))
        if not corpus.has_changed(passage.path for passage in found):
            break
    found = [one for one in found if one.path not in corpus.outdated or one in corpus.fresh]
    absent = [word for word in absent if word.is_name or not (near or _reaches(fit, GOOD))]
    return Findings(found, as_typed(absent, question))


def _by_words(
    corpus: Documents, words: Sequence[Word], *, with_earlier: bool
) -> tuple[list[Passage], Fit, list[Word]]:
    index, fresh = corpus.index, corpus.fresh
    forms = list(dict.fromkeys(form for word in words if not word.is_small for form in word.forms))
    indexed = dict(zip(forms, index.frequencies([one.phrase for one in forms]), strict=True))
    counts = {
        form: count + sum(form.pattern in passage.terms for passage in fresh)
        for form, count in indexed.items()
    }
    ranking = WordRanking(words, counts, index.counts.passages + len(fresh))
    asked = {form for word in words if word.weight == 1.0 for form in word.forms}
    found = index.matches(
        _rarest({form: n for form, n in indexed.items() if form in asked}), CANDIDATES
    )
    if not asked.issuperset(indexed):  # so that a pasted text does not crowd out the question
        found += index.matches(_rarest(indexed), CANDIDATES)
    scores = ranking.best(_unique([*fresh, *_current(corpus, found)]))
    fits = {one: ranking.fit(one, with_earlier=with_earlier) for one in scores}
    # A new subject is not answered from the passages of the old one.
    scores = {one: score for one, score in scores.items() if fits[one].proof}
    least = SCORE_SHARE_MIN * max(scores.values(), default=0.0)
    best = [one for one, score in scores.items() if score >= least][:PASSAGES_MAX]
    shares, proofs = zip(Fit(), *(fits[one] for one in best), strict=True)
    return best, Fit(max(shares), max(proofs)), ranking.absent


def _rarest(counts: dict[Form, int]) -> list[str]:
    forms = sorted((form for form in counts if counts[form]), key=counts.__getitem__)
    totals = accumulate(counts[form] for form in forms)
    taken = sum(total <= MATCHES_MAX for total in totals)
    return [form.phrase for form in forms[: max(taken, min(len(forms), 2))]]


def _vector(corpus: Documents, question: str) -> tuple[bytes, dict[Passage, float]] | None:
    """Return the question's vector and its cosines with fresh passages; None without a model."""
    if corpus.index.settings.baseline is None:
        return None
    fresh = corpus.fresh[: meaning.TEXTS_MAX - 1]
    try:
        asked, *others = meaning.vectors_of([question, *(passage.text for passage in fresh)])
    except akshi.Fault as fault:
        if fault.code == "cancelled":
            raise
        corpus.trouble = fault.why
        return None
    return asked, {one: meaning.cosine(asked, its) for one, its in zip(fresh, others, strict=True)}


def _cosines(
    corpus: Documents, vector: tuple[bytes, dict[Passage, float]] | None, *, looks_closer: bool
) -> dict[Passage, float] | None:
    """Return the nearest passages, each with its cosine above the baseline; None if not known."""
    if vector is None:
        return None
    try:
        cosines = corpus.index.nearest(vector[0], CANDIDATES // 3)
    except akshi.Fault as fault:  # the model has just changed, or there are too many vectors
        if fault.code not in ("invalid", "budget-exceeded"):
            raise
        corpus.trouble = fault.why
        return None
    cosines = {one: cosines[one] for one in _current(corpus, cosines)} | vector[1]
    baseline = corpus.index.settings.baseline or 0.0
    near = {one: (cosine - baseline) / (1 - baseline) for one, cosine in cosines.items()}
    if not looks_closer or max(near.values(), default=1.0) >= NEAR_SURE:
        return near
    texts = list(dict.fromkeys(one.text for one in sorted(near, key=lambda one: -near[one])))
    try:
        closer = meaning.by_sentence(vector[0], texts)
    except akshi.Fault as fault:
        if fault.code == "cancelled":
            raise
        return near  # whole passages still tell
    for one in (one for one in near if one.text in closer):
        of_sentence = (closer[one.text] - baseline) / (1 - baseline) - SENTENCE_DISCOUNT
        near[one] = max(near[one], of_sentence)
    return near


def _near(corpus: Documents, near: dict[Passage, float], *, lacks_name: bool) -> list[Passage]:
    """Return the passages that are near enough to the question, the nearest first."""
    best = max(near.values(), default=0.0)
    decades = math.log10(corpus.index.counts.vectors + 1)
    least = min(NEAR_MIN + NEAR_PER_DECADE * decades, NEAR_MIN_MAX)
    least = NEAR_WITHOUT_NAME if lacks_name else least
    found = [one for one in near if best >= least and near[one] >= NEAR_SHARE_MIN * best]
    return _unique(sorted(found, key=lambda one: -near[one]))


def _merged(
    corpus: Documents, by_words: list[Passage], fit: Fit, near: list[Passage] | None
) -> list[Passage]:
    """Take from both lists in turn. A model may not know the language, so sure words go first."""
    counts = corpus.index.counts
    if near is None:
        return by_words if _reaches(fit, ENOUGH) else []
    if _reaches(fit, GOOD if near else SURE):
        return _unique([*by_words[:1], *near[:1], *by_words[1:3], *_in_turn(near, by_words)])
    has_all = counts.vectors >= counts.passages and len(corpus.fresh) < meaning.TEXTS_MAX
    if not near and has_all:
        return []
    return _unique(_in_turn(near, by_words if _reaches(fit, ENOUGH) else by_words[: bool(near)]))


def _reaches(fit: Fit, least: Fit) -> bool:
    return fit.share >= least.share or fit.proof >= least.proof


def _in_turn(*lists: list[Passage]) -> list[Passage]:
    return list(filter(None, chain.from_iterable(zip_longest(*lists))))


def _current(corpus: Documents, passages: Iterable[Passage]) -> list[Passage]:
    return [passage for passage in passages if passage.path not in corpus.outdated]


def _unique(passages: Iterable[Passage]) -> list[Passage]:
    """Return the first of the passages with the same text: folders are full of copies."""
    first: dict[str, Passage] = {}
    for passage in passages:
        first.setdefault(passage.text, passage)
    return list(first.values())


def _within_limits(passages: Sequence[Passage]) -> list[Passage]:
    sizes = accumulate(len(passage.text) for passage in passages[:PASSAGES_MAX])
    return [one for one, size in zip(passages, sizes, strict=False) if size <= CHARS_MAX]

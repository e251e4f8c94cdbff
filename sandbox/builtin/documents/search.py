"""Retrieve passages for a question by combining keyword and semantic search."""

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

PASSAGES_MAX, CHARS_MAX = 6, 4_000  # limits on the passages sent to the model
CANDIDATES = 60
# Limit on matches that FTS5 ranks. Common words only reorder the matches of rare words.
MATCHES_MAX = 5_000
SCORE_SHARE_MIN = 0.35  # fraction of the best score; weaker passages confuse small models
# Keyword matches must reach the share or the proof of a threshold: ENOUGH without embeddings, GOOD
# to outrank the best semantic match, and SURE if there is no semantic match.
ENOUGH = Fit(0.4, 1.5)
GOOD = Fit(0.6, 1.5)
SURE = Fit(0.75, 2.5)
# Minimum similarity, on a scale from the model's baseline (0) to identical (1). It rises with the
# corpus size, because chance matches get closer. Measured with all-MiniLM-L6-v2.
NEAR_MIN = 0.24
NEAR_PER_DECADE = 0.03
NEAR_MIN_MAX = 0.36
NEAR_WITHOUT_NAME = 0.45  # applies if a name or number in the question occurs nowhere
NEAR_SHARE_MIN = 0.6
# Without a convincing match, the nearest passages are also compared sentence by sentence.
NEAR_SURE = 0.55
SENTENCE_DISCOUNT = 0.02


class Findings(NamedTuple):
    """Retrieved passages, best first, and the question's keywords that occur in no document."""

    passages: list[Passage]
    absent: list[str]


def search(corpus: Documents, question: str, earlier: Sequence[str] = ()) -> Findings:
    """Retrieve the passages for a question. The result is empty if none is relevant."""
    words = words_to_find(question, earlier)
    goes_on = bool(earlier) and points_back(question)
    vector = _vector(corpus, f"{earlier[-1]} {question}" if goes_on else question)
    # Large folders are not rescanned, so search again if a matching file has changed.
    for _ in range(3):
        by_words, fit, absent = _by_words(corpus, words, with_earlier=goes_on)
        cosines = _cosines(corpus, vector, looks_closer=fit.proof < GOOD.proof)
        lacks_name = any(word.is_name for word in absent)
        near = None if cosines is None else _near(corpus, cosines, lacks_name=lacks_name)
        found = _within_limits(_merged(corpus, by_words, fit, near))
        if not corpus.has_changed(passage.path for passage in found):
            break
    found = [
        passage
        for passage in found
        if passage.path not in corpus.outdated or passage in corpus.fresh
    ]
    absent = [word for word in absent if word.is_name or not (near or _reaches(fit, GOOD))]
    return Findings(found, as_typed(absent, question))


def _by_words(
    corpus: Documents, words: Sequence[Word], *, with_earlier: bool
) -> tuple[list[Passage], Fit, list[Word]]:
    index = corpus.index
    fresh = corpus.fresh
    forms = list(dict.fromkeys(form for word in words if not word.is_small for form in word.forms))
    indexed = dict(zip(forms, index.frequencies([form.phrase for form in forms]), strict=True))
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
    fits = {passage: ranking.fit(passage, with_earlier=with_earlier) for passage in scores}
    # A new subject is not answered from the passages of the old one.
    scores = {passage: score for passage, score in scores.items() if fits[passage].proof}
    least = SCORE_SHARE_MIN * max(scores.values(), default=0.0)
    best = [passage for passage, score in scores.items() if score >= least][:PASSAGES_MAX]
    shares, proofs = zip(Fit(), *(fits[passage] for passage in best), strict=True)
    return best, Fit(max(shares), max(proofs)), ranking.absent


def _rarest(counts: dict[Form, int]) -> list[str]:
    forms = sorted((form for form in counts if counts[form]), key=counts.__getitem__)
    totals = accumulate(counts[form] for form in forms)
    taken = sum(total <= MATCHES_MAX for total in totals)
    return [form.phrase for form in forms[: max(taken, min(len(forms), 2))]]


def _vector(corpus: Documents, question: str) -> tuple[bytes, dict[Passage, float]] | None:
    """Return the question's embedding, and its similarity to passages that are not yet indexed.

    Only as many passages as fit in one embedding request are compared. Return None if embeddings
    are unavailable.
    """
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
    return asked, {
        passage: meaning.cosine(asked, its) for passage, its in zip(fresh, others, strict=True)
    }


def _cosines(
    corpus: Documents, vector: tuple[bytes, dict[Passage, float]] | None, *, looks_closer: bool
) -> dict[Passage, float] | None:
    """Return the passages closest to the question's embedding, with scores, or None on failure.

    `vector` is the result of `_vector`. A score is a cosine similarity, rescaled so that unrelated
    text gets 0. If `looks_closer` is true and no passage is a strong match, the passages are also
    scored sentence by sentence.
    """
    if vector is None:
        return None
    try:
        cosines = corpus.index.nearest(vector[0], CANDIDATES // 3)
    except akshi.Fault as fault:  # the model has just changed, or there are too many vectors
        if fault.code not in ("invalid", "budget-exceeded"):
            raise
        corpus.trouble = fault.why
        return None
    cosines = {passage: cosines[passage] for passage in _current(corpus, cosines)} | vector[1]
    baseline = corpus.index.settings.baseline or 0.0
    near = {passage: (cosine - baseline) / (1 - baseline) for passage, cosine in cosines.items()}
    if not looks_closer or max(near.values(), default=1.0) >= NEAR_SURE:
        return near
    texts = list(
        dict.fromkeys(passage.text for passage in sorted(near, key=lambda passage: -near[passage]))
    )
    try:
        closer = meaning.by_sentence(vector[0], texts)
    except akshi.Fault as fault:
        if fault.code == "cancelled":
            raise
        return near  # Fall back to the scores of whole passages.
    for passage in (passage for passage in near if passage.text in closer):
        of_sentence = (closer[passage.text] - baseline) / (1 - baseline) - SENTENCE_DISCOUNT
        near[passage] = max(near[passage], of_sentence)
    return near


def _near(corpus: Documents, near: dict[Passage, float], *, lacks_name: bool) -> list[Passage]:
    """Return the passages whose similarity score in `near` is high enough, best first."""
    best = max(near.values(), default=0.0)
    decades = math.log10(corpus.index.counts.vectors + 1)
    least = min(NEAR_MIN + NEAR_PER_DECADE * decades, NEAR_MIN_MAX)
    least = NEAR_WITHOUT_NAME if lacks_name else least
    found = [
        passage for passage in near if best >= least and near[passage] >= NEAR_SHARE_MIN * best
    ]
    return _unique(sorted(found, key=lambda passage: -near[passage]))


def _merged(
    corpus: Documents, by_words: list[Passage], fit: Fit, near: list[Passage] | None
) -> list[Passage]:
    """Merge the keyword matches `by_words` and the semantic matches `near` into one ranking.

    `fit` is the strength of the keyword match, and `near` is None if semantic search is
    unavailable. A strong keyword match comes first, because the embedding model may not know the
    documents' language. Weak keyword matches are mostly dropped.
    """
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
    """Remove passages with duplicate text, which are common because folders contain copies."""
    first: dict[str, Passage] = {}
    for passage in passages:
        first.setdefault(passage.text, passage)
    return list(first.values())


def _within_limits(passages: Sequence[Passage]) -> list[Passage]:
    sizes = accumulate(len(passage.text) for passage in passages[:PASSAGES_MAX])
    return [passage for passage, size in zip(passages, sizes, strict=False) if size <= CHARS_MAX]

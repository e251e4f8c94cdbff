"""Merge the results of several kinds of search into one ranking."""

from collections.abc import Hashable, Sequence
from typing import Final

RANK_OFFSET: Final = 60


def fused[ThingT: Hashable](rankings: Sequence[Sequence[ThingT]]) -> list[tuple[ThingT, float]]:
    """Merge several rankings into one by reciprocal rank fusion.

    In each ranking, the item at rank r (from 1) scores 1 / (60 + r), and the scores are added. Only
    ranks count, so the original scores need not be comparable (Cormack, Clarke, Büttcher,
    "Reciprocal Rank Fusion outperforms Condorcet and individual Rank Learning Methods", SIGIR 2009,
    which found 60).

    Returns:
        Items with their scores, best first; equal scores in the order of first appearance.

    >>> fused([["a", "b"], ["b"]])[0][0]
    'b'
    """
    scores: dict[ThingT, float] = {}
    for ranking in rankings:
        for rank, item in enumerate(ranking, start=1):
            scores[item] = scores.get(item, 0.0) + 1 / (RANK_OFFSET + rank)
    return sorted(scores.items(), key=lambda scored: -scored[1])

"""Spans of a log's indexes, which describe its gaps."""

from collections.abc import Iterable

from sync.journal.entry import SIZE_MAX
from sync.journal.messages import GAPS_MAX

Span = tuple[int, int]  # the first index, and the index after the last


def merged(spans: Iterable[Span], end: int = SIZE_MAX) -> list[Span]:
    """Return at most GAPS_MAX sorted, separate spans that cover `spans` up to `end`.

    If there are too many, the last one is extended over the rest. So the result may cover more than
    `spans`, but never less, which is the safe error for a list of gaps.
    """
    joined: list[Span] = []
    for start, stop in sorted((start, min(stop, end)) for start, stop in spans):
        if start >= stop:
            continue
        if joined and (start <= joined[-1][1] or len(joined) == GAPS_MAX):
            joined[-1] = (joined[-1][0], max(stop, joined[-1][1]))
        else:
            joined.append((start, stop))
    return joined

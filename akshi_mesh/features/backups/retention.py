"""Decide which of a device's copies to keep. Spec: docs/spec/copies.md §5.

A copy is identified by the time at which it was received.
"""

from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from akshi_mesh.features.backups.label import CopyLabel

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS
WEEK_MS: Final = 7 * DAY_MS
PERIODS_MS: Final = (DAY_MS, WEEK_MS, 30 * DAY_MS)
REPLACED_MS: Final = PERIODS_MS[-1]  # any longer, and erased text would outlast the monthly copy
# The recent series, as (period, how long the last copy of each period outlives its successor).
SERIES_MS: Final = ((DAY_MS, WEEK_MS), (HOUR_MS, DAY_MS), (HOUR_MS // 4, 4 * HOUR_MS))
LATEST_COUNT: Final = 6  # a fault can follow a good copy within the shortest period


class KeptCopies(NamedTuple):
    """The copies that have not expired.

    Attributes:
        protected: Those that are never deleted to make room.
        recent: The others, most valuable first.
    """

    protected: set[int]
    recent: list[int]


def plan_retention(labels: Mapping[int, CopyLabel], now_ms: int) -> KeptCopies:
    """Decide which of a device's copies stay. Every deletion follows this plan."""
    times = sorted(labels)
    good = [at_ms for at_ms in times if labels[at_ms].is_good]
    complete = [at_ms for at_ms in times if labels[at_ms].is_complete]

    def not_outlived(candidates: Iterable[int], span_ms: int, successors: list[int]) -> list[int]:
        """Drop the candidates that have had a successor for `span_ms`. Return the newest first."""
        cutoff_ms = max((at_ms for at_ms in successors if now_ms - at_ms >= span_ms), default=0)
        return sorted((at_ms for at_ms in candidates if at_ms >= cutoff_ms), reverse=True)

    protected = copies_to_keep(times, now_ms)
    for kind in (times, complete, good):
        last_of_machine = {labels[at_ms].generation: at_ms for at_ms in kind}
        protected.update(not_outlived(last_of_machine.values(), REPLACED_MS, good))

    faults = _faults(labels)
    before_faults = not_outlived(faults, WEEK_MS, good)
    # The copy after a fault stays too, because it is the only record of that fault.
    recent = [*before_faults, *(faults[at_ms] for at_ms in before_faults)]
    for period_ms, span_ms in SERIES_MS:
        last_of_period = {at_ms // period_ms: at_ms for at_ms in times}
        recent += not_outlived(last_of_period.values(), span_ms, times)
    recent += not_outlived(times[-LATEST_COUNT:], WEEK_MS, times)
    unprotected = [at_ms for at_ms in dict.fromkeys(recent) if at_ms not in protected]
    return KeptCopies(protected, unprotected)


def _faults(labels: Mapping[int, CopyLabel]) -> dict[int, int]:
    """Map each good copy to the next one, if that is not good or comes from another home.

    A sender can claim any number of faults, so only the latest few and each hour's first count.
    """
    pairs = [
        (before, after)
        for before, after in pairwise(sorted(labels))
        if labels[before].is_good
        and (not labels[after].is_good or labels[after].origin != labels[before].origin)
    ]
    first_of_hour = {after // HOUR_MS: (before, after) for before, after in reversed(pairs)}
    return dict([*first_of_hour.values(), *pairs[-LATEST_COUNT:]])


def copies_to_keep(received_ms: Iterable[int], now_ms: int) -> set[int]:
    """Select the long-term series, which does not depend on anything that a sender claims.

    The newest copy stays. So does the first copy of each period, until the first copy of a later
    period is itself one period old. Sending more copies can therefore only replace the newest.
    """
    times = sorted(received_ms)
    kept = set(times[-1:])
    for period_ms in PERIODS_MS:
        # Going backward, the earliest time of each period overwrites the later ones.
        firsts = sorted({at_ms // period_ms: at_ms for at_ms in reversed(times)}.values())
        kept.update(first for first, later in pairwise(firsts) if now_ms - later < period_ms)
        kept.update(firsts[-1:])
    return kept

"""Decide which of a device's copies to keep. Spec: docs/spec/copies.md §5."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

DAY_MS: Final = 86_400_000
PERIODS_MS: Final = (DAY_MS, 7 * DAY_MS, 30 * DAY_MS)


def copies_to_keep(received_ms: Iterable[int], now_ms: int) -> set[int]:
    """Select from the times at which a device's copies were received.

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

"""Exponential backoff with jitter."""

import random
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

DOUBLINGS_MAX: Final = 32  # exceeds any `max_s`, without overflowing a float
JITTER: Final = 0.25  # avoids a thundering herd when a fleet's broker comes back


@dataclass(frozen=True, slots=True)
class Backoff:
    """Exponential backoff: retry delays start at `first_s` and double up to `max_s`.

    Each delay is shortened by a random fraction of at most `jitter`.

    >>> [Backoff(1.0, 5.0, jitter=0).pause_s(failures) for failures in range(5)]
    [1.0, 1.0, 2.0, 4.0, 5.0]

    Set `jitter` to 0 if other nodes cannot be retrying the same operation, as for a local write.
    """

    first_s: float
    max_s: float
    _: KW_ONLY
    jitter: float = JITTER
    chance: random.Random = field(default_factory=random.Random, repr=False, compare=False)

    def pause_s(self, failures: int) -> float:
        """Return the delay after `failures` consecutive failures. Zero is treated as one."""
        doublings = min(max(failures - 1, 0), DOUBLINGS_MAX)
        whole_s: float = min(self.first_s * 2**doublings, self.max_s)
        return whole_s * (1 - self.jitter * self.chance.random())

"""Say how long to pause before the next try."""

import random
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

DOUBLINGS_MAX: Final = 32  # far beyond each `max_s`, and far below the largest float
JITTER: Final = 0.25  # so that a fleet whose broker comes back does not return in step


@dataclass(frozen=True, slots=True)
class Backoff:
    """Pauses that double from `first_s` up to `max_s`, each shortened by up to `jitter` of it.

    >>> [Backoff(1.0, 5.0, jitter=0).pause_s(failures) for failures in range(5)]
    [1.0, 1.0, 2.0, 4.0, 5.0]

    Use no jitter where no other node waits for the same thing, as for this node's disk.
    """

    first_s: float
    max_s: float
    _: KW_ONLY
    jitter: float = JITTER
    chance: random.Random = field(default_factory=random.Random, repr=False, compare=False)

    def pause_s(self, failures: int) -> float:
        """Return the pause after `failures` failures in a row; after none, as after one."""
        doublings = min(max(failures - 1, 0), DOUBLINGS_MAX)
        whole_s: float = min(self.first_s * 2**doublings, self.max_s)
        return whole_s * (1 - self.jitter * self.chance.random())

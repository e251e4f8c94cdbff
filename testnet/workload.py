"""Generate varied work from a seed, for the link sweep, the soak and the benchmarks.

Uniform work hides bugs: a queue that only ever sees one message size never has to refuse a large
message while it holds a small one. Sizes and rates are therefore log-uniform, which makes each
order of magnitude equally likely. The same seed and the same calls always give the same work.
"""

import base64
import math
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from identity.keys import SigningKey

TEXT_BYTES_MIN: Final = 10
ENTRY_BYTES_MAX: Final = 16_000  # just below the limit for an entry
TASK_BYTES_MAX: Final = 58_000  # just below the limit for an envelope
BATCH_ENTRIES_MAX: Final = 600  # more than two signed batches
# What a benchmark counts as necessary on the wire, besides the text.
ENTRY_OVERHEAD_BYTES: Final = 100
TASK_OVERHEAD_BYTES: Final = 1_200
BYTES_PER_KBIT: Final = 125
SLOWEST_KBIT_PER_S: Final = 8  # the slowest link that a node supports
FASTEST_KBIT_PER_S: Final = 100_000
CUT_S_MAX: Final = 300.0  # longer than every timeout of a link or a transfer


@dataclass(frozen=True, slots=True)
class LinkShape:
    """The rate of a network path in each direction, and its round-trip time when idle."""

    kbit_per_s: float
    round_trip_s: float

    @property
    def bytes_per_s(self) -> float:
        return self.kbit_per_s * BYTES_PER_KBIT


@dataclass(frozen=True, slots=True)
class Cut:
    """An outage of `down_s` seconds, which begins after the link has been up for `up_s`."""

    up_s: float
    down_s: float


class Workload:
    """Draws sizes, batch lengths, key orders, link rates and cuts from `seed`."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)  # noqa: S311 - the work must be reproducible

    def keys(self, count: int) -> list[SigningKey]:
        """Return keys for test nodes. Their order, which breaks ties between peers, is random."""
        return [SigningKey(self._random.randbytes(32)) for _ in range(count)]

    def text(self, bytes_max: int) -> str:
        """Return one line of random ASCII text with at most `bytes_max` characters."""
        size = round(self._between(TEXT_BYTES_MIN, bytes_max))
        return base64.b64encode(self._random.randbytes(size))[:size].decode()

    def task_text(self) -> str:
        """Return the text of a task that fits into one envelope."""
        return self.text(TASK_BYTES_MAX)

    def attachment(self, bytes_max: int) -> bytes:
        """Return the content of a file that is too large for an envelope."""
        return self._random.randbytes(round(self._between(TASK_BYTES_MAX, bytes_max)))

    def batch(
        self, *, entries_max: int = BATCH_ENTRIES_MAX, entry_bytes_max: int = ENTRY_BYTES_MAX
    ) -> list[str]:
        """Return the texts of journal entries that are appended together."""
        return [self.text(entry_bytes_max) for _ in range(round(self._between(1, entries_max)))]

    def batches(self, total_bytes: int) -> Iterator[list[str]]:
        """Yield batches of entries, and stop at the entry that brings them to `total_bytes`."""
        while total_bytes > 0:
            batch = []
            for text in self.batch():
                if total_bytes > 0:
                    batch.append(text)
                    total_bytes -= len(text)
            yield batch

    def link(self) -> LinkShape:
        """Return a network path, from a congested satellite link to a LAN."""
        return LinkShape(
            kbit_per_s=self._between(SLOWEST_KBIT_PER_S, FASTEST_KBIT_PER_S),
            round_trip_s=self._between(0.001, 1.0),
        )

    def cuts(self, *, within_s: float, count_max: int = 3) -> list[Cut]:
        """Return up to `count_max` outages that begin in the first `within_s` of uptime."""
        count = self._random.randint(0, count_max)
        return [
            Cut(up_s=self._random.uniform(0, within_s / count), down_s=self._between(1, CUT_S_MAX))
            for _ in range(count)
        ]

    def _between(self, low: float, high: float) -> float:
        return math.exp(self._random.uniform(math.log(low), math.log(high)))

"""Types that describe a benchmark, its performance targets and its measurements."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Self

ROUNDS = 3  # The best round counts, because other load can only slow a run down.
NO_GOAL = 1e9  # Marks a benchmark that is informational and has no target.


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement and its baseline.

    `yardstick` is the baseline: comparable work measured on the same machine in the same run, such
    as a raw signature check or a bare TCP round trip. It is 1.0 if the target is absolute.
    """

    value: float
    yardstick: float = 1.0

    @property
    def ratio(self) -> float:
        return self.value / self.yardstick


@dataclass(frozen=True, slots=True)
class Promise:
    """A benchmark with a required target (`must`) and an aspirational one (`stretch`).

    Both apply to `Sample.ratio`. They are lower bounds if `bigger_is_better`, and upper bounds
    otherwise.
    """

    key: str
    unit: str
    must: float
    stretch: float
    measure: Callable[[], Sample]
    bigger_is_better: bool = False

    def best(self, rounds: int = ROUNDS) -> Sample:
        choose = max if self.bigger_is_better else min
        return choose((self.measure() for _ in range(rounds)), key=lambda sample: sample.ratio)

    def median(self, rounds: int = ROUNDS) -> Sample:
        """Return the sample with the median ratio, or the worse middle one if `rounds` is even."""
        samples = [self.measure() for _ in range(rounds)]
        samples.sort(key=lambda sample: sample.ratio, reverse=self.bigger_is_better)
        return samples[rounds // 2]

    def as_median(self, rounds: int) -> Self:
        """Return this benchmark with the median of `rounds` samples as its one measurement."""
        return replace(self, measure=partial(self.median, rounds))

    def kept_by(self, sample: Sample) -> bool:
        if self.must == NO_GOAL:
            return True
        if self.bigger_is_better:
            return sample.ratio >= self.must
        return sample.ratio <= self.must

    def report(self, sample: Sample) -> dict[str, float | str]:
        return {
            "value": round(sample.value, 4),
            "unit": self.unit,
            "yardstick": round(sample.yardstick, 4),
            "ratio": round(sample.ratio, 4),
            "must": self.must,
            "stretch": self.stretch,
        }


def without_target(key: str, measure: Callable[[], Sample], rounds: int) -> Promise:
    """Return an informational benchmark in ms, which reports the median of `rounds` samples."""
    return Promise(key, "ms", NO_GOAL, NO_GOAL, measure).as_median(rounds)


def median_of(runs: Callable[[], Sequence[tuple[object, object]]], cost: str) -> Sample:
    """Return the median ratio of the attribute `cost`, over pairs of a result and its baseline."""
    samples = [Sample(*(getattr(costs, cost) for costs in pair)) for pair in runs()]
    return sorted(samples, key=lambda sample: sample.ratio)[len(samples) // 2]


def as_json(promises: dict[str, dict[str, float | str]]) -> str:
    """Return the report as one line of JSON, with keys in the order of measurement."""
    return json.dumps(promises)

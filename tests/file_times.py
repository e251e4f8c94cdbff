"""Record how long each test file takes, so that the next run can start the slowest files first."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.build_cache import CACHE

# The second folder outlives the checkout, so that a fresh clone can use the times too.
FOLDERS = (
    Path(__file__).parents[1] / "build/test-times",
    CACHE / "times",
)
# A quicker file cannot leave the other workers idle for long, so it keeps its shuffled position.
SLOW_S = 30


def seconds_by_file(reports: Iterable[object]) -> Counter[str]:
    seconds = Counter()
    for report in reports:
        if isinstance(report, pytest.TestReport):
            seconds[report.nodeid.partition("::")[0]] += report.duration
    return seconds


def save(jobs: str, seconds: Counter[str]) -> None:
    """Write the times of a run of `jobs`, slowest first. An unwritable folder is skipped."""
    text = "".join(f"{took:7.1f} {file}\n" for file, took in seconds.most_common())
    for folder in FOLDERS:
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            (folder / f"{jobs}.txt").write_text(text)


def slow_files(jobs: str) -> dict[str, float]:
    """Return the seconds of each file that was slow in the last run of `jobs`."""
    for folder in FOLDERS:
        with suppress(OSError, ValueError):
            rows = map(str.split, (folder / f"{jobs}.txt").read_text().splitlines())
            return {file: float(took) for took, file in rows if float(took) >= SLOW_S}
    return {}

"""Compare the costs of journal sync with those of the previous release, which had no tallies.

The commit that is checked out and the release take turns at the workloads in `sync_workloads.py`.
"""

import subprocess
from functools import partial
from pathlib import Path
from typing import Final

from bench.figure import NO_GOAL, ROUNDS, Promise, Sample
from bench.local_node import temporary_directory
from bench.previous_release import RELEASE, command_at

WORKLOADS: Final = Path(__file__).with_name("sync_workloads.py")


def _median(workload: str, rounds: int) -> Sample:
    with temporary_directory() as path:
        samples = [
            Sample(_cost("HEAD", workload, path), _cost(RELEASE, workload, path))
            for _ in range(rounds)
        ]
    return sorted(samples, key=lambda sample: sample.ratio)[rounds // 2]


def _cost(commit: str, workload: str, path: Path) -> float:
    python = command_at(commit, path)[0]
    data = path / f"data-{commit}"
    data.mkdir(exist_ok=True)
    return float(subprocess.check_output([python, "-I", WORKLOADS, workload, data]))


def _promise(key: str, unit: str, must: float, workload: str) -> Promise:
    rounds = 1 if unit == "bytes" else ROUNDS  # the bytes are the same in each run
    stretch = NO_GOAL if must == NO_GOAL else 1.0
    return Promise(key, unit, must, stretch, partial(_median, workload, rounds))


PROMISES: Final = (
    _promise("metered_day_vs_release", "bytes", 1.05, "metered_day"),
    _promise("catch_up_vs_release", "µs", 1.05, "catch_up"),
    _promise("restart_40000_logs_vs_release", "ms", 1.1, "restart"),
    _promise("star_vs_release", "bytes", 1.1, "star"),
    _promise("unacknowledged_star_vs_release", "bytes", NO_GOAL, "unacknowledged_star"),
)

"""Compare the costs of journal sync with the last releases that had no tallies and no trees.

The commit that is checked out and a release run each workload of `sync_workloads.py` at the same
time, on one core. On a shared machine, consecutive runs of one release differ by up to a third.
"""

import os
import subprocess
from functools import partial
from pathlib import Path
from typing import Final

from bench.figure import NO_GOAL, ROUNDS, Promise, Sample
from bench.local_node import temporary_directory
from bench.previous_release import command_at

WORKLOADS: Final = Path(__file__).with_name("sync_workloads.py")
BEFORE_TALLIES: Final = "57baee13"  # version 0.10
BEFORE_TREES: Final = "0d406cc91"  # version 0.11


def _median(workload: str, release: str, rounds: int) -> Sample:
    with temporary_directory() as path:
        commands = [_command(commit, workload, path) for commit in ("HEAD", release)]
        samples = [_run_together(commands) for _ in range(rounds)]
    return sorted(samples, key=lambda sample: sample.ratio)[rounds // 2]


def _command(commit: str, workload: str, path: Path) -> list[str]:
    data = path / f"data-{commit}"
    data.mkdir()
    core = str(min(os.sched_getaffinity(0)))
    python = command_at(commit, path)[0]
    return ["taskset", "-c", core, python, "-I", str(WORKLOADS), workload, str(data)]


def _run_together(commands: list[list[str]]) -> Sample:
    runs = [subprocess.Popen(command, stdout=subprocess.PIPE) for command in commands]
    current, previous = (run.communicate()[0] for run in runs)
    return Sample(float(current), float(previous))


def _promise(
    key: str, unit: str, must: float, workload: str, release: str = BEFORE_TALLIES
) -> Promise:
    rounds = 1 if unit == "bytes" else ROUNDS  # the bytes are the same in each run
    stretch = NO_GOAL if must == NO_GOAL else 1.0
    return Promise(key, unit, must, stretch, partial(_median, workload, release, rounds))


PROMISES: Final = (
    _promise("metered_day_vs_release", "bytes", 1.05, "metered_day"),
    _promise("catch_up_vs_release", "µs", 1.05, "catch_up"),
    _promise("restart_40000_logs_vs_release", "ms", 1.1, "restart"),
    _promise("star_vs_release", "bytes", 1.1, "star"),
    _promise("unacknowledged_star_vs_release", "bytes", NO_GOAL, "unacknowledged_star"),
    _promise("tree_metered_day_vs_release", "bytes", 1.05, "invited_metered_day", BEFORE_TREES),
    _promise("tree_catch_up_vs_release", "µs", 1.05, "invited_catch_up", BEFORE_TREES),
)

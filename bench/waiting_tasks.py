"""Time 1,000 tasks that wait for a slow model, in this release and in the previous one.

Each time is divided by the time that DBOS takes for the same work. Several model delays are tried,
and each release is judged by its worst ratio. For a fair comparison, DBOS runs between the two
releases, and they take turns to go first.

A virtual machine's speed can drift between those runs by more than the releases differ. So their
CPU time is also compared while both run at the same time.
"""

import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from bench.previous_release import RELEASE, command_at
from bench.real_work import DBOS_WAITS_S, VS_DBOS, Rig, worst_median

TASKS = 1_000


def _elapsed(scale: float, rounds: int) -> Sample:
    """Return this release's worst ratio to DBOS, with the previous release's as the baseline."""
    commits = ["HEAD", RELEASE]
    samples = {commit: {wait_s: list[Sample]() for wait_s in DBOS_WAITS_S} for commit in commits}
    with temporary_directory() as path, ExitStack() as running:
        rigs = {
            commit: Rig(running, scale, [VS_DBOS], command_at(commit, path)) for commit in commits
        }
        for wait_s in DBOS_WAITS_S * rounds:
            first, second = commits
            text = f"wait {wait_s}"
            first_s = rigs[first].time_tasks("prompter", TASKS, text)
            dbos_s = rigs[first].time_others("dbos", TASKS, text)
            second_s = rigs[second].time_tasks("prompter", TASKS, text)
            samples[first][wait_s].append(Sample(first_s, dbos_s))
            samples[second][wait_s].append(Sample(second_s, dbos_s))
            commits.reverse()

    worst = {}
    for commit, samples_by_wait in samples.items():
        print(f"{commit}:", file=sys.stderr)
        worst[commit] = worst_median(samples_by_wait)
    return Sample(value=worst["HEAD"].ratio, yardstick=worst[RELEASE].ratio)


def _cpu_time(scale: float) -> Sample:
    """Return the CPU milliseconds per task, with the previous release's as the baseline."""

    def mean_ms(rig: Rig) -> float:
        took_s = (rig.cpu_s_per_task("prompter", TASKS, f"wait {wait}") for wait in DBOS_WAITS_S)
        return 1e3 * statistics.mean(took_s)

    with temporary_directory() as path, ExitStack() as running, ThreadPoolExecutor() as threads:
        rigs = [
            Rig(running, scale, [VS_DBOS], command_at(commit, path)) for commit in ("HEAD", RELEASE)
        ]
        return Sample(*threads.map(mean_ms, rigs))


def promises(scale: float, rounds: int) -> tuple[Promise, ...]:
    """Return the benchmarks, whose targets are relative to the previous release."""
    return (
        Promise(
            "tasks_1000_vs_release",
            unit="of DBOS",
            must=1.05,  # no slower, apart from measurement noise
            stretch=0.7,  # this would be about half of DBOS's time
            measure=partial(_elapsed, scale, rounds),
        ),
        Promise("tasks_1000_cpu_vs_release", "ms", 1.05, 0.7, partial(_cpu_time, scale)),
    )

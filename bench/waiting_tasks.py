"""Time 1,000 tasks that wait for a slow model, in this release and in the previous one.

Each time is divided by the time that DBOS takes for the same work. Several model delays are tried,
and each release is judged by its worst ratio. For a fair comparison, DBOS runs between the two
releases, and they take turns to go first.
"""

import sys
from contextlib import ExitStack
from functools import partial

from bench.figure import Promise, Sample
from bench.local_node import temporary_directory
from bench.previous_release import RELEASE, command_at
from bench.real_work import DBOS_WAITS_S, VS_DBOS, Rig, worst_median

TASKS = 1_000


def _measure(scale: float, rounds: int) -> Sample:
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


def promise(scale: float, rounds: int) -> Promise:
    """Return the benchmark, whose targets are relative to the previous release."""
    return Promise(
        "tasks_1000_vs_release",
        unit="of DBOS",
        must=1.05,  # no slower, apart from measurement noise
        stretch=0.7,  # this would be about half of DBOS's time
        measure=partial(_measure, scale, rounds),
    )

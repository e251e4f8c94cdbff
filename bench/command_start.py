"""Compare the CPU time of everyday commands with that of the previous release.

Each side is installed with only its locked libraries, and calls a running node of its own. They
take turns. Only the command's process counts, and most of its time goes to imports.
"""

import resource
import statistics
from functools import cache, partial
from typing import Final

from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory
from bench.node_commands import run_command
from bench.previous_release import command_at
from bench.records import JOURNAL, running_node
from testnet.processes import NodeProcess

BASELINE: Final = "0d406cc91"  # version 0.11
RUNS: Final = 21
COMMANDS: Final = {
    "records_get": ("records", "get", JOURNAL, "tent"),
    "agents_list": ("agents", "list"),
    "task_list": ("task", "list"),
}


def _cpu_ms(node: NodeProcess, words: tuple[str, ...]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run_command(node, *words)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1_000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


@cache
def _medians() -> dict[str, Sample]:
    samples = {}
    with (
        temporary_directory() as path,
        running_node(path, "current", command_at("HEAD", path)) as current,
        running_node(path, "previous", command_at(BASELINE, path)) as previous,
    ):
        for node in current, previous:
            run_command(node, "records", "update", JOURNAL, "tent", "qty:=1")
        for name, words in COMMANDS.items():
            runs = [(_cpu_ms(current, words), _cpu_ms(previous, words)) for _ in range(RUNS)]
            samples[name] = Sample(*map(statistics.median, zip(*runs, strict=True)))
    return samples


def _median(name: str) -> Sample:
    return _medians()[name]


PROMISES: Final = (
    Promise("records_get_vs_release", "ms", 0.55, 0.4, partial(_median, "records_get")),
    Promise("agents_list_vs_release", "ms", NO_GOAL, NO_GOAL, partial(_median, "agents_list")),
    Promise("task_list_vs_release", "ms", NO_GOAL, NO_GOAL, partial(_median, "task_list")),
)

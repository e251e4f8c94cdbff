"""Measure `records update-many` and `records export` on a CSV file, and on ten times as many rows.

Times are per row, and include the start of the command. Memory is the peak of the command's own
process, and the node's peak over both commands. An import's CPU time is that of the command and
the node together.
"""

import csv
import random
import resource
import subprocess
import time
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.figure import Promise, Sample, median_of
from bench.local_node import peak_mib, temporary_directory, tree_cpu_s
from bench.node_commands import pid_of
from bench.previous_release import command_at
from bench.records import JOURNAL, running_node
from testnet.processes import NodeProcess

ROWS: Final = 20_000
COMPARED_ROWS: Final = 100_000
BASELINE: Final = "0d406cc91"  # version 0.11, whose import checks fewer things
POLL_S: Final = 0.02


class _TransferCosts(NamedTuple):
    import_us: float
    import_mib: float
    export_us: float
    export_mib: float
    node_mib: float


def promises(scale: float, rounds: int) -> list[Promise]:
    """Return the benchmarks, each of which reports the median of `rounds` runs."""
    count = round(ROWS * scale)
    sizes = cache(lambda: [(_at_size(10 * count), _at_size(count)) for _ in range(rounds)])
    cost = partial(partial, median_of, sizes)
    against_release = partial(_import_cpu, round(COMPARED_ROWS * scale))
    return [
        Promise("import_cpu_vs_release", "µs", 1.0, 0.7, against_release),
        Promise("import_time_growth", "µs", 1.2, 1.0, cost("import_us")),
        Promise("import_memory_growth", "MiB", 1.5, 1.1, cost("import_mib")),
        Promise("export_time_growth", "µs", 1.2, 1.0, cost("export_us")),
        Promise("export_memory_growth", "MiB", 1.5, 1.1, cost("export_mib")),
        Promise("transfer_node_memory_growth", "MiB", 1.5, 1.1, cost("node_mib")),
    ]


def _write_rows(path: Path, count: int) -> None:
    draw = random.Random(1)
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["id", "name", "zip", "qty"])
        for number in range(count):
            zip_code = f"{draw.randrange(10**5):05}"
            writer.writerow([draw.randbytes(16).hex(), f"Item {number}", zip_code, number % 500])


def _run(node: NodeProcess, *words: str) -> tuple[float, float]:
    """Return the seconds and the peak memory of a command. `ru_maxrss` would include our own."""
    command = [*node.command, "records", *words, "--home", str(node.home.path)]
    highest_mib = 0.0
    began_s = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        while True:
            with suppress(IndexError):  # a process that has exited reports no memory
                highest_mib = peak_mib(process.pid)
            with suppress(subprocess.TimeoutExpired):
                _, errors = process.communicate(timeout=POLL_S)
                break
    assert process.returncode == 0, errors
    return time.perf_counter() - began_s, highest_mib


def _at_size(count: int) -> _TransferCosts:
    with temporary_directory() as path, running_node(path, "office") as node:
        source = path / "in.csv"
        target = path / "out.csv"
        _write_rows(source, count)
        import_s, import_mib = _run(node, "update-many", JOURNAL, str(source), "--type=qty=integer")
        export_s, export_mib = _run(node, "export", JOURNAL, "--output", str(target))
        assert target.read_bytes().count(b"\n") == count + 1, "records are missing"
        return _TransferCosts(
            import_us=1e6 * import_s / count,
            import_mib=import_mib,
            export_us=1e6 * export_s / count,
            export_mib=export_mib,
            node_mib=peak_mib(pid_of(node)),
        )


def _import_cpu(count: int) -> Sample:
    with temporary_directory() as path:
        source = path / "in.csv"
        _write_rows(source, count)
        return Sample(*(1e6 * _cpu_s(at, path, source) / count for at in ("HEAD", BASELINE)))


def _cpu_s(commit: str, path: Path, source: Path) -> float:
    with running_node(path, f"home-{commit}", command_at(commit, path)) as node:
        pid = pid_of(node)

        def used_s() -> float:
            commands = resource.getrusage(resource.RUSAGE_CHILDREN)
            return commands.ru_utime + commands.ru_stime + tree_cpu_s(pid)

        before_s = used_s()
        _run(node, "update-many", JOURNAL, str(source), "--type=qty=integer")
        return used_s() - before_s

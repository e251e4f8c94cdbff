"""Measure sealed copies: the encrypted, incremental backups that a node sends to another device.

Each figure is taken with one year of data, and with ten.

A year is 45 MB of node.db. Tasks for the `echo` agent fill it, so that the tables and indexes are
real. The turns that are measured go to the built-in assistant, whose model answers at once.
"""

import os
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.features.backups import operations
from akshi_mesh.features.backups.folders import MTIME_RESOLUTION_MS
from bench.figure import NO_GOAL, Promise, Sample
from bench.idle import SETTLED_S, wake_ups
from bench.local_node import process_tree, temporary_directory
from bench.node_commands import pid_of, run_command
from testnet.processes import NodeProcess, agent, running_nodes

YEAR_BYTES: Final = 45_000_000
WEEK_DAYS: Final = 7
MEASURED_DAY: Final = 3  # the middle of the week, because incremental copies grow from day to day
TURN_WORDS: Final = 40
TURNS_PER_DAY: Final = 20
FILLER_WORDS: Final = 600  # in one task
SENDERS: Final = 8
IDLE_S: Final = 310.0  # includes one check for changes
LATENCY_TASKS: Final = 200
TASK_PAUSE_S: Final = 0.02
MEMORY_POLL_S: Final = 0.1
_RANDOM: Final = random.Random(1)
_WORDS: Final = [
    "".join(_RANDOM.choices("etaoinshrdlcumwfgyp", k=_RANDOM.randint(2, 9))) for _ in range(5_000)
]
_WEIGHTS: Final = [1 / rank for rank in range(1, len(_WORDS) + 1)]  # as in natural text


class _Group(NamedTuple):
    server: NodeProcess
    holder: NodeProcess  # stores the server's copies
    recovery_code: str

    def enable_copies(self) -> None:
        """Turn automatic copies on, and wait for the first, full copy."""
        run_command(self.server, "backup", "--automatic", "--yes", typed=self.recovery_code)

    def check_restore(self) -> None:
        run_command(self.holder, "restore", "--from", "server", "--check", typed=self.recovery_code)


class _CopyCost(NamedTuple):
    sent_bytes: int
    written_bytes: int


def _text(words: int) -> str:
    return " ".join(_RANDOM.choices(_WORDS, _WEIGHTS, k=words))


@contextmanager
def _group(config: str) -> Iterator[_Group]:
    """Yield two running nodes in one device group."""
    with temporary_directory() as path:
        server = NodeProcess.create("server", path / "server", config + agent("echo"))
        holder = NodeProcess.create("holder", path / "holder", "")
        with running_nodes([server, holder], listen="127.0.0.1:0"):
            added = run_command(server, "devices", "add", "holder", "--own-name", "server")
            run_command(holder, "join", "--accept", typed=added.stdout)
            yield _Group(server, holder, _word_after("recovery code:", added.stderr))


def _word_after(label: str, text: str) -> str:
    """Return the word that follows `label`. Raises IndexError if there is none."""
    return text.partition(label)[2].split()[0]


def _fill(server: NodeProcess, size_bytes: float) -> None:
    with ThreadPoolExecutor(SENDERS) as senders:
        while server.home.database_path.stat().st_size < size_bytes:
            texts = [_text(FILLER_WORDS) for _ in range(10 * SENDERS)]
            list(senders.map(partial(server.client.ask, "self/echo"), texts))


def _turn(server: NodeProcess, day: int) -> None:
    server.client.ask("self/assistant", _text(TURN_WORDS), context_id=f"day{day}")


def _copy(server: NodeProcess) -> _CopyCost:
    """Make a copy a little after a turn, and return its cost."""

    def written_bytes() -> int:  # this includes the children that have exited
        return int(_word_after("wchar:", Path(f"/proc/{pid_of(server)}/io").read_text()))

    time.sleep(MTIME_RESOLUTION_MS / 1_000)
    before = written_bytes()
    result = server.client.call(operations.copy)
    assert all(delivery.has_copy for delivery in result.deliveries), result
    return _CopyCost(result.size_bytes, written_bytes() - before)


def _task_ms(server: NodeProcess) -> float:
    began_s = time.perf_counter()
    server.client.ask("self/echo", "hello")
    elapsed_s = time.perf_counter() - began_s
    time.sleep(TASK_PAUSE_S)
    return 1e3 * elapsed_s


def _latency(group: _Group) -> Sample:
    """Compare the median latency of a task during a full copy with that on an idle node."""
    idle_ms = [_task_ms(group.server) for _ in range(LATENCY_TASKS)]
    busy_ms = []
    with ThreadPoolExecutor(1) as threads:
        copying = threads.submit(group.enable_copies)
        while not copying.done():
            busy_ms.append(_task_ms(group.server))
        copying.result()
    run_command(group.server, "backup", "--off")
    return Sample(statistics.median(busy_ms), statistics.median(idle_ms))


def _play_week(server: NodeProcess) -> list[_CopyCost]:
    """Send a week of turns. Copy after each turn of MEASURED_DAY, and return those costs."""
    costs = []
    for day in range(WEEK_DAYS):
        for _ in range(TURNS_PER_DAY):
            _turn(server, day)
            if day == MEASURED_DAY:
                costs.append(_copy(server))
    return costs


def _peak_mb(root: int, word: bytes, work: Callable[[], object]) -> float:
    """Run `work`, and return the peak memory of the descendant with `word` in its command line."""
    peak_kb = 0
    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(work)
        while not running.done():
            for pid in process_tree(root):
                with suppress(OSError, IndexError):  # the process may exit at any time
                    if word in Path(f"/proc/{pid}/cmdline").read_bytes():
                        status = Path(f"/proc/{pid}/status").read_text()
                        peak_kb = max(peak_kb, int(_word_after("VmHWM:", status)))
            time.sleep(MEMORY_POLL_S)
        running.result()
    return peak_kb / 1_000


@cache
def _measure(years: float) -> dict[str, Sample]:
    """Take every measurement on a node with `years` of data."""
    # The tests are available only in a source checkout.
    with (
        import_module("tests.obedient_model").obedient_model() as model,
        _group(model.route) as group,
    ):
        server = group.server
        run_command(server, "agents", "add", "assistant")
        _fill(server, years * YEAR_BYTES)
        _turn(server, 0)
        latency = _latency(group)
        copy_mb = _peak_mb(pid_of(server), b"backups.packer", group.enable_copies)
        full_bytes = max(path.stat().st_size for path in server.home.copies_path.glob("own/*/part"))
        day_costs = _play_week(server)
        _turn(server, WEEK_DAYS)
        week_bytes = _copy(server).sent_bytes
        restore_mb = _peak_mb(os.getpid(), b"--check", group.check_restore)
    print(f"{years:g} years: a full copy has {full_bytes / 1e6:.1f} MB", file=sys.stderr)
    return {
        "turn": Sample(week_bytes / 1e6, full_bytes / 1e6),
        "day_sent": Sample(sum(cost.sent_bytes for cost in day_costs) / 1e6),
        "day_written": Sample(sum(cost.written_bytes for cost in day_costs) / 1e6),
        "latency": latency,
        "copy_memory": Sample(copy_mb),
        "restore_memory": Sample(restore_mb),
    }


def _figure(years: float, name: str) -> Sample:
    return _measure(years)[name]


def _growth(scale: float, name: str) -> Sample:
    return Sample(_figure(10 * scale, name).value, _figure(scale, name).value)


def _wake_ups() -> Sample:
    """Compare the wakeups per second of two idle node processes, one of which makes copies."""
    with _group("") as copying, _group("") as plain:
        copying.enable_copies()
        time.sleep(SETTLED_S)
        copying.server.client.call(operations.copy)
        time.sleep(SETTLED_S)
        pids = (pid_of(copying.server), pid_of(plain.server))
        before = {pid: wake_ups([pid]) for pid in pids}
        time.sleep(IDLE_S)
        with_copies, without = ((wake_ups([pid]) - before[pid]).total() for pid in pids)
    return Sample(with_copies / IDLE_S, without / IDLE_S)


def promises(scale: float) -> Iterator[Promise]:
    targets = {  # the unit, the required ratio and the goal
        "turn": ("MB", 0.25, 0.05),
        "day_sent": ("MB", NO_GOAL, NO_GOAL),
        "day_written": ("MB", NO_GOAL, NO_GOAL),
        "latency": ("ms", 2, 1.1),
    }
    for years in (1, 10):
        for name, (unit, must, goal) in targets.items():
            measure = partial(_figure, years * scale, name)
            yield Promise(f"copy_{name}_{years}y", unit, must, goal, measure)
    for name in ("copy_memory", "restore_memory"):
        yield Promise(
            f"{name}_10y_vs_1y", "MB", must=1.1, stretch=1, measure=partial(_growth, scale, name)
        )
    yield Promise("copy_idle_wakeups", "1/s", must=1.1, stretch=1, measure=_wake_ups)

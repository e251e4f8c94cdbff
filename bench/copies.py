"""Measure sealed copies, with a home of one year and a home of ten.

A year is 45 MB of node.db. Tasks for the `echo` agent fill it, so that the tables and indexes are
real. The turns that are measured go to the built-in assistant, whose model answers at once.
"""

import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Final

from akshi_mesh.features.backups import operations
from akshi_mesh.features.backups.packer import MTIME_RESOLUTION_MS
from bench.figure import NO_GOAL, Promise, Sample
from bench.idle import SETTLED_S, wake_ups
from bench.local_node import process_tree, temporary_directory
from testnet.processes import NodeProcess, agent, running_nodes

YEAR_BYTES: Final = 45_000_000
TURNS_PER_DAY: Final = 20
FILLER_WORDS: Final = 600  # in one task
SENDERS: Final = 8
IDLE_S: Final = 310.0  # includes one check for changes
LATENCY_TASKS: Final = 200
TASK_PAUSE_S: Final = 0.02
_RANDOM: Final = random.Random(1)
_WORDS: Final = [
    "".join(_RANDOM.choices("etaoinshrdlcumwfgyp", k=_RANDOM.randint(2, 9))) for _ in range(5_000)
]
_WEIGHTS: Final = [1 / rank for rank in range(1, len(_WORDS) + 1)]  # as in natural text


def _text(words: int) -> str:
    return " ".join(_RANDOM.choices(_WORDS, _WEIGHTS, k=words))


def _run(node: NodeProcess, *words: str, typed: str = "") -> subprocess.CompletedProcess[str]:
    command = [*node.command, *words, "--home", str(node.home.path)]
    done = subprocess.run(command, input=typed, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


@contextmanager
def _group(config: str) -> Iterator[tuple[NodeProcess, NodeProcess, str]]:
    """Yield a running server, its holder, and their recovery code."""
    with temporary_directory() as path:
        server = NodeProcess.create("server", path / "server", config + agent("echo"))
        holder = NodeProcess.create("holder", path / "holder", "")
        with running_nodes([server, holder], listen="127.0.0.1:0"):
            added = _run(server, "devices", "add", "holder", "--own-name", "server")
            _run(holder, "join", "--accept", typed=added.stdout)
            yield server, holder, added.stderr.partition("recovery code: ")[2].split()[0]


def _pid(node: NodeProcess) -> int:
    assert node.process is not None, "the node must be running"
    return node.process.pid


def _fill(server: NodeProcess, size_bytes: float) -> None:
    with ThreadPoolExecutor(SENDERS) as senders:
        while server.home.database_path.stat().st_size < size_bytes:
            texts = [_text(FILLER_WORDS) for _ in range(10 * SENDERS)]
            list(senders.map(partial(server.client.ask, "self/echo"), texts))


def _turn(server: NodeProcess, day: int) -> None:
    server.client.ask("self/assistant", _text(40), context_id=f"day{day}")


def _copy(server: NodeProcess) -> tuple[int, int]:
    """Make a copy a little after a turn. Return the bytes sent, and the bytes written locally."""

    def written_bytes() -> int:  # this includes the children that have exited
        return int(Path(f"/proc/{_pid(server)}/io").read_text().partition("wchar:")[2].split()[0])

    time.sleep(MTIME_RESOLUTION_MS / 1_000)
    before = written_bytes()
    result = server.client.call(operations.copy)
    assert all(delivery.has_copy for delivery in result.deliveries), result
    return result.size_bytes, written_bytes() - before


def _latency_ms(server: NodeProcess, goes_on: Callable[[int], bool]) -> float:
    times: list[float] = []
    while goes_on(len(times)):
        began = time.perf_counter()
        server.client.ask("self/echo", "hello")
        times.append(1e3 * (time.perf_counter() - began))
        time.sleep(TASK_PAUSE_S)
    return statistics.median(times)


def _peak_mb(root: int, word: bytes, work: Callable[[], object]) -> float:
    """Run `work`, and return the peak memory of the descendant with `word` in its command line."""
    peak_kb = 0
    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(work)
        while not running.done():
            for pid in process_tree(root):
                with suppress(OSError, IndexError):
                    if word in Path(f"/proc/{pid}/cmdline").read_bytes():
                        status = Path(f"/proc/{pid}/status").read_text()
                        peak_kb = max(peak_kb, int(status.partition("VmHWM:")[2].split()[0]))
            time.sleep(0.1)
        running.result()
    return peak_kb / 1_000


@cache
def _home_of(years: float) -> dict[str, Sample]:
    """Take every measurement on one home."""
    # The tests are available only in a source checkout.
    with (
        import_module("tests.obedient_model").obedient_model() as model,
        _group(model.route) as (server, holder, code),
    ):
        _run(server, "agents", "add", "assistant")
        _fill(server, years * YEAR_BYTES)
        _turn(server, 0)
        turn_on = partial(_run, server, "backup", "--automatic", "--yes", typed=code)
        idle_ms = _latency_ms(server, lambda count: count < LATENCY_TASKS)
        with ThreadPoolExecutor(1) as threads:
            copying = threads.submit(turn_on)
            busy_ms = _latency_ms(server, lambda _: not copying.done())
        _run(server, "backup", "--off")
        copy_mb = _peak_mb(_pid(server), b"backups.packer", turn_on)
        full_bytes = max(path.stat().st_size for path in server.home.copies_path.glob("own/*/part"))
        day = []
        for number in range(7 * TURNS_PER_DAY + 1):
            _turn(server, number // TURNS_PER_DAY)
            if number // TURNS_PER_DAY == 3:  # the middle of the week, since differences grow
                day.append(_copy(server))
        week_bytes, _ = _copy(server)
        check = partial(_run, holder, "restore", "--from", "server", "--check", typed=code)
        restore_mb = _peak_mb(os.getpid(), b"--check", check)
    print(f"{years:g} years: a full copy has {full_bytes / 1e6:.1f} MB", file=sys.stderr)
    return {
        "turn": Sample(week_bytes / 1e6, full_bytes / 1e6),
        "day_sent": Sample(sum(sent for sent, _ in day) / 1e6),
        "day_written": Sample(sum(written for _, written in day) / 1e6),
        "latency": Sample(busy_ms, idle_ms),
        "copy_memory": Sample(copy_mb),
        "restore_memory": Sample(restore_mb),
    }


def _figure(years: float, name: str) -> Sample:
    return _home_of(years)[name]


def _growth(scale: float, name: str) -> Sample:
    return Sample(_figure(10 * scale, name).value, _figure(scale, name).value)


def _wake_ups() -> Sample:
    """Compare the wakeups per second of two idle node processes, one of which makes copies."""
    with _group("") as (copying, _, code), _group("") as (plain, _, _):
        _run(copying, "backup", "--automatic", "--yes", typed=code)
        time.sleep(SETTLED_S)
        copying.client.call(operations.copy)
        time.sleep(SETTLED_S)
        trees = [[_pid(node)] for node in (copying, plain)]
        before = list(map(wake_ups, trees))
        time.sleep(IDLE_S)
        counts = (wake_ups(tree) - first for tree, first in zip(trees, before, strict=True))
        return Sample(*(count.total() / IDLE_S for count in counts))


def promises(scale: float) -> Iterator[Promise]:
    targets = {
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
        yield Promise(f"{name}_10y_vs_1y", "MB", 1.1, 1, partial(_growth, scale, name))
    yield Promise("copy_idle_wakeups", "1/s", 1.1, 1, _wake_ups)

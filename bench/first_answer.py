"""Measure the first answer of a Python agent on a new machine, against one with a warm cache.

A user types `run --init` at a terminal, spends a minute on other commands, then adds an agent and
sends it a task. The benchmark skips the rest of that minute once the node is idle.
"""

import os
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s

PAUSE_S: Final = 60.0
QUIET_S: Final = 2.0  # the node is idle if it uses less than IDLE_CPU_S in this time
IDLE_CPU_S: Final = 0.03
AGENT: Final = Path(__file__).with_name("agents") / "plain.py"


@dataclass(frozen=True, slots=True)
class FirstAnswer:
    """The cost of getting the first answer from an agent on a new node.

    Attributes:
        wait_s: The wall-clock time needed to add the agent and run its first task.
        cpu_s: The CPU time of those two commands, plus the node's CPU time since it started.
    """

    wait_s: float
    cpu_s: float


def promises() -> Sequence[Promise]:
    return (
        Promise("first_answer_wait", "s", 1.5, 1.0, _wait),
        Promise("first_answer_cpu", "s", NO_GOAL, 2.5, _cpu),
    )


def _wait() -> Sample:
    cold, warm = _cold_and_warm()
    return Sample(cold.wait_s, warm.wait_s)


def _cpu() -> Sample:
    cold, warm = _cold_and_warm()
    return Sample(cold.cpu_s, warm.cpu_s)


@cache
def _cold_and_warm() -> tuple[FirstAnswer, FirstAnswer]:
    with temporary_directory() as folder:
        cold = first_answer(folder / "cold", folder / "cache")
        warm = first_answer(folder / "warm", folder / "cache")
    return cold, warm


def first_answer(home: Path, cache_home: Path) -> FirstAnswer:
    """Start a new node in `home`, and time adding a Python agent and running its first task."""
    environment = {**os.environ, "AKSHI_HOME_DIR": str(home), "XDG_CACHE_HOME": str(cache_home)}
    program = (sys.executable, "-m", "akshi_mesh")

    def run(*arguments: str) -> None:
        subprocess.run(
            (*program, *arguments), env=environment, input=b"", capture_output=True, check=True
        )

    with _at_terminal((*program, "run", "--init", "--listen", "off"), environment) as pid:
        _pause_until_idle(pid)
        before_cpu_s = _commands_cpu_s()
        began_s = time.monotonic()
        run("agents", "add", str(AGENT))
        run("task", "send", f"self/{AGENT.stem}", "hello")
        wait_s = time.monotonic() - began_s
        return FirstAnswer(wait_s, tree_cpu_s(pid) + _commands_cpu_s() - before_cpu_s)


@contextmanager
def _at_terminal(command: Sequence[str], environment: dict[str, str]) -> Iterator[int]:
    """Run `command` on a pseudoterminal during the block, and yield its PID."""
    screen, terminal = os.openpty()

    def discard_output() -> None:
        with suppress(OSError):  # the process has exited
            while os.read(screen, 4_096):
                pass
        os.close(screen)

    with subprocess.Popen(
        command, env=environment, stdin=terminal, stdout=terminal, stderr=terminal
    ) as process:
        os.close(terminal)
        threading.Thread(target=discard_output, daemon=True).start()
        try:
            yield process.pid
        finally:
            process.terminate()


def _pause_until_idle(pid: int) -> None:
    end_s = time.monotonic() + PAUSE_S
    while time.monotonic() + QUIET_S <= end_s:
        before_s = tree_cpu_s(pid)
        time.sleep(QUIET_S)
        if abs(tree_cpu_s(pid) - before_s) < IDLE_CPU_S:
            return


def _commands_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime

"""A node that kills itself at each place of its work where it did not die before.

    dies_at.py ORDER run …

A place lies before each commit, and before each effect outside the store: what is not committed
is lost wherever the node dies in between. A place is what is about to happen, and the how-maniest
it is for this task. While the file ORDER is there, which holds the places of earlier deaths, one a
line, the first other place ends the process, and is told beside it; the file is then gone. The node
starts again at once, in a fork of a process that has loaded all modules and done nothing else: so a
life costs a tenth of a second, not most of one.
"""

import functools
import os
import signal
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

from akshi_mesh.program.main import main
from sandbox.agents.databases import Databases
from sandbox.kernel import libc
from sync.engine import SyncEngine
from sync.storage.database import Database
from tests.forks import load_node


class KillSchedule:
    """Knows where the node died before, and ends it at the next place."""

    def __init__(self, order: Path) -> None:
        self._order = order
        self._heard: str | None = None
        self._passed: Counter[str] = Counter()

    def meet(self, what: str) -> None:
        try:
            order = self._order.read_text()
        except FileNotFoundError:
            return
        if order != self._heard:
            self._heard = order
            self._passed.clear()
        self._passed[what] += 1
        place = f"{what} {self._passed[what]}"
        if place not in order.splitlines():
            try:
                self._order.rename(self._order.with_suffix(".obeyed"))
            except FileNotFoundError:  # taken back meanwhile
                return
            self._order.with_suffix(".died").write_text(place)
            os.kill(os.getpid(), signal.SIGKILL)


def before(owner: type, name: str, tell: Callable[..., None]) -> None:
    """Call `tell` with the arguments of the method before each call of it."""
    method = getattr(owner, name)

    @functools.wraps(method)
    def told(*args: Any, **kwargs: Any) -> Any:
        tell(*args)
        return method(*args, **kwargs)

    setattr(owner, name, told)


def watch(schedule: KillSchedule) -> None:
    """Make the places."""

    def execute(_: object, sql: str, *__: object) -> None:
        if sql == "COMMIT":
            schedule.meet(sql)

    before(Database, "execute", execute)
    before(SyncEngine, "_perform", lambda _, effect: schedule.meet(type(effect).__name__))
    for name in ("commit", "finish"):
        before(Databases, name, lambda *_, what=f"Databases.{name}": schedule.meet(what))


def restart_after_each_kill() -> None:
    """Return in each new life; the process that was started ends as the last of them does."""
    load_node()
    while child := os.fork():

        def end(number: int, _: FrameType | None, child: int = child) -> None:
            os.kill(child, number)

        signal.signal(signal.SIGTERM, end)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code != -signal.SIGKILL:
            sys.exit(code)
        # Who launched us reads that we are ready once: later lives would fill the pipe.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)


if __name__ == "__main__":
    watch(KillSchedule(Path(sys.argv.pop(1))))
    restart_after_each_kill()
    sys.exit(main())

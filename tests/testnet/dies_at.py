"""A node that kills itself at each kill point where it has not died before.

    dies_at.py ORDER run …

There is a kill point before each commit and each effect outside the store, because uncommitted
state is lost wherever the node dies in between. A point is identified by what is about to happen,
and how often that has happened for this task. The file ORDER lists earlier points, one per line.
While it exists, the first unlisted point ends the process, is written to a file next to ORDER, and
ORDER is removed.

The node restarts immediately, as a fork of a process that has only imported the modules. A restart
therefore takes a tenth of a second instead of almost a second.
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
from tests.preloaded import load_node


class KillSchedule:
    """Knows where the node died before, and kills it at the next kill point."""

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
            except FileNotFoundError:  # the test has withdrawn the order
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
    """Install the kill points."""

    def execute(_: object, sql: str, *__: object) -> None:
        if sql == "COMMIT":
            schedule.meet(sql)

    before(Database, "execute", execute)
    before(SyncEngine, "_perform", lambda _, effect: schedule.meet(type(effect).__name__))
    for name in ("commit", "finish"):
        before(Databases, name, lambda *_, what=f"Databases.{name}": schedule.meet(what))


def restart_after_each_kill() -> None:
    """Return once in each restarted node. The original process exits like the last of them."""
    load_node()
    while child := os.fork():

        def end(number: int, _: FrameType | None, child: int = child) -> None:
            os.kill(child, number)

        signal.signal(signal.SIGTERM, end)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code != -signal.SIGKILL:
            sys.exit(code)
        # The launcher reads the ready line only once, so later restarts would fill the pipe.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)


if __name__ == "__main__":
    watch(KillSchedule(Path(sys.argv.pop(1))))
    restart_after_each_kill()
    sys.exit(main())

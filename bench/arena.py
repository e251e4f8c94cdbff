"""Keep the servers of several contestants running, and measure them in turns."""

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from typing import Any, Final

from bench.local_node import children_of, tree_cpu_s
from bench.peers.programs import idle_cpu_s

REAPED_S: Final = 0.3  # a child's CPU time is added to its parent's only once it is reaped

type Servers[HandleT] = Callable[[], AbstractContextManager[HandleT]]


class Arena:
    """Starts each contestant's servers at their first use, and stops them when `running` exits."""

    def __init__(self, running: ExitStack) -> None:
        self._running = running
        self._handles: dict[Servers[Any], Any] = {}
        self._pids: dict[Servers[Any], set[int]] = {}

    def started[HandleT](self, servers: Servers[HandleT]) -> HandleT:
        """Return what `servers` yields. The first call waits until they have become idle."""
        if servers not in self._handles:
            earlier = children_of(os.getpid())
            self._handles[servers] = self._running.enter_context(servers())
            # `servers` may have started others that it depends on, such as a database.
            self._pids[servers] = children_of(os.getpid()).difference(earlier, *self._pids.values())
            idle_cpu_s(self._pids[servers])
        handle: HandleT = self._handles[servers]
        return handle

    def cpu_s(self, work: Callable[[], object], *used: Servers[Any]) -> float:
        """Return the CPU time of `work` in this process, its clients and the `used` servers."""
        idle = [pid for servers, pids in self._pids.items() if servers not in used for pid in pids]

        def used_s() -> float:
            time.sleep(REAPED_S)
            return tree_cpu_s(os.getpid()) - sum(map(tree_cpu_s, idle))

        before_s = used_s()
        work()
        return used_s() - before_s

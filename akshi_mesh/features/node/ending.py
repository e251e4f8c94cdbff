"""End a running node.

`stop` ───────────────────────────────────────────────┐
                                                      ▼
`restart`, a signal ──▶ drain ── all has arrived ──▶ kill the agents, and store why
                          └─ DRAIN_S, a second signal ─┘
"""

import math
from collections.abc import Callable, Iterator

import structlog
import trio

from akshi_mesh.api.shapes import Done
from sandbox.agents.supervisor import Supervisor
from sandbox.pacing import drain

log = structlog.get_logger()
SETTLED_S = 0.2  # for the calls that were cut off to store that; each takes a commit


class NodeEnding:
    """The ways in which a node ends.

    Args:
        supervisor: of its agents.
        interrupt_tasks: stores that no task ends the node; its argument says if the owner stops it.
        stopping: called with the seconds after which the node must end, whatever its loop does.
        stopped_s: how long to wait for the killed agents.
    """

    def __init__(
        self,
        supervisor: Supervisor,
        *,
        interrupt_tasks: Callable[[bool], None],
        stopping: Callable[[float], None],
        stopped_s: float,
    ) -> None:
        self._supervisor = supervisor
        self._acts = supervisor.acts
        self._interrupt_tasks = interrupt_tasks
        self._stopping = stopping
        self._stopped_s = stopped_s
        self._until_s = math.inf  # the end of the drain; finite once the node ends
        self._has_killed = False
        self._drains: set[trio.CancelScope] = set()

    @property
    def has_begun(self) -> bool:
        return self._until_s != math.inf

    def warnings(self) -> Iterator[str]:
        """Yield a line while the node waits for its end, for `akshi-node status`."""
        if self._drains and (what := self._acts.describe()):
            yield f"the node ends, and waits for: {what}; to end it at once: akshi-node stop"

    async def at_once(self) -> Done:
        """Kill the agents, and hold their tasks for the owner."""
        self._kill(by_owner=True)
        return await self._wait_killed()

    async def in_order(self) -> Done:
        """Let the open acts arrive, and then kill the agents; their tasks go on after a start."""
        self._until_s = min(self._until_s, trio.current_time() + drain.DRAIN_S)
        left_s = self._until_s - trio.current_time()
        self._acts.close()
        if left_s > 0 and (what := self._acts.describe()):
            log.info("node.draining", waits_for=what, seconds=round(left_s))
            self._stopping(left_s)
            self._interrupt_tasks(False)  # a service manager may not wait that long
            await self._drain()
        if not self._has_killed:
            self._kill(by_owner=False)
        done = await self._wait_killed()
        with trio.move_on_after(SETTLED_S):  # so that a prompt that has not left is not booked
            await self._acts.wait_none()
        return done

    def hurry(self) -> None:
        """Wait no longer for the open acts."""
        self._until_s = -math.inf
        for scope in self._drains:
            scope.cancel()

    async def _drain(self) -> None:
        with trio.move_on_at(self._until_s) as scope:
            self._drains.add(scope)
            try:
                await self._acts.wait_arrived()
            finally:
                self._drains.remove(scope)
        if what := self._acts.describe():
            log.warning("node.cut_off", acts=what)

    def _kill(self, *, by_owner: bool) -> None:
        self._has_killed = True
        self.hurry()
        self._stopping(0.0)
        self._supervisor.stop_now()
        self._interrupt_tasks(by_owner)

    async def _wait_killed(self) -> Done:
        agents = "every agent was killed"
        with trio.move_on_after(self._stopped_s):
            await self._supervisor.wait_stopped()
            agents = "every agent has ended"
        return {"note": f"{agents}; the node ends now"}

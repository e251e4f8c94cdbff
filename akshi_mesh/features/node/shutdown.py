"""Shut down a running node, either immediately or after draining in-flight calls.

`stop` ───────────────────────────────────────────────┐
                                                      ▼
`restart`, a signal ──▶ drain ── calls finished ───▶ kill the agents, and record why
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
SETTLED_S = 0.2  # time for aborted calls to record their outcome, with one commit each


class NodeShutdown:
    """Coordinates the immediate or graceful shutdown of a node.

    Args:
        supervisor: Runs the node's agents.
        interrupt_tasks: Records that the shutdown is planned, so that it does not count as a crash
            against running tasks. Its argument is True if the owner ran `akshi-node stop`.
        stopping: Tells the watchdog how many seconds the shutdown may still take.
        stopped_s: How long to wait for killed agents to exit.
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
        self._until_s = math.inf  # the drain deadline; infinite until shutdown starts
        self._has_killed = False
        self._drains: set[trio.CancelScope] = set()

    @property
    def has_begun(self) -> bool:
        return self._until_s != math.inf

    def warnings(self) -> Iterator[str]:
        """Yield a warning for `akshi-node status` while the node is draining."""
        if self._drains and (what := self._acts.describe()):
            yield (
                f"the node is shutting down, and waiting for: {what}; to stop it now: akshi-node "
                "stop"
            )

    async def stop_immediately(self) -> Done:
        """Kill the agents immediately, and pause their tasks until the owner resumes them."""
        self._kill(by_owner=True)
        return await self._wait_killed()

    async def stop_gracefully(self) -> Done:
        """Drain in-flight calls, then kill the agents. Their tasks resume at the next start."""
        self._until_s = min(self._until_s, trio.current_time() + drain.DRAIN_S)
        left_s = self._until_s - trio.current_time()
        self._acts.close()
        if left_s > 0 and (what := self._acts.describe()):
            log.info("node.draining", waits_for=what, seconds=round(left_s))
            self._stopping(left_s)
            self._interrupt_tasks(False)  # do this first, in case a service manager kills us early
            await self._drain()
        if not self._has_killed:
            self._kill(by_owner=False)
        done = await self._wait_killed()
        # The event loop still responds. On a busy machine, the two waits would otherwise leave too
        # little of the watchdog's second for the last flush, and the node would end by SIGKILL.
        self._stopping(SETTLED_S)
        with trio.move_on_after(SETTLED_S):  # so that unsent prompts are not charged to a budget
            await self._acts.wait_none()
        return done

    def cut_short(self) -> None:
        """Cut a graceful shutdown short, so that it stops waiting for agents' in-flight calls."""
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
        self.cut_short()
        self._stopping(0.0)
        self._supervisor.stop_now()
        self._interrupt_tasks(by_owner)

    async def _wait_killed(self) -> Done:
        agents = "every agent was killed"
        with trio.move_on_after(self._stopped_s):
            await self._supervisor.wait_stopped()
            agents = "all agents have exited"
        return {"note": f"{agents}; the node is shutting down"}

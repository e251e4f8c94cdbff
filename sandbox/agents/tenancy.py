"""Move the tasks of a Python agent in tier 2 out of their process, to replay them in another.

That happens for two reasons:

- A task waits, perhaps for days. It is *parked*, and holds no process meanwhile.
- A task of an agent with a database begins its first step beside other tasks. The relay cannot tell
  whose SQL it sees, so each of them is *restarted* in a process of its own.

A task's threads cannot be stopped from outside, and would run its `finally` blocks if it were
cancelled. So all tasks of a process leave at once, and the process is killed as in a crash. Unlike
a crash, this waits for a moment at which no call is running and no task has a retry mark. After
parking, the process stays if the runner can remove the tasks without running their code.

Parking can cost an import, and the replay fails if the agent's calls depend on the real clock. So
only a decision parks a task at once. For the `PARKED_WAITS`, the task stays until another needs its
process or its lock. A task that has made one of the `DURABLE_CALLS` was written to be replayed, and
also leaves after `PARK_AFTER_MS`. The pool asks `is_due` twice a second, and parks the tasks if the
runner confirms that they have nothing else to do (`RunnerProcess.park_if_due`).

That confirmation matters, because a coroutine that is between two calls looks like one that waits.
If it were parked, its next call would have to wait for the decision too. But a timer or a library's
thread must not keep a process for days, so a task that waits for a decision is also parked without
the confirmation, once none of its calls has ended for `QUIET_S`.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from sandbox.agents.attempt import Attempt
from sandbox.agents.worker_session import KillReason, WorkerSession
from sandbox.capabilities.base import LONG_WAIT_MS
from sandbox.capabilities.durable_steps import BeginStep
from sandbox.capabilities.events import AwaitEvent, TakeEvent
from sandbox.errors import PortRefused
from sandbox.rules.approvals import DECISION
from sandbox.runtimes.base import ProgramWorker

QUIET_S: Final = 5.0  # as long as a sleep that is not worth another import
SHARED_POLL_S: Final = 0.02
PARK_AFTER_MS: Final = 60_000  # an import takes seconds, which is little beside such a wait
PARKED_WAITS: Final = frozenset({"task.ask", "task.wait", "a2a.wait", AwaitEvent.name})
DURABLE_CALLS: Final = frozenset({BeginStep.name, DECISION, TakeEvent.name})


@dataclass(eq=False, repr=False)
class Tenancy:
    """One attempt's stay in a native process. Implements `Tenant`."""

    session: WorkerSession[Attempt]
    program: ProgramWorker
    is_turn_wanted: Callable[[], bool]  # whether a task waits for the agent's database and journal

    def __post_init__(self) -> None:
        self._attempt = self.session.attempt
        self._context = self._attempt.context
        self._is_parking = False
        self._quiet_at_s = math.inf
        self._held_calls = 0  # of `step.begin`, in `wait_alone`

    @property
    def is_bound(self) -> bool:
        steps = self._context.steps
        return bool(steps.marks or (steps.postgres and steps.postgres.used_outside))

    @property
    def waiting_calls(self) -> int:
        return sum(call.waiting is not None for call in self._context.calls.values())

    @property
    def may_restart(self) -> bool:
        is_quiet = self._attempt.unanswered_calls == self.waiting_calls + self._held_calls
        return is_quiet and not self._context.is_cancelled

    @property
    def may_park(self) -> bool:
        is_quiet = trio.current_time() >= self._quiet_at_s
        return is_quiet and self._awaits_decision and self._may_leave

    def is_due(self, *, is_wanted: bool) -> bool:
        if self._awaits_decision:
            return self._may_leave
        calls = self._context.calls.values()
        waits = [call for call in calls if call.request.function.name in PARKED_WAITS]
        terms = self._attempt.waiting() if waits and self._may_leave else None
        if terms is None or any(call.ends_soon for call in calls):
            return False
        # As in tier 1, only an open-ended wait releases the lock, which prevents lost updates.
        if self._context.has_turn and not terms.is_open_ended:
            return False
        waited_ms = min(call.wall_ms() - call.began_ms for call in waits)
        if waited_ms >= PARK_AFTER_MS and self._attempt.called & DURABLE_CALLS:
            return True
        is_in_the_way = is_wanted or (self._context.has_turn and self.is_turn_wanted())
        # Most subtasks end sooner than another process could import the agent.
        return is_in_the_way and (terms.is_long or waited_ms >= LONG_WAIT_MS)

    @property
    def _may_leave(self) -> bool:
        """Whether the task only waits, and a replay would neither fail nor repeat its SQL."""
        if self.is_bound or self._context.steps.open or self._attempt.has_staged_sql:
            return False
        return self._attempt.waiting() is not None and not self._context.is_abandoned

    @property
    def _awaits_decision(self) -> bool:
        calls = self._context.calls.values()
        is_asking = any(call.waiting and call.request.function.name == DECISION for call in calls)
        return is_asking and not self._context.is_abandoned

    def restart(self) -> None:
        self.session.end(KillReason.RESTARTED)

    def park(self, *, keeps_process: bool = False) -> bool:
        waiting = self._attempt.waiting()
        assert waiting is not None, "`may_park` comes first"
        if not self._attempt.park(waiting):
            return False
        self.session.park()
        if not keeps_process:
            self.session.worker.kill()
        return True

    def park_if_deciding(self) -> None:
        """If the task waits for a decision, park it once all tasks of its process are quiet."""
        if self._awaits_decision and not self._is_parking and self.session.nursery is not None:
            self._is_parking = True
            self.session.nursery.start_soon(self._park_together)

    async def _park_together(self) -> None:
        while self._awaits_decision:
            self._quiet_at_s = trio.current_time() + QUIET_S
            call_ended = self._attempt.call_ended.watch()
            while not call_ended.is_set() and self._awaits_decision:
                with trio.move_on_after(QUIET_S):
                    await call_ended.wait()
                if not call_ended.is_set():
                    self._park_if_quiet()
        self._quiet_at_s = math.inf
        self._is_parking = False

    def _park_if_quiet(self) -> None:
        tenants = self.program.tenants() if self.may_park else ()
        if all(tenant.may_park for tenant in tenants):
            with suppress(PortRefused):  # the remaining tasks then wait in memory
                for tenant in tenants:
                    tenant.park()

    async def wait_alone(self) -> None:
        """Return once the task has its process to itself, or never can. Raises ActFailed."""
        self.program.stop_sharing()
        if len(self.program.tenants()) == 1:
            return
        self._held_calls += 1
        try:
            with self._context.clock_paused():
                await self._context.waited(self._separate())
        finally:
            self._held_calls -= 1

    async def _separate(self) -> None:
        while len(tenants := self.program.tenants()) != 1:
            if any(tenant.is_bound for tenant in tenants):
                self._context.steps.is_process_shared = True
                return
            if tenants and all(tenant.may_restart for tenant in tenants):
                for tenant in tenants:
                    tenant.restart()
                await trio.sleep_forever()  # the restart has abandoned this call
            await trio.sleep(SHARED_POLL_S)

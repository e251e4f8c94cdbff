"""A mesh in which half of the tasks are cancelled or expire early, and bugs pause many."""

from dataclasses import replace
from functools import partial
from typing import Final

from sync.tasks.events import StartAttempt, TaskHeld, TaskParked, TaskResumed
from testnet.world.attempt import SimulatedAttempt
from testnet.world.cleanups.attempt import CleaningAttempt
from testnet.world.cleanups.oracle import CleanupOracle
from testnet.world.faults import Faults, Plan
from testnet.world.guest import GuestStep, Job
from testnet.world.network import short
from testnet.world.process import Process
from testnet.world.site import Site
from testnet.world.world import World

BUG_CHANCE: Final = 0.04  # after each call, also in a replay or a cleanup
FIX_S_MAX: Final = 20.0  # how long the owner takes to resume a task
WORK_S: Final = 8.0  # most tasks are at work for this long after they were sent


class CleanupWorld(World):
    """A mesh whose agents clean up and pause. Odd seeds also lose power.

    Attributes:
        counts: How many tasks cleaned up, ended as unknown, were paused and were resumed.
    """

    def __init__(self, seed: int, *, nodes: int = 3) -> None:
        plan = Plan(
            "cleanups and pauses",
            crash_kind=("crash", "power") if seed % 2 else ("crash",),
            crashes=10,
            short_lived=True,
            questions=True,
            works=48,
            notes=0,
        )
        super().__init__(seed, nodes=nodes, plan=plan)
        self.faults = _ImpatientUsers(self)
        self.oracle = oracle = CleanupOracle(self)
        self.counts = oracle.counts

    def new_process(self, site: Site, epoch: bytes) -> Process:
        return _CleaningProcess(self, site, epoch)


class _ImpatientUsers(Faults):
    def _request_task(self, number: int) -> None:
        super()._request_task(number)
        order = self._world.oracle.works[f"w{number}"].order
        if self._dice.random() < 0.3:
            order.cancel_after_s = self._dice.uniform(0.0, WORK_S)
        if self._dice.random() < 0.2:
            order.lives_ms = 1_000 + int(self._dice.uniform(0.0, 1_000 * WORK_S))

    def _random_job(self, label: str, agent: str) -> Job:
        """Return a job that has more to undo, because it books where others gather."""
        job = super()._random_job(label, agent)
        steps = (GuestStep("fetch") if step.verb == "gather" else step for step in job.steps)
        return replace(job, steps=tuple(steps))


class _CleaningProcess(Process):
    world: CleanupWorld

    def begin(self) -> None:
        self.mesh.tasks.cleanups.can_clean_up.fill(lambda _agent: True)
        for task_id in self.tables.running.load():
            self.mesh.handle_task_event(TaskHeld(task_id))
            self._resume_later(task_id)
        super().begin()

    def new_attempt(self, started: StartAttempt) -> SimulatedAttempt:
        return CleaningAttempt(self, started)

    def cancel(self, task_id: bytes) -> None:
        attempt = self.attempts.get(task_id)
        if task_id not in self.mesh.tasks.cleanups.due():
            super().cancel(task_id)
        elif attempt is not None and attempt.waits_until_s is not None:
            self._poll_later(task_id, attempt, attempt.waits_until_s)

    def _after_step(self, task_id: bytes, attempt: SimulatedAttempt) -> None:
        assert isinstance(attempt, CleaningAttempt), "`new_attempt` has made it"
        if attempt.outcome is not None:
            attempt.outcome = attempt.judged(attempt.outcome)
        elif attempt.waits_until_s is None and self._meets_bug() and attempt.may_pause:
            self._pause(attempt)
            return
        super()._after_step(task_id, attempt)

    def _meets_bug(self) -> bool:
        has_faults = self.world.agenda.now_s < self.world.plan.faults_s
        return has_faults and self.dice.random() < BUG_CHANCE

    def _pause(self, attempt: CleaningAttempt) -> None:
        task_id = attempt.run.id
        self.world.trace.note(self.site.name, f"pauses {short(task_id)}")
        self.world.counts["paused_in_cleanup" if attempt.is_due else "paused"] += 1
        attempt.pause()
        del self.attempts[task_id]
        self.mesh.handle_task_event(TaskParked(task_id))
        self._resume_later(task_id)

    def _resume_later(self, task_id: bytes) -> None:
        what = f"resumes {short(task_id)}"
        resume = partial(self.world.on, self, what, partial(self._resume, task_id))
        self.world.agenda.after(self.dice.uniform(0.0, FIX_S_MAX), resume)

    def _resume(self, task_id: bytes) -> None:
        if not self.tables.running.why_held(task_id):  # it has ended
            return
        self.world.counts["resumed"] += 1
        with self.mesh.transaction():
            self.tables.running.release(task_id)
            self.mesh.after_commit(self.mesh.tasks.handle(TaskResumed(task_id), self.now()))

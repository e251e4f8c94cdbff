"""Try a Python agent's short tasks in groups, so that they share their wakeups and commits.

A tier 1 task has no effect until the node answers one of its calls. So it can be *tried* without a
session, and be dropped if it needs one:

    a task gets a slot ─▶ takes its requester's waiting tasks along ─▶ one write to one fork
        each returns a result and its log lines ──────────▶ checked, recorded and completed
        one makes a call, fails or uses up TRIAL_FUEL ────▶ it gets an ordinary attempt, and
                                                            those behind it wait again

The fork is restored after each task, as always. Trials begin after a streak of attempts that would
have been successful trials, and end with the first task that is not. A failed trial costs a fork,
so an early end doubles the streak that is needed. An end after STREAK_PAYING successes resets it,
so that an agent keeps its trials if only a few of its tasks fail or make calls.

While trials are on, the agent takes GROUP_MAX tasks ahead. If those then turn out to be slow, they
would keep other senders waiting, so `on_end` lets the agent put them back into the node's queue.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_audit import AgentAudit
from sandbox.agents.agent_context import AgentContext
from sandbox.agents.attempt import Attempt
from sandbox.agents.pauses import Pauses
from sandbox.agents.pool import Lease, WorkerPool
from sandbox.agents.task_queue import TaskQueue
from sandbox.agents.worker_lease import WorkerLease
from sandbox.agents.worker_session import EXPIRED, outcome_of_result, task_json
from sandbox.capabilities.task import WriteLog
from sandbox.errors import AgentUnavailable, ProtocolBroken, WorkerLost
from sandbox.gate import read_request
from sandbox.hostcall import (
    TRIAL_FUEL,
    TRIAL_LINE_BYTES_MAX,
    TRIAL_LINES_MAX,
    Call,
    GuestReturned,
    Run,
)
from sandbox.pacing.signal import Signal
from sandbox.ports import AttemptCompleted, Outcome, TaskRun
from sandbox.runtimes.wasm.forks import ForkedWorker

GROUP_MAX: Final = 64
GROUP_BYTES_MAX: Final = 64 << 10  # the socket holds a whole group, so the node never blocks
# The expected fuel of a group, about 25 ms. Heavier tasks form several, which run in parallel.
GROUP_FUEL: Final = 100_000_000
GROUP_S_MAX: Final = 10.0  # fuel does not bound the time of an instruction that copies memory
TASK_S_MIN: Final = 0.000_3  # with its restore; the node does not look for results any sooner
STREAK_MIN: Final = 2
STREAK_MAX: Final = 1_024
# This many successes save about what the end of the trials costs: a fork, and the tasks put back.
STREAK_PAYING: Final = 16
# A task that a pool has assigned cannot move, so old successes must not attract a whole group.
OFFER_S: Final = 10.0


def may_have_trials(spec: AgentSpec) -> bool:
    has_guard = spec.workspace or spec.postgres or spec.filesystem_mounted
    return spec.is_own_python and not (spec.is_native or has_guard)


@dataclass(slots=True, eq=False)
class TaskTrial:
    """One task's place in a group, and the outcome of its trial."""

    task: TaskRun
    outcome: Outcome | None = None  # None if the task needs an attempt
    group: trio.CancelScope | None = None  # set once the task is part of a group


@dataclass(eq=False, repr=False)
class TaskTrials:
    """Decides when one agent's tasks are tried, and runs their groups."""

    agent_context: AgentContext
    pool: WorkerPool
    queue: TaskQueue
    audit: AgentAudit
    pauses: Pauses
    on_end: Callable[[], None]

    def __post_init__(self) -> None:
        self.groups: dict[trio.CancelScope, str] = {}  # the running ones, with their requesters
        self._group_ended = Signal()
        self._node = self.agent_context.host_context
        self._trials: dict[bytes, TaskTrial] = {}
        self._open: dict[str, list[TaskTrial]] = {}  # by requester, the trials that others may join
        self._last_fuel = 0
        self._streak = 0
        self._needed = STREAK_MIN
        self._succeeded_s = -math.inf

    @property
    def are_on(self) -> bool:
        # A node crash must be attributed to one task.
        return self._streak >= self._needed and not self._node.ports.memory.has_crash_suspects

    @property
    def are_recent(self) -> bool:
        return self.are_on and trio.current_time() < self._succeeded_s + OFFER_S

    def note_attempt(self, worker_lease: WorkerLease, outcome: object) -> None:
        """Count an ordinary attempt toward the streak, or end the streak."""
        worker = worker_lease.process
        has_fork = isinstance(worker, ForkedWorker) and worker.has_fork and worker.begins_with_key
        fuel = worker_lease.session.task_fuel
        is_plain = worker_lease.attempt.has_only_logged and isinstance(outcome, AttemptCompleted)
        if (
            has_fork
            and is_plain
            and fuel <= TRIAL_FUEL
            and may_have_trials(self.agent_context.spec)
        ):
            self._note_success(fuel)
        else:
            self.end()

    def _note_success(self, fuel: int) -> None:
        self._last_fuel = fuel
        self._streak += 1
        self._succeeded_s = trio.current_time()

    def end(self) -> None:
        """Stop the running groups, and try no task until there is a new streak."""
        was_on = self.are_on
        has_paid = self._streak >= self._needed + STREAK_PAYING
        self._streak = 0
        self._open.clear()
        for group in self.groups:
            group.cancel()
        if was_on:
            self._needed = STREAK_MIN if has_paid else min(2 * self._needed, STREAK_MAX)
            self.on_end()

    def cancel(self, task_id: bytes) -> None:
        if (trial := self._trials.get(task_id)) and trial.group in self.groups:
            self.end()

    async def run(self, task: TaskRun, whose: str) -> Outcome | None:
        """Try a new task of the requester `whose`, in a fork that only runs its tasks.

        Return None if the task needs an attempt. A cancellation ends the wait.
        """
        trial = self._trials[task.id] = TaskTrial(task)
        waiting = self._open.setdefault(whose, [])
        waiting.append(trial)
        try:
            with self.queue.waiting(task.id):
                # This is a checkpoint, so the tasks of the same commit arrive meanwhile.
                await self.queue.slots.ask(task.id).wait()
                while trial.group is None and self._should_gather(whose, waiting):
                    await self._group_ended.watch().wait()
                if trial.group is not None:  # another task has taken it along, and will wake it
                    await trio.sleep_forever()
            may_run = not (self.pauses.is_paused or self.queue.is_cancelled(task.id))
            if trial.group is None and self.are_on and may_run:
                await self._lead(self._take_group(trial, waiting), whose)
        finally:
            del self._trials[task.id]
            if trial in waiting:
                waiting.remove(trial)
            if not waiting and self._open.get(whose) is waiting:
                del self._open[whose]
        return trial.outcome

    def _should_gather(self, whose: str, waiting: list[TaskTrial]) -> bool:
        """Return whether the requester's fork is busy, and `waiting` is not worth a second one."""
        return whose in self.groups.values() and len(waiting) * self._last_fuel < TRIAL_FUEL

    def _take_group(self, leader: TaskTrial, waiting: list[TaskTrial]) -> list[TaskTrial]:
        """Remove the leader and the oldest other tasks that fit from `waiting`."""
        count_max = min(GROUP_MAX, GROUP_FUEL // max(1, self._last_fuel))
        waiting.remove(leader)
        group = [leader]
        size_bytes = size_of(leader.task)
        while waiting and len(group) < count_max:
            size_bytes += size_of(waiting[0].task)
            if size_bytes > GROUP_BYTES_MAX:
                break
            trial = waiting.pop(0)
            if not self.queue.is_cancelled(trial.task.id):
                group.append(trial)
        return group

    async def _lead(self, group: list[TaskTrial], whose: str) -> None:
        """Run a group in the slot of its first task."""
        slots = self.queue.slots
        scope = trio.CancelScope()
        for trial in reversed(group):  # or a slot would pass through all the others
            trial.group = scope
            if trial is not group[0]:
                slots.give_back(trial.task.id)
        self.groups[scope] = whose
        try:
            with scope, suppress(AgentUnavailable):
                await self.agent_context.share.settle()
                await self._run_group(await self.pool.lease(whose), group, scope)
        finally:
            del self.groups[scope]
            self._group_ended.notify()
            untried = [trial.task.id for trial in group if trial.outcome is None]
            for task_id in untried:
                if task_id in self.queue.intents:  # it is still ahead of those that came later
                    slots.ask(task_id, is_urgent=True)
            if untried:
                self.end()
            for trial in group:
                self.queue.wake(trial.task.id)

    async def _run_group(
        self, lease: Lease, group: list[TaskTrial], scope: trio.CancelScope
    ) -> None:
        """Give an outcome to each task, up to the first one that needs an attempt."""
        worker = lease.worker
        began_s = trio.current_time()
        trial = group[0]
        try:
            if not (isinstance(worker, ForkedWorker) and worker.begins_with_key):
                return
            with trio.move_on_after(min(GROUP_S_MAX, self.agent_context.spec.wall_clock_s)):
                await worker.send(*map(self._frame, group))
                for done, trial in enumerate(group):
                    # The fork writes each result at once, so that a crash points to one task. But
                    # waking for each result would cost a tenth of the task.
                    if done < len(group) - 1 and not worker.has_unread:
                        await trio.sleep((len(group) - done) * TASK_S_MIN)
                    found = await _read_result(worker)
                    if not found or scope.cancel_called or not self._complete(trial, lease, *found):
                        break
        except WorkerLost as lost:
            worker.kill()
            how = await worker.wait()
            if how.violation:
                self.audit.violated(f"{lost}: {how}", f"{lost}: {how}", trial.task)
        except ProtocolBroken:
            pass  # the task's attempt reports it
        finally:
            self.agent_context.usage.run_s += trio.current_time() - began_s
            lease.served += len(group) - 1
            self.pool.give_back(lease, is_reusable=group[-1].outcome is not None)

    def _frame(self, trial: TaskTrial) -> Run:
        task = trial.task
        key = self.agent_context.key_of(task)
        return Run(
            self.pool.limits, task_json(task), task.allows_large_uploads, is_trial=True, key=key
        )

    def _complete(
        self, trial: TaskTrial, lease: Lease, lines: list[WriteLog], end: GuestReturned
    ) -> bool:
        """Record a trial as an attempt would have. Return False if it needs an attempt instead."""
        outcome = outcome_of_result(end.text)
        if lease.image is not self.pool.image or not isinstance(outcome, AttemptCompleted):
            return False
        attempt = Attempt(self.agent_context, trial.task, lease.image.cid)  # labels the task
        if not attempt.take_key():  # the gate would refuse the log calls too
            return False
        usage = self.agent_context.usage
        usage.add_fuel(end.fuel_used)
        for line in lines:
            usage.calls[line.name] += 1
            with self.agent_context.share:
                attempt.context.log(line.level, line.text)
        parts = outcome.parts_json
        is_expired = attempt.context.left_s() <= 0
        trial.outcome = (
            EXPIRED if is_expired else AttemptCompleted(parts, attempt.trace(("ok", parts)))
        )
        self.queue.ahead.pop(trial.task.id, None)
        self._note_success(end.task_fuel)
        return True


def size_of(task: TaskRun) -> int:
    return len(task.message_json.encode())


async def _read_result(worker: ForkedWorker) -> tuple[list[WriteLog], GuestReturned] | None:
    """Return the log calls and the result of the worker's next trial, or None if it has failed."""
    lines: list[WriteLog] = []
    while isinstance(frame := await worker.receive(), Call):
        fits = len(lines) < TRIAL_LINES_MAX and frame.size <= TRIAL_LINE_BYTES_MAX
        line = read_request(frame).call if fits and frame.function == WriteLog.name else None
        if not isinstance(line, WriteLog):
            return None
        lines.append(line)
    return (lines, frame) if isinstance(frame, GuestReturned) and frame.ok else None

"""The lifecycle of one agent: its code, its workers, and its owner's commands.

    starting ─ prepared, admitted, a worker is ready ─▶ ready ◀─ delay over ─┐
        │                                       ├─ worker failed ─▶ backing off
        │ image not admitted, `stop`            │                      │ too often
        ├───────────▶ held ── `start` ──▶ starting                      │
        ├─ invalid agent, no jail ──────────────┼──────────────────────┤
        ▼                                       ▼ jail violation       ▼
     stopped (why)  ◀───────────────────────────┴──────────────────────┘ ── `start` ──▶ starting

A guest error fails the task, not the agent. A task whose worker is killed externally is retried.
Repeated worker failures stop the agent, and a jail violation stops it immediately.

While an agent is held (paused), its tasks wait. If it stopped because of an error, they fail with
that error. A task that has already started keeps its version of the code, so it continues even
while the agent's files are unapproved or unusable. `pauses.py` names these states, and
`agent_tasks.py` runs the tasks.

The node keeps a copy of a Python agent's approved code. If its files differ from that code, it goes
on serving the copy, so that a `git pull` followed by a reboot is not an outage.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_audit import AgentAudit
from sandbox.agents.agent_context import AgentContext, Usage
from sandbox.agents.agent_status import AgentStatus, Condition, resident_bytes
from sandbox.agents.agent_tasks import ATTEMPTS_MAX, AgentTasks
from sandbox.agents.cleanup import CANCEL_GRACE_S
from sandbox.agents.pauses import Hold, PausedTasks, Pauses, StopCause
from sandbox.agents.pool import WorkerPool
from sandbox.agents.replay import Replayed, rerun
from sandbox.agents.trace import Trace
from sandbox.agents.worker_session import KillReason
from sandbox.errors import (
    AgentUnavailable,
    AuditUnavailable,
    InvalidAgent,
    ModuleRefused,
    first_of,
)
from sandbox.pacing import drain
from sandbox.pacing.backoff import Backoff
from sandbox.ports import (
    ModuleProblem,
    Outcome,
    TaskRun,
)
from sandbox.postgres.errors import DatabaseFailure
from sandbox.runtimes.base import (
    CodePort,
    Image,
    Runtime,
    StartFailed,
)

__all__ = ["ATTEMPTS_MAX", "CANCEL_GRACE_S", "Agent", "AgentStatus", "Condition", "Usage"]

# The delay before retrying a start that could not be written to the audit log. It doubles each
# time, because a start may involve compilation.
RETRY_S = 5.0
RETRY_S_MAX = 120.0


class Agent:
    """Runs one agent: queues its tasks and manages its worker processes.

    Nothing starts until `run` is called.
    """

    def __init__(
        self,
        spec: AgentSpec,
        agent_context: AgentContext,
        runtime: Runtime,
        codes: CodePort | None = None,
    ) -> None:
        self.spec = spec
        self._codes = codes
        if codes is not None:
            agent_context.narrowed = codes.narrowed
        self._agent_context = agent_context
        self._ports = agent_context.host_context.ports
        self._runtime = runtime
        self.usage: Usage = agent_context.usage
        self._audit = audit = AgentAudit(agent_context, self.stop)
        self._pool = WorkerPool(
            spec, runtime, stop=self.stop, violated=audit.violated, lost=audit.worker_lost
        )
        self.on_room: Callable[[], None] = lambda: None  # called when `task_slots` grows
        self._pauses = Pauses()
        self.tasks = AgentTasks(
            spec,
            agent_context,
            self._pool,
            pauses=self._pauses,
            audit=audit,
            codes=codes,
            on_room=lambda: self.on_room(),  # noqa: PLW0108 - the supervisor replaces it
        )
        self.sessions = self.tasks.sessions
        self.module_problem: ModuleProblem | None = None  # the reason why its component may not run
        self._failed_starts = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep a worker process ready for the agent's next task, until cancelled.

        Calls `task_status.started()` after comparing the agent's files with the approved version.
        """
        try:
            await self._check_files()
            task_status.started()
            while not self._pauses.is_node_stopping:
                if self._pauses.is_paused:  # until `start` or `change`
                    with trio.move_on_at(self._pauses.retry_at_s):
                        await self._pauses.changed.watch().wait()
                    if self._pauses.retry_at_s <= trio.current_time():
                        self.try_again()
                else:
                    await self._serve()
                await self._check_files()
        finally:
            self._pool.close()

    async def _check_files(self) -> None:
        """Pause the agent if its files differ from the version that the owner approved."""
        if self._pauses.is_paused:
            return
        try:
            cid = await self._runtime.cid(self.spec)
            note = ""
            if self.spec.command and self._ports.modules.changed(self.spec, cid):
                from sandbox.runtimes.native.bytecode import bytecode_note

                note = await trio.to_thread.run_sync(bytecode_note, Path(self.spec.source))
            problem = self._ports.modules.changed(self.spec, cid)  # it may be approved by now
        except InvalidAgent, OSError, AuditUnavailable:
            return  # `_serve` will hit the same error and report it
        if problem is None:
            return
        with contextlib.suppress(AuditUnavailable):
            # If the copy turns out to be lost, `_admit` refuses the files instead.
            if self._codes is not None and self._ports.modules.fallback_cid(self.spec):
                return
        self._refuse(replace(problem, why=f"{problem.why}; {note}") if note else problem)

    async def _serve(self) -> None:
        """Run the agent until it is paused, stopped or reconfigured."""
        try:
            self._admit(await self._prepare())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._end_of_service, nursery.cancel_scope, self.spec)
                nursery.start_soon(self._pool.stop_when_idle)
                nursery.start_soon(self._pool.end_idle_forks)
                await self._pool.keep_standby_worker()
        except* AgentUnavailable:
            pass  # the status and every task already report the reason
        except* (InvalidAgent, OSError) as failures:  # the files can change or vanish at any time
            self.stop(str(first_of(failures)))
        finally:
            self._pool.close()

    async def _end_of_service(self, scope: trio.CancelScope, spec: AgentSpec) -> None:
        while not self._pauses.is_paused and self.spec is spec:
            await self._pauses.changed.watch().wait()
        scope.cancel()

    @property
    def module_cid(self) -> str:
        return self._agent_context.module_cid

    def calls_left(self) -> dict[str, float]:
        """Return how many calls each capability with a rate limit may make now."""
        rates = self._agent_context.rates.items()
        return {capability.value: bucket.left(trio.current_time()) for capability, bucket in rates}

    # The agent's tasks. `AgentTasks` documents these.

    async def run_task(self, task: TaskRun, *, is_begun: bool = False) -> Outcome:
        return await self.tasks.run(task, is_begun=is_begun)

    def cancel(self, task_id: bytes) -> bool:
        return self.tasks.cancel(task_id)

    def storing(self, task_id: bytes) -> contextlib.AbstractContextManager[None]:
        return self.tasks.storing(task_id)

    def ahead_of(self, task_id: bytes) -> list[bytes]:
        return self.tasks.ahead_of(task_id)

    def holds_turn(self, task_id: bytes) -> bool:
        return self.tasks.holds_turn(task_id)

    def blocks_others(self, task_id: bytes) -> bool:
        return self.tasks.blocks_others(task_id)

    @property
    def capacity(self) -> int:
        return self.tasks.capacity

    @property
    def task_slots(self) -> int:
        return self.tasks.task_slots

    @property
    def waiting(self) -> list[bytes]:
        return self.tasks.waiting

    @property
    def is_busy(self) -> bool:
        return self.tasks.is_busy

    # Commands from the owner and the supervisor.

    def stop(self, why: str, *, node_stops: bool = False) -> None:
        """Stop the agent and kill its workers, without waiting."""
        self._stop(why, StopCause.NODE_STOPS if node_stops else StopCause.FAILED)

    def bar(self, why: str) -> None:
        """Like `stop`, but also refuse to start or compile the agent until the node restarts."""
        self._stop(why, StopCause.BARRED)

    def _stop(self, why: str, cause: StopCause) -> None:
        node_stops = cause is StopCause.NODE_STOPS
        if not (node_stops or self._pauses.stop):
            self._ports.log.note("agent.stopped", agent=self.spec.name, why=why)
        self._pauses.add_stop(why, cause)
        self.tasks.batches.release()  # the node may exit before the next batch
        self._end_sessions(KillReason.NODE_STOPS if node_stops else KillReason.AGENT_STOPPED)

    def hold(self, why: str, *, hint: str = "") -> None:
        """Pause the agent until `start` is called.

        Its running and queued tasks wait, whereas `stop` fails them.
        """
        self.module_problem = None  # otherwise `try_again` would lift this hold
        self._pauses.set_hold(Hold(why, hint))
        self._end_sessions(KillReason.RESTARTED)

    def _refuse(self, problem: ModuleProblem) -> None:
        # The owner may have stopped the agent while its code was read. `try_again` lifts a refusal,
        # so a refusal must not replace that hold. The code is checked again after `start`.
        is_held = self._pauses.hold is not None and self.module_problem is None
        with self._losing_code():
            if not is_held:
                self.hold(problem.why, hint=problem.hint)
                self.module_problem = problem

    @contextlib.contextmanager
    def _losing_code(self) -> Iterator[None]:
        """Let started tasks finish on their old code while the `with` block pauses the agent.

        Use this when the block pauses or stops the agent because its current code cannot run.
        Started tasks are paused as well if the agent was already paused, or if the code change
        cannot be stored.
        """
        paused_tasks = PausedTasks.ALL if self._pauses.is_paused else PausedTasks.NEW
        yield
        with contextlib.suppress(AuditUnavailable):  # on failure, they pause with the rest
            self._change_code(None)
            self._pauses.paused_tasks = paused_tasks

    def _change_code(self, image: Image | None) -> None:
        if self._codes is not None:
            self._codes.change(self.spec, image, waiting=self.waiting)

    def start(self) -> None:
        """Restart a stopped or paused agent, and reset its failure count.

        An agent that was disabled with `bar` stays stopped.
        """
        self._pauses.hold = None
        self.try_again()

    def try_again(self) -> None:
        """Start the agent if an error stopped it, but not if its owner paused it."""
        if self._pauses.is_final:
            return
        if self.module_problem is not None:
            self.module_problem = None
            self._pauses.hold = None
        self._pauses.lift_stop()
        self._pool.forget_failures()
        self._pauses.changed.notify()

    def change(self, spec: AgentSpec) -> None:
        """Apply a new configuration.

        Running tasks finish under their original rules, but cannot use a revoked permission.
        """
        self.spec = spec
        self._agent_context.change(spec)
        self._pool.close()  # the next tasks wait for workers with the new code and limits
        self._pool.change(spec)
        self.tasks.change(spec)
        self.usage.reset_failures(trio.current_time())
        self.try_again()

    def restart(self) -> None:
        """Replace all of the agent's worker processes immediately.

        Running tasks start over, and reuse the stored results of their earlier host calls.
        """
        self._pool.kill_idle_workers()
        self._end_sessions(KillReason.RESTARTED)

    async def restart_in_order(self, on_restart: Callable[[], None]) -> None:
        """Restart the agent once its in-flight external calls have finished.

        The restart is skipped if the agent is stopped in the meantime.
        """
        acts = self._ports.acts
        was_paused = self._pauses.is_paused
        earlier_hold = self._pauses.hold
        with acts.draining(self.spec.name):
            if what := acts.describe(self.spec.name):
                self._ports.log.note("agent.draining", agent=self.spec.name, waits_for=what)
            with trio.move_on_after(drain.DRAIN_S):
                await acts.wait_arrived(self.spec.name)
            if (was_paused and self._pauses.hold is earlier_hold) or not self._pauses.is_paused:
                on_restart()
                self.restart()
                self.start()

    async def reload(self, *, approved: str | None = None) -> str:
        """Load the current files and return their CID, which must match `approved` if given.

        Running tasks finish in their old workers. If this fails, the agent keeps running unchanged.
        An agent that was paused with `hold` stays paused.

        Raises:
            ModuleRefused: The file is not approved.
            InvalidAgent, StartFailed, OSError: The file is not a valid agent.
            AgentUnavailable: The agent was disabled with `bar`, or the node is stopping.
        """
        spec = self.spec
        if self._pauses.is_final:
            raise AgentUnavailable(spec.name, why=self._pauses.why)
        self._check_approved(await self._runtime.cid(spec), approved)
        image = await self._runtime.prepare(spec)
        cid = image.cid
        try:
            if self.spec is not spec:
                raise ModuleRefused(
                    spec.name, why="its configuration changed during the reload; try again"
                )
            self._check_approved(cid, approved)  # check again: the file may have changed
            self._approve(cid, approved)
        except ModuleRefused, AuditUnavailable:
            image.close()
            raise
        self.usage.reset_failures(trio.current_time())
        if self._pauses.is_paused:
            image.close()
            self.try_again()
        else:
            self._pool.forget_failures()
            self._pool.end_pause()
            self._admit(image)
        return cid

    def _check_approved(self, cid: str, approved: str | None) -> None:
        if approved is not None and approved != cid:
            raise ModuleRefused(self.spec.name, why=f"its file has CID {cid}, not {approved}")
        if approved is not None and not self.spec.is_pinned:
            return
        problem = self._ports.modules.changed(self.spec, cid)
        if problem is not None:
            raise ModuleRefused(self.spec.name, why=problem.why, hint=problem.hint)

    def _approve(self, cid: str, approved: str | None) -> None:
        modules = self._ports.modules
        if approved is not None and not self.spec.is_pinned:
            modules.approve(self.spec.name, cid)
        else:
            modules.problem(self.spec, cid)  # trust on first use: approves a new agent's component

    async def replay(self, trace: Trace) -> Replayed:
        """Replay a finished task from its trace in a fresh worker, without side effects.

        Raises:
            AgentUnavailable: The agent is not running.
        """
        if self._pauses.is_paused:
            raise AgentUnavailable(self.spec.name, why=self._pauses.why)
        lease = await self._pool.lease(f"a replay of {trace.task_id.hex()}")
        try:
            return await rerun(lease.worker, self._agent_context, trace, self._pool.limits)
        finally:
            self._pool.give_back(lease, is_reusable=False)

    def _end_sessions(self, ending: KillReason) -> None:
        self.tasks.interrupt(ending)
        if self._pool.processes is not None:
            self._pool.processes.retire()
        self._pool.kill_idle_workers()
        self._pool.end_pause()
        self._pauses.changed.notify()

    @property
    def login_failures(self) -> dict[str, DatabaseFailure]:
        """The failure of the latest login, for each database whose latest login failed."""
        return self._agent_context.postgres.failures if self.spec.postgres else {}

    @property
    def condition(self) -> Condition:
        if self._pauses.is_paused:
            return Condition.STOPPED
        if self._pool.is_pausing:
            return Condition.BACKING_OFF
        if self._pool.processes is not None:
            return Condition.STARTING if self._pool.processes.starting else Condition.READY
        is_ready = (
            self._pool.idle or self._pool.is_resting or self.sessions or self.tasks.trials.groups
        )
        return Condition.READY if is_ready else Condition.STARTING

    @property
    def status(self) -> AgentStatus:
        condition = self.condition
        error = self._pool.error if condition != Condition.READY else ""
        image = self._pool.image
        status = AgentStatus(
            name=self.spec.name,
            condition=condition,
            why=self._pauses.why or error,
            workers=self._pool.idle + self.tasks.processes,
            running=len(self.sessions),
            waiting=len(self.waiting),
            restarts=self._pool.restarts,
            cid=image.cid if image else "",
            memory_bytes=resident_bytes(self._pool.pids()),
            usage=self.usage,
            hint=self._pauses.hint,
        )
        if (processes := self._pool.processes) is None:
            return status
        return replace(
            status,
            why=status.why or processes.starting,
            workers=len(processes.pids()),
            queue_reason=processes.queue_reason,
            import_failure=processes.import_failure,
            schema_problem=processes.schema_problem,
        )

    # Loading the agent's code.

    def _admit(self, image: Image) -> None:
        """Make `image` the code for new workers, if the owner has approved that code.

        The change only takes effect once it is recorded in the audit log.

        Raises:
            AgentUnavailable: The image was not accepted, and the agent is paused or stopped.
        """
        is_approved = False
        try:
            problem = self._ports.modules.problem(self.spec, image.cid)
            if problem is None:
                is_approved = True
                self._audit.admitted(image.contents)
                self._change_code(image)
                self._failed_starts = 0
            else:
                self._refuse(problem)
        except AuditUnavailable as unavailable:
            if not self._pauses.is_paused:
                self._failed_starts += 1
                retry_s = Backoff(RETRY_S, RETRY_S_MAX, jitter=0).pause_s(self._failed_starts)
                why = f"{unavailable}; retrying in {retry_s:g} s"
                if is_approved:
                    self.stop(why)
                else:
                    self._refuse(ModuleProblem(why))
                self._pauses.retry_at_s = trio.current_time() + retry_s
        if self._pauses.is_paused:
            image.close()
            raise AgentUnavailable(self.spec.name, why=self._pauses.why)
        self._agent_context.module_cid = image.cid
        self._pool.take_image(image)
        self._pauses.changed.notify()

    async def _approved_copy(self, spec: AgentSpec) -> Image | None:
        """Return the stored copy of the approved code, if the agent's files no longer match it."""
        with contextlib.suppress(InvalidAgent, OSError, AuditUnavailable):
            approved = self._ports.modules.fallback_cid(spec)
            if approved is None or self._codes is None:
                return None
            with contextlib.suppress(InvalidAgent, OSError):  # unreadable files differ too
                if await self._runtime.cid(spec) == approved:
                    return None
            return await self._codes.copy_of(spec, approved)
        return None

    async def _prepare(self) -> Image:
        while True:
            await self._pool.pause()
            if self._pauses.is_paused:
                raise AgentUnavailable(self.spec.name, why=self._pauses.why)
            spec = self.spec
            error = ""
            try:
                image = await self._approved_copy(spec) or await self._runtime.prepare(spec)
                if self.spec is spec:
                    return image
                image.close()
            except StartFailed as failure:
                self._pool.count_failure(str(failure))
            except InvalidAgent as failure:
                error = str(failure)
            except OSError as failure:
                error = f"{spec.path}: {(failure.strerror or 'unreadable').lower()}"
            if error and self.spec is spec:
                with self._losing_code():
                    self.stop(error)

"""Manages a node's agents: adds and removes them, dispatches tasks, and stops them together."""

import contextlib
from collections.abc import Callable, Sequence
from typing import NoReturn

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent import Agent, AgentStatus, Condition
from sandbox.agents.agent_context import AgentContext, HostContext
from sandbox.errors import AuditUnavailable, UnknownAgent
from sandbox.pacing import drain
from sandbox.pacing.signal import Signal
from sandbox.ports import AttemptFailed, AttemptInterrupted, Outcome, TaskRun
from sandbox.runtimes.base import CodePort, Runtime

FLUSH_S = 1.1  # interval for flushing audit records, which are coalesced for one second


class Supervisor:
    """Runs all agents. Start it with ``await nursery.start(supervisor.run)``.

    For `capacity`, `task_slots` and `blocks_others`, see the `Agent` members of the same names.

    Args:
        codes: Keeps the code that each task started with, so that retries run the same version. If
            None, every attempt uses the latest code.
        refusal: Why no agent may start on this host (the jail is unavailable), or None.
    """

    def __init__(
        self,
        agents: Sequence[AgentSpec],
        *,
        host_context: HostContext,
        runtime: Runtime,
        refusal: str | None = None,
        codes: CodePort | None = None,
    ) -> None:
        assert len({spec.name for spec in agents}) == len(agents), "agents have distinct names"
        self._specs = tuple(agents)
        self._host_context = host_context
        self._runtime = runtime
        self._refusal = refusal
        self._codes = codes
        self._runners: dict[str, Agent] = {}
        self._contexts: list[AgentContext] = []
        self._nursery: trio.Nursery | None = None
        self._scopes: dict[str, trio.CancelScope] = {}  # one per running agent
        self._stopped_why: str | None = None
        self._held_why: dict[str, str] = {}  # by agent
        # Called when an agent's `task_slots` grows.
        self.on_room: Callable[[str], None] = lambda _agent: None
        self._ran = Signal()  # a task has run since the last write of audit records

    @property
    def acts(self) -> drain.OpenActs:
        """The in-flight external calls that a graceful shutdown waits for."""
        return self._host_context.ports.acts

    def hold_all(self, why: str) -> None:
        """Keep all agents paused until the owner starts them. Call this before `run`.

        `why` is the reason that each agent's status shows.
        """
        for spec in self._specs:
            self.hold_at_start(spec.name, why)

    def hold_at_start(self, agent: str, why: str) -> None:
        """Like `hold_all`, for one agent. If it is held twice, the first reason stays."""
        self._held_why.setdefault(agent, why)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Run the agents until cancelled; then stop all of them."""
        for spec in self._specs:
            self._construct(spec)
            if why := self._held_why.get(spec.name):
                hint = f"akshi-node agents start {spec.name}"
                self._runners[spec.name].hold(why, hint=hint)
        try:
            with self._host_context.deadlines.running():
                async with trio.open_nursery() as nursery:
                    self._nursery = nursery
                    async with trio.open_nursery() as starting:
                        for runner in self._runners.values():
                            if self._refusal is None:
                                starting.start_soon(nursery.start, self._run_agent, runner)
                            else:
                                runner.bar(self._refusal)
                    task_status.started()
                    await self._write_audit()
        finally:
            self.stop_now("the node is stopping")
            self._close_audit(self._contexts)
        raise AssertionError("unreachable: audit records are written until cancelled")

    def _construct(self, spec: AgentSpec) -> Agent:
        agent_context = self._host_context.agent_context(spec)
        self._contexts.append(agent_context)
        runner = self._runners[spec.name] = Agent(spec, agent_context, self._runtime, self._codes)
        runner.on_room = lambda: self.on_room(spec.name)
        return runner

    async def add(self, spec: AgentSpec) -> None:
        """Add and start an agent, or reconfigure an existing one with `Agent.change`."""
        assert self._nursery is not None, "agents are added while the node runs"
        runner = self._runners.get(spec.name)
        if runner is not None:
            runner.change(spec)
        else:
            runner = self._construct(spec)
            if self._refusal is None:
                await self._nursery.start(self._run_agent, runner)
        if self._refusal is not None:
            runner.bar(self._refusal)

    async def _run_agent(self, runner: Agent, *, task_status: trio.TaskStatus[None]) -> None:
        with trio.CancelScope() as self._scopes[runner.spec.name]:
            await runner.run(task_status=task_status)

    def remove(self, name: str, why: str) -> None:
        """Stop and remove an agent. Its tasks fail with `why`."""
        runner = self._runners.pop(name, None)
        if runner is None:
            return
        runner.stop(why)
        runner.tasks.draft.replace(None)
        if scope := self._scopes.pop(name, None):
            scope.cancel()
        gone = [context for context in self._contexts if context.spec.name == name]
        self._contexts = [context for context in self._contexts if context.spec.name != name]
        self._close_audit(gone)

    async def run_task(self, task: TaskRun, *, is_begun: bool = False) -> Outcome:
        """Run a task in its agent once a worker is free, and return its outcome.

        `is_begun` means that the caller has already stored the task as running.

        Raises:
            AgentBusy: The agent's queue is full.
        """
        if self._stopped_why is not None:
            return AttemptInterrupted(self._stopped_why)
        self._ran.notify()
        try:
            if runner := self._runners.get(task.agent):
                return await runner.run_task(task, is_begun=is_begun)
            return AttemptFailed("agent-stopped", f"no agent {task.agent} on this node")
        finally:
            self._ran.notify()

    def cancel(self, task_id: bytes) -> bool:
        """Cancel a task, and kill its worker if it is still running after a grace period.

        Return False if no agent has the task.
        """
        return any(runner.cancel(task_id) for runner in self._runners.values())

    def stop_now(self, why: str = "the node is stopping") -> None:
        """Stop all agents and refuse all their calls before this returns, without blocking.

        Running tasks end as `AttemptInterrupted` and get another attempt after the next start.
        """
        if self._stopped_why is None:
            self._stopped_why = why
        self._host_context.stop(why)
        for runner in self._runners.values():
            runner.stop(why, node_stops=True)
        self._runtime.kill_all()

    async def wait_stopped(self) -> None:
        """Wait for the processes killed by `stop_now` to exit, which takes a few milliseconds."""
        await self._runtime.wait_killed()

    def capacity(self, agent: str) -> int:
        runner = self._runners.get(agent)
        return 0 if runner is None else runner.capacity

    def task_slots(self, agent: str) -> int:
        runner = self._runners.get(agent)
        return 0 if runner is None else runner.task_slots

    def storing(self, agent: str, task_id: bytes) -> contextlib.AbstractContextManager[None]:
        """Return a context manager that delays releasing the task's lock on the agent's data.

        Wrap it around both `run_task` and the commit of the task's outcome, so that the next task
        only gets the lock after that commit.
        """
        runner = self._runners.get(agent)
        return contextlib.nullcontext() if runner is None else runner.storing(task_id)

    def blocks_others(self, task_id: bytes) -> bool:
        return any(runner.blocks_others(task_id) for runner in self._runners.values())

    def holds_turn(self, task_id: bytes) -> bool:
        return any(runner.holds_turn(task_id) for runner in self._runners.values())

    def is_ready(self, agent: str) -> bool:
        """Return whether the agent is ready to run tasks.

        An agent whose worker processes were stopped for inactivity counts as ready.
        """
        runner = self._runners.get(agent)
        return runner is not None and runner.condition is Condition.READY

    def waiting(self) -> list[bytes]:
        """Return the tasks passed to `run_task` that are not yet running in a worker."""
        return [task_id for runner in self._runners.values() for task_id in runner.waiting]

    def conditions(self) -> dict[str, Condition]:
        return {name: runner.condition for name, runner in self._runners.items()}

    def status(self) -> list[AgentStatus]:
        """Return the status of every agent, sorted by name. This reads /proc for each process."""
        return [self._runners[name].status for name in sorted(self._runners)]

    def agent(self, name: str) -> Agent:
        """Return the agent called `name`. Raises UnknownAgent if there is none."""
        runner = self._runners.get(name)
        if runner is None:
            raise UnknownAgent(name)
        return runner

    async def _write_audit(self) -> NoReturn:
        """Periodically flush coalesced audit records during and just after task activity."""
        while True:
            await self._ran.wait()
            if any(runner.is_busy for runner in self._runners.values()):
                self._ran.notify()
            await trio.sleep(FLUSH_S)
            self._flush_audit()

    def _flush_audit(self) -> None:
        now_ms = self._host_context.wall_ms()
        for agent_context in self._contexts:
            try:
                agent_context.audit_writer.flush(now_ms)
            except AuditUnavailable as unavailable:
                self._host_context.ports.log.note("audit.unavailable", why=str(unavailable))

    def _close_audit(self, contexts: Sequence[AgentContext]) -> None:
        for agent_context in contexts:
            try:
                agent_context.audit_writer.close()
            except AuditUnavailable as unavailable:
                self._host_context.ports.log.note("audit.unavailable", why=str(unavailable))

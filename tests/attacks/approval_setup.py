"""The real gate and approval service, with guests whose calls a test makes."""

import itertools
from dataclasses import replace

import trio
import trio.testing

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.attempt import Attempt
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.ports import TaskRun
from sandbox.rules.approvals import Approval, ApprovalRule, ApprovalState
from tests.akshi_mesh.features.approvals.local_world import ME, World
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task

APPEND = ("journal.append", "tag", "text")
ALWAYS = {Capability.JOURNAL: ApprovalRule("always"), Capability.A2A: ApprovalRule("always")}
HERE = str(ME.did)


class ApprovalSetup:
    """One node with approvals, and guests that make calls."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.node = FakeNode()
        self.world = World(wall_ms=NOW_MS)
        self.approvals = self.world.approvals()

    def restart(self) -> None:
        """Simulate a restart: the store is kept, and in-memory call state is lost."""
        self.approvals = self.world.approvals()

    def guest(self, agent: AgentSpec | None = None, run: TaskRun | None = None) -> Guest:
        host_context = self.node.host_context()
        host_context.ports = replace(host_context.ports, approvals=self.approvals)
        return Guest(
            self, Attempt(host_context.agent_context(agent or spec(approval=ALWAYS)), run or task())
        )

    def pass_ms(self, ms: int) -> None:
        self.world.pass_ms(ms)
        self.node.now_ms += ms

    @property
    def row(self) -> Approval:
        """The only pending approval request."""
        (row,) = [row for row in self.approvals.table.open() if row.state is ApprovalState.PENDING]
        return row

    def say(self, row: Approval, *, approves: bool = True, who: str = HERE) -> Approval:
        return self.approvals.vote(row.id, who, approves=approves, subject=row.subject.hash)

    @property
    def staged(self) -> list[str]:
        return self.node.state.staged


class Guest:
    """Makes calls with consecutive numbers, each in its own trio task."""

    def __init__(self, setup: ApprovalSetup, attempt: Attempt) -> None:
        self._stage = setup
        self._attempt = attempt
        self._numbers = itertools.count()
        self.answers: list[str | Fault] = []
        self._scope = trio.CancelScope()  # the scope of the waiting call

    async def call(self, function: str, *arguments: str | int) -> None:
        """Start a call, and return when it finishes or waits for approval."""
        self._stage.nursery.start_soon(
            self._call, Call.of_guest(next(self._numbers), function, arguments)
        )
        await trio.testing.wait_all_tasks_blocked()

    async def _call(self, call: Call) -> None:
        with trio.CancelScope() as self._scope:
            self.answers.append(await self._attempt.answer(call))

    async def killed(self) -> None:
        self._scope.cancel()
        await trio.testing.wait_all_tasks_blocked()

    async def parked(self) -> None:
        """End the attempt after it has stored the start of its wait."""
        context = self._attempt.context
        with context.storing(list(context.calls.values())):
            pass
        await self.killed()

    @property
    def fault(self) -> Fault:
        fault = self.answers[-1]
        assert isinstance(fault, Fault)
        return fault

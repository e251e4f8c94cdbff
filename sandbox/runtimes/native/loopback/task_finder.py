"""Attribute each HTTP request from a native agent to one of its tasks.

A request belongs to the task in its `akshi-task` header, or to the process's only task. Otherwise
the node cannot tell, and picks the likeliest task to *carry* the request. All tasks in a process
have the same sender and permissions, so the choice affects neither access nor budgets. See
docs/adr/0035-many-tasks-per-native-process.md.

The header of a step's request has the step's ID. Without a header, a request belongs to the only
open step of the only task. If it could be another step's, no task of the process is retried.
"""

from typing import Final

from sandbox.capabilities import named_journals
from sandbox.capabilities.body_store import BodyStore
from sandbox.capabilities.reserved_urls import url_starts_with
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.formats.original import Original
from sandbox.hostcall import Argument
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, HostCalls, OpenCall, RecentWrite
from sandbox.runtimes.native.loopback.server import WaitClosed, WebRequest
from sandbox.runtimes.native.loopback.task_calls import ENDED, ClientCalls
from sandbox.runtimes.native.loopback.tasks import HOST, PATHS, ProgramTask, TaskTable, name_in

CANCELLED_MAX: Final = 1_024  # after this many cancellations, new tasks get a new process
_TASK_SPECIFIC: Final = ("task.", "database.", "journal.", "a2a.")  # these need the exact task


class TaskFinder:
    """Works out which of an agent process's tasks made each of its HTTP requests.

    Attributes:
        is_worn: whether the process should be replaced, because it is still working on a
            cancelled task or has had too many cancellations.
    """

    def __init__(self, table: TaskTable, *, is_runner: bool = False) -> None:
        self.is_worn = False
        self._table = table
        self._cancelled: set[str] = set()
        self._has_named = is_runner
        self._has_unnamed = False

    @property
    def names_tasks(self) -> bool:
        """Whether the agent has made HTTP requests, and all of them carried a task ID header."""
        return self._has_named and not self._has_unnamed

    def reject_future_requests(self, task: ProgramTask) -> None:
        """Reject future HTTP requests that name the cancelled `task`.

        Otherwise they would be attributed to another task.
        """
        self._cancelled.add(task.id)
        self.is_worn |= len(self._cancelled) >= CANCELLED_MAX

    def named_in(self, request: WebRequest) -> ProgramTask | None:
        """Return the task identified by the request's `akshi-task` header, or None."""
        name, blocks = name_in(request)
        task, _ = self._table.find(name)
        if task is not None:
            self._has_named = True
            task.blocks |= blocks
        return task

    def runner_refusal(self, request: WebRequest) -> Fault | None:
        """Return why a library in the runner may not make `request`, or None."""
        # These URLs need no grant, and only the SDK knows whether a model chose them.
        is_for_task = request.host == HOST and request.path.startswith(PATHS)
        if is_for_task or request.host.endswith(f".{HOST}"):
            return Fault(FaultCode.NOT_ALLOWED, "this URL is reserved for the node; use the SDK")
        name, _ = name_in(request)
        if name:
            task, _ = self._table.find(name)
            return None if task and task.is_taken else ENDED
        if not any(task.is_taken for task in self._table.tasks.values()):
            why = "only a task has a network, and an import has none; move this call into answer()"
            return Fault(FaultCode.INVALID, why)
        return None

    def calls_for(self, request: WebRequest) -> HostCalls:
        """Return the object that makes host calls on behalf of the task that sent `request`.

        Raises ActFailed if its task was cancelled.
        """
        if task := self.named_in(request):
            _, step = self._table.find(name_in(request)[0])
            return ClientCalls(task.calls, request.wait_closed, step)
        if name_in(request)[0] in self._cancelled:
            self.is_worn = True
            raise ActFailed(ENDED.code, ENDED.why)
        return _UnnamedCalls(self, request.wait_closed)

    async def wait_candidates(self) -> list[ProgramTask]:
        """Return the tasks that the agent is working on, waiting until there is at least one."""
        table = self._table
        self._has_unnamed |= table.stays.is_set()
        while True:
            found = [
                task
                for task in table.tasks.values()
                if (task.is_taken or not table.stays.is_set()) and not task.is_resting
            ]
            if found:
                return found
            await table.changed.watch().wait()


class _UnnamedCalls(HostCalls):
    """Makes the host calls for a request that does not identify its task."""

    def __init__(self, finder: TaskFinder, wait_closed: WaitClosed | None) -> None:
        self._finder = finder
        self._wait_closed = wait_closed

    async def body_store(self) -> BodyStore | None:
        tasks = await self._finder.wait_candidates()
        return await max(tasks, key=_likelihood).calls.body_store()

    async def recent_writes(self) -> list[list[RecentWrite]]:
        tasks = await self._finder.wait_candidates()
        return [task.calls.writes for task in sorted(tasks, key=_likelihood, reverse=True)]

    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
    ) -> OpenCall:
        async def start_in(task: ProgramTask, step: int | None = None) -> OpenCall:
            calls = ClientCalls(task.calls, self._wait_closed, step)
            return await calls.start(function, *arguments, streams=streams, original=original)

        tasks = await self._finder.wait_candidates()
        if len(tasks) == 1 and len(steps := tasks[0].calls.open_steps) <= 1:
            return await start_in(tasks[0], next(iter(steps), None))
        is_journal = any(
            url_starts_with(first, (named_journals.ORIGIN,)) for first in arguments[:1]
        )
        if is_journal or function.startswith(_TASK_SPECIFIC):
            why = (
                f"{function} needs the header {TASK_HEADER} while tasks overlap; add it, or set "
                "workers = 1"
            )
            raise ActFailed(FaultCode.INVALID, why)
        for task in tasks:
            await _mark(task)
        # Before a crash, this request may already have been recorded under a different task.
        if any(task.calls.has_diverged for task in tasks):
            raise ActFailed(
                FaultCode.UNKNOWN,
                "the request may have been sent before an interruption, and is not repeated",
            )
        carrier = max(tasks, key=_likelihood)
        call = await start_in(carrier)
        carrier.carried = [earlier for earlier in carrier.carried if not earlier.ended.is_set()]
        carrier.carried.append(call)
        return call


async def _mark(task: ProgramTask) -> None:
    """Durably mark a task as unsafe to retry.

    An HTTP request without a task ID may be recorded in another task's replay log. A retry of this
    task would then perform that request a second time.
    """
    if task.is_marked or task.calls.has_ended:
        return
    try:
        await task.calls.mark()
        if not task.calls.has_ended:
            task.assignment.store_answers()
        task.is_marked = True
    except PortRefused as refused:
        if not task.calls.has_ended:
            raise ActFailed(refused.fault.code, refused.fault.why) from refused


def _likelihood(task: ProgramTask) -> tuple[bool, bool, float]:
    """Return a sort key for how likely `task` is to have made a request that has no task id.

    It favors live tasks, then those that are not waiting, then the most recently active.
    """
    is_wanted = not (task.calls.has_ended or task.cancelled.is_set())
    return is_wanted, not task.calls.waiting, task.calls.active_s

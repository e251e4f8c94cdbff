"""Find the task that a request of a program belongs to.

A request that names a task of its process belongs to it. So does any request while the process has
one task. Otherwise the node cannot know, and one of the tasks *carries* the request. All tasks of a
process have the same sender and the same rights, so the choice changes no right and no budget.
docs/adr/0035-one-program-serves-many-tasks.md has the reasons.
"""

from typing import Final

from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.formats.original import Original
from sandbox.hostcall import Argument
from sandbox.runtimes.native.loopback.calls import ENDED, TASK_HEADER, HostCalls, OpenCall
from sandbox.runtimes.native.loopback.server import WebRequest
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable, name_in

CANCELLED_MAX: Final = 1_024  # tasks of one process; then the next ones get another process
_OF_ONE_TASK: Final = ("task.", "database.", "journal.", "a2a.")  # no other task can carry these


class TaskFinder:
    """Finds the task of each request of one process.

    Attributes:
        is_worn: the program works on for a cancelled task, or has had too many of them.
    """

    def __init__(self, table: TaskTable) -> None:
        self.is_worn = False
        self._table = table
        self._cancelled: set[str] = set()
        self._has_named = self._has_unnamed = False

    @property
    def names_tasks(self) -> bool:
        """True if the program has made requests, and all of them have named their task."""
        return self._has_named and not self._has_unnamed

    def refuse_later(self, task: ProgramTask) -> None:
        """Let no other task carry the requests of `task`, which was cancelled."""
        self._cancelled.add(task.id)
        self.is_worn |= len(self._cancelled) >= CANCELLED_MAX

    def named_in(self, request: WebRequest) -> ProgramTask | None:
        """Return the task of this process that `request` names, or None."""
        name, blocks = name_in(request)
        task = self._table.tasks.get(name)
        if task is not None:
            self._has_named = True
            task.blocks |= blocks
        return task

    def calls_for(self, request: WebRequest) -> HostCalls:
        """Return what makes the calls of `request`. Raises ActFailed if its task is cancelled."""
        if task := self.named_in(request):
            return task.calls
        if name_in(request)[0] in self._cancelled:
            self.is_worn = True
            raise ActFailed(ENDED.code, ENDED.why)
        return _UnnamedCalls(self)

    async def wait_candidates(self) -> list[ProgramTask]:
        """Return the tasks that the program works on; between two tasks, wait for the next one."""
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
            await table.wait_changed()


class _UnnamedCalls(HostCalls):
    """The calls of a request that names no task."""

    def __init__(self, finder: TaskFinder) -> None:
        self._finder = finder

    async def start(
        self,
        function: str,
        *arguments: Argument,
        streams: bool = False,
        original: Original | None = None,
    ) -> OpenCall:
        tasks = await self._finder.wait_candidates()
        if len(tasks) == 1:
            return await tasks[0].calls.start(
                function, *arguments, streams=streams, original=original
            )
        if function.startswith(_OF_ONE_TASK):
            why = f"{function} needs the header {TASK_HEADER} while tasks overlap; or workers = 1"
            raise ActFailed(FaultCode.INVALID, why)
        for task in tasks:
            await _mark(task)
        # After a crash, the request may be one that a task made before and another one carried.
        if any(task.calls.has_diverged for task in tasks):
            raise ActFailed(FaultCode.UNKNOWN, "it may have been made before, and is not repeated")
        carrier = max(tasks, key=_likelihood)
        call = await carrier.calls.start(function, *arguments, streams=streams, original=original)
        carrier.carried = [*(one for one in carrier.carried if not one.ended.is_set()), call]
        return call


async def _mark(task: ProgramTask) -> None:
    """Store that the task cannot run again: another task's record may have its effects."""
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
    """Rank first the task that waits for nothing, and that has last got an answer or begun."""
    is_wanted = not (task.calls.has_ended or task.cancelled.is_set())
    return is_wanted, not task.calls.waiting, task.calls.active_s

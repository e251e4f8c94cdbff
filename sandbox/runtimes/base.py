"""The interface between agents and the runtimes that run their code.

    Runtime ── prepare(agent) ──▶ Image ── start(image, limits) ──▶ Worker ── wait() ──▶ Exit

Each kind of isolation is a `Runtime`. All of them use the frames of `sandbox.hostcall`, so the
gate, the audit log and the owner's commands work with each.
"""

import signal
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.body_store import BodyStore
from sandbox.errors import MEMORY_REMEDY, SandboxError
from sandbox.hostcall import AttemptLimits, Frame
from sandbox.rules.labels import CLEAN, Label

if TYPE_CHECKING:
    from sandbox.runtimes.postgres_port import TaskPostgresPort

# A native agent's calls to these functions may differ between attempts.
UNMATCHED_FUNCTIONS = ("task.progress", "task.write", "task.step")
# Replaces a call's stored hash if a later attempt need not repeat the call.
UNMATCHED_HASH = b"akshi: not matched".ljust(32)
# The start of a retry marker's hash. To produce it, a guest would need a SHA-256 preimage.
RETRY_MARK = b"akshi: unsafe to retry".ljust(24)
# The marker prefix for a task that used a PostgreSQL database.
DATABASE_MARK = RETRY_MARK + b"pg"
STEP_HASH_PREFIX = b"akshi: step "  # starts the hash of a `step.begin`, so that a replay sees it


class Image(Protocol):
    """An agent's code in ready-to-run form, from which any number of workers can be started."""

    @property
    def cid(self) -> str:
        """The content ID of the agent's own files, which is what the owner approves."""

    @property
    def contents(self) -> str:
        """A description of the agent's code, including its full hashes, for the audit log."""

    def close(self) -> None:
        """Free the image: no more workers can be started. Running workers continue."""


@runtime_checkable
class ImageWithProcess(Protocol):
    """Prepared agent code that keeps a template process running, so that workers start faster."""

    def end_process(self) -> None:
        """Stop the template process while no worker is running. It restarts on demand."""


@dataclass(frozen=True, slots=True)
class Exit:
    """How a worker process exited: with an exit code or a signal.

    Neither is known if the fork server (zygote) that started it died first.
    """

    code: int | None = None
    signal: int | None = None

    @property
    def violation(self) -> bool:
        """Return whether the worker was killed for making a forbidden system call.

        That indicates either an attack or an error in our allowlist.
        """
        return self.signal == signal.SIGSYS

    @property
    def was_lost(self) -> bool:
        """Return whether the worker only exited because the zygote (its fork server) did."""
        return self.code is None and self.signal is None

    @property
    def explained(self) -> str:
        """A description of an unexpected exit, with its likely cause."""
        # The OOM killer sends SIGKILL, and wasmtime aborts if an allocation fails.
        if self.signal in (signal.SIGKILL, signal.SIGABRT):
            return f"{self}, so the machine may be out of memory; {MEMORY_REMEDY}"
        return str(self)

    def __str__(self) -> str:
        if self.signal is not None:
            return signal.Signals(self.signal).name
        return "lost with the zygote" if self.code is None else f"exit code {self.code}"


class Worker(Protocol):
    """A process that runs the tasks of one agent, one at a time."""

    @property
    def pid(self) -> int: ...

    async def send(self, frame: Frame) -> None:
        """Send one frame. If cancelled, kill the worker, since the write may be partial.

        Raises:
            WorkerLost: The worker exited. `wait` returns the reason.
        """

    async def receive(self) -> Frame:
        """Return the next frame.

        Raises:
            WorkerLost: The worker exited. `wait` returns the reason.
            ProtocolBroken: The frame is invalid. Kill the worker.
        """

    def kill(self) -> None:
        """Kill the worker now. May be called from any thread, and repeatedly."""

    async def wait(self) -> Exit:
        """Wait for the worker to exit, and return its exit status."""

    def close(self) -> None:
        """Close the channel, which makes an idle worker exit."""


@dataclass(slots=True)
class ProcessLabel:
    """The untrusted and private sources read by any task in one native agent process.

    They are tracked together because the tasks share memory.
    """

    label: Label = CLEAN
    on_growth: Callable[[], None] = lambda: None

    def grow(self, read: Label) -> None:
        """Add `read`. Call this before the process gets the data, which `on_growth` relies on."""
        before = self.label
        self.label |= read
        if self.label != before:
            self.on_growth()


class UnsentPort(Protocol):
    """The calls of a task's earlier attempts that were never sent. Methods raise `PortRefused`."""

    def was_given_up(self, request_hash: bytes) -> bool:
        """Return whether such a call was withdrawn because its client stopped waiting."""

    def awaited_approval(self, number: int) -> bool:
        """Return whether stored call `number` was waiting for approval when its attempt ended."""

    def replace(self, numbers: Sequence[int]) -> None:
        """Withdraw the requests of such calls, and record that no attempt need repeat them."""


@dataclass(frozen=True, slots=True)
class Assignment:
    """The context that a native agent's worker needs to run its next task.

    Attributes:
        whose: An isolation key. Only tasks with the same key may reuse the process.
        rights: The task's permissions. Tasks only run in one process at once if these are equal.
        earlier_calls: Returns the hashes of the host calls from earlier attempts, by call number.
            None marks a call that was withdrawn or has an empty result, and may be made again.
        store_answers: Flushes buffered call results to storage. Raises `PortRefused`.
        free_slot: Lets the agent start its next task.
        join_process: Called whenever the task enters a process, with the untrusted and private
            sources that the process has read.
        workspace: The conversation's directory, if the agent has a workspace.
        bodies: Stores the task's large HTTP bodies.
        allows_large_uploads: See `TaskRun`.
        is_lone_prompt: See `AnswerMemory.is_lone_prompt`.
        delays_new_calls: See `TaskCalls`.
        unsent: See `TaskCalls`.
        postgres: Admits the task to its agent's databases, if it has any.
    """

    whose: str
    rights: object
    earlier_calls: Callable[[], Mapping[int, bytes | None]]
    store_answers: Callable[[], None]
    free_slot: Callable[[], None]
    join_process: Callable[[ProcessLabel], None] = lambda _: None
    workspace: Path | None = None
    bodies: BodyStore | None = None
    allows_large_uploads: bool = True
    is_lone_prompt: Callable[[int, int | None], bool] = lambda _number, _following: False
    delays_new_calls: bool = False
    unsent: UnsentPort | None = None
    postgres: TaskPostgresPort | None = None
    steps: StepsPort | None = None
    tenant: Tenant | None = None
    is_cleaning_up: Callable[[], bool] = lambda: False


class StepsPort(Protocol):
    """Attributes an attempt's host calls to its steps; see `sandbox.agents.task_steps`."""

    marks: set[int]

    @property
    def open(self) -> Collection[int]:
        """The numbers of the steps whose bodies are running."""

    @property
    def earlier_order(self) -> list[str]:
        """The results of the `order.save` calls of earlier attempts."""

    def add_call(self, step: int, number: int) -> None: ...

    def note_exit(self) -> None:
        """Record that the task's process has exited, so that its outcome is not the agent's."""


class Tenant(Protocol):
    """A task in a runner's process, as its neighbors see it; see `sandbox.agents.tenancy`."""

    @property
    def is_bound(self) -> bool:
        """Whether a replay would fail the task, or repeat its SQL."""

    @property
    def waiting_calls(self) -> int:
        """The number of its host calls that only wait."""

    @property
    def may_restart(self) -> bool:
        """Whether killing the process now would cut off none of its calls."""

    @property
    def may_park(self) -> bool:
        """Whether the task waits for a decision, can be replayed, and has long been quiet."""

    def is_due(self, *, is_wanted: bool) -> bool:
        """Return whether the task should be parked now, if its process has nothing else to do.

        `is_wanted` means that a queued task would get a process if this one ended.
        """

    def restart(self) -> None: ...

    def park(self, *, keeps_process: bool = False) -> bool:
        """Store what the task waits for, and end its attempt. Raises PortRefused.

        Return False if the node cannot park tasks. With `keeps_process`, the caller must remove the
        task from its process before the next checkpoint, or the process is killed after all.
        """


@runtime_checkable
class ProgramWorker(Protocol):
    """Extra `Worker` methods for native programs, whose process may serve several tasks."""

    @property
    def is_pinned(self) -> bool:
        """Whether the pool must not evict this worker, for example while a port is forwarded."""

    def assign(self, assignment: Assignment) -> None:
        """Set the context for the task in the next `Run` frame."""

    def tenants(self) -> Sequence[Tenant]:
        """Return the tasks of this worker's process, or none while one is joining or ending."""

    def stop_sharing(self) -> None:
        """From now on, give each task of this version of the agent a process of its own."""

    def waits(self, *, is_long: bool) -> None:
        """Note that the task is waiting, and let another task start once there is capacity."""

    def cancel(self) -> None:
        """Tell the program that the task is cancelled."""


@dataclass(frozen=True, slots=True)
class ProcessRequest:
    """A task's request for one of the runner's processes. See `Assignment` for the other fields."""

    whose: str
    rights: object
    depth: float = 0  # of delegation; infinite if the agent's other tasks wait for this one
    free_slot: Callable[[], None] = lambda: None
    task_id: bytes = b""


class ReservingWorker(Protocol):
    """An extra `Worker` method for agents that use the runner."""

    async def reserve(self, request: ProcessRequest) -> bool:
        """Wait for a process for the next task. Return False if the image is closed first."""


class WarmProcesses(Protocol):
    """The `processes` of an image that uses the runner. They outlive its workers."""

    queue_reason: str  # why tasks are waiting in `reserve`
    import_failure: str
    schema_problem: str
    mounts: tuple[str, ...]  # the data folders of every process that runs tasks

    @property
    def starting(self) -> str:
        """What the first process is doing, or "" once its import has finished or failed."""

    def pids(self) -> list[int]: ...

    def warm_up(self) -> None:
        """Start the first process, and publish its schemas. The code must have been admitted."""

    def retire(self) -> None:
        """End each current process as soon as its tasks have finished."""

    def close(self) -> None:
        """Like `retire`, but also start no more."""


class Runtime(Protocol):
    """An execution backend that prepares agents and starts their workers."""

    async def cid(self, agent: AgentSpec) -> str:
        """Return the content ID of `agent`'s current files, without preparing them to run.

        Raises:
            InvalidAgent: This runtime cannot run the agent's code.
            OSError: A file cannot be read.
        """

    async def prepare(self, agent: AgentSpec) -> Image:
        """Create an image from the agent's current files. This may take minutes.

        Raises:
            InvalidAgent: This runtime cannot run the agent's code.
            StartFailed: No process could be started. Try again later.
            OSError: A file cannot be read.
        """

    async def start(self, image: Image, limits: AttemptLimits) -> Worker:
        """Start a worker that waits for its first task.

        The caller keeps ownership of `image`. `limits` bounds the limits in later `Run` frames.

        Raises:
            InvalidAgent: The agent's code cannot be loaded.
            StartFailed: Retry immediately if `how.was_lost`, and otherwise after a delay.
            JailMissing: This host lacks the required isolation.
        """

    def kill_all(self) -> None:
        """Kill all processes of all agents, without waiting."""

    async def wait_killed(self) -> None:
        """Return when all killed processes have ended."""


class CodePort(Protocol):
    """Tracks the code version that each unfinished task started with.

    A task is *pinned* to that version if its agent's code has since changed.
    """

    def change(self, agent: AgentSpec, image: Image | None, *, waiting: Collection[bytes]) -> None:
        """Record that new tasks of `agent` run the code `image`, which is None if it may not run.

        Tasks that have already started keep their old code. `waiting` holds the IDs of the agent's
        tasks that have no worker; these only count as started if they have made a host call.

        Raises:
            AuditUnavailable: The change could not be stored, and had no effect.
        """

    def is_pinned(self, task_id: bytes) -> bool:
        """Return whether the task must run on an older version of its agent's code."""

    def narrowed(self, agent: AgentSpec, task_id: bytes) -> AgentSpec:
        """Return `agent` without the databases and mounts that the task's code never had."""

    async def copy_of(self, agent: AgentSpec, cid: str) -> Image:
        """Return the stored version `cid` of a Python agent. The caller closes it.

        Raises:
            InvalidAgent, OSError: The copy is missing or damaged.
            StartFailed: No process could be started. Try again later.
        """

    async def image(self, agent: AgentSpec, task_id: bytes) -> Image | None:
        """Return the older version of `agent`'s code with which a task must continue.

        The image is valid for one `Runtime.start`, and the caller must not close it. Return None if
        the task uses the current code. If the older code is lost, the task switches to the current
        code.

        Raises:
            StartFailed: No process could be started. Try again later.
        """


class StartFailed(SandboxError):
    """A worker process could not be started. Retry after a delay."""

    hint = "akshi-node doctor"

    def __init__(self, *, why: str, how: Exit | None = None) -> None:
        super().__init__(f"could not start a worker: {why}")
        self.why = why
        self.how = how

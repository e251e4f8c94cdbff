"""Exchange frames with a runner, whose agent can forge any of them. Spec: docs/spec/runner.md."""

import json
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn

import trio

from sandbox.capabilities.task import WriteLog
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, ProtocolBroken
from sandbox.formats.agent_schemas import UNKNOWN_SCHEMAS, read_schemas
from sandbox.hostcall import (
    WHY_BYTES_MAX,
    Answer,
    AttemptLimits,
    Call,
    Chunk,
    Frame,
    FrameKind,
    GuestReturned,
    Run,
)
from sandbox.pacing.rate import settle
from sandbox.pacing.signal import Signal
from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.pacing.uncontended import UncontendedLock
from sandbox.runtimes.native.in_jail.runner.frames import (
    CANCEL,
    GIVEN_UP_BYTES,
    IDLENESS,
    NO_TASK,
    REPLAY,
    UNWIND,
    AddressedParser,
    addressed,
)
from sandbox.runtimes.native.loopback.task_calls import ENDED, ClientCalls
from sandbox.runtimes.native.loopback.tasks import ProgramTask, TaskTable
from sandbox.runtimes.native.output import ProgramLog

OPEN_CALLS_MAX: Final = 512  # one for each thread that the jail allows
OPEN_BYTES_MAX: Final = 40 << 20  # of their arguments; more than the longest prompt
UNREAD_CHARS_MAX: Final = 64 << 20  # of their results; a runner reads each one immediately
_NO_LIMITS: Final = AttemptLimits(fuel=0)  # the jail enforces them


@dataclass(frozen=True, slots=True)
class RunnerHello:
    """The outcome of an agent's import. After an `error`, the runner fails each task with it."""

    schemas: str = UNKNOWN_SCHEMAS  # as in `Profile.schemas`
    is_async: bool = False
    error: str = ""
    schema_problem: str = ""


@dataclass(eq=False, repr=False)
class RunnerChannel:
    """The node's end of a runner's socket. Call `hello`, then `serve`, in `LoopShare.charged`.

    Both raise `trio.BrokenResourceError` when the runner has gone, and `ProtocolBroken`. `serve`
    raises them in an exception group.

    Attributes:
        finish: Called with a task's result or error.
        on_out_of_memory: Called before `finish`, if a `MemoryError` has failed the task.
    """

    connected: socket.socket
    table: TaskTable
    finish: Callable[[ProgramTask, GuestReturned], None]
    log: ProgramLog
    on_out_of_memory: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._stream = FastSocketStream(self.connected)
        self._parser = AddressedParser(FrameKind.CALL, FrameKind.DONE)
        self._received: Iterator[tuple[str, bool, Frame]] = iter(())
        self._sending = UncontendedLock()
        self.open_calls = self._open_bytes = self._unread_chars = 0
        self._call_ended = Signal()
        self._given_up: dict[int, trio.Event] = {}  # for each open call, by the runner's number
        self._blocking: dict[int, float] = {}  # the start of each call that blocks all tasks
        self._is_idle = False
        self._idleness_told = Signal()
        self._unwound = Signal()

    @property
    def is_blocked(self) -> bool:
        """Whether no task can make another call until the node answers one."""
        return bool(self._blocking)

    @property
    def blocked_s(self) -> float:
        """For how long a call has been blocking the event loop that the tasks share."""
        now_s = trio.current_time()
        return now_s - min(self._blocking.values(), default=now_s)

    async def hello(self) -> RunnerHello:
        """Wait for the import. Schemas are public, so they must precede the first task."""
        _, is_async, frame = await self._receive()
        if not isinstance(frame, GuestReturned):
            raise ProtocolBroken("worker", why="expected the outcome of the import")
        if not frame.ok:
            return RunnerHello(error=frame.text[-WHY_BYTES_MAX:] or "the import failed")
        try:
            return RunnerHello("" if frame.text == "null" else read_schemas(frame.text), is_async)
        except MalformedInput as problem:
            return RunnerHello(is_async=is_async, schema_problem=problem.why)

    async def serve(self) -> None:
        """Deliver the table's tasks, and make their host calls."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._deliver)
            while True:
                while self.open_calls >= OPEN_CALLS_MAX or self._open_bytes >= OPEN_BYTES_MAX:
                    await self._call_ended.watch().wait()
                task_id, flag, frame = await self._receive()
                task, step = self.table.find(task_id)
                task = task if task and task.is_taken else None
                if isinstance(frame, Call) and frame.function != "task.next":
                    if task and flag:  # the call blocks the shared event loop, or the only thread
                        task.blocks = True
                        self._blocking[frame.number] = trio.current_time()
                    self.open_calls += 1
                    self._open_bytes += frame.size
                    given_up = self._given_up[frame.number] = trio.Event()
                    nursery.start_soon(self._answer, task_id, task, step, frame, given_up)
                    await trio.lowlevel.checkpoint()  # so that calls start in order
                elif isinstance(frame, Chunk) and len(frame.data) == GIVEN_UP_BYTES:
                    if (number := int.from_bytes(frame.data)) in self._given_up:
                        self._given_up[number].set()
                elif frame == IDLENESS:
                    self._is_idle = flag
                    self._idleness_told.notify()
                elif frame == UNWIND:
                    self._unwound.notify()
                elif not isinstance(frame, GuestReturned):
                    raise ProtocolBroken("worker", why="expected a host call or a result")
                elif task:
                    if flag:
                        self.on_out_of_memory()
                    self.finish(task, GuestReturned(frame.ok, frame.text, 0, frame.is_bug))

    async def is_idle(self) -> bool:
        """Ask whether the tasks have no timer or work of their own. The agent may never answer."""
        told = self._idleness_told.watch()
        call_ended = self._call_ended.watch()
        await self._send(NO_TASK, IDLENESS)
        await told.wait()
        return self._is_idle and not call_ended.is_set()  # a later result gives it work again

    async def unwind(self) -> None:
        """Wait until the runner has removed its tasks. It may exit instead, or never answer."""
        unwound = self._unwound.watch()
        await self._send(NO_TASK, UNWIND)
        await unwound.wait()

    async def _deliver(self) -> NoReturn:
        while True:
            event = await self.table.next(with_cancels=True)
            if isinstance(event, ProgramTask) and event.calls.is_replaying:
                await self._send(event.id, REPLAY)
            if isinstance(event, str):
                await self._send(event, CANCEL)
            else:
                steps = event.calls.steps  # None in `agents test`, whose mock host has the order
                has_order = steps is None or bool(steps.earlier_order)
                await self._send(event.id, Run(_NO_LIMITS, json.dumps(event.facts)), flag=has_order)

    async def _answer(
        self,
        task_id: str,
        task: ProgramTask | None,
        step: int | None,
        call: Call,
        given_up: trio.Event,
    ) -> None:
        result = await self._result(task, step, call, given_up) if task else ENDED
        self._given_up.pop(call.number, None)
        self._blocking.pop(call.number, None)
        chars = len(result) if isinstance(result, str) else 0
        self._unread_chars += chars
        if self._unread_chars > UNREAD_CHARS_MAX:
            raise ProtocolBroken("worker", why="the agent does not read the results of its calls")
        await self._send(task_id, Answer(call.number, result))
        self._unread_chars -= chars
        self.open_calls -= 1
        self._open_bytes -= call.size
        self._call_ended.notify()

    async def _result(
        self, task: ProgramTask, step: int | None, call: Call, given_up: trio.Event
    ) -> str | Fault:
        try:
            # These two are not recorded, because a retry could not be expected to repeat them.
            match call.function, call.arguments:
                case "task.log", (str(level), str(text)):
                    line = WriteLog.read(level, text)
                    task.log(
                        partial(self.log.write_text, line.text, line.level, bytes.fromhex(task.id))
                    )
                    return ""
                case "task.is-cancelled", _:
                    return json.dumps(task.cancelled.is_set() or task.assignment.is_cleaning_up())
            calls = ClientCalls(task.calls, given_up.wait, step)
            return await calls.call(call.function, *call.arguments)
        except MalformedInput as malformed:
            return Fault(FaultCode.INVALID, malformed.why)
        except ActFailed as refused:
            return refused.fault

    async def _send(self, task_id: str, frame: Frame, *, flag: bool = False) -> None:
        async with self._sending:
            await self._stream.send_all(addressed(task_id, frame, flag=flag))

    async def _receive(self) -> tuple[str, bool, Frame]:
        while True:
            await settle()
            if message := next(self._received, None):
                return message
            if not (data := await self._stream.receive_some()):
                raise trio.BrokenResourceError
            self._received = self._parser.feed(data)

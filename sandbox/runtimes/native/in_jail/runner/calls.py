"""Make the SDK's host calls over the runner's socket, from any thread or coroutine of a task.

The SDK's calls block, as they do in WebAssembly. Here, several tasks and their threads share one
socket, which raises three problems.

Each result must reach its caller. `_start` gives the call a number, stores a `Future` under that
number and sends the frame. The thread that reads the socket (`main.py`) completes the future.

Each call must be attributed to a task, because the node applies that task's permissions and budget.
Coroutines and new Python threads inherit the task's ID (see `akshi_agent`). A library's native
thread has none. It belongs to the only running task if tasks do not overlap, or else needs `bound`.

A cancelled coroutine must stop its calls. An async SDK function runs the blocking one in a thread
(`awaited`), and Python cannot interrupt a thread. So the thread waits for two futures: the call's
result, and `_ThreadJob.abandoned`, which is completed when no coroutine waits for the thread any
longer. It then raises `CancelledError`, and tells the node that the call was given up.
"""

import asyncio
import itertools
import json
import socket
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from contextvars import Context
from dataclasses import dataclass, field, replace
from typing import Any

import akshi_agent

from sandbox.errors import Fault, FaultCode
from sandbox.hostcall import FUNCTIONS, STARTABLE, STARTED_MAX, Call, Frame, arguments_bytes_max
from sandbox.runtimes.native.in_jail.runner.frames import addressed, given_up, step_id

_FETCH = "http-fetch.fetch"
_DECISION_START = '{"url": "http://task.akshi.internal/decide"'
_WITHDRAWAL_S = 1.0  # between tries, because a withdrawal can overtake its question
_THREADS_PER_TASK = STARTED_MAX + 8  # more would only wait for the node, and use up memory


class _ThreadJob(threading.local):
    abandoned: Future[Any] | None = None  # done once no coroutine waits for this thread
    turn: threading.Lock | None = None  # in a thread of `together`


_job = _ThreadJob()


class Err(Exception):
    def __init__(self, value: Any) -> None:
        self.value = value


class TaskUnwound(BaseException):
    """Raised by the calls of a parked task, to remove it from the process (`unwinding.py`)."""


@dataclass(eq=False)
class RunnerTask:
    id: str
    text: str
    state: Any  # the SDK's
    asking: threading.Lock = field(default_factory=threading.Lock)
    started: dict[int, Future[Any]] = field(default_factory=dict)  # by `task.start`
    named: dict[int, Future[Any]] = field(default_factory=dict)  # by `task.next`
    threads: dict[object, asyncio.Semaphore] = field(default_factory=dict)  # by event loop
    cancel: Callable[[], object] = lambda: None
    is_step: bool = False


class NodeLink:
    """The socket to the node, and the tasks and calls that are open on it."""

    def __init__(self) -> None:
        self.socket: socket.socket | None = None  # None in a child process
        self.tasks: dict[str, RunnerTask] = {}
        self.only_task_id = ""  # for threads that no task started, unless tasks overlap
        self.results: dict[int, Future[Any]] = {}
        self.numbers = itertools.count()
        self.loop: asyncio.AbstractEventLoop | None = None  # the main thread's
        self.is_unwinding = False
        self._sending = threading.RLock()  # a finalizer may print while its thread holds this

    def send(self, task_id: str, frame: Frame, *, flag: bool = False) -> None:
        assert self.socket is not None, "a child process must exit, and not return from answer()"
        data = addressed(task_id, frame, flag=flag)
        with self._sending:
            self.socket.sendall(data)


link = NodeLink()
_threads = ThreadPoolExecutor(akshi_agent._THREADS_MAX)


def _invalid(why: str) -> Err:
    return Err(Fault(FaultCode.INVALID, why))


def current_task() -> RunnerTask:
    if link.socket is None:
        raise _invalid("a child process cannot call the node; return the data to answer()")
    task_id = akshi_agent._current_task_id() or link.only_task_id
    if not task_id:
        raise _invalid(
            "only a task can call the node, and an import cannot; move this call into answer()"
        )
    if (task := link.tasks.get(task_id)) is None:
        why = "the task or step that started this thread or coroutine has ended; wait for it there"
        raise Err(Fault(FaultCode.CANCELLED, why))
    return task


def call(function: str, *arguments: Any) -> str:
    """Make a host call for the current task. Raises `Err`."""
    try:
        task = current_task()
    except Err:
        if function != "task.log":
            raise
        sys.stdout.write(f"{arguments[0]}: {arguments[1]}\n")
        return ""
    if function == "task.get":
        return task.text
    if function in ("task.start", "task.next", "task.take"):
        return _background(task, function, *arguments)
    if function == "task.ask":
        return _ask(task, *arguments)
    pending = _start(task, function, *arguments)
    turn = _job.turn
    if turn is None or not _may_wait(function, arguments):
        return _result_or_give_up(task, pending)
    turn.release()
    try:
        return _result_or_give_up(task, pending)
    finally:
        turn.acquire()


def _start(task: RunnerTask, function: str, *arguments: Any) -> Future[Any]:
    for kind, argument in zip(FUNCTIONS[function], arguments, strict=True):
        if kind == "u" and not (isinstance(argument, int) and 0 <= argument < 1 << 32):
            raise TypeError(f"{function} expected an unsigned 32-bit int, but got {argument!r:.80}")
        if kind != "u" and not isinstance(argument, str):
            raise TypeError(f"{function} expected a str, but got {argument!r:.80}")
    if link.is_unwinding:
        raise TaskUnwound
    _raise_if_abandoned()
    if function == _FETCH:
        arguments = (_request(*arguments),)
    frame = Call.of_guest(next(link.numbers) % (1 << 32), function, arguments)
    if frame.size > (bytes_max := arguments_bytes_max(function)):
        raise _invalid(f"arguments over {bytes_max >> 20} MiB")
    pending = link.results[frame.number] = Future()
    is_decision = function == _FETCH and arguments[0].startswith(_DECISION_START)
    may_wait = is_decision or _may_wait(function, arguments)
    blocks_loop = may_wait and akshi_agent._header_value("") != ""
    link.send(task.id, frame, flag=blocks_loop or (is_decision and _is_only_thread()))
    return pending


def _is_only_thread() -> bool:
    working = [thread for thread in threading.enumerate() if not thread.daemon]
    return working == [threading.current_thread()]


def _may_wait(function: str, arguments: Sequence[Any]) -> bool:
    if function == _FETCH:
        start = arguments[0][:48]
        return ".akshi.internal/" not in start or start.endswith('/await-event"')
    return function in STARTABLE or function == "task.wait"


def _request(text: str) -> str:
    """Prepare an HTTP request, as `BodyChunker` does. The SDK only counts a body's characters."""
    from akshi._http import _INLINE_BODY_BYTES_MAX, _store_body

    if not text.endswith('"accept_stored_body": true}'):
        return text
    request = json.loads(text)
    del request["accept_stored_body"]
    if isinstance(request.get("body"), str):
        body = request["body"].encode()
        if len(body) > _INLINE_BODY_BYTES_MAX or len(text) > arguments_bytes_max(_FETCH):
            del request["body"]
            request["stored_body"] = _store_body(body)
    return json.dumps(request)


def _raise_if_abandoned() -> None:
    if (abandoned := _job.abandoned) and abandoned.done():
        raise asyncio.CancelledError


def raise_if_ended() -> None:
    """Raise `Fault` if the thread's task has ended, or `CancelledError` if its coroutine has."""
    from akshi._host import runtime

    runtime.call(lambda: current_task().id)
    _raise_if_abandoned()


def _result(pending: Future[Any]) -> str:
    if abandoned := _job.abandoned:
        wait((pending, abandoned), return_when=FIRST_COMPLETED)
        _raise_if_abandoned()
    if isinstance(result := pending.result(), str):
        return result
    raise Err(result)


def _result_or_give_up(task: RunnerTask, pending: Future[Any]) -> str:
    """Like `_result`, but tell the node if the coroutine is cancelled, as by `asyncio.wait_for`.

    The node then withdraws a call that waits for approval, which a retry would otherwise duplicate.
    """
    try:
        return _result(pending)
    except asyncio.CancelledError:
        for number, result in link.results.copy().items():
            if result is pending:
                link.send(task.id, given_up(number))
        raise


def _ask(task: RunnerTask, question: str) -> str:
    if question.startswith("[") and _job.abandoned:  # only this form can be withdrawn
        question = f'{{"parts":{question}}}'
    with task.asking:  # a withdrawal applies to whichever question is open
        pending = _start(task, "task.ask", question)
        try:
            return _result(pending)
        except asyncio.CancelledError:
            _job.abandoned = None
            while not pending.done():
                _start(task, "task.ask", '{"withdraw": true}')
                wait([pending], _WITHDRAWAL_S)
            raise


def _background(task: RunnerTask, function: str, first: Any, listed: str = "") -> str:
    """Serve `task.start`, `task.next` and `task.take` locally, since calls can overlap anyway.

    `first` is the function to start, the timeout in milliseconds, or the number of a call.
    """
    if function == "task.take":
        if first not in task.named:
            raise _invalid(f"task.next has not named call {first}")
        return _result(task.named.pop(first))
    if function == "task.next":
        wait(task.started.values() or [Future()], first / 1_000, FIRST_COMPLETED)
        for number, pending in task.started.items():
            if pending.done():
                task.named[number] = task.started.pop(number)
                return str(number)
        return ""
    if first not in STARTABLE:
        raise _invalid(f"only {', '.join(sorted(STARTABLE))} can be started")
    if len(task.started) + len(task.named) >= STARTED_MAX:
        raise Err(Fault(FaultCode.RATE_LIMITED, f"{STARTED_MAX} started calls are not taken yet"))
    number = next(link.numbers)
    try:
        task.started[number] = _start(task, first, *json.loads(listed))
    except TypeError, ValueError:
        raise _invalid(f"expected a JSON array with the arguments of {first}") from None
    return str(number)


class RunnerLoop(asyncio.SelectorEventLoop):
    """An event loop in which cancelling `asyncio.to_thread` also ends the thread's host calls."""

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        if executor is None:
            return _in_thread(lambda: func(*args), self)
        return super().run_in_executor(executor, func, *args)


def _in_thread(function: Callable[[], Any], loop: asyncio.AbstractEventLoop) -> asyncio.Future[Any]:
    abandoned: Future[Any] = Future()

    def run() -> Any:
        _job.abandoned = abandoned
        return function()

    running = loop.run_in_executor(_threads, run)
    running.add_done_callback(abandoned.set_result)
    return running


async def awaited(function: Callable[[], Any]) -> Any:
    """Run a blocking SDK function in a thread, which stops if the coroutine is cancelled."""
    loop = asyncio.get_running_loop()
    if (task := link.tasks.get(akshi_agent._current_task_id() or link.only_task_id)) is None:
        return function()  # which fails with the reason
    async with task.threads.setdefault(loop, asyncio.Semaphore(_THREADS_PER_TASK)):
        return await _in_thread(function, loop)


def bound(function: Callable[..., Any]) -> Callable[..., Any]:
    """Tie `function` to the current task, for libraries that call it from their native threads."""
    context = Context()
    context.run(akshi_agent._current.set, current_task().id)
    return lambda *arguments: context.copy().run(function, *arguments)


@contextmanager
def as_step(number: int, state: Any) -> Iterator[None]:
    """Run the block under a step's own ID, which threads and requests inherit like a task's."""
    task = current_task()
    step = replace(task, id=step_id(task.id, number), state=state, is_step=True)
    link.tasks[step.id] = step
    token = akshi_agent._current.set(step.id)
    try:
        yield
    finally:
        akshi_agent._current.reset(token)
        del link.tasks[step.id]


def is_in_step() -> bool:
    task = link.tasks.get(akshi_agent._current_task_id())
    return task is not None and task.is_step


def together(jobs: Sequence[Callable[[], Any]]) -> list[Any]:
    """Run `jobs`, which need not be thread-safe: they only overlap while waiting for the node."""
    if len(jobs) < 2:
        return [job() for job in jobs]
    turn = threading.Lock()

    def run(job: Callable[[], Any]) -> Any:
        _job.turn = turn
        with turn:
            return job()

    with ThreadPoolExecutor(STARTED_MAX) as pool:
        return list(pool.map(run, jobs))

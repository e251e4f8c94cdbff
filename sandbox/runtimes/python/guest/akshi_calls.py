"""Host calls that overlap: those of coroutines, and those of jobs that stand for threads.

A coroutine's call is started, and the loop goes on. A job's call is started, too, and while it is
open the next job runs on top of it (`akshi_jobs`), and so does the loop that waits for the job.
"""

import asyncio
import functools
import json
import math
import time
from collections import deque

import akshi_clock
import akshi_jobs
import akshi_limits
from akshi_limits import Dropped, Pause, SetAside
from componentize_py_types import Err
from wit_world.imports import a2a, http_fetch, inference, mcp, spend
from wit_world.imports import task as _task

FOREVER_MS = (1 << 32) - 1
_OPEN_MAX = 64  # the node's limit; further calls wait here
_CHARS_MAX = 1 << 20  # a longer call is not started: its copies would not fit into memory
_STARTABLE = {
    inference.prompt: "inference.prompt",
    http_fetch.fetch: "http-fetch.fetch",
    mcp.call_tool: "mcp.call-tool",
    a2a.wait: "a2a.wait",
    _task.ask: "task.ask",
}
# The node answers these itself.
_OF_THE_NODE = (
    '{"url": "http://blobs.akshi.internal/',
    '{"url": "http://reader.akshi.internal/',
    '{"url": "http://assistant.akshi.internal/save-tool-history',
    '{"url": "http://assistant.akshi.internal/record-step',
)
_WITHDRAW = '{"withdraw": true}'
_MAY_CHANGE = (http_fetch.fetch, mcp.call_tool, spend.charge)

current_try = None  # the SDK's context variable for the try of a step

_open = {}  # by number
_queued = deque()
_known = None  # while `awaited` runs its function: the answers so far, and how many it has used


class _Started:
    """A call that is open, or waits for its turn. Its `answer` is a text, or an Err."""

    def __init__(self, function, arguments, future=None) -> None:
        self.function, self.arguments, self.future = function, arguments, future
        self.answer, self.is_dropped = None, False
        self.number = None  # once it is open
        self.not_after_ms = _deadline_of(function)  # it may be started from another coroutine
        self.is_question = function is _task.ask
        if self.is_question and arguments[0].startswith("["):  # so that it can be withdrawn
            self.arguments = (f'{{"parts":{arguments[0]}}}',)
        _queued.append(self)
        _start_queued()

    def is_over(self) -> bool:
        return self.answer is not None

    def left_s(self) -> float:
        return math.inf

    def drop(self) -> None:
        """Give up the answer.

        A question is taken back, so that its sender does not wait. So is a request that waits for
        approval, which a retry would otherwise duplicate.
        """
        if self.is_over() or self.is_dropped:
            return
        self.is_dropped = True
        if self in _queued:
            _queued.remove(self)
        elif self.is_question:
            _answer(_task.ask, _WITHDRAW)
            _start_queued()
        elif self.function is not a2a.wait:
            _answer(_task.ask, f'{{"withdraw": {self.number}}}')

    def end(self, answer) -> None:
        self.answer = answer
        if self.future and not self.future.done() and not self.future.get_loop().is_closed():
            self.future.set_result(answer)


class _MustWait(BaseException):
    """Leaves the function of `awaited` at a call that has no answer yet."""


def call(function, *arguments):
    """Return what the host function returns; meanwhile, others may run."""
    if function is http_fetch.fetch and arguments[0].startswith(_OF_THE_NODE):
        return function(*arguments)
    if _known is not None:
        return _result(_recalled(function, arguments))
    if function is _task.wait and _is_watched():
        _sleep(arguments[0] / 1_000)
        return function(0)
    return _result(_wait_for(_made(function, arguments)))


def _sleep(seconds) -> None:
    if _is_watched() and seconds > 0:
        _wait_for(_made(Pause, (seconds,)))
    else:
        akshi_jobs.sleep(seconds)


def _is_watched() -> bool:
    """Return whether somebody may have to go on while the current job waits."""
    job, loop = akshi_jobs.current, akshi_jobs.loop
    if job is None:
        return False
    return bool(job.made is not None or akshi_limits.limits or (loop and loop.has_work()))


def _made(function, arguments):
    """Return a call of the current job: the one that it made before it was set aside, or a new one.

    The result is an answer, or something to wait for.
    """
    job = akshi_jobs.current
    if job is None or job.made is None:
        return _begun(function, arguments)
    if job.repeated == len(job.made):
        job.made.append((function, arguments, _begun(function, arguments)))
    *before, made = job.made[job.repeated]
    job.repeated += 1
    if function is not before[0] or (function is not Pause and arguments != before[1]):
        raise RuntimeError(
            "this function was interrupted at a time limit, and makes other calls the second time;"
            " use asyncio.wait_for with asyncio.to_thread or with a function NAME_async"
        )
    return made


def _begun(function, arguments):
    if function is Pause:
        return Pause(*arguments)
    if function is _task.wait and akshi_jobs.may_nest():
        return _answer(function, round(akshi_jobs.nest_for(arguments[0] / 1_000) * 1_000))
    overlaps = _is_asking() if function is _task.ask else akshi_jobs.may_nest()
    if (overlaps or _is_watched()) and _is_startable(function, arguments):
        return _Started(function, arguments)
    return _answer(function, *arguments)


def _wait_for(pending):
    """Return the answer of a started call or a pause; meanwhile, others run."""
    if not isinstance(pending, _Started | Pause):
        return pending
    job = akshi_jobs.current
    if job is not None:
        job.waits_for = pending
    while not pending.is_over() and not (job and job.is_dropped):
        left_s, loop = akshi_limits.left_s() if job else math.inf, job and akshi_jobs.loop
        if left_s <= 0:
            _at_limit(job, pending)
        elif akshi_jobs.may_nest():
            akshi_jobs.run_next()
            while not pending.is_over() and _open and wait_any(0):
                pass
        elif not (loop and loop.turn_above(job, min(left_s, pending.left_s()))):
            block(min(left_s, pending.left_s()))
    if job is not None:
        job.waits_for = None
        if job.is_dropped:
            pending.drop()
            raise Dropped
        if job.postponed:
            akshi_jobs.loop.resume_timeouts(job)
    return pending.answer


def _at_limit(job, pending) -> None:
    """Let the waiter below `job` go on if that is possible: see `akshi_limits`."""
    while not pending.is_over() and _open and wait_any(0):
        pass
    if pending.is_over():
        return
    if job.made is not None:
        raise SetAside
    if akshi_limits.pass_due():
        if pending.is_question:  # the waiter might never learn of its limit
            pending.drop()
            raise TimeoutError("no reply in time; ask with task.ask(question, timeout=SECONDS)")
        _task.log("warning", akshi_limits.WAY)


def block(seconds: float) -> None:
    """Wait until an open call ends, at most for `seconds`."""
    if _open:
        wait_any(math.ceil(min(max(seconds, 0) * 1_000, FOREVER_MS)))
    elif math.isinf(seconds):
        raise RuntimeError("this would wait for ever: nothing can wake the agent")
    elif seconds > 0:
        akshi_jobs.sleep_alone(seconds)


async def awaited(function, /, *arguments, **named):
    """Return what a blocking function of the SDK returns, while the loop goes on.

    The function runs again after each call that it had to wait for, and gets the answers that it
    had before. So it must do nothing but make host calls, and read their answers.
    """
    global _known
    answers = []
    while True:
        _known = [answers, 0]
        try:
            return function(*arguments, **named)
        except _MustWait as wanted:
            future = asyncio.get_running_loop().create_future()
            started = _Started(*wanted.args, future)
        finally:
            _known = None
        try:
            answers.append(await future)
        except asyncio.CancelledError:
            started.drop()
            raise


def are_open() -> bool:
    return bool(_open)


def are_awaited() -> bool:
    """Return whether a coroutine waits for a call."""
    return any(one.future and not one.is_dropped for one in (*_open.values(), *_queued))


def wait_any(timeout_ms: int) -> bool:
    """Wait until an open call ends, and return False if none has in this time."""
    number = _answer(_task.next, timeout_ms)
    akshi_clock.fall_behind(is_long=timeout_ms > 0)
    if isinstance(number, Err):  # the task is to end, so no call will be named any more
        while _open or _queued:
            (_open.popitem()[1] if _open else _queued.popleft()).end(number)
    elif number:
        _open.pop(number).end(_answer(_task.take, int(number)))
        _start_queued()
    return bool(number)


def _recalled(function, arguments):
    answers, used = _known
    if used == len(answers):
        if _is_startable(function, arguments):
            raise _MustWait(function, arguments)
        answers.append(_answer(function, *arguments))
    _known[1] += 1
    return answers[used]


def _is_startable(function, arguments) -> bool:
    return function in _STARTABLE and sum(len(str(one)) for one in arguments) <= _CHARS_MAX


def _start_queued() -> None:
    """Start the calls for which there is room. A task has one open question at a time."""
    while len(_open) < _OPEN_MAX:
        started = next((one for one in _queued if not (one.is_question and _is_asking())), None)
        if started is None:
            return
        _queued.remove(started)
        if started.future and started.future.cancelled():
            continue
        _announce(started.not_after_ms)
        number = _answer(_task.start, _STARTABLE[started.function], json.dumps(started.arguments))
        if isinstance(number, Err):
            started.end(number)
        else:
            started.number = number
            _open[number] = started


def _is_asking() -> bool:
    return any(one.is_question and not one.is_dropped for one in _open.values())


def _deadline_of(function) -> int:
    """Return the time after which a call must not be sent, because it repeats a step. Else 0."""
    calls = current_try.get() if current_try and function in _MAY_CHANGE else None
    return calls.not_after_ms if calls else 0


def _announce(not_after_ms: int) -> None:
    """Have the worker add a deadline to the next call. This line is not a host call."""
    if not_after_ms:
        _task.log("akshi:not-after", str(not_after_ms))


def _answer(function, *arguments):
    _announce(_deadline_of(function))
    try:
        return function(*arguments)
    except Err as refusal:
        return refusal
    finally:
        # A reading of the clock is a numbered call, which a new log line must not cause.
        if function is not _task.log and function is not _task.progress:
            akshi_clock.fall_behind(is_long=function in _STARTABLE)


def _result(answer):
    if isinstance(answer, Err):
        raise Err(answer.value)
    return answer


def install() -> None:
    akshi_jobs.block = block
    time.sleep = functools.wraps(time.sleep)(_sleep)

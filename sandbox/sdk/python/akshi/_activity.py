"""Observe whether a task's code is running or waiting, for `_order`.

Python has no public way to ask this, so this module looks at the frames of `threading`, `asyncio`
and `concurrent.futures`. A thread that waits in any other way looks busy.
"""

import asyncio
import selectors
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import thread as pool_thread
from contextlib import ExitStack, suppress
from functools import wraps
from itertools import islice
from types import FrameType
from typing import Any

from akshi_values import Fault

from akshi._host import runtime

_CONDITION_WAIT = threading.Condition.wait.__code__  # futures, events and queues wait here
_START = threading.Thread.start.__code__
_JOIN = threading.Thread.join.__code__
_POOL_WORKER = pool_thread._worker.__code__
_CALLERS_MAX = 5  # between a wait and the `Thread.start` that it belongs to
# The timer callbacks of `asyncio.wait`, `as_completed`, and `wait_for` or `timeout`.
_TIMEOUTS: tuple[tuple[Any, str], ...] = (
    (asyncio.tasks, "_release_waiter"),
    (vars(asyncio.tasks)["_AsCompletedIterator"], "_handle_timeout"),
    (asyncio.Timeout, "_on_timeout"),
)


def busy_at(thread: int) -> object | None:
    """Return the place where a thread is running, or None if it waits or has ended."""
    frame = sys._current_frames().get(thread)
    if frame is None or _is_waiting(frame):
        return None
    return frame.f_code, frame.f_lasti


def _is_waiting(frame: FrameType) -> bool:
    names = frame.f_locals
    if frame.f_code is _CONDITION_WAIT:
        if any(caller.f_code is _START for caller in islice(_stack(frame), _CALLERS_MAX)):
            return False
        # A notified thread is still in this frame until it gets a processor.
        return names.get("waiter") in getattr(names.get("self"), "_waiters", ())
    if frame.f_code is _POOL_WORKER:
        return "work_item" not in names and bool(names["work_queue"].empty())
    if loop := _selecting_loop(frame):
        return not has_callbacks(loop)
    return frame.f_code is _JOIN


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _selecting_loop(frame: FrameType) -> asyncio.AbstractEventLoop | None:
    caller = frame.f_back
    if frame.f_globals is not vars(selectors) or caller is None:
        return None
    owner = caller.f_locals.get("self")
    return owner if isinstance(owner, asyncio.AbstractEventLoop) else None


def has_callbacks(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether other coroutines of `loop` are ready to run."""
    return bool(getattr(loop, "_ready", ()))


def own_threads() -> set[int]:
    """Return the agent's threads. Libraries use daemon threads, for housekeeping."""
    return {thread.ident for thread in threading.enumerate() if thread.ident and not thread.daemon}


def has_timeout(loop: asyncio.AbstractEventLoop | None) -> bool:
    """Return whether `loop` or one of the agent's threads waits with a timeout."""
    frames = sys._current_frames()
    for frame in filter(None, map(frames.get, own_threads())):
        if frame.f_code is _CONDITION_WAIT and frame.f_locals.get("timeout") is not None:
            return True
        if _has_timer(_selecting_loop(frame)):
            return True
    return _has_timer(loop)


def _has_timer(loop: asyncio.AbstractEventLoop | None) -> bool:
    callbacks = (timer._callback for timer in list(getattr(loop, "_scheduled", ())))
    return any(hasattr(callback, "akshi_timeout") for callback in callbacks)


def count_timeouts() -> ExitStack:
    """Count the timeouts that expire in `SdkState.timeouts`, until the returned stack is closed."""
    patches = ExitStack()
    for owner, name in _TIMEOUTS:
        patches.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, _counted(getattr(owner, name)))
    wait = threading.Condition.wait

    @wraps(wait)
    def counted_wait(condition: threading.Condition, timeout: float | None = None) -> bool:
        is_notified = wait(condition, timeout)
        # A daemon thread may be a library's, whose timeouts do not decide what the task does.
        # A timeout of zero is a poll, which a thread pool makes for each job.
        if timeout and not is_notified and not threading.current_thread().daemon:
            _count()
        return is_notified

    patches.callback(setattr, threading.Condition, "wait", wait)
    threading.Condition.wait = counted_wait  # type: ignore[method-assign,assignment]
    return patches


def _counted(callback: Callable[..., None]) -> Callable[..., None]:
    def counted(*arguments: object) -> None:
        _count()
        callback(*arguments)

    vars(counted)["akshi_timeout"] = True
    return counted


def _count() -> None:
    with suppress(Fault):  # the code runs outside a task
        runtime.state().timeouts += 1

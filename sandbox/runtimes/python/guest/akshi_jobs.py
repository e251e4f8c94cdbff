"""Pools of threads without threads. A job runs when somebody waits, on top of that one's stack.

So jobs overlap while they wait for a host call or sleep, and nothing runs twice. But a job goes on
only when those above it have ended. A job that might need one below it is therefore not nested:
none is while a lock is held, and none that refers to a future, a queue or an event.
"""

import _thread
import concurrent.futures
import functools
import math
import queue
import threading
import time
import weakref
from collections import deque

import akshi_clock
import akshi_limits
from akshi_limits import Dropped, Limit, SetAside

_NESTED_MAX = 32  # each takes room on the stack of the guest
_SHARED = (concurrent.futures.Future, queue.Queue, threading.Event, threading.Condition)

_jobs = deque()  # that have not begun, or can go on
aside = []  # jobs that were left at a wait: see `akshi_limits`
stack = []  # jobs that run, the innermost last
current = None  # the job whose code runs; None in the main code and in coroutines
loop = None  # the event loop that waits below the jobs
block = None  # set by `akshi_calls`: waits up to some seconds for the end of an open call
carried = ()  # context variables that a job takes from its submitter, not from the job below it
after_sleep = inheriting = None  # set by `akshi_main`, for a cancellation
_locks = weakref.WeakSet()
_semaphores = weakref.WeakSet()
_sleep, _wait, _acquire = time.sleep, threading.Condition.wait, threading.Semaphore.acquire


class Job:
    """One function of a pool.

    Attributes:
        made: its calls so far, each with its wait; None if the job must not run again.
        waits_for: the started call or the pause that it waits for.
        awaiter: the future of asyncio that stands for it.
        postponed: the timeouts of asyncio that rest while it lies below other jobs.
    """

    def __init__(self, pool, function) -> None:
        self.pool, self.function, self.future = pool, function, _Future(self)
        self.values = {variable: variable.get() for variable in carried}
        self.run = inheriting(function)
        self.is_independent = not _shares(function)
        self.made = self.waits_for = self.awaiter = None
        self.repeated, self.postponed, self.is_dropped = 0, [], False

    def drop(self) -> None:
        """End the job at its present or next wait."""
        self.is_dropped = True
        if self.waits_for is not None:
            self.waits_for.drop()
        if self in aside or (self in _jobs and self.future.running()):
            (aside if self in aside else _jobs).remove(self)
            self.future.set_exception(concurrent.futures.CancelledError())


class Pool(concurrent.futures.Executor):
    """What `ThreadPoolExecutor` is here."""

    def __init__(self, max_workers=None, thread_name_prefix="", initializer=None, initargs=(), **_):
        self.free = max_workers or _NESTED_MAX
        self._is_open = True
        if initializer is not None:
            initializer(*initargs)

    def submit(self, function, /, *arguments, **named):
        if not self._is_open:
            raise RuntimeError("cannot schedule new futures after shutdown")
        forbid_repeat()
        _jobs.append(Job(self, functools.partial(function, *arguments, **named)))
        return _jobs[-1].future

    def shutdown(self, wait=True, *, cancel_futures=False) -> None:
        self._is_open = False
        own = [job.future for job in _jobs if job.pool is self]
        for future in own if cancel_futures else ():
            future.cancel()
        if wait and own:
            own[-1].done()
        for job in [job for job in (*aside, *_jobs) if job.pool is self and job.waits_for]:
            if job.waits_for.is_question and not job.waits_for.is_over():  # it may never come
                job.drop()
            elif wait:
                job.future.exception()


class _Future(concurrent.futures.Future):
    def __init__(self, job) -> None:
        super().__init__()
        self.job = job
        self._condition = threading.Condition(_thread.RLock())  # not one of `_locks`

    def done(self) -> bool:
        if self.job in aside:
            block(0)
        while are_waiting() and not super().done() and self.job in _jobs:
            run_next()
        return super().done()

    def result(self, timeout=None):
        self._wait_done(timeout)
        return super().result()

    def exception(self, timeout=None):
        self._wait_done(timeout)
        return super().exception()

    def _wait_done(self, timeout) -> None:
        with self._condition:
            if timeout is not None and not super().done() and not self._condition.wait(timeout):
                raise TimeoutError(akshi_limits.WAY) if super().done() else TimeoutError()


def are_waiting() -> bool:
    """Return whether a job can run."""
    for job in [job for job in aside if job.waits_for.is_over()]:
        aside.remove(job)
        _jobs.append(job)
    return bool(_jobs)


def aside_left_s() -> float:
    """Return the time until the sleep of a job that was set aside is over."""
    return min((job.waits_for.left_s() for job in aside), default=math.inf)


def forbid_repeat() -> None:
    """Note that the current job does something whose calls are not its own."""
    if current is not None:
        current.made = None


def holds_lock() -> bool:
    return any(lock.locked() for lock in _locks)


def may_nest() -> bool:
    """Return whether the next job may run while the caller waits for something else."""
    if not are_waiting() or len(stack) >= _NESTED_MAX:
        return False
    return (
        _jobs[0].is_independent
        and _jobs[0].pool.free > 0
        and not holds_lock()
        and all(semaphore._value for semaphore in _semaphores)
    )


def run_next() -> None:
    global current
    job = _jobs.popleft()
    if not job.future.running():
        if not job.future.set_running_or_notify_cancel():
            return
        is_limited = akshi_limits.limits or (loop is not None and loop.has_timers())
        if is_limited and job.is_independent and not akshi_limits.changes_values(job.function):
            job.made = []
    below, current, job.repeated = current, job, 0
    stack.append(job)
    job.pool.free -= 1
    tokens = [variable.set(value) for variable, value in job.values.items()]
    try:
        result = job.run()
    except SetAside:
        aside.append(job)
    except Dropped:
        job.future.set_exception(concurrent.futures.CancelledError())
    except BaseException as failure:
        job.future.set_exception(failure)
    else:
        job.future.set_result(result)
    finally:
        for token in tokens:
            token.var.reset(token)
        current = below
        stack.pop()
        job.pool.free += 1
        if job not in aside:
            job.function = job.run = job.made = job.waits_for = None


def run_all() -> None:
    """Run the jobs that have not begun. Those that were set aside end with the task."""
    while _jobs:
        run_next()


def nest_for(seconds: float) -> float:
    """Run jobs during a sleep, and return the time that is left of it."""
    end = time.time() + seconds
    while seconds > 0 and (may_nest() or (_jobs and not stack and not _jobs[0].is_independent)):
        run_next()
        seconds = end - time.time()
    return max(seconds, 0)


def together(jobs):
    """Return the results of functions without arguments, which overlap."""
    return list(Pool().map(lambda job: job(), jobs))


def _shares(value, depth: int = 4) -> bool:
    """Return whether a job, or what it refers to, is a means to wait for another thread."""
    if isinstance(value, _SHARED):
        return True
    if isinstance(value, functools.partial):
        inner = [value.func, *value.args, *value.keywords.values()]
    elif isinstance(value, list | tuple):
        inner = value[:1]
    elif code := getattr(value, "__code__", None):
        inner = [value.__globals__.get(name) for name in code.co_names]
        for cell in value.__closure__ or ():
            try:
                inner.append(cell.cell_contents)
            except ValueError:  # it has no value yet
                continue
        depth = min(depth, 2)
    else:
        return False
    return depth > 0 and any(_shares(one, depth - 1) for one in inner)


def _waiting_wait(self, timeout=None) -> bool:
    """Do what `Condition.wait` does; futures, queues and events wait with it."""
    waiter = _thread.allocate_lock()
    waiter.acquire()
    self._waiters.append(waiter)
    saved = self._release_save()
    try:
        if timeout is not None:
            return _work_within(Limit(timeout, lambda: not waiter.locked()))
        while waiter.locked() and (are_waiting() or aside):
            run_next() if _jobs else block(aside_left_s())
    finally:
        self._acquire_restore(saved)
        if waiter.locked():
            self._waiters.remove(waiter)
    if not waiter.locked():
        return True
    if len(stack) > 1:
        raise RuntimeError("this job waits for one that it has interrupted; use max_workers=1")
    return _wait(self, timeout)


def _work_within(limit: Limit) -> bool:
    """Run jobs until the wait of `limit` is over, and return whether that was in time."""
    with limit:
        while are_waiting() or aside:
            if not _jobs:
                block(min(limit.left_s(), aside_left_s()))
            if are_waiting():
                run_next()
            if limit.is_met() or limit.left_s() <= 0:
                return limit.is_met() and not limit.is_missed
    time.sleep(max(limit.left_s(), 0))
    return limit.is_met()


def _watched_acquire(self, *arguments, **named):
    _semaphores.add(self)
    return _acquire(self, *arguments, **named)


def _watched(lock):
    _locks.add(lock)
    return lock


class _LockKind(type):
    def __call__(cls):
        return _watched(_thread.allocate_lock())

    def __instancecheck__(cls, value) -> bool:
        return isinstance(value, _thread.LockType)


def sleep(seconds) -> None:
    """Sleep, and run jobs meanwhile."""
    sleep_alone(nest_for(seconds) if _jobs and seconds > 0 else seconds)


def sleep_alone(seconds) -> None:
    _sleep(seconds)
    if seconds > 0:
        akshi_clock.fall_behind()
        after_sleep(seconds)


def _refuse_thread(_thread) -> None:
    raise RuntimeError("can't start new thread: use asyncio.to_thread or a ThreadPoolExecutor")


def install() -> None:
    concurrent.futures.ThreadPoolExecutor = Pool
    threading.Condition.wait = _waiting_wait
    threading.Semaphore.acquire = threading.Semaphore.__enter__ = _watched_acquire
    threading.Lock = _LockKind("Lock", (), {})
    threading.RLock = lambda: _watched(_thread.RLock())
    threading.Thread.start = _refuse_thread

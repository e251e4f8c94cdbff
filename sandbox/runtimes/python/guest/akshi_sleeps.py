"""Deliver a cancellation to `time.sleep` and `asyncio.sleep`.

Both wait in the C library, which discards the node's refusal. The worker keeps it for us, so a task
that is not cancelled makes no further host call.
"""

import asyncio
import contextlib
import math

from akshi import Cancelled
from akshi._cleanup import OTHER, ask_to_repeat, may_repeat, notice_in
from akshi._host import _TIMEOUT_MS_MAX, _fault
from akshi._places import block_at, place_of
from componentize_py_types import Err
from wit_world.imports import task as _task

_LAST_SLEEP = (1 << 32) - 1  # stands for the number of a call; see `GuestCalls`


def after_sleep(seconds: float) -> None:
    """If a cancellation has ended a sleep, raise Cancelled, or sleep again in a cleanup."""
    try:
        _task.take(_LAST_SLEEP)
    except Err as refusal:
        fault = _fault(refusal)
    else:
        return
    if (number := notice_in(fault)) is None:
        return
    loop = asyncio._get_running_loop()
    if loop is None or asyncio.current_task() is not None:
        ask_to_repeat(number)
    elif not _may_loop_sleep(loop, number):
        return
    with contextlib.suppress(Err):  # the next call reports it
        _task.wait(min(math.ceil(seconds * 1_000), _TIMEOUT_MS_MAX))


def _may_loop_sleep(loop, number: int) -> bool:
    """Return True if the loop sleeps for a cleanup. Else raise Cancelled in its coroutines."""
    tasks = {task._fut_waiter: task for task in asyncio.all_tasks(loop)}
    sleeps = [  # the futures of `asyncio.sleep`
        timer._args[0]
        for timer in sorted(loop._scheduled)
        if timer._callback is asyncio.futures._set_result_unless_cancelled
        and timer._args[0] in tasks
    ]
    blocks = {waiter: block_at(place_of(task)) for waiter, task in tasks.items()}
    outside = [sleep for sleep in sleeps if not blocks[sleep]]
    block = max((blocks[waiter] for waiter in sleeps or tasks), default="")
    if may_repeat(number, block if block and not outside else OTHER):
        return True
    if not sleeps:  # only timeouts are left, so end the loop, which cancels its coroutines
        raise Cancelled
    for sleep in outside or sleeps:
        sleep.set_exception(Cancelled())
    return False

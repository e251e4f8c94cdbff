"""Remove parked tasks from the process without running their code, so that it keeps its import.

A parked task has not ended, so its `finally` blocks must not run: they would undo work that its
next attempt relies on. Skipping them is not safe either, since a lock might stay locked for the
next task. Killing the process avoids both problems, but the next task then imports the agent again.

Most tasks wait outside any such block. So each open call raises `TaskUnwound`, while
`sys.monitoring` inspects every instruction outside the SDK and the standard library before it runs.
Passing the exception on, or testing it against an `except` clause, is allowed. At any other
instruction the process exits, which is the same as being killed. It also exits if anything of the
tasks would remain: a thread, a coroutine, a timer or a child process.

Forking after the import would cover every task. But a fork loses the threads of libraries, and
repeats the numbers of any random generator that the import has seeded.

None of this is a security boundary. The node has already stopped serving the parked tasks.
"""

import asyncio
import dis
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from types import CodeType, FrameType
from typing import NoReturn

import akshi_agent
from akshi._activity import _POOL_WORKER, _is_waiting, _selecting_loop

from sandbox.runtimes.native.in_jail.runner import idleness
from sandbox.runtimes.native.in_jail.runner.calls import TaskUnwound, link

_TOOL_ID = 4  # one of the two that Python does not reserve for debuggers and profilers
_OWN_PACKAGES = {"akshi", "akshi_agent", "akshi_values", "wit_world", __name__.partition(".")[0]}
_STANDARD_LIBRARY = threading.__file__.removesuffix("threading.py")
# The instructions that pass an exception on or test its class, by the start of their names.
_HARMLESS = (
    *("PUSH_EXC_INFO", "CHECK_E", "RERAISE", "CLEANUP_THROW", "CALL_INTRINSIC", "END_ASYNC_FOR"),
    *("LOAD_", "STORE_FAST", "BUILD_TUPLE", "POP_", "COPY", "SWAP", "JUMP", "NOT_TAKEN", "NOP"),
    *("RESUME", "SEND", "YIELD_VALUE", "EXTENDED_ARG"),
)
_POLL_S = 0.001
_STUCK_POLLS = 50  # in a row, because a thread that was just woken can still look blocked
# Without this, each collection would visit all objects of the libraries again.
_freeze_once = cache(gc.freeze)


def unwind(main: CodeType) -> None:
    """Remove all tasks, or else exit. `main` is where the main thread waits for its next task."""
    task_ids = set(link.tasks)
    frames = _frames(task_ids)
    if _has_child() or signal.getitimer(signal.ITIMER_REAL)[0] or not link.results:
        _exit()
    if not (idleness.is_idle() and all(map(idleness._only_waits, frames))):
        _exit()
    del frames  # they would keep the tasks' variables alive
    gc.collect()  # the finalizers of earlier garbage may run
    with _guarded():
        while link.results:
            link.results.popitem()[1].set_exception(TaskUnwound())
        _wait_until_gone(task_ids, main)
        gc.collect()  # a suspended generator's `finally` would otherwise run during a later task
    _freeze_once()


def _exit() -> NoReturn:
    os._exit(0)


def _has_child() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _frames(task_ids: set[str]) -> list[FrameType]:
    """Return the innermost frame of each thread, except daemons that the tasks did not start."""
    frames = sys._current_frames()
    return [
        frames[thread.ident]
        for thread in threading.enumerate()
        if thread.ident in frames
        and (not thread.daemon or getattr(thread, "akshi_task", "") in task_ids)
    ]


def _wait_until_gone(task_ids: set[str], main: CodeType) -> None:
    def is_free(frame: FrameType) -> bool:
        is_worker = frame.f_code is _POOL_WORKER or _selecting_loop(frame) is link.loop
        return frame.f_code is main or (is_worker and _is_waiting(frame))

    stuck_polls = 0
    while stuck_polls < _STUCK_POLLS:
        time.sleep(_POLL_S)
        coroutines = asyncio.all_tasks(link.loop)
        owners = {coroutine.get_context().get(akshi_agent._current) for coroutine in coroutines}
        is_left = bool(link.tasks or owners & task_ids)
        taken = [frame for frame in _frames(task_ids) if not is_free(frame)]
        if not (is_left or taken):
            return
        stuck_polls = stuck_polls + 1 if all(map(_is_waiting, taken)) else 0
    _exit()


@contextmanager
def _guarded() -> Iterator[None]:
    """Refuse host calls, drop output, and exit before the agent's code has any effect."""
    monitoring = sys.monitoring
    monitoring.use_tool_id(_TOOL_ID, "akshi")
    monitoring.register_callback(_TOOL_ID, monitoring.events.INSTRUCTION, _check_instruction)
    monitoring.set_events(_TOOL_ID, monitoring.events.INSTRUCTION)
    link.is_unwinding = True
    yield
    link.is_unwinding = False
    monitoring.set_events(_TOOL_ID, monitoring.events.NO_EVENTS)
    monitoring.free_tool_id(_TOOL_ID)


def _check_instruction(code: CodeType, offset: int) -> object:
    module = sys._getframe(1).f_globals
    package = module.get("__name__", "").partition(".")[0]
    file = module.get("__file__", _STANDARD_LIBRARY)  # a frozen module may have none
    # The agent's own `mailbox.py` or `calendar.py` hides the standard module of that name.
    is_standard = package in sys.stdlib_module_names and file.startswith(_STANDARD_LIBRARY)
    if is_standard or package.startswith("namedtuple_") or package in _OWN_PACKAGES:
        return sys.monitoring.DISABLE
    if not dis.opname[code.co_code[offset]].startswith(_HARMLESS):
        _exit()
    return None

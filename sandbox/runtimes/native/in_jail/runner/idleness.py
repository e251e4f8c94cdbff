"""Tell the node whether the process may be killed in order to park its tasks.

The node sees that a task waits for a reply, but not what else the task is doing. If it has wrapped
the wait in `asyncio.wait_for` or `Future.result(timeout)`, that timer lives only in this process,
and would never fire while the task is parked. The same goes for a thread that sleeps or computes.

Tracking each timer would slow down every task. So the node asks just before it parks, and the
answer comes from the threads' stacks. Whatever is not recognized counts as work, which only means
that the tasks keep their process. Daemon threads are ignored, since libraries use them for
housekeeping that never ends.
"""

import asyncio
import sys
import threading
from types import FrameType

import akshi_agent
from akshi._activity import _is_waiting, _selecting_loop

from sandbox.runtimes.native.in_jail.runner import calls


def is_idle() -> bool:
    """Return whether only an answer from the node can make one of the tasks continue."""
    frames = sys._current_frames()
    threads = filter(_works_for_task, threading.enumerate())
    return all(_only_waits(frames[thread.ident]) for thread in threads if thread.ident in frames)


def _works_for_task(thread: threading.Thread) -> bool:
    if thread is threading.main_thread():
        return True
    return not thread.daemon and getattr(thread, "akshi_task", "") in calls.link.tasks


def _only_waits(frame: FrameType) -> bool:
    """Return whether the thread whose innermost frame is `frame` is blocked without a timeout."""
    if frame.f_globals is vars(calls):  # for a lock, whose holder waits for the node
        return True
    if not _is_waiting(frame):
        return False
    if loop := _selecting_loop(frame):
        return not any(map(_is_of_task, list(getattr(loop, "_scheduled", ()))))
    return frame.f_locals.get("timeout") is None


def _is_of_task(timer: asyncio.TimerHandle) -> bool:
    task_id = timer.get_context().get(akshi_agent._current)
    return not timer.cancelled() and task_id in calls.link.tasks

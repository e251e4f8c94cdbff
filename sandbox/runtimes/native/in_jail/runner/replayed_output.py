"""Send what a replayed task prints as `task.log` calls, instead of through the process's pipes.

The node leaves out the lines that an earlier attempt has logged, which are those that come before
the task has repeated its stored calls. A pipe would show neither that order nor a line's task.
"""

import sys
from collections.abc import Callable
from functools import partial

import akshi_agent

from sandbox.hostcall import Call
from sandbox.runtimes.native.in_jail.runner.calls import link

_LINE_CHARS_MAX = 2_000  # as for a line from a pipe
_unlogged: dict[str, str] = {}  # for each replayed task, the start of its next line


def install() -> None:
    """Call this before the import, whose logging handlers may keep the streams' methods."""
    for stream in (sys.stdout, sys.stderr):
        akshi_agent._replace(stream, "write", partial(_write, stream.write))


def begin(task_id: str) -> None:
    _unlogged[task_id] = ""


def end(task_id: str) -> None:
    """Log the task's last line, if it has no line feed."""
    _log(task_id, _unlogged.pop(task_id, ""))


def _write(to_pipe: Callable[[str], int], text: str) -> int:
    if link.is_unwinding:  # `threading` and `asyncio` would report `TaskUnwound` as an error
        return len(text)
    # A step has an ID of its own, and its body is never replayed, so its lines take the pipe.
    task_id = akshi_agent._current_task_id()
    begun = _unlogged.get(task_id)
    if begun is None:
        return to_pipe(text)
    *lines, rest = (begun + text).split("\n")
    _unlogged[task_id] = rest[:_LINE_CHARS_MAX]
    for line in lines:
        _log(task_id, line)
    return len(text)


def _log(task_id: str, line: str) -> None:
    if text := line[:_LINE_CHARS_MAX].encode(errors="backslashreplace").decode().rstrip():
        link.send(task_id, Call(next(link.numbers) % (1 << 32), "task.log", ("info", text)))

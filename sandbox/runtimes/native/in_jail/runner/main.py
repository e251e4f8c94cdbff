"""Import an agent, and answer its tasks. The arguments are its module and the socket's descriptor.

The agent always runs in the main thread: one task at a time, or in one event loop if `answer` is
`async def`. A second thread reads the socket.
"""

import asyncio
import importlib.util
import inspect
import multiprocessing.context
import os
import queue
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path
from typing import Any, NoReturn

import akshi
import akshi_agent
from akshi._activity import count_timeouts
from akshi._agent import _FAILURES, _SCHEMA_QUERY, _why
from akshi._bugs import is_bug
from akshi._host import SdkState, runtime
from akshi._places import inherit_places
from akshi._strands import follow_strands

from sandbox.hostcall import Answer, FrameKind, GuestReturned, Run
from sandbox.runtimes.native.in_jail.runner import calls, idleness, replayed_output, unwinding
from sandbox.runtimes.native.in_jail.runner.calls import RunnerTask, link
from sandbox.runtimes.native.in_jail.runner.frames import (
    IDLENESS,
    NO_TASK,
    REPLAY,
    UNWIND,
    AddressedParser,
)
from sandbox.runtimes.native.in_jail.runner.library_hints import library_hint
from sandbox.runtimes.native.in_jail.runner.own_project import OwnProject
from sandbox.runtimes.native.write_hints import write_hint

_WHY_CHARS_MAX = 1_900  # of a traceback for the sender; the log has all of it
_RESULT_CHARS_MAX = 256 << 10  # fits into a frame, and is far more than the node accepts
_CANCEL_GRACE_S = 0.1  # for a coroutine to handle the faults of its calls, before the node kills it
_OURS = str(Path(akshi_agent.__file__).parent)
_SOURCE = str(Path.cwd())
_MAIN = sys.argv[-2] if len(sys.argv) > 2 else ""  # the arguments end with it and the socket


def main() -> NoReturn:
    link.socket = connected = socket.socket(fileno=int(sys.argv.pop()))
    connected.set_inheritable(False)
    _install_hooks()
    link.loop = loop = calls.RunnerLoop()
    asyncio.set_event_loop(loop)  # clients that the import creates are bound to it
    is_async = False
    try:
        answer = _import_answer(sys.argv.pop())
        world = akshi.agent(answer)()
        hello = _returned(world.run(_SCHEMA_QUERY))
        is_async = inspect.iscoroutinefunction(answer)
    except BaseException as failure:
        hello = _failed(failure)
    link.send(NO_TASK, hello, flag=is_async)
    queued: queue.SimpleQueue[RunnerTask] = queue.SimpleQueue()
    context = copy_context()  # the import may have configured `decimal` or NumPy

    def spawn(task: RunnerTask) -> None:
        running = loop.create_task(_answer_async(world, task), context=context.copy())
        task.cancel = running.cancel

    start = (lambda task: loop.call_soon_threadsafe(spawn, task)) if is_async else queued.put
    threading.Thread(target=_listen, args=(connected, loop, start), daemon=True).start()
    while is_async:
        akshi_agent._shared_loops[:] = [loop]
        with suppress(SystemExit, KeyboardInterrupt):  # these only fail their own task
            loop.run_forever()
    while True:
        task = queued.get()
        link.only_task_id = task.id
        if hello.ok:
            context.copy().run(_answer, world, task, loop)
        else:
            _finish(task, hello)


def _install_hooks() -> None:
    hooks: Any = runtime
    hooks.is_node = True
    hooks.state = lambda: runtime.call(lambda: calls.current_task().state)
    hooks.awaited = calls.awaited
    hooks.bound = calls.bound
    hooks.as_step = calls.as_step
    hooks.is_in_step = calls.is_in_step
    hooks.raise_if_ended = calls.raise_if_ended
    count_timeouts()
    akshi._together = calls.together
    replayed_output.install()
    akshi_agent._tag_requests()
    akshi_agent._propagate_task_ids()
    inherit_places()
    follow_strands()
    akshi_agent._allow_many_threads()
    os.register_at_fork(after_in_child=_disconnect)
    # Agents may rely on `fork`. Unlike `set_start_method`,
    # this lets the agent choose another method.
    default: Any = multiprocessing.context._default_context
    default._default_context = multiprocessing.get_context("fork")


def _disconnect() -> None:
    if link.socket is not None:
        link.socket.close()
    link.socket = None
    akshi_agent._current.set("")  # a pool's process outlives the task that started it


def _import_answer(name: str) -> Any:
    """Import the agent, which must not hide a library if it is named `email.py` or `polars.py`."""
    is_taken = "." in name or name in sys.modules or importlib.util.find_spec(name) is not None
    sys.path.insert(len(sys.path) if is_taken else sys.path.index(_OURS) + 1, _SOURCE)
    if (packages := Path(_SOURCE, "src")).is_dir():  # `uv run` installs these as editable
        sys.path.append(str(packages))
    sys.meta_path.append(OwnProject(Path(_SOURCE)))
    path = Path(_SOURCE, f"{name}.py")
    spec: Any = importlib.util.spec_from_file_location("_akshi_main" if is_taken else name, path)
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    if not callable(getattr(module, "answer", None)):
        raise akshi.GiveUp(f"{path.name} has no function `answer(task)`")
    return module.answer


def _listen(
    connected: socket.socket, loop: asyncio.AbstractEventLoop, start: Callable[[RunnerTask], object]
) -> None:
    parser = AddressedParser(FrameKind.RUN, FrameKind.ANSWER)
    try:
        while data := connected.recv(64 << 10):
            for task_id, has_order, frame in parser.feed(data):
                if isinstance(frame, Answer):
                    if pending := link.results.pop(frame.number, None):
                        pending.set_result(frame.result)
                elif isinstance(frame, Run):
                    state = SdkState(threading.Lock())
                    state.has_order = has_order
                    link.tasks[task_id] = RunnerTask(task_id, frame.task, state)
                    start(link.tasks[task_id])
                elif frame == REPLAY:
                    replayed_output.begin(task_id)
                elif frame == IDLENESS:
                    link.send(NO_TASK, IDLENESS, flag=idleness.is_idle())
                elif frame == UNWIND:
                    unwinding.unwind(main.__code__)
                    link.send(NO_TASK, UNWIND)
                elif loop.is_running() and (task := link.tasks.get(task_id)):
                    loop.call_soon_threadsafe(loop.call_later, _CANCEL_GRACE_S, _cancel, task)
    except BaseException:
        traceback.print_exc()
    finally:  # without this thread, the agent would hang
        os._exit(1)


def _cancel(task: RunnerTask) -> None:
    task.cancel()


def _answer(world: Any, task: RunnerTask, loop: asyncio.AbstractEventLoop) -> None:
    akshi_agent._current.set(task.id)
    try:
        value = world.call(task.text)
        if inspect.iscoroutine(value):  # a decorator hides the `async def`
            value = loop.run_until_complete(value)
        outcome = _returned(world.encode(value))
        is_out_of_memory = False
    except BaseException as failure:
        outcome = _failed(failure)
        is_out_of_memory = _is_out_of_memory(failure)
    _finish(task, outcome, is_out_of_memory=is_out_of_memory)


async def _answer_async(world: Any, task: RunnerTask) -> None:
    akshi_agent._current.set(task.id)
    try:
        outcome = _returned(world.encode(await world.call(task.text)))
        is_out_of_memory = False
    except BaseException as failure:
        outcome = _failed(failure)
        is_out_of_memory = _is_out_of_memory(failure)
    _finish(task, outcome, is_out_of_memory=is_out_of_memory)


def _finish(task: RunnerTask, outcome: GuestReturned, *, is_out_of_memory: bool = False) -> None:
    del link.tasks[task.id]
    replayed_output.end(task.id)
    link.send(task.id, outcome, flag=is_out_of_memory)


def _is_out_of_memory(failure: BaseException) -> bool:
    """Return whether the traceback of `failure` has a `MemoryError`, which libraries often wrap."""
    if isinstance(failure, _FAILURES):  # the agent or the SDK has handled the cause
        return False
    pending = [failure]
    seen = set()  # causes can form a cycle
    while pending:
        error = pending.pop()
        if isinstance(error, MemoryError):
            return True
        if id(error) in seen:
            continue
        seen.add(id(error))
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is not None:
            pending.append(cause)
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
    return False


def _returned(text: str) -> GuestReturned:
    return GuestReturned(ok=True, text=text[:_RESULT_CHARS_MAX], fuel_used=0)


def _failed(failure: BaseException) -> GuestReturned:
    if link.socket is None and isinstance(failure, SystemExit):  # a forked child
        raise failure
    if link.is_unwinding:  # the node ignores the result of a parked task
        return _returned("")
    why = _cleaned(_why(failure)) if isinstance(failure, _FAILURES) else _explained(failure)
    return GuestReturned(
        ok=False, text=why[:_RESULT_CHARS_MAX], fuel_used=0, is_bug=is_bug(failure)
    )


def _explained(bug: BaseException) -> str:
    """Log the traceback of `bug`, and return it in a form for the sender."""
    if isinstance(bug, MemoryError):
        bug = MemoryError(
            "the agent ran out of memory; raise memory_mb in [agents.limits]"
        ).with_traceback(bug.__traceback__)
    trace = traceback.TracebackException.from_exception(bug)
    while trace.stack and trace.stack[0].filename.startswith((_OURS, "<frozen")):
        del trace.stack[0]
    text = _cleaned("".join(trace.format()))
    hint = library_hint(bug, _MAIN) or write_hint(text)  # the cause may be left out below
    with suppress(calls.Err):
        for line in text.splitlines():
            calls.call("task.log", "error", line[:_WHY_CHARS_MAX])
    room = _WHY_CHARS_MAX - len(hint)
    if len(text) > room:
        text = _shortened(trace)
    return (text if len(text) <= room else text[: room - 1] + "…") + hint


def _shortened(trace: traceback.TracebackException) -> str:
    """Return a traceback with only the agent's last frames.

    It drops whole frames, because the node hides a source line from peers only below its frame.
    """
    own = [frame for frame in trace.stack if frame.filename.startswith(_SOURCE)]
    stack = [_cleaned(frame) for frame in traceback.format_list(own)]
    while sum(map(len, stack)) > _WHY_CHARS_MAX // 2:  # the other half is for the error
        del stack[0]
    error = _cleaned("".join(trace.format_exception_only(show_group=True)))
    return "\n".join(["Traceback (most recent call last):", *stack, error])


def _cleaned(text: str) -> str:
    """Return `text` without the host's folders, which may name its user, or lone surrogates."""
    folders = map(str, (_SOURCE, *sys.path, sys.prefix, sys.base_prefix))
    for folder in sorted(folders, key=len, reverse=True):
        if folder.count("/") > 1:
            text = text.replace(f"{folder}/", "").replace(folder, ".")
    return text.rstrip().encode(errors="backslashreplace").decode()

"""Find out whether code runs inside `finally`, `except` or `__exit__`.

Python keeps no such state. `sys.exception()` is None in a `finally` block that was reached without
an exception, and in tier 1 it belongs to whichever code a job happens to run on top of. So we look
up each line of the stack in its module's syntax tree.

A coroutine or a thread has a stack of its own, and inherits the *place* that started it. A place is
only a set of lines. No source is parsed until a task is cancelled.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import lru_cache, partial
from types import FrameType
from typing import Any

type Place = frozenset[tuple[str, str, int]]  # the module, the file and the number of each line

FINALLY = "finally"
EXCEPT = "except"
IN_EXIT: Place = frozenset({("", "", 0)})
# The handlers of these packages are never the agent's cleanup.
_RUNTIME = ("akshi_calls", "akshi_jobs", "akshi_loop", "akshi_main", "akshi_sleeps", "akshi_web")
_PLUMBING = frozenset(("akshi", "akshi_assistant", "asyncio", *_RUNTIME))
_ORIGIN = "_akshi_place"  # an attribute of an asyncio task


def here() -> Place:
    """Return the place of the running code."""
    frames = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        module = frame.f_globals.get("__name__")
        if frame.f_code is run_from.__code__:
            return _lines_of(frames) | frame.f_locals["place"]
        if module == "asyncio.events":  # the event loop has called a task or a callback
            return _lines_of(frames) | _origin_of(sys.modules["asyncio"].current_task())
        if module == "akshi._agent":
            break
        frames.append(frame)
        frame = frame.f_back
    return _lines_of(frames)


def place_of(task: Any) -> Place:
    """Return the place at which an asyncio task is suspended."""
    return _lines_of(frames_of(task)) | _origin_of(task)


def frames_of(task: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended asyncio task, from the outermost."""
    coroutine = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _origin_of(task: object) -> Place:
    return getattr(task, _ORIGIN, frozenset())


def _lines_of(frames: Iterable[FrameType]) -> Place:
    lines: set[tuple[str, str, int]] = set()
    for frame in frames:
        if package_of(frame) not in _PLUMBING:
            code = frame.f_code
            lines.add((str(frame.f_globals.get("__name__")), code.co_filename, frame.f_lineno))
            if code.co_name in ("__exit__", "__aexit__"):
                lines |= IN_EXIT
    return frozenset(lines)


def block_at(place: Place) -> str:
    """Return FINALLY or EXCEPT if `place` is inside such a block, or else an empty string."""
    blocks = {FINALLY} if place >= IN_EXIT else {_block_at(*line) for line in sorted(place)}
    return next((block for block in (FINALLY, EXCEPT) if block in blocks), "")


def _block_at(module: str, file: str, line: int) -> str:
    import linecache

    if module.partition(".")[0] in ("concurrent", "contextlib", "threading"):
        return ""
    linecache.checkcache(file)
    names = vars(sys.modules[module]) if module in sys.modules else None
    if source := "".join(linecache.getlines(file, names)):
        return _blocks_in(source).get(line, "")
    # This is the best guess for code without a source, such as that of `exec`.
    is_own = module.partition(".")[0] not in sys.stdlib_module_names
    return EXCEPT if is_own and sys.exception() is not None else ""


@lru_cache(maxsize=64)
def _blocks_in(source: str) -> dict[int, str]:
    """Return the kind of block for each line that is inside one."""
    import ast

    blocks: dict[int, str] = {}

    def visit(node: ast.AST, block: str) -> None:
        if isinstance(node, ast.stmt):
            lines = range(node.lineno, (node.end_lineno or node.lineno) + 1)
            blocks.update(dict.fromkeys(lines, block))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            block = ""  # a function that a handler defines, as for a missing import, is not in it
        elif isinstance(node, ast.ExceptHandler):
            block = block or EXCEPT
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):
                visit(child, FINALLY if child in getattr(node, "finalbody", ()) else block)

    visit(ast.parse(source), "")
    return blocks


def run_from[ResultT](
    place: Place,  # noqa: ARG001 - `here` reads it from this frame
    function: Callable[..., ResultT],
    /,
    *arguments: object,
    **keywords: object,
) -> ResultT:
    """Call `function` as if from `place`, whatever is on the stack below."""
    return function(*arguments, **keywords)


def inheriting[ResultT](function: Callable[..., ResultT]) -> Callable[..., ResultT]:
    """Return a version of `function` that runs from the current place, in any thread."""
    return partial(run_from, here(), function)


def inherit_places(*, has_threads: bool = True) -> ExitStack:
    """Let new coroutines and threads inherit their place, until the returned stack is closed."""
    import asyncio
    import threading
    from concurrent.futures import ThreadPoolExecutor

    patches = ExitStack()
    create_task = asyncio.BaseEventLoop.create_task
    start = threading.Thread.start
    submit = ThreadPoolExecutor.submit

    def patch(owner: object, name: str, replacement: object) -> None:
        patches.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, replacement)

    def create_task_here(loop: Any, *arguments: Any, **keywords: Any) -> Any:
        task = create_task(loop, *arguments, **keywords)
        setattr(task, _ORIGIN, here())
        return task

    def start_here(thread: Any) -> None:
        thread.run = inheriting(thread.run)
        start(thread)

    def submit_here(pool: Any, job: Any, /, *arguments: Any, **keywords: Any) -> Any:
        return submit(pool, inheriting(job), *arguments, **keywords)

    patch(asyncio.BaseEventLoop, "create_task", create_task_here)
    if has_threads:
        patch(threading.Thread, "start", start_here)
        patch(ThreadPoolExecutor, "submit", submit_here)
    return patches

"""Name a task's coroutines and thread pool jobs, so that each has the same name in a replay.

A *strand* is `answer` itself, an asyncio task or a job of a `ThreadPoolExecutor`. Its path lists
how it came to be: for example, "the third task that `answer` created in line 12, and the first job
that this task submitted in line 30". Timing cannot change a path, because each strand counts only
what it starts itself. `_pairing` uses the paths to tell identical steps apart.

A path is only useful if it also tells which work the strand does. That is not so for a worker, as
the next item goes to whichever worker is free. So a strand loses its path when it takes an item
from a queue. A plain `Thread` never gets one, because libraries build their own pools from those.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from contextvars import ContextVar
from itertools import count
from typing import Any

from akshi._places import Place, here

type Origin = tuple[str, Place]  # what was started ("task", "job" or a step's hash), and where
type StrandPath = tuple[tuple[Origin, int], ...]  # each number counts the starts with that origin

_DEPTH_MAX = 32  # a coroutine that starts its own successor would make the paths grow without end


class _Strand:
    def __init__(self, path: StrandPath | None) -> None:
        self.path = path
        self.starts: dict[Origin, Iterator[int]] = {}


_current: ContextVar[_Strand | None] = ContextVar("akshi_strand", default=None)


def begin_root_strand() -> None:
    """Make the calling code the first strand of a task."""
    _current.set(_Strand(()))


def next_path(kind: str) -> StrandPath | None:
    """Return the path of what the running code is about to start, or None if it has none."""
    strand = _current.get()
    if strand is None or (path := strand.path) is None or len(path) >= _DEPTH_MAX:
        return None
    origin = (kind, here())
    return (*path, (origin, next(strand.starts.setdefault(origin, count()))))


def follow_strands() -> ExitStack:
    """Give new asyncio tasks and thread pool jobs a path, until the returned stack is closed."""
    import asyncio
    import queue
    from concurrent.futures import ThreadPoolExecutor

    patches = ExitStack()
    create_task = asyncio.BaseEventLoop.create_task
    submit = ThreadPoolExecutor.submit

    def patch(owner: object, name: str, replacement: object) -> None:
        patches.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, replacement)

    def create_strand(loop: Any, *arguments: Any, **keywords: Any) -> Any:
        token = _current.set(_Strand(next_path("task")))  # the new task copies the context
        try:
            return create_task(loop, *arguments, **keywords)
        finally:
            _current.reset(token)

    def submit_strand(pool: Any, job: Any, /, *arguments: Any, **keywords: Any) -> Any:
        return submit(pool, _run_as, _Strand(next_path("job")), job, *arguments, **keywords)

    patch(asyncio.BaseEventLoop, "create_task", create_strand)
    patch(ThreadPoolExecutor, "submit", submit_strand)
    # A `LifoQueue` overrides `_get`. That suits us, because urllib3 keeps its connections in one.
    for queue_class in (asyncio.Queue, queue.Queue):
        patch(queue_class, "_get", _losing_path(vars(queue_class)["_get"]))
    return patches


def _run_as(strand: _Strand, job: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    _current.set(strand)
    return job(*arguments, **keywords)


def _losing_path(get: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def get_as_worker(items: Any) -> Any:
        strand = _current.get()
        if strand is not None and strand.path:  # `answer` has the empty path, and is no worker
            strand.path = None
        return get(items)

    return get_as_worker

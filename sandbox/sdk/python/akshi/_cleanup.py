"""Turn a cancellation into `Cancelled`, and let cleanup code finish. Spec: docs/spec/cleanup.md.

Once a task is cancelled, the node refuses each call that acts or waits with a *notice*. We tell it
where the code made that call, and the node's verdict says whether to repeat the call or to raise.

No decision about a call depends on an earlier notice. A replay in tier 2 can deliver the stored
results of two threads in another order, and in tier 1, a `NAME_async` function runs again after
each answer. Both then still make the same calls.
"""

import json
import re
from collections.abc import Callable, Coroutine, Iterable
from contextvars import ContextVar
from typing import Any

from akshi_values import Cancelled, Ended, Fault, GiveUp
from wit_world.imports import a2a as _a2a
from wit_world.imports import http_fetch as _http_fetch

from akshi._host import _current_try, runtime
from akshi._places import Place, block_at, frames_of, here, package_of, place_of, run_from

_CLEAN_UP = "http://task.akshi.internal/clean-up"
OTHER = "other"
_NOTICE = re.compile(
    r"(?:the call was cut off: )?the task is being cancelled \((?:call ([0-9]+)|no cleanup)\)"
)
# A subtask's node may be off for a night. The rest of the cleanup then still has six days.
_RESULT_WAIT_MS = 24 * 3_600_000
# `wait_for_requests` adds these to its place. In tier 1, a context variable would also reach the
# jobs that run on top of the wait.
_IN_REQUEST: Place = frozenset({("", "request", 0)})
_FOR_RESULT: Place = frozenset({("", "result", 0)})
_owner: ContextVar[object] = ContextVar("akshi_owner")  # the same in all of a task's coroutines


class _Deferred(BaseException):
    """Leaves the wait of a request without telling the node that `Cancelled` was raised."""

    def __init__(self, number: int) -> None:
        self.number = number


def notice_in(fault: Fault) -> int | None:
    """Return the number of the refused call, or None if `fault` is not a notice.

    Raises Cancelled if the task ends without a cleanup.
    """
    found = _NOTICE.fullmatch(fault.why) if fault.code in ("cancelled", "unknown") else None
    if found is None:
        return None
    if found[1] is None:
        raise Cancelled from None
    return int(found[1])


def ask_to_repeat(number: int) -> None:
    """Return if the current code may repeat its refused call `number`. Else raise Cancelled."""
    place = here()
    block = "result" if place >= _FOR_RESULT else block_at(place - _IN_REQUEST)
    if not block and place >= _IN_REQUEST:
        raise _Deferred(number)
    step = _current_try.get()  # None in tier 2, where the node lets an open step finish
    if not may_repeat(number, block or ("step" if step and step.has_acted else OTHER)):
        raise _cancelled()


def may_repeat(number: int, place: str) -> bool:
    """Ask the node about a refused call. If this returns False, the caller must raise Cancelled."""
    request = {"url": _CLEAN_UP, "method": "POST", "body": f"{number} {place}"}
    verdict = runtime.call(_http_fetch.fetch, json.dumps(request))
    if verdict == "no-question":
        raise Fault("not-allowed", "a cleanup cannot ask the task's sender")
    is_raised = verdict in ("raise", "cut-off")
    runtime.state().cancellation.is_raised |= is_raised
    return not is_raised


def _cancelled() -> Cancelled:
    if (step := _current_try.get()) is not None and step.has_changed:
        runtime.state().cancellation.doubts.add("a step was cut off after it had acted")
    return Cancelled()


def refuse_step() -> None:
    """Raise Cancelled in place of a tier 1 step, which begins without a host call."""
    if runtime.state().cancellation.is_raised and not block_at(here()):
        raise Cancelled


def wait_for_requests(
    wait: Callable[[int], dict[str, Ended | None]], timeout_ms: int, task_ids: Iterable[str]
) -> dict[str, Ended | None]:
    """Return `wait(timeout_ms)`. After a cancellation, do so only if a subtask completed anyway.

    The caller must learn of such a booking in order to undo it.
    """
    try:
        return run_from(here() | _IN_REQUEST, wait, timeout_ms)
    except _Deferred as deferred:
        number = deferred.number
    doubts = runtime.state().cancellation.doubts
    doubt = f"a subtask has not reported its result to call {number}"
    doubts.add(doubt)  # it stays if asyncio cancels this wait
    for task_id in task_ids:  # an open step may have sent one after the node cancelled the others
        runtime.call(_a2a.cancel, task_id)
    results = run_from(_FOR_RESULT, wait, min(timeout_ms, _RESULT_WAIT_MS))
    if all(ended and ended.question is None for ended in results.values()):
        doubts.discard(doubt)
    if any(ended and ended.completed for ended in results.values()):
        return results
    may_repeat(number, OTHER)
    raise _cancelled()


def is_end_of_cleanup(error: BaseException) -> bool:
    """Return whether `error` is the task's `Cancelled`, perhaps in a library's wrapping."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_end_of_cleanup, error.exceptions))
    # The cause of a `GiveUp` does not matter, because the agent says that something went wrong.
    is_wrapped = isinstance(error.__cause__, Cancelled) and not isinstance(error, GiveUp)
    return (isinstance(error, Cancelled) or is_wrapped) and runtime.state().cancellation.is_raised


def result_of_cleanup() -> str:
    """Return what a task that has cleaned up gives the node, which reports it as cancelled."""
    if doubts := runtime.state().cancellation.doubts:
        raise GiveUp(min(doubts))
    return '[{"text":""}]'


async def joined(answering: Coroutine[Any, Any, object]) -> object:
    """Await an `async def answer`. After a cancellation, also wait for the task's other coroutines.

    `gather` raises the first coroutine's `Cancelled`, and leaves the others in their cleanups.
    """
    cancellation = runtime.state().cancellation
    _owner.set(cancellation)
    try:
        return await answering
    except BaseException as error:
        if not is_end_of_cleanup(error):
            raise
        return None
    finally:
        if cancellation.is_raised:
            await _end_coroutines(cancellation)


async def _end_coroutines(owner: object) -> None:
    """Wait for the coroutines that will see `Cancelled` or are cleaning up, and cancel the rest."""
    import asyncio

    def is_own(task: asyncio.Task[object]) -> bool:
        # A library's coroutine, such as a connection pool's, may serve other tasks too.
        files = (frame.f_code.co_filename for frame in frames_of(task))
        is_library = "site-packages" in next(files, "")
        return task.get_context().get(_owner) is owner and not is_library

    def is_busy(task: asyncio.Task[object]) -> bool:
        packages = map(package_of, frames_of(task))
        is_in_thread = any(frame.f_code.co_name == "to_thread" for frame in frames_of(task))
        is_in_call = any(package.startswith("akshi") for package in packages)
        return task.cancelling() > 0 or is_in_call or is_in_thread or bool(block_at(place_of(task)))

    ended: list[asyncio.Task[object]] = []
    while others := list(filter(is_own, asyncio.all_tasks() - {asyncio.current_task()})):
        others.sort(key=lambda task: task.get_name())  # a set's order could differ in a replay
        if busy := list(filter(is_busy, others)):
            await asyncio.wait(busy, return_when=asyncio.FIRST_COMPLETED)
            ended += [task for task in others if task.done()]
        else:
            for task in others:
                task.cancel()
    for task in ended:
        if not task.cancelled() and (error := task.exception()) and not is_end_of_cleanup(error):
            raise error


runtime.notice_in = notice_in
runtime.ask_to_repeat = ask_to_repeat

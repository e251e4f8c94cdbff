"""Tell an unexpected exception, which may pause a task, from a failure that the agent chose."""

import json
import sys
from typing import Any

from akshi_values import Fault, GiveUp, StepFailed
from wit_world.imports import a2a as _a2a
from wit_world.imports import http_fetch as _http_fetch
from wit_world.imports import inference as _inference
from wit_world.imports import mcp as _mcp
from wit_world.imports import spend as _spend
from wit_world.imports import task as _task

# These faults are someone's answer, the end of a wait, or an outcome that no fix can settle.
_FINAL_CODES = ("approval-denied", "approval-timeout", "rejected", "cancelled", "unknown")
_WAITING_MODULES = ("akshi", "asyncio", "concurrent")  # how the names of these modules begin
_LASTING = (
    *(_a2a.send, _a2a.cancel, _inference.prompt, _mcp.call_tool, _spend.charge),
    *(_task.ask, _task.wait),
)
_LASTING_PATHS = ("/decide", "/notify", "/take-event")
_HANDLED = "_akshi_is_handled"


def note_act() -> None:
    """Note a call that lasts. If an exception is being handled, its task can no longer pause.

    The handler may have undone the task's work, so fixed code could not continue where it failed.
    """
    if (handled := sys.exception()) is not None:
        vars(handled)[_HANDLED] = True


def note_call(function: object, *arguments: Any) -> None:
    """Like `note_act`, for any host call."""
    if arguments and callable(arguments[0]):  # tier 1 passes each call through a dispatcher
        note_call(*arguments)
    elif function is _http_fetch.fetch:
        url = str(json.loads(arguments[0]).get("url"))
        if ".akshi.internal/" not in url or url.endswith(_LASTING_PATHS):
            note_act()
    elif function in _LASTING:
        note_act()


def is_bug(error: BaseException) -> bool:
    if _is_handled(error):
        return False
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_bug, error.exceptions))
    if isinstance(error, Fault):
        return error.code not in _FINAL_CODES
    if isinstance(error, TimeoutError):  # a socket's is as unexpected as any other OSError
        return not _raising_module(error).startswith(_WAITING_MODULES)
    return isinstance(error, Exception | SystemExit) and not isinstance(error, GiveUp)


def _is_handled(error: BaseException) -> bool:
    """Return whether a handler has acted for `error`, or for the exception that it replaces.

    An exception that merely occurs in a handler is a bug of that handler. The cause of a failed
    step was handled inside the step.
    """
    seen: set[int] = set()  # causes can form a cycle
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        if _HANDLED in vars(cause):
            return True
        seen.add(id(cause))
        cause = None if isinstance(cause, StepFailed) else cause.__cause__
    return False


def _raising_module(error: BaseException) -> str:
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return "" if trace is None else str(trace.tb_frame.f_globals.get("__name__"))

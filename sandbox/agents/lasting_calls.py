"""Decide which host calls a Python agent in tier 2 must repeat when its task runs again.

Such an agent reads the real clock, so its calls can differ between attempts. That only matters up
to the last *lasting* call, whose effect a crash does not undo. The node forgets the calls after it.
Spec: docs/spec/agent-abi.md.
"""

from typing import Final

from identity.trust import Capability
from sandbox.capabilities.base import Effect
from sandbox.capabilities.durable_steps import BeginStep
from sandbox.capabilities.result_order import SaveOrder
from sandbox.gate import Request
from sandbox.runtimes.base import RETRY_MARK, UNMATCHED_FUNCTIONS, UNMATCHED_HASH

MISMATCH: Final = (
    "cannot replay the task: an earlier attempt made another call here. If the node was upgraded"
    " in between, its new SDK can be the cause: send the task again. Otherwise, before a request,"
    " subtask, approval, question or sleep, use akshi.task.now() and akshi.task.random() instead"
    " of time and random, and do not let global variables decide which calls are made"
)
ENDED_EARLY: Final = (
    "cannot replay the task: it ended before a step or a call of an earlier attempt. Read the"
    " clock, and anything else that decides what the task does, in akshi.step"
)
STAGED_WRITES: Final = (
    "journal.append",
    "journal.append-to",
    "journal.append-files",
    "journal.update-records",
)
_UNDONE_WRITES: Final = (*STAGED_WRITES, "task.progress")


def is_lasting(request: Request) -> bool:
    """Return False for local reads, staged changes and progress.

    Such a call still lasts if it needs approval, because it is then stored as a `WaitMark`.
    """
    function = request.function
    if isinstance(request.call, SaveOrder):
        return request.call.lasts
    if isinstance(request.call, BeginStep):  # a repeatable step's time counts from its first begin
        return request.call.terms.within_ms > 0
    if function.effect is Effect.LOCAL:
        return function.name not in _UNDONE_WRITES
    return (
        function.effect is Effect.OUTSIDE
        or function.capability in (Capability.A2A, Capability.MCP)
        or function.name in ("task.ask", "task.wait", "event.await")
        or request.hash.startswith(RETRY_MARK)
    )


def stored_hash(request: Request) -> bytes:
    """Return the hash that a later attempt uses to find the call."""
    return UNMATCHED_HASH if request.function.name in UNMATCHED_FUNCTIONS else request.hash

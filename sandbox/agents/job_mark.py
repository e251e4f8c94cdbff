"""The job mark, which records whether a workspace task may resume. It is stored as call 0.

    none ── prompt sent ──▶ resumable, 0 resumes ── interruption ──▶ 1 ──▶ 2 ──▶ 3 ──▶ fails
                              ├─ a side effect starts (same transaction) ──▶ ACTED ──▶ fails
                              └─ `stop`, or a restore ───────────────────▶ STOPPED ──▶ fails

Only the node writes the mark, and it is fsynced before the side effect. Spec: docs/spec/acp.md.
"""

import hashlib
from typing import Final

from sandbox.capabilities.base import Effect
from sandbox.capabilities.events import Notify, TakeEvent
from sandbox.gate import Request

# The request hash under which the mark is stored.
PROMPTED: Final = hashlib.sha256(b"akshi: the agent has the prompt").digest()
RESUMES_MAX: Final = 3  # prevents a crash loop if a job brings down its machine
ACTED: Final = b"x"
STOPPED: Final = b"s"  # sync/tasks/running.py overwrites every resumable mark with this
_RESUMABLE: Final = b"r"  # followed by the resume count


def mark_of(resumes: int) -> bytes:
    """Encode the stored marker that lets a task in a git workspace resume after an interruption.

    `resumes` is the number of times that the task has already resumed.
    """
    return b"%s%d" % (_RESUMABLE, resumes)


def resumes_in(mark: bytes) -> int | None:
    """Return the resume count in a workspace task's stored marker, or None if it must not resume.

    Marks written by release 0.3 are never resumable.
    """
    return int(mark[1:]) if mark[:1] == _RESUMABLE else None


def may_act(request: Request) -> bool:
    """Return whether a call may have side effects outside the workspace, such as a subtask."""
    function = request.function
    is_stored = function.capability is not None and function.effect in {Effect.LOCAL, Effect.STAGED}
    return is_stored or function in (Notify, TakeEvent) or request.call.is_irreversible

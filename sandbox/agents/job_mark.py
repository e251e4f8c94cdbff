"""The mark of a task in a workspace: its stored call 0, whose answer says if it may go on.

    none ── the prompt ──▶ may go on, 0 times so far ── an interruption ──▶ 1 ──▶ 2 ──▶ 3 ──▶ fails
                             ├─ in the transaction that begins an act ──▶ ACTED ──────────▶ fails
                             └─ `stop`, or a restore ───────────────────▶ STOPPED ────────▶ fails

Only the node writes it, and it is on the disk before the act. Spec: docs/spec/acp.md.
"""

import hashlib
from typing import Final

from sandbox.capabilities.base import Effect
from sandbox.gate import Request

PROMPTED: Final = hashlib.sha256(b"akshi: the agent has the prompt").digest()  # the mark's request
RESUMES_MAX: Final = 3  # so that a job that crashes its machine ends
ACTED: Final = b"x"
STOPPED: Final = b"s"  # sync/tasks/running.py writes it over each mark that may go on
_MAY_GO_ON: Final = b"r"  # and a digit


def mark_of(resumes: int) -> bytes:
    """Return the mark of a task that has gone on so many times."""
    return b"%s%d" % (_MAY_GO_ON, resumes)


def resumes_in(mark: bytes) -> int | None:
    """Return how often a task has gone on; None if it must not, as one of release 0.3."""
    return int(mark[1:]) if mark[:1] == _MAY_GO_ON else None


def may_act(request: Request) -> bool:
    """Return whether a call may change something beyond its workspace, such as by a subtask."""
    function = request.function
    is_stored = function.capability is not None and function.effect in {Effect.LOCAL, Effect.STAGED}
    return is_stored or request.call.is_irreversible

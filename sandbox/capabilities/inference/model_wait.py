"""Let a scheduled run wait for a model that is unreachable, as it is just after a machine wakes up.

Nobody is there to try again, and the next run may be a day away. See docs/spec/schedules.md.
"""

from typing import Final

from sandbox.capabilities.base import CallContext
from sandbox.errors import ActFailed, FaultCode, ModelRefused
from sandbox.pacing.backoff import Backoff

RETRY: Final = Backoff(2.0, 60.0)
_BUSY_STATUSES: Final = frozenset({429, 500, 502, 503, 504, 529})


def pause_s(context: CallContext, failure: ActFailed, failures: int) -> float | None:
    """Return how long to wait before a prompt is sent again, or None if it should fail now."""
    if failure.code is not FaultCode.UNAVAILABLE or context.ports.run_terms is None:
        return None
    if isinstance(failure, ModelRefused):
        facts = failure.provider
        if facts.status not in _BUSY_STATUSES or facts.code == "insufficient_quota":
            return None
    terms = context.ports.run_terms(context.task.id)
    left_s = 0.0 if terms is None else (terms.wait_until_ms - context.wall_ms()) / 1_000
    return min(RETRY.pause_s(failures), left_s) if left_s > 0 else None

"""Compute the next due time once a schedule is due, and how late it is. No I/O."""

from datetime import tzinfo
from typing import Final, NamedTuple

from akshi_mesh.features.schedule.moments import describe_moment
from akshi_mesh.features.schedule.times import Times

LATE_MS: Final = 120_000  # a shorter delay, such as a restart, is not worth a remark
MODEL_WAIT_MS: Final = 30 * 60_000  # covers a network or a model server that starts slowly


class Occurrence(NamedTuple):
    """A due time that has come, merged with any later ones that were also missed."""

    done_ms: int  # the time from which `next_ms` is computed
    next_ms: int | None  # None if the schedule has ended
    wait_until_ms: int  # until when the run retries a model that is unreachable
    note: str  # the remark for a message that is late, or empty


def occurrence_of(times: Times, due_ms: int, now_ms: int, zone: tzinfo | None) -> Occurrence:
    """Return the occurrence that was due at `due_ms`. A zone of None is the machine's."""
    done_ms = due_ms
    next_ms = times.after(due_ms, zone)
    if next_ms is not None and next_ms <= now_ms:
        done_ms = now_ms
        next_ms = times.after(now_ms, zone)
    # A run stops waiting for its model halfway to the next run.
    wait_ms = MODEL_WAIT_MS if next_ms is None else min(MODEL_WAIT_MS, (next_ms - now_ms) // 2)
    note = ""
    if now_ms - due_ms >= LATE_MS:
        due = describe_moment(due_ms, zone)
        note = f"\n\n(This is late: it was due on {due}, when the agent's node was off or asleep.)"
    return Occurrence(done_ms, next_ms, now_ms + wait_ms, note)

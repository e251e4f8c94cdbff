"""Align the periodic checks of all services, to reduce wakeups.

Some changes raise no event, such as expiring trust, a suspended machine or a deleted file, so
services poll for them about once a second. With separate timers, an idle node would wake ten times
per second. With aligned timers, it wakes once.
"""

import trio


async def wait_tick(period_s: float = 1.0) -> None:
    """Sleep until the next multiple of `period_s` on trio's clock."""
    await trio.sleep_until((trio.current_time() // period_s + 1) * period_s)

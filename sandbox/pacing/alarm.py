"""Wake in-progress host calls when something changes that may revoke their permission.

Call `ring` after changing a rule, setting a kill switch or cancelling a task. Each call rechecks
its permission and then calls `wait`, so no polling is needed.
"""

from contextlib import suppress

import trio

_next_ring: trio.lowlevel.RunVar[trio.Event | None] = trio.lowlevel.RunVar("alarm", default=None)


def ring() -> None:
    """Wake all tasks in `wait`. Does nothing outside an event loop."""
    with suppress(RuntimeError):
        if (event := _next_ring.get()) is not None:
            _next_ring.set(None)
            event.set()


async def wait() -> None:
    """Wait for the next call to `ring`, which signals that permissions may have changed."""
    event = _next_ring.get()
    if event is None:
        event = trio.Event()
        _next_ring.set(event)
    await event.wait()

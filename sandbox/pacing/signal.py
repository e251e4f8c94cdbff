"""A reusable event for waking tasks when something changes."""

import trio


class Signal:
    """An auto-resetting event that tells waiters to recheck some state.

    A notification stays pending until a `wait` consumes it, so one that arrives while the waiter is
    busy is not lost. Notifications may be coalesced, and wakeups may be spurious.

    If several tasks wait, one of them may consume a notification that another needed. Each must
    therefore either use `watch`, or call `wait` right after checking the state, with no trio
    checkpoint in between.
    """

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event = trio.Event()

    def notify(self) -> None:
        """Wake all tasks in `wait`, or the next one that calls it."""
        self._event.set()

    def clear(self) -> None:
        """Discard any pending notification. Call this just before rechecking the state."""
        if self._event.is_set():
            self._event = trio.Event()

    def watch(self) -> trio.Event:
        """Return an event that the next `notify` will set. Safe with several waiters."""
        self.clear()
        return self._event

    async def wait(self) -> None:
        """Return when `notify` has been called."""
        event = self._event
        await event.wait()
        if self._event is event:
            self._event = trio.Event()

"""Wake the tasks that wait for a change, any number of times."""

import trio


class Signal:
    """Says that something has changed; whoever waits then looks at what it is.

    A `notify` is kept until a `wait` has returned for it, so a loop that works between two waits
    misses none. Several notifications may end in one return, and a return may come from a change
    that the caller has seen already. Each of several tasks must look and `wait` without a
    checkpoint in between, since any of them takes the notification that is kept; or use `watch`.
    """

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event = trio.Event()

    @property
    def is_pending(self) -> bool:
        """True if `wait` would return at once."""
        return self._event.is_set()

    def notify(self) -> None:
        """Wake all tasks in `wait`, or the next one that calls it."""
        self._event.set()

    def clear(self) -> None:
        """Drop a notification that is kept, since the caller is about to look anyway."""
        if self._event.is_set():
            self._event = trio.Event()

    def watch(self) -> trio.Event:
        """Return the event that the next `notify` sets, for one of several tasks that work."""
        self.clear()
        return self._event

    async def wait(self) -> None:
        """Return when `notify` has been called."""
        event = self._event
        await event.wait()
        if self._event is event:
            self._event = trio.Event()

"""Kill guests that exceed their time limit.

A separate thread enforces guest deadlines, so that they apply even when the event loop is busy:

    event loop ── watch, moved ──▶ thread ── deadline ──▶ SIGKILL to the worker
        ▲                             │
        └──── schedules `abandon` ────┘

The thread sleeps until the earliest deadline, and never wakes while no guest is running.
"""

import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import trio


class Watched(Protocol):
    """The interface through which the deadline thread monitors a running task."""

    @property
    def deadline_s(self) -> float:
        """The deadline on trio's clock. Read by the deadline thread."""

    def expire(self) -> None:
        """Kill the worker. Runs in the deadline thread, so it must not use the event loop."""

    def abandon(self) -> None:
        """Cancel the task's pending host call. Called on the event loop, after `expire`."""


class Deadlines:
    """Enforces the deadlines of all guests from a background thread, started by `running`."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._watched: set[Watched] = set()
        self._wakes_s = math.inf

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the thread that enforces deadlines for the duration of the `with` block.

        Deadlines are measured on trio's clock.
        """
        # Threads cannot read trio's clock, so pass its offset from the monotonic clock.
        ahead_s = trio.current_time() - time.monotonic()
        token = trio.lowlevel.current_trio_token()
        over = threading.Event()
        thread = threading.Thread(
            target=self._run, args=(token, ahead_s, over), name="deadlines", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            over.set()
            with self._changed:
                self._changed.notify_all()
            thread.join()

    @contextmanager
    def watch(self, session: Watched) -> Iterator[None]:
        """Kill the worker of `session` if its deadline passes during the `with` block."""
        self.add(session)
        try:
            yield
        finally:
            with self._changed:
                self._watched.discard(session)

    def add(self, session: Watched) -> None:
        """Watch `session` until its deadline."""
        with self._changed:
            self._watched.add(session)
        self.moved(session.deadline_s)

    def moved(self, deadline_s: float) -> None:
        """Tell the deadline thread that a task's deadline is now `deadline_s`.

        This is only required if the deadline moved earlier.
        """
        with self._changed:
            if deadline_s < self._wakes_s:
                self._changed.notify_all()

    def _run(self, token: trio.lowlevel.TrioToken, ahead_s: float, over: threading.Event) -> None:
        with self._changed:
            while not over.is_set():
                now_s = time.monotonic() + ahead_s
                due = [session for session in self._watched if session.deadline_s <= now_s]
                for session in due:
                    self._watched.discard(session)
                    session.expire()
                    token.run_sync_soon(session.abandon)
                self._wakes_s = min(
                    (session.deadline_s for session in self._watched), default=math.inf
                )
                pause_s = self._wakes_s - now_s
                self._changed.wait(None if math.isinf(pause_s) else max(0.0, pause_s))

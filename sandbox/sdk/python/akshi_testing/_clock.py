"""The mock host's clock, which jumps over each wait."""

import threading
import time
from collections.abc import Callable

_POLL_S = 0.002


class Clock:
    """The real time, plus the time of the waits that were skipped.

    A wait ends once nothing else can happen first: the task has come to rest, and none of its other
    waits ends sooner. So concurrent waits end in the order of their deadlines.
    """

    def __init__(self) -> None:
        self.waiting_threads: set[int] = set()
        self._skipped_ms = 0
        self._lock = threading.Lock()
        self._open: list[int] = []  # the deadlines of the current waits
        # A wait that a run has left goes on in the next one, so it keeps its deadline.
        self._interrupted: dict[object, list[int]] = {}

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self._skipped_ms

    def begin_task(self) -> None:
        self._interrupted.clear()

    def wait(self, key: object, length_ms: int, is_at_rest: Callable[[], bool]) -> None:
        """Let `length_ms` pass. `is_at_rest` may raise an exception, to interrupt the wait."""
        with self._lock:
            earlier = self._interrupted.get(key)
            deadline_ms = earlier.pop(0) if earlier else self.now_ms() + length_ms
            self._open.append(deadline_ms)
            self.waiting_threads.add(threading.get_ident())
        try:
            while not self._skips_to(deadline_ms, is_at_rest):
                time.sleep(_POLL_S)
        except BaseException:
            self._interrupted.setdefault(key, []).append(deadline_ms)
            raise
        finally:
            with self._lock:
                self._open.remove(deadline_ms)
                self.waiting_threads.remove(threading.get_ident())

    def _skips_to(self, deadline_ms: int, is_at_rest: Callable[[], bool]) -> bool:
        with self._lock:
            may_skip = is_at_rest()
            if deadline_ms > min(self._open) or not (may_skip or deadline_ms <= self.now_ms()):
                return False
            self._skipped_ms += max(0, deadline_ms - self.now_ms())
            return True

"""Per-party rate limits for calls, log lines and event loop time.

The operator configures a `Rate` such as `60/min`, and a `TokenBucket` enforces it.

`LoopShare` limits event loop time. The cost of processing data from a peer, server or agent cannot
be predicted from its length, so we measure it:

    for chunk in chunks:               # each takes less than a millisecond
        with share:
            messages += parser.feed(chunk)
        await share.settle()           # yield; sleep if over budget

Sleeping applies backpressure, since nothing more is read from that sender. We measure wall-clock
time, because that is what other tasks lose.

Libraries spread their work over many places and tasks. For those, charge the whole task and its
children, and call `settle` wherever bytes are read:

    with share.charged():              # around a request or a session
        ...                            # each read from a socket or pipe starts with settle()

trio is imported lazily, so that CLI commands can parse a `Rate` without it.
"""

import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Final, Self

from identity.trust import Capability
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    import trio

SHARE: Final = 0.25  # the long-run fraction of the event loop's time
BURST_MS: Final = 50.0  # large enough that ordinary work is never throttled
IDLE_POLL_S: Final = 0.001  # the interval for checking whether the loop is idle
# The total checks per interval across a share's tasks. The sender controls the number of tasks, and
# 256 of them polling would saturate the loop.
IDLE_POLLS_MAX: Final = 4
# After this much work, yield to other tasks. An idle node answers a command in about that time.
TURN_MS: Final = 0.5
# A large transfer works this long between pauses. Pausing after each read costs more than the read.
BULK_STRETCH_MS: Final = 1.0
BULK_WAIT_S: Final = 0.01  # the longest wait for idle time before the next stretch


class TokenBucket:
    """A token bucket of size `burst`, filled at `per_s`. It may be overdrawn.

    If `now_s` goes backwards, no tokens are added.
    """

    __slots__ = ("_at_s", "_burst", "_left", "_per_s")

    def __init__(self, *, burst: float, per_s: float, now_s: float) -> None:
        self._burst = burst
        self._per_s = per_s
        self._left = burst
        self._at_s = now_s

    def take(self, now_s: float) -> bool:
        """Try to take one token at the time `now_s`, and return whether that succeeded."""
        if self.wait_s(now_s) > 0:
            return False
        self._left -= 1
        return True

    def wait_s(self, now_s: float) -> float:
        """Return the time after `now_s` until a token is available; 0 if there is one now."""
        if now_s > self._at_s:
            self._left = min(self._burst, self._left + (now_s - self._at_s) * self._per_s)
            self._at_s = now_s
        return 0.0 if self._left >= 1 else (1 - self._left) / self._per_s

    def left(self, now_s: float) -> float:
        """Return the number of tokens at the time `now_s`."""
        self.wait_s(now_s)
        return self._left

    def charge(self, amount: float) -> None:
        """Take `amount` tokens, even if that overdraws the bucket."""
        self._left -= amount


class LineLimit:
    """Rate-limits log lines, and counts the dropped ones."""

    __slots__ = ("_budget", "_left_out")

    def __init__(self, *, burst: float, per_s: float, now_s: float) -> None:
        self._budget = TokenBucket(burst=burst, per_s=per_s, now_s=now_s)
        self._left_out = 0

    def take(self, now_s: float) -> int | None:
        """Check whether the rate limit allows one more log line at the time `now_s`.

        If so, return the number of lines dropped since the last allowed line. Otherwise count this
        line as dropped, and return None.
        """
        if not self._budget.take(now_s):
            self._left_out += 1
            return None
        left_out = self._left_out
        self._left_out = 0
        return left_out


_FORM = re.compile(r"([1-9][0-9]{0,8})/(s|min|h|d)")
_SECONDS: Final = {"s": 1, "min": 60, "h": 3_600, "d": 86_400}


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate limit of `count` calls per `per_s` seconds, with a burst size of `count`."""

    count: int
    per_s: int

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `COUNT/UNIT`, where the unit is s, min, h or d. Raises `MalformedInput`."""
        form = _FORM.fullmatch(text)
        if form is None:
            raise MalformedInput(
                "expected a count and a unit, such as 60/min (s, min, h, d)", what="rate", text=text
            )
        return cls(int(form[1]), _SECONDS[form[2]])

    def __str__(self) -> str:
        unit = next(name for name, seconds in _SECONDS.items() if seconds == self.per_s)
        return f"{self.count}/{unit}"


def budgets(rates: Mapping[Capability, Rate], *, now_s: float) -> dict[Capability, TokenBucket]:
    """Return a token bucket for each capability with a rate limit."""
    return {
        capability: TokenBucket(burst=rate.count, per_s=rate.count / rate.per_s, now_s=now_s)
        for capability, rate in rates.items()
    }


class LoopShare:
    """The event loop time budget of one peer, server or agent. Not thread-safe.

    It is a token bucket of milliseconds. Work is never refused or interrupted. It is charged
    afterwards, and `settle` sleeps until the debt is paid. With the defaults, a charge of 150 ms
    overdraws the bucket by 100 ms, and `settle` sleeps for about 400 ms.

    Args:
        share: The long-run fraction of the loop's time, above 0 and at most 1.
        burst_ms: How many milliseconds of work may be done in a burst before throttling begins.
        takes_idle_time: Returns whether it may exceed its share while the loop is otherwise idle.
        clock_s: The clock used to measure work, in seconds.
        stretch_ms: The minimum milliseconds of work between pauses. Each task can exceed the budget
            by this much, so leave it at 0 if the sender controls the number of tasks.
    """

    __slots__ = (
        "_began_s",
        "_budget",
        "_clock_s",
        "_stretch_ms",
        "_unbroken_ms",
        "_waiting",
        "takes_idle_time",
    )

    def __init__(
        self,
        *,
        share: float = SHARE,
        burst_ms: float = BURST_MS,
        takes_idle_time: Callable[[], bool] = lambda: False,
        clock_s: Callable[[], float] = time.perf_counter,
        stretch_ms: float = 0.0,
    ) -> None:
        import trio

        self._stretch_ms = stretch_ms
        self._clock_s = clock_s
        self.takes_idle_time = takes_idle_time
        self._budget = TokenBucket(burst=burst_ms, per_s=1_000 * share, now_s=trio.current_time())
        self._began_s = 0.0
        self._unbroken_ms = 0.0  # used since other tasks last ran
        self._waiting = 0  # tasks that wait for idle time

    def sharing_budget(self, *, takes_idle_time: Callable[[], bool]) -> LoopShare:
        """Return a `LoopShare` that draws on the same event loop time budget as this one.

        `takes_idle_time` returns whether the new one may exceed the budget while the loop is idle.
        """
        other = LoopShare(takes_idle_time=takes_idle_time, clock_s=self._clock_s)
        other._budget = self._budget
        return other

    def __enter__(self) -> None:
        """Charge the block's duration to this time budget. The block must not await anything."""
        self._start_timer()

    def __exit__(self, *_exception: object) -> None:
        self._stop_timer()

    def _start_timer(self) -> None:
        self._began_s = self._clock_s()

    def _stop_timer(self) -> None:
        self.charge(1_000 * (self._clock_s() - self._began_s))

    @contextmanager
    def charged(self) -> Iterator[None]:
        """Charge this budget for the event loop time of the block, and of tasks that it starts."""
        import trio

        meter = _meter()
        task = trio.lowlevel.current_task()
        outer = _charged.get()
        meter.watch(task)
        if outer is not None:
            outer._stop_timer()
        token = _charged.set(self)
        self._start_timer()
        try:
            yield
        finally:
            (_charged.get() or self)._stop_timer()
            _charged.reset(token)
            if outer is not None:
                outer._start_timer()
            else:
                meter.task_exited(task)

    def take_over(self) -> None:
        """Charge the current task's event loop time to this budget instead of its previous one.

        This only has an effect inside a `charged` block. A server calls it once it has identified
        the client.
        """
        outer = _charged.get()
        if outer is not None and outer is not self:
            outer._stop_timer()
            _charged.set(self)
            self._start_timer()

    def charge(self, used_ms: float) -> None:
        """Deduct `used_ms` from the time budget, for work that the caller measured itself."""
        self._budget.charge(used_ms)
        self._unbroken_ms += used_ms

    async def settle(self) -> None:
        """Sleep while the time budget is overdrawn, and yield to others after TURN_MS of work.

        If `takes_idle_time` allows it, the sleep ends as soon as the event loop is idle. If no
        pause is needed, this returns without a checkpoint: most pieces of work take microseconds.
        """
        if self._unbroken_ms < self._stretch_ms:
            return
        import trio

        pause_s = self._budget.wait_s(trio.current_time())
        if pause_s > 0 or self._unbroken_ms >= TURN_MS:
            self._unbroken_ms = 0.0
            if pause_s > 0 and self.takes_idle_time():
                await self._sleep_until_idle(pause_s)
            else:
                await trio.sleep(pause_s)

    async def _sleep_until_idle(self, longest_s: float) -> None:
        import trio

        until = trio.current_time() + longest_s
        await trio.lowlevel.checkpoint()
        self._waiting += 1
        try:
            while trio.lowlevel.current_statistics().tasks_runnable:
                if trio.current_time() >= until:
                    return
                await trio.sleep(IDLE_POLL_S * max(1, self._waiting / IDLE_POLLS_MAX))
        finally:
            self._waiting -= 1


class BulkShare(LoopShare):
    """The event loop time budget for one party's large transfers, which also use idle time.

    Concurrent transfers take turns, so that only one of them polls for an idle loop.
    """

    __slots__ = ("_turn",)

    def __init__(self) -> None:
        import trio

        super().__init__(takes_idle_time=lambda: True, stretch_ms=BULK_STRETCH_MS)
        self._turn = trio.StrictFIFOLock()

    async def _sleep_until_idle(self, longest_s: float) -> None:
        async with self._turn:
            # Idle time leaves a large debt. Cap the wait, or a busy node would stall the transfer.
            await super()._sleep_until_idle(min(longest_s, BULK_WAIT_S))
        self._unbroken_ms = 0.0


async def settle() -> None:
    """Sleep while the current task's event loop time budget, if it has one, is overdrawn."""
    share = _charged.get()
    if share is not None:
        share._stop_timer()
        share._start_timer()
        await share.settle()


def charge(used_ms: float) -> None:
    """Deduct `used_ms` from the current task's event loop time budget, if it has one."""
    share = _charged.get()
    if share is not None:
        share.charge(used_ms)


_charged: ContextVar[LoopShare | None] = ContextVar("charged", default=None)


class _Meter:
    """A trio instrument that times each step of the tasks that have a `LoopShare` budget.

    It is only installed while such tasks exist, because it adds 3 µs to every step of every task.
    """

    def __init__(self) -> None:
        self._tasks: set[trio.lowlevel.Task] = set()

    def watch(self, task: trio.lowlevel.Task) -> None:
        import trio

        trio.lowlevel.add_instrument(self)  # type: ignore[arg-type]  # idempotent
        self._tasks.add(task)

    def task_spawned(self, task: trio.lowlevel.Task) -> None:
        if task.context.get(_charged) is not None:
            self._tasks.add(task)

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        """Charge the task's final step, and stop tracking it."""
        if task in self._tasks:
            self.after_task_step(task)
            self._tasks.remove(task)
            if not self._tasks:
                import trio

                trio.lowlevel.remove_instrument(self)  # type: ignore[arg-type]

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        share = task.context.get(_charged)
        if share is not None:
            share._start_timer()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        share = task.context.get(_charged)
        if share is not None and task in self._tasks:
            share._stop_timer()


@cache
def _meters() -> trio.lowlevel.RunVar[_Meter]:
    import trio

    return trio.lowlevel.RunVar("meter")


def _meter() -> _Meter:
    """Return the trio instrument that times tasks on the current event loop."""
    try:
        return _meters().get()
    except LookupError:
        meter = _Meter()
        _meters().set(meter)
        return meter

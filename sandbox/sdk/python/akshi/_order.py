"""Make a replay see results in the order of the first run. Spec: docs/spec/runner.md#order.

In tier 2, a replay gets each stored result at once, so its threads and coroutines would race. Each
step, decision, question and `NAME_async` call therefore waits for a *turn* before it returns. The
first run hands out turns as results arrive, and records them. A replay follows the record, and
gives a new result its turn after the last recorded one. Tier 1 needs none of this, because it has
one thread, and the node records its clock and the order of its calls.

The order of the returns is not enough, for three reasons:

- What a coroutine does with its result can take several rounds of the event loop. So the next turn
  waits until the task's code is at rest, in the first run too (`_settling_pause`).
- Other things happen between two results. A sleep ends and a step begins, or `asyncio.wait` times
  out. A record counts both, and a replay waits until they have happened again.
- A call can be cancelled, as by `wait_for`. That takes a turn like a result. In a replay, the call
  never returns, and its timer cancels it again. A timer can also fire too early in a replay, so a
  call that had returned puts off a cancellation until it has returned again.

`Order` holds the state of one run and makes the decisions, but never waits for a turn. Its `pause_`
methods return how long to sleep before asking again, or None to go on. `OrderedTurn` is the `with`
block around one call, and does that sleeping, in a thread or a coroutine. Such polling is needed
because Python has no event for "the other threads are at rest". A call goes through these stages:

1. `enter` gives the call a key, from its name and the number of earlier calls with that name. If an
   earlier run has recorded that key, the call is *recorded*, and otherwise it is *new*.
2. The call goes to the node. If it is a step without a stored outcome, `pause_before_running` holds
   its body back until the replay has caught up.
3. `pause_before_ending` holds the result back until the call's turn. `_take` then moves on to the
   next turn, and saves a line if the call is new.
4. `leave` wakes the call whose turn is next.

Suppose that the steps A and B begin together, and B ends first. The first run saves "B has turn 0"
and "A has turn 1". In a replay, A's result arrives first, and waits in stage 3 until B has returned
and its caller has come to rest.

A call *lasts* if it is a step, decision, question or sleep. Only a task with such a call is likely
to run again, so no other task saves its lines. `_pairing` decides which of several identical steps
a call is, before it gets here.
"""

import asyncio
import hashlib
import json
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Self

from akshi_values import Cancelled, Fault
from wit_world.imports import http_fetch as _http_fetch

from akshi._activity import busy_at, has_callbacks, has_timeout, own_threads
from akshi._host import SdkState, Turn, _has_turn, _threads, runtime
from akshi._pairing import Pairing
from akshi._strands import next_path

_ORIGIN = "http://task.akshi.internal/"
_RETURNED = "r"
_CANCELLED = "c"
_BEGAN = "b"  # takes no turn, and only records `begun`
_PAIRED = "p"  # takes no turn, and records who got which of several identical steps
_KEY_CHARS = 16
_LINES_PER_CALL = 1_000
# A loop that reports progress can time out for hours, and a replay must not take that long.
_TIMEOUTS_MAX = 3
_POLL_S = 0.001  # of the call whose turn is next
_IDLE_S = 0.1  # of the others, which are woken when their turn comes
_ROUNDS_MAX = 64  # of an event loop that never comes to rest
_POLLS_MAX = 100  # for a thread that never comes to rest
_QUEUED_S = 1.0  # the result before may belong to a blocked event loop
_STALL_S = 5.0  # after which a replay does without a recorded call
_TOGETHER_S = 0.02  # steps that begin within this time are not worth a record each


@dataclass(frozen=True, slots=True)
class _Record:
    """How a call ended in an earlier run.

    Attributes:
        begun: The number of steps, decisions and questions that the task had begun by then.
        timeouts: The number of timeouts that had expired since the turn before.
        at_ms: The time since that run's first call.
    """

    turn: int
    kind: str
    begun: int
    timeouts: int
    at_ms: int


class Order:
    """The turns of one run of a task. Its methods may be called from any thread."""

    def __init__(self, state: SdkState) -> None:
        self._state = state
        self._lock = threading.RLock()
        self._records: dict[str, _Record] = {}  # by key
        self._keys: dict[int, str] = {}  # by turn
        self._recorded_turns = self._recorded_begun = self._recorded_ms = 0
        self._is_loaded = not state.has_order
        self._next = 0  # the turn that is given out next
        self._begun = 0  # the number of lasting calls that have entered
        self._timeouts = 0  # of `state.timeouts`, the number that earlier turns account for
        self._counts: Counter[str] = Counter()
        self._pairings: defaultdict[str, Pairing] = defaultdict(Pairing)  # by the steps' hash
        self._open: dict[str, OrderedTurn] = {}
        self._queue: dict[OrderedTurn, None] = {}  # the new results, oldest first
        self._starting: dict[OrderedTurn, int | None] = {}  # with each call's thread, if it has one
        self._unsaved: list[str] = []
        self._last_thread = threading.get_ident()  # that has had a turn
        self._blocking_places: set[object] = set()  # where threads wait, though they look busy
        self._started_s = self._progress_s = time.monotonic()
        self._patience_s = _STALL_S

    def number_step(self, digest: str) -> int:
        """Return a new step's number among those with the hash `digest`. See `_pairing`.

        The step's `enter` saves the pairs, so the node has them before the step begins.
        """
        key = digest[:_KEY_CHARS]
        path = next_path(key)
        with self._lock:
            self._load()
            number, pairs = self._pairings[key].take(path)
            self._unsaved += [f"{key} {_PAIRED} {count} {owner} 0 0\n" for count, owner in pairs]
            return number

    def enter(self, turn: OrderedTurn, name: str) -> None:
        with self._lock:
            self._load()
            self._counts[name] += 1
            digest = hashlib.sha256(f"{name} {self._counts[name]}".encode()).hexdigest()
            turn.key = digest[:_KEY_CHARS]
            turn.record = self._records.get(turn.key)
            if self._open:  # if several are open, they have all been marked already
                turn.has_overlapped = next(iter(self._open.values())).has_overlapped = True
            if turn.lasts:
                self._begun += 1
                # This call may follow a sleep, while another call is still open. Without a line,
                # a replay could return that call's result before this one has begun.
                is_late = time.monotonic() - self._progress_s > _TOGETHER_S
                if self._open and is_late and self._begun > self._recorded_begun:
                    self._note(turn, _BEGAN, 0)
                self._progress_s = time.monotonic()
                self._save(lasts=False)
            self._open[turn.key] = turn

    def note_start(self, turn: OrderedTurn, thread: int | None) -> None:
        """Note that a coroutine's lasting call is on its way to the node, in `thread` or to one."""
        with self._lock:
            self._starting[turn] = thread

    def is_settling(self) -> bool:
        """Return whether a result may be waiting for another call to reach the node."""
        with self._lock:
            return bool(self._starting) and any(turn.is_waiting for turn in self._open.values())

    def note_answer(self, turn: OrderedTurn) -> None:
        with self._lock:
            self._starting.pop(turn, None)

    def leave(self, turn: OrderedTurn) -> None:
        with self._lock:
            self._starting.pop(turn, None)
            self._open.pop(turn.key, None)
            self._queue.pop(turn, None)
            following = self._open.get(self._keys.get(self._next, ""))
            if following := following or next(iter(self._queue), None):
                following.wake()

    def pause_before_running(self, turn: OrderedTurn) -> float | None:
        """Return how long to wait before asking again, or None if a step's body may run.

        A body that ran during a replay could make a new call, which the node would refuse.
        """
        with self._lock:
            self._skip_if_stalled()
            if turn.record is not None:
                return _IDLE_S if turn.record.kind == _CANCELLED else None
            return None if self._is_free(turn) else _TOGETHER_S

    def pause_before_ending(self, turn: OrderedTurn) -> float | None:
        """Return how long to wait before asking again, or take the turn and return None."""
        with self._lock:
            self._skip_if_stalled()
            record = turn.record
            if record is None:
                pause = self._pause_of_new(turn)
            else:
                pause = self._pause_of_recorded(turn, record)
            if pause is None:
                self._take(turn)
            return pause

    def _is_free(self, turn: OrderedTurn) -> bool:
        """Return whether a call without a record may have the next turn."""
        if turn.is_plain:  # such a call is not recorded if it is alone, and so leaves a gap
            return self._next not in self._keys
        return self._next >= self._recorded_turns and self._begun >= self._recorded_begun

    def _pause_of_new(self, turn: OrderedTurn) -> float | None:
        """Let new results return in their order of arrival, after all recorded turns."""
        self._queue[turn] = None
        if not self._is_free(turn):
            return _IDLE_S
        if turn.is_cancelled or not (turn.lasts or turn.has_overlapped):
            return None
        is_first = turn.is_plain or next(iter(self._queue)) is turn
        if not is_first and time.monotonic() - self._progress_s < _QUEUED_S:
            return _IDLE_S
        return self._settling_pause(turn)

    def _pause_of_recorded(self, turn: OrderedTurn, record: _Record) -> float | None:
        """Hold a result back until everything that preceded it in the record has happened again."""
        if record.kind == _CANCELLED and not turn.is_cancelled:
            return _TOGETHER_S if record.turn == self._next else _IDLE_S
        if record.turn != self._next:
            return _IDLE_S if record.turn > self._next else None  # or else it was skipped
        if self._begun < record.begun:
            return _POLL_S
        if (pause := self._settling_pause(turn)) is not None:
            return pause
        if self._state.timeouts < self._timeouts + record.timeouts and has_timeout(turn.loop):
            turn.rounds = turn.polls = 0
            return _POLL_S
        return None

    def _settling_pause(self, turn: OrderedTurn) -> float | None:
        """Return a pause while the task is still acting on the turn before.

        It waits for three things in order: the other coroutines of the call's loop, calls that are
        on their way to the node, and other threads. Each wait is bounded, since code may compute or
        poll for ever. A thread that still looks busy after that is probably blocked in a library,
        so its place is remembered, and no later turn waits for it there.
        """
        if turn.loop is not None and turn.rounds < _ROUNDS_MAX and has_callbacks(turn.loop):
            turn.rounds += 1
            return 0
        # A result may end the task. A replay would then fail, if it had yet to repeat such a call.
        is_starting = any(thread is None or busy_at(thread) for thread in self._starting.values())
        if is_starting and turn.polls < _POLLS_MAX:
            turn.polls += 1
            return _POLL_S
        self._starting.clear()
        threads = {self._last_thread, threading.main_thread().ident or 0} - {turn.thread}
        if turn.record is not None and turn.record.timeouts:  # any thread may be about to wait
            threads |= own_threads() - {turn.thread}
        if threads:
            threads -= {other.thread for other in self._open.values() if other.loop is None}
        places = set(map(busy_at, threads)) - self._blocking_places - {None}
        if places and turn.polls < _POLLS_MAX:
            turn.polls += 1
            return _POLL_S
        self._blocking_places |= places
        return None

    def _take(self, turn: OrderedTurn) -> None:
        """Give `turn` the next turn, and record it unless a replay cannot get it wrong."""
        timeouts = self._state.timeouts - self._timeouts
        if turn.record is not None:
            self._timeouts += min(timeouts, turn.record.timeouts)
            self._next = max(self._next, turn.record.turn + 1)
        else:
            self._timeouts += timeouts
            if turn.has_overlapped or turn.is_cancelled or not turn.is_plain:
                kind = _CANCELLED if turn.is_cancelled else _RETURNED
                self._note(turn, kind, min(timeouts, _TIMEOUTS_MAX))
            self._next += 1
        self._last_thread = turn.thread
        if self._begun:  # other tasks do not pay for a record
            turn.uninterrupted(partial(self._save, lasts=turn.lasts))
        self._progress_s = time.monotonic()

    def _skip_if_stalled(self) -> None:
        """Pass over a turn that nobody takes, because the task's code or its path has changed.

        The node decides whether the task may go on. A replay is never slower than the run that it
        repeats, so the time of the record limits how long a sleep can delay the call.
        """
        if self._next >= self._recorded_turns and self._begun >= self._recorded_begun:
            return
        key = self._keys.get(self._next, "")
        due_ms = self._records[key].at_ms if key else self._recorded_ms
        due_s = max(self._progress_s, self._started_s + due_ms / 1_000) + self._patience_s
        is_running = key in self._open and not self._open[key].is_waiting
        if time.monotonic() > due_s and not is_running:
            self._patience_s = 0
            self._recorded_begun = self._begun
            self._next = min(self._next + 1, max(self._next, self._recorded_turns))

    def _note(self, turn: OrderedTurn, kind: str, timeouts: int) -> None:
        at_ms = round((time.monotonic() - self._started_s) * 1_000)
        self._unsaved.append(f"{turn.key} {kind} {self._next} {self._begun} {timeouts} {at_ms}\n")

    def _save(self, *, lasts: bool) -> None:
        with suppress(Fault):  # the task is ending, and its next call is refused too
            while lines := self._unsaved[:_LINES_PER_CALL]:
                _post("save-order", ("lasting\n" if lasts else "") + "".join(lines))
                del self._unsaved[: len(lines)]

    def _load(self) -> None:
        start = 0
        while not self._is_loaded:
            page = json.loads(_post("read-order", str(start)))
            for key, kind, *numbers in map(str.split, page["lines"].splitlines()):
                if kind == _PAIRED:
                    self._pairings[key].load(int(numbers[0]), int(numbers[1]))
                    continue
                turn, begun, timeouts, at_ms = map(int, numbers)
                self._recorded_begun = max(self._recorded_begun, begun)
                self._recorded_ms = max(self._recorded_ms, at_ms)
                if kind != _BEGAN:
                    self._records[key] = _Record(turn, kind, begun, timeouts, at_ms)
                    self._keys[turn] = key
                    self._recorded_turns = max(self._recorded_turns, turn + 1)
            start = page["next"]
            self._is_loaded = start is None


class OrderedTurn(Turn):
    """A `Turn` in an `Order`.

    Attributes:
        is_plain: The call blocks the main thread.
        is_waiting: The call waits for the order, and not for its result.
        rounds: The rounds of its event loop that it has waited for the task to come to rest.
        polls: The times that it has looked for other threads to come to rest.
    """

    def __init__(
        self, order: Order, name: str, *, lasts: bool, abandon: Callable[[], None] | None
    ) -> None:
        self.lasts = lasts
        self.key = ""
        self.record: _Record | None = None
        self.thread = threading.get_ident()
        self.loop: asyncio.AbstractEventLoop | None = None
        self.is_plain = self.is_waiting = self.is_cancelled = self.has_overlapped = False
        self.rounds = self.polls = 0
        self._order = order
        self._name = name
        self._abandon = abandon
        self._sleeping = threading.Lock()  # unlike an event, this does not count as a timeout
        self._sleeper: asyncio.Future[None] | None = None

    @property
    def _must_return(self) -> bool:
        return self.record is not None and self.record.kind == _RETURNED

    def __enter__(self) -> Self:
        self.is_plain = threading.current_thread() is threading.main_thread()
        self._order.enter(self, self._name)
        return self

    async def __aenter__(self) -> Self:
        self.loop = asyncio.get_running_loop()
        self._cancellations = _current_task().cancelling()
        self._order.enter(self, self._name)
        return self

    def __exit__(
        self, _kind: object, error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        try:
            if self._has_ended(error):
                for pause in self._pauses(is_ending=True):
                    self._sleeping.acquire(timeout=pause)
                self._end()
        finally:
            self._order.leave(self)

    async def __aexit__(
        self, _kind: object, error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        try:
            if self._has_ended(error):
                for pause in self._pauses(is_ending=True):
                    await self._sleep(pause)
                self._end()
        finally:
            self._order.leave(self)

    def wait_for_replay(self) -> None:
        for pause in self._pauses(is_ending=False):
            self._sleeping.acquire(timeout=pause)

    async def await_replay(self) -> None:
        for pause in self._pauses(is_ending=False):
            await self._sleep(pause)

    async def awaited[ResultT](self, call: Callable[[], ResultT]) -> ResultT:
        """Make a blocking call in a thread. If its result is needed, put a cancellation off."""
        if not (self._must_return or self._abandon):  # a step must know whether it has begun
            if self.lasts:
                self._order.note_start(self, None)
                call = partial(self._watched, call)
            return await runtime.awaited(partial(_with_turn, call))
        running = asyncio.ensure_future(runtime.awaited(partial(_with_turn, call)))
        while not running.done():
            try:
                await asyncio.wait([running])
            except asyncio.CancelledError:
                self.is_cancelled = True
        result = running.result()
        if self.is_cancelled and not self._must_return:
            raise asyncio.CancelledError
        return result

    def _watched[ResultT](self, call: Callable[[], ResultT]) -> ResultT:
        self._order.note_start(self, threading.get_ident())
        try:
            return call()
        finally:
            self._order.note_answer(self)

    def uninterrupted(self, call: Callable[[], None]) -> None:
        """Make host calls, which the thread of a cancelled coroutine can no longer make itself."""
        if self.is_cancelled and self.loop is None:
            _threads().submit(copy_context().run, call).result()
        else:
            call()

    def wake(self) -> None:
        with suppress(RuntimeError):  # it is awake already, or its loop is closed
            if self.loop is None:
                self._sleeping.release()
            else:
                self.loop.call_soon_threadsafe(self._wake_coroutine)

    def _has_ended(self, error: BaseException | None) -> bool:
        """Return whether the call has an outcome. Any other `BaseException` ends the whole run."""
        self.is_cancelled |= isinstance(error, asyncio.CancelledError)
        return isinstance(error, Exception | Cancelled | asyncio.CancelledError | None)

    def _pauses(self, *, is_ending: bool) -> Iterator[float]:
        ask = self._order.pause_before_ending if is_ending else self._order.pause_before_running
        self.is_waiting = True
        while (pause := ask(self)) is not None:
            yield pause
            try:
                runtime.raise_if_ended()
            except asyncio.CancelledError:
                self.is_cancelled = True
            if self.is_cancelled and not is_ending:
                raise asyncio.CancelledError
        self.is_waiting = False

    async def _sleep(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        self._sleeper = loop.create_future()
        wake = self._wake_coroutine
        timer = loop.call_later(seconds, wake) if seconds else loop.call_soon(wake)
        try:
            await self._sleeper
        except asyncio.CancelledError:
            self.is_cancelled = True
        finally:
            timer.cancel()

    def _wake_coroutine(self) -> None:
        if self._sleeper is not None and not self._sleeper.done():
            self._sleeper.set_result(None)

    def _end(self) -> None:
        """Deliver a cancellation that arrived during the call, now that the call has its turn."""
        if not self.is_cancelled:
            return
        if self._must_return and self.loop is not None:
            self.loop.call_soon(_cancel_again, _current_task(), self._cancellations)
            return
        if self._abandon is not None:
            self.uninterrupted(self._abandon)
        raise asyncio.CancelledError


def _current_task() -> asyncio.Task[object]:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task


def _cancel_again(task: asyncio.Task[object], cancellations: int) -> None:
    """Deliver a cancellation that was put off, unless the task has left its `timeout` block."""
    if task.cancelling() > cancellations and task.cancel():
        task.uncancel()  # it has been counted already


def _with_turn[ResultT](call: Callable[[], ResultT]) -> ResultT:
    token = _has_turn.set(True)
    try:
        return call()
    finally:
        _has_turn.reset(token)


def _post(path: str, body: str) -> str:
    request = {"url": _ORIGIN + path, "method": "POST", "body": body}
    return runtime.call(_http_fetch.fetch, json.dumps(request))

"""What the mock host keeps of a task, so that it can run the task again after each wait.

A node may park a waiting task, and later replay it from its start. The mock host always does, so
that a test finds the code that a node could not replay.
"""

import hashlib
import importlib
import json
import logging
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

from akshi_testing._abi import Refusal
from akshi_testing._loading import import_sdk

Call = tuple[str, tuple[object, ...]]
STEP = "akshi.step "
# A node fails a task that does not repeat one of these calls when it runs again.
_LASTING = (STEP, "http-fetch.", "a2a.", "mcp.", "inference.", "spend.charge", "task.ask")
_SIBLING_WAIT_S = 0.5  # for a concurrent coroutine to repeat its calls, besides its real sleeps
_HANDLER_WAIT_S = 10.0  # for the calls that are open when a run ends
_run_number: ContextVar[int | None] = ContextVar("run", default=None)


class Parked(BaseException):
    """Ends a run of the agent after a wait, as a node does during the wait."""


def _is_not_about_parking(record: logging.LogRecord) -> bool:
    return not (record.exc_info and isinstance(record.exc_info[1], Parked))


# `Parked` ends each coroutine, and asyncio would report those that nobody awaits any longer.
logging.getLogger("asyncio").addFilter(_is_not_about_parking)


class ReplayLog:
    """The results of a task's host calls, which each later run gets again.

    Attributes:
        is_parked: This run is over, and each further call raises `Parked`.
        has_waited: The task must run again, at the latest when this run ends.
        active_s: The `time.monotonic` of the latest call.
        lock: Keeps a step from beginning while the run is being parked.
    """

    def __init__(self) -> None:
        self.is_parked = self.has_waited = False
        self.active_s = time.monotonic()
        self._runs = 0
        self._longest_run_s = 0.0
        self._open_calls = 0
        self.lock = threading.Condition()
        self._made: defaultdict[Call, list[str | Refusal]] = defaultdict(list)
        self._unrepeated: dict[Call, deque[str | Refusal]] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the block as the task's next run."""
        self._unrepeated = {call: deque(results) for call, results in self._made.items()}
        self._runs += 1
        self.is_parked = self.has_waited = False
        token = _run_number.set(self._runs)
        began_s = time.monotonic()
        try:
            yield
        finally:
            _run_number.reset(token)
            self._longest_run_s = max(self._longest_run_s, time.monotonic() - began_s)
            # A cancelled coroutine leaves its thread behind, whose call belongs to this run.
            self.is_parked = True
            with self.lock:
                self.lock.wait_for(lambda: not self._open_calls, _HANDLER_WAIT_S)

    def raise_if_parked(self) -> None:
        if self.is_parked or _run_number.get() not in (None, self._runs):
            raise Parked

    def answer(self, call: Call, perform: Callable[[], str]) -> str:
        """Return or raise the call's earlier result, or else that of `perform`."""
        with self.lock:
            self.raise_if_parked()
            self.active_s = time.monotonic()
            earlier = self._unrepeated.get(call)
            result = earlier.popleft() if earlier else None
            self._open_calls += 1
        try:
            if result is None:
                result = self._record(call, perform)
        finally:
            with self.lock:
                self._open_calls -= 1
                self.lock.notify_all()
        if isinstance(result, Refusal):
            raise result
        return result

    def _record(self, call: Call, perform: Callable[[], str]) -> str | Refusal:
        result: str | Refusal
        try:
            result = perform()
        except Refusal as refusal:
            result = refusal
        self._made[call].append(result)
        return result

    def wait_for_replay(self) -> None:
        """Hold a new wait back until the earlier calls are repeated. End the run if they aren't."""
        deadline_s = time.monotonic() + self._longest_run_s + _SIBLING_WAIT_S
        while self.skipped():
            self.is_parked |= time.monotonic() > deadline_s
            self.raise_if_parked()
            time.sleep(0.001)

    def skipped(self) -> str:
        """Describe a call with a lasting effect that this run has not repeated, or return ""."""
        for (name, arguments), results in self._unrepeated.items():
            if results and name.startswith(_LASTING):
                return f"{name}{arguments!r:.300}"
        return ""


class StepLog:
    """The steps of a task, which its later runs skip, and the order of its results."""

    def __init__(self) -> None:
        self.open: list[int] = []  # the steps of this run that have begun, and not ended
        self.order = ""  # the lines of `akshi._order`
        self._numbers: dict[str, int] = {}  # by key
        self._outcomes: dict[int, str] = {}
        # A step's calls to the mock's storage, which a new run must make in its place.
        self._staged: dict[int, list[Callable[[], str]]] = {}
        self._step_by_result: dict[str, int] = {}  # by the hash of such a call's result
        self._running: ContextVar[tuple[int, object] | None] = ContextVar("step", default=None)
        self._task_state: dict[str, object] = {}  # the attributes of the SDK's `SdkState`

    @property
    def is_here(self) -> bool:
        """Whether the steps run in this process, and not in a jail."""
        return "order" in self._task_state

    @property
    def current(self) -> int | None:
        """The number of the step that makes the current call."""
        if running := self._running.get():
            return running[0]
        return self.open[-1] if self.open and not self.is_here else None

    def begin(self, key: str) -> str:
        number = self._numbers.setdefault(key, len(self._numbers))
        if number not in self._outcomes:
            self._staged[number] = []
            self.open.append(number)
            return json.dumps({"step": number})
        for stage in list(self._staged[number]):
            stage()
        return json.dumps({"outcome": self._outcomes[number]})

    def end(self, body: str) -> str:
        number, _, outcome = body.partition(" ")
        if int(number) not in self.open:
            raise Refusal("invalid", f"step {number} is not running")
        self._outcomes[int(number)] = outcome
        self.open.remove(int(number))
        return "null"

    def stage(self, call: Callable[[], str]) -> str:
        result = call()
        if (number := self.current) is not None:
            self._staged[number].append(call)
            self._step_by_result[hashlib.sha256(result.encode()).hexdigest()[:16]] = number
        return result

    def forget(self, digests: list[str]) -> bool:
        """Make later runs skip the writes of a step's failed try. Return whether it had any."""
        numbers = {self._step_by_result.get(digest, -1) for digest in digests} - {-1}
        for number in numbers:
            self._staged[number] = []
        return bool(numbers)

    @contextmanager
    def installed(self, log: ReplayLog) -> Iterator[None]:
        """Make the SDK record its steps and their order here, as it does on a node in tier 2."""
        self.open.clear()
        # A project's own copy of the SDK may be older, and have no steps or no order.
        hooks: Any = getattr(getattr(import_sdk(), "_host", None), "runtime", None)
        with ExitStack() as stack:

            def hook(name: str, value: object) -> None:
                stack.callback(setattr, hooks, name, getattr(hooks, name))
                setattr(hooks, name, value)

            if hasattr(hooks, "as_step"):
                state = hooks.state()
                self._task_state = vars(state)
                self._task_state.pop("order", None)
                self._task_state.update(timeouts=0, has_order=bool(self.order))
                hook("state", lambda: running[1] if (running := self._running.get()) else state)
                hook("as_step", self._as_step)
            if hasattr(hooks, "raise_if_ended"):
                hook("raise_if_ended", log.raise_if_parked)
                stack.enter_context(importlib.import_module("akshi._activity").count_timeouts())
            if hasattr(import_sdk(), "_strands"):
                stack.enter_context(importlib.import_module("akshi._strands").follow_strands())
            yield

    def is_busy(self, waiting: set[int]) -> bool:
        """Return whether a thread of the agent, other than those `waiting`, is known to run."""
        if not self.is_here:
            return False
        activity = importlib.import_module("akshi._activity")
        order: Any = self._task_state["order"]
        return order.is_settling() or any(map(activity.busy_at, activity.own_threads() - waiting))

    @contextmanager
    def _as_step(self, number: int, state: object) -> Iterator[None]:
        token = self._running.set((number, state))
        try:
            yield
        finally:
            self._running.reset(token)

"""Decide whether a step that has failed gets another try, and when.

Each try is a step of its own, so a replay skips the failed ones. For that, a replay must make the
same decisions. The pauses are therefore a fixed series, and where steps are recorded, each verdict
is stored with its try's outcome. In tier 1, the clock and the calls are replayed instead.

The SDK judges the exception and the time. What the try has done is judged by the node in tier 2
(`sandbox/agents/step_tries.py`), and by `_step_calls.py` elsewhere.
"""

import json
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from akshi_values import Fault, GiveUp, Json
from wit_world.imports import http_fetch as _http_fetch

from akshi._host import _timeout_ms, runtime
from akshi._step_calls import PASSING_CODES, TryCalls

_OUTAGE_S = 60  # covers a restart or a failover of a database
# A sleep of less than five seconds counts against the task's time limit, so few pauses are shorter.
_FIRST_PAUSES_S = (1, 2)
_PAUSE_S_MIN = 5
_PAUSE_S_MAX = 600
_PAUSE_SHARE = 0.25  # of all earlier pauses
_BUSY_PAUSE_S = 0.05  # while the audit log's rate limit refuses a call
_FORGET = "http://task.akshi.internal/forget-tries"
_WITHIN = "_akshi_within_ms"


def repeatable[FunctionT: Callable[..., Any]](*, within: float) -> Callable[[FunctionT], FunctionT]:
    """Declare that a step is safe to repeat, as a request with an idempotency key is.

    `akshi.step` then calls the function again after an exception or a crash, with growing pauses,
    until it returns. That does not apply after `GiveUp` or a subclass of it, after a refusal by the
    node or a person, or if the result cannot be stored. A failed try's journal entries, changes to
    records and attachments are dropped. Approvals and prices apply to each try.

    No try begins later than `within` seconds after the first, even if the node was off, and the
    node refuses a repeated request that an approval delays beyond that. Pass the time for which the
    other side remembers its keys. The step then raises the last try's error. If any try may have
    had an effect, it raises `Fault` with the code "unknown" instead.

    The function must recognize its earlier tries by a key, so pass one as an argument, such as
    `task.id`. Outside a step, or inside another step, it is an ordinary function.
    """
    within_ms = _timeout_ms(within, "within")
    if not within_ms:
        raise ValueError(f"within must be a positive number of seconds, but got {within}")

    def declare(function: FunctionT) -> FunctionT:
        setattr(function, _WITHIN, within_ms)
        return function

    return declare


class Tries:
    """The tries of one call of `step`.

    Attributes:
        ending: How the current try has ended, for the node: "returned", "failed" or "again".
        has_changed: A try that has ended may have changed something.
    """

    def __init__(self, name: str, function: object, definition: object) -> None:
        self._name = name
        self._within_ms: int = getattr(function, _WITHIN, 0) or getattr(definition, _WITHIN, 0)
        self._index = 0
        self.has_changed = False
        self._paused_s = 0.0
        self._first_s: float | None = None
        self._last_error = ""
        self._is_in_doubt = False  # about any try so far
        self._unknown: dict[int, object] = {}  # of the earlier tries
        self._reset()

    def _reset(self) -> None:
        self.ending = "failed"
        self._calls = TryCalls()
        self._began_s: float | None = None  # by the node's clock
        self._verdict: Json | None = None  # the node's

    @property
    def is_repeatable(self) -> bool:
        return bool(self._within_ms)

    @property
    def terms(self) -> str:
        """The end of the current try's key. That of an ordinary step's first try has none."""
        return f" {self._index} {self._within_ms}" if self._index or self._within_ms else ""

    def note_answer(self, answer: Json | None) -> None:
        """Read the node's answer to the beginning or the end of the try."""
        if answer and "at_ms" in answer:
            self._began_s = answer["at_ms"] / 1_000
        if answer and "again" in answer:
            self._verdict = answer

    def watching(self) -> AbstractContextManager[None]:
        is_watched_by_node = runtime.is_node and runtime.as_step is not None
        return nullcontext() if is_watched_by_node else self._calls.watching()

    def require_in_time(self) -> None:
        """Raise TimeoutError if the try must not run, because its pause has taken too long."""
        if not self.is_repeatable:
            return
        now_s = self._began_s or time.time()
        self._first_s = self._first_s or now_s
        if now_s > self._first_s + self._within_ms / 1_000:
            why = (
                f"its time for repeats ended before the next try; it last raised {self._last_error}"
            )
            raise TimeoutError(why)
        if self._index:  # an approval or an outage may yet delay its request
            self._calls.not_after_ms = round(self._first_s * 1_000) + self._within_ms

    def judged(self, error: Exception) -> Json:
        """Decide about a try that has raised `error`, and return what its outcome must store."""
        if self.ending == "returned":  # its result cannot be stored
            return {}
        calls = self._calls
        is_refused = isinstance(error, Fault) and error.code not in PASSING_CODES
        is_wanted = not (isinstance(error, GiveUp) or is_refused)
        if is_wanted:
            now_s = time.time()
            self._first_s = self._first_s or now_s
            # The pauses count even if the clock was set back, or a test's sleeps take no time.
            passed_s = max(now_s - self._first_s, self._paused_s)
            is_wanted = passed_s + self._pause_s() <= (self._within_ms / 1_000 or _OUTAGE_S)
        self.ending = "again" if is_wanted else "failed"
        is_safe = (self.is_repeatable or calls.never_connected) and not calls.is_refused
        again = is_wanted and is_safe
        return {
            "again": again,
            "in_doubt": calls.is_in_doubt,
            "has_changed": calls.has_changed,
            "first_s": self._first_s,
        }

    def clean_up(self, outcome: Json) -> None:
        """Undo what a try leaves behind, unless the node has done that. This may run twice."""
        if self._verdict is not None:
            return
        if self.ending == "returned" and self._unknown:
            forgiven = runtime.state().forgiven_faults
            forgiven.update(self._unknown)
            with suppress(Fault):  # a later failure of the task is then in doubt
                _forget([], len(forgiven))
        elif outcome.get("again"):
            try:
                if digests := self._calls.staged_digests():
                    _forget(digests, 0)
            except Fault:
                outcome["again"] = False  # another try would write those entries twice
                return
            attached = runtime.state().attached
            dropped = set(map(id, self._calls.attached))
            attached[:] = [file for file in attached if id(file) not in dropped]

    def next_pause_s(self, outcome: Json) -> float | None:
        """Move on from a try with `outcome` to the next one. Return None if there is none."""
        verdict = self._verdict or outcome
        self._is_in_doubt |= verdict.get("in_doubt", False)
        self.has_changed |= verdict.get("has_changed", False)
        if not verdict.get("again"):
            return None
        pause_s = self._pause_s()
        self._first_s = outcome["first_s"]
        self._last_error = _described(outcome)
        self._unknown |= self._calls.unknown
        self._paused_s += pause_s
        self._index += 1
        self._reset()
        return pause_s

    def _pause_s(self) -> float:
        if self._index < len(_FIRST_PAUSES_S):
            return _FIRST_PAUSES_S[self._index]
        return min(max(_PAUSE_SHARE * self._paused_s, _PAUSE_S_MIN), _PAUSE_S_MAX)

    def doubt(self, outcome: Json) -> Fault | None:
        """Return the fault to raise instead of the last try's error, which could hide an effect."""
        has_failed = "again" in outcome and "raised" not in outcome  # which is a `GiveUp`
        if not (self.is_repeatable and self._is_in_doubt and has_failed):
            return None
        why = f"a try of the step {self._name} may have had an effect, and none has succeeded"
        return Fault("unknown", f"{why}; the last one raised {_described(outcome)}")


def _described(outcome: Json) -> str:
    kind = outcome.get("fault") or outcome["failed"]
    # The text of a denial is the approver's note, which is not for the task's sender.
    return str(kind) if kind == "approval-denied" else f"{kind}: {outcome['text']}"


def _forget(staged: list[str], unknown_count: int) -> None:
    request = {"url": _FORGET, "method": "POST", "body": " ".join((str(unknown_count), *staged))}
    while True:
        try:
            runtime.call(_http_fetch.fetch, json.dumps(request))
        except Fault as refused:
            if refused.code != "rate-limited":
                raise
            time.sleep(_BUSY_PAUSE_S)
        else:
            return

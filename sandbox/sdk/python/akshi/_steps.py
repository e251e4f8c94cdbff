"""Steps: functions that run once for a task, however often the task runs again."""

import copy
import hashlib
import inspect
import json
import sys
import time
import typing
from annotationlib import Format, get_annotations
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext, suppress
from types import CoroutineType, SimpleNamespace
from typing import Any, overload

from akshi_values import BadInput, Fault, GiveUp, Json, Rejected, StepFailed
from wit_world.imports import http_fetch as _http_fetch

from akshi._bugs import note_act
from akshi._cleanup import refuse_step
from akshi._host import SdkState, Turn, _base64, _is_in_step, runtime
from akshi._sleep import sleep, sleep_async
from akshi._step_classes import check_return_type
from akshi._step_identity import defined_as, identity_of, name_of
from akshi._step_tries import Tries
from akshi._step_values import rebuilt, rebuilt_error, stored, stored_error
from akshi._task import task
from akshi._turns import _step_count, _turn

_ORIGIN = "http://task.akshi.internal/"
_OUTCOME_BYTES_MAX = (512 << 10) - 16  # a request's body, less the step's number
_TEXT_CHARS_MAX = 2_000  # of an exception's message
_BUSY_PAUSE_S = 0.05  # while the audit log's rate limit refuses the end of a step
_KEPT_ERRORS = (Rejected, BadInput, GiveUp)  # subclasses first
_CANCELLED = {"fault": "cancelled", "text": "the step was cancelled in an earlier run"}


def step[**Parameters, ResultT](
    function: Callable[Parameters, ResultT],
    /,
    *arguments: Parameters.args,
    **keywords: Parameters.kwargs,
) -> ResultT:
    """Call `function` once for this task. If the task runs again, return the same result.

    Put a task's SQL into steps, so that the task survives a restart and can wait for a person.
    `function` must be defined at the top level of a module, and its arguments must be data,
    because together they identify the step. A step inside a step is a plain call.

    The result is stored, and may take 512 KiB. You get a copy with the same types, also on the
    first run. It may contain standard value types, enums, dataclasses and pydantic models. Other
    mappings become dicts, and NumPy values become plain ones. An exception is stored too.

    If the function fails because a server is away, and has done nothing that lasts, it is called
    again for up to a minute. To fall back at once, catch the error inside the function. See also
    `repeatable`.

    Raises:
        StepFailed: The function raised an exception, or its result could not be stored. `Rejected`,
            `BadInput`, `GiveUp`, `Fault` and their subclasses are raised as themselves.
        Fault: The step left a transaction open ("invalid"), or lost its connection ("unknown").
        TypeError: The function, an argument or the return type is not supported. Nothing has run.
    """
    if inspect.iscoroutinefunction(function):
        raise TypeError(f"{name_of(function)} is async; use `await akshi.step_async(...)`")
    if runtime.is_in_step():
        return function(*arguments, **keywords)
    this = _Step(function, arguments, keywords)
    while True:
        with this.turn() as turn:
            this.begin()
            if not this.outcome:
                turn.wait_for_replay()
                with this.running():
                    this.tries.require_in_time()
                    this.returned(function(*arguments, **keywords))
                this.end()
        if (pause_s := this.next_try()) is None:
            return typing.cast(ResultT, this.result())
        sleep(pause_s)


@overload
async def step_async[**Parameters, ResultT](
    function: Callable[Parameters, Coroutine[Any, Any, ResultT]],
    /,
    *arguments: Parameters.args,
    **keywords: Parameters.kwargs,
) -> ResultT: ...
@overload
async def step_async[**Parameters, ResultT](
    function: Callable[Parameters, ResultT],
    /,
    *arguments: Parameters.args,
    **keywords: Parameters.kwargs,
) -> ResultT: ...
async def step_async(function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    """Like `step`. It awaits an `async def`, and runs any other function in a thread.

    If the task runs again, its steps return in the same order. A step that was cancelled, as by
    `asyncio.wait_for`, does not run again, and never returns. If it had sent SQL, the task's
    outcome is unknown.
    """

    async def run() -> Any:
        if inspect.iscoroutinefunction(function) or sys.platform == "wasi":
            value = function(*arguments, **keywords)
        else:
            import asyncio

            value = await asyncio.to_thread(function, *arguments, **keywords)
        # A decorator can hide an `async def`.
        return await value if isinstance(value, CoroutineType) else value

    if runtime.is_in_step():
        return await run()
    this = _Step(function, arguments, keywords)
    while True:
        async with this.turn() as turn:
            await turn.awaited(this.begin)
            if not this.outcome:
                await turn.await_replay()
                with this.running():
                    this.tries.require_in_time()
                    this.returned(await run())
                await turn.awaited(this.end)
        if (pause_s := this.next_try()) is None:
            return this.result()
        await sleep_async(pause_s)


class _Step:
    """One call of `step`. A first run and a replay both get their result from `outcome`."""

    def __init__(
        self, function: Callable[..., Any], arguments: tuple[object, ...], keywords: Json
    ) -> None:
        note_act()
        self.outcome: Json = {}
        definition = defined_as(function)
        self._function = function
        self._name = definition.__name__
        identity = identity_of(definition, arguments, keywords)
        try:
            if function is definition:  # a decorator may return something else
                check_return_type(function)
        except TypeError as error:
            raise TypeError(f"the step {self._name} must return data: {error}") from None
        digest = hashlib.sha256(identity.encode()).hexdigest()
        count = _step_count(digest)
        label = "".join(letter for letter in self._name if letter.isalnum() or letter == "_")
        self._key = f"{label[:64] or 'step'} {digest} {count}"
        self._half_done = f"the step {self._name} ({digest[:8]} {count}) had acted, but not ended"
        self.tries = Tries(self._name, function, definition)
        self._number = 0
        self._state: SdkState | None = None  # if the step is recorded
        self._cause: Exception | None = None

    def turn(self) -> Turn:
        return _turn(self._key + self.tries.terms, abandon=self._abandon)

    def next_try(self) -> float | None:
        """Prepare another try, and return the pause before it. Return None if there is none."""
        pause_s = self.tries.next_pause_s(self.outcome)
        if self.tries.has_changed:
            # Until the step ends, the agent cannot know what its cleanup would have to undo.
            doubts = runtime.state().cancellation.doubts
            (doubts.discard if pause_s is None else doubts.add)(self._half_done)
        if pause_s is not None:
            self.outcome = {}
            self._state = self._cause = None
        return pause_s

    def _abandon(self) -> None:
        if self._state is not None:
            with suppress(Fault):  # the step has ended already, or the task is ending
                _end_step(self._number, "", "failed")

    def begin(self) -> None:
        if runtime.as_step is None:
            refuse_step()
            return
        found = _call("begin-step", self._key + self.tries.terms)
        self.tries.note_answer(found)
        if "outcome" in found:
            self.outcome = json.loads(found["outcome"]) if found["outcome"] else _CANCELLED
            return
        self._number = found["step"]
        # What the body adds to the SDK's state must go into the outcome, as a replay skips it.
        self._state = copy.copy(runtime.state())
        self._state.attached = []
        self._state.suspect_replies = set(self._state.suspect_replies)

    @contextmanager
    def running(self) -> Iterator[None]:
        as_step = runtime.as_step
        token = _is_in_step.set(True)
        try:
            with (
                self.tries.watching(),
                runtime.noted_step(self._key.partition(" ")[0]),
                as_step(self._number, self._state) if as_step and self._state else nullcontext(),
            ):
                yield
        except Exception as error:
            self._failed(error)
        finally:
            _is_in_step.reset(token)

    def returned(self, value: object) -> None:
        self.tries.ending = "returned"
        try:
            self.outcome = json.loads(self._encoded({"result": stored(value)}))
        except Exception as error:
            why = f"the step ran, but its result could not be stored: {error}"
            raise ValueError(why) from error

    def _failed(self, error: Exception, *, instead_of: Exception | None = None) -> None:
        self._cause = error
        text = error.why if isinstance(error, Fault) else str(error)
        kept = next((kind for kind in _KEPT_ERRORS if isinstance(error, kind)), None)
        self.outcome = {"text": text[:_TEXT_CHARS_MAX].encode(errors="replace").decode()}
        if isinstance(error, Fault):
            self.outcome["fault"] = error.code
        elif kept is not None:
            self.outcome["raised"] = kept.__name__
        else:
            self.outcome["failed"] = type(error).__name__
        if isinstance(error, GiveUp | Fault) and (whole := stored_error(error)):
            self.outcome["error"] = whole
        self.outcome |= self.tries.judged(instead_of or error)

    def _encoded(self, outcome: Json) -> str:
        if self._state is not None:
            suspects = self._state.suspect_replies - runtime.state().suspect_replies
            outcome = {
                **outcome,
                "attached": self._state.attached,
                "suspects": [reply.hex() for reply in suspects],
            }
        text = json.dumps(outcome, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        if len(text.encode()) > _OUTCOME_BYTES_MAX:
            raise ValueError("it exceeds 512 KiB")
        return text

    def end(self) -> None:
        if self._state is not None:
            self._record()
        self.tries.clean_up(self.outcome)

    def _record(self) -> None:
        try:
            self._store()
        except (Fault, TypeError, ValueError) as refused:
            code = refused.code if isinstance(refused, Fault) else None
            if code == "unknown" and self.tries.is_repeatable:
                # The function has returned, although it never got the answer to a statement.
                self.tries.ending = "failed"
                self._failed(refused)
                self._store()
                return
            if code not in (None, "not-allowed"):
                raise
            # The outcome is too large or holds a secret, but the step must not run again.
            self._state = copy.copy(runtime.state())
            self._state.attached = []
            why = f"the step ran, but its result could not be stored: {refused}"
            self._failed(ValueError(why), instead_of=self._cause)
            self._store()

    def _store(self) -> None:
        text = self._encoded(self.outcome)
        self.tries.note_answer(_end_step(self._number, text, self.tries.ending))
        self.outcome = json.loads(text)

    def result(self) -> Any:
        outcome = self.outcome
        for file in outcome.get("attached", ()):
            task.attach(file)
        runtime.state().suspect_replies.update(map(bytes.fromhex, outcome.get("suspects", ())))
        if "result" in outcome or "value" in outcome:
            return self._rebuilt()
        if doubt := self.tries.doubt(outcome):
            raise doubt from self._cause
        if "error" in outcome:
            raise self._rebuilt() from self._cause
        if "fault" in outcome:
            raise Fault(outcome["fault"], outcome["text"]) from self._cause
        for kind in _KEPT_ERRORS:
            if outcome.get("raised") == kind.__name__:
                raise kind(outcome["text"]) from self._cause
        raise StepFailed(self._name, outcome["failed"], outcome["text"]) from self._cause

    def _rebuilt(self) -> Any:
        outcome = self.outcome
        try:
            if "value" in outcome:
                return _from_annotation(self._function, outcome["value"])
            if "error" in outcome:
                return rebuilt_error(outcome["error"])
            return rebuilt(outcome["result"])
        except TypeError as error:
            # This is not a `StepFailed`, whose handler would take a finished step for a failed one.
            why = f"the stored outcome of the step {self._name} does not fit the agent's code"
            raise TypeError(f"{why}: {error}") from None


def _from_annotation(function: Callable[..., Any], value: Any) -> Any:
    """Rebuild a result that release 0.12 stored as plain JSON, without its types."""
    from akshi_schema.convert import from_json

    # The types of the parameters do not matter, and may only be known to a type checker.
    annotations = get_annotations(function, format=Format.FORWARDREF)
    if "return" not in annotations:
        return value
    returned = SimpleNamespace(__annotations__={"return": annotations["return"]})
    names = inspect.unwrap(function).__globals__
    return from_json(typing.get_type_hints(returned, names, include_extras=True)["return"], value)


def _end_step(number: int, outcome: str, ending: str) -> Any:
    while True:
        try:
            return _call("end-step", f"{number} {outcome}", headers={"ending": ending})
        except Fault as refused:
            if refused.code != "rate-limited":
                raise
            time.sleep(_BUSY_PAUSE_S)


def _call(path: str, body: str, **more: object) -> Any:
    # As a JSON string, an outcome full of quotes could exceed the size of a call.
    request = {"url": _ORIGIN + path, "method": "POST", "body_base64": _base64(body.encode())}
    return json.loads(runtime.call(_http_fetch.fetch, json.dumps(request | more)))

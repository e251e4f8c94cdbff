"""Events between the tasks of one agent. Spec: docs/spec/events.md."""

# ruff: noqa: ASYNC109 - the node keeps the time, so that the task can be parked

import json
from functools import partial
from typing import Any, overload

from akshi_values import Fault, Json
from wit_world.imports import http_fetch as _http_fetch

from akshi._first_read import _as_first_read
from akshi._host import _named, _plain, _refuse_in_step, _timeout_ms, runtime
from akshi._turns import _turn

_ORIGIN = "http://task.akshi.internal/"
# The node's limits. It could not even recognize a much larger call as an event.
_DATA_BYTES_MAX = 60_000
_NAME_CHARS_MAX = 256


def notify(key: str, data: object = None) -> None:
    """Store an event, which one task of this same agent gets from `akshi.receive(key)`.

    The event's sender is the node or the API client that the current task runs for. So another
    firm reports something by sending an ordinary task, whose code calls `notify`. The event is
    stored at once, and stays even if this task then fails. It waits up to 30 days for its receiver.

    Args:
        key: Up to 256 characters. The waiting task's ID is a key that no sender can choose.
        data: Up to 60 KB as JSON. It may contain dataclasses, dates, decimals and enums.

    Raises:
        Fault: The code is "invalid" for a bad key or too much data, and "rate-limited" if 1,000
            events of this sender have not been received.
    """
    _refuse_in_step("akshi.notify")
    _check_name("key", key)
    plain = _plain(data)
    if len(_json(plain).encode(errors="replace")) > _DATA_BYTES_MAX:
        raise Fault("invalid", f"an event can have at most {_DATA_BYTES_MAX:,} bytes of JSON")
    _post("notify", _json({"key": key, "data": plain}))


@overload
def receive[ResultT](
    key: str, *, sender: str | None = None, returns: type[ResultT], timeout: float | None = None
) -> ResultT: ...
@overload
def receive(
    key: str, *, sender: str | None = None, returns: object = None, timeout: float | None = None
) -> Any: ...
def receive(
    key: str, *, sender: str | None = None, returns: object = None, timeout: float | None = None
) -> Any:
    """Wait for an event from `akshi.notify`, which may take weeks, and return its data.

    This takes the oldest event with that key and sender, even one from before the wait. No other
    task gets it. The task may run again from its start after the wait, and an unexpected exception
    now pauses it. Other tasks can use the agent's database meanwhile, so call this before a write.
    `await akshi.receive_async(…)` lets other coroutines run, and loses no event if it is cancelled.

    Args:
        key: The key that was passed to `notify`.
        sender: Whom the notifying task must run for. The default is the one that this task runs
            for. `shop` and `shop/garage` both mean that whole node, `self/client.NAME` is an API
            client, and `self` is this node's owner.
        returns: The type to convert the data to. Unknown keys are ignored.
        timeout: The longest wait, in seconds. With 0, only an event that is already there counts.

    Raises:
        TimeoutError: No event came within `timeout` seconds.
        Cancelled: The task was cancelled, or has expired.
        Fault: The code is "invalid-result" if the data does not match `returns`, "not-allowed" if
            the sender is unknown, and "invalid" if the task has written to its database.
    """
    receiving = _Receiving(key, sender, returns, timeout)
    while wait := receiving.take():
        with _turn(wait):
            receiving.wait(wait)
    return receiving.result()


@overload
async def receive_async[ResultT](
    key: str, *, sender: str | None = None, returns: type[ResultT], timeout: float | None = None
) -> ResultT: ...
@overload
async def receive_async(
    key: str, *, sender: str | None = None, returns: object = None, timeout: float | None = None
) -> Any: ...
async def receive_async(
    key: str, *, sender: str | None = None, returns: object = None, timeout: float | None = None
) -> Any:
    """Like `receive`, but let other coroutines run meanwhile."""
    receiving = _Receiving(key, sender, returns, timeout)
    # A take blocks the loop for a moment. If it were awaited, a cancellation could lose its event.
    while wait := receiving.take():
        async with _turn(wait) as turn:
            await turn.awaited(partial(receiving.wait, wait))
    return receiving.result()


class _Receiving:
    """One call of `receive`. It may wait repeatedly, as another task can take an event first."""

    def __init__(
        self, key: str, sender: str | None, returns: object, timeout: float | None
    ) -> None:
        from akshi_schema import convert

        _refuse_in_step("akshi.receive")
        self._wanted = {"key": _check_name("key", key)}
        if sender is not None:
            self._wanted["sender"] = _check_name("sender", sender)
        self._shape = convert.shape_of(Any if returns is None else returns)
        self._timeout = timeout
        self._timeout_ms = None if timeout is None else _timeout_ms(timeout)
        self._began_ms: int | None = None
        self._taken: Json = {}

    def take(self) -> str:
        """Take the event and return "", or return the body of a wait. Raises TimeoutError."""
        answer = json.loads(_post("take-event", _json(self._wanted)))
        if "data" in answer:
            self._taken = answer
            return ""
        self._wanted = {"key": self._wanted["key"], "party": answer["party"]}
        left_ms = self._timeout_ms
        if left_ms is not None:
            # The node's times are recorded, so a replay computes the same waits.
            self._began_ms = self._began_ms or answer["now_ms"]
            left_ms -= max(0, answer["now_ms"] - self._began_ms)
            if left_ms <= 0:
                raise self._timed_out()
        return _json({**self._wanted, "timeout_ms": left_ms})

    def wait(self, body: str) -> None:
        if _post("await-event", body) == "null":
            raise self._timed_out()

    def _timed_out(self) -> TimeoutError:
        return TimeoutError(f"no event within {self._timeout} s")

    def result(self) -> Any:
        from akshi_schema import convert

        try:
            value = self._shape.read_parts([self._taken], convert.RESULT)
        except convert.Mismatch as mismatch:
            raise Fault("invalid-result", f"the event: {mismatch}") from None
        return _as_first_read(value, self._shape.classes, f"event {self._taken['call']}")


def _check_name(what: str, name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the {what} must be a string, but got {_named(name)}")
    if not 1 <= len(name) <= _NAME_CHARS_MAX:
        raise Fault("invalid", f"the {what} must be a string of 1 to {_NAME_CHARS_MAX} characters")
    return name


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def _post(path: str, body: str) -> str:
    try:
        body.encode()
    except UnicodeEncodeError as error:
        raise Fault("invalid", f"the event has the lone surrogate {body[error.start]!r}") from None
    request = {"url": _ORIGIN + path, "method": "POST", "body": body}
    return runtime.call(_http_fetch.fetch, json.dumps(request))

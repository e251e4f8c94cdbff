"""Make host calls, and encode their arguments."""

import base64
import functools
import json
import math
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar, copy_context
from typing import Any, Self

from akshi_values import Fault, Json, Parts
from componentize_py_types import Err

from akshi._bugs import note_call

_PIECE_BYTES = 240 << 10
_CALL_BYTES_MAX = 1 << 20
_TIMEOUT_MS_MAX = (1 << 32) - 1
_THREADS_MAX = 64  # matches the node's limit on concurrent calls per task


class Cancellation:
    """What a task and its steps know about its cancellation. See `_cleanup`."""

    def __init__(self) -> None:
        self.is_raised = False
        self.doubts: set[str] = set()  # why the task's outcome is unknown


class SdkState:
    """What the SDK remembers during one task."""

    def __init__(self, uploading: AbstractContextManager[object]) -> None:
        self.uploading = uploading  # the node takes one upload at a time from a task
        self.attached: Parts = []  # the files that `task.attach` adds to the result
        # References by SHA-256, as `fetch_async` runs `fetch` twice in WebAssembly.
        self.stored_bodies: dict[bytes, str] = {}
        # The `_letters` of the model replies that name a host under akshi.internal.
        self.suspect_replies: set[bytes] = set()
        self.step_counts: dict[str, Iterator[int]] = {}  # numbers the identical steps in tier 1
        # In tier 1, the `unknown` faults of the tries that a later one has made good, by `id`.
        self.forgiven_faults: dict[int, object] = {}
        self.has_order = False  # an earlier run may have recorded the order of its results
        self.timeouts = 0  # that have expired; see `_activity`
        self.cancellation = Cancellation()


_state = SdkState(nullcontext())
_is_in_step = ContextVar("akshi_step", default=False)
_current_try: ContextVar[Any] = ContextVar("akshi_try", default=None)  # see `_step_calls`
_has_turn = ContextVar("akshi_turn", default=False)  # in the thread of a `NAME_async` call


class runtime:
    """What depends on where the agent runs. Each of the node's runtimes replaces some members."""

    # A compiled component may run on an older node, so it cannot rely on newer options of host
    # calls, such as transferring a large HTTP body in chunks.
    is_node = False
    # Runs a block as the step with this number and state. It is None where steps are not recorded,
    # because replay already makes their bodies harmless.
    as_step: Callable[[int, SdkState], AbstractContextManager[None]] | None = None
    # Runs a block as the step with this name, which tier 1 reports for the audit log.
    noted_step: Callable[[str], AbstractContextManager[object]] = nullcontext
    # `_cleanup` sets these two, because it makes host calls itself.
    notice_in: Callable[[Fault], int | None]
    ask_to_repeat: Callable[[int], None]

    @staticmethod
    def is_in_step() -> bool:
        return _is_in_step.get()

    @staticmethod
    def raise_if_ended() -> None:
        """Raise an exception if nobody waits for the current thread any longer."""

    @staticmethod
    def state() -> SdkState:
        return _state

    @staticmethod
    def bound[**Parameters, ResultT](
        function: Callable[Parameters, ResultT],
    ) -> Callable[Parameters, ResultT]:
        """Tie `function` to the current task, whichever thread calls it."""
        return function

    @staticmethod
    def call(function: Callable[..., str], *arguments: object) -> str:
        if sys.exception() is not None:
            note_call(function, *arguments)
        while True:
            try:
                return function(*arguments)
            except Err as refusal:
                fault = _fault(refusal)
                if fault.code == "capability-denied" and arguments:
                    fault = _unreadable(arguments[-1]) or fault
                if (refused := runtime.notice_in(fault)) is None:
                    raise fault from refusal
            runtime.ask_to_repeat(refused)

    @staticmethod
    async def awaited[ResultT](call: Callable[[], ResultT]) -> ResultT:
        """Run `call` in a thread, for tests."""
        if sys.platform == "wasi":  # a standalone component has no threads
            return call()
        import asyncio

        return await asyncio.get_running_loop().run_in_executor(
            _threads(), copy_context().run, call
        )


class Turn:
    """A block around a call, which ends when the call may return. See `_order`.

    This base class never waits. It serves where the order of results needs no record.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: Any) -> None:
        pass

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _traceback: Any) -> None:
        pass

    def wait_for_replay(self) -> None:
        """Wait until a step's body may run. A step that had been cancelled waits for ever."""

    async def await_replay(self) -> None:
        """Like `wait_for_replay`."""

    async def awaited[ResultT](self, call: Callable[[], ResultT]) -> ResultT:
        """Like `runtime.awaited`, for a call inside the block."""
        return await runtime.awaited(call)


@functools.cache
def _threads() -> Any:
    from concurrent.futures import ThreadPoolExecutor

    return ThreadPoolExecutor(_THREADS_MAX)


def _refuse_in_step(name: str) -> None:
    if runtime.is_in_step():
        raise Fault("invalid", f"a step cannot call {name}; move the call outside the step")


def _fault(refusal: Err) -> Fault:
    fault = refusal.value
    return Fault(fault.code.name.lower().replace("_", "-"), fault.why)


def _unreadable(request: object) -> Fault | None:
    """Return why the node could not read `request`, if it is for a reserved URL and unreadable.

    The node takes such a call for an ordinary HTTP request, and misses the capability for that.
    """
    if not (isinstance(request, str) and request.startswith('{"url": "http://')):
        return None
    if ".akshi.internal/" not in request[:48]:
        return None
    if len(request) > _CALL_BYTES_MAX:
        return Fault("invalid", f"the data has over {_CALL_BYTES_MAX >> 20} MiB as JSON")
    try:
        json.dumps(json.loads(request), ensure_ascii=False).encode()
    except UnicodeEncodeError as error:
        return Fault("invalid", f"the data has the lone surrogate {error.object[error.start]!r}")
    return None


def _timeout_ms(timeout_s: float, what: str = "the timeout") -> int:
    """Convert an agent's seconds for a host call. Raises TypeError or ValueError about `what`."""
    if not hasattr(timeout_s, "__float__"):
        raise TypeError(f"{what} must be a number of seconds, but got {_named(timeout_s)}")
    if math.isnan(timeout_s):
        raise ValueError(f"{what} must be a number of seconds, but got {timeout_s}")
    return round(min(max(timeout_s, 0) * 1_000, _TIMEOUT_MS_MAX))


def _checked_ms(milliseconds: int) -> int:
    """Return `milliseconds` if a host call can take it. In WebAssembly, anything else traps."""
    if not (isinstance(milliseconds, int) and 0 <= milliseconds <= _TIMEOUT_MS_MAX):
        raise TypeError(
            f"expected milliseconds as an unsigned 32-bit int, but got {_named(milliseconds)}"
        )
    return milliseconds


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _bytes(answer: Json, text: str, encoded: str) -> bytes:
    if encoded in answer:
        return base64.b64decode(answer[encoded])
    return str(answer.get(text, "")).encode()


def _joined(pieces: Iterable[str]) -> str:
    """Join `pieces`, raising `Fault` if there is not enough memory to pass it to the host."""
    try:
        text = "".join(pieces)
        bytes(len(text))  # test the allocation here, because failing inside the call would trap
    except MemoryError:
        raise Fault("invalid", "the prompt does not fit into memory: use smaller images") from None
    return text


def _is_library_value(value: object) -> bool:
    """Return whether `value` is a pydantic model, a NumPy value or a data frame."""
    return hasattr(type(value), "__pydantic_validator__") or hasattr(type(value), "__array__")


def _plain(value: object) -> Any:
    """Convert `value` to plain JSON values. Most agents never need the converter's import."""
    from akshi_schema.plain import to_json

    return to_json(value)


def _named(value: object) -> str:
    from akshi_schema.plain import brief_repr

    return "None" if value is None else f"{type(value).__name__} {brief_repr(value)}"

"""Call an `answer` function with a task, and encode its result."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import is_dataclass
from functools import cache, partial
from types import CoroutineType
from typing import Any

from akshi_values import (
    BAD_INPUT_PREFIX,
    REJECTED_PREFIX,
    BadInput,
    Cancelled,
    Fault,
    GiveUp,
    Message,
    Parts,
    Rejected,
    Reply,
    Task,
)
from componentize_py_types import Err

from akshi._cleanup import is_end_of_cleanup, joined, result_of_cleanup
from akshi._declaration import check_declaration
from akshi._files import _compact, _loaded, _written, files
from akshi._first_read import _as_first_read
from akshi._host import Cancellation, _fault, _is_library_value, _named, _plain, runtime
from akshi._strands import begin_root_strand

_SCHEMA_QUERY = '{"schemas":true}'  # the node passes this in place of a task
_FAILURES = (BadInput, Cancelled, GiveUp, Fault, Err)  # any other exception is a bug


def typed[**Parameters, ResultT](
    answer: Callable[Parameters, ResultT],
) -> Callable[Parameters, ResultT]:
    """Decorate an `answer` function that takes and returns annotated values instead of a task.

    The first parameter receives the task's validated JSON, and an optional second one receives the
    `Task`. Input of the wrong type fails as `invalid-input`. The node publishes the schemas of the
    input and the result. Tests can still call the function directly.

    Raises:
        TypeError: A type is not supported. See docs/reference/agents.md.
    """
    from akshi_schema.typed_agent import TypedSignature

    signature = vars(answer)["_akshi_signature"] = cache(partial(TypedSignature, answer))
    with suppress(NameError):  # the type may be defined further down; `agent` tries again
        signature()
    return answer


def signature_of(answer: object) -> Any:
    """Return the `TypedSignature` of a function from `typed`, or None. Raises TypeError."""
    read = getattr(answer, "__dict__", {}).get("_akshi_signature")
    try:
        return read and read()
    except NameError as error:
        why = f"the types of answer() must exist at run time, but {error}"
        raise TypeError(why) from None


def agent(answer: Callable[..., object]) -> type:
    """Wrap an `answer` function in the `WitWorld` class that componentize-py requires.

    `answer` may return a string, bytes, a dict, a dataclass, a list of dataclasses, a list of parts
    or a `Message`. Pydantic models and NumPy values work like dataclasses. An uncaught `Fault` or
    `GiveUp` fails the task with its message. Any other exception is treated as a bug, and traps.

    This is not a decorator, and an agent that the node runs from its source does not need it.

    Raises:
        TypeError: `answer` is not a function that takes a task.
    """
    check_declaration(answer)
    signature = signature_of(answer)

    class WitWorld:
        def run(self, task: str) -> str:
            if task == _SCHEMA_QUERY:
                return _compact(signature and signature.schemas).decode()
            try:
                value = self.call(task)
                if isinstance(value, CoroutineType):
                    import asyncio

                    value = _unless_cleaned_up(asyncio.run, value)
                return self.encode(value)
            except _FAILURES as failure:
                raise Err(_why(failure)) from failure

        def call(self, task: str) -> object:
            given = Task.parse(task)
            _loaded(given.parts)
            runtime.state().attached.clear()
            runtime.state().suspect_replies.clear()
            runtime.state().step_counts.clear()
            begin_root_strand()
            runtime.state().cancellation = Cancellation()
            arguments: list[object] = [given]
            if signature:
                value, *others = signature.arguments(given)
                arguments = [_as_first_read(value, signature.input_classes, "input"), *others]
            result = _unless_cleaned_up(answer, *arguments)
            return joined(result) if isinstance(result, CoroutineType) else result

        def encode(self, value: object) -> str:
            if runtime.state().cancellation.is_raised:
                return result_of_cleanup()
            attached = runtime.state().attached
            if signature:
                value = signature.parts(value)
            if isinstance(value, Message):
                return f'{{"parts":{_written([*value.parts, *attached])}}}'
            return _written(_answered(value) + attached)

    return WitWorld


def _unless_cleaned_up(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except BaseException as error:
        if not is_end_of_cleanup(error):
            raise
    return None


def _why(failure: BaseException) -> str:
    if isinstance(failure, BadInput):
        return f"{BAD_INPUT_PREFIX}{failure}"
    if isinstance(failure, Rejected):
        return f"{REJECTED_PREFIX}{failure}"
    return str(_fault(failure) if isinstance(failure, Err) else failure)


def _answered(value: object) -> Parts:
    """Convert the return value of `answer` to a list of A2A parts."""
    match value:
        case str():
            return [{"text": value}]
        case bytes():
            return [files.part(value)]
        case dict():
            return [{"data": value}]
        case [dict(), *_]:
            return list(value)
    items = value if isinstance(value, list) else [value]
    # A `Reply` is a mistake for its `text`, and would disclose the model's reasoning.
    is_data = all(is_dataclass(type(item)) or _is_library_value(item) for item in items)
    if is_data and not any(isinstance(item, Reply) for item in items):
        return [{"data": _plain(value)}]
    raise TypeError(f"answer() returned {_named(value)}, expected str")

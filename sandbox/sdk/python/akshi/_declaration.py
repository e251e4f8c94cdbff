"""Recognize an `answer` that is declared wrongly, before its first task fails obscurely."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from dataclasses import is_dataclass
from typing import is_typeddict

from akshi_values import Task

_EXPECTED = "def answer(task: akshi.Task)"


def check_declaration(answer: Callable[..., object]) -> None:
    """Raise TypeError, and say what to write, if `answer` is not a function of one task."""
    if isinstance(answer, type):
        if answer.__name__ == "WitWorld":
            raise TypeError(f"remove `@akshi.agent`: an agent is a plain `{_EXPECTED}`")
        raise TypeError(f"`answer` is a class; write a function instead: `{_EXPECTED}`")
    if inspect.isgeneratorfunction(answer) or inspect.isasyncgenfunction(answer):
        raise TypeError("`answer` cannot yield; return the result, or stream with akshi.task.write")
    if hasattr(answer, "_akshi_signature"):  # `akshi.typed` has checked the parameters
        return
    try:
        # A decorator may pass other arguments to the function that it wraps.
        signature = inspect.signature(
            answer, follow_wrapped=False, annotation_format=Format.FORWARDREF
        )
    except Exception:  # a builtin, or an annotation that fails
        return
    first = next(iter(signature.parameters.values()), None)
    if first and _expects_data(answer, first.annotation):
        raise TypeError(
            f"`answer` gets the task, not the type that `{first.name}` is annotated with; "
            f"add `@akshi.typed` to get that type, or write `{_EXPECTED}`"
        )
    try:
        signature.bind(Task)
    except TypeError:
        raise TypeError(f"`answer` must take one argument: `{_EXPECTED}`") from None


def _expects_data(answer: Callable[..., object], annotation: object) -> bool:
    """Return whether `annotation` is `str`, a dataclass, a TypedDict or a pydantic model."""
    if hasattr(answer, "__wrapped__"):  # the annotations are those of the wrapped function
        return False
    if isinstance(annotation, str):  # `from __future__ import annotations`
        annotation = {"str": str, **getattr(answer, "__globals__", {})}.get(annotation)
    if not isinstance(annotation, type) or annotation.__name__ == Task.__name__:
        return False
    is_model = hasattr(annotation, "__pydantic_validator__")
    return annotation is str or is_model or is_dataclass(annotation) or is_typeddict(annotation)

"""Validate the input and the result of a function that is decorated with `akshi.typed`."""

import inspect
import sys
import warnings
from annotationlib import Format, ForwardRef
from collections.abc import Callable
from contextlib import suppress
from typing import Any, get_type_hints

from akshi_schema.cells import read_row
from akshi_schema.convert import INPUT, OUTPUT, agent_shape, unreachable_in
from akshi_schema.hints import is_model
from akshi_schema.plain import Json, Mismatch, data_in, to_json
from akshi_values import BadInput, GiveUp, Parts, Task

COMPONENT_MARK = "akshi:typed-agent:1"  # the node asks a component that contains this for schemas
_ADD_TAG = 'give each class its own tag, such as kind: Literal["a"] = "a"'
_FOR_FILES = "to read task.files, declare answer(_: None, task: akshi.Task)"
_WARNINGS_MAX = 4


def _warning_about(*kinds: Any) -> str:
    found: list[str] = []
    for kind in kinds:
        with suppress(TypeError):  # a result with an InitVar, which no caller can build
            found += [text for text in unreachable_in(kind) if text not in found]
    return f"ambiguous union: {', '.join(found[:_WARNINGS_MAX])}" if found else ""


class TypedSignature:
    """The types of an agent's function.

    Raises TypeError if they are not supported, and NameError if one is not defined yet.
    """

    def __init__(self, function: Callable[..., object]) -> None:
        hints = get_type_hints(function, include_extras=True, format=Format.FORWARDREF)
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        parameters = signature.parameters.values()
        kinds = [hints.get(parameter.name, Task) for parameter in parameters]
        # Only a type checker needs to know the task's class.
        kinds[1:] = [Task if isinstance(kind, ForwardRef) else kind for kind in kinds[1:]]
        is_positional = all(parameter.kind < parameter.VAR_POSITIONAL for parameter in parameters)
        if not (is_positional and kinds and kinds[0] is not Task and kinds[1:] in ([], [Task])):
            raise TypeError(
                f"{function.__name__}() must take one annotated input, and optionally the task: "
                "def answer(query: Query, task: akshi.Task) -> Result"
            )
        self._takes_task = len(kinds) == 2
        self._input, input_schema = agent_shape(kinds[0])
        self._output, output_schema = agent_shape(hints.get("return", Any), is_output=True)
        self.schemas = {"input_schema": input_schema, "output_schema": output_schema}
        self.input_classes = self._input.classes
        self.has_models = any(map(is_model, self._input.classes | self._output.classes))
        if warning := _warning_about(kinds[0], hints.get("return", Any)):
            self.schemas["input_schema"] = input_schema | {"$comment": warning}
            if sys.platform != "wasi":  # in the jail, the node's commands show the comment
                warnings.warn(f"{warning}; {_ADD_TAG}", stacklevel=3)

    def arguments(self, task: Task) -> tuple[object, ...]:
        """Return the function's arguments for `task`, or raise `BadInput`."""
        try:
            value = self._read(task)
        except Mismatch as mismatch:
            raise BadInput(str(mismatch)) from None
        except RecursionError:
            raise BadInput("the input is nested too deeply") from None
        return (value, task) if self._takes_task else (value,)

    def _read(self, task: Task) -> Any:
        for part in task.parts:
            match part:
                case {"data": dict(row), "metadata": {"akshi": {"csv": str(delimiter), **more}}}:
                    return read_row(row, self._input, delimiter, more.get("readings"))
                case {"data": value} if value == {} and task.text.strip():
                    # Some models fill in every argument of a tool, and put the input in the text.
                    with suppress(Mismatch):
                        return self._read_json(task)
                    with suppress(Mismatch):
                        return self._input.read(value, INPUT)
                    break
                case {"data": value}:
                    return self._input.read(value, INPUT)
                # `Any` has an empty schema. It does not ask for a string, so it still reads JSON.
                case {"text": text, "metadata": {"akshi": {"literal": True}}} if self._input.schema:
                    with suppress(Mismatch):
                        return self._input.read(text, INPUT)
        try:
            return self._read_json(task)
        except Mismatch:
            with suppress(Mismatch):  # a string, a date or a choice needs no quotes
                return self._input.read(task.text, INPUT)
            if task.text.strip() or not task.files:
                raise
        for empty in (None, Json()) if self._takes_task else ():
            with suppress(Mismatch):
                return self._input.read(empty, INPUT)
        raise Mismatch(("", f"expected {self._input.expected}, but got only files; {_FOR_FILES}"))

    def _read_json(self, task: Task) -> Any:
        mode = INPUT.fresh()
        try:
            value = data_in([part for part in task.parts if "text" in part], mode.literals)
        except Mismatch as mismatch:
            raise Mismatch(("", f"expected {self._input.expected}, but {mismatch}")) from None
        return self._input.read(value, mode)

    def parts(self, result: object) -> Parts:
        """Return the function's result as a data part, with only the declared fields."""
        try:
            data = self._output.read(to_json(result, self._output.classes), OUTPUT)
            if any(map(type.__subclasses__, self._output.classes)):
                to_json(data)  # raises if `Any` let an unconvertible field of a subclass through
        except (Mismatch, TypeError) as error:
            raise GiveUp(f"the agent's result does not match its return type: {error}") from error
        if self.has_models:
            from akshi_schema.models import DataPart

            return [DataPart(data=data)]
        return [{"data": data}]

"""A place where code of a higher layer is called, such as a feature by an engine."""

from collections.abc import Callable
from typing import Generic, ParamSpec, TypeVar

P = ParamSpec("P")
ResultT = TypeVar("ResultT")


class Hook(Generic[P, ResultT]):
    """A function with one implementation; until it has one, `default` answers."""

    def __init__(self, default: Callable[P, ResultT] | None = None) -> None:
        self._function = default
        self._is_filled = False

    def fill(self, function: Callable[P, ResultT]) -> None:
        """Let `function` answer all later calls."""
        assert not self._is_filled, f"this hook is filled already, with {self._function}"
        self._function = function
        self._is_filled = True

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> ResultT:
        assert self._function is not None, "a hook without a default is filled first"
        return self._function(*args, **kwargs)

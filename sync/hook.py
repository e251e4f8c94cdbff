"""A callback slot that lets a lower layer, such as an engine, call into a higher one."""

from collections.abc import Callable


class Hook[**P, ResultT]:
    """A callable whose implementation can be set once. Until then, calls go to `default`."""

    def __init__(self, default: Callable[P, ResultT] | None = None) -> None:
        self._function = default
        self._is_filled = False

    def fill(self, function: Callable[P, ResultT]) -> None:
        """Set the hook's implementation. This may be called only once."""
        assert not self._is_filled, f"this hook is already set to {self._function}"
        self._function = function
        self._is_filled = True

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> ResultT:
        assert self._function is not None, (
            "a hook without a default must be set before it is called"
        )
        return self._function(*args, **kwargs)

"""Convert a caller's typed values to JSON, and a task's result to the type that the caller expects.

Every command loads the client, so import this module only in the functions that need it.
"""

from collections.abc import Mapping
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

from akshi_mesh.client.errors import InvalidResult

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema import convert
else:
    from sandbox.sdk.python.akshi_schema import convert


def to_json(data: object) -> Any:
    """Return `data` as plain JSON values. Raises TypeError for an unsupported type."""
    if isinstance(data, PurePath):
        raise TypeError("a path cannot be converted to JSON; to attach the file, pass files=[path]")
    return convert.to_json(data)


class ResultReader:
    """Converts results to the type `returns`, or to plain values if that is None.

    Create it before sending the task, because it raises TypeError for an unsupported type.
    """

    def __init__(self, returns: object) -> None:
        self.returns = returns
        self._shape = None if returns is None else convert.shape_of(returns)

    def read(self, task: Mapping[str, Any], parts: list[dict[str, Any]]) -> Any:
        """Return the value in the downloaded `parts` of `task`, or raise InvalidResult."""
        try:
            if self._shape is None:
                return convert.data_in(parts)
            return self._shape.read_parts(parts, convert.RESULT)
        except convert.Mismatch as mismatch:
            raise InvalidResult(task, str(mismatch)) from mismatch

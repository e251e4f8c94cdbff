"""Read the rows of pandas and polars frames.

Neither library is imported: a caller that passes a frame has already loaded its library.
"""

import logging
import math
import sys
from collections.abc import Iterator
from typing import Any

from akshi_mesh.errors import UsageError

log = logging.getLogger("akshi_mesh.client")


def rows_of(inputs: Any) -> Iterator[object]:
    """Iterate over `inputs`. A frame gives dicts, and the gaps of a frame or series become None."""
    if _is_instance(inputs, "pandas", "DataFrame"):
        return map(_gaps_as_none, _pandas_rows(inputs))
    if _is_instance(inputs, "polars", "DataFrame"):
        return map(_gaps_as_none, inputs.iter_rows(named=True))
    if _is_instance(inputs, "pandas", "Series") or _is_instance(inputs, "polars", "Series"):
        return map(_gaps_as_none, inputs.to_list())
    if _is_instance(inputs, "polars", "LazyFrame"):
        raise TypeError("a LazyFrame has no rows yet; call its collect() first")
    rows: Iterator[object] = iter(inputs)
    return rows


def _is_instance(value: object, library: str, name: str) -> bool:
    return isinstance(value, getattr(sys.modules.get(library), name, ()))


def _pandas_rows(frame: Any) -> Iterator[dict[Any, Any]]:
    # Read by column, because `iterrows` would turn the integers beside a float into floats.
    levels = list(map(frame.index.get_level_values, range(frame.index.nlevels)))
    # Unnamed integers are row numbers, even after a filter or a sort. Anything else is data.
    if any(level.name is None and len(level) and level.dtype.kind not in "iu" for level in levels):
        log.warning(
            "the frame's index has no name, so its values are not sent; "
            "to send them as a column, pass frame.reset_index()"
        )
    index = [(level.name, level) for level in levels if level.name is not None]
    columns: dict[Any, Any] = {}
    for label, column in [*index, *frame.items()]:
        name = str(label) if isinstance(label, int) else label  # as in JSON
        if name in columns and not column.array.equals(columns[name].array):
            why = f"the frame and its index have several columns named {name!r}; nothing was sent"
            raise UsageError(why, hint="rename or drop all but one")
        columns[name] = column
    for cells in zip(*columns.values(), strict=True):
        yield dict(zip(columns, cells, strict=True))


def _gaps_as_none(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _gaps_as_none(item) for key, item in value.items()}
    if isinstance(value, list | tuple) or (_is_instance(value, "numpy", "ndarray") and value.ndim):
        return [_gaps_as_none(item) for item in value]
    if isinstance(value, float):
        return None if math.isnan(value) else value
    pandas = sys.modules.get("pandas")
    return None if pandas and pandas.isna(value) is True else value

"""The agent's SQLite database."""

import base64
import itertools
import json
from collections.abc import Iterable, Iterator, Sequence

from akshi_values import Fault, Rows, Value
from wit_world.imports import database as _database

from akshi._host import _PIECE_BYTES, _base64, _named, _plain, _refuse_in_step, runtime
from akshi._turns import _async

_SQL_ROWS_MAX = 500  # per call of `execute_many`; more would only take more memory
_SQL_ROWS_FIRST = 100
_SQL_CHARS_MAX = 448 << 10  # fits into a call with the statement, even if escaping doubles it


class database:
    """The agent's private SQLite database. This needs the `database` capability.

    Changes are committed when the task succeeds, and rolled back if it fails.
    """

    @staticmethod
    def query(sql: str, *parameters: Value) -> Rows:
        """Run one read-only SQL statement, binding `parameters` to its `?` placeholders."""
        _refuse_in_step("akshi.database")  # a replay must repeat statements, but skips a step
        return _rows(runtime.call(_database.query, sql, _values(parameters)))

    @staticmethod
    def execute(sql: str, *parameters: Value) -> Rows:
        """Run one SQL statement that changes data, binding `parameters` to its `?` placeholders."""
        _refuse_in_step("akshi.database")
        return _rows(runtime.call(_database.execute, sql, _values(parameters)))

    @staticmethod
    def execute_many(sql: str, rows: Iterable[Sequence[Value]]) -> int:
        """Run one SQL statement for each row of parameters, and return how many rows changed.

        This is much faster than a loop over `execute`. If you catch its `Fault`, some of the
        earlier rows may have been written.
        """
        _refuse_in_step("akshi.database")
        if type(rows).__name__ == "DataFrame":  # iterating would give its columns
            raise Fault("invalid", "pass a DataFrame's itertuples(index=False) or iter_rows()")
        return sum(
            _rows(runtime.call(_database.execute, sql, part)).changes for part in _in_calls(rows)
        )

    query_async = staticmethod(_async(query))
    execute_async = staticmethod(_async(execute))


def _values(parameters: Sequence[Value]) -> str:
    return json.dumps(list(parameters), default=_blob)


def _in_calls(rows: Iterable[Sequence[Value]], count: int = _SQL_ROWS_FIRST) -> Iterator[str]:
    """Yield the parameters of the calls that carry `rows`, beginning with `count` rows.

    Encoding is the main cost in a guest. Each call is therefore sized by the previous one, so that
    rows rarely have to be encoded twice.
    """
    remaining = iter(rows)
    while chunk := list(itertools.islice(remaining, count)):
        text = json.dumps(chunk, separators=(",", ":"), default=_blob)
        count = max(1, min(len(chunk) * _PIECE_BYTES // len(text), _SQL_ROWS_MAX))
        if len(text) > _SQL_CHARS_MAX and len(chunk) > 1:
            del text  # agents have little memory
            yield from _in_calls(chunk, count)
        else:
            # The text is printable ASCII, so this gives the result of `json.dumps`, but faster.
            escaped = text.replace("\\", "\\\\").replace('"', '\\"')
            yield f'{{"rows": "{escaped}"}}'


def _blob(value: object) -> object:
    if hasattr(type(value), "__array__") and not isinstance(value, bytes):  # NumPy
        return _plain(value)
    if not isinstance(value, bytes):
        raise TypeError(f"expected None, a number, str or bytes for SQL, but got {_named(value)}")
    return {"base64": _base64(value)}


def _rows(text: str) -> Rows:
    answer = json.loads(text)
    rows = [
        [base64.b64decode(v["base64"]) if isinstance(v, dict) else v for v in row]
        for row in answer.get("rows", [])
    ]
    changed = answer.get("changes", 0), answer.get("last_row_id", 0)
    return Rows(answer.get("columns", []), rows, *changed)

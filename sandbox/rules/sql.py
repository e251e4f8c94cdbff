"""Check a guest's SQL statements, and define the protocol that carries them to its database.

An agent's database runs in a jailed process of its own, so that SQLite never parses a hostile
statement or file inside the node. A statement takes this path:

1. The node checks only its types and sizes (`read_statement`), and sends it to the process.
2. The process lets SQLite parse it, and refuses what `sql_allowlist.py` does not list.
3. The process encodes the rows as JSON (`json_row`, `json_table`), which the node passes on.

`sandbox/agents/databases.py` explains how a task's changes commit, with `HIDDEN_TABLE`.

    node                              process
      [verb, argument, …] ──────────▶
                          ◀────────── [state, code, value]

A message is a little-endian u32 length followed by a CBOR array. Every request gets exactly one
response, except OPEN and LET_GO, which get none. The process reads hostile files, so the node
treats its responses as untrusted, and parses them as strict, size-limited CBOR.
"""

import base64
import binascii
import math
import signal
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats import guest_json

SQL_BYTES_MAX = 64 * 1024
PARAMETERS_MAX = 1_000  # libraries size their batches for SQLite's traditional limit of 999
VALUE_BYTES_MAX = 128 * 1024  # per value or row; instr() takes 45 ms at this size
ANSWER_BYTES_MAX = 1 << 20
COLUMNS_MAX = 100

# The format version of the node's own table and settings in an agent database. See
# identity/file_format.py.
FORMAT = 1
HIDDEN_TABLE = "akshi_ended"  # finished tasks whose outcome may not be in node.db yet
ROOM = "akshi_room"  # the SQL function that returns the remaining capacity in bytes
DATABASE_MB_DEFAULT = 64
DATABASE_MB_MAX = 1 << 20

Value = None | int | float | str | bytes

_INTEGER_MAX = 1 << 63


@dataclass(frozen=True, slots=True)
class Statement:
    """A SQL statement and the values of its parameters.

    With `rows`, the statement runs once for each row of that JSON text instead. Only the database
    process parses it, with `read_rows`, so thousands of values do not delay the node.
    """

    sql: str
    parameters: tuple[Value, ...]
    rows: str | None = None


def read_statement(sql: str, parameters: object = None) -> Statement:
    """Validate the types and sizes in a guest's statement. SQLite validates the SQL itself.

    Args:
        sql: At most SQL_BYTES_MAX bytes, without NUL characters.
        parameters: A list of None, numbers, strings and `{"base64": "…"}`. None means [].

    Raises:
        MalformedInput: The statement is invalid. The guest sees the reason.
    """
    if len(sql.encode()) > SQL_BYTES_MAX:
        raise MalformedInput(f"sql is longer than {SQL_BYTES_MAX} bytes")
    if "\0" in sql:
        raise MalformedInput("sql contains a NUL character")
    if not sql.strip(" \t\r\n;"):
        raise MalformedInput("sql is empty")
    return Statement(sql, _values([] if parameters is None else parameters))


def read_rows(text: str) -> list[tuple[Value, ...]]:
    """Parse a JSON array of arrays of parameters. Raises MalformedInput."""
    rows = guest_json.read(text, chars_max=len(text))  # the size of a call is limited
    if not isinstance(rows, list):
        raise MalformedInput("expected a JSON array of rows")
    return [_values(row) for row in rows]


def _values(values: object) -> tuple[Value, ...]:
    if not isinstance(values, list) or len(values) > PARAMETERS_MAX:
        why = f"expected a JSON array of at most {PARAMETERS_MAX} parameters"
        raise MalformedInput(why)
    return tuple(_value(number, value) for number, value in enumerate(values, 1))


def _value(number: int, value: object) -> Value:
    match value:
        case bool():
            return int(value)
        case int() if -_INTEGER_MAX <= value < _INTEGER_MAX:
            return value
        case None | float() | str():
            return value
        case {"base64": str(text), **rest} if not rest:
            try:
                return base64.b64decode(text, validate=True)
            except (binascii.Error, ValueError) as wrong:
                raise MalformedInput(f"parameter {number}: {wrong}") from wrong
        case _:
            why = f'parameter {number}: expected null, a number, text or {{"base64": "…"}}'
            raise MalformedInput(why)


def json_row(row: Sequence[Value]) -> str:
    """Encode one result row as compact JSON.

    Raises:
        ActFailed: The row contains a non-finite number or invalid Unicode.
    """
    try:
        return guest_json.write([_shown(value) for value in row])
    except MalformedInput as malformed:
        raise ActFailed(
            FaultCode.INVALID, f"could not encode the query result: {malformed.why}"
        ) from malformed


def _shown(value: Value) -> object:
    if isinstance(value, bytes):
        return {"base64": base64.b64encode(value).decode()}
    if isinstance(value, float) and not math.isfinite(value):
        raise ActFailed(FaultCode.INVALID, "the query result contains a number that is not finite")
    return value


def json_table(columns: Sequence[str], rows: Sequence[str]) -> str:
    """Return `"columns": […], "rows": […]` for a JSON object; `rows` come from `json_row`."""
    return f'"columns":{guest_json.write(list(columns))},"rows":[{",".join(rows)}]'


# The signal that cancels the current statement. Windows has no SIGUSR1, but only imports this
# module as a client.
STOP: Final = getattr(signal, "SIGUSR1", signal.SIGTERM)
LENGTH: Final = struct.Struct("<I")
# The process itself limits rows to ANSWER_BYTES_MAX; names, state and code need more space.
REPLY_BYTES_MAX: Final = ANSWER_BYTES_MAX + 4_096


class SqlLimits(NamedTuple):
    """Resource limits for an agent's database.

    Attributes:
        cpu_s: CPU time per statement.
        memory_bytes: SQLite's heap size, shared by all tasks that use the database.
        file_bytes: The maximum database size.
        wipes: Whether commits overwrite deleted data, in both the file and its WAL.
    """

    cpu_s: float = 5.0
    memory_bytes: int = 64 << 20
    file_bytes: int = DATABASE_MB_DEFAULT << 20
    wipes: bool = False


class Verb(IntEnum):
    """The node's requests. A comment lists the arguments, or the `value` of the response."""

    OPEN = 1  # limits, durability, forgets, idle_s: the first message, once; no response
    QUERY = 2  # task, sql, parameters
    EXECUTE = 3  # task, sql, parameters, rows
    COMMIT = 4  # task, result; value: as for COUNTER
    LET_GO = 5  # task, whether node.db knows its outcome
    ENDED = 6  # value: pairs of task and result
    FORGET = 7  # tasks
    CHECK = 8  # value: the list of integrity problems
    MISSES = 9  # value: whether committed changes are unreadable
    COUNTER = 10  # value: the database's counter; see `identity.log_counter`


class SqlOutcome(IntEnum):
    """The outcome of a request from the node to the process that runs an agent's database."""

    DONE = 0
    FAILED = 1  # nothing has changed
    LOST = 2  # the staged changes of the task are lost
    CLOSED = 3  # the file cannot be opened: corruption, a newer format, or a full disk

"""The modifiers `localtime` and `utc` for `sqlite3`, for which the runtime's SQLite returns NULL.

Each connection overrides the date functions, but only for calls that have modifiers. An override
converts between the zones, and leaves all parsing, arithmetic and formatting to the built-in
functions of a second connection.
"""

import functools
import re
import sqlite3
import time

# Each function, with its number of arguments before the time value.
_FUNCTIONS = {"date": 0, "time": 0, "datetime": 0, "julianday": 0, "unixepoch": 0, "strftime": 1}
_MODIFIERS_MAX = 16  # SQLite finds an override by its exact number of arguments
_SUBSECOND = ("subsec", "subsecond")
_HAS_OFFSET = re.compile(r":\d\d(\.\d+)?\s*(z|[+-]\d\d:\d\d)\s*$")
_CORRECTIONS = 3  # as in SQLite, so that a skipped or repeated hour gives the same result
_Connection, _connect = sqlite3.Connection, sqlite3.connect


@functools.cache
def _plain() -> sqlite3.Connection:
    return _Connection(":memory:", check_same_thread=False)


def _built_in(name: str, *arguments):
    query = f"SELECT {name}({','.join('?' * len(arguments))})"
    return _plain().execute(query, arguments).fetchone()[0]


def _word(argument) -> str:
    return argument.lower() if isinstance(argument, str) else ""


def _to_local(seconds: float) -> float:
    return seconds + time.localtime(seconds).tm_gmtoff


def _to_utc(wall_s: float) -> float:
    guess = wall_s
    for _ in range(_CORRECTIONS):
        guess = wall_s - time.localtime(guess).tm_gmtoff
    return guess


def _call(name: str, *arguments):
    """Return the result of the date function `name`."""
    leading = arguments[: _FUNCTIONS[name]]
    value, *modifiers = arguments[_FUNCTIONS[name] :]
    # SQLite skips a conversion to the zone that a value is known to be in.
    is_utc = _word(value) in ("now", *_SUBSECOND) or _HAS_OFFSET.search(_word(value))
    zone = "utc" if is_utc else ""
    pending = [value]
    for modifier in modifiers:
        word = _word(modifier)
        if word not in ("localtime", "utc"):
            pending.append(modifier)
        elif word != zone:
            seconds = _built_in("unixepoch", *pending, "subsec")
            if seconds is None:
                return None
            precision = ["subsec"] if any(_word(item) in _SUBSECOND for item in pending) else []
            convert = _to_utc if word == "utc" else _to_local
            pending = [convert(seconds), "unixepoch", *precision]
            zone = word
    return _built_in(name, *leading, *pending)


class Connection(_Connection):
    __module__ = "sqlite3"

    def __init__(self, *arguments, **named) -> None:
        super().__init__(*arguments, **named)
        for name, leading in _FUNCTIONS.items():
            function = functools.partial(_call, name)
            for count in range(1, _MODIFIERS_MAX + 1):
                # Deterministic, so that an index can use it, and 'now' is read once per statement.
                _Connection.create_function(
                    self, name, leading + 1 + count, function, deterministic=True
                )


def install() -> None:
    # As the built-in function, this takes no `self` if a class has it as an attribute.
    connect = staticmethod(functools.partial(_connect, factory=Connection))
    for module in (sqlite3, sqlite3.dbapi2):
        module.Connection = Connection
        module.connect = connect

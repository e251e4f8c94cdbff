"""Read the facts, schedules and agents of an unpacked copy, which a thief may have written.

The database is read without migrating it, because a migration would run its triggers.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field
from types import NoneType
from typing import Any, Final, get_args, get_type_hints

import apsw
import tomli

from akshi_mesh.errors import UsageError
from akshi_mesh.features.memory.operations import CopiedFact
from akshi_mesh.features.schedule.operations import CopiedSchedule
from akshi_mesh.process.home import Home
from sandbox.builtin import ASSISTANT
from sandbox.rules.names import NAME_PATTERN
from sync.errors import StoreError
from sync.storage.database import Database

ROWS_MAX: Final = 25_000  # per table; a node stores at most 20,000 schedules
ROW_BYTES_MAX: Final = 40_000  # holds the longest schedule, and fits into a request when escaped
CONFIG_BYTES_MAX: Final = 1 << 20
_SCHEDULE_KINDS: Final = get_args(get_type_hints(CopiedSchedule)["kind"])
# The columns to read, with their types. Those that an older release lacks are read as NULL.
_FACT: Final[Mapping[str, tuple[type, ...]]] = {
    "agent": (str,),
    "principal": (str,),
    "text": (str,),
    "at_ms": (int,),
    "is_private": (int,),
    "causes": (str, NoneType),
}
_SCHEDULE: Final[Mapping[str, tuple[type, ...]]] = {
    "agent": (str,),
    "name": (str,),
    "kind": (str,),
    "rule": (str,),
    "timezone": (str,),
    "text": (str,),
    "conversation": (str,),
    "is_by_agent": (int,),
    "is_silent": (int,),
    "due_ms": (int, NoneType),
    "has_baseline": (int, NoneType),
    "label": (str, NoneType),
    "typed_urls": (str, NoneType),
    "creator": (bytes,),
    "scope": (bytes, NoneType),
}


@dataclass(slots=True)
class CopiedItems:
    """The data in a copy that another node can add.

    Attributes:
        items: The facts and the schedules, as (agent name, item) pairs.
        malformed: The number of rows that could not be read.
        assistants: The names of the built-in assistants.
        configured_schedules: The number of schedules in runtime.toml.
    """

    items: list[tuple[str, CopiedFact | CopiedSchedule]] = field(default_factory=list)
    malformed: int = 0
    assistants: set[str] = field(default_factory=set)
    configured_schedules: int = 0


def read_items(copy: Home) -> CopiedItems:
    """Return the items of the unpacked `copy`. Raises UsageError for a bad database."""
    found = CopiedItems()
    _read_config(copy, found)
    if not copy.database_path.exists():
        return found
    tables = (("memory_facts", _FACT, _fact), ("stored_schedules", _SCHEDULE, _schedule))
    try:
        with closing(Database.read_only(str(copy.database_path), as_found=True)) as database:
            for table, columns, parse in tables:
                for row in _rows(database, table, columns):
                    item = parse(row) if row else None
                    if row and item and NAME_PATTERN.fullmatch(row["agent"]):
                        found.items.append((row["agent"], item))
                    else:
                        found.malformed += 1
    except (StoreError, apsw.Error, UnicodeDecodeError) as failure:
        why = f"could not read the copy's database: {failure}"
        raise UsageError(why, hint="choose an older copy") from failure
    return found


def _rows(
    database: Database, table: str, columns: Mapping[str, tuple[type, ...]]
) -> Iterator[dict[str, Any] | None]:
    """Yield each row of a table, or None for one that is too large or has a wrong type."""
    # A view, a virtual table or a generated column could compute without end.
    sql = "SELECT 1 FROM pragma_table_list(?) WHERE type = 'table'"
    if not database.value(sql, (table,)):
        return
    stored = {name for (name,) in database.rows("SELECT name FROM pragma_table_info(?)", (table,))}
    names = [name if name in stored else "NULL" for name in columns]
    # SQLite returns an oversized row as all NULLs, so it is never loaded, and fails the type check
    # below. `coalesce` keeps a NULL column from making the whole sum NULL.
    size = " + ".join(f"coalesce(octet_length({name}), 0)" for name in names)
    values = ", ".join(f"iif({size} <= {ROW_BYTES_MAX}, {name}, NULL)" for name in names)
    rows = database.rows(f"SELECT {values} FROM {table} NOT INDEXED LIMIT {ROWS_MAX + 1}")  # noqa: S608 - constants
    if len(rows) > ROWS_MAX:
        why = f"the copy has more than {ROWS_MAX:,} facts or schedules, so it may be forged"
        raise UsageError(why, hint="choose an older copy")
    for row in rows:
        is_typed = all(map(isinstance, row, columns.values(), strict=False))
        yield dict(zip(columns, row, strict=True)) if is_typed else None


def _fact(row: Mapping[str, Any]) -> CopiedFact | None:
    try:
        causes = json.loads(row["causes"] or "[]")
    except ValueError, RecursionError:
        return None
    if not isinstance(causes, list) or not all(isinstance(c, str) and c.isascii() for c in causes):
        return None
    is_private = bool(row["is_private"])
    return CopiedFact(row["principal"], row["text"], row["at_ms"], is_private, tuple(causes))


def _schedule(row: Mapping[str, Any]) -> CopiedSchedule | None:
    if row["kind"] not in _SCHEDULE_KINDS:
        return None
    fields = {name: value for name, value in row.items() if name != "agent"}
    for name in ("is_by_agent", "is_silent", "has_baseline"):
        fields[name] = None if row[name] is None else bool(row[name])
    return CopiedSchedule(**fields)


def _read_config(copy: Home, found: CopiedItems) -> None:
    """Record the assistants and schedules in runtime.toml. An invalid file has none.

    This does not use `load_config`, which would open the paths that the untrusted file specifies.
    """
    agents = None
    with suppress(OSError, ValueError, RecursionError), copy.config_path.open("rb") as file:
        agents = tomli.loads(file.read(CONFIG_BYTES_MAX).decode()).get("agents")
    for agent in agents if isinstance(agents, list) else ():
        if isinstance(agent, dict):
            if agent.get("builtin") == ASSISTANT:
                found.assistants.add(str(agent.get("name")))
            schedules = agent.get("schedules")
            found.configured_schedules += len(schedules) if isinstance(schedules, list) else 0
            found.configured_schedules += 1 if "schedule" in agent else 0

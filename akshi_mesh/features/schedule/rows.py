"""Define the tables of stored schedules, and convert between their rows and `StoredSchedule`.

`stored_schedules` has the pending schedules. `delivered_reminders` has the same columns, so that
`delivered.py` can move rows between the two.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import tzinfo
from typing import Any, Final

from akshi_mesh.features.schedule.clock import DuePlan
from akshi_mesh.features.schedule.moments import Once, describe_moment
from akshi_mesh.features.schedule.times import EndingRule, EndlessRule, parse_repeating
from identity.trust import Scope
from sandbox.errors import MalformedInput
from sandbox.formats.schedule_words import Kind, describe_rule
from sandbox.rules.labels import CLEAN, HISTORY, Label
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.storage.database import Database
from sync.tasks.device_context import DeviceContext
from sync.tasks.fragments import AFTER_CONVERSATION_DELETED, DELETED_CONVERSATION_KEY

_COLUMNS: Final = """
    agent TEXT NOT NULL,
    name TEXT NOT NULL,
    kind TEXT NOT NULL,
    rule TEXT NOT NULL,  -- "once", "every DURATION" or "cron FIELDS"
    timezone TEXT NOT NULL,
    text TEXT NOT NULL,
    conversation TEXT NOT NULL,  -- device:KEY/NAME
    creator BLOB NOT NULL,
    is_by_agent INTEGER NOT NULL,
    is_silent INTEGER NOT NULL,
    label TEXT,  -- JSON: the outside sources, and the private ones
    scope BLOB,
    due_ms INTEGER,  -- NULL while it is paused
    task BLOB,
    last_ms INTEGER,
    planned_ms INTEGER NOT NULL DEFAULT 0,  -- see `DuePlan`; 0 if release 0.6 computed due_ms
    original_ms INTEGER,
    is_delay INTEGER NOT NULL DEFAULT 0,
    held TEXT NOT NULL DEFAULT '',
    typed_urls TEXT,
    has_baseline INTEGER"""
COLUMN_NAMES: Final = ", ".join(line.split()[0] for line in _COLUMNS.strip().splitlines())
SCHEMA: Final = (
    f"""
CREATE TABLE IF NOT EXISTS stored_schedules (
    number INTEGER PRIMARY KEY AUTOINCREMENT,{_COLUMNS},
    UNIQUE (agent, name)
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS stored_schedules_due ON stored_schedules (due_ms)",
    f"""
CREATE TABLE IF NOT EXISTS delivered_reminders (
    number INTEGER PRIMARY KEY,{_COLUMNS},
    key BLOB NOT NULL  -- of the owner's conversation at this node
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS delivered_reminders_of ON delivered_reminders (key)",
    f"""
CREATE TRIGGER IF NOT EXISTS delivered_reminders_purged {AFTER_CONVERSATION_DELETED} BEGIN
    DELETE FROM delivered_reminders WHERE key = {DELETED_CONVERSATION_KEY};
END
""",
)
# A *held* schedule waits for the owner. These are the reasons, as the column `held` stores them.
PAUSED: Final = "paused"
COPIED: Final = "copied"
CLOCK_SKIPPED: Final = "clock"
RESTORED: Final = "restore"
HELD_BECAUSE: Final = {
    PAUSED: "it paused itself",
    COPIED: "it came from the copy of another device, and needs your approval",
    CLOCK_SKIPPED: "it fell due while the clock skipped more than a month",
    RESTORED: "the node was restored, and it may have run after the backup",
}
Rule = Once | EndlessRule | EndingRule


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSchedule:
    """A row of `stored_schedules`.

    Attributes:
        number: The primary key, or 0 before the schedule is stored.
        name: Empty for a new schedule that is to be named after its number.
        creator: The device from which the owner asked for it.
        is_by_agent: Whether an agent wrote `text`.
        label: The data flow label of `text`, or None if it is unknown.
        scope: The creator's permissions at the time, or None if they were unlimited.
        due_ms: The next due time, or None while the schedule cannot run.
        task, last_ms: The ID of the last task, and the time of the last run or reminder.
        held: A key of HELD_BECAUSE, or empty if the schedule is not held.
        typed_urls: The URLs that the owner typed when they asked an assistant for this task,
            separated by spaces. None unless the built-in assistant created the schedule.
        has_baseline: Whether a watcher's first result may be silent. With None, its text decides.
    """

    number: int = 0
    agent: str
    name: str = ""
    kind: Kind
    rule: Rule
    timezone: str = ""
    text: str
    conversation: DeviceContext
    creator: bytes
    is_by_agent: bool = False
    is_silent: bool = False
    label: Label | None = CLEAN
    scope: Scope | None = None
    due_ms: int | None = None
    task: bytes | None = None
    last_ms: int | None = None
    plan: DuePlan = DuePlan(0)  # noqa: RUF009 - immutable
    held: str = ""
    typed_urls: str | None = None
    has_baseline: bool | None = None

    @property
    def id(self) -> str:
        return f"{self.agent}/{self.name}"

    @property
    def zone(self) -> tzinfo | None:
        """The time zone, or None for the machine's."""
        return zone_if_known(self.timezone)

    def after(self, at_ms: int) -> int | None:
        """Return the first due time after `at_ms`, or None if the schedule has ended by then."""
        return self.rule.after(at_ms, self.zone)

    def describe_times(self) -> str:
        """Say when the schedule is due, as in `every day at 7:00, next on Monday 2027-…`."""
        times = [] if isinstance(self.rule, Once) else [describe_rule(str(self.rule))]
        if self.due_ms is not None:
            due = describe_moment(self.due_ms, self.zone)
            times.append(f"next on {due}" if times else due)
        return ", ".join(times)


def combined_label(schedules: Iterable[StoredSchedule]) -> Label:
    """Return the label that a task takes on by reading the text of `schedules`."""
    label = CLEAN
    for schedule in schedules:
        label |= schedule.label or Label.unknown(HISTORY)
    return label


def zone_if_known(name: str | None) -> tzinfo | None:
    """Return a stored time zone. None stands for the machine's, which replaces an unknown zone."""
    try:
        return zone_named(name or LOCAL)
    except MalformedInput:  # the zone is not in this machine's database
        return None


def encode_label(label: Label | None) -> str | None:
    return None if label is None else json.dumps([sorted(label.outside), sorted(label.private)])


def insert(database: Database, schedule: StoredSchedule) -> int:
    """Store a schedule that has not run yet, in the caller's transaction. Return its number."""
    row = {
        "agent": schedule.agent,
        "name": schedule.name,
        "kind": schedule.kind,
        "rule": str(schedule.rule),
        "timezone": schedule.timezone,
        "text": schedule.text,
        "conversation": str(schedule.conversation),
        "creator": schedule.creator,
        "is_by_agent": schedule.is_by_agent,
        "is_silent": schedule.is_silent,
        "label": encode_label(schedule.label),
        "scope": None if schedule.scope is None else schedule.scope.encode(),
        "due_ms": schedule.due_ms,
        "task": schedule.task,
        "last_ms": schedule.last_ms,
        "planned_ms": schedule.plan.at_ms,
        "original_ms": schedule.plan.original_ms,
        "is_delay": isinstance(schedule.rule, Once) and schedule.rule.is_delay,
        "held": schedule.held,
        "typed_urls": schedule.typed_urls,
        "has_baseline": schedule.has_baseline,
    }
    columns = ", ".join(row)
    marks = ", ".join("?" for _ in row)
    sql = f"INSERT INTO stored_schedules ({columns}) VALUES ({marks}) RETURNING number"
    ((number,),) = database.rows(sql, tuple(row.values()))
    return int(number)


def select(
    database: Database,
    condition: str,
    *params: object,
    limit: int = -1,
    table: str = "stored_schedules",
) -> Iterator[StoredSchedule]:
    """Yield the schedules that meet an SQL condition, by due time. A `limit` of -1 means all."""
    sql = f"SELECT number, {COLUMN_NAMES} FROM {table} WHERE {condition}"
    names = ("number", *COLUMN_NAMES.split(", "))
    for values in database.rows(f"{sql} ORDER BY due_ms LIMIT {limit}", params):
        yield _decode(dict(zip(names, values, strict=True)))


def _decode(row: dict[str, Any]) -> StoredSchedule:
    """Convert the columns that need it. The others have the name and type of their field."""
    conversation = DeviceContext.parse(row["conversation"])
    assert conversation is not None, "`insert` wrote it"
    # A one-time rule has no time of its own in the row. If `due_ms` is NULL, that time has passed.
    once = Once(row["due_ms"] or 0, is_delay=bool(row.pop("is_delay")))
    plan = DuePlan(row.pop("planned_ms"), row.pop("original_ms"))
    label = row["label"]
    row.update(
        rule=once if row["rule"] == "once" else parse_repeating(row["rule"]),
        conversation=conversation,
        is_by_agent=bool(row["is_by_agent"]),
        is_silent=bool(row["is_silent"]),
        label=None if label is None else Label(*map(frozenset, json.loads(label))),
        scope=None if row["scope"] is None else Scope.decode(row["scope"]),
        has_baseline=None if row["has_baseline"] is None else bool(row["has_baseline"]),
    )
    return StoredSchedule(**row, plan=plan)

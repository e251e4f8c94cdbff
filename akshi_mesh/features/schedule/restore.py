"""Hold or skip the tasks that fell due after a backup, which the original node may have run.

Reminders are left alone, because a repeated reminder does less harm than a lost reminder.
"""

from collections.abc import Iterator
from contextlib import suppress

from akshi_mesh.features.schedule.due import occurrence_of
from akshi_mesh.features.schedule.listing import describe_held
from akshi_mesh.features.schedule.rows import select
from akshi_mesh.features.schedule.times import MACHINE_ZONE, parse_repeating
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import LOCAL, zone_named
from sync.storage.database import Database


def pass_over_due_tasks(database: Database, now_ms: int) -> list[str]:
    """Hold the one-time tasks, skip a run of the repeating ones, and return notes for the owner."""
    notes: list[str] = []
    skipped: list[str] = []
    with database.transaction():
        if database.has_table("stored_schedules"):
            database.execute(
                "UPDATE stored_schedules SET held = 'restore'"
                " WHERE rule = 'once' AND kind != 'remind' AND coalesce(due_ms, 0) <= ?"
                " AND held IN ('', 'clock')",
                (now_ms,),
            )
            skipped += _skip_stored(database, now_ms)
            notes += describe_held(database)
            sql = "SELECT count(*) FROM stored_schedules WHERE kind = 'remind' AND due_ms <= ?"
            if count := database.value(sql, (now_ms,)):
                notes.append(f"reminders that fell due after the backup will arrive again: {count}")
        if database.has_table("schedules"):
            skipped += _skip_configured(database, now_ms)
    return notes + [
        f"schedule {schedule_id} continues at its next time, because it may have run after the "
        f"backup; to run it now: akshi-node schedule run {schedule_id}"
        for schedule_id in skipped
    ]


def _skip_stored(database: Database, now_ms: int) -> Iterator[str]:
    due = "rule != 'once' AND kind != 'remind' AND due_ms <= ?"
    for schedule in list(select(database, due, now_ms)):
        missed = occurrence_of(schedule.rule, schedule.due_ms or 0, now_ms, schedule.zone)
        if missed.next_ms is None:  # its last run is held, like a one-time task
            sql = "UPDATE stored_schedules SET held = 'restore' WHERE number = ?"
            database.execute(sql, (schedule.number,))
            continue
        database.execute(
            "UPDATE stored_schedules SET due_ms = ?, planned_ms = ?, original_ms = NULL"
            " WHERE number = ?",
            (missed.next_ms, missed.done_ms, schedule.number),
        )
        yield schedule.id


def _skip_configured(database: Database, now_ms: int) -> Iterator[str]:
    sql = "SELECT agent, rule, done_ms FROM schedules WHERE rule NOT LIKE 'on journal %'"
    for schedule_id, rule, done_ms in database.rows(sql):
        text, _, timezone = rule.removesuffix(")").partition(" (")  # as `ScheduleConfig` prints it
        times = parse_repeating(text)
        zone = None
        with suppress(MalformedInput):  # this machine lacks the zone, which `config check` reports
            zone = zone_named(timezone or LOCAL)
        due_ms = times.after(done_ms, zone or MACHINE_ZONE)
        if due_ms is not None and due_ms <= now_ms:
            database.execute(
                "UPDATE schedules SET done_ms = ?, original_ms = NULL WHERE agent = ?",
                (occurrence_of(times, due_ms, now_ms, zone).done_ms, schedule_id),
            )
            yield schedule_id

"""Hold or skip the tasks that fell due after a backup, which the original node may have run.

A *held* task does not start until the owner runs it. Reminders are left alone, because a repeated
reminder does less harm than a lost reminder.
"""

from dataclasses import replace
from typing import Final

from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.due import occurrence_of
from akshi_mesh.features.schedule.listing import describe_held
from akshi_mesh.features.schedule.rows import CLOCK_SKIPPED, RESTORED, select, zone_if_known
from sync.journal.consumers import Consumer, JournalConsumers
from sync.journal.tables.handled import has_consumer_tables
from sync.storage.database import Database

# A row means that node.db has lost consumers, so those that seem new at the next start are not.
SCHEMA: Final = ("CREATE TABLE IF NOT EXISTS consumers_lost (id INTEGER PRIMARY KEY) STRICT",)


def pass_over_due_tasks(database: Database, now_ms: int) -> list[str]:
    """Hold the one-time tasks, skip a run of the repeating ones, and return notes for the owner."""
    notes: list[str] = []
    skipped: list[str] = []
    with database.transaction():
        if database.has_table("stored_schedules"):
            _hold_one_time_tasks(database, now_ms)
            skipped += _skip_stored(database, now_ms)
            notes += describe_held(database)
            sql = "SELECT count(*) FROM stored_schedules WHERE kind = 'remind' AND due_ms <= ?"
            if count := database.value(sql, (now_ms,)):
                notes.append(f"reminders that fell due after the backup will arrive again: {count}")
        if database.has_table("schedules"):
            skipped += _skip_configured(database, now_ms)
        notes += hold_consumers(database, now_ms)
    return notes + [
        f"schedule {schedule_id} continues at its next time, because it may have run after the "
        f"backup; to run it now: akshi-node schedule run {schedule_id}"
        for schedule_id in skipped
    ]


def hold_consumers(database: Database, now_ms: int) -> list[str]:
    """Make each consumer wait for the owner, in the caller's transaction, and return notes."""
    consumers = JournalConsumers(database)
    held = consumers.all() if has_consumer_tables(database) else []
    for consumer in held:
        consumers.save(replace(consumer, is_restored=True, restored_ms=now_ms))
    return list(map(describe_restored, held))


def note_lost_consumers(database: Database) -> None:
    """Make the consumers that the node's start creates wait, as they may have run before."""
    with database.transaction():
        database.execute("REPLACE INTO consumers_lost VALUES (1)")


def describe_restored(consumer: Consumer) -> str:
    return (
        f"consumer {consumer.schedule} waits after a restore or repair, because entries of journal "
        f"{consumer.journal} may be handled again; to continue: akshi-node schedule run "
        f"{consumer.schedule}"
    )


def _hold_one_time_tasks(database: Database, now_ms: int) -> None:
    # A one-time task only loses its due time if it cannot start when that time comes, for example
    # because its agent was removed. It is then overdue, and the original node may have resumed it.
    #
    # CLOCK_SKIPPED is replaced, because that hold ends if the clock goes back. Any other hold must
    # stay: a task from another device's copy, in particular, still needs the owner's approval.
    database.execute(
        "UPDATE stored_schedules SET held = ? WHERE rule = 'once' AND kind != 'remind'"
        " AND (due_ms IS NULL OR due_ms <= ?) AND held IN ('', ?)",
        (RESTORED, now_ms, CLOCK_SKIPPED),
    )


def _skip_stored(database: Database, now_ms: int) -> list[str]:
    """Advance the overdue repeating tasks in the database, and return their IDs."""
    skipped = []
    is_overdue = "rule != 'once' AND kind != 'remind' AND due_ms <= ?"
    for schedule in list(select(database, is_overdue, now_ms)):
        assert schedule.due_ms is not None, "it is overdue"
        missed = occurrence_of(schedule.rule, schedule.due_ms, now_ms, schedule.zone)
        if missed.next_ms is None:  # its last run is held, like a one-time task
            sql = "UPDATE stored_schedules SET held = ? WHERE number = ?"
            database.execute(sql, (RESTORED, schedule.number))
            continue
        database.execute(
            "UPDATE stored_schedules SET due_ms = ?, planned_ms = ?, original_ms = NULL"
            " WHERE number = ?",
            (missed.next_ms, missed.done_ms, schedule.number),
        )
        skipped.append(schedule.id)
    return skipped


def _skip_configured(database: Database, now_ms: int) -> list[str]:
    """Advance the overdue schedules of runtime.toml, and return their IDs."""
    skipped = []
    for schedule_id, trigger, done_ms in database.rows(
        "SELECT agent, rule, done_ms FROM schedules"
    ):
        times, timezone = ScheduleConfig.parse_trigger(trigger)
        if times is None:
            continue
        zone = zone_if_known(timezone)
        due_ms = times.after(done_ms, zone)
        if due_ms is not None and due_ms <= now_ms:
            database.execute(
                "UPDATE schedules SET done_ms = ?, original_ms = NULL WHERE agent = ?",
                (occurrence_of(times, due_ms, now_ms, zone).done_ms, schedule_id),
            )
            skipped.append(schedule_id)
    return skipped

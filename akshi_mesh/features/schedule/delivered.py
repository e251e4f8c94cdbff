"""Keep reminders for a month after their last delivery, in case a wrong clock made it early.

Suppose that the clock is ten days ahead, so that next week's reminder is delivered today. Once the
clock is corrected, that delivery lies in the future. `follow_clock` then copies the reminder back
to `stored_schedules`, and it is delivered again at the right time.

Deleting a conversation deletes its delivered reminders, through a trigger in `rows.py`.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.features.schedule.clock import GAP_MS
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.rows import COLUMN_NAMES, StoredSchedule, select
from sync.clock import CORRECTION_MS
from sync.storage.database import Database

# Selects the reminders to restore at the time ?1: those whose due time and delivery (`last_ms`) are
# both in the future. `planned_ms` excludes two kinds that were also created under the wrong clock.
# A delay such as "in 20 minutes" had the right length anyway. A date that was chosen while the
# clock was over a month ahead is probably not the date that the owner meant.
_EARLY: Final = f"""
SELECT number, agent, name FROM delivered_reminders
WHERE due_ms > ?1 AND last_ms > ?1 + {CORRECTION_MS}
    AND planned_ms <= ?1 + iif(is_delay, 0, {GAP_MS})
    AND number NOT IN (SELECT number FROM stored_schedules)
"""  # noqa: S608 - constants
_KEEP: Final = f"""
REPLACE INTO delivered_reminders (key, number, {COLUMN_NAMES})
SELECT ?, number, {COLUMN_NAMES} FROM stored_schedules WHERE number = ?
"""  # noqa: S608 - a constant
_RESTORE: Final = f"""
INSERT INTO stored_schedules SELECT number, {COLUMN_NAMES} FROM delivered_reminders WHERE number = ?
"""  # noqa: S608 - a constant


@dataclass(frozen=True, slots=True)
class DeliveredReminders:
    """The table `delivered_reminders`. Call its methods in a transaction."""

    database: Database

    def keep(self, reminder: StoredSchedule, conversation_key: bytes) -> None:
        """Move a reminder here from `stored_schedules`."""
        self.database.execute(_KEEP, (conversation_key, reminder.number))
        self.database.execute("DELETE FROM stored_schedules WHERE number = ?", (reminder.number,))

    def since(self, agent: str, since_ms: int, *, limit: int) -> list[StoredSchedule]:
        """Return an agent's reminders that were delivered after `since_ms`, and are not pending."""
        recent = "agent = ? AND last_ms > ? AND number NOT IN (SELECT number FROM stored_schedules)"
        table = "delivered_reminders"
        reminders = select(self.database, recent, agent, since_ms, limit=limit, table=table)
        # A repeating reminder that has ended is returned as a one-time reminder, so that moving it
        # snoozes it once.
        return [replace(item, rule=Once(item.due_ms or 0)) for item in reminders]

    def follow_clock(self, now_ms: int, unused_name: Callable[[str, str], str]) -> None:
        """Restore the reminders that were delivered early, after the clock jumped to `now_ms`.

        `unused_name(agent, name)` returns a free name, in case a newer schedule now has `name`.
        """
        # If the clock was only behind for a while, take back the reminders that were restored then.
        self.database.execute(
            "DELETE FROM stored_schedules"
            " WHERE number IN (SELECT number FROM delivered_reminders WHERE last_ms <= ?)",
            (now_ms,),
        )
        for number, agent, name in self.database.rows(_EARLY, (now_ms,)):
            rename = "UPDATE delivered_reminders SET name = ? WHERE number = ?"
            self.database.execute(rename, (unused_name(agent, name), number))
            self.database.execute(_RESTORE, (number,))
            mark_unsent = "UPDATE stored_schedules SET last_ms = NULL WHERE number = ?"
            self.database.execute(mark_unsent, (number,))

    def forget(self, reminder: StoredSchedule) -> None:
        """Delete a reminder, so that it cannot be restored."""
        sql = "DELETE FROM delivered_reminders WHERE number = ?"
        self.database.execute(sql, (reminder.number,))

    def forget_of_agent(self, agent: str) -> None:
        self.database.execute("DELETE FROM delivered_reminders WHERE agent = ?", (agent,))

    def forget_created_by(self, device: bytes) -> None:
        self.database.execute("DELETE FROM delivered_reminders WHERE creator = ?", (device,))

    def pass_on(self, creator: bytes, new_creator: bytes) -> None:
        """Transfer a retired device's reminders to the node `new_creator`."""
        sql = "UPDATE delivered_reminders SET creator = ? WHERE creator = ?"
        self.database.execute(sql, (new_creator, creator))

    def forget_old(self, now_ms: int) -> None:
        """Delete the reminders that were delivered over a month ago."""
        sql = "DELETE FROM delivered_reminders WHERE last_ms < ?"
        self.database.execute(sql, (now_ms - GAP_MS,))

    def is_empty(self) -> bool:
        return self.database.value("SELECT 1 FROM delivered_reminders LIMIT 1") is None

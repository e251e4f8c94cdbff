"""Choose the tools for reminders and schedules. `reminders.py` implements them."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from akshi_assistant.tools import release_0_6, reminders
from akshi_assistant.tools.base import Tool

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants
else:  # earlier releases had the names of `release_0_6` in this module
    __getattr__ = partial(getattr, release_0_6)

# A model may still call the older tools, for example if it sees them in a conversation's history.
_UNLISTED = tuple(replace(tool, is_listed=False) for tool in release_0_6.SCHEDULE_TOOLS)


def tools(grants: "Grants") -> list[Tool]:
    """Return the schedule tools, if the task may use schedules."""
    if grants.profile.has_legacy_tools:
        return list(release_0_6.SCHEDULE_TOOLS) if grants.has_schedules else []
    if grants.has_schedules:
        return [*reminders.TOOLS, *_UNLISTED]
    return [reminders.STOP_WATCHING] if grants.is_watcher else []

"""Choose the tools for reminders and schedules. `reminders.py` implements them."""

# ruff: noqa: F401  # some names are imported only because earlier releases had them here
from dataclasses import replace
from typing import TYPE_CHECKING, Literal

from akshi_assistant.node import call_node
from akshi_assistant.tools import release_0_6, reminders
from akshi_assistant.tools.base import Tool, tool_of
from akshi_assistant.tools.release_0_6 import cancel_schedule, list_schedules, schedule
from akshi_values import Json

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

# A model may still call the older tools, for example if it sees them in a conversation's history.
_UNLISTED = tuple(replace(tool, is_listed=False) for tool in release_0_6.SCHEDULE_TOOLS)


def tools(grants: "Grants") -> list[Tool]:
    """Return the schedule tools, if the task may use schedules."""
    if grants.profile.has_legacy_tools:
        return list(release_0_6.SCHEDULE_TOOLS) if grants.has_schedules else []
    if grants.has_schedules:
        return [*reminders.TOOLS, *_UNLISTED]
    return [reminders.STOP_WATCHING] if grants.is_watcher else []

"""Choose the tools for reminders and schedules.

`reminders.py` implements them, or `release_0_6.py` for an assistant without an edition.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from akshi_assistant.tools import release_0_6, reminders
from akshi_assistant.tools.base import Tool

# isort: split
# These names are unused here, but agents written for earlier releases may import them.
from typing import Literal  # noqa: F401

from akshi_assistant.node import call_node  # noqa: F401
from akshi_assistant.tools.base import tool_of  # noqa: F401
from akshi_assistant.tools.release_0_6 import (  # noqa: F401
    cancel_schedule,
    list_schedules,
    schedule,
)
from akshi_values import Json  # noqa: F401

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

# A model may still call the older tools, for example if it sees them in a conversation's history.
_UNLISTED = tuple(replace(tool, is_listed=False) for tool in release_0_6.SCHEDULE_TOOLS)


def tools(grants: "Grants") -> list[Tool]:
    """Return the schedule tools that the task may use. A watcher's run may only pause itself."""
    if grants.profile.has_legacy_tools:
        return list(release_0_6.SCHEDULE_TOOLS) if grants.has_schedules else []
    if grants.has_schedules:
        return [*reminders.TOOLS, *_UNLISTED]
    return [reminders.STOP_WATCHING] if grants.is_watcher else []

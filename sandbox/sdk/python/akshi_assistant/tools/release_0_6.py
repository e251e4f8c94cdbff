"""The tools and prompts of release 0.6, which an assistant without an edition keeps.

This module is frozen: change it only to correct a wrong result or to close a leak. What it imports
from `listing`, `pages`, `pagination` and `research` is shared with later editions, and must keep
giving these tools the same results.

The docstrings of the tool functions are sent to the model.
"""

import json
from typing import TYPE_CHECKING, Literal

from akshi_assistant.files.names import absolute
from akshi_assistant.files.pagination import document_part
from akshi_assistant.node import call_node
from akshi_assistant.tools.base import Tool, tool_of
from akshi_assistant.tools.listing import listing_tool
from akshi_assistant.tools.pages import PageReader, page_tools
from akshi_assistant.tools.research import research_tool
from akshi_values import Json

# isort: split
# These names are unused here, but existing agents may import them.
from akshi_assistant.files.pagination import PART_CHARS, text_part  # noqa: F401
from akshi_assistant.tools.base import AGENT_TIMEOUT_MS, NotCalled, Result  # noqa: F401
from akshi_assistant.tools.listing import LISTED_MAX, list_files  # noqa: F401
from akshi_assistant.tools.pages import (  # noqa: F401
    HOSTS_SHOWN_MAX,
    checked_url,
    file_of,
    sendable,
)
from akshi_assistant.tools.research import SOURCES_HEADING  # noqa: F401
from akshi_schema import object_schema, problem_in  # noqa: F401
from akshi_values import Document, Response  # noqa: F401

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

_RESEARCH = (
    "Research a question on the web. Prefer this to read_page. Any website may see the question: "
    "make it short and self-contained, without private details. Cite the sources in your answer."
)
_NODE_FUNCTION_OF_KIND = {"remind": "add-reminder", "run": "add-run", "watch": "add-watcher"}


# --- files ----------------------------------------------------------------------------------------


def file_tools(grants: "Grants") -> list[Tool]:
    """Return `list_files` and `read_file`, if the task may read a folder."""
    return [listing_tool(grants), _READ_FILE] if grants.folders else []


def read_file(path: str, part: int = 1) -> str:
    """Read a text, PDF or office file."""
    return document_part(absolute(path), part)


_READ_FILE = tool_of(read_file, title=lambda arguments: f"read {arguments['path']}")


# --- the web --------------------------------------------------------------------------------------


def web_tools(grants: "Grants") -> list[Tool]:
    """Return `read_page` and `research`, if the task may use them."""
    offered = page_tools(grants, _READ_PAGE, PageReader())
    if grants.research:
        offered.append(research_tool(grants, _RESEARCH))
    return offered


_READ_PAGE = PageReader().tool()  # the template for `page_tools`


# --- schedules ------------------------------------------------------------------------------------


def schedule(
    text: str, when: str, kind: Literal["remind", "run", "watch"] = "remind", timezone: str = ""
) -> str:
    """Later, send `text` (remind), do it and report (run), or report only news (watch).
    when: in 20m | friday 9:00 | 2027-03-01 18:30 | every 2h | cron 0 7 * * *
    """
    body = json.dumps({"text": text, "when": when, "timezone": timezone})
    return str(call_node(_NODE_FUNCTION_OF_KIND[kind], body))


def list_schedules() -> str:
    """Get the time and the schedules."""
    return str(call_node("list-schedules", ""))


def cancel_schedule(id: str) -> str:
    """Cancel a schedule."""
    return str(call_node("cancel-schedule", id))


def _schedule_title(arguments: Json) -> str:
    what = "set a reminder" if arguments.get("kind", "remind") == "remind" else "scheduled a task"
    return f"{what} ({arguments['when']})"


SCHEDULE_TOOLS = (
    tool_of(schedule, title=_schedule_title, is_atomic=True),
    tool_of(list_schedules, title=lambda _: "listed the schedules"),
    tool_of(
        cancel_schedule,
        title=lambda arguments: f"canceled schedule {arguments['id']}",
        is_atomic=True,
    ),
)


# --- the built-in assistant's date and memory -----------------------------------------------------


def date() -> str:
    """Return the system prompt's paragraph about today's date and the time zone."""
    return str(call_node("date", ""))


def facts() -> str:
    """Return the system prompt's paragraph with the facts that are stored for this sender."""
    lines = [f"- {fact}" for fact in call_node("recall", "")] or ["(none yet)"]
    return "\n".join(["Facts that you remember from conversations with this user:", *lines])


def memory_tools() -> list[Tool]:
    """Return `remember` and `forget`."""
    return [
        tool_of(remember, title=lambda _: "remembered a fact", is_atomic=True),
        tool_of(forget, title=lambda _: "forgot a fact", is_atomic=True),
    ]


def remember(fact: str) -> None:
    """Store one short, self-contained fact for later conversations with this user.

    Use it when the user asks you to remember something, or states a lasting preference.
    """
    call_node("remember", fact)


def forget(fact: str) -> None:
    """Delete a remembered fact that is wrong, outdated or unwanted. Pass its exact text."""
    call_node("forget", fact)

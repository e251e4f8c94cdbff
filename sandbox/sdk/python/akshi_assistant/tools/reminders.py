"""The tools for reminders, scheduled tasks and watchers.

The docstrings of the tool functions are sent to the model. They contain no example values, because
small models copy them. The node's functions are specified in docs/spec/schedules.md.
"""

import json
import re
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

from akshi_assistant.node import call_node
from akshi_assistant.tools.base import NotCalled, Tool, tool_of
from akshi_attachments import marked
from akshi_values import Fault

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

_When = Annotated[
    str,
    "the user's words in English, with 'every' if it repeats, any end, and a 24-hour clock. Do not "
    "calculate a date.",
]
_NewTime = Annotated[str, "the new time, in the user's words in English"]
_Subject = Annotated[str, "what it is about"]
_IN_ENGLISH = "Translate the time into English."
# A watcher's URL is stored in its text, on a line that starts with this prefix.
# sandbox/builtin/assistant/watched_page.py reads it back. Stored watchers depend on the wording.
WATCHED_PAGE = "Only when this page changes: "


def tools(grants: Grants) -> list[Tool]:
    """Return the schedule tools that the task may use. A watcher's run may only pause itself."""
    if grants.has_schedules:
        return list(TOOLS)
    return [STOP_WATCHING] if grants.is_watcher else []


def set_reminder(text: str, when: _When) -> str:
    """Create a new reminder, once or repeating."""
    return _add("add-reminder", text, when)


def schedule_task(task: Annotated[str, "the whole instruction, with any URL"], when: str) -> str:
    """Do a task later or regularly, such as a briefing, and send the user the result."""
    return _add("add-run", task, when)


def watch(
    task: Annotated[str, "what to check, with any URL"],
    how_often: str,
    condition: Annotated[str, "when to tell the user"] = "",
    news_only: Annotated[bool | None, "true if only later changes matter"] = None,
    page: Annotated[str, "the URL, if the result depends on that one page alone"] = "",
) -> str:
    """Check something regularly, and tell the user only when it changes or meets a condition."""
    if condition.strip():
        task = f"{task}\nTell me only if: {condition}"
    if page.strip():
        task = f"{task}\n{WATCHED_PAGE}{page.strip()}"
    # Models write "2h" for "every 2h". A cron expression also starts with a digit, but has a "*".
    is_duration = how_often.strip()[:1].isdecimal() and not re.search(r"\*|every|each", how_often)
    when = f"every {how_often}" if is_duration else how_often
    # With a baseline, the first run may post the current state silently, since it is not news.
    has_baseline = news_only
    if has_baseline is None:
        has_baseline = not condition.strip()
    return _add("add-watcher", task, when, baseline=has_baseline)


def list_reminders() -> str:
    """Show the user's reminders, scheduled tasks and watchers, if they ask for them."""
    return _call("show-schedules", "")


def cancel_reminder(word: _Subject) -> str:
    """Cancel a reminder: delete or stop it. Also for tasks and watchers."""
    return _call("cancel-match", _body(words=word))


def move_reminder(word: _Subject, when: _NewTime) -> str:
    """Change the time of an existing reminder or task: move, postpone or snooze it."""
    advice = f"{_IN_ENGLISH} To cancel, use cancel_reminder"
    return _call("move-match", _body(words=word, when=when), advice)


def set_time_zone(zone: str) -> str:
    """Set the user's time zone, by its IANA name."""
    return _call("set-time-zone", _body(zone=zone))


def stop_watching() -> str:
    """Pause this watcher, once what the user was waiting for has happened."""
    return _call("pause-watcher", "")


def _add(function: str, text: str, when: str, **options: bool) -> str:
    """Create a schedule with the node's `function`, and return a brief confirmation."""
    return _call(function, _body(text=text, when=when, result="brief", **options), _IN_ENGLISH)


def _body(**fields: object) -> str:
    """Encode a request, opting in to the rules under "Conversational calls" in the spec."""
    return json.dumps({**fields, "conversational": True})


def _call(function: str, body: str, advice: str = "") -> str:
    """Call the node, and return its message, followed by any stored text marked as untrusted.

    `advice` follows the reason if the node refuses the arguments.
    """
    try:
        result = call_node(function, body)
    except Fault as fault:
        if fault.code == "invalid":  # the reason quotes nothing but the model's own arguments
            raise NotCalled(f"{fault.why.rstrip('.')}. {advice}".rstrip(". ")) from fault
        raise
    if isinstance(result, str):
        return result
    stored = f"\n{marked('schedules', result['stored'])}" if result["stored"] else ""
    return f"{result['text']}{stored}"


def _tool(function: Callable[..., str], title: str) -> Tool:
    """Build a tool. `title` is a format string that may use the names of its arguments."""
    tool = tool_of(function, title=title.format_map, is_atomic=True)
    return replace(tool, is_trusted=True)  # `_call` marks the untrusted text itself


def _deferred(tool: Tool) -> Tool:
    """Make a tool wait for the reply's other calls, one of which may set the time zone."""
    # If a call returns a function, the assistant runs it once all calls of the reply have started.
    return replace(tool, call=lambda arguments: lambda: str(tool.call(arguments)))


TOOLS = (
    _deferred(_tool(set_reminder, "set a reminder ({when})")),
    _deferred(_tool(schedule_task, "scheduled a task ({when})")),
    _deferred(_tool(watch, "scheduled a watcher ({how_often})")),
    _deferred(_tool(list_reminders, "listed the schedules")),
    _deferred(_tool(cancel_reminder, "canceled a reminder ({word})")),
    _deferred(_tool(move_reminder, "moved a reminder ({word})")),
    _tool(set_time_zone, "set the time zone ({zone})"),
)
STOP_WATCHING = _tool(stop_watching, "paused its watcher")

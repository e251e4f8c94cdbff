"""Talks with you, and uses the tools that you give it."""

import akshi
from akshi_assistant import tool_of
from akshi_assistant.tools.grants import Grants

from sandbox.builtin.assistant import settings
from sandbox.builtin.assistant.watched_page import WatchedPage

PYTHON_MS = 300_000  # timeout for one run, including queueing and the first start
TURNS_MAX = 250  # without `long_jobs`
UNLIMITED = 1 << 62
_LIFT_LIMIT = "set long_jobs = true for this agent in runtime.toml"
# The SDK's remedies name arguments of `Assistant`, which the owner of this agent cannot change.
_REMEDIES = {
    "max_tokens": _LIFT_LIMIT,
    "max_turns": _LIFT_LIMIT,
    "max_stalled_turns": "the model repeats itself; use a larger model",
}
# This wording, like that of the tools, was tuned with `make bench-models`.
_ABOUT = """\
You run in Akshi, whose chat has the commands /new, /status, /cost, /reminders, /memory and /undo. \
Approval rules are in its dashboard. A new conversation needs fewer approvals.

Answer knowledge questions, translate and write by yourself. For anything else, you have access \
through your tools: call one without asking first. Never claim an action that no tool has done."""


def run_python(code: str) -> str:
    """Run a Python program, only for a hard calculation. It has no files and no network."""
    # The code runs in a separate agent so that it does not get the assistant's permissions.
    sent = akshi.a2a.send(settings.PYTHON, code)
    ended = akshi.a2a.wait([sent], PYTHON_MS)
    if ended is None or ended.question is not None:
        akshi.a2a.cancel(sent)
        return "The program did not end. Nobody can give it input."
    return ended.text if ended.completed else f"The program was stopped: {ended.why}"


_RUN_PYTHON = tool_of(run_python, title=lambda _: "ran Python")


def _grants() -> Grants:
    if not (settings.GRANT_TOOLS or settings.MEMORY):
        return Grants()
    grants = Grants.of_task()
    if settings.GRANT_TOOLS:
        return grants
    return Grants(is_owner=grants.is_owner, has_memory=grants.has_memory)


def _mcp_servers() -> list[str]:
    try:
        return [server["name"] for server in akshi.mcp.list_tools("*")[0]]
    except akshi.Fault:  # the sender may not use tools here
        return []


def answer(task: akshi.Task) -> str:
    servers = _mcp_servers()
    tools = [_RUN_PYTHON] if settings.PYTHON else []
    grants = _grants()
    tools += grants.tools()
    page = WatchedPage(task, tools) if grants.is_watcher else None
    if page and page.is_unchanged:
        return page.digest_suffix()
    notes = ""
    for name in servers:
        try:
            tools += akshi.mcp.tools(name).tools()
        except akshi.Fault as fault:  # The server is down, or this sender may not use it.
            if fault.code == "cancelled":
                raise
            notes += f"\n\nWithout the tools of {name}: {fault.why}"
    # A job may take hundreds of steps; a model that only repeats itself is stopped early.
    assistant = akshi.Assistant(
        f"{settings.INSTRUCTIONS}\n\n{_ABOUT}",
        tools=tools,
        model=settings.MODEL,
        max_turns=UNLIMITED if settings.LONG_JOBS else TURNS_MAX,
        max_tokens=UNLIMITED if settings.LONG_JOBS else None,
        max_stalled_turns=10,
        tool_history=True,
        summarize=settings.SUMMARIZE,
        steps=settings.SHOW_STEPS,
        earlier_images=True,
        optional_images=True,
    )
    try:
        text = str(assistant.run(page.task if page else task))
    except akshi.Unfinished as unfinished:
        if unfinished.limit not in _REMEDIES:
            raise
        why = f"the assistant has no answer after {unfinished.used}: {_REMEDIES[unfinished.limit]}"
        raise akshi.Unfinished(why) from unfinished
    notes = f"{grants.missing_sources(text)}{notes}"
    notes += page.digest_suffix(text + notes) if page else ""
    if notes:
        akshi.task.write(notes)
    return text + notes

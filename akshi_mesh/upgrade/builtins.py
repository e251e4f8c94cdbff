"""Upgrade the built-in agents, whose labels, switches and tools have new defaults."""

from collections.abc import Iterator
from typing import Final

from akshi_mesh.features.agents.changes.rights import add_labels
from akshi_mesh.upgrade.agent_edit import AgentEdit
from akshi_mesh.upgrade.old_agents import OldAgent

# Otherwise the model would gain tools, spend more tokens, and show its steps to peers.
_SWITCHES_OFF: Final[dict[str, object]] = {
    "grant_tools": False,
    "long_jobs": False,
    "show_steps": False,
    "summarize": False,
    "timezone": "",
}
_FILE_TOOLS: Final = ("find_files", "send_file", "total_table")
_NOTE_TOOLS: Final = ("append_note", "edit_note", "keep_file")
_SCHEDULE_TOOLS: Final = (
    "set_reminder",
    "schedule_task",
    "watch",
    "list_reminders",
    "cancel_reminder",
    "move_reminder",
    "set_time_zone",
    "stop_watching",
)


def upgrade(agent: AgentEdit, old: OldAgent) -> None:
    builtin = agent.get("builtin")
    has_edition = old.had_edition or "edition" in agent.table
    if builtin in ("documents", "research"):
        agent.add({"labels": False}, why="it still runs without labels")
    if builtin == "research" and not has_edition:
        agent.say("its read_page tool now shows links and follows redirects")
    if "source" in agent.table and "command" not in agent.table:
        _name_granted_tools(agent)
    if builtin != "assistant":
        return
    agent.add(_SWITCHES_OFF, why="these stay off")
    if agent.get("labels") is None:
        add_labels(agent.edit, agent.name)
        agent.say(
            "turned labels on, so it asks before private data leaves; to turn them off, write "
            "labels = false"
        )
    if not has_edition:
        _name_new_behavior(agent)


def _name_new_behavior(agent: AgentEdit) -> None:
    """Say what changes for an assistant that behaved as in release 0.6."""
    tools = list(_new_tools(agent)) if agent.get("grant_tools") else []
    if agent.get("memory"):
        tools.append("recall")
    if tools:
        agent.say(f"has new tools for what it was granted: {', '.join(tools)}")
    if exemptions := list(_new_exemptions(agent)):
        agent.say(f"no longer asks for approval of {'; or of '.join(exemptions)}")
    if agent.get("memory"):
        agent.say(
            "its private facts are now left out of its prompts; to choose what it always knows, "
            "run: akshi-node memory review"
        )
    if agent.get("timezone"):
        agent.say("its watchers now stay quiet until their condition is met")
    agent.say("a tool call that its model writes as text now counts as a call")


def _name_granted_tools(agent: AgentEdit) -> None:
    """Say what changes for the owner's Python agent, if its code uses the assistant's tools."""
    if agent.get("capabilities.inference"):
        tools = [
            *_new_tools(agent),
            *(["remember", "forget", "recall"] if agent.get("memory") else []),
        ]
        agent.say(
            f"if its code calls granted_tools(), that now includes {', '.join(tools)}; if it "
            "passes edition=, remove that argument"
        )


def _new_tools(agent: AgentEdit) -> Iterator[str]:
    has_documents = any(pin.get("documents") for pin in agent.get("peers.pinned") or ())
    if agent.get("filesystem.allowed") or has_documents:
        yield from _FILE_TOOLS
    yield "send_draft"
    if agent.get("filesystem.writable"):
        yield from _NOTE_TOOLS
    if agent.get("timezone"):
        yield from _SCHEDULE_TOOLS


def _new_exemptions(agent: AgentEdit) -> Iterator[str]:
    if agent.get("filesystem.writable"):
        yield "small edits to notes in your own words"
    if agent.get("timezone"):
        yield "reading, in a new schedule's runs, the URLs that you typed for that schedule"
    yield "questions to those of your documents agents that you grant it from now on"

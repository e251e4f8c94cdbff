"""Turn an agent's grants into tools for its model.

    helper = akshi.Assistant("You help with paperwork.", tools=[akshi.granted_tools()])

The node reports which grants the task's sender may use too, so a peer that may only chat gets no
tools. Each module in `FAMILIES` builds the tools for one kind of grant. Tool descriptions are short
because they are part of every prompt, and local models have small context windows.
"""

from dataclasses import dataclass, field, fields, replace

from akshi_assistant.node import call_node
from akshi_assistant.tools import agents, files, memory, notes, recall, reminders, skills, web
from akshi_assistant.tools.base import Tool
from akshi_assistant.tools.research import SOURCES_HEADING
from akshi_values import Json

# Each module has a function `tools(grants)`, which makes no host calls. It should build its tools
# at import time where it can: imports run once per agent, but `tools` delays every first token.
FAMILIES = (files, notes, web, agents, reminders, skills, memory, recall)


@dataclass(frozen=True)
class Grants:
    """What both the agent and the sender of the current task may use.

    Attributes:
        is_owner: Whether the owner sent the task, from this node or another of their devices.
        folders: The readable directories, such as "/notes".
        hosts: The URL prefixes that may be read, such as "https://example.org".
        has_web: Whether any public web page may be read.
        has_schedules: Whether reminders and schedules may be set.
        is_watcher: Whether the task is the run of a watcher, and may pause it.
        research: The address of the agent that researches on the web, or "".
        skills: The descriptions of the skills that the owner added, by name.
        sources: The URLs that this task's research has cited so far.
        agents: The pinned descriptions of the agents that may be asked, by address or pattern.
        has_memory: Whether facts may be remembered across conversations.
        writable: The folders in which notes may be written.
        documents: The addresses of the owner's documents agents among `agents`.
        has_documents_rules: Whether each of those may be asked without approval after private data.
        has_offers: Whether the node may offer a call that needs no approval; see `offers.py`.
        has_late_question: Whether an agent that an earlier turn asked is waiting for a reply.
    """

    is_owner: bool = False
    folders: list[str] = field(default_factory=list)
    hosts: list[str] = field(default_factory=list)
    has_web: bool = False
    has_schedules: bool = False
    research: str = ""
    skills: dict[str, str] = field(default_factory=dict)
    sources: list[str] = field(default_factory=list)
    agents: dict[str, str] = field(default_factory=dict)
    writable: list[str] = field(default_factory=list)
    is_watcher: bool = False
    documents: list[str] = field(default_factory=list)
    has_memory: bool = False
    has_documents_rules: bool = False
    has_offers: bool = False
    has_late_question: bool = False

    @classmethod
    def of_task(cls) -> Grants:
        """Ask the node for the grants of the current task."""
        answer: Json = call_node("grants")
        known = {member.name for member in fields(cls)}  # a newer node may report more
        granted = {key: value for key, value in answer.items() if key in known}
        return cls(**granted)

    def tools(self) -> list[Tool]:
        """Return the tools for these grants."""
        return [_offered(tool) for family in FAMILIES for tool in family.tools(self)]

    def missing_sources(self, answer: str) -> str:
        """Return a list of the research's sources to append to `answer`, unless it cites one."""
        if not self.sources or any(url in answer for url in self.sources):
            return ""
        lines = [f"- {url}" for url in dict.fromkeys(self.sources)]
        return SOURCES_HEADING + "\n".join(lines)


def _offered(tool: Tool) -> Tool:
    """Mark a tool as optional, and drop a schema keyword that the tool enforces anyway."""
    schema = {key: value for key, value in tool.schema.items() if key != "additionalProperties"}
    return replace(tool, schema=schema, is_optional=True)

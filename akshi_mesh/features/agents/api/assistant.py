"""Operations that set up the built-in agents, and give an assistant the web and skills.

They are implemented in `akshi_mesh.assistant`. They are declared here because their names are
public, and because a client has no such package.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.installing import InstalledAgent
from akshi_mesh.features.agents.api.permissions import AskableAgent
from akshi_mesh.features.agents.api.timeouts import INSTALL_S
from akshi_mesh.features.agents.assistant_slot import AssistantChange, setup_of

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService, StoppedAgents


@dataclass(frozen=True, slots=True)
class AssistantSettings:
    """The settings of a built-in assistant. An empty string means the default."""

    instructions: str
    model: str
    python: bool
    memory: bool = False
    grant_tools: bool = False
    shared_memory: bool = False


@dataclass(frozen=True, slots=True)
class WebAccess:
    """What an agent may do on the public web.

    Attributes:
        enabled: whether it may read any public page.
        search: the search service of its research agent, or empty if it cannot research.
        research_agent: the name of that agent, or empty.
        missing_secret: the name of the service's API key, if that still has to be stored.
    """

    agent: str
    enabled: bool
    search: str
    research_agent: str
    missing_secret: str


@dataclass(frozen=True, slots=True)
class SkillInfo:
    """One of an agent's skills. `problem` says why it cannot be used, or is empty."""

    name: str
    description: str
    problem: str = ""


@dataclass(frozen=True, slots=True)
class FoundSkill:
    """A skill in a directory. `left_out` lists the files that the agent does not get."""

    name: str
    description: str
    digest: str
    has_scripts: bool
    left_out: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FoundSkills:
    """The skills in a directory.

    Attributes:
        problems: why each of the directory's other skills cannot be used.
        runs_scripts: whether the agent can run a skill's scripts, as a coding agent does.
    """

    skills: tuple[FoundSkill, ...]
    problems: tuple[str, ...]
    runs_scripts: bool


operations = Operations("agents")


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_builtin(
    agents: StoppedAgents,
    builtin: str,
    name: str,
    *,
    folders: Sequence[str] = (),
    budget: str | None = None,
    inherit: bool = False,
    labels: bool | None = None,
    approval_s: int | None = None,
    instructions: str | None = None,
    model: str | None = None,
    python: bool = False,
    memory: bool = False,
    timezone: str | None = None,
    notes: str | None = None,
) -> InstalledAgent:
    """Add a built-in agent, such as `documents`, with the permissions that it needs.

    The arguments from `instructions` on only apply to `assistant`; see `configure`. Its `memory` is
    shared by the owner's devices, and `notes` is a folder that it may read and write.
    """
    change = AssistantChange(
        instructions,
        model,
        python or None,
        memory=memory or None,
        shared_memory=memory or None,
        timezone=timezone,
        notes=notes,
    )
    return await agents.local.run(
        setup_of(agents.local).from_builtin,
        builtin,
        name,
        folders,
        budget,
        inherits=inherit,
        labels=labels,
        approval_s=approval_s,
        change=change,
    )


@operations.reads()
async def settings(agents: AgentService, name: str) -> AssistantSettings | None:
    """Return the settings of a built-in assistant, or None for any other agent."""
    from sandbox.builtin import ASSISTANT

    spec = agents.specs.get(name)
    if spec is None or spec.builtin != ASSISTANT:
        return None
    return setup_of(agents.local).settings_of(spec)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def configure(
    agents: StoppedAgents,
    name: str,
    *,
    instructions: str | None = None,
    model: str | None = None,
    python: bool | None = None,
    memory: bool | None = None,
    grant_tools: bool | None = None,
    shared_memory: bool | None = None,
    timezone: str | None = None,
) -> AssistantSettings:
    """Change a built-in assistant's instructions or model. An empty string restores the default.

    With `python`, the assistant can run code in the built-in `python` agent, which is added if
    necessary. With `memory`, it remembers facts across conversations; this turns on its labels.
    With `grant_tools`, its model gets tools for the folders, hosts and agents that it may use.
    With `shared_memory`, this node's user and the group's full devices have the same facts.
    `timezone` is an IANA name, or ``local``.
    """
    change = AssistantChange(
        instructions, model, python, memory, grant_tools, shared_memory, timezone
    )
    return await agents.local.run(setup_of(agents.local).configure, name, change)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def askable(agents: StoppedAgents, agent: str) -> list[AskableAgent]:
    """List the agents that an agent may ask, and the other agents on your devices."""
    from akshi_mesh.features.agents.changes import peers

    return await agents.local.run(peers.askable, agent)


@operations.reads(offline=True)
async def web(agents: StoppedAgents, agent: str) -> WebAccess:
    """Show whether an agent may read the public web, and which search service it uses."""
    return await agents.local.run(setup_of(agents.local).web_access, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_web(
    agents: StoppedAgents, agent: str, *, enabled: bool = True, search: str | None = None
) -> WebAccess:
    """Let an agent read any public web page, or take that away. Enabling it turns on its labels.

    `search` is the URL of a SearXNG instance, or ``brave``. The agent may then ask the built-in
    `research` agent, which is added if necessary. An empty string turns research off.
    """
    return await agents.local.run(
        setup_of(agents.local).set_web, agent, is_enabled=enabled, search=search
    )


@operations.reads(offline=True)
async def skills(agents: StoppedAgents, agent: str) -> list[SkillInfo]:
    """List the Agent Skills that were added to an agent."""
    return await agents.local.run(setup_of(agents.local).list_skills, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def preview_skills(agents: StoppedAgents, agent: str, path: str) -> FoundSkills:
    """Describe the skills that `add_skills` would add from the directory `path` on the node."""
    return await agents.local.run(setup_of(agents.local).preview_skills, agent, path)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_skills(
    agents: StoppedAgents, agent: str, path: str, *, digests: Sequence[str] = ()
) -> FoundSkills:
    """Copy and pin the skills in the directory `path`. The agent follows them as instructions.

    Pass the `digests` from `preview_skills` to refuse files that have changed since.
    """
    return await agents.local.run(setup_of(agents.local).add_skills, agent, path, digests)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def remove_skill(agents: StoppedAgents, agent: str, skill: str) -> list[SkillInfo]:
    """Remove one of an agent's skills, and return the others."""
    return await agents.local.run(setup_of(agents.local).remove_skill, agent, skill)

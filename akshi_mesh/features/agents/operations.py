"""Operations to inspect, control, add, update and remove a node's agents."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Literal

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import AgentInfo, Done
from akshi_mesh.errors import UsageError
from identity.keys import Did
from sandbox.rules.defaults import Defaults

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService, StoppedAgents

RELOAD_S = 180.0  # includes the time to compile a new component
LIBRARIES_S = 3_900.0  # longer than pip may take
INSTALL_S = 600.0  # a test run and a start, possibly queued behind another install
# The `why` of an agent that its owner has stopped.
HELD = "stopped by its owner"
# Approval timeout for agents added interactively; the user may be away.
PERSON_APPROVAL_S = 24 * 3_600
HELD_AT_START = "the node was started with --hold"


class DoesNotStart(BadRequest):
    """The agent in a package failed to start, so the installation or update was not applied."""

    def __init__(self, agent: str, version: str, *, why: str) -> None:
        super().__init__(f"{agent} {version} cannot start: {why}")
        self.why = why


class MountAdded(BadRequest):
    """An update was not applied, because the agent got a mounted folder after the preview."""


class LibrariesNotInstalled(BadRequest):
    """A package's libraries could not be installed. `why` has no URL or path of this machine."""

    def __init__(
        self, kind: Literal["unsupported", "too-large", "retry", "invalid"], why: str, hint: str
    ) -> None:
        super().__init__(why, hint=hint)
        self.kind = kind
        self.why = why


@dataclass(frozen=True, slots=True)
class AgentCaps:
    """The permissions of one agent.

    Attributes:
        capabilities: maps each granted capability to what it covers, such as hosts or directories.
        denied: the capabilities that are not granted.
        approval: when each capability requires approval.
        rates: the rate limit of each capability.
        budget: the spending limits; empty if the agent may not spend.
        workspace: the repository that is cloned for the agent, or empty.
    """

    name: str
    did: Did
    capabilities: dict[str, list[str]]
    denied: list[str]
    approval: dict[str, str]
    rates: dict[str, str]
    budget: str
    workspace: str = ""


@dataclass(frozen=True, slots=True)
class ApprovedAgent:
    """An agent's name, and the content ID (CID) of the code that the owner approved for it."""

    name: str
    approved: str


@dataclass(frozen=True, slots=True)
class AgentBuild:
    """A comparison of an agent's code on disk with the code that is running.

    Attributes:
        running: the CID of the running code, or empty.
        found: the CID of the code on disk; empty if it cannot be read.
        why: why `found` may not run, or empty.
        can_approve: whether `agents reload --cid` can approve `found`.
    """

    name: str
    running: str
    found: str
    why: str
    can_approve: bool


@dataclass(frozen=True, slots=True)
class LogLine:
    """One line of an agent's log.

    Attributes:
        number: the sequence number; pass the last one as `after` to get later lines.
        task: the task ID.
        kind: the log level, or `called` or `refused` for a host call.
        remedy: the runtime.toml setting that would allow a refused call, or empty.
        command: the command that would allow a refused call, or empty.
    """

    number: int
    at_ms: int
    task: str
    kind: str
    text: str
    remedy: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class PackedAgent:
    """A newly created agent package.

    Attributes:
        digest: the SHA-256 of the signed header, which identifies the package.
        left_out: non-code files in the agent's directory that were not included.
        data: the contents of the package file.
        not_packed: agent settings that a package cannot carry.
    """

    name: str
    version: str
    signer: str
    digest: str
    left_out: tuple[str, ...]
    data: bytes
    not_packed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AgentWishes:
    """A set of agent permissions and settings, such as those that a package requests.

    Attributes:
        rights: permissions such as `http_fetch:HOST`. `filesystem` appears without a directory.
        daily: the daily budget, or empty.
        limits: settings of the [agents.limits] table.
        schedule: settings of the [agents.schedule] table.
        servers: the names of MCP servers.
    """

    rights: tuple[str, ...] = ()
    daily: str = ""
    limits: dict[str, int] = field(default_factory=dict)
    schedule: dict[str, str] = field(default_factory=dict)
    servers: tuple[str, ...] = ()

    def in_words(self) -> list[str]:
        """Return a one-line, human-readable description of each item."""
        schedule = " ".join(f"{key} {value!r}" for key, value in sorted(self.schedule.items()))
        return [
            *self.rights,
            *([f"{self.daily} a day"] if self.daily else []),
            *(f"the limit {key}={value}" for key, value in sorted(self.limits.items())),
            *([f"the schedule {schedule}"] if schedule else []),
            *(f"the MCP server {name}" for name in self.servers),
        ]

    def commands(self, agent: str) -> list[str]:
        """Return the commands that grant these permissions and settings to `agent`."""
        options = [
            f"{right}:DIRECTORY" if right == "filesystem" else shlex.quote(right)
            for right in self.rights
            if right != "mcp"  # `mcp add` grants this one
        ]
        if self.daily:
            options.append(f"--budget {self.daily}")
        commands = []
        if options:
            commands.append(f"akshi-node agents allow {agent} {' '.join(options)}")
        if self.limits or self.schedule:
            commands.append(f"akshi-node agents update {agent} FILE --settings")
        servers = self.servers or (("NAME",) if "mcp" in self.rights else ())
        commands += [f"akshi-node mcp add {name} --agent {agent} -- COMMAND" for name in servers]
        return commands


@dataclass(frozen=True, slots=True)
class PackagePreview:
    """An agent package, and what would change if it were installed as the agent `name`.

    Attributes:
        signer_name: `self`, the name or DID of a trusted node, or empty for an unknown signer.
        wishes: the permissions and settings that the package requests.
        has_libraries: all libraries in the package, with their versions.
        source: the path of the agent's current code; empty if there is no such agent.
        is_installed: whether the agent already runs this package.
        old_signer: the signer of the agent's current package, or empty.
        old_wishes: what the agent's current package requests, or empty.
        has: the agent's current permissions and settings.
        deployer: the DID of the node that last deployed an agent with this name, or empty.
        left: the kinds of data that a new agent with this name would inherit, such as `database`.
        wants_more: human-readable requests that the old package did not make.
        missing: permissions that the package requests and the agent does not have.
        unused: permissions that the agent has and the package does not request.
        files: the changed files, prefixed with + if added and - if removed.
        libraries: the added (+) and removed (-) library versions.
        denied: requested permissions that the owner revoked, which a deployment cannot grant.
        old_tier: the agent's current tier, or 0 if there is no such agent.
        mounts: the agent's mounted folders, which the new code could read.
    """

    name: str
    version: str
    description: str
    signer: str
    signer_name: str
    digest: str
    wishes: AgentWishes
    has_libraries: list[str]
    source: str
    is_installed: bool
    old_version: str
    old_signer: str
    old_wishes: AgentWishes
    has: AgentWishes
    deployer: str
    left: list[str]
    wants_more: list[str]
    missing: list[str]
    unused: list[str]
    files: list[str]
    libraries: list[str]
    denied: AgentWishes
    tier: int = 1
    old_tier: int = 0
    mounts: tuple[str, ...] = ()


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


@dataclass(frozen=True, slots=True)
class InstalledAgent:
    """The result of adding, updating or rolling back an agent.

    `lacks` holds the permissions and settings that its package requests but was not granted.
    """

    name: str
    version: str
    old_version: str
    cid: str
    source: str
    lacks: AgentWishes
    note: str


@dataclass(frozen=True, slots=True)
class NativeStart:
    """The settings for starting an agent that runs as a native process.

    Attributes:
        command: the program and its arguments, or empty for an agent that uses the Python SDK.
        a2a_port: the port of the agent's A2A server, or 0 if it is not a server.
        workspace: the absolute path of the git repository that a coding agent works on. If it is
            set, the node talks to the agent over the Agent Client Protocol (ACP).
        unasked: rules for calls that need no approval, added if data-flow labels are enabled.
        read: additional paths that a coding agent may read and execute.
        hide_thoughts: whether to leave out the parts that the A2A server marks as reasoning.
    """

    command: tuple[str, ...]
    tier: int = 2
    a2a_port: int = 0
    workspace: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    unasked: tuple[str, ...] = ()
    resume: bool = False
    copy_files: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    hide_thoughts: bool = False

    @property
    def settings(self) -> dict[str, Any]:
        """These settings in the form of an [[agents]] table in runtime.toml."""
        protocol = "acp" if self.workspace else ""
        given = {"a2a_port": self.a2a_port, "protocol": protocol, "workspace": self.workspace}
        keys = {
            "tier": self.tier,
            "command": self.command,
            **given,
            "hide_thoughts": self.hide_thoughts,
            "resume": self.resume,
            "copy_files": self.copy_files,
            "read": self.read,
            "environment": self.environment,
        }
        return {key: value for key, value in keys.items() if value or key == "tier"}


@dataclass(frozen=True, slots=True)
class AskableAgent:
    """An agent that an assistant may ask, or could be allowed to.

    The `description` of an allowed agent is the pinned one, which the assistant's model sees.
    """

    address: str
    description: str
    is_allowed: bool


@dataclass(frozen=True, slots=True)
class GrantWarning:
    """A problem with a grant that was made anyway. `right` is set if that one has no effect."""

    why: str
    hint: str
    right: str = ""


@dataclass(frozen=True, slots=True)
class RightsGiven:
    """The permissions that were added to the configuration file `file`.

    `pinned` has the agents whose descriptions were copied there. `documents` has the owner's
    documents agents among them, which may now be asked without approval.
    """

    agent: str
    allow: tuple[str, ...]
    daily: str | None
    file: str
    pinned: tuple[AskableAgent, ...] = ()
    warnings: tuple[GrantWarning, ...] = ()
    documents: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RightsTaken:
    """The permissions that were removed from the configuration file `file`."""

    agent: str
    deny: tuple[str, ...]
    budget: bool
    file: str


@dataclass(frozen=True, slots=True)
class AgentReference:
    """A setting, permission or secret that refers to an agent by name.

    `what` describes the reference. `command` is a CLI command that removes it, or is empty.
    """

    what: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class RemovedAgent:
    """The result of removing an agent.

    Attributes:
        references: the settings, permissions and secrets that referred to the agent.
        purged: the kinds of data that were deleted, such as `database`.
        note: why some data could not be deleted, or empty.
    """

    name: str
    references: tuple[AgentReference, ...]
    purged: tuple[str, ...]
    note: str


@dataclass(frozen=True, slots=True)
class ShownLabel:
    """A data-flow label, which records where a task's or an agent's data came from.

    `outside` lists the untrusted sources, and `private` lists the sources of private data.
    """

    outside: tuple[str, ...]
    private: tuple[str, ...]

    def in_words(self) -> str:
        """Return the label's untrusted and private sources as one human-readable line."""
        kinds = {"outside": self.outside, "private": self.private}
        named = [f"{kind}: {', '.join(sources)}" for kind, sources in kinds.items() if sources]
        return "; ".join(named) or "clean"


@dataclass(frozen=True, slots=True)
class WayStep:
    """One step in a task's data-flow history: it read from a new source, or needed approval.

    Attributes:
        what: a description of the step, such as the call that the task made.
        added: the untrusted and private sources that the step exposed the task to.
        place: the destination for which the call needed approval, or empty.
    """

    what: str
    added: ShownLabel
    place: str

    def in_words(self) -> str:
        """Return a human-readable description of the call's effect."""
        return f"needed approval for {self.place}" if self.place else self.added.in_words()


@dataclass(frozen=True, slots=True)
class LabelledTask:
    """The untrusted and private data that a task has been exposed to.

    `label` lists the sources. `way` lists the steps that read from those sources or needed approval
    because of them, oldest first.
    """

    label: ShownLabel
    way: tuple[WayStep, ...]


@dataclass(frozen=True, slots=True)
class LabelledStore:
    """One of an agent's data stores, and the untrusted and private sources of its contents.

    `name` is `journal`, `database` or `mcp:SERVER`.
    """

    name: str
    label: ShownLabel


@dataclass(frozen=True, slots=True)
class AgentLabels:
    """An agent's data-flow rules from [agents.labels], and the labels on its stored data.

    Attributes:
        trusted: the sources whose content is trusted.
        public: the sources that hold no private data.
        allow: rules for calls that need no approval.
        worlds: for each MCP server with network access, what it can reach (its `world` setting).
        sources: the agent's directories and offline MCP servers, which the owner may want to
            mark as trusted.
        ask_less: changes that can be undone, and calls written from the owner's words alone, need
            no approval.
    """

    agent: str
    is_on: bool
    trusted: tuple[str, ...]
    public: tuple[str, ...]
    allow: tuple[str, ...]
    worlds: dict[str, str]
    stores: tuple[LabelledStore, ...]
    sources: tuple[str, ...] = ()
    ask_less: bool = False


ASK_LESS_EFFECT: Final = (
    "It then changes notes and reminders at once, and shows you each change to undo. A web "
    "question or a fact that was written from your words alone needs no approval."
)
ASK_LESS_COST: Final = (
    "The cost: text injected into a web page can make a visible, reversible change to your notes "
    "and reminders. Leave this off if other people share the notes folder."
)

operations = Operations("agents")


@operations.reads()
async def list_(agents: "AgentService") -> list[AgentInfo]:
    """List the agents of the running node."""
    return agents.all()


@operations.reads()
async def show(agents: "AgentService", agent: str) -> AgentInfo:
    """Show an agent's limits and resource usage since the node started.

    Example: akshi-node agents show reader
    """
    return agents.info(agent)


@operations.reads()
async def caps(agents: "AgentService", agent: str) -> AgentCaps:
    """Show what an agent may do.

    This lists its capabilities, allowlists, approval rules, rate limits and budget.

    Example: akshi-node agents caps reader
    """
    return agents.caps(agent)


@operations.reads()
async def build(agents: "AgentService", agent: str) -> AgentBuild:
    """Compare an agent's code on disk with its approved code."""
    return await agents.build(agent)


@operations.reads(timeout_s=RELOAD_S)
async def changed(agents: "AgentService", *, thorough: bool = False) -> list[AgentBuild]:
    """List running agents whose files no longer match their approved code.

    Native agents are only checked with `thorough`, because hashing them can take seconds.
    """
    return await agents.changed(thorough=thorough)


@operations.changes()
async def start(agents: "AgentService", agent: str) -> AgentInfo:
    """Start a stopped agent and reset its failure count.

    Example: akshi-node agents start reader
    """
    return agents.start(agent)


@operations.changes(urgent=True)
async def stop(agents: "AgentService", agent: str) -> AgentInfo:
    """Stop an agent immediately. Its tasks wait until it is started again.

    Example: akshi-node agents stop reader
    """
    return agents.stop(agent)


@operations.changes(timeout_s=RELOAD_S)
async def restart(agents: "AgentService", agent: str) -> AgentInfo:
    """Restart an agent and rerun its interrupted tasks.

    In-flight model calls, HTTP requests and tool calls get up to 30 s to finish first.

    Example: akshi-node agents restart reader
    """
    return await agents.restart(agent)


@operations.changes(timeout_s=RELOAD_S)
async def reload(agents: "AgentService", agent: str, *, cid: str | None = None) -> AgentInfo:
    """Load an agent's changed code. Running tasks finish on the old code.

    The code must be approved; `cid` approves exactly that version. If the agent's settings in
    runtime.toml are new or have changed, it is restarted with them.
    """
    return await agents.reload(agent, cid=cid)


@operations.changes(timeout_s=RELOAD_S)
async def develop(
    agents: "AgentService",
    agent: str,
    source: str,
    *,
    allow: list[str] | None = None,
    tier: int = 1,
    mount: Sequence[str] = (),
    writable_journals: Sequence[str] = (),
    native: NativeStart | None = None,
) -> AgentInfo:
    """Run a Python file or directory as a temporary agent, until `forget` is called.

    `allow` lists its capabilities, such as ``journal`` or ``http_fetch:example.org``. With `tier`
    2, it runs as a jailed process, with the libraries in its lock file, and the directories in
    `mount`. It may write to `writable_journals`, which `allow` must name too. With `native`, the
    directory is a program.
    """
    return await agents.develop(
        agent,
        source,
        allow=allow or [],
        tier=tier,
        mount=mount,
        writable_journals=writable_journals,
        native=native,
    )


@operations.changes(urgent=True)
async def forget(agents: "AgentService", agent: str) -> Done:
    """Stop an agent that `develop` started. Agents in runtime.toml are not affected."""
    return agents.forget(agent)


@operations.reads()
async def logs(
    agents: "AgentService",
    agent: str,
    *,
    after: int = 0,
    task: str = "",
    wait_s: float = 0.0,
    limit: int | None = None,
) -> list[LogLine]:
    """Return an agent's recent log lines and host calls.

    The result is limited to lines numbered above `after`, from tasks whose ID starts with `task`,
    and to the last `limit` lines if given. If there are none, wait up to `wait_s` seconds.
    """
    return await agents.logs(agent, after=after, task=task, wait_s=wait_s, limit=limit)


@operations.reads(offline=True)
async def was_another(agents: "StoppedAgents", agent: str, source: str) -> bool:
    """Return whether the last agent with this name ran from a path other than `source`."""
    return agents.components.was_another(agent, source)


@operations.reads(offline=True)
async def approved(agents: "StoppedAgents", agent: str) -> str:
    """Return the most recently approved CID for this agent name, or an empty string."""
    return agents.components.approved(agent) or ""


@operations.changes(offline=True)
async def approve(agents: "StoppedAgents", agent: str, cid: str) -> ApprovedAgent:
    """Approve an agent's code for its next start. The code on disk must match `cid`."""
    await agents.approve(agent, cid)
    return ApprovedAgent(agent, cid)


@operations.changes(offline=True, timeout_s=RELOAD_S)
async def pack(
    agents: "StoppedAgents",
    agent: str,
    *,
    version: str | None = None,
    include: Sequence[str] = (),
    memory_mb: int | None = None,
) -> PackedAgent:
    """Return an agent's package, signed by this node.

    `include` lists patterns of non-code files in the agent's directory to pack as well.
    `memory_mb` is the memory that the package requests.
    """
    return await agents.pack(agent, version, include, memory_mb)


@operations.changes(offline=True)
async def upload(agents: "StoppedAgents", data: bytes, *, more_of: str = "") -> str:
    """Upload a package, and return an ID for `preview`, `add`, `update` or a deployment.

    One request can carry 96 KiB. To send more chunks, pass the ID as `more_of`.
    """
    from akshi_mesh.process.uploads import Uploads

    return await agents.local.run(lambda node: Uploads(node.home).put(data, more_of=more_of))


@operations.changes(timeout_s=INSTALL_S)
async def download(agents: "AgentService", url: str) -> str:
    """Have the node download a package, and return an upload ID."""
    from akshi_mesh.features.agents.packages.download import fetch
    from akshi_mesh.process.uploads import Uploads

    data = await fetch(url)
    return await agents.local.run(lambda node: Uploads(node.home).put(data))


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_builtin(
    agents: "StoppedAgents",
    builtin: str,
    name: str,
    *,
    folders: Sequence[str] = (),
    budget: str | None = None,
    inherit: bool = False,
    labels: bool = False,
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
    from akshi_mesh.assistant.setup.create import from_builtin
    from akshi_mesh.assistant.setup.settings import AssistantChange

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
        from_builtin,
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
async def settings(agents: "AgentService", name: str) -> AssistantSettings | None:
    """Return the settings of a built-in assistant, or None for any other agent."""
    from akshi_mesh.assistant.setup.settings import settings_of
    from sandbox.builtin import ASSISTANT

    spec = agents.specs.get(name)
    return settings_of(spec) if spec and spec.builtin == ASSISTANT else None


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def configure(
    agents: "StoppedAgents",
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
    from akshi_mesh.assistant.setup.settings import AssistantChange, configure

    change = AssistantChange(
        instructions, model, python, memory, grant_tools, shared_memory, timezone
    )
    return await agents.local.run(configure, name, change)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def askable(agents: "StoppedAgents", agent: str) -> list[AskableAgent]:
    """List the agents that an agent may ask, and the other agents on your devices."""
    from akshi_mesh.features.agents.changes import peers

    return await agents.local.run(peers.askable, agent)


@operations.reads(offline=True)
async def web(agents: "StoppedAgents", agent: str) -> WebAccess:
    """Show whether an agent may read the public web, and which search service it uses."""
    from akshi_mesh.assistant.setup.web_access import web_access

    return await agents.local.run(web_access, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_web(
    agents: "StoppedAgents", agent: str, *, enabled: bool = True, search: str | None = None
) -> WebAccess:
    """Let an agent read any public web page, or take that away. Enabling it turns on its labels.

    `search` is the URL of a SearXNG instance, or ``brave``. The agent may then ask the built-in
    `research` agent, which is added if necessary. An empty string turns research off.
    """
    from akshi_mesh.assistant.setup.web_access import set_web

    return await agents.local.run(set_web, agent, is_enabled=enabled, search=search)


@operations.reads(offline=True)
async def skills(agents: "StoppedAgents", agent: str) -> list[SkillInfo]:
    """List the Agent Skills that were added to an agent."""
    from akshi_mesh.assistant.skills.changes import listed

    return await agents.local.run(listed, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def preview_skills(agents: "StoppedAgents", agent: str, path: str) -> FoundSkills:
    """Describe the skills that `add_skills` would add from the directory `path` on the node."""
    from akshi_mesh.assistant.skills.changes import preview

    return await agents.local.run(preview, agent, path)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_skills(
    agents: "StoppedAgents", agent: str, path: str, *, digests: Sequence[str] = ()
) -> FoundSkills:
    """Copy and pin the skills in the directory `path`. The agent follows them as instructions.

    Pass the `digests` from `preview_skills` to refuse files that have changed since.
    """
    from akshi_mesh.assistant.skills.changes import add

    return await agents.local.run(add, agent, path, digests)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def remove_skill(agents: "StoppedAgents", agent: str, skill: str) -> list[SkillInfo]:
    """Remove one of an agent's skills, and return the others."""
    from akshi_mesh.assistant.skills.changes import remove

    return await agents.local.run(remove, agent, skill)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_file(
    agents: "StoppedAgents",
    path: str,
    *,
    name: str | None = None,
    inherit: bool = False,
    once: bool = False,
    allow: Sequence[str] = (),
    budget: str | None = None,
    trial: bool = True,
    native: NativeStart | None = None,
    cid: str | None = None,
    labels: bool = False,
    approval_s: int | None = None,
    defaults: Defaults | None = None,
) -> InstalledAgent:
    """Add a local Python file or directory, component or native program as an agent.

    The agent is granted only `allow` and `budget`. By default it is named after the file, or after
    the directory if the file is `agent.py`. With `once`, which `agents add` and the dashboard use,
    the default is always the file name, and code that is already an agent is refused. With `cid`,
    the code must match that CID. A `native` program gets no test run. `defaults` sets the
    configuration key of that name, `labels` adds [agents.labels], and `approval_s` is the timeout
    for approval requests.
    """
    from akshi_mesh.features.agents.changes import create

    terms = create.FileTerms(
        allow=allow,
        budget=budget,
        trial=trial,
        native=native,
        cid=cid,
        labels=labels,
        approval_s=approval_s,
        defaults=defaults,
    )
    return await agents.local.run(create.from_file, path, name, terms, inherits=inherit, once=once)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_tier(agents: "StoppedAgents", agent: str, tier: int, cid: str) -> ApprovedAgent:
    """Move a Python agent to tier 1 or 2, keeping its permissions and data.

    This approves its code, whose CID in that tier must be `cid`.
    """
    from akshi_mesh.features.agents.changes import install

    await agents.local.run(install.set_tier, agent, tier, cid)
    return ApprovedAgent(agent, cid)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def name_for(
    agents: "StoppedAgents",
    path: str,
    *,
    name: str | None = None,
    inherit: bool = False,
    once: bool = False,
) -> str:
    """Return the name that `add_file` would use, after the same checks of the name and path."""
    from akshi_mesh.features.agents.changes import create

    return await agents.local.run(create.name_for, path, name, inherits=inherit, once=once)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def preview(
    agents: "StoppedAgents", upload: str, *, agent: str | None = None, signer: str | None = None
) -> PackagePreview:
    """Verify a package, and report its signer, its requests and what it would change.

    The package is compared with `agent`, by default the agent of the same name. If `signer` (a DID
    or a name) is given, a package signed by anyone else is refused.
    """
    from akshi_mesh.features.agents.changes import preview

    return await agents.local.run(preview.preview, upload, agent, signer)


@operations.changes(offline=True, timeout_s=LIBRARIES_S)
async def install_libraries(
    agents: "StoppedAgents", upload: str, *, deployer: str, bytes_max: int
) -> None:
    """Install a tier 2 package's libraries ahead of `add` or `update`, without running them.

    `bytes_max` limits the total size of the libraries that were installed for `deployer`.
    """
    from akshi_mesh.features.agents.changes import libraries

    await libraries.install_for(agents.local, upload, deployer, bytes_max)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add(
    agents: "StoppedAgents",
    upload: str,
    *,
    name: str | None = None,
    signer: str | None = None,
    allow: Sequence[str] = (),
    budget: str | None = None,
    settings: bool = False,
    inherit: bool = False,
    trial: bool = True,
    deployer: str = "",
    labels: bool = False,
    approval_s: int | None = None,
    defaults: Defaults | None = None,
    tier: int | None = None,
) -> InstalledAgent:
    """Add a packaged agent to runtime.toml, and start it if the node is running.

    The agent is granted only `allow` and `budget`, plus its requested limits and schedule if
    `settings` is true. `inherit` reuses the data of an earlier agent with the same name. `deployer`
    is the node that sent the package; a deployed agent is only kept if it becomes ready. `labels`
    adds [agents.labels], and `defaults` sets the configuration key of that name. `tier` is the
    owner's consent to the package's tier, if that is not the agent's current tier or, at first, 1.
    """
    from akshi_mesh.features.agents.changes import install

    terms = install.Terms(
        defaults=defaults,
        signer=signer,
        allow=allow,
        budget=budget,
        settings=settings,
        trial=trial,
        deployer=deployer,
        labels=labels,
        tier=tier,
        approval_s=approval_s,
    )
    return await install.apply(agents.local, install.add, upload, name, terms, inherits=inherit)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def update(
    agents: "StoppedAgents",
    upload: str,
    *,
    agent: str | None = None,
    signer: str | None = None,
    allow: Sequence[str] = (),
    deny: Sequence[str] = (),
    budget: str | None = None,
    settings: bool = False,
    trial: bool = True,
    replaces: str | None = None,
    deployer: str = "",
    labels: bool = False,
    tier: int | None = None,
    mounts: Sequence[str] = (),
) -> InstalledAgent:
    """Update an agent from a package, keeping its data and all permissions except `deny`.

    If the signer has changed, it must be passed as `signer`. An empty `budget` removes the budget.
    Pass a preview's `source` as `replaces` to refuse the update if the agent's code has changed
    since. With `deployer`, `mounts` must list the agent's mounted folders, which the new code gets.
    See `add` for the other arguments.
    """
    from akshi_mesh.features.agents.changes import install

    terms = install.Terms(
        signer=signer,
        allow=allow,
        deny=deny,
        mounts=mounts,
        budget=budget,
        settings=settings,
        trial=trial,
        deployer=deployer,
        labels=labels,
        tier=tier,
    )
    return await install.apply(
        agents.local, install.update, upload, agent, terms, replaces=replaces
    )


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def rollback(agents: "StoppedAgents", agent: str) -> InstalledAgent:
    """Restore an agent's previous code, keeping permissions and data."""
    from akshi_mesh.features.agents.changes import install

    return await install.apply(agents.local, install.rollback, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def allow(
    agents: "StoppedAgents",
    agent: str,
    rights: Sequence[str] = (),
    *,
    budget: str | None = None,
    write: bool = False,
    mount: bool = False,
) -> RightsGiven:
    """Grant an agent more capabilities or a budget.

    The change is saved in runtime.toml and applied to the running node.

    Examples of `rights` are ``journal``, ``http_fetch:HOST`` and ``filesystem:/DIRECTORY``. With
    `write`, the owner's tasks may also write notes in those directories, and labels are turned on.
    For ``journal:NAME``, `write` lets the agent append, and leaves labels as they are. With
    `mount`, the libraries of a tier 2 agent can open the directories, and labels are turned on.
    """
    from akshi_mesh.features.agents.changes.rights import allow

    return await agents.local.run(allow, agent, rights, budget, write=write, mount=mount)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def deny(
    agents: "StoppedAgents",
    agent: str,
    rights: Sequence[str] = (),
    *,
    budget: bool = False,
    cwd: str = "",
    write: bool = False,
    mount: bool = False,
) -> RightsTaken:
    """Revoke an agent's capabilities or budget immediately.

    The change also applies to running tasks.

    A relative directory is resolved against both `cwd` and the directory of runtime.toml. With
    `write`, the directories or journals in `rights` only become read-only. With `mount`, the
    directories are only unmounted.
    """
    from akshi_mesh.features.agents.changes.rights import deny, deny_writing, unmount

    if mount and (write or budget):
        raise UsageError("--mount applies only to filesystem:DIR; deny the rest separately")
    if mount:
        return await agents.local.run(unmount, agent, rights, cwd=cwd)
    if write:
        return await agents.local.run(deny_writing, agent, rights, budget=budget, cwd=cwd)
    return await agents.local.run(deny, agent, rights, budget=budget, cwd=cwd)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def labels(agents: "StoppedAgents", agent: str) -> AgentLabels:
    """Return an agent's label rules and the labels on its stores."""
    from akshi_mesh.features.agents.changes import labels

    return labels.shown(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_labels(agents: "StoppedAgents", agent: str, *, on: bool) -> Done:
    """Add an agent's [agents.labels] table, or remove it along with all of its rules."""
    from akshi_mesh.features.agents.changes import labels

    return await agents.local.run(labels.switch, agent, on=on)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def change_labels(
    agents: "StoppedAgents",
    agent: str,
    *,
    trusted: Sequence[str] = (),
    public: Sequence[str] = (),
    allow: Sequence[str] = (),
    remove: Sequence[str] = (),
    only: str | None = None,
    ask_less: bool | None = None,
) -> Done:
    """Add or remove entries in [agents.labels], or set its `ask_less`.

    `only` restricts removal to one list.
    """
    from akshi_mesh.features.agents.changes import labels

    added = {"trusted": trusted, "public": public, "allow": allow}
    return await agents.local.run(labels.change, agent, added, remove, only=only, ask_less=ask_less)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def clear_labels(agents: "StoppedAgents", agent: str) -> Done:
    """Reset the labels on an agent's stores, so that their contents count as trusted and public."""
    from akshi_mesh.features.agents.changes import labels

    return labels.clear(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.reads()
async def task_label(agents: "AgentService", task_id: bytes) -> LabelledTask | None:
    """Return a local task's label and provenance, or None if its agent has no labels."""
    from akshi_mesh.features.agents.changes import labels

    return labels.of_task(agents, task_id)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def references(
    agents: "StoppedAgents", agent: str, *, purge: bool = False
) -> list[AgentReference]:
    """List the permissions, schedules, secrets and agents that refer to an agent."""
    from akshi_mesh.features.agents.changes import remove

    return await agents.local.run(remove.references, agent, purges=purge)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def remove(
    agents: "StoppedAgents", agent: str, *, purge: bool = False, deployer: str = ""
) -> RemovedAgent:
    """Remove an agent from runtime.toml and the running node. `purge` also deletes its data.

    With `deployer`, the agent is only removed if that node deployed it.
    """
    from akshi_mesh.features.agents.changes import remove

    return await agents.local.run(remove.remove, agent, purges=purge, deployer=deployer)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True, erases=True)
async def purge(agents: "StoppedAgents", agent: str) -> list[str]:
    """Delete a removed agent's database and packages, and return which of them existed.

    This also erases the agent's history of its conversations.
    """
    return await agents.purge(agent)


@operations.changes(offline=True)
async def accept_runtime(agents: "StoppedAgents") -> list[str]:  # noqa: ARG001 - names its service
    """Do nothing. The Python runtime ships with the node and no longer needs approval.

    Example: akshi-node agents accept-runtime
    """
    return []

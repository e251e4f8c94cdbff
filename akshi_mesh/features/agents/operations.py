"""Ask a node about its agents, and tell them to start, to stop, or to take a new file."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import AgentInfo, Done
from identity.keys import Did
from sandbox.rules.defaults import Defaults

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService, StoppedAgents

RELOAD_S = 180.0  # includes the time to compile a new component
INSTALL_S = 600.0  # a trial and a start, perhaps behind those of another package
# The `why` of an agent that its owner has stopped.
HELD = "stopped by its owner"
PERSON_APPROVAL_S = 24 * 3_600  # for an answer to an agent that a person adds, who may be away
HELD_AT_START = "the node was started with --hold"


class DoesNotStart(BadRequest):
    """The code of a package cannot start; the agent is as it was."""

    def __init__(self, agent: str, version: str, *, why: str) -> None:
        super().__init__(f"{agent} {version} cannot start: {why}")
        self.why = why


@dataclass(frozen=True, slots=True)
class AgentCaps:
    """The rights of one agent.

    Attributes:
        capabilities: the targets of each granted capability.
        approval: the rules for asking a person.
        rates: the maximum rate of calls for each capability.
        budget: the limits for spending; empty if the agent may spend nothing.
        workspace: the repository of which it gets clones, or empty.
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
    """An agent with the CID of its approved component."""

    name: str
    approved: str


@dataclass(frozen=True, slots=True)
class AgentBuild:
    """The file of an agent as it is now, beside the one that runs.

    Attributes:
        running: the CID of the component that runs, or empty.
        found: the CID of the file; empty if it cannot be read.
        why: why `found` may not run, or empty.
        can_approve: True if `agents reload --cid` approves it.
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
        number: of the line; pass the last one as `after` to get those that follow.
        task: the id of the task.
        kind: the level of what the agent said, or `called` or `refused` for a host call.
        remedy: the line of runtime.toml that would allow a refused call, or empty.
        command: the command that would allow it, or empty.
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
    """The package of an agent.

    Attributes:
        digest: the SHA-256 of its signed part, which names the package.
        left_out: the files of the agent's folder that are not code, and were not included.
        data: the file.
        not_packed: the settings of the agent that no package holds.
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
    """What a package wants; also what an agent has, or lacks, of that.

    Attributes:
        rights: capabilities, as `allow` takes them, but without directories.
        daily: the budget for a day, or empty.
        limits, schedule: keys of [agents.limits] and [agents.schedule].
        servers: the names of MCP servers.
    """

    rights: tuple[str, ...] = ()
    daily: str = ""
    limits: dict[str, int] = field(default_factory=dict)
    schedule: dict[str, str] = field(default_factory=dict)
    servers: tuple[str, ...] = ()

    def in_words(self) -> list[str]:
        """Return each item for people, on one line."""
        schedule = " ".join(f"{key} {value!r}" for key, value in sorted(self.schedule.items()))
        return [
            *self.rights,
            *([f"{self.daily} a day"] if self.daily else []),
            *(f"the limit {key}={value}" for key, value in sorted(self.limits.items())),
            *([f"the schedule {schedule}"] if schedule else []),
            *(f"the MCP server {name}" for name in self.servers),
        ]

    def commands(self, agent: str) -> list[str]:
        """Return the commands that give all this to `agent`."""
        options = [
            f"{one}:DIRECTORY" if one == "filesystem" else shlex.quote(one)
            for one in self.rights
            if one != "mcp"  # comes with its server
        ] + [f"--budget {self.daily}"] * bool(self.daily)
        servers = self.servers or ("NAME",) * ("mcp" in self.rights)
        has_settings = bool(self.limits or self.schedule)
        return [
            *[f"akshi-node agents allow {agent} {' '.join(options)}"] * bool(options),
            *[f"akshi-node agents update {agent} FILE --settings"] * has_settings,
            *(f"akshi-node mcp add {name} --agent {agent} -- COMMAND" for name in servers),
        ]


@dataclass(frozen=True, slots=True)
class PackagePreview:
    """A package, and what it would change as the agent `name`.

    Attributes:
        signer_name: `self`, the name or DID of a trusted node, or empty for an unknown one.
        has_libraries: all of its libraries, with their versions.
        source: the path of the agent's code now; empty if there is no such agent.
        is_installed: True if that code is this package.
        old_signer, old_wishes: of the agent's package; empty if it has not come as one.
        has: what the agent has now.
        deployer: the DID of the node that has deployed the last agent with this name, or empty.
        left: the kinds of data that a new agent with this name would get, such as `database`.
        wants_more: what the old package has not wanted, for people.
        missing: the rights that it wants, and the agent does not have.
        unused: the rights that the agent has, and it does not want.
        files, libraries: those that differ, with + if new and - if gone.
        denied: the requested permissions that no deployment gives, since the owner has denied them.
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


@dataclass(frozen=True, slots=True)
class AssistantSettings:
    """The settings of a built-in assistant; an empty text is the default."""

    instructions: str
    model: str
    python: bool


@dataclass(frozen=True, slots=True)
class InstalledAgent:
    """An agent after `add`, `update` or `rollback`; it `lacks` what only its package wants."""

    name: str
    version: str
    old_version: str
    cid: str
    source: str
    lacks: AgentWishes
    note: str


@dataclass(frozen=True, slots=True)
class NativeStart:
    """How the program in a folder is started; with `a2a_port`, it is an A2A server.

    With `workspace`, the whole path of a git repository, it speaks ACP. `unasked` are lines for
    `allow` of its labels, if it gets some.
    """

    command: tuple[str, ...]
    tier: int = 2
    a2a_port: int = 0
    workspace: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    unasked: tuple[str, ...] = ()
    resume: bool = False

    @property
    def settings(self) -> dict[str, Any]:
        """Its keys in [[agents]]."""
        protocol = "acp" if self.workspace else ""
        given = {"a2a_port": self.a2a_port, "protocol": protocol, "workspace": self.workspace}
        keys = {
            "tier": self.tier,
            "command": self.command,
            **given,
            "resume": self.resume,
            "environment": self.environment,
        }
        return {key: value for key, value in keys.items() if value or key in {"tier", "command"}}


@dataclass(frozen=True, slots=True)
class RightsGiven:
    """The rights that were written into `file`."""

    agent: str
    allow: tuple[str, ...]
    daily: str | None
    file: str


@dataclass(frozen=True, slots=True)
class RightsTaken:
    """The rights that were taken out of `file`."""

    agent: str
    deny: tuple[str, ...]
    budget: bool
    file: str


@dataclass(frozen=True, slots=True)
class AgentReference:
    """Something that names an agent, and the command that ends it, if one does."""

    what: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class RemovedAgent:
    """A removed agent, with the kinds of data that were deleted, and a `note` on what stays."""

    name: str
    references: tuple[AgentReference, ...]
    purged: tuple[str, ...]
    note: str


@dataclass(frozen=True, slots=True)
class ShownLabel:
    """The sources that others may have written, and those that others must not read."""

    outside: tuple[str, ...]
    private: tuple[str, ...]

    def in_words(self) -> str:
        """Return both lists for people, on one line."""
        kinds = {"outside": self.outside, "private": self.private}
        named = [f"{kind}: {', '.join(sources)}" for kind, sources in kinds.items() if sources]
        return "; ".join(named) or "clean"


@dataclass(frozen=True, slots=True)
class WayStep:
    """A call that has `added` sources to the label of its task, or has asked to go to `place`."""

    what: str
    added: ShownLabel
    place: str

    def in_words(self) -> str:
        """Return what has followed from the call."""
        return f"asked you, for {self.place}" if self.place else self.added.in_words()


@dataclass(frozen=True, slots=True)
class LabelledTask:
    """The label of a task, and its `way` from sources to acts, oldest first."""

    label: ShownLabel
    way: tuple[WayStep, ...]


@dataclass(frozen=True, slots=True)
class LabelledStore:
    """The `journal`, the `database` or an `mcp:SERVER` of an agent, with its label."""

    name: str
    label: ShownLabel


@dataclass(frozen=True, slots=True)
class AgentLabels:
    """The section [agents.labels] of an agent, and what its stores hold.

    Attributes:
        worlds: the `world` of each MCP server with a network.
        sources: its folders, and its MCP servers without a network: the owner may have written all
            that is there.
    """

    agent: str
    is_on: bool
    trusted: tuple[str, ...]
    public: tuple[str, ...]
    allow: tuple[str, ...]
    worlds: dict[str, str]
    stores: tuple[LabelledStore, ...]
    sources: tuple[str, ...] = ()


operations = Operations("agents")


@operations.reads()
async def list_(agents: "AgentService") -> list[AgentInfo]:
    """List the agents of the running node."""
    return agents.all()


@operations.reads()
async def show(agents: "AgentService", agent: str) -> AgentInfo:
    """Show an agent's limits, and its use since the node started.

    Example: akshi-node agents show reader
    """
    return agents.info(agent)


@operations.reads()
async def caps(agents: "AgentService", agent: str) -> AgentCaps:
    """Show what an agent may do.

    That is its capabilities, allowlists, approvals, rates and budget.

    Example: akshi-node agents caps reader
    """
    return agents.caps(agent)


@operations.reads()
async def build(agents: "AgentService", agent: str) -> AgentBuild:
    """Compare the file of an agent with the one that is approved."""
    return await agents.build(agent)


@operations.reads(timeout_s=RELOAD_S)
async def changed(agents: "AgentService", *, thorough: bool = False) -> list[AgentBuild]:
    """List the agents that run although their files are not the approved ones any more.

    Only `thorough` reads the folders of native programs, which can take seconds.
    """
    return await agents.changed(thorough=thorough)


@operations.changes()
async def start(agents: "AgentService", agent: str) -> AgentInfo:
    """Start a stopped agent, and reset its count of failures.

    Example: akshi-node agents start reader
    """
    return agents.start(agent)


@operations.changes(urgent=True)
async def stop(agents: "AgentService", agent: str) -> AgentInfo:
    """Stop an agent at once. Its tasks wait until it is started again.

    Example: akshi-node agents stop reader
    """
    return agents.stop(agent)


@operations.changes(timeout_s=RELOAD_S)
async def restart(agents: "AgentService", agent: str) -> AgentInfo:
    """Restart an agent, and run its interrupted tasks again.

    Its open prompts, requests and tools get up to 30 s to arrive first.

    Example: akshi-node agents restart reader
    """
    return await agents.restart(agent)


@operations.changes(timeout_s=RELOAD_S)
async def reload(agents: "AgentService", agent: str, *, cid: str | None = None) -> AgentInfo:
    """Load the changed file of an agent. Running tasks finish with the old one.

    The file must be approved; `cid` approves that component and no other. If the agent has other
    rights in runtime.toml than before, or is new there, it starts anew with them.
    """
    return await agents.reload(agent, cid=cid)


@operations.changes(timeout_s=RELOAD_S)
async def develop(
    agents: "AgentService", agent: str, source: str, *, allow: list[str] | None = None
) -> AgentInfo:
    """Run a Python file or folder as an agent that is not in runtime.toml, until `forget`.

    `allow` has its capabilities, such as ``journal`` or ``http_fetch:example.org``.
    """
    return await agents.develop(agent, source, allow=allow or [])


@operations.changes(urgent=True)
async def forget(agents: "AgentService", agent: str) -> Done:
    """End an agent that `develop` has started. One that is in runtime.toml goes on."""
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
    """Return the newest lines of an agent: what it said, and its host calls.

    Only lines after the number `after`, and of tasks whose id begins with `task`; only the last
    `limit` of them, if that is given. If there is none, wait for one up to `wait_s` seconds.
    """
    return await agents.logs(agent, after=after, task=task, wait_s=wait_s, limit=limit)


@operations.reads(offline=True)
async def was_another(agents: "StoppedAgents", agent: str, source: str) -> bool:
    """Say whether the last agent with this name ran from another place than `source`."""
    return agents.components.was_another(agent, source)


@operations.reads(offline=True)
async def approved(agents: "StoppedAgents", agent: str) -> str:
    """Return the CID that was approved last for this name, or an empty text."""
    return agents.components.approved(agent) or ""


@operations.changes(offline=True)
async def approve(agents: "StoppedAgents", agent: str, cid: str) -> ApprovedAgent:
    """Approve the file of an agent, which must be the component `cid`, for its next start."""
    await agents.approve(agent, cid)
    return ApprovedAgent(agent, cid)


@operations.changes(offline=True, timeout_s=RELOAD_S)
async def pack(
    agents: "StoppedAgents", agent: str, *, version: str | None = None, include: Sequence[str] = ()
) -> PackedAgent:
    """Return the package of an agent, signed by this node.

    `include` has patterns for the files of its folder that are not code, and belong into it.
    """
    return await agents.pack(agent, version, include)


@operations.changes(offline=True)
async def upload(agents: "StoppedAgents", data: bytes, *, more_of: str = "") -> str:
    """Hand the node a package, and return its id for `preview`, `add`, `update` and a deployment.

    A request has room for 96 KiB. Send further pieces with the id as `more_of`.
    """
    from akshi_mesh.process.uploads import Uploads

    return await agents.local.run(lambda node: Uploads(node.home).put(data, more_of=more_of))


@operations.changes(timeout_s=INSTALL_S)
async def download(agents: "AgentService", url: str) -> str:
    """Let the node download a package, and return its id as `upload` does."""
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
) -> InstalledAgent:
    """Add an agent that comes with the node, such as `documents`, with the rights that it needs.

    The last three arguments are for `assistant`, as in `configure`.
    """
    from akshi_mesh.features.agents.changes.assistant import AssistantChange
    from akshi_mesh.features.agents.changes.create import from_builtin

    change = AssistantChange(instructions, model, python or None)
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
    """Return the settings of a built-in assistant; nothing for another agent."""
    from akshi_mesh.features.agents.changes.assistant import settings_of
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
) -> AssistantSettings:
    """Change the instructions or the model of a built-in assistant; an empty text is the default.

    With `python`, its model can run Python in the agent `python`, which is added if it is missing.
    """
    from akshi_mesh.features.agents.changes import assistant

    change = assistant.AssistantChange(instructions, model, python)
    return await agents.local.run(assistant.configure, name, change)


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
    """Add a Python file, its folder, a component or a program of this machine as an agent.

    It gets only `allow` and `budget`. By default it has the name of the file, and an `agent.py`
    that of its folder. With `once`, as in `agents add` and the dashboard, the name is always that
    of the file, and code that is an agent already is refused. With `cid`, only that code is taken.
    A `native` program is not tried. `defaults` is written as its key of that name. With `labels`,
    it gets [agents.labels]. `approval_s` is the time for an answer to its questions.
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


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def name_for(
    agents: "StoppedAgents",
    path: str,
    *,
    name: str | None = None,
    inherit: bool = False,
    once: bool = False,
) -> str:
    """Return the name that `add_file` would give, or refuse the name or the place as it would."""
    from akshi_mesh.features.agents.changes import create

    return await agents.local.run(create.name_for, path, name, inherits=inherit, once=once)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def preview(
    agents: "StoppedAgents", upload: str, *, agent: str | None = None, signer: str | None = None
) -> PackagePreview:
    """Check a package, and say who has signed it, what it wants, and what it would change.

    It is compared with `agent`, by default with the agent of its own name. With `signer`, a DID
    or a name, a package of anybody else is refused.
    """
    from akshi_mesh.features.agents.changes import preview

    return await agents.local.run(preview.preview, upload, agent, signer)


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
) -> InstalledAgent:
    """Add the agent of a package to runtime.toml, and start it if the node runs.

    It gets only `allow` and `budget`, and with `settings` the limits and the schedule that it
    wants. `inherit` lets it have the data of an earlier agent with its name. `deployer` is the
    node that has sent it; then it stays only if it becomes ready. With `labels`, it gets
    [agents.labels]. `defaults` is its key.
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
        approval_s=approval_s,
    )
    return await agents.local.run(install.add, upload, name, terms, inherits=inherit)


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
) -> InstalledAgent:
    """Give an agent the code of a package. It keeps its data, and its rights but for `deny`.

    Another signer than before must be named. An empty `budget` takes the budget away. With
    `replaces`, the `source` of a preview, nothing happens if the agent has other code by now. The
    rest is as for `add`.
    """
    from akshi_mesh.features.agents.changes import install

    terms = install.Terms(
        signer=signer,
        allow=allow,
        deny=deny,
        budget=budget,
        settings=settings,
        trial=trial,
        deployer=deployer,
        labels=labels,
    )
    return await agents.local.run(install.update, upload, agent, terms, replaces=replaces)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def rollback(agents: "StoppedAgents", agent: str) -> InstalledAgent:
    """Go back to the code that an agent had before its last update. Its rights and data stay."""
    from akshi_mesh.features.agents.changes import install

    return await agents.local.run(install.rollback, agent)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def allow(
    agents: "StoppedAgents", agent: str, rights: Sequence[str] = (), *, budget: str | None = None
) -> RightsGiven:
    """Give an agent further capabilities or a budget.

    They count in runtime.toml and in the running node.

    A right is such as ``journal``, ``http_fetch:HOST`` or ``filesystem:/DIRECTORY``.
    """
    from akshi_mesh.features.agents.changes.rights import allow

    return await agents.local.run(allow, agent, rights, budget)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def deny(
    agents: "StoppedAgents",
    agent: str,
    rights: Sequence[str] = (),
    *,
    budget: bool = False,
    cwd: str = "",
) -> RightsTaken:
    """Take capabilities or the budget from an agent, at once.

    Its running tasks lose them, too.

    A relative directory is looked for in `cwd`, and beside runtime.toml.
    """
    from akshi_mesh.features.agents.changes.rights import deny

    return await agents.local.run(deny, agent, rights, budget=budget, cwd=cwd)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def labels(agents: "StoppedAgents", agent: str) -> AgentLabels:
    """Return the rules for the labels of an agent, and the labels of its stores."""
    from akshi_mesh.features.agents.changes import labels

    return labels.shown(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_labels(agents: "StoppedAgents", agent: str, *, on: bool) -> Done:
    """Give an agent the section [agents.labels], or remove it with all its lines."""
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
) -> Done:
    """Add entries to the lists of [agents.labels], or remove some, in all or `only` in one list."""
    from akshi_mesh.features.agents.changes import labels

    added = {"trusted": trusted, "public": public, "allow": allow}
    return await agents.local.run(labels.change, agent, added, remove, only=only)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def clear_labels(agents: "StoppedAgents", agent: str) -> Done:
    """Vouch for all that the stores of an agent hold: their labels are clean again."""
    from akshi_mesh.features.agents.changes import labels

    return labels.clear(agents, await agents.local.run(lambda node: node.spec(agent)))


@operations.reads()
async def task_label(agents: "AgentService", task_id: bytes) -> LabelledTask | None:
    """Return what a task of this node has read, and where it has asked; None without labels."""
    from akshi_mesh.features.agents.changes import labels

    return labels.of_task(agents, task_id)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def references(
    agents: "StoppedAgents", agent: str, *, purge: bool = False
) -> list[AgentReference]:
    """List the rights, schedules, secrets and agents that name an agent, before its removal."""
    from akshi_mesh.features.agents.changes import remove

    return await agents.local.run(remove.references, agent, purges=purge)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def remove(
    agents: "StoppedAgents", agent: str, *, purge: bool = False, deployer: str = ""
) -> RemovedAgent:
    """Remove an agent from runtime.toml and the running node; `purge` deletes its data, too.

    With `deployer`, it is removed only if that node has deployed it.
    """
    from akshi_mesh.features.agents.changes import remove

    return await agents.local.run(remove.remove, agent, purges=purge, deployer=deployer)


@operations.changes(offline=True, urgent=True)
async def purge(agents: "StoppedAgents", agent: str) -> list[str]:
    """Delete the database and the packages of a removed agent, and say which of them it had."""
    return agents.purge(agent)


@operations.changes(offline=True)
async def accept_runtime(agents: "StoppedAgents") -> list[str]:  # noqa: ARG001 - names its service
    """Do nothing: a new Python runtime comes with the node, and needs no approval.

    Example: akshi-node agents accept-runtime
    """
    return []

"""Operations that add an agent from a file or a package, update it, and roll it back."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.code import ApprovedAgent
from akshi_mesh.features.agents.api.timeouts import INSTALL_S, LIBRARIES_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


class DoesNotStart(BadRequest):
    """The agent in a package failed to start, so the installation or update was not applied."""

    def __init__(self, agent: str, version: str, *, why: str) -> None:
        super().__init__(f"{agent} {version} cannot start: {why}")
        self.why = why


class MountAdded(BadRequest):
    """A deployment was not applied, because the agent has a new mount, database or bucket."""


class LibrariesNotInstalled(BadRequest):
    """A package's libraries could not be installed. `why` has no URL or path of this machine."""

    def __init__(
        self, kind: Literal["unsupported", "too-large", "retry", "invalid"], why: str, hint: str
    ) -> None:
        super().__init__(why, hint=hint)
        self.kind = kind
        self.why = why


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
        why_published: why other nodes would get a new agent's own journal, or empty.
        wants_more: human-readable requests that the old package did not make.
        missing: permissions that the package requests and the agent does not have.
        unused: permissions that the agent has and the package does not request.
        files: the changed files, prefixed with + if added and - if removed.
        libraries: the added (+) and removed (-) library versions.
        denied: requested permissions that the owner revoked, which a deployment cannot grant.
        old_tier: the agent's current tier, or 0 if there is no such agent.
        mounts: the agent's mounted folders, which the new code could read.
        is_component: whether the package has its own WebAssembly, instead of Python.
        buckets: the agent's S3 prefixes as `http_fetch:ENDPOINT`, which the new code gets.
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
    buckets: tuple[str, ...] = ()
    why_published: str = ""
    is_component: bool = False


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


operations = Operations("agents")


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add_file(
    agents: StoppedAgents,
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
    labels: bool | None = None,
    approval_s: int | None = None,
    url_env: Sequence[str] = (),
) -> InstalledAgent:
    """Add a local Python file or directory, component or native program as an agent.

    The agent is granted only `allow` and `budget`. By default it is named after the file, or after
    the directory if the file is `agent.py`. With `once`, which `agents add` and the dashboard use,
    the default is always the file name, and code that is already an agent is refused. With `cid`,
    the code must match that CID. A `native` program gets no test run. `labels` turns labels on or
    off; by default, an agent with `inference` has them. `approval_s` is the timeout for approval
    requests, by default a day. `url_env` reserves environment variables for the URLs of databases.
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
        url_env=url_env,
    )
    return await agents.local.run(create.from_file, path, name, terms, inherits=inherit, once=once)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def set_tier(agents: StoppedAgents, agent: str, tier: int, cid: str) -> ApprovedAgent:
    """Move a Python agent to tier 1 or 2, keeping its permissions and data.

    This approves its code, whose CID in that tier must be `cid`.
    """
    from akshi_mesh.features.agents.changes import install

    await agents.local.run(install.set_tier, agent, tier, cid)
    return ApprovedAgent(agent, cid)


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def name_for(
    agents: StoppedAgents,
    path: str,
    *,
    name: str | None = None,
    inherit: bool = False,
    once: bool = False,
    command: Sequence[str] = (),
) -> str:
    """Return the name that `add_file` would use, after the same checks of the name and path."""
    from akshi_mesh.features.agents.changes import create

    return await agents.local.run(
        create.name_for, path, name, inherits=inherit, once=once, command=command
    )


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def preview(
    agents: StoppedAgents, upload: str, *, agent: str | None = None, signer: str | None = None
) -> PackagePreview:
    """Verify a package, and report its signer, its requests and what it would change.

    The package is compared with `agent`, by default the agent of the same name. If `signer` (a DID
    or a name) is given, a package signed by anyone else is refused.
    """
    from akshi_mesh.features.agents.changes import preview

    return await agents.local.run(preview.preview, upload, agent, signer)


@operations.changes(offline=True, timeout_s=LIBRARIES_S)
async def install_libraries(
    agents: StoppedAgents, upload: str, *, deployer: str, bytes_max: int
) -> None:
    """Install a tier 2 package's libraries ahead of `add` or `update`, without running them.

    `bytes_max` limits the total size of the libraries that were installed for `deployer`.
    """
    from akshi_mesh.features.agents.changes import libraries

    await libraries.install_for(agents.local, upload, deployer, bytes_max)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def add(
    agents: StoppedAgents,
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
    labels: bool | None = None,
    approval_s: int | None = None,
    tier: int | None = None,
    url_env: Sequence[str] = (),
    default_limits: dict[str, int] | None = None,
) -> InstalledAgent:
    """Add a packaged agent to runtime.toml, and start it if the node is running.

    The agent is granted only `allow` and `budget`, plus its requested limits and schedule if
    `settings` is true. `inherit` reuses the data of an earlier agent with the same name. `deployer`
    is the node that sent the package; a deployed agent is only kept if it becomes ready. With
    `deployer`, `default_limits` has the limits that the sender's ceiling sets below their defaults.
    `tier` is the owner's consent to the package's tier, if that is not the agent's current tier or,
    at first, 1. A package that another node signed has labels by default. See `add_file` for the
    other arguments.
    """
    from akshi_mesh.features.agents.changes import install

    terms = install.Terms(
        signer=signer,
        allow=allow,
        budget=budget,
        settings=settings,
        trial=trial,
        deployer=deployer,
        labels=labels,
        tier=tier,
        approval_s=approval_s,
        url_env=url_env,
        default_limits=default_limits or {},
    )
    return await install.apply(agents.local, install.add, upload, name, terms, inherits=inherit)


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def update(
    agents: StoppedAgents,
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
    labels: bool | None = None,
    tier: int | None = None,
    mounts: Sequence[str] = (),
    databases: Sequence[str] = (),
    buckets: Sequence[str] = (),
    default_limits: dict[str, int] | None = None,
) -> InstalledAgent:
    """Update an agent from a package, keeping its data and all permissions except `deny`.

    If the signer has changed, it must be passed as `signer`. An empty `budget` removes the budget.
    Pass a preview's `source` as `replaces` to refuse the update if the agent's code has changed
    since. With `deployer`, `mounts` and `buckets` must be those of the preview, and `databases`
    must list the agent's ``postgres:NAME`` permissions, because the new code gets them all. See
    `add` for the other arguments.
    """
    from akshi_mesh.features.agents.changes import install

    terms = install.Terms(
        signer=signer,
        allow=allow,
        deny=deny,
        mounts=mounts,
        databases=databases,
        buckets=buckets,
        default_limits=default_limits or {},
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
async def rollback(agents: StoppedAgents, agent: str) -> InstalledAgent:
    """Restore an agent's previous code, keeping permissions and data."""
    from akshi_mesh.features.agents.changes import install

    return await install.apply(agents.local, install.rollback, agent)

"""Parse the [[agents]] and [[secrets]] tables of runtime.toml.

They define each agent's permissions, and where secrets may be sent. Secret values are never stored
in the file.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Annotated, Any, ClassVar, Final

from akshi_mesh.config.labels import check_sources, read_labels
from akshi_mesh.config.limits import default_limits
from akshi_mesh.config.postgres import password_binding, read_postgres
from akshi_mesh.config.section import ConfigFiles, Fits, Parsed, Section, WrongValue
from identity.cbor import Between, Length
from identity.trust import Capability
from sandbox.agent_spec import (
    A2A_SERVER,
    ALLOWED_MAX,
    ENV_MAX,
    FUEL_MAX,
    MEMORY_MB_MAX,
    NATIVE_MEMORY_MB_MAX,
    SERVERS_MAX,
    SERVICES,
    AgentSpec,
    McpServerSpec,
    download_error,
    variable_error,
)
from sandbox.builtin import BUILTINS, FOLDER
from sandbox.capabilities import DECLARATIONS
from sandbox.capabilities.a2a import AgentPattern
from sandbox.errors import MalformedInput
from sandbox.rules.approvals import (
    RULE_DEFAULT,
    SCOPES_MAX,
    TIMEOUT_S_DEFAULT,
    TIMEOUT_S_MAX,
    ApprovalRule,
    When,
)
from sandbox.rules.budget import Money, SpendPolicy, currency_warning
from sandbox.rules.endpoint import INDEX_METHODS, METHODS, EndpointRule, Url, why_not_public
from sandbox.rules.names import CLIENT, NAME_PATTERN
from sandbox.rules.secrets import (
    FORMAT_DEFAULT,
    HEADER_DEFAULT,
    PLAIN,
    SecretBinding,
    SecretSource,
    is_for_vault,
)

SECRETS_MAX: Final = 256  # Every outgoing request is matched against all of these tables.
VARIABLE_KEY: Final = "secret_env_var"
# The name of an environment variable (POSIX.1-2017 §8.1, in either case) or of a secret. Messages
# never repeat a wrong name, since it may be the secret itself, written in the wrong place.
VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")
Variable = Annotated[str, Fits(VARIABLE.fullmatch, "the name of an environment variable")]
AGENTS_MAX = 64
DEPLOYED_TIMEOUT_S: Final = 300  # for an approval, on a node where nobody may ever answer
Timeout = Annotated[int, Between(1, TIMEOUT_S_MAX)]

# TOML key paths of the `AgentSpec` fields whose key differs from the field name.
AGENT_KEYS: Final[Mapping[str, tuple[str, ...]]] = {
    **{key: ("limits", key) for key in ("memory_mb", "fuel", "wall_clock_s", "workers", "queue")},
    **{key: ("limits", key) for key in ("database_mb", "scratch_mb")},
    **{key: ("limits", key) for key in ("disk_mb", "keep_days")},
    "restart_backoff_s": ("restart_backoff_secs",),
    "peers_allowed": ("peers", "allowed"),
    "peer_descriptions": ("peers", "pinned"),
    "filesystem_allowed": ("filesystem", "allowed"),
    "filesystem_writable": ("filesystem", "writable"),
    "filesystem_mounted": ("filesystem", "mounted"),
    "journals_allowed": ("journals", "allowed"),
    "journals_writable": ("journals", "writable"),
}
SERVER_KEYS: Final = {"timeout_s": ("timeout_secs",)}  # the same for `McpServerSpec`


@dataclass(frozen=True, slots=True)
class DefaultLimits:
    """An agent's `default_limits` table in runtime.toml. Values in [agents.limits] override it."""

    memory_mb: Annotated[int, Between(1, MEMORY_MB_MAX)] | None = None
    fuel: Annotated[int, Between(1, FUEL_MAX)] | None = None
    scratch_mb: Annotated[int, Between(1, NATIVE_MEMORY_MB_MAX)] | None = None


@dataclass(frozen=True, slots=True)
class SecretTable:
    """A [[secrets]] table in runtime.toml, which lets a named secret be sent to one endpoint."""

    GONE: ClassVar[Mapping[str, str]] = dict.fromkeys(
        ("value", "secret", "token", "key", "password"),
        "secret values cannot be in this file; store the value with: akshi-node secrets set NAME",
    )

    #: The secret's name. Several tables can use the same one.
    name: str
    #: `[http://]HOST[:PORT][/PATH]`, without `*`.
    endpoint: str
    #: Add the secret only for these HTTP methods. Default: all
    methods: tuple[str, ...] | None = None
    #: Add the secret only for this agent. Default: all
    agent: str | None = None
    #: The header that carries the secret. It replaces the agent's own.
    header: str = HEADER_DEFAULT
    #: `{}` is the value, and `{base64}` its base64 encoding.
    format: str = FORMAT_DEFAULT
    #: Read the value from there, where anyone who can read the node's environment can see it.
    secret_env_var: Variable | None = None

    def __post_init__(self) -> None:
        if self.methods == ():
            why = "'methods' is empty; leave it out to allow every method"
            raise WrongValue("methods", why=why)
        try:
            self.source()
        except MalformedInput as malformed:
            raise WrongValue(why=str(malformed)) from malformed

    def source(self) -> SecretSource:
        """Return where this secret may be sent, and which environment variable supplies it."""
        binding = SecretBinding.parse(
            self.name,
            self.endpoint,
            methods=self.methods or (),
            agent=self.agent,
            header=self.header,
            format=self.format,
        )
        return SecretSource(binding, self.secret_env_var)


def read_secrets(root: Section, agents: Sequence[AgentSpec]) -> tuple[SecretSource, ...]:
    """Parse [[secrets]], and warn about each secret whose agent is not in `agents`."""
    sources: dict[SecretBinding, SecretSource] = {}
    for table in root.tables("secrets", limit=SECRETS_MAX):
        secret = table.read(SecretTable)
        if secret is None:
            continue
        source = secret.source()
        owner = secret.agent
        if source.binding in sources:
            table.wrong(why=f"secret {secret.name!r} has the same endpoint twice")
        sources[source.binding] = source
        # An owner with a dot is a [router] route or a [spend] payment rail, rather than an agent.
        known = owner is None or owner in SERVICES or owner.startswith(("rail.", "route."))
        if not known and owner not in [spec.name for spec in agents]:
            why = f"there is no agent {owner!r}, so this secret is never used"
            table.note("agent", why=why)
    return tuple(sources.values())


def read_agents(root: Section, *, voters: int) -> tuple[tuple[AgentSpec, ...], list[SecretSource]]:
    """Return the configured agents, and the secrets that their endpoints refer to.

    `voters` is the number of operators who can answer approval requests.
    """
    agents: dict[str, AgentSpec] = {}
    secrets: list[SecretSource] = []
    labelled: list[tuple[Section, AgentSpec]] = []
    for section in root.tables("agents", limit=AGENTS_MAX):
        spec, named = _read_agent(section, voters=voters)
        secrets += named
        if spec is not None:
            if why := why_reserved(spec.name):
                section.wrong("name", why=why)
            # Some file systems ignore case, so two such names would share a journal.
            if spec.name.lower() in agents:
                section.wrong("name", why=f"agent {spec.name!r} appears twice")
            agents[spec.name.lower()] = spec
            labelled += [(section.table("labels"), spec)] if spec.labels else []
    for table, spec in labelled:
        check_sources(table, spec, agents.values())
    _refuse_replaceable(root, agents.values())
    return tuple(agents.values()), secrets


def why_reserved(name: str) -> str | None:
    if name.lower().startswith(CLIENT):
        return f"names that start with {CLIENT} are reserved for API clients"
    return None


def _refuse_replaceable(root: Section, agents: Collection[AgentSpec]) -> None:
    """Report an error for each granted path that an MCP server could swap for a symlink."""
    if not any(server.write for spec in agents for server in spec.mcp_servers):
        return
    for agent in root.tables("agents", limit=AGENTS_MAX):
        lists = [(agent.table("filesystem"), "allowed"), (agent, "read")]
        for server in agent.tables("mcp_servers", limit=SERVERS_MAX):
            lists += [(server, "read"), (server, "write")]
        for table, key in lists:
            for written in table.get(key, tuple[str, ...], ()):
                if why := why_replaceable(written, agents, table.files):
                    table.wrong(key, why=why)


def why_replaceable(written: str, agents: Iterable[AgentSpec], files: ConfigFiles) -> str:
    """Return an error message if an MCP server could swap the path `written` for a symlink.

    That is possible if a server of one of `agents` may write to a parent directory. Otherwise
    return "".
    """
    writable = {path for spec in agents for server in spec.mcp_servers for path in server.write}
    if "\0" in written or not files.leads_through(written, writable):
        return ""
    why = f"an MCP server may write to a parent of {written!r}, and could replace it"
    return f"{why} with a symlink: use the writable directory itself instead"


def _read_agent(
    section: Section, *, voters: int
) -> tuple[AgentSpec | None, Sequence[SecretSource]]:
    name = section.get("name", str, "")
    granted = section.get("capabilities", frozenset[Capability], frozenset())
    is_source = any(key in section for key in ("source", "command", "url", "builtin"))
    endpoints, secrets = _read_endpoints(section.table("endpoints"), name)
    server = _read_server(section)
    if server is not None:
        granted = granted | {Capability.HTTP_FETCH}
        endpoints = (server, *endpoints)
    has_buckets = bool(section.peek("s3"))
    fetches_only_buckets = has_buckets and (
        Capability.HTTP_FETCH not in granted or "endpoints" not in section
    )
    if has_buckets and Capability.HTTP_FETCH not in granted:
        # Like `url`, a bucket brings the capability that it needs. That must not open the
        # endpoints for which the owner has left the capability off.
        granted = granted | {Capability.HTTP_FETCH}
        endpoints = ()
    section.table("peers").get("allowed", tuple[AgentPattern, ...])  # reports invalid patterns
    named = {Capability.JOURNAL} if section.table("journals").peek("allowed") else set()
    databases = read_postgres(section, name)
    spec = section.read(
        AgentSpec,
        keys=AGENT_KEYS,
        given={
            "wasm_path": "" if is_source else _read_wasm_path(section, name),
            "source": _read_source(section, name),
            "capabilities": granted,
            "workspace": _read_workspace(section),
            "environment": _read_environment(section),
            "read": _read_paths(section, "read", may_be_files=True),
            "has_workers": "workers" in section.table("limits"),
            "renews_fuel": "fuel" not in section.table("limits"),
            "renews_clock": "wall_clock_s" not in section.table("limits"),
            "filesystem_allowed": _read_paths(section.table("filesystem"), "allowed"),
            "filesystem_writable": _read_paths(section.table("filesystem"), "writable"),
            "filesystem_mounted": _read_paths(section.table("filesystem"), "mounted"),
            "endpoints": endpoints,
            "approval": _read_approval(section, granted | named, voters=voters),
            "decision_quorum": _read_decision(section.table("approval"), voters=voters),
            "spend": _read_spend(section, granted),
            "mcp_servers": _read_mcp_servers(section),
            "postgres": databases,
            "labels": read_labels(section, databases),
        },
    )
    if server is None:
        _note_missing_sections(
            section, granted - {Capability.HTTP_FETCH} if fetches_only_buckets else granted
        )
    if spec is not None:
        spec = _with_builtin_settings(spec, section)
        secrets += _secrets_of_servers(spec)
        secrets += [SecretSource(password_binding(name, grant)) for grant in spec.postgres]
        secrets += [SecretSource(grant.binding(name)) for grant in spec.s3]
    chosen = section.table("default_limits").read(DefaultLimits) or DefaultLimits()
    return None if spec is None else _with_defaults(spec, section.table("limits"), chosen), secrets


def _with_defaults(spec: AgentSpec, limits: Section, chosen: DefaultLimits) -> AgentSpec:
    """Return `spec` with a default for each resource limit that is not set in `limits`.

    `limits` is the agent's [agents.limits] table. `chosen` is its `default_limits` table, which
    takes precedence over the built-in defaults for this kind of agent.
    """
    written = {key: value for key, value in asdict(chosen).items() if value is not None}
    defaults = default_limits(spec) | written
    return replace(spec, **{key: value for key, value in defaults.items() if key not in limits})


def _with_builtin_settings(spec: AgentSpec, section: Section) -> AgentSpec:
    """Return `spec` with a built-in agent's default for each setting that `section` lacks."""
    settings = BUILTINS[spec.builtin].settings if spec.builtin in BUILTINS else ()
    unset: dict[str, Any] = {key: value for key, value in settings if key not in section}
    return replace(spec, **unset)


def _read_workspace(section: Section) -> str:
    """Return the path of the agent's git repository, or an empty string."""
    written = section.get("workspace", str, "")
    files = section.files
    if not written or "\0" in written:
        if "workspace" in section:
            section.wrong("workspace", why="'workspace' is empty or contains a NUL")
        return ""
    path = files.place(written)
    # These match a normal repository, a worktree and a bare repository.
    heads = (f"{path}/.git/HEAD", f"{path}/.git", f"{path}/HEAD")
    if not any(map(files.is_file, heads)):
        section.note("workspace", why=f"{path} is not the root of a git repository")
    return path


def _read_environment(section: Section) -> tuple[tuple[str, str], ...]:
    """Return the environment variables configured for a native agent."""
    written = section.peek("environment")
    table = section.table("environment")
    found = []
    names = written if isinstance(written, dict) else {}
    if len(names) > ENV_MAX:
        table.wrong(why=f"environment: more than {ENV_MAX} entries")
    for name, raw in names.items():
        value = str(table.get(name, int if type(raw) is int else str, ""))
        if why := variable_error(name, value):
            table.wrong(name, why=f"environment: {why}")
        elif is_for_vault(name, value):
            why = (
                "environment: API keys are never passed to an agent; the node adds them to its "
                "requests"
            )
            table.wrong(name, why=f"{why}. Remove {name} here")
        found.append((name, value))
    return tuple(sorted(found))


def _read_server(section: Section) -> EndpointRule | None:
    """Return a rule that allows requests to the agent's A2A server (its `url`), or None."""
    if "url" not in section:
        return None
    for key in ("source", "wasm_path", "command", "builtin"):
        if key in section:
            section.wrong(key, why=f"'url' and {key!r} are mutually exclusive")
    try:
        return EndpointRule.parse(Url.parse(section.get("url", str, "")).origin)
    except MalformedInput as malformed:
        section.wrong("url", why=str(malformed))
        return None


def _read_source(section: Section, name: str) -> str:
    """Return the path of the agent's source file or directory, or an empty string.

    An agent with a `command` defaults to the directory NAME next to the configuration file.
    """
    if "url" in section:
        return A2A_SERVER
    if "builtin" in section:
        return _read_builtin(section)
    written = section.get("source", str, name if NAME_PATTERN.fullmatch(name) else "")
    if "wasm_path" in section and "command" in section:
        section.wrong("command", why="'command' and 'wasm_path' are mutually exclusive")
    if "source" not in section:
        return section.files.place(written) if written and "command" in section else ""
    if "wasm_path" in section:
        section.wrong("source", why="'source' and 'wasm_path' are mutually exclusive")
    if not written or "\0" in written:
        section.wrong("source", why="'source' is empty or contains a NUL")
        return ""
    return section.files.place(written)  # A missing file stops only this agent, not the node.


def _read_builtin(section: Section) -> str:
    """Return the source directory of a built-in agent."""
    for key in ("source", "wasm_path", "command"):
        if key in section:
            section.wrong(key, why=f"'builtin' and {key!r} are mutually exclusive")
    if (name := section.get("builtin", str, "")) not in BUILTINS:
        section.wrong("builtin", why=f"'builtin': expected one of {', '.join(BUILTINS)}")
        return ""
    return str(FOLDER / name)


def _read_wasm_path(section: Section, name: str) -> str:
    """Return the path of the agent's component, by default NAME.wasm beside the configuration."""
    if "wasm_path" not in section and not NAME_PATTERN.fullmatch(name):
        return ""  # the invalid name is reported elsewhere
    written = section.get("wasm_path", str, f"{name}.wasm")
    if not written or "\0" in written:
        section.wrong("wasm_path", why="'wasm_path' is empty or contains a NUL")
        return ""
    return section.files.place(written)


def _read_paths(table: Section, key: str, *, may_be_files: bool = False) -> tuple[str, ...]:
    """Return the absolute paths under `key`, and warn about any that do not exist."""
    files = table.files
    found = []
    for written in table.get(key, tuple[str, ...], ()):
        if not written or "\0" in written:
            table.wrong(key, why="a path is empty or contains a NUL")
            continue
        path = files.place(written)
        if not (files.is_directory(path) or (may_be_files and files.is_file(path))):
            table.note(key, why=f"no {'file or ' if may_be_files else ''}directory {path}")
        found.append(path)
    return tuple(found)


def _note_missing_sections(section: Section, granted: frozenset[Capability]) -> None:
    for capability, declaration in DECLARATIONS.items():
        name = declaration.section
        if name is None:
            continue
        if capability in granted and name not in section:
            section.note(
                "capabilities",
                capability.value,
                why=f"{capability.value!r} is granted without [agents.{name}] allowed, "
                "so it can reach nothing",
            )
        elif capability not in granted and name in section:
            section.note(name, why=f"[agents.{name}] has no effect: {capability.value!r} is off")


# --- [agents.endpoints] ---------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class EndpointTable:
    """An entry in an agent's HTTP allowlist, in its TOML table form rather than as a string."""

    GONE: ClassVar[Mapping[str, str]] = {
        "domain": "write host",
        "url": "write host, port and path",
        "path_prefix": "write path",
    }

    #: A host name, a `*.` wildcard or an IP address. The prefix `http://` allows plain HTTP.
    host: str
    #: The only allowed port. Default: 443, or 80 for http
    port: int | None = None
    #: The allowed path, including subpaths. Default: `"/"`
    path: str | None = None
    #: Any of DELETE, GET, HEAD, OPTIONS, PATCH, POST and PUT. Default: all
    methods: tuple[str, ...] | None = None
    #: Allow loopback and other non-public addresses.
    private: bool = False
    #: [Follow up to five redirects](capabilities/http_fetch.md#limits) between endpoints that both
    #: have this key.
    redirects: bool = False
    #: A secret to add to these requests.
    secret_env_var: Variable | None = None
    #: Its header. Default: as in [`[[secrets]]`](#secrets)
    header: str | None = None
    #: Its format. Default: as in `[[secrets]]`
    format: str | None = None
    #: Treat the endpoint as [a package index](capabilities/http_fetch.md#package-indexes). Omit
    #: `methods`.
    index: bool = False

    def __post_init__(self) -> None:
        if " " in self.host:
            raise WrongValue(
                "host", why="'host' is only a host name; port, path and methods are separate keys"
            )
        if self.methods == ():
            why = "'methods' is empty; leave it out to allow every method"
            raise WrongValue("methods", why=why)
        for key in ("header", "format"):
            if getattr(self, key) is not None and self.secret_env_var is None:
                why = f"{key!r} needs {VARIABLE_KEY!r}"
                raise WrongValue(key, why=why)
        try:
            self.rule()
        except MalformedInput as malformed:
            raise WrongValue("host", why=str(malformed)) from malformed

    def rule(self) -> EndpointRule:
        rule = EndpointRule.parse(self.host)
        more: dict[str, Any] = {"is_private": self.private, "follows": self.redirects}
        if self.port is not None:
            more["port"] = self.port
        if self.path is not None:
            more["path"] = self.path.removesuffix("/") or "/"
        if self.methods is not None:
            more["methods"] = EndpointRule.read_methods(self.methods)
        if self.index:
            more = {"methods": INDEX_METHODS, "is_index": True} | more
        for key, is_written in (("path", rule.path != "/"), ("methods", rule.methods != METHODS)):
            if key in more and is_written:
                raise MalformedInput(
                    f"'host' already specifies the {key}", what="endpoint", text=self.host
                )
        return replace(rule, **more)

    def secret(self, agent: str) -> SecretSource | None:
        """Return the secret for requests of `agent` to this endpoint, if the table names one.

        Raises:
            MalformedInput: the header or format cannot carry a secret.
        """
        if self.secret_env_var is None:
            return None
        place = replace(self.rule(), is_private=False, follows=False, is_index=False)
        header = self.header or HEADER_DEFAULT
        form = self.format or FORMAT_DEFAULT
        binding = SecretBinding(self.secret_env_var, place, agent, header, form)
        return SecretSource(binding, self.secret_env_var)


def _read_endpoints(
    endpoints: Section, agent: str
) -> tuple[tuple[EndpointRule, ...], list[SecretSource]]:
    rules: list[EndpointRule] = []
    secrets: list[SecretSource] = []
    allowed = endpoints.get("allowed", tuple[EndpointRule | EndpointTable, ...], ())
    for number, item in enumerate(allowed):
        if isinstance(item, EndpointTable):
            rules.append(item.rule())
            try:
                secret = item.secret(agent)
            except ValueError as malformed:
                endpoints.wrong("allowed", number, VARIABLE_KEY, why=str(malformed))
            else:
                secrets += [secret] if secret else []
        else:
            rules.append(item)
    if len(rules) > ALLOWED_MAX:
        endpoints.wrong("allowed", why=f"more than {ALLOWED_MAX} endpoints")
    for rule, why in blocked_endpoints(rules):
        text = f"{rule} is not a public address ({why}): write 'private {rule}'"
        endpoints.note("allowed", why=text)
    return tuple(rules), secrets


def blocked_endpoints(rules: Sequence[EndpointRule]) -> list[tuple[EndpointRule, str]]:
    """Return (rule, reason) for each HTTP allowlist rule whose host is blocked as non-public.

    Hosts such as loopback addresses can only be reached if a rule for them has the `private` flag.
    """
    blocked = []
    for rule in rules:
        is_allowed = (other.is_private and other.covers_host(rule.host) for other in (rule, *rules))
        if rule.is_web or any(is_allowed):
            continue
        address = Url(rule.scheme, rule.host.removeprefix("*."), rule.port).address
        why = why_not_public(address) if address is not None else None
        if rule.host == "localhost" or rule.host.endswith(".localhost"):
            why = "loopback"
        if why is not None:
            blocked.append((rule, why))
    return blocked


# --- [agents.approval] ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ApprovalTable:
    """[agents.approval]: which calls to one capability require approval."""

    GONE: ClassVar[Mapping[str, str]] = {
        "timeout_secs": "write timeout_s here; timeout_secs is for all capabilities"
    }

    #: `"medium"` includes high risk.
    when: When = "always"
    #: Without a decision by then, the call fails with `approval-timeout`. Default: `timeout_secs`,
    #: or else a day, or 5 minutes with `deployed`
    timeout_s: Timeout | None = None
    #: How many must approve, of this node and `[approval] operators`. One denial refuses the call.
    quorum: int = 1
    #: Rules for calls that never need approval. `approvals always` writes them.
    allow: Annotated[tuple[str, ...], Length(0, SCOPES_MAX)] = ()


def _read_approval(
    section: Section, granted: frozenset[Capability], *, voters: int
) -> Mapping[Capability, ApprovalRule]:
    """Parse [agents.approval] into an approval rule for each granted capability.

    The result is empty if `RULE_DEFAULT` applies to all, since the agent has no such section.
    """
    table = section.table("approval")
    is_deployed = section.peek("deployed") is True
    default_s = DEPLOYED_TIMEOUT_S if is_deployed else TIMEOUT_S_DEFAULT
    timeout_s = table.get("timeout_secs", Timeout, default_s)
    rules: dict[Capability, ApprovalRule] = {}
    default = ApprovalTable(RULE_DEFAULT.when)  # also what removing the last "always" rule leaves
    for capability in Capability:
        key = capability.value
        written = table.get(key, bool | ApprovalTable, default)
        if isinstance(written, bool):
            written = ApprovalTable("always" if written else "never")
        if not 1 <= written.quorum <= voters:
            _wrong_quorum(table, key, voters)
        elif capability in granted:
            timeout = written.timeout_s or timeout_s
            rules[capability] = ApprovalRule(written.when, timeout, written.quorum, written.allow)
        elif written != default and written.when != "never":
            table.note(key, why=f"no approval is needed: {key!r} is off")
    return rules if "approval" in section or is_deployed else {}


@dataclass(frozen=True, slots=True)
class DecisionTable:
    """[agents.approval] decision: how many operators must approve an `akshi.approval`."""

    quorum: int = 1


def _read_decision(table: Section, *, voters: int) -> int | None:
    """Return the quorum for an agent's decisions: 0 if they are off, or None if it is not set."""
    if "decision" not in table:
        return None
    written: bool | DecisionTable = table.get("decision", bool | DecisionTable, DecisionTable())
    if isinstance(written, bool):
        return int(written)
    if not 1 <= written.quorum <= voters:
        _wrong_quorum(table, "decision", voters)
    return written.quorum


def _wrong_quorum(table: Section, key: str, voters: int) -> None:
    who = f"and {voters - 1} in [approval] operators" if voters > 1 else "is the only approver"
    table.wrong(key, "quorum", why=f"'quorum' expects 1 to {voters}: this node {who}")


# --- [agents.spend] -------------------------------------------------------------------------------

# Accepted spellings of each key. Keys that end in `_usd` take a number.
SPEND_KEYS: Final[Mapping[str, tuple[str, ...]]] = {
    "daily": ("daily", "daily_budget_usd", "budget_cap"),
    "per_action": ("per_action", "per_inference_max_usd", "per_action_limit"),
    "rails": ("rails", "allowed_rails"),
    "simulation": ("simulation_mode",),
}

_NO_MONEY: Final = Money.parse("0USD")  # placeholder for an amount reported as invalid


def _read_spend(section: Section, granted: frozenset[Capability]) -> SpendPolicy | None:
    """Parse an agent's budget from [agents.spend], or return None if that table is missing.

    If the table is invalid, report the error and return None.
    """
    spend = section.table("spend")
    if "spend" not in section:
        if Capability.SPEND in granted:
            why = "'spend' is granted, but without [agents.spend] the agent cannot spend anything"
            section.note("capabilities", "spend", why=why)
        return None
    if not granted & {Capability.SPEND, Capability.INFERENCE}:
        why = "[agents.spend] has no effect: 'spend' and 'inference' are off"
        section.note("spend", why=why)
    keys = {field: (_written(spend, names),) for field, names in SPEND_KEYS.items()}
    dollars = {
        field: spend.get(key, Annotated[Money, Parsed(_dollars, takes=float)], _NO_MONEY)
        for field, (key,) in keys.items()
        if key.endswith("_usd")
    }
    policy = spend.read(SpendPolicy, keys=keys, given=dollars)
    if policy is not None and (warning := currency_warning(str(policy.daily))):
        spend.note(*keys["daily"], why=warning)
    return None if policy is None else replace(policy, rails=tuple(dict.fromkeys(policy.rails)))


def _written(section: Section, names: Sequence[str]) -> str:
    """Return which of a setting's alternative `names` appears in `section`, by default the first.

    An error is reported if more than one appears.
    """
    written = [name for name in names if name in section]
    for second in written[1:]:
        section.wrong(second, why=f"{second!r} and {written[0]!r} are the same; write one of them")
        section.later(second, "not read")  # marks the key as known, so it is reported only once
    return written[0] if written else names[0]


def _dollars(amount: float) -> Money:
    """Convert a dollar amount to `Money`, rejecting more than six decimal places."""
    text = format(amount, ".6f") if math.isfinite(amount) else str(amount)
    if not math.isfinite(amount) or float(text) != amount:
        raise MalformedInput("expected a number with at most six decimals", what="money", text=text)
    return Money.parse(f"{text}USD")


# --- [[agents.mcp_servers]] -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SecretValue:
    """An `env` entry whose value comes from the secret store."""

    secret: Annotated[str, Fits(NAME_PATTERN.fullmatch, "the name of a secret")]


def _read_env(server: Section) -> dict[str, Any]:
    """Parse an MCP server's `env`, which is a list of variable names or a table of values."""
    found: dict[str, list[Any]] = {"env": [], "env_values": [], "env_secrets": []}
    written = server.peek("env")
    if not isinstance(written, dict):
        return {**dict.fromkeys(found, ()), "env": server.get("env", tuple[str, ...], ())}
    table = server.table("env")
    if len(written) > ENV_MAX:
        table.wrong(why=f"env: more than {ENV_MAX} entries")
    for name, value in written.items():
        kind = type(value) if type(value) is int or value is True else str | SecretValue
        value = table.get(name, kind, "")  # noqa: PLW2901 - now validated
        if why := variable_error(name, str(value)):
            table.wrong(name, why=f"env: {why}")
        elif value is True:
            found["env"].append(name)
        elif isinstance(value, SecretValue):
            found["env_secrets"].append((name, value.secret))
        elif is_for_vault(name, str(value)):
            remedy = f'write {name} = {{ secret = "NAME" }}, then: akshi-node secrets set NAME'
            table.wrong(name, why=f"env: a secret cannot be in this file; {remedy}")
        else:
            found["env_values"].append((name, str(value)))
    return {key: tuple(entries) for key, entries in found.items()}


def _secrets_of_servers(agent: AgentSpec) -> list[SecretSource]:
    return [
        SecretSource(
            SecretBinding.parse(name, spec.secret_place(variable), agent=agent.name, format=PLAIN)
        )
        for spec in agent.mcp_servers
        for variable, name in spec.env_secrets
    ]


def _read_mcp_servers(section: Section) -> tuple[McpServerSpec, ...]:
    servers: dict[str, McpServerSpec] = {}
    for table in section.tables("mcp_servers", limit=SERVERS_MAX):
        argv = table.get("argv", tuple[str, ...], ())
        if argv and "/" in argv[0]:
            argv = (table.files.place(argv[0]), *argv[1:])
        spec = table.read(
            McpServerSpec,
            keys=SERVER_KEYS,
            given={
                "argv": argv,
                "renews_timeout": "timeout_secs" not in table,
                **_read_env(table),
                "read": _read_paths(table, "read", may_be_files=True),
                "write": _read_paths(table, "write", may_be_files=True),
            },
        )
        if spec is None:
            continue
        if why := download_error(spec):
            table.note("argv", why=why)
        if not spec.tools:
            why = f"mcp server {spec.name!r} has no 'tools', so the agent can call none"
            table.note(why=why)
        # `akshi-node mcp` finds servers by AGENT/SERVER and ignores case.
        if spec.name.lower() in servers:
            table.wrong("name", why=f"mcp server {spec.name!r} appears twice")
        servers[spec.name.lower()] = spec
    return tuple(servers.values())

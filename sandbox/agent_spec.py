"""The validated configuration of an agent.

Only the configuration loader creates these objects. Do not rename their classes or fields:
`fingerprint` hashes the names into approvals.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import ClassVar, Final, Literal

from identity.cid import is_wasm_cid
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, PYTHON, RESEARCH
from sandbox.errors import MalformedInput
from sandbox.fingerprint import HASHED_IF_SET, NOT_HASHED, fingerprint, with_stable_paths
from sandbox.formats.a2a.profile import SKILLS_MAX, Profile, Skill
from sandbox.mcp_server_spec import (
    ARGUMENT_CHARS_MAX,
    ARGUMENTS_MAX,
    ENV_MAX,
    PACKAGE_RUNNERS,
    PATHS_MAX,
    SERVER_NAME,
    SERVERS_MAX,
    TOOL_NAME,
    URL_PATTERN,
    Ask,
    McpServerSpec,
    World,
    download_error,
    is_absolute,
    variable_error,
)
from sandbox.pacing.rate import Rate
from sandbox.rules import postgres_grants, s3_grants, skill_pins
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.budget import SpendPolicy
from sandbox.rules.endpoint import WEB, EndpointRule, Url
from sandbox.rules.labels import LabelRules
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.postgres_grants import PostgresGrant
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.search_service import SearchService
from sandbox.rules.skill_pins import SkillPin
from sandbox.rules.sql import DATABASE_MB_DEFAULT, DATABASE_MB_MAX
from sandbox.rules.time_zone import zone_named

# These names are defined in the modules above, and can also be imported from this one.
__all__ = [
    "ENV_MAX",
    "PACKAGE_RUNNERS",
    "SERVERS_MAX",
    "SERVER_NAME",
    "TOOL_NAME",
    "Ask",
    "McpServerSpec",
    "World",
    "download_error",
    "fingerprint",
    "variable_error",
    "with_stable_paths",
]

VERSION_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.+!-]{0,39}")

MEMORY_MB_MAX = 2_048  # in WebAssembly; beyond this, pointers do not fit a signed 32-bit integer
# What every deploy permission allows, and the most that a package of format 1 can request.
PACKAGE_MEMORY_MB: Final = 64
NATIVE_MEMORY_MB = 512  # the default for a `command`; common Python frameworks use 90 to 120
NATIVE_MEMORY_MB_MAX = 65_536
SCRATCH_MB: Final = 64  # the size of a native agent's /tmp and /dev/shm; see config/limits.py
NATIVE_WALL_CLOCK_S = 300.0  # the default for a `command`; imports alone take 3 to 5 s
WORKSPACE_MEMORY_MB: Final = 4_096  # the default with a `workspace`; agents use 300 to 900 alone
WORKSPACE_WALL_CLOCK_S: Final = 3_600.0  # the default with a `workspace`; builds can be slow
DISK_MB: Final = 4_096  # per conversation
DISK_MB_MAX: Final = 1 << 20
KEEP_DAYS: Final = 14.0  # how long a workspace is kept after its last task
KEEP_DAYS_MAX: Final = 3_650.0
WORKERS_MAX = 8
QUEUE_MAX = 4_096
INSTRUCTIONS_CHARS_MAX: Final = 16_000  # instructions are sent with every prompt
# Measured: 3.8 to 4.9 million units a millisecond, so about 2.5 s of one core.
FUEL_DEFAULT = 10_000_000_000
FUEL_MAX = 2**63 - 1  # the largest number in a signed 64-bit field of a frame
WALL_CLOCK_S_MAX = 24 * 3600.0
RESTARTS_MAX = 1_000
RESTART_BACKOFF_S_MAX = 3_600.0
ALLOWED_MAX = 256  # entries per allowlist; each call checks all of them
# Name prefixes reserved for the secrets of [router] routes and [spend] rails.
_NOT_AGENTS = frozenset({"rail", "route"})
# The names under which services of the node get their secrets.
SERVICES: Final = frozenset({"notify", "telemetry"})
ASSISTANT_KEYS: Final = (
    *("instructions", "model", "long_jobs", "grant_tools"),
    *("memory", "shared_memory", "summarize", "show_steps"),
)
_NOT_FILES = frozenset({"dev", "proc", "sys"})  # kernel interfaces that look like files
# Disabled unless an agent needs them.
WasmFeature = Literal["gc", "exceptions", "function-references"]
Need = Literal["model", "secret", "folder", "server"]
# The proxy agent that is used as the `source` of agents with a `url`.
A2A_SERVER = str(PurePosixPath(__file__).parent / "runtimes/python/guest/a2a_server.py")


@dataclass(frozen=True, slots=True)
class PeerDescription:
    """What the agent at the address `agent` said about itself when the owner granted it.

    `documents` is the node's own finding that it was one of the owner's documents agents.
    """

    agent: str
    description: str = ""
    documents: bool = field(default=False, metadata=HASHED_IF_SET)


@dataclass(frozen=True, slots=True)
class AgentSpec:
    """The configuration of one agent: its code, its permissions and its limits.

    Paths are absolute, and an empty allowlist allows nothing. A capability missing from `approval`
    uses `RULE_DEFAULT`; one missing from `rates` has no rate limit. The loader replaces some
    defaults for each kind of agent: see `config/limits.py` and `sandbox.builtin.BUILTINS`.
    """

    # Unsupported [[agents]] keys, with a hint about what to use instead.
    GONE: ClassVar[Mapping[str, str]] = {
        "wasm": "write wasm_path",
        "tick_interval_secs": 'write every = "15m" under [agents.schedule]',
        "tick_interval_ms": 'write every = "15m" under [agents.schedule]',
        "fuel_limit": "write fuel under [agents.limits]",
        "memory_limit_mb": "write memory_mb under [agents.limits]",
        "spend_policy": "write [agents.spend]",
        "enabled": "remove the agent from the file instead",
        "env": "write environment, for an agent with a command; others get their data in a task",
    }
    LATER: ClassVar[Mapping[str, str]] = {
        "tags": "'tags' are not shown in this release",
    }

    #: The name, which also determines the agent's key and journal.
    name: str
    #: The agent's [WebAssembly component](../spec/agent-abi.md). Default: `NAME.wasm`
    wasm_path: str  # empty if there is a `source`
    capabilities: frozenset[Capability] = field(default_factory=frozenset)
    #: Agents to call, as `self/AGENT`, `NAME/AGENT`, `did:key:…/AGENT`, or `@TAG/AGENT` for [a
    #: pool](../howto/sites.md#run-a-fleet). `*` in `AGENT` is a wildcard.
    peers_allowed: tuple[str, ...] = ()
    #: Directories to read. Each appears under its last component, which must be unique:
    #: `"/srv/notes"` is `/notes`.
    filesystem_allowed: tuple[str, ...] = ()
    #: Up to {MEMORY_MB_MAX}, or {NATIVE_MEMORY_MB_MAX} for all processes of a native agent. With a
    #: `workspace`, it is per conversation.
    memory_mb: int = 16
    #: The compute limit in tier 1. Ten billion is about 2.5 s of CPU time.
    fuel: int = FUEL_DEFAULT
    #: The time limit, up to {WALL_CLOCK_S_MAX}, which each progress report resets.
    #: [Waiting](agents.md#parking) does not count.
    wall_clock_s: float = 30.0
    #: The most concurrent tasks, including waiting ones, up to {WORKERS_MAX}. If unset, any number
    #: can wait while others compute, and an agent with a `workspace` runs 4 conversations at a
    #: time. Default: none
    workers: int = 1
    #: The most queued tasks, up to {QUEUE_MAX}. More are refused as `busy`.
    queue: int = 256
    #: How many times a crashed worker is replaced before the agent is stopped, up to
    #: {RESTARTS_MAX}.
    max_restarts: int = 10
    #: The delay before the first replacement, which doubles each time. A task whose worker was
    #: killed also waits this long.
    restart_backoff_s: float = 5.0
    wasi: Literal["none", "empty"] = "none"
    #: Reuse a worker process for tasks from different originators. A tier 1 Python agent never
    #: does.
    share_originators: bool = False
    #: Pins the component to a CID from `agents inspect`. If unset, the first component that runs is
    #: approved, and a change needs `agents reload`.
    wasm_cid: str | None = None
    endpoints: tuple[EndpointRule, ...] = ()
    approval: Mapping[Capability, ApprovalRule] = field(default_factory=dict)
    rates: Mapping[Capability, Rate] = field(default_factory=dict)
    spend: SpendPolicy | None = None
    mcp_servers: tuple[McpServerSpec, ...] = ()
    #: Instead of `wasm_path`: [a Python file](../howto/agents.md), or a directory with `agent.py`
    #: and its libraries.
    source: str = ""
    #: The [sandbox](../explanation/sandbox.md#which-tier): WebAssembly, a jail or a microVM. Tier 3
    #: has the keys of tier 2, but needs a `command` and cannot have a `workspace`.
    tier: Literal[1, 2, 3] = 1
    #: In tier 2, the executable and its arguments, run in `source` (default `NAME`). A bare name is
    #: looked up in its `.venv/bin`, `venv/bin` and `node_modules/.bin`, then in `/usr/local/bin`,
    #: `/usr/bin` and `/bin`.
    command: tuple[str, ...] = ()
    #: The port inside the jail, if `command` is [an A2A server](libraries.md#project-detection).
    #: Default: none
    a2a_port: int = 0
    #: Marks `command` as a [coding agent](../spec/acp.md). Needs `workspace`.
    protocol: Literal["acp"] | None = field(default=None, metadata=HASHED_IF_SET)
    #: With `protocol`, the git repository that [each conversation
    #: clones](../spec/acp.md#workspaces).
    workspace: str = field(default="", metadata=HASHED_IF_SET)
    #: In tier 2, up to {ENV_MAX} environment variables. API keys, passwords and the prefixes
    #: `AKSHI_` and `LD_` are rejected. Default: none
    environment: tuple[tuple[str, str], ...] = field(default=(), metadata=HASHED_IF_SET)
    #: With `workspace`, up to {PATHS_MAX} more paths to read and execute, such as [a
    #: toolchain](assistant.md#toolchains).
    read: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET)
    #: With `workspace`, up to {PATHS_MAX} [git-ignored files that each clone
    #: gets](../spec/acp.md#copied-files).
    copy_files: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET)
    #: With `workspace`, the space for each conversation's clone, home and `/tmp`, up to
    #: {DISK_MB_MAX}.
    disk_mb: int = field(default=DISK_MB, metadata=HASHED_IF_SET)
    #: With `workspace`, the days from a conversation's last task until its clone is deleted, up to
    #: {KEEP_DAYS_MAX}.
    keep_days: float = field(default=KEEP_DAYS, metadata=NOT_HASHED)
    #: With `workspace`, [resume interrupted tasks](../spec/acp.md#interruptions).
    resume: bool = field(default=False, metadata=NOT_HASHED)
    #: For Python in tier 1 and any agent in tier 2, local time is UTC instead of the machine's
    #: zone. A deployment writes `true`.
    utc: bool = field(default=False, metadata=NOT_HASHED, kw_only=True)
    #: Instead of `wasm_path`: [a remote A2A server](capabilities/a2a.md) that handles the tasks.
    #: The agent may send requests to that host.
    url: str = ""
    #: With `url` or `a2a_port`, leave out the parts that Google ADK marks as reasoning.
    hide_thoughts: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: Instead of `wasm_path`: an agent that is upgraded with the node, without approval:
    #: [`"assistant"`](../howto/assistant.md),
    #: [`"research"`](../howto/assistant.md#research-on-the-web),
    #: [`"python"`](assistant.md#the-python-tool) or
    #: [`"documents"`](assistant.md#the-documents-agent).
    builtin: str = field(default="", metadata=HASHED_IF_SET)
    #: The system prompt, up to {INSTRUCTIONS_CHARS_MAX} characters. Default: a helpful assistant
    instructions: str = field(default="", metadata=HASHED_IF_SET)
    #: The route to use. The research agent has it too. Default: the default route
    model: str = field(default="", metadata=HASHED_IF_SET)
    #: `"local"` or an IANA name, for the dates that the model sees. It enables the [schedule
    #: tools](../howto/assistant.md#get-reminders-briefings-and-alerts), also in another agent with
    #: `inference`. `""` turns both off.
    timezone: str = field(default="", metadata=HASHED_IF_SET, kw_only=True)
    #: [Summarize old turns](../spec/assistant.md#summaries).
    summarize: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: Report each tool call to the sender.
    show_steps: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: With `false`, a task stops at 200,000 paid tokens or 250 turns. The budget applies either
    #: way.
    long_jobs: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: Give the model [tools for what the agent was granted](../howto/assistant.md).
    grant_tools: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: [Remember facts across
    #: conversations](../howto/assistant.md#remember-facts-across-conversations). Needs labels and
    #: `database`. Your own Python agent can use it too.
    memory: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: This node's user and the full devices of its group share their facts. Also for your own
    #: Python agent.
    shared_memory: bool = field(default=False, metadata=HASHED_IF_SET, kw_only=True)
    #: Those of them in which your own tasks may [write
    #: notes](capabilities/filesystem.md#writing-notes). Needs labels.
    filesystem_writable: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    #: Those that [tier 2 libraries can open](libraries.md#data-folders). Needs labels.
    filesystem_mounted: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    #: [Other journals](capabilities/journal.md#use-other-journals) to read, even without the
    #: `journal` capability.
    journals_allowed: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    #: Those of them that the agent may append to.
    journals_writable: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    postgres: tuple[PostgresGrant, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    #: In tier 2, environment variables that hold a placeholder URL until [a
    #: database](#agentspostgres) fills them.
    url_env: tuple[str, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    s3: tuple[BucketGrant, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    # The votes that `akshi.approval` needs. 0 forbids it, and None only does so for a package.
    decision_quorum: int | None = field(default=None, metadata=NOT_HASHED, kw_only=True)
    #: Declares a [web agent](../spec/labels.md#web-agents), which holds nothing private.
    world: Literal["web"] | None = field(default=None, metadata=HASHED_IF_SET, kw_only=True)
    #: For the research agent: the URL of a SearXNG instance, `"brave"` or `"brave:URL"`.
    search: str = field(default="", metadata=HASHED_IF_SET, kw_only=True)
    #: Up to 64 [Agent Skills](../howto/assistant.md#add-skills), as `"NAME@sha256:HASH"`. `agents
    #: skills` writes them.
    pinned_skills: tuple[SkillPin, ...] = field(default=(), metadata=HASHED_IF_SET, kw_only=True)
    #: Tables that `agents allow` writes, with an `agent` and the `description` that
    #: [`ask_agent`](../howto/assistant.md#use-agents-on-your-other-devices) shows the model.
    #: `documents = true` marks [your documents
    #: agent](../spec/labels.md#the-owners-documents-agents).
    peer_descriptions: tuple[PeerDescription, ...] = field(
        default=(), metadata=NOT_HASHED, kw_only=True
    )
    #: What the agent does. Cards and lists show the first 1,024 characters. Default: from its
    #: server's card or its docstring
    description: str = field(default="", metadata=HASHED_IF_SET)
    #: Up to {SKILLS_MAX} skills for the agent's card: names, or tables with `name` and optionally
    #: `description`, `id`, and 8 `tags` and `examples` each. Default: from its server's card
    skills: tuple[str | Skill, ...] = field(default=(), metadata=HASHED_IF_SET)
    #: [A table](#agentslabels), or `false` for none. Default: [on with
    #: `inference`](operation.md#which-agents-have-labels)
    labels: LabelRules | None = field(default=None, metadata=HASHED_IF_SET)
    #: For a node where nobody may answer: approval requests time out after 5 minutes, and labels
    #: come with the first private source. A deployment writes `true`.
    deployed: bool = field(default=False, metadata=NOT_HASHED, kw_only=True)
    #: One word, for users and [packages](../howto/sites.md#deploy-an-agent). It does not decide
    #: what runs.
    version: str = field(default="", metadata=NOT_HASHED)
    has_workers: bool = field(default=False, metadata=NOT_HASHED)  # `workers` was set explicitly
    #: Resources without which the agent is still [ready for pool tasks](sites.md#readiness).
    optional: tuple[Need, ...] = field(default=(), metadata=NOT_HASHED)
    #: Extra WebAssembly features, whose advisories `doctor` then includes. `externref` needs
    #: `"gc"`.
    wasm_features: tuple[WasmFeature, ...] = field(default=(), metadata=HASHED_IF_SET)
    # True if the limit was left at its default. Such a limit resets whenever a task makes progress.
    renews_fuel: bool = field(default=False, metadata=NOT_HASHED)
    renews_clock: bool = field(default=False, metadata=NOT_HASHED)
    #: The size of [the database](capabilities/database.md), up to {DATABASE_MB_MAX}. A larger file
    #: still opens, but cannot grow.
    database_mb: int = field(default=DATABASE_MB_DEFAULT, metadata=NOT_HASHED)
    #: The size of a native agent's `/tmp`, and of its `/dev/shm`, which take memory beyond
    #: `memory_mb`. With a `workspace`, it is only for `/dev/shm`.
    scratch_mb: int = field(default=SCRATCH_MB, metadata=NOT_HASHED, kw_only=True)

    def __post_init__(self) -> None:
        self._check_name()
        self._check_command()
        self._check_workspace()
        memory_mb_max = NATIVE_MEMORY_MB_MAX if self.is_native else MEMORY_MB_MAX
        self._check_number("memory_mb", self.memory_mb, 1, memory_mb_max)
        self._check_number("fuel", self.fuel, 1, FUEL_MAX)
        self._check_number("wall_clock_s", self.wall_clock_s, 0.001, WALL_CLOCK_S_MAX)
        self._check_number("workers", self.workers, 1, WORKERS_MAX)
        self._check_number("database_mb", self.database_mb, 1, DATABASE_MB_MAX)
        self._check_number("scratch_mb", self.scratch_mb, 1, NATIVE_MEMORY_MB_MAX)
        self._check_number("queue", self.queue, 0, QUEUE_MAX)
        self._check_number("max_restarts", self.max_restarts, 0, RESTARTS_MAX)
        self._check_number(
            "restart_backoff_s", self.restart_backoff_s, 0.001, RESTART_BACKOFF_S_MAX
        )
        if self.wasi != "none":
            # Wasmtime's WASI starts two threads on the first write, and the jail kills a process
            # that does so.
            raise self._malformed(
                "wasi", 'expected "none": host WASI is not supported inside the jail'
            )
        if self.wasm_cid is not None and not is_wasm_cid(self.wasm_cid):
            raise self._malformed("wasm_cid", "expected a CID, as printed by `agents inspect`")
        if self.wasm_features and self.source:
            raise self._malformed("wasm_features", "only applies to an agent with a wasm_path")
        if self.hide_thoughts and not (self.url or self.a2a_port):
            raise self._malformed("hide_thoughts", "only applies to an agent with url or a2a_port")
        if self.url and not URL_PATTERN.fullmatch(self.url):
            raise self._malformed("url", "expected https://host/path in ASCII, without spaces")
        if self.version and not VERSION_PATTERN.fullmatch(self.version):
            raise self._malformed("version", 'expected one word, such as "1.2.0"')
        self._check_filesystem()
        self._check_journals()
        self._check_postgres()
        self._check_s3()
        self._check_peers()
        self._check_skills()
        self._check_builtin()
        self._check_web()

    @property
    def profile(self) -> Profile:
        """The agent's configured description and skills."""
        skills = [
            {"name": skill} if isinstance(skill, str) else skill.as_json() for skill in self.skills
        ]
        return Profile.read({"description": self.description, "skills": skills})

    @property
    def path(self) -> str:
        """The file or folder with the agent's code."""
        return self.source or self.wasm_path

    @property
    def is_python(self) -> bool:
        """Return whether the agent is a Python file or folder that runs in WebAssembly."""
        return bool(self.source) and not self.is_native

    @property
    def is_native(self) -> bool:
        """Whether the agent runs in the native jail: as a `command`, or in the runner."""
        return self.tier > 1

    @property
    def uses_runner(self) -> bool:
        """Whether this is Python source that uses the SDK in tier 2, with any libraries."""
        return self.is_native and not self.command

    @property
    def is_own_python(self) -> bool:
        """Whether this is an agent that a user wrote with the Python SDK, in either tier."""
        return bool(self.source) and not (self.command or self.builtin or self.url)

    @property
    def is_assistant(self) -> bool:
        """Whether this is the built-in assistant."""
        return self.builtin == ASSISTANT

    @property
    def used_capabilities(self) -> frozenset[Capability]:
        """`capabilities`, and `journal` even if the agent has only named journals."""
        return self.capabilities.union([Capability.JOURNAL] if self.journals_allowed else [])

    @property
    def journal_caps(self) -> tuple[str, ...]:
        """The agent's named journals, as `--cap` values."""
        return tuple(f"{Capability.JOURNAL}:{name}" for name in self.journals_allowed)

    @property
    def postgres_caps(self) -> tuple[str, ...]:
        """The agent's PostgreSQL databases, as `--cap` values."""
        return tuple(grant.cap for grant in self.postgres)

    @property
    def bucket_caps(self) -> tuple[str, ...]:
        """The `http_fetch:ENDPOINT` permissions that a deploy rule needs for the S3 prefixes."""
        return tuple(f"{Capability.HTTP_FETCH}:{grant.endpoint}" for grant in self.s3)

    @property
    def listed_caps(self) -> list[str]:
        """The agent's capabilities, named journals and databases, in alphabetical order."""
        return sorted([*self.capabilities, *self.journal_caps, *self.postgres_caps])

    def owns_journal(self, name: str) -> bool:
        """Return whether the bare `journal` capability gives this agent the journal `name`."""
        return name == self.name and Capability.JOURNAL in self.capabilities

    def may_read_journal(self, name: str) -> bool:
        return name in self.journals_allowed or self.owns_journal(name)

    @property
    def reaches_private_data(self) -> bool:
        """Whether the agent can read its owner's files, facts, stores, tools or other agents."""
        readers = {Capability.FILESYSTEM, Capability.MCP, Capability.A2A}
        has_stores = self.workspace or self.memory or self.journals_allowed or self.postgres
        return bool(has_stores or self.s3 or readers & set(self.capabilities))

    @property
    def ships_with_node(self) -> bool:
        """Whether the agent's code ships with the node, and so changes on upgrade."""
        return bool(self.url or self.builtin)

    @property
    def repository_name(self) -> str:
        """The git repository's name, for use in permissions and data flow labels.

        Unsafe characters are replaced with `_`.
        """
        return re.sub(r"[^A-Za-z0-9._-]", "_", mount_name(self.workspace))

    @property
    def keeps_slots(self) -> bool:
        """Whether a task still occupies one of the agent's `workers` slots while it is waiting.

        If not, another task can run while the first one waits, for example for a model's response.
        """
        return self.has_workers or self.workers > 1

    @property
    def serializes_data_access(self) -> bool:
        """Return whether only one task at a time uses the agent's database and journal."""
        # The built-in agents need no lock. The documents agent's queries are read-only, and each
        # change to the assistant's facts is a transaction of its own.
        return self.uses_runner or not (self.keeps_slots or self.builtin)

    def needs(self, need: Need) -> bool:
        """Return whether the agent must not run while a dependency of the kind `need` is missing.

        For example, `needs("model")` is false if the agent's configuration lists models as
        optional.
        """
        return need not in self.optional

    @property
    def allowed_features(self) -> frozenset[str]:
        """The optional WebAssembly features that the agent's component may use."""
        return frozenset(self.wasm_features)

    @property
    def is_pinned(self) -> bool:
        """Whether the configuration pins the agent's code to one content hash (CID)."""
        return self.wasm_cid is not None

    def _check_name(self) -> None:
        if not NAME_PATTERN.fullmatch(self.name):
            raise self._malformed(
                "name", "expected 1 to 64 letters, digits, _, . or -, not starting with . or -"
            )
        if self.name.partition(".")[0].lower() in _NOT_AGENTS and "." in self.name:
            raise self._malformed(
                "name",
                "names that start with route. or rail. are reserved for the node's own secrets",
            )
        if self.name.lower() in SERVICES:
            raise self._malformed("name", "this name is reserved for the node's own secrets")

    def _check_command(self) -> None:
        if self.uses_runner and not (self.tier == 2 and self.is_own_python):
            why = f'tier {self.tier} requires a command, such as ["python", "agent.py"]'
            raise self._malformed("tier", why)
        if self.command and self.tier == 1:
            raise self._malformed("command", "a native program requires tier = 2 or 3")
        if self.a2a_port:
            self._check_number("a2a_port", self.a2a_port, 1, 65_535)
            if not self.command:
                raise self._malformed("a2a_port", "only applies to an agent with a command")
        if len(self.command) > ARGUMENTS_MAX:
            raise self._malformed("command", f"more than {ARGUMENTS_MAX} arguments")
        if self.command and not self.command[0]:
            raise self._malformed("command", "the name of the program is empty")
        if any("\0" in word or len(word) > ARGUMENT_CHARS_MAX for word in self.command):
            raise self._malformed("command", "an argument is too long or contains a NUL")

    def _check_workspace(self) -> None:
        if self.environment and not self.is_native:
            why = "only applies to an agent with a command, or with tier = 2"
            raise self._malformed("environment", why)
        if self.protocol and not self.workspace:
            raise self._malformed("protocol", "requires a workspace: the path of a git repository")
        if not self.workspace:
            given = {
                "read": self.read,
                "copy_files": self.copy_files,
                "resume": self.resume,
                "disk_mb": self.disk_mb != DISK_MB,
                "keep_days": self.keep_days != KEEP_DAYS,
            }
            for key in filter(given.get, given):
                raise self._malformed(key, "only applies to an agent with a workspace")
            return
        if not (self.protocol and self.command) or self.tier != 2:
            raise self._malformed("workspace", 'requires protocol = "acp", tier = 2 and a command')
        for key in ("a2a_port", "share_originators"):
            if getattr(self, key):
                raise self._malformed(key, "cannot be combined with a workspace")
        if not is_absolute(self.workspace):
            raise self._malformed("workspace", f"expected an absolute path, not {self.workspace!r}")
        if len(self.read) > PATHS_MAX:
            raise self._malformed("read", f"more than {PATHS_MAX} paths")
        if len(self.copy_files) > PATHS_MAX:
            raise self._malformed("copy_files", f"more than {PATHS_MAX} paths")
        for name in self.copy_files:
            if not is_inner_path(name) or ".git" in name.lower().split("/"):
                why = f'expected a path in the repository, such as ".env", not {name[:80]!r}'
                raise self._malformed("copy_files", why)
        self._check_number("disk_mb", self.disk_mb, 1, DISK_MB_MAX)
        self._check_number("keep_days", self.keep_days, 0.01, KEEP_DAYS_MAX)

    def _check_number(self, key: str, value: float, low: float, high: float) -> None:
        # Negated, so that NaN also fails the check.
        if not low <= value <= high:
            raise self._malformed(key, f"expected {low} to {high}, not {value}")

    def _check_filesystem(self) -> None:
        if len(self.filesystem_allowed) > ALLOWED_MAX:
            raise self._malformed("filesystem.allowed", f"more than {ALLOWED_MAX} paths")
        names: set[str] = set()
        for path in self.filesystem_allowed:
            parts = PurePosixPath(path).parts
            if not path.startswith("/") or "\0" in path or ".." in parts:
                raise self._malformed(
                    "filesystem.allowed", f"expected an absolute path, not {path!r}"
                )
            if parts[1:2] and parts[1] in _NOT_FILES:
                raise self._malformed(
                    "filesystem.allowed", f"{path!r} is a kernel interface, not a regular directory"
                )
            mount = mount_name(path)
            if mount in names:
                raise self._malformed(
                    "filesystem.allowed",
                    f"two paths end in {mount!r}, so the agent would see both under the same name",
                )
            names.add(mount)
        for path in self.filesystem_writable:
            if path not in self.filesystem_allowed:
                raise self._malformed("filesystem.writable", f"{path!r} is not in 'allowed'")
            if self.labels is None:
                why = (
                    "needs [agents.labels], which detects untrusted text; add it, or run "
                    f"`akshi-node agents deny {self.name} filesystem:{path} --write`"
                )
                raise self._malformed("filesystem.writable", why)
        for path in self.filesystem_mounted:
            from sandbox.rules.data_folders import why_not_mountable

            if why := why_not_mountable(self, path):
                raise self._malformed("filesystem.mounted", why)

    def _check_journals(self) -> None:
        if len(self.journals_allowed) > ALLOWED_MAX:
            raise self._malformed("journals.allowed", f"more than {ALLOWED_MAX} journals")
        for name in self.journals_allowed:
            if not NAME_PATTERN.fullmatch(name):
                why = f"expected the name of one journal, not {name[:80]!r}"
                raise self._malformed("journals.allowed", why)
        for name in self.journals_writable:
            if name not in self.journals_allowed:
                raise self._malformed("journals.writable", f"{name[:80]!r} is not in 'allowed'")

    def _check_postgres(self) -> None:
        if not (self.postgres or self.url_env):
            return
        for why in filter(None, map(postgres_grants.url_variable_error, self.url_env)):
            raise self._malformed("url_env", why)
        if why := postgres_grants.why_unsupported(self) or postgres_grants.why_conflicting(self):
            raise self._malformed("postgres" if self.postgres else "url_env", why)

    def _check_s3(self) -> None:
        if self.s3 and (self.url or self.builtin or self.world):
            why = "a built-in agent, a web agent or a remote server cannot have a bucket"
            raise self._malformed("s3", why)
        try:
            s3_grants.check_grants(self.s3)
        except MalformedInput as malformed:
            raise self._malformed("s3", malformed.why) from malformed

    def _check_skills(self) -> None:
        if len(self.skills) > SKILLS_MAX:
            raise self._malformed("skills", f"more than {SKILLS_MAX} skills")
        if any(isinstance(skill, str) and not skill.strip() for skill in self.skills):
            raise self._malformed("skills", "a skill needs a name")
        names = {pin.name for pin in self.pinned_skills}
        if len(names) < len(self.pinned_skills) or len(names) > skill_pins.SKILLS_MAX:
            why = f"expected at most {skill_pins.SKILLS_MAX} skills, with different names"
            raise self._malformed("pinned_skills", why)

    def _check_builtin(self) -> None:
        for key in ASSISTANT_KEYS:
            is_for_research = self.builtin == RESEARCH and key == "model"
            is_for_own_agent = self.is_own_python and key in ("memory", "shared_memory")
            applies = self.is_assistant or is_for_research or is_for_own_agent
            if getattr(self, key) and not applies:
                raise self._malformed(key, f'only applies to an agent with builtin = "{ASSISTANT}"')
        if self.memory and self.labels is None:
            why = "needs [agents.labels], which detects untrusted text; add it, or turn memory off"
            raise self._malformed("memory", why)
        if self.timezone:
            try:
                zone_named(self.timezone)
            except MalformedInput as unknown:
                raise self._malformed("timezone", unknown.why) from unknown
        if len(self.instructions) > INSTRUCTIONS_CHARS_MAX:
            raise self._malformed("instructions", f"more than {INSTRUCTIONS_CHARS_MAX} characters")
        if self.builtin == PYTHON and (self.used_capabilities or self.mcp_servers):
            raise self._malformed(
                "builtin",
                "this agent runs model-written code, so it cannot have capabilities or MCP servers",
            )

    def _check_web(self) -> None:
        if WEB in self.endpoints and self.labels is None:
            why = (
                f"'{WEB}' needs [agents.labels], which keeps private data out of URLs; turn both "
                f"on with `akshi-node agents web {self.name}`, or off with its --remove"
            )
            raise self._malformed("endpoints", why)
        if self.search:
            self._check_search()
        if self.world and (why := self._why_not_web_agent()):
            raise self._malformed("world", f"a web agent must hold nothing private, {why}")

    def _check_search(self) -> None:
        if self.builtin != RESEARCH:
            raise self._malformed("search", f'only applies to an agent with builtin = "{RESEARCH}"')
        try:
            SearchService.parse(self.search)
        except MalformedInput as malformed:
            raise self._malformed("search", malformed.why) from malformed

    def _why_not_web_agent(self) -> str:
        """Return how this agent could read private data or act on others, or "" if it cannot."""
        if self.labels is None:
            return "and needs [agents.labels] to enforce that"
        if self.is_native or self.url or self.builtin == ASSISTANT:
            return "so it cannot be a native program, a remote server or the assistant"
        if self.pinned_skills:
            return "so it cannot have skills"
        if more := self.used_capabilities - {Capability.INFERENCE, Capability.HTTP_FETCH}:
            return f"so it cannot have the capability {min(more)}"
        for rule in self.endpoints:
            if rule.is_web:
                continue
            # Any named host could be given a secret later, without a change to this file.
            origin = Url(rule.scheme, rule.host.removeprefix("*."), rule.port).origin
            if rule.host.startswith("*.") or not {*rule.methods} <= {"GET", "HEAD"}:
                return f"so '{rule}' must name one host, and allow only GET and HEAD"
            if origin not in self.labels.public:
                return f"so remove '{rule}', or list {origin} under public in [agents.labels]"
        return ""

    def _check_peers(self) -> None:
        if len(self.peers_allowed) > ALLOWED_MAX:
            raise self._malformed("peers.allowed", f"more than {ALLOWED_MAX} entries")

    def _malformed(self, key: str, why: str) -> MalformedInput:
        return MalformedInput(why, what="agent", text=self.name, key=key)


def mount_name(path: str) -> str:
    """Return the name under which agents see the allowed directory `path`.

    >>> mount_name("/srv/data/shelf-1")
    'shelf-1'
    >>> mount_name("/")
    'root'
    """
    return PurePosixPath(path).name or "root"


def is_inner_path(path: str) -> bool:
    """Return whether `path` is printable, normalized and stays below the directory it starts in.

    >>> [is_inner_path(path) for path in ("api/.env", "/etc/passwd", "a/../../b", "")]
    [True, False, False, False]
    """
    return path.isprintable() and {"", ".", ".."}.isdisjoint(path.split("/"))

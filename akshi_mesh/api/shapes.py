"""Types of results that several operations share.

Ids are lower-case hex. Fields that end in `_ms` are milliseconds since 1970 UTC, fields that end
in `_s` are seconds.
"""

from typing import Any, Literal, NotRequired, TypedDict

from akshi_mesh.api.readiness import Lack

# What becomes of an item from another device's copy. A `foreign` one was stored by a lost device,
# or by a sender that is not one of the owner's devices.
AddOutcome = Literal["new", "present", "foreign", "full", "invalid"]


class TaskCounts(TypedDict):
    """The number of tasks that this node has sent, by delivery state.

    `sent` is the total, and always equals the sum of the other four counts.
    """

    sent: int
    acknowledged: int
    queued: int
    expired: int
    refused: int


PeerCondition = Literal[
    "up_to_date", "behind", "connected", "blocked", "offline", "unreachable", "idle"
]
ComparisonResult = Literal["same", "different", "pending"]


class JournalGap(TypedDict):
    """Describes journal entries that are missing or at risk. `hint` may suggest a fix."""

    text: str
    hint: str


class PeerRemoval(TypedDict):
    """The removal of a peer by a node above this one. `hint` has the owner's two choices."""

    why: str
    hint: str


class PeerGap(TypedDict):
    """Something that this node or a peer lacks. `hint` may suggest a fix.

    Attributes:
        kind: The cause, as listed in docs/reference/journals.md. More kinds may be added.
        authors: The DIDs of the first five nodes whose entries differ, of `author_count`.
        entries: An estimate of the entries that only one side shows.
        entries_here: The number of these authors' entries that this node shows.
        entries_there: The number that the peer claims to show.
        is_acknowledged: Whether the owner has run `journal acknowledge`.
        is_warning: Whether `doctor` warns. If the key is absent, it warns if there is a hint.
    """

    text: str
    hint: str
    kind: NotRequired[str]
    journal: NotRequired[str]
    authors: NotRequired[list[str]]
    author_count: NotRequired[int]
    entries: NotRequired[int]
    entries_here: NotRequired[int]
    entries_there: NotRequired[int]
    is_acknowledged: NotRequired[bool]
    is_warning: NotRequired[bool]


class PeerFiles(TypedDict):
    """The files that have yet to cross a link. `is_full` means that the peer has no space."""

    to_send: int
    to_send_bytes: int
    to_fetch: int
    to_fetch_bytes: int
    is_full: bool


class PeerInfo(TypedDict):
    """A trusted or connected peer.

    Attributes:
        since_ms: When the link was opened, or when the last link was lost.
        via: The peer that relays the link, or null for a direct link.
        why: Why there is no link, or what is wrong with the existing one. `hint` suggests a fix.
        next_try_s: Time until the next dial, or null if the peer has to connect to this node.
        address_from: How the address was discovered, or null if the owner configured it.
        offers: Journals that the peer offers and this node has neither accepted nor declined.
        read_only_offers: The `offers` that would not let this node write.
        refused_journals: Journals in which the peer refuses this node's entries.
        release: The release that the peer reported on its last link.
        lacks: Features that the peer's release does not support.
        upgrade: A hint, if the peer lacks a feature or is too old for a link.
        clock_ahead_ms: The peer's clock offset, or 0 unless it is large enough to block tasks.
        device_role: The peer's role in the owner's device group, or empty.
        condition: The state to show to the owner. A linked peer is `up_to_date` or `behind`,
            `connected` if there are no journals to compare, or `blocked` if work does not get
            through. Without a link, it is `offline` if it may simply be off, `unreachable` if
            something else is wrong, or `idle` if no link is needed.
        cause: A code for `why`: `silent`, `refused`, `unanswered`, `address`, `disk`, `clock`,
            `release`, `suspended`, `hold` or `other`. Empty if there is no problem.
        remedy: The likeliest of the fixes in `hint`.
        seen_ms: When the peer was last connected, or null if it never was.
        entries_behind: The entries of shared journals that the peer has not confirmed, as of
            `compared_ms`. Until a journal is compared after a start, only this node's entries
            count, and it is null if none is known to be missing.
        unaccepted: Journals that this node offers and the peer has not accepted.
        ended: Journals that this node offers, and that the peer once synced but no longer shares.
        gaps: What either node has lost, lacks or leaves out of the journals that both share.
        comparison: Whether both nodes show the `same` entries or `different` ones. It is `pending`
            if they have not compared since the last change, and null if they share no journal.
        remarks: The settings under which the nodes differ on purpose, such as `keep`.
        files: Null if this node has no files.
        removal: Set from a removal by a node above this one until the owner has decided.
    """

    did: str
    name: str | None
    address: str | None
    address_from: Literal["lan", "peers"] | None
    state: Literal["linked", "dialling", "down", "idle"]
    why: str
    hint: str
    since_ms: int | None
    via: str | None
    round_trip_ms: float | None
    next_try_s: float | None
    dialled_by_us: bool
    bytes_in: int
    bytes_out: int
    tasks: TaskCounts
    offers: list[str]
    read_only_offers: NotRequired[list[str]]
    release: str | None
    lacks: list[str]
    upgrade: str
    clock_ahead_ms: NotRequired[int]
    device_role: NotRequired[str]
    condition: NotRequired[PeerCondition]
    cause: NotRequired[str]
    remedy: NotRequired[str]
    seen_ms: NotRequired[int | None]
    entries_behind: NotRequired[int | None]
    compared_ms: NotRequired[int | None]
    unaccepted: NotRequired[list[str]]
    ended: NotRequired[list[str]]
    refused_journals: NotRequired[list[str]]
    gaps: NotRequired[list[PeerGap]]
    comparison: NotRequired[ComparisonResult | None]
    remarks: NotRequired[list[str]]
    files: NotRequired[PeerFiles | None]
    removal: NotRequired[PeerRemoval | None]


class DatabaseInfo(TypedDict):
    """A PostgreSQL database that the node logs in to for an agent.

    Attributes:
        permission: The `postgres:NAME` that a task needs.
        url: The server, role and database.
        url_env: The variable in which the agent gets its own URL, or an empty string.
        retry: Whether an interrupted task runs again, with its statements.
        secret: The name of the password in the vault.
        why: Why the last login failed, or an empty string. `hint` suggests a fix.
    """

    permission: str
    url: str
    url_env: str
    retry: bool
    secret: str
    why: str
    hint: str


class AgentInfo(TypedDict):
    """The state and usage statistics of one agent on this node.

    Attributes:
        why: Why the agent is not running. `hint` suggests a fix.
        schedule: The agent's schedule, or an empty string.
        early_call: The first Python import that calls a node function, if any. Imports normally
            run once, in advance, but this import and all later ones must run again for every task.
        lacks: Missing prerequisites. The agent still runs, but accepts no tasks that are
            addressed to a pool of nodes.
        failed_in_row: The number of consecutive failed tasks.
        reading: How far the built-in `documents` agent is with indexing its files.
        mcp_servers: The names of the agent's MCP servers.
        folders: The directories that the agent may read.
        writable: The directories in which the owner's tasks may write notes.
        mounted: The directories that its jail mounts.
        databases: Its PostgreSQL databases, if it has any.
        writable_journals: The named journals that the agent may append to.
        timezone: The agent's time zone setting: an IANA name, "local", or empty.
        tier: The isolation tier.
        input_schema: The JSON Schema of a typed agent's input. `output_schema` is its result's.
        import_failure: Why a Python agent's import fails, and with it every task.
        schema_problem: Why the schemas of a typed agent could not be derived.
        notes: The standing rules that `agents.reload` has deleted with their permissions.
    """

    name: str
    did: str
    state: str
    why: str
    hint: str
    wasm_cid: str
    capabilities: list[str]
    schedule: str
    restarts: int
    tasks_waiting: int
    tasks_running: int
    tasks_parked: int
    tasks_completed: int
    tasks_failed: int
    memory_bytes: int
    memory_bytes_max: int
    fuel_used: int
    fuel_used_last: int
    fuel_max: int
    run_seconds: float
    wall_clock_s_max: float
    calls: dict[str, int]
    calls_refused: dict[str, int]
    log_lines_left_out: int
    early_call: str
    version: str
    lacks: list[Lack]
    failed_in_row: int
    reading: NotRequired[str]
    notes: NotRequired[list[str]]
    tier: NotRequired[int]
    mcp_servers: NotRequired[list[str]]
    folders: NotRequired[list[str]]
    writable: NotRequired[list[str]]
    mounted: NotRequired[list[str]]
    databases: NotRequired[list[DatabaseInfo]]
    writable_journals: NotRequired[list[str]]
    input_schema: NotRequired[dict[str, Any]]
    output_schema: NotRequired[dict[str, Any]]
    import_failure: NotRequired[str]
    schema_problem: NotRequired[str]
    timezone: NotRequired[str]


class JournalShare(TypedDict):
    """A node, a fleet tag (`@TAG`) or all own devices, with which a journal is shared."""

    kind: Literal["node", "tag", "devices"]
    name: str
    read_only: bool


class JournalInfo(TypedDict):
    """A journal and the number of its entries stored on this node.

    `shared_with` lists the connected peers that sync it. `offered_by` lists the peers that would
    sync it after `journal accept`. `shares` lists everyone who may sync it, connected or not.
    `scope` is only the setting in runtime.toml, and is "local" if there is none.
    `is_kept_local` is set if runtime.toml says "local", which rules out sharing. `ended_by` lists
    the peers that once synced it, and have ended their share. `read_only_from` lists the peers in
    `offered_by` whose offer is read-only.
    """

    name: str
    scope: Literal["local", "mesh"]
    shares: list[JournalShare]
    shared_with: list[str]
    offered_by: list[str]
    entries: int
    logs: int
    frozen: int
    warnings: NotRequired[list[JournalGap]]
    is_kept_local: NotRequired[bool]
    ended_by: NotRequired[list[str]]
    read_only_from: NotRequired[list[str]]


class SandboxInfo(TypedDict):
    """How strongly agents are isolated.

    `level` is the isolation level available on this machine, and `minimum` is the weakest level
    that the configuration accepts.
    """

    level: str
    minimum: str
    why: str


class HeldInfo(TypedDict):
    """An event loop stall and the code location that caused it.

    `ms` is the wall-clock duration and `cpu_ms` the CPU time. The difference was spent blocked.
    """

    ms: int
    cpu_ms: int
    place: str
    at_ms: int


class LoopInfo(TypedDict):
    """Event loop latency statistics since the node became ready.

    `turns` is a histogram of step durations, keyed by upper bound in milliseconds.
    """

    turns: dict[str, int]
    held: int
    worst: HeldInfo | None
    last: HeldInfo | None


class DiskInfo(TypedDict):
    """The disk space used by the node's home directory, and the free space on that disk.

    `parts` maps each category of data to its size in bytes, largest first.
    """

    used_bytes: int
    free_bytes: int | None
    parts: dict[str, int]


class OwnMembership(TypedDict):
    """This node's membership in a fleet.

    Attributes:
        name: The node's member name, in the form NAME@FLEET.
        fleet: The fleet's DID.
        tags: The tags that the fleet assigned to this node.
        until_ms: When the membership expires, in Unix milliseconds.
    """

    name: str
    fleet: str
    tags: list[str]
    until_ms: int


class CrashInfo(TypedDict):
    """The time of a node's crash, and the exception that caused it, with secrets removed."""

    at_ms: int
    why: str


class LastCopy(TypedDict):
    """The node's newest sealed copy that is on another machine, and who has verified it."""

    made_ms: int
    holders: list[str]


class PoolInfo(TypedDict):
    """The tasks that this node sent to a pool, such as ``@gpu``.

    `waiting` tasks have no member yet, and `waiting_s` is the age of the oldest. `completed` and
    `failed` count since the node started. `last_failed` is a task ID, or empty.
    """

    name: str
    waiting: int
    waiting_s: float
    assigned: int
    completed: int
    failed: int
    last_failed: str


class HoldInfo(TypedDict):
    """The access that waits for the owner after a restore or a repair.

    `agents` has the agents whose tasks wait for it, and `hint` is the command that confirms it.
    """

    kinds: list[str]
    agents: list[str]
    why: str
    hint: str


class NodeStatus(TypedDict):
    """The state of the whole node.

    `approvals_waiting` and `tasks_held` count the approval requests and paused tasks that need
    the owner's attention. `unread_posts` counts messages such as reminders that the owner has not
    read, and `schedules` includes pending reminders. `member` is null unless the node belongs to a
    fleet. `kept_database` is the path of `node.db.format-14`, which no upgrade deletes.
    """

    did: str
    member: OwnMembership | None
    version: str
    pid: int
    home: str
    network: str
    listen: str | None
    durability: Literal["normal", "power"]
    started_ms: int
    up_s: float
    start_to_ready_s: float
    sandbox: SandboxInfo
    peers: list[PeerInfo]
    agents: list[AgentInfo]
    journals: list[JournalInfo]
    tasks: TaskCounts
    refusals: dict[str, int]
    loop: LoopInfo
    disk: DiskInfo
    log_lines_dropped: int
    approvals_waiting: int
    tasks_held: int
    unread_posts: NotRequired[int]
    schedules: NotRequired[int]
    last_crash: NotRequired[CrashInfo | None]
    last_copy: NotRequired[LastCopy | None]
    pools: NotRequired[list[PoolInfo]]
    kept_database: NotRequired[str | None]
    former_peers: NotRequired[dict[str, str]]  # labels by DID
    hold: NotRequired[HoldInfo | None]
    warnings: list[str]


class Finding(TypedDict):
    """The outcome of one diagnostic check.

    Attributes:
        what: The item that was checked.
        ok: Whether the check passed.
        why: An explanation of the outcome.
        remedy: How to fix the problem, usually as a command. May be empty.
        is_warning: The check passed, but the owner should still apply the remedy.
        is_lost: A repair succeeded, but could not keep this data.
    """

    what: str
    ok: bool
    why: str
    remedy: str
    is_warning: NotRequired[bool]
    is_lost: NotRequired[bool]


class CheckReport(TypedDict):
    """The findings of a diagnostic command such as `fsck`. `ok` is True if every check passed."""

    ok: bool
    findings: list[Finding]


class PeerAdded(TypedDict):
    """A newly connected peer. The node keeps reconnecting to it until the node stops."""

    did: str
    name: str | None
    address: str | None


class Done(TypedDict):
    """Confirms that an operation succeeded. `note` is a message for the user, and may be empty."""

    note: str

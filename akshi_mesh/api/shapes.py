"""Types of results that several operations share.

Ids are lower-case hex. Fields that end in `_ms` are milliseconds since 1970 UTC, fields that end
in `_s` are seconds.
"""

from typing import Literal, NotRequired, TypedDict

from akshi_mesh.api.readiness import Lack


class TaskCounts(TypedDict):
    """Counts of sent tasks: `sent` = acknowledged + queued + expired + refused, always."""

    sent: int
    acknowledged: int
    queued: int
    expired: int
    refused: int


class PeerInfo(TypedDict):
    """One peer: a node that is trusted or connected.

    `since_ms` is when its link opened, or when the last one was lost. `via` is the name of the peer
    that relays the link; without one, the link is direct. `why` says why there is no link, `hint`
    what helps, and `next_try_s` when this node dials again; null if it waits for the peer.
    `address_from` says who has found the address: `lan`, `peers`, or null for the owner.
    `offers` has the journals that it offers and that this node has not accepted.
    `release` is the one of its last link, `lacks` has the features that it is too old for, and
    `upgrade` says what helps then. A linked peer has a `why` if something is wrong with its link.
    `clock_ahead_ms` is how far its clock is ahead, or behind; 0 unless that stops tasks.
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
    release: str | None
    lacks: list[str]
    upgrade: str
    clock_ahead_ms: NotRequired[int]


class AgentInfo(TypedDict):
    """One agent of this node. If it does not run, `why` has the reason, and `hint` a command.

    `schedule` is the rule by which it gets tasks from its own node, or empty. `early_call` names
    an import of a Python agent that makes a host call: each task repeats the imports from there on.
    `defaults` is the release whose defaults the agent has, such as "0.1". An agent that `lacks`
    something runs, but takes no task of a pool. `failed_in_row` counts its last tasks that failed.
    `reading` says how far an agent for documents has read its folders. `tier` is that of its
    isolation.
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
    defaults: str
    lacks: list[Lack]
    failed_in_row: int
    reading: NotRequired[str]
    tier: NotRequired[int]


class JournalInfo(TypedDict):
    """One journal, with the number of entries that this node has.

    `shared_with` has the connected peers that share it with this node, and `offered_by` those that
    would, once `journal accept` allows it here.
    """

    name: str
    scope: Literal["local", "mesh"]
    shared_with: list[str]
    offered_by: list[str]
    entries: int
    logs: int
    frozen: int


class SandboxInfo(TypedDict):
    """The isolation of agents: the level on this machine and the configured minimum."""

    level: str
    minimum: str
    why: str


class HeldInfo(TypedDict):
    """One turn of the node's event loop that took too long, and the code that caused it.

    `ms` is the duration, and `cpu_ms` the CPU time; for the rest, the loop was blocked.
    """

    ms: int
    cpu_ms: int
    place: str
    at_ms: int


class LoopInfo(TypedDict):
    """The turns of the node's event loop since it was ready.

    `turns` is a histogram of their durations; its keys are upper bounds in ms.
    """

    turns: dict[str, int]
    held: int
    worst: HeldInfo | None
    last: HeldInfo | None


class DiskInfo(TypedDict):
    """The bytes of the home by part, the largest first, and the free bytes of its disk."""

    used_bytes: int
    free_bytes: int | None
    parts: dict[str, int]


class OwnMembership(TypedDict):
    """The name of a node in its fleet, as NAME@FLEET; `fleet` is a DID."""

    name: str
    fleet: str
    tags: list[str]
    until_ms: int


class NodeStatus(TypedDict):
    """The state of the whole node.

    `approvals_waiting` questions and `tasks_held` interrupted tasks wait for the owner. `member`
    is null unless the node belongs to a fleet.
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
    warnings: list[str]


class Finding(TypedDict):
    """One result of a check; `remedy` is a command or empty."""

    what: str
    ok: bool
    why: str
    remedy: str


class CheckReport(TypedDict):
    """The result of `fsck` and `journal verify`; `ok` is True if all findings are."""

    ok: bool
    findings: list[Finding]


class PeerAdded(TypedDict):
    """The peer that is linked now, and that the node connects to again until it stops."""

    did: str
    name: str | None
    address: str | None


class Done(TypedDict):
    """The result of a change; `note` may explain it."""

    note: str

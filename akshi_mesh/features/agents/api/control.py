"""Operations that inspect, start, stop and reload the agents of a running node."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import AgentInfo, Done
from akshi_mesh.features.agents.api.installing import NativeStart
from akshi_mesh.features.agents.api.timeouts import RELOAD_S
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService

# The `why` of an agent that its owner has stopped.
HELD = "stopped by its owner"
HELD_AT_START = "the node was started with --hold"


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
        always: the rules for calls that need no approval, by capability or under ``labels``.
    """

    name: str
    did: Did
    capabilities: dict[str, list[str]]
    denied: list[str]
    approval: dict[str, str]
    rates: dict[str, str]
    budget: str
    workspace: str = ""
    always: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class AgentBuild:
    """A comparison of an agent's code on disk with the code that is running.

    Attributes:
        running: the CID of the running code, or empty.
        found: the CID of the code on disk; empty if it cannot be read.
        why: why `found` may not run, or empty.
        can_approve: whether `agents reload --cid` can approve `found`.
        has_copy: whether the node serves its copy of the approved code after a restart too.
        changed_files: the first files that differ from that copy.
    """

    name: str
    running: str
    found: str
    why: str
    can_approve: bool
    has_copy: bool = False
    changed_files: tuple[str, ...] = ()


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


operations = Operations("agents")


@operations.reads()
async def list_(agents: AgentService) -> list[AgentInfo]:
    """List the agents of the running node."""
    return agents.all()


@operations.reads()
async def show(agents: AgentService, agent: str) -> AgentInfo:
    """Show an agent's limits and resource usage since the node started.

    Example: akshi-node agents show reader
    """
    return agents.info(agent)


@operations.reads()
async def caps(agents: AgentService, agent: str) -> AgentCaps:
    """Show what an agent may do.

    This lists its capabilities, allowlists, approval rules, rate limits and budget.

    Example: akshi-node agents caps reader
    """
    return agents.caps(agent)


@operations.reads()
async def build(agents: AgentService, agent: str) -> AgentBuild:
    """Compare an agent's code on disk with its approved code."""
    return await agents.build(agent)


@operations.reads(timeout_s=RELOAD_S)
async def changed(agents: AgentService, *, thorough: bool = False) -> list[AgentBuild]:
    """List running agents whose files no longer match their approved code.

    Native agents are only checked with `thorough`, because hashing them can take seconds.
    """
    return await agents.changed(thorough=thorough)


@operations.changes()
async def start(agents: AgentService, agent: str) -> AgentInfo:
    """Start a stopped agent and reset its failure count.

    Example: akshi-node agents start reader
    """
    return agents.start(agent)


@operations.changes(urgent=True)
async def stop(agents: AgentService, agent: str) -> AgentInfo:
    """Stop an agent immediately. Its tasks wait until it is started again.

    It also stays stopped when the node restarts.

    Example: akshi-node agents stop reader
    """
    return agents.stop(agent)


@operations.changes(timeout_s=RELOAD_S)
async def restart(agents: AgentService, agent: str) -> AgentInfo:
    """Restart an agent and rerun its interrupted tasks.

    In-flight model calls, HTTP requests and tool calls get up to 30 s to finish first.

    Example: akshi-node agents restart reader
    """
    return await agents.restart(agent)


@operations.changes(timeout_s=RELOAD_S)
async def reload(
    agents: AgentService, agent: str, *, cid: str | None = None, trial: bool = True
) -> AgentInfo:
    """Load an agent's changed code. Running tasks finish on the old code.

    The code must be approved; `cid` approves exactly that version. If the agent's settings in
    runtime.toml are new or have changed, it is restarted with them. Python code that cannot be
    imported without permissions is refused, unless `trial` is false. An agent that you have stopped
    stays stopped.
    """
    return await agents.reload(agent, cid=cid, trial=trial)


@operations.changes(timeout_s=RELOAD_S)
async def develop(
    agents: AgentService,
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
    `mount`. It may write to `writable_journals`, which `allow` must name too. `native` has a
    program's command, and a native agent's environment.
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


@operations.changes(timeout_s=RELOAD_S)
async def load_draft(agents: AgentService, agent: str, cid: str) -> str:
    """Load a configured agent's code on disk as a draft, without approving it.

    Returns a `message_id` for `task.send`. Only the owner's task with that ID runs the draft.
    """
    return await agents.load_draft(agent, cid)


@operations.changes(urgent=True)
async def forget(agents: AgentService, agent: str) -> Done:
    """Stop an agent that `develop` started, or unload a configured agent's draft."""
    return agents.forget(agent)


@operations.reads()
async def logs(
    agents: AgentService,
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

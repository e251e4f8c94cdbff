"""Deploy agents to other nodes, and control who may deploy to this one."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument, Option, budget_option
from akshi_mesh.features.agents.operations import LogLine

if TYPE_CHECKING:
    from akshi_mesh.features.deploy.service import DeployService, StoppedDeploy

COMMAND_S: Final = 600.0  # checking a package may have to wait for another one to start
Who = Annotated[str, Argument("WHO", help="A peer, @TAG, or a fleet with --tag.")]
FleetTag = Annotated[str | None, Option(metavar="TAG", help="The fleet's members with this tag.")]
Nodes = Annotated[Sequence[str], Option("--to", metavar="NODE", help="Node or @TAG. Repeatable.")]


@dataclass(frozen=True, slots=True)
class DeployTarget:
    """The state of a deployment on one node.

    Attributes:
        state: `absent` (offline; deploys on reconnection), `next` (waits for the canary nodes),
            `sent`, `busy`, `fetching`, `waiting` (for approval), `installing`, `running`,
            `stopped`, `removed`, `failed` (the version did not start), `refused`, `untouched`
            (the rollout left this node unchanged), or `untrusted` (revoked or removed).
        version: the version that the node last reported; `wanted` is the one it should have.
        hint: a command to run on that node, for example to approve the deployment, to let this node
            use the agent, or to delete a removed agent's data.
        is_unable: the agent is `running`, but its model, secret, directory or server is missing;
            `why` says which.
        older_sdk: the node's release if it is older than this node's. A Python agent gets the SDK
            of the node that runs it, which may be missing something that the agent uses.
    """

    node: str
    did: str
    state: str
    version: str
    wanted: str
    why: str
    hint: str
    is_unable: bool = False
    older_sdk: str = ""

    @property
    def shown_state(self) -> str:
        return "unable" if self.is_unable else self.state


@dataclass(frozen=True, slots=True)
class Deployment:
    """An agent that this node has deployed.

    Attributes:
        version: the version that the last command deployed; empty for a removal.
        state: `trying` on the first nodes, `spreading`, `done`, or `stopped` after a failed start.
        is_settled: True if nothing is pending except approvals and offline nodes.
        tags: nodes that get one of these tags later also get the agent.
    """

    agent: str
    version: str
    state: str
    why: str
    is_settled: bool
    targets: tuple[DeployTarget, ...]
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ReceivedOrder:
    """The latest request from the node `sender` to install or remove `agent` on this node."""

    agent: str
    sender: str
    state: str
    why: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class DeployRight:
    """Permission for `who` to deploy `agents` here without approval, within the listed limits.

    Only `native_agents` may run in tier 2, and only updates of `mount_agents` keep mounted folders.
    """

    who: str
    agents: tuple[str, ...]
    caps: tuple[str, ...]
    daily: str
    limits: tuple[str, ...]
    schedule: bool
    errors: bool = False
    native_agents: tuple[str, ...] = ()
    mount_agents: tuple[str, ...] = ()

    def in_words(self) -> list[str]:
        """Return a human-readable string for each capability and limit."""
        daily = [f"{self.daily} a day in total"] if self.daily else []
        schedule = ["a schedule"] if self.schedule else []
        native = [f"native code (tier 2) for {name}" for name in self.native_agents]
        mounts = [f"the mounted folders of {name}" for name in self.mount_agents]
        return [*self.caps, *daily, *self.limits, *schedule, *native, *mounts]


class CeilingWords(NamedTuple):
    """The unparsed options of `deploy allow`."""

    agents: Sequence[str]
    caps: Sequence[str] = ()
    budget: str | None = None
    limits: Sequence[str] = ()
    schedule: bool = False
    errors: bool = False


def show_line(agent: str) -> str:
    """Return the `agents show` command line for `agent`, for use in a hint."""
    return f"akshi-node agents show {agent}"


operations = Operations("deploy")


@operations.changes(timeout_s=COMMAND_S)
async def start(deploy: DeployService, upload: str, *, to: Sequence[str]) -> Deployment:
    """Deploy a package from `agents_upload` to these nodes: names, DIDs, or `@TAG`.

    A tag includes nodes that get it later. Returns once the deployment is stored; use `status` to
    follow its progress.
    """
    return await deploy.start(upload, to)


@operations.changes(timeout_s=COMMAND_S)
async def rollback(deploy: DeployService, agent: str, *, to: Sequence[str] = ()) -> Deployment:
    """Undo the last deployment of an agent on these nodes, or on all if none are given.

    Of a tag's nodes, or of all nodes, only those with the newest package go back.
    """
    return await deploy.rollback(agent, to)


@operations.changes(timeout_s=COMMAND_S, urgent=True)
async def remove(deploy: DeployService, agent: str, *, to: Sequence[str] = ()) -> Deployment:
    """Remove a deployed agent from these nodes, or from all. Its data stays there."""
    return await deploy.remove(agent, to)


@operations.reads()
async def status(
    deploy: DeployService, agent: str | None = None, *, ask: bool = False
) -> list[Deployment]:
    """List the agents that this node has deployed, with their state on each node.

    With `ask`, first query the nodes for their current state, waiting up to 2 s.
    """
    return await deploy.status(agent, ask=ask)


@operations.changes(timeout_s=COMMAND_S)
async def forget(deploy: DeployService, agent: str, *, to: Nodes = ()) -> list[str]:
    """Stop managing a deployed agent on some or all nodes. It stays installed there.

    Example: akshi-node deploy remove-record clerk --to old-laptop
    """
    return await deploy.forget(agent, to)


@operations.reads()
async def received(deploy: DeployService) -> list[ReceivedOrder]:
    """List deployments that other nodes sent to this node.

    Example: akshi-node deploy received
    """
    return deploy.received()


@operations.reads(timeout_s=60.0)
async def review(
    deploy: DeployService, id: str, *, file: str | None = None, offset: int = 0
) -> CodeReview:
    """Return the code that an approval request would install, or a piece of one of its files."""
    return await deploy.review(id, file, offset)


@operations.reads(timeout_s=60.0)
async def errors(deploy: DeployService, node: str, agent: str) -> list[LogLine]:
    """Return the newest errors of an agent that this node has deployed to `node`.

    The owner of that node must have allowed it, with `deploy allow --errors`.
    """
    return await deploy.errors(node, agent)


@operations.changes(offline=True)
async def allow(
    deploy: StoppedDeploy,
    who: Who,
    *,
    tag: FleetTag = None,
    agents: Annotated[
        Sequence[str],
        Option("--agent", metavar="NAME", help="Agent name or * pattern. Repeatable."),
    ] = (),
    caps: Annotated[
        Sequence[str],
        Option(
            "--cap",
            metavar="CAP",
            help="Allowed capability, such as journal or http_fetch:HOST. Repeatable.",
        ),
    ] = (),
    budget: Annotated[str | None, budget_option("Combined daily budget of these agents.")] = None,
    limits: Annotated[
        Sequence[str],
        Option(
            "--limit", metavar="KEY=N", help="Resource limit, such as wall_clock_s=300. Repeatable."
        ),
    ] = (),
    schedule: Annotated[bool, "Let the agents run on a schedule."] = False,
    errors: Annotated[bool, "Let the deployer read its agents' errors with `agents logs`."] = False,
    tier: Annotated[
        int, Option(min=1, max=2, help="2 lets these agents run native code, with less isolation.")
    ] = 1,
    mount: Annotated[bool, "Let unreviewed updates read these agents' mounted folders."] = False,
) -> DeployRight:
    """Let a peer or a tag deploy agents here, up to a ceiling.

    The ceiling is the set of capabilities, budget and limits that a package may have without
    approval. A package that requests more waits for your approval. Run this command again to raise
    the ceiling.

    Example: akshi-node deploy allow ann --agent clerk --cap journal --budget 2.00USD
    """
    given = deploy.rights.allow(
        who,
        tag,
        CeilingWords(agents, caps, budget, limits, schedule, errors),
        tier=tier,
        mount=mount,
    )
    deploy.rights_changed()
    return given


@operations.reads(offline=True)
async def check(
    deploy: StoppedDeploy,
    *,
    agents: Sequence[str],
    caps: Sequence[str] = (),
    budget: str | None = None,
    limits: Sequence[str] = (),
    schedule: bool = False,
    errors: bool = False,
) -> None:
    """Validate the options of `deploy allow` without changing anything."""
    deploy.rights.check(CeilingWords(agents, caps, budget, limits, schedule, errors))


@operations.changes(offline=True, urgent=True)
async def deny(deploy: StoppedDeploy, who: Who, *, tag: FleetTag = None) -> DeployRight:
    """Revoke a deploy permission. Agents that are already deployed stay installed.

    Example: akshi-node deploy deny ann
    """
    return deploy.rights.deny(who, tag)


@operations.reads(offline=True)
async def rights(deploy: StoppedDeploy) -> list[DeployRight]:
    """List who may deploy here without approval.

    Example: akshi-node deploy rights
    """
    return deploy.rights.listed()

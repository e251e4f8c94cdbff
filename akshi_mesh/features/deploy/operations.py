"""Deploy agents to other nodes, and say who may deploy here."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument, Option
from akshi_mesh.features.agents.operations import LogLine

if TYPE_CHECKING:
    from akshi_mesh.features.deploy.service import DeployService, StoppedDeploy

COMMAND_S: Final = 600.0  # the check of a package may wait behind the start of another
Who = Annotated[str, Argument("WHO", help="A peer, @TAG, or a fleet with --tag.")]
FleetTag = Annotated[str | None, Option(metavar="TAG", help="The members of that fleet with it.")]
Nodes = Annotated[Sequence[str], Option("--to", metavar="NODE", help="Or @TAG; repeatable.")]


@dataclass(frozen=True, slots=True)
class DeployTarget:
    """One node of a deployment.

    Attributes:
        state: `absent` (it follows when it returns), `next` (after the first nodes), `sent`,
            `busy`, `fetching`, `waiting` (for its owner), `installing`, `running`, `stopped`,
            `removed`, `failed` (the version does not start), `refused`, or `untouched`.
        version: the one that it has, as it said last; `wanted` is the one that it should have.
        hint: a command for that node: to approve, to let this node use the agent, or to delete the
            data of a removed one.
        is_unable: it is `running`, but lacks its model, secret, folder or server; `why` says which.
    """

    node: str
    did: str
    state: str
    version: str
    wanted: str
    why: str
    hint: str
    is_unable: bool = False

    @property
    def shown_state(self) -> str:
        return "unable" if self.is_unable else self.state


@dataclass(frozen=True, slots=True)
class Deployment:
    """An agent that this node has deployed.

    Attributes:
        version: of the last command; empty for a removal.
        state: `trying` on the first nodes, `spreading`, `done`, or `stopped` as it does not start.
        is_settled: True if it waits only for people and for absent nodes.
        tags: nodes that get one of these later get the agent, too.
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
    """The last order of another node for an agent here."""

    agent: str
    sender: str
    state: str
    why: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class DeployRight:
    """The right of `who` to deploy these agents here unasked, with its ceiling."""

    who: str
    agents: tuple[str, ...]
    caps: tuple[str, ...]
    daily: str
    limits: tuple[str, ...]
    schedule: bool
    errors: bool = False

    def in_words(self) -> list[str]:
        """Return each item of the ceiling for people."""
        daily = [f"{self.daily} a day in all"] * bool(self.daily)
        return [*self.caps, *daily, *self.limits, *["a schedule"] * self.schedule]


class CeilingWords(NamedTuple):
    """The options of `allow`, as they were typed."""

    agents: Sequence[str]
    caps: Sequence[str] = ()
    budget: str | None = None
    limits: Sequence[str] = ()
    schedule: bool = False
    errors: bool = False


def show_line(agent: str) -> str:
    """Return the command that says what an agent lacks."""
    return f"akshi-node agents show {agent}"


operations = Operations("deploy")


@operations.changes(timeout_s=COMMAND_S)
async def start(deploy: "DeployService", upload: str, *, to: Sequence[str]) -> Deployment:
    """Deploy or update the package of `agents_upload` on these nodes: names, DIDs, or `@TAG`.

    A tag includes the nodes that get it later.
    It returns once that is stored; `status` shows how far it has come.
    """
    return await deploy.start(upload, to)


@operations.changes(timeout_s=COMMAND_S)
async def rollback(deploy: "DeployService", agent: str, *, to: Sequence[str] = ()) -> Deployment:
    """Undo the last deployment of an agent on these nodes; by default on all of them."""
    return await deploy.rollback(agent, to)


@operations.changes(timeout_s=COMMAND_S, urgent=True)
async def remove(deploy: "DeployService", agent: str, *, to: Sequence[str] = ()) -> Deployment:
    """Remove a deployed agent from these nodes; by default from all. Its data stays there."""
    return await deploy.remove(agent, to)


@operations.reads()
async def status(
    deploy: "DeployService", agent: str | None = None, *, ask: bool = False
) -> list[Deployment]:
    """List the agents that this node has deployed, with the state of each node.

    With `ask`, the nodes are asked first, for up to 2 s.
    """
    return await deploy.status(agent, ask=ask)


@operations.changes(timeout_s=COMMAND_S)
async def forget(deploy: "DeployService", agent: str, *, to: Nodes = ()) -> list[str]:
    """Stop looking after a deployed agent, on all nodes or on some. They keep what they have.

    Example: akshi-node deploy forget clerk --to old-laptop
    """
    return await deploy.forget(agent, to)


@operations.reads()
async def received(deploy: "DeployService") -> list[ReceivedOrder]:
    """List what other nodes have deployed here, or want to.

    Example: akshi-node deploy received
    """
    return deploy.received()


@operations.reads(timeout_s=60.0)
async def errors(deploy: "DeployService", node: str, agent: str) -> list[LogLine]:
    """Return the newest errors of an agent that this node has deployed to `node`.

    The owner of that node must have allowed it, with `deploy allow --errors`.
    """
    return await deploy.errors(node, agent)


@operations.changes(offline=True)
async def allow(
    deploy: "StoppedDeploy",
    who: Who,
    *,
    tag: FleetTag = None,
    agents: Annotated[
        Sequence[str], Option("--agent", metavar="NAME", help="* stands for any part; repeatable.")
    ] = (),
    caps: Annotated[
        Sequence[str],
        Option("--cap", metavar="CAP", help="Such as journal or http_fetch:HOST; repeatable."),
    ] = (),
    budget: Annotated[
        str | None, Option(metavar="AMOUNT", help="What all these agents may spend a day.")
    ] = None,
    limits: Annotated[
        Sequence[str],
        Option("--limit", metavar="KEY=N", help="Such as wall_clock_s=300; repeatable."),
    ] = (),
    schedule: Annotated[bool, "They may run on a schedule."] = False,
    errors: Annotated[bool, "It may read the errors of its agents, with `agents logs`."] = False,
) -> DeployRight:
    """Let a peer or a tag deploy agents here, up to a ceiling.

    Nobody is asked below the ceiling. Use it again to raise the ceiling.

    A package that wants more waits for your approval.

    Example: akshi-node deploy allow ann --agent clerk --cap journal --budget 2.00USD
    """
    given = deploy.rights.allow(
        who, tag, CeilingWords(agents, caps, budget, limits, schedule, errors)
    )
    deploy.rights_changed()
    return given


@operations.reads(offline=True)
async def check(
    deploy: "StoppedDeploy",
    *,
    agents: Sequence[str],
    caps: Sequence[str] = (),
    budget: str | None = None,
    limits: Sequence[str] = (),
    schedule: bool = False,
    errors: bool = False,
) -> None:
    """Refuse a ceiling that `allow` would refuse."""
    deploy.rights.check(CeilingWords(agents, caps, budget, limits, schedule, errors))


@operations.changes(offline=True, urgent=True)
async def deny(deploy: "StoppedDeploy", who: Who, *, tag: FleetTag = None) -> DeployRight:
    """Take the right to deploy away. The agents that came by it stay.

    Example: akshi-node deploy deny ann
    """
    return deploy.rights.deny(who, tag)


@operations.reads(offline=True)
async def rights(deploy: "StoppedDeploy") -> list[DeployRight]:
    """List who may deploy agents here unasked, with their ceilings.

    Example: akshi-node deploy rights
    """
    return deploy.rights.listed()

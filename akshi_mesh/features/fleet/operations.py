"""Operations that create a fleet, and add, list and revoke its members."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Argument, Option, budget_option
from akshi_mesh.api.shapes import Done, Finding

if TYPE_CHECKING:
    from akshi_mesh.features.fleet.service import FleetService

LINE_PREFIX = "akshi-fleet:"
ASKING_S = 90.0  # allows for timeouts on a broker and several registrar addresses
USES_MAX = 1_000_000
REGISTRAR_TAG = "registrar"  # added to the registrar when an invitation first refers to it

Tags = Annotated[
    Sequence[str], Option("--tag", metavar="TAG", help="A tag, such as gpu; repeatable.")
]
Texts = Sequence[str]
_ADDRESS = "Address where joining nodes reach this one, if it differs from --listen."
_WHO = "Tag that gets the proposed permission, or '*'. Defaults to this node."


@dataclass(frozen=True, slots=True)
class NewFleet:
    """The result of `fleet init`: a fleet whose membership this node manages as its registrar.

    Attributes:
        key_file: the path of the fleet's private key, only needed to replace the registrar.
        configs: each nats-server's configuration file; empty with --stock or --no-broker.
    """

    did: str
    name: str
    key_file: str | None
    brokers: tuple[str, ...]
    configs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SiteInfo:
    """The generated configuration for a site's NATS leaf node.

    Attributes:
        folder: the directory with the site's files on this machine.
        config: the path of the nats-server configuration on the site's machine.
        hub_configs: the fleet broker's configuration files that changed.
    """

    name: str
    brokers: tuple[str, ...]
    folder: str
    config: str
    hub_configs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NewLine:
    """A new fleet invitation. `line` is its text, which contains the secret and is not stored."""

    id: str
    line: str
    tags: tuple[str, ...]
    uses: int
    until_ms: int
    is_local: bool  # True if it only works on this machine
    proposed: tuple[str, ...] = ()  # human-readable proposed permissions


@dataclass(frozen=True, slots=True)
class LineInfo:
    """A fleet invitation's state and use count."""

    id: str
    state: Literal["open", "spent", "expired", "ended", "revoked"]
    tags: tuple[str, ...]
    uses: int
    used: int
    until_ms: int


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """A fleet member. Only the registrar knows `line` (the invitation ID) and the timestamps.

    Attributes:
        state: ``lapsed`` means that the member did not renew in time, but still can.
    """

    did: str
    name: str
    tags: tuple[str, ...]
    state: Literal["member", "lapsed", "left", "revoked"]
    addresses: tuple[str, ...]
    line: str | None = None
    joined_ms: int | None = None
    renewed_ms: int | None = None


@dataclass(frozen=True, slots=True)
class FleetStatus:
    """This node's fleet membership.

    Attributes:
        members: the number of members. Only known on the fleet's registrar.
        proposed: the permissions that the invitation proposes, as text. Only set by `join`.
        accepted: ``now`` if this join granted those permissions, ``before`` if an earlier join did,
            and otherwise ``no``.
    """

    fleet: str
    fleet_name: str
    registrar: str
    did: str
    name: str
    tags: tuple[str, ...]
    until_ms: int
    brokers: tuple[str, ...]
    members: int | None = None
    is_revoked: bool = False
    proposed: tuple[str, ...] = ()
    accepted: Literal["no", "now", "before"] = "no"


@dataclass(frozen=True, slots=True)
class RevokedMembers:
    """The result of revoking fleet members.

    Attributes:
        open_lines: open invitations that these nodes could use to rejoin with a new key.
        broker_trouble: why the broker has not been updated yet; the registrar keeps retrying.
    """

    revoked: tuple[MemberInfo, ...]
    line: str | None
    open_lines: tuple[str, ...]
    broker_trouble: str | None


operations = Operations("fleet")


@operations.changes(offline=True)
async def init(
    fleet: FleetService,
    *,
    name: str | None = None,
    node_name: str | None = None,
    tags: Sequence[str] = (),
    brokers: Sequence[str] = (),
    broker_kind: Literal["own", "stock", "none"] = "own",
    route_ports: Sequence[int] = (),
    certificate: str = "",
    certificate_key: str = "",
    authority: str = "",
    data: str = "",
    key_file: str = "",
) -> NewFleet:
    """Create a fleet with this node as its registrar.

    Also writes the configuration for the fleet's broker.
    """
    from akshi_mesh.features.fleet.founding import FleetPlan
    from akshi_mesh.features.fleet.server_config import Certificates

    certificates = Certificates(certificate, certificate_key, authority)
    return fleet.init(
        FleetPlan(
            name, node_name, tags, brokers, broker_kind, route_ports, certificates, data, key_file
        )
    )


@operations.changes(offline=True)
async def add_site(
    fleet: FleetService,
    name: str,
    *,
    brokers: Sequence[str],
    hub_ports: Sequence[int] = (),
    certificate: str = "",
    certificate_key: str = "",
    authority: str = "",
    data: str = "",
) -> SiteInfo:
    """Write a NATS leaf node's configuration, and let the fleet's broker accept it."""
    from akshi_mesh.features.fleet.server_config import Certificates
    from akshi_mesh.features.fleet.sites import SitePlan

    certificates = Certificates(certificate, certificate_key, authority)
    return fleet.add_site(SitePlan(name, brokers, hub_ports, certificates, data))


@operations.changes(offline=True, timeout_s=ASKING_S, urgent=True)
async def remove_site(fleet: FleetService, name: str) -> Done:
    """Revoke a site's access to the fleet's broker. Its members stay in the fleet."""
    return {"note": await fleet.remove_site(name)}


@operations.changes(offline=True)
async def invite(
    fleet: FleetService,
    *,
    tags: Tags = (),
    uses: Annotated[int, Option(min=1, max=USES_MAX, help="How many nodes may join.")] = 1,
    until_ms: Annotated[
        int,
        Option(
            "--expires",
            metavar="TIME",
            form="time",
            default="7d",
            help="When the invitation expires, at most one year from now.",
        ),
    ],
    addresses: Annotated[Texts, Option("--address", metavar="HOST:PORT", help=_ADDRESS)] = (),
    site: Annotated[str, Option(metavar="NAME", help="Site whose leaf node new members use.")] = "",
    allow: Annotated[
        Texts, Option(metavar="PERMISSION", help="Permission to propose, such as a2a:clerk.")
    ] = (),
    askers: Annotated[Texts, Option("--asker", metavar="TAG", help=_WHO)] = (),
    deploy: Annotated[
        Texts, Option(metavar="AGENT", help="Propose permission to deploy this agent.")
    ] = (),
    deployers: Annotated[Texts, Option("--deployer", metavar="TAG", help=_WHO)] = (),
    caps: Annotated[
        Texts, Option("--cap", metavar="CAP", help="Capability for tasks and deployed agents.")
    ] = (),
    budget: Annotated[str, budget_option("Daily budget for tasks and deployed agents.")] = "",
    limits: Annotated[
        Texts, Option("--limit", metavar="KEY=N", help="Resource limit, as for `deploy allow`.")
    ] = (),
    schedule: Annotated[bool, "Deployed agents may run on a schedule."] = False,
    errors: Annotated[bool, "Deployers may read their agents' errors."] = False,
    tier: Annotated[int, Option(min=1, max=2, help="2 lets deployed agents run native code.")] = 1,
) -> NewLine:
    """Print an invitation to join the fleet with these tags.

    With --allow or --deploy, the invitation proposes permissions on each joining node, which its
    owner grants with `join --accept`. Options for permissions, tags, agents, capabilities and
    limits are repeatable.

    Example: akshi-node fleet invite --tag gpu --uses 500
    """
    from akshi_mesh.features.fleet.invitation import Proposal

    proposal = Proposal(
        askers=frozenset(askers),
        rights=frozenset(allow),
        deployers=frozenset(deployers),
        agents=frozenset(deploy),
        caps=frozenset(caps),
        daily=budget,
        limits=frozenset(limits),
        may_schedule=schedule,
        may_read_errors=errors,
        may_run_native=tier == 2,
    )
    return await fleet.invite(
        tags=tags, uses=uses, until_ms=until_ms, addresses=addresses, typed=proposal, site=site
    )


@operations.changes(offline=True, timeout_s=ASKING_S)
async def join(
    fleet: FleetService, line: str, *, name: str | None = None, accept: bool = False
) -> FleetStatus:
    """Join a fleet with the invitation `line`. Repeating the call changes nothing.

    With `accept`, grant the permissions that the invitation proposes, unless that was already done.
    """
    return await fleet.join(line, name=name, accept=accept)


@operations.reads(offline=True)
async def status(fleet: FleetService) -> FleetStatus:
    """Show this node's fleet, member name and tags.

    Example: akshi-node fleet status
    """
    return fleet.status()


@operations.reads(offline=True, timeout_s=ASKING_S)
async def members(
    fleet: FleetService,
    *,
    tag: Annotated[
        str | None, Option(metavar="TAG", help="Only list members with this tag.")
    ] = None,
    with_former: Annotated[
        bool, Option("--all", help="Include former and revoked members (registrar only).")
    ] = False,
) -> list[MemberInfo]:
    """List the members of the fleet.

    Example: akshi-node fleet members --tag gpu
    """
    return await fleet.members(tag or "", with_former=with_former)


@operations.reads(offline=True)
async def lines(fleet: FleetService) -> list[LineInfo]:
    """List fleet invitations and how often each was used.

    Example: akshi-node fleet invites
    """
    return fleet.lines()


@operations.changes(offline=True, urgent=True)
async def end(
    fleet: FleetService, line: Annotated[str, "The invitation, its ID, or an ID prefix."]
) -> Done:
    """Close a fleet invitation. Nodes that already used it stay members.

    Example: akshi-node fleet remove-invite d229
    """
    return {"note": await fleet.end_line(line)}


@operations.changes(timeout_s=ASKING_S, urgent=True)
async def revoke(
    fleet: FleetService,
    node: Annotated[str | None, Argument("NODE", help="Name or DID of a member.")] = None,
    *,
    joined_by: Annotated[
        str | None,
        Option(metavar="LINE", help="Revoke this invitation and all nodes that used it."),
    ] = None,
) -> RevokedMembers:
    """Permanently revoke a node's access to the fleet.

    Example: akshi-node fleet revoke gpu-7
    """
    return await fleet.revoke(node, joined_by=joined_by)


@operations.changes(offline=True, timeout_s=ASKING_S, urgent=True)
async def leave(
    fleet: FleetService,
    *,
    force: Annotated[bool, Option(help="Leave even if the registrar is unreachable.")] = False,
) -> Done:
    """Leave the fleet. This node can rejoin with an invitation.

    Example: akshi-node fleet leave
    """
    return {"note": await fleet.leave(force=force)}


@operations.reads(offline=True)
async def other_tags(fleet: FleetService, tag: str, *, did: str = "") -> list[str] | None:
    """If no member has `tag`, return the tags that are in use.

    Returns null if a member has the tag, the registrar times out, or `did` is given and is not this
    node's fleet.
    """
    return await fleet.other_tags(tag, did=did)


@operations.changes(offline=True, timeout_s=ASKING_S)
async def catch_up(fleet: FleetService) -> Done:
    """Ask the registrar for the fleet's revocations, for at most a minute.

    `note` says why that failed. It is empty on success, and on a node that has nobody to ask.
    """
    return {"note": await fleet.member.catch_up()}


@operations.reads(offline=True)
async def findings(fleet: FleetService) -> list[Finding]:
    """Return the `doctor` findings for this node's fleet, if it is in one."""
    return fleet.findings()

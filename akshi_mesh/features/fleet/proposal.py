"""Validate the permissions that a fleet invitation proposes, and grant them on a member.

A proposal grants nothing automatically. `join --accept` runs the equivalent of `trust add` and
`deploy allow`, but only once per invitation, so that a startup script cannot restore permissions
that the owner has since removed.
"""

from dataclasses import replace
from typing import Any, Final

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.fleet.host import FleetHost
from akshi_mesh.features.fleet.invitation import FleetInvitation, Proposal
from akshi_mesh.features.fleet.operations import REGISTRAR_TAG
from akshi_mesh.features.trust import operations as trust
from identity.keys import Did
from identity.membership import check_tags
from identity.trust import Right
from sandbox.rules.budget import Money

ACCEPTED: Final = "CREATE TABLE IF NOT EXISTS fleet_accepted (line BLOB PRIMARY KEY) STRICT"
_OF_THE_HOST: Final = ("filesystem", "mcp")  # `deploy allow` takes these without a target


async def checked(host: FleetHost, typed: Proposal) -> Proposal | None:
    """Validate the permissions that a fleet invitation proposes, and fill in defaults.

    Return None if it proposes none.

    Raises BadRequest or Malformed.
    """
    if typed == Proposal():
        return None
    if not (typed.rights or typed.agents):
        raise BadRequest(
            "specify what the invitation proposes as permissions on each joining node: "
            "--allow a2a:AGENT, or --deploy AGENT"
        )
    if typed.askers and not typed.rights:
        raise BadRequest("--asker needs a permission, such as --allow a2a:AGENT")
    if not typed.agents and (
        typed.deployers or typed.limits or typed.may_schedule or typed.may_read_errors
    ):
        raise BadRequest("--deployer, --limit, --schedule and --errors need --deploy AGENT")
    if typed.may_run_native and not typed.agents:
        raise BadRequest("--tier 2 needs --deploy AGENT")
    own = frozenset({REGISTRAR_TAG})
    proposal = replace(
        typed,
        askers=(typed.askers or own) if typed.rights else typed.askers,
        deployers=(typed.deployers or own) if typed.agents else typed.deployers,
        daily=typed.daily and str(Money.parse_written(typed.daily.removesuffix("/day"))),
    )
    await require_valid(host, proposal)
    return proposal


async def require_valid(host: FleetHost, proposal: Proposal) -> None:
    """Raise BadRequest or Malformed unless every proposed permission can be granted."""
    check_tags((proposal.askers | proposal.deployers) - {"*"})
    for right in proposal.rights:
        Right.parse_portable(right)
    for prefix in ("journal:", "postgres:"):
        if any(cap.startswith(prefix) for cap in proposal.caps):
            raise BadRequest(
                f"a fleet invitation cannot include --cap {prefix}NAME; grant that on the agent's "
                "node, with `trust add`"
            )
    if proposal.rights:
        await host.call(trust.check_scope, caps=sorted(proposal.caps), spend=_spend(proposal))
    if proposal.agents:
        await host.call(deploy.check, **_ceiling(proposal))


async def accept(host: FleetHost, line: FleetInvitation) -> bool:
    """Grant the permissions that the fleet invitation `line` proposes, and return True.

    If this invitation was accepted before, grant nothing and return False.
    """
    proposal = line.proposal
    fleet = str(Did(line.contact.fleet))
    assert proposal is not None, "callers check for a proposal"
    if host.database.value("SELECT 1 FROM fleet_accepted WHERE line = ?", (line.id,)):
        return False
    if proposal.rights:
        await host.call(
            trust.add,
            fleet,
            tags=sorted(proposal.askers),
            allow=sorted(proposal.rights),
            caps=sorted(proposal.caps),
            spend=_spend(proposal),
        )
    tier = 2 if proposal.may_run_native else 1
    for tag in sorted(proposal.deployers):
        await host.call(deploy.allow, fleet, tag=tag, tier=tier, **_ceiling(proposal))
    with host.database.transaction(fsync=True):
        host.database.execute("INSERT OR IGNORE INTO fleet_accepted VALUES (?)", (line.id,))
    return True


def forget_accepted(host: FleetHost) -> None:
    with host.database.transaction():
        host.database.execute("DELETE FROM fleet_accepted")


def describe_permissions(proposal: Proposal | None) -> tuple[str, ...]:
    """Describe each proposed permission in a sentence."""
    if proposal is None:
        return ()
    daily = [f"{proposal.daily} a day in total"] if proposal.daily else []
    found = []
    if proposal.rights:
        uses = ", ".join([*sorted(proposal.caps), *daily]) or "no capability"
        rights = ", ".join(sorted(proposal.rights))
        found.append(f"{_who(proposal.askers)} may use {rights}; their tasks may use {uses}")
    if proposal.agents:
        most = [*_ceiling(proposal)["caps"], *daily, *sorted(proposal.limits)]
        if proposal.may_schedule:
            most.append("a schedule")
        if proposal.may_run_native:
            most.append("native code (tier 2)")
        errors = "; and may read the errors of these agents" if proposal.may_read_errors else ""
        found.append(
            f"{_who(proposal.deployers)} may deploy {', '.join(sorted(proposal.agents))}, with at"
            f" most: {', '.join(most) or 'no capability'}{errors}"
        )
    return tuple(found)


def _who(tags: frozenset[str]) -> str:
    return "all members" if "*" in tags else f"members with the tag {' or '.join(sorted(tags))}"


def _spend(proposal: Proposal) -> str | None:
    return f"{proposal.daily}/day" if proposal.daily else None


def _ceiling(proposal: Proposal) -> dict[str, Any]:
    """Convert the permissions that a fleet invitation proposes to `deploy allow` arguments."""
    names = {cap: cap.partition(":")[0] for cap in proposal.caps}
    return {
        "agents": sorted(proposal.agents),
        "caps": sorted({name if name in _OF_THE_HOST else cap for cap, name in names.items()}),
        "budget": proposal.daily or None,
        "limits": sorted(proposal.limits),
        "schedule": proposal.may_schedule,
        "errors": proposal.may_read_errors,
    }

"""Work out what a deployed package changes, and whether that needs approval. No I/O.

A package gains the permissions that it requests beyond its previous version, and loses those that
only the previous version requested. The owner's own grants therefore survive an update, and so do
the owner's denials. The sender's deploy permission (its "ceiling") is compared with everything that
the agent would have afterward.

Approvals store a hash of `request_text`, including its reasons. Rewording that text invalidates the
approvals of deployments that are pending during an upgrade.
"""

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.agents.operations import AgentWishes, PackagePreview
from akshi_mesh.features.deploy.ceiling import DeployCeiling, free_limit
from identity.permissions import POSTGRES
from identity.trust import Capability
from sandbox.formats.hints import run_on
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import EndpointRule

# Only the owner can grant these, because they refer to local directories and servers.
_OF_THE_HOST: Final = frozenset({Capability.FILESYSTEM, Capability.MCP})
_DATA: Final = frozenset({"database", "journal"})
NO_RIGHT: Final = "the sender has no right to deploy an agent with this name"
STOPPED: Final = "you have stopped this agent"
NATIVE: Final = "native code (tier 2)"
MOUNTED: Final = "the agent has a mounted folder"
NAMED_MAX: Final = 8  # callers listed in an approval request


@dataclass(frozen=True, slots=True, kw_only=True)
class ReviewContext:
    """The facts about this node that decide whether a peer's deployment needs approval.

    Attributes:
        sender: the sender's DID.
        ceilings: the sender's deploy permissions, each with the budgets already counted against it.
        secrets: the name and host of each secret that this agent could use.
        journals: the names of the owner's journals.
        callers: the permissions and settings that refer to a removed agent with this name.
        is_held: True if the owner has stopped the agent.
        has_mounts: True if the running agent has a mounted folder.
        databases: the running agent's databases, as `postgres:NAME`.
    """

    sender: str
    ceilings: Sequence[tuple[DeployCeiling, Sequence[Money]]] = ()
    secrets: Sequence[tuple[str, str]] = ()
    journals: Sequence[str] = ()
    callers: Sequence[str] = ()
    is_held: bool = False
    has_mounts: bool = False
    databases: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Review:
    """What a deployment would change on this node, and any reasons why it needs approval.

    Attributes:
        budget: the new daily budget; empty to remove it, None to keep it.
        has_settings: True if the limits or schedule change.
        after: everything that the agent requests or would be allowed after the deployment.
        ceiling: the deploy permission that comes closest to covering `after`.
        beyond: descriptions of the ways in which `after` exceeds `ceiling`.
        told: like `beyond`, but limited to what the package itself requests, and therefore safe to
            report to the sender.
        private: other reasons to require approval, which only the owner sees.
    """

    given: Sequence[str] = ()
    taken: Sequence[str] = ()
    budget: str | None = None
    has_settings: bool = False
    after: AgentWishes = field(default_factory=AgentWishes)
    ceiling: DeployCeiling | None = None
    beyond: Sequence[str] = ()
    told: Sequence[str] = ()
    private: Sequence[str] = ()

    @property
    def needs_approval(self) -> bool:
        return bool(self.beyond or self.private)


def review(seen: PackagePreview, around: ReviewContext) -> Review:
    """Return what the previewed package would change, and any reasons to require approval.

    Raises:
        Refused: the agent would inherit data left by another sender's agent.
    """
    wants = seen.wishes
    has = seen.has
    denied = seen.denied
    if seen.deployer not in ("", around.sender) and (data := _DATA.intersection(seen.left)):
        left = f"another sender's agent left its {' and '.join(sorted(data))} behind"
        raise Refused(f"{left}; to delete that data, {run_on('that node')} {purge_line(seen.name)}")
    is_update = bool(seen.source) and seen.deployer == around.sender
    old = seen.old_wishes if is_update else AgentWishes()
    given = sorted({*wants.rights} - {*old.rights} - {*has.rights, *denied.rights} - _OF_THE_HOST)
    # A bucket stays, even if only the old package requested its URL.
    kept = {*wants.rights, *seen.buckets, *_OF_THE_HOST}
    taken = sorted({*old.rights}.intersection(has.rights) - kept)
    budget = None if wants.daily == old.daily or denied.daily else wants.daily
    after = AgentWishes(
        tuple(sorted({*has.rights, *wants.rights} - {*taken, *databases_of(seen)})),
        has.daily if budget is None else budget,
        wants.limits,
        wants.schedule or ({} if has.schedule == old.schedule else has.schedule),
    )
    found = [
        (
            [*_beyond(ceiling, seen, after, others), *_beyond_mounts(ceiling, seen)],
            list(_beyond(ceiling, seen, wants, others)),
            ceiling,
        )
        for ceiling, others in around.ceilings
        if ceiling.names(seen.name)
    ]
    none = [NO_RIGHT], [NO_RIGHT], None
    beyond, told, ceiling = min(found, key=lambda candidate: len(candidate[0]), default=none)
    return Review(
        given=given,
        taken=taken,
        budget=budget,
        has_settings=(wants.limits, wants.schedule) != (old.limits, old.schedule),
        after=after,
        ceiling=ceiling,
        beyond=beyond,
        told=told,
        private=list(_private(seen, around, new=given if is_update else after.rights)),
    )


def review_removal(agent: str, around: ReviewContext) -> Review:
    """Decide whether a peer's request to remove `agent` needs the owner's approval, and why."""
    is_permitted = any(ceiling.names(agent) for ceiling, _ in around.ceilings)
    beyond = [] if is_permitted else [NO_RIGHT]
    private = [STOPPED] if around.is_held else []
    # Otherwise, removing and redeploying would give new code what the old code stored from a mount.
    if around.has_mounts and not any(right.admits_mounts(agent) for right, _ in around.ceilings):
        private.append(MOUNTED)
    private += [f"the agent has your database {database}" for database in around.databases]
    return Review(beyond=beyond, told=beyond, private=private)


def databases_of(seen: PackagePreview) -> list[str]:
    """Return the databases that a package's code would get. No deploy permission covers them."""
    return [right for right in seen.has.rights if right.startswith(f"{POSTGRES}:")]


def _beyond_mounts(ceiling: DeployCeiling, seen: PackagePreview) -> list[str]:
    return [MOUNTED] if seen.mounts and not ceiling.admits_mounts(seen.name) else []


def _beyond(
    ceiling: DeployCeiling, seen: PackagePreview, after: AgentWishes, others: Sequence[Money]
) -> Iterator[str]:
    if ceiling.admits_mounts(seen.name):
        ceiling = replace(ceiling, caps=ceiling.caps | {Capability.FILESYSTEM})
    over = [right for right in after.rights if not ceiling.covers(right)]
    over += [
        f"{key}={limit}"
        for key, limit in after.limits.items()
        if limit > ceiling.limit(key, seen.tier)
    ]
    if seen.tier == 2 and not ceiling.admits_native(seen.name):
        over.append(NATIVE)
    if after.schedule and not ceiling.may_schedule:
        over.append("a schedule")
    yield from (f"{item} is beyond the ceiling" for item in over)
    if after.daily:
        daily = Money.parse(after.daily)
        most = ceiling.daily
        used = sum(budget.micro for budget in others if budget.currency == daily.currency)
        if most is None or most.currency != daily.currency or used + daily.micro > most.micro:
            suffix = ", with the other agents" if used > 0 else ""
            yield f"{daily} a day is beyond the ceiling{suffix}"


def _private(seen: PackagePreview, around: ReviewContext, *, new: Sequence[str]) -> Iterator[str]:
    """Yield reasons why a deployment needs approval regardless of the sender's deploy permissions.

    The reasons reveal local state, so only the owner sees them. `new` lists the capabilities that
    the sender's code did not have before.
    """
    if seen.deployer != around.sender:
        if seen.source:
            whose = f"the agent of {seen.deployer}" if seen.deployer else "your own agent"
            yield f"it replaces {whose}, and gets its rights and data"
        elif seen.left:
            yield f"it gets the {' and '.join(seen.left)} that were kept for this name"
        elif around.callers:
            yield f"it takes the place of a removed agent: {'; '.join(around.callers[:NAMED_MAX])}"
    if seen.why_published and Capability.JOURNAL.value in new:
        yield f"its own journal would be published: {seen.why_published}"
    if around.is_held:
        yield STOPPED
    yield from (f"the new code gets your database {database}" for database in databases_of(seen))
    if Capability.JOURNAL in new and seen.name.lower() in map(str.lower, around.journals):
        yield f"it can read and write your journal {seen.name}"
    prefix = f"{Capability.HTTP_FETCH}:"
    rules = [EndpointRule.parse(cap[len(prefix) :]) for cap in new if cap.startswith(prefix)]
    for name, host in around.secrets:
        if any(rule.covers_host(host) for rule in rules):
            yield f"its requests to {host} carry your secret {name}"


def request_text(seen: PackagePreview, found: Review, *, sender: str) -> str:
    """Format a deployment's approval request, one item per line. `sender` is a display name."""
    signer = {"self": "this node", "": "unknown here"}.get(seen.signer_name, seen.signer_name)
    version = f"{seen.old_version or 'none'} -> {seen.version}" if seen.source else seen.version
    requested = seen.wishes
    settings = AgentWishes(limits=requested.limits, schedule=requested.schedule).in_words()
    kept = [right for right in seen.has.rights if right not in found.taken]
    if seen.has.daily and found.budget is None:
        kept.append(f"{seen.has.daily} a day")
    gains = list(found.given)
    if found.budget:
        gains.append(f"{found.budget} a day")
    if found.has_settings:
        gains += settings
    lacks = AgentWishes(
        tuple(
            sorted({*_OF_THE_HOST.intersection(requested.rights), *seen.denied.rights} - {*kept})
        ),
        seen.denied.daily,
        servers=tuple(server for server in requested.servers if server not in seen.has.servers),
    )
    can_allow = bool(found.beyond) and not databases_of(seen)
    rows = {
        "agent": [seen.name],
        "version": [version],
        "sent by": [sender],
        "signed by": [f"{seen.signer} ({signer})"],
        "signed before by": [] if seen.old_signer in ("", seen.signer) else [seen.old_signer],
        "runs as": [f"{NATIVE}; one kernel bug is enough to escape"] if seen.tier == 2 else [],
        "the new code gets your mounted folder": list(seen.mounts),
        "gets": gains or ["no further right"],
        "loses": [*found.taken, "its budget"] if found.budget == "" else list(found.taken),
        "keeps": kept,
        "wants, and gets only by your command": lacks.in_words(),
        "you are asked since": [*found.beyond, *found.private],
        "says of itself": [seen.description] if seen.description else [],
        "package": [seen.digest],
        "to allow such packages": [allow_line(sender, seen, found.after)] if can_allow else [],
    }
    return "\n".join(f"{what}: {item}" for what, items in rows.items() for item in items)


def purge_line(agent: str) -> str:
    """Return the command that deletes the data of a removed agent."""
    return f"akshi-node agents remove {agent} --purge"


def allow_line(sender: str, seen: PackagePreview, after: AgentWishes) -> str:
    """Return the narrowest `deploy allow` command that covers the requested permissions."""
    argv = ["akshi-node", "deploy", "allow", sender, "--agent", seen.name]
    if seen.tier == 2:
        argv += ["--tier", "2"]
    if seen.mounts:
        argv.append("--mount")
    argv += [word for right in after.rights for word in ("--cap", right)]
    if after.daily:
        argv += ["--budget", after.daily]
    for key, number in after.limits.items():
        if number > free_limit(key, seen.tier):
            argv += ["--limit", f"{key}={number}"]
    if after.schedule:
        argv.append("--schedule")
    return shlex.join(argv)

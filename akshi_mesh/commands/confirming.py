"""List the access that is on hold, ask what was withdrawn, and lift the hold.

The items that the owner names are withdrawn by the ordinary operations before the hold ends. So if
a withdrawal fails, or the command is interrupted, the node stays on hold.
"""

import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from functools import partial

import click

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.approvals.commands import delete_rule
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents.api import permissions as agent_operations
from akshi_mesh.features.agents.packages.contents import rights_of
from akshi_mesh.features.client import operations as client_operations
from akshi_mesh.features.deploy import operations as deploy_operations
from akshi_mesh.features.fleet import operations as fleet_operations
from akshi_mesh.features.grant import operations as grant_operations
from akshi_mesh.features.secrets import operations as secret_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.trust import operations as trust_operations
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.hold import CONFIRM, AccessHold, AccessKind, read_hold
from akshi_mesh.storage.losses import hold_lost_database
from identity.errors import AkshiError
from identity.files import load_trust

_WITH_MEMBERS = frozenset({AccessKind.PEERS, AccessKind.MEMBERS})
_NOTHING = "nothing"
_QUESTION = (
    f"What have you withdrawn from this list? Type the names, or `{_NOTHING}`. "
    "Enter leaves the node on hold"
)


@dataclass(frozen=True, slots=True)
class HeldAccess:
    """Something that works again when the hold ends, unless the owner gives its `name`."""

    name: str
    detail: str
    withdraw: Callable[[], object]


def review_hold(
    session: Session, *, keeps_access: bool, was_held: bool, may_ask: bool = True
) -> None:
    """After a restore or a repair, list what is on hold, and lift the hold if the owner confirms.

    `keeps_access` is `--keep-access`, with which a script confirms. It is ignored if the node
    already `was_held` for an earlier event, which the script cannot know about. The caller must
    not hold the home's lock.
    """
    hold_lost_database(session.home)
    hold = read_hold(session.home.hold_path)
    if hold is None:
        return
    try:
        held = _held_access(session, hold)
        _print_list(hold, held)
    except (OperatorError, AkshiError) as failure:  # such as a runtime.toml for another machine
        output.note(f"could not list the node's access: {failure}")
        held = None
    withdrawn: list[HeldAccess] | None = None
    if keeps_access and was_held:
        output.note("--keep-access does not confirm what was already on hold")
    elif keeps_access:
        withdrawn = []
    elif held is not None and may_ask and sys.stdin.isatty():
        withdrawn = _ask(held)
    if withdrawn is None:
        output.note("the node stays on hold; name what you have withdrawn with --except NAME:")
        output.hint(CONFIRM)
    else:
        _lift(session, hold, withdrawn)
        output.note("the node is no longer on hold")


def confirm(
    session: Session, exceptions: Sequence[str], *, is_preview: bool, may_ask: bool
) -> None:
    """Withdraw `exceptions`, and lift the hold. Raises UsageError before it changes anything.

    Hints show `trust confirm` without `--except`, so at a terminal the command prompts for the
    exceptions instead of assuming that there are none.
    """
    session.require_home()
    hold_lost_database(session.home)
    hold = read_hold(session.home.hold_path)
    if hold is None and exceptions:
        why = "could not withdraw anything: this node is not on hold"
        raise UsageError(why, hint="use the usual command, such as `trust remove`")
    if hold is None:
        session.answer({"held": [], "withdrawn": []}, text="this node is not on hold")
        return
    held = _held_access(session, hold)
    withdrawn = _named(held, exceptions)
    _print_list(hold, [access for access in held if access not in withdrawn])
    if may_ask and held and not (exceptions or is_preview) and sys.stdin.isatty():
        answer = _ask(held)
        is_preview = answer is None
        withdrawn = answer or []
    if not is_preview:
        _lift(session, hold, withdrawn)
    session.answer(
        {
            "held": [access.name for access in held],
            "withdrawn": [] if is_preview else [access.name for access in withdrawn],
        },
        text="this node stays on hold" if is_preview else "this node is no longer on hold",
    )


def _print_list(hold: AccessHold, held: Sequence[HeldAccess]) -> None:
    output.note(escape_text(f"this node is on hold, because {hold.why}"))
    if held:
        output.note("confirming brings this access back:")
    for access in held:
        output.note(escape_text(f"  {shlex.quote(access.name)}  {access.detail}".rstrip()))


def _ask(held: Sequence[HeldAccess]) -> list[HeldAccess] | None:
    """Return what the owner has withdrawn, or None if they decide later."""
    while True:
        answer = click.prompt(_QUESTION, default="", show_default=False, err=True).strip()
        if answer.lower() == _NOTHING:
            return []
        try:
            names = [name.removesuffix(",") for name in shlex.split(answer)]
            return _named(held, names) if names else None
        except (ValueError, UsageError) as mistake:
            output.note(str(mistake))


def _named(held: Sequence[HeldAccess], names: Sequence[str]) -> list[HeldAccess]:
    known = {access.name for access in held}
    for name in names:
        if name not in known:
            similar = sorted(listed for listed in known if listed.partition(":")[2] == name)
            similar = similar or get_close_matches(name[:200], known, n=1, cutoff=0.8)
            advice = f"; did you mean {' or '.join(map(shlex.quote, similar))}?" if similar else ""
            why = escape_text(f"{name[:80]!r} is not in the list{advice}")
            raise UsageError(why, hint=f"{CONFIRM} --dry-run")
    return [access for access in held if access.name in names]


def _lift(session: Session, hold: AccessHold, withdrawn: Sequence[HeldAccess]) -> None:
    # Removing a peer also ends its grants and its right to deploy, so the peers go last.
    for access in reversed(withdrawn):
        access.withdraw()
        output.note(escape_text(f"withdrew {access.name}"))
    if hold.kinds & _WITH_MEMBERS:
        _fetch_revocations(session)
    if AccessKind.TOKENS in hold.kinds:
        for client in session.call(client_operations.list_):
            if client.is_suspended:
                session.call(client_operations.confirm, client.name)
    session.call(trust_operations.confirm)


def _fetch_revocations(session: Session) -> None:
    """Fetch the registrar's signed revocations, which apply whatever the owner has answered."""
    try:
        with output.progress("asking for the fleet's revocations"):
            why = session.call(fleet_operations.catch_up)["note"]
    except (OperatorError, AkshiError) as failure:  # such as a runtime.toml for another machine
        why = str(failure) if load_trust(session.home.path).fleets else ""
    if why:
        output.note(escape_text(f"could not fetch the fleet's revocations: {why}"))
        output.note("they apply as soon as a broker, the registrar or a member sends them")


def _held_access(session: Session, hold: AccessHold) -> list[HeldAccess]:
    listers = {
        AccessKind.PEERS: _peers,
        AccessKind.TOKENS: _tokens,
        AccessKind.SECRETS: _secrets,
        AccessKind.MONEY: _payments,
        AccessKind.AGENTS: _permissions_of_agents,
    }
    held = [access for kind in listers if kind in hold.kinds for access in listers[kind](session)]
    return [*held, *_members(session)] if hold.kinds & _WITH_MEMBERS else held


def _members(session: Session) -> Iterator[HeldAccess]:
    """List the fleet's members if this node is the registrar, which cannot ask another one."""
    try:
        fleet = session.call(fleet_operations.status)
    except NotFound:
        return
    for member in session.call(fleet_operations.members) if fleet.registrar == fleet.did else ():
        if member.did != fleet.did:
            revoke = partial(session.call, fleet_operations.revoke, member.did)
            yield HeldAccess(f"member:{member.name}", "(to withdraw it, start the node)", revoke)


def _peers(session: Session) -> Iterator[HeldAccess]:
    for peer in session.call(trust_operations.list_):
        if peer.state != "trusted" or peer.kind == "member":
            continue
        who = peer.name or peer.did
        rights = ", ".join((*peer.allow, *peer.caps)) or "may link"
        tag = peer.tags[0] if peer.kind == "fleet" and peer.tags else None
        name = f"{'peer' if peer.kind == 'node' else 'fleet'}:{who}" + (f":{tag}" if tag else "")
        remove = partial(session.call, trust_operations.remove, peer.did)
        yield HeldAccess(name, rights, partial(remove, tag=tag))
        if peer.approves:
            detail = "may approve requests for you"
            yield HeldAccess(f"approves:{who}", detail, partial(remove, approves=True))
    # A grant that its holder has used is listed twice: as given, and as presented.
    for grant in {grant.id: grant for grant in session.call(grant_operations.list_)}.values():
        if grant.side != "held" and grant.state == "in force":
            drop = partial(session.call, grant_operations.drop, grant.id)
            yield HeldAccess(f"grant:{grant.id[:12]}", f"to {grant.holder}", drop)
    for right in session.call(deploy_operations.rights):
        who, _, tag = right.who.partition(" --tag ")
        deny = partial(session.call, deploy_operations.deny, who, tag=tag or None)
        name = f"deploy:{who}:{tag}" if tag else f"deploy:{who}"
        yield HeldAccess(name, "may deploy agents here", deny)


def _tokens(session: Session) -> Iterator[HeldAccess]:
    for client in session.call(client_operations.list_):
        if client.until_ms is None or client.until_ms > wall_ms():
            remove = partial(session.call, client_operations.remove, client.name)
            yield HeldAccess(f"token:{client.name}", ", ".join(client.allow), remove)


def _secrets(session: Session) -> Iterator[HeldAccess]:
    endpoints: dict[str, list[str]] = {}
    for secret in session.call(secret_operations.list_):
        if secret.state != "revoked":
            endpoints.setdefault(secret.name, []).append(secret.endpoint)
    for name, places in endpoints.items():
        revoke = partial(session.call, secret_operations.revoke, name)
        yield HeldAccess(f"secret:{name}", f"sent to {', '.join(places)}", revoke)


def _payments(session: Session) -> Iterator[HeldAccess]:
    from akshi_mesh.features.inference.checks import has_paid_model

    config = session.last_config()
    can_pay = any(agent.spend for agent in config.agents) or has_paid_model(config)
    if can_pay and not session.call(spend_operations.show).halted:
        yield HeldAccess("payments", "enabled", partial(session.call, spend_operations.kill))


def _permissions_of_agents(session: Session) -> Iterator[HeldAccess]:
    for agent in session.last_config().agents:
        deny = partial(session.call, agent_operations.deny, agent.name)
        for right in sorted(rights_of(agent)):
            yield HeldAccess(f"agent:{agent.name}:{right}", "", partial(deny, [right], exact=True))
        rules = {rule for policy in agent.approval.values() for rule in policy.allow}
        rules.update(agent.labels.allow if agent.labels else ())
        for rule in sorted(rules):
            remove = partial(delete_rule, session, agent.name, rule)
            yield HeldAccess(f"rule:{agent.name}:{rule}", "needs no approval", remove)
        if agent.spend is not None:
            detail = f"{agent.spend.daily} a day"
            yield HeldAccess(f"budget:{agent.name}", detail, partial(deny, budget=True))

"""Ask the owner before `invite` or `join` lets this node use a relay or join a device group."""

import sys
import time
from collections.abc import Sequence
from typing import Final

import click

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.invite import operations
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.iroh_library import require_iroh
from sandbox.formats.hints import RunOn

# n0's public iroh relays, each with the largest UTC offset, in hours, that it is chosen for. The
# time zone is used because measuring latency would contact all of them.
PUBLIC_RELAYS: Final = {
    "usw1-1.relay.n0.iroh.link": -7,
    "use1-1.relay.n0.iroh.link": -2,
    "euc1-1.relay.n0.iroh.link": 4,
    "aps1-1.relay.n0.iroh.link": 24,
}
_QUESTION: Final = "Use this relay?"


def public_relay(offset_s: int) -> BrokerUrl:
    """Return the public relay for a machine whose clock is `offset_s` ahead of UTC."""
    host = next(host for host, hours in PUBLIC_RELAYS.items() if offset_s <= hours * 3_600)
    return BrokerUrl.parse(f"iroh://{host}")


def facts(url: BrokerUrl, *, accepts_no_jail: bool = False) -> list[str]:
    """Return the notice to show the owner before this node uses the relay at `url`."""
    if url.address.host in PUBLIC_RELAYS:
        operator = (
            "it is run by n0, the makers of iroh, for development and hobby use, with rate "
            "limits and no guarantees"
        )
    else:
        operator = f"whoever controls {url.address.host} runs it"
    if accepts_no_jail:
        jail = (
            "[sandbox] minimum lets it run without a jail, with your privileges, if none is "
            "available"
        )
    else:
        jail = "it runs only in a jail, without access to your files"
    return [
        f"this node would stay connected to the relay {url}",
        operator,
        "the relay learns the DIDs and public addresses of both nodes, and the timing and "
        "volume of their traffic; it cannot read messages",
        "peers learn this machine's addresses; so can anyone who knows its DID, but only "
        "while it has an open invitation, an active grant that it issued, or a fleet",
        "your router is asked to open one UDP port (UPnP)",
        f"the iroh helper process holds this node's key; {jail}",
        "to undo this, remove the relay from [mesh] brokers, and run: akshi-node reload",
    ]


def check_flags(*, anywhere: bool, direct: bool, yes: bool = False) -> None:
    """Raise UsageError for flags that contradict each other, or would have no effect."""
    if anywhere and direct:
        raise UsageError(
            "--direct disables the relay that --anywhere enables; pass only one of them"
        )
    if yes and not anywhere:
        raise UsageError("--yes only applies to --anywhere; pass both, or neither")


def use_relay(session: Session, named: str | None, *, yes: bool, is_optional: bool = False) -> str:
    """Ask for the owner's consent, then connect the node to an iroh relay server.

    `named` is the relay's URL. It defaults to the configured relay, or else a public one.
    Return the URL. If the owner declines, abort the command, or return "" if `is_optional`.
    """
    agreed = _agreed(session)
    if named is not None:
        url = BrokerUrl.parse(named) if named.startswith(("iroh://", "iroh+http://")) else None
        if url is None:
            raise UsageError("--relay expects iroh://HOST, or iroh+http://HOST:PORT without TLS")
    else:
        url = agreed[0] if agreed else public_relay(time.localtime().tm_gmtoff)
    try:
        require_iroh()
    except BrokerLost as missing:
        raise UsageError(str(missing), hint=missing.hint or "") from missing
    if url not in agreed and not _ask(
        session, [url], yes=yes, without_terminal="to agree, add --yes"
    ):
        if is_optional:
            return ""
        raise click.Abort
    session.call(operations.use_relay, str(url))
    if url not in agreed:  # the relay stays configured even if the invitation fails
        output.note(f"this node uses the relay {url}; see [mesh] brokers")
    return str(url)


def confirm_invitation_relays(session: Session, line: str, *, yes: bool) -> bool:
    """Return whether the owner agrees to use all iroh relay servers in the invitation `line`.

    Return False if the invitation lists none.
    """
    try:
        invitation = Invitation.parse(line)
    except BadRequest:  # `join` reports it
        return False
    relays = [url for url in invitation.brokers if url.is_iroh]
    if not relays:
        if yes:
            output.note("--anywhere has no effect, since the invitation has no relay")
            output.hint(
                f"for an invitation with a relay, {RunOn.OTHER_MACHINE} akshi-node "
                f"{invitation.command} --anywhere"
            )
        return False
    agreed = _agreed(session)
    new = [url for url in relays if url not in agreed]
    remedy = "to agree, add --anywhere; to join without it, add --direct"
    return not new or _ask(session, new, yes=yes, without_terminal=remedy)


def has_relay(line: str) -> bool:
    """Return whether the valid invitation `line` names an iroh relay."""
    return any(url.is_iroh for url in Invitation.parse(line).brokers)


def confirm_group_join(line: str, *, yes: bool) -> bool:
    """Return whether `line` is a device invitation and the owner agrees to join its group."""
    try:
        invitation = Invitation.parse(line)
    except BadRequest:
        if yes:  # otherwise `join` would blame --accept for a truncated invitation
            raise
        return False
    if not invitation.group or not (yes or sys.stdin.isatty()):
        return False
    output.note(
        "the sender's devices will be able to use all agents and models here, and approve requests"
    )
    return yes or click.confirm("Is the invitation from your own device?", abort=True, err=True)


def _agreed(session: Session) -> list[BrokerUrl]:
    session.require_home()
    return [url for url in session.last_config().mesh.brokers if url.is_iroh]


def _ask(session: Session, urls: Sequence[BrokerUrl], *, yes: bool, without_terminal: str) -> bool:
    accepts_no_jail = session.last_config().sandbox.accepts_no_jail
    told = [facts(url, accepts_no_jail=accepts_no_jail) for url in urls]
    # Print the relay-specific notes for each relay, then the common ones once.
    for fact in (*(fact for lines in told for fact in lines[:2]), *told[0][2:]):
        output.note(fact)
    if not (yes or sys.stdin.isatty()):
        raise UsageError(f"connecting through a relay needs your consent; {without_terminal}")
    return yes or click.confirm(_QUESTION, err=True)

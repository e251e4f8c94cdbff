"""Ask how the owner's other devices may reach this one, for `devices add` and `join`."""

import sys
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.invite import consent
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import changing, config_file, undone_on_failure
from akshi_mesh.transport.address import parse_listening

_LAN_QUESTION: Final = (
    "Accept connections from your other devices on the local network? This opens port {port} on "
    "every network that this machine joins, and only nodes that you trust get an answer"
)
_RELAY_QUESTION: Final = "Use a relay, so that your devices also reach each other away from home?"


def may_ask(session: Session, *, is_scripted: bool) -> bool:
    """Return whether a person is there to answer. `is_scripted` is set by flags such as --yes."""
    return sys.stdin.isatty() and sys.stdout.isatty() and not (is_scripted or session.as_json)


def offer_listening(session: Session, *, is_agreed: bool, asks: bool) -> None:
    """Set `[mesh] reachable` if the node listens only on loopback, and the owner agrees.

    Either answer is saved, so that the question is asked once.
    """
    if not (is_agreed or asks):
        return
    listen = session.call(node_operations.status)["listen"]
    if not listen and is_agreed:
        why = '--reachable needs a port, but [mesh] listen is "off"'
        raise UsageError(why, hint="remove that line from runtime.toml, and restart the node")
    if not listen or not parse_listening(listen).is_local:
        return
    config = session.last_config()
    port = parse_listening(listen).port
    if not is_agreed:
        if config.mesh.reachable is not None:
            return
        is_agreed = click.confirm(_LAN_QUESTION.format(port=port), default=True, err=True)
    with changing(config_file(config, session.home)) as edit:
        edit.set(("mesh", "reachable"), is_agreed)
    if is_agreed:
        with undone_on_failure(edit):
            session.call(node_operations.reload)
        output.note(f"this node accepts connections on port {port}; see [mesh] reachable")


def offer_relay(session: Session) -> None:
    """Offer a public relay to a node that has no broker. A failure does not end the command."""
    if session.last_config().mesh.brokers or not click.confirm(_RELAY_QUESTION, err=True):
        return
    try:
        consent.use_relay(session, None, yes=False, is_optional=True)
    except OperatorError as failure:
        output.note(f"continuing without a relay: {failure}")
        if failure.hint:
            output.hint(failure.hint)


def offer_reachability(
    session: Session, *, is_agreed: bool, offers_relay: bool, is_scripted: bool
) -> None:
    """Ask how other devices may reach this one. `is_agreed` stands for `--reachable`."""
    asks = may_ask(session, is_scripted=is_scripted)
    offer_listening(session, is_agreed=is_agreed, asks=asks)
    if asks and offers_relay:
        offer_relay(session)

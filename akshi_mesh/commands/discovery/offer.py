"""Offer discovery on the local network when an own device is invited, or joins."""

import sys
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.features.discovery.config import DiscoveryConfig, lan_hint
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import changing, config_file, reloading

_QUESTION: Final = (
    "Let the two nodes find each other on the local network if an address changes? This reveals "
    "this node's DID to everyone on each network that this machine joins"
)


def offer_lan(session: Session, *, is_agreed: bool) -> None:
    """Enable `[discovery] lan` if `is_agreed`, or if the user confirms at a prompt."""
    config = session.last_config()
    is_on = config.section(DiscoveryConfig).lan
    if not (is_on or is_agreed):
        if not (sys.stdin.isatty() and sys.stdout.isatty()):  # never prompt a script
            output.note(f"an address may change; {lan_hint(is_on=False)}")
            return
        if not click.confirm(_QUESTION, err=True):
            return
    if not is_on or is_agreed:
        with changing(config_file(config, session.home)) as edit:
            edit.set(("discovery", "lan"), True)
        if session.home.is_held():
            with reloading():
                session.call(node_operations.reload)
    output.note("[discovery] lan is on here; enable it on the other machine as well")

"""Offer whatever `chat` still needs: a running node, a model and the assistant.

Each step checks the node's state and changes it in one operation. No progress is recorded, so
`chat` resumes after an interruption by checking again.
"""

import socket
import sys
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import click

from akshi_mesh.cli import init, output
from akshi_mesh.cli.background_node import (
    has_chosen_address,
    start_node,
    stop_node,
    with_last_config,
)
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.service.offer import offer_boot
from akshi_mesh.config.model import LISTEN_DEFAULT
from akshi_mesh.errors import OperatorError, Unreachable, UsageError
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.config_change import changing
from sandbox.builtin import ASSISTANT

if TYPE_CHECKING:
    from akshi_mesh.features.directory.operations import AgentListing

LINK_S: Final = 5.0  # for a node that has just started to reach its peers
POLL_S: Final = 0.2
_OWN_ASSISTANT: Final = f"self/{ASSISTANT}"
_CHATS_ARE_KEPT: Final = (
    "Chats are kept on your devices, and you and the assistant can search them."
)


def prepare(session: Session) -> list[AgentListing]:
    """Offer each missing step, and return the listings of the agents to choose from.

    A declined step leaves the node as it is, and the caller then reports what is missing.
    """
    try:
        return _prepare(session)
    except click.Abort, KeyboardInterrupt:
        print(file=sys.stderr)  # end the prompt's line
        output.hint("to continue from here: akshi-node chat")
        raise


def _prepare(session: Session) -> list[AgentListing]:
    is_new = not init.has_node(session.home)
    was_stopped = not session.home.is_held()
    if was_stopped:
        _offer_node(session, is_new=is_new)
    listings = _listings(session, wait_s=LINK_S if was_stopped else 0)
    agents = [agent for listing in listings for agent in listing.agents]
    if not agents and (is_new or _wants_assistant(listings)):
        _create_assistant(session, is_node_unused=was_stopped and len(listings) == 1)
        own, *_ = _listings(session, wait_s=0)
        # Enabling web access may have added the research agent, which is not the one to chat with.
        assistants = tuple(agent for agent in own.agents if agent.address == _OWN_ASSISTANT)
        return [replace(own, agents=assistants)]
    states = [(agent.address, agent.health and agent.health.state) for agent in agents]
    if states == [(_OWN_ASSISTANT, "no-model")]:
        _complete_assistant(session)
    return listings


def _create_assistant(session: Session, *, is_node_unused: bool) -> None:
    """Add a model and the assistant. `is_node_unused` means that the node runs only for them."""
    from akshi_mesh.assistant.setup.first_assistant import offer_ask_less, set_up_assistant
    from akshi_mesh.assistant.setup.first_model import offer_first_model

    try:
        offer_first_model(session)
    except UsageError:
        if is_node_unused:
            stop_node(session)
            output.note("stopped the node, which has nothing to do without a model")
        raise
    set_up_assistant(session)
    if session.home.revocation_path.exists():
        init.hint_revocation(session.home)
    _offer_messenger(session)
    offer_ask_less(session)
    offer_boot(session)


def _listings(session: Session, *, wait_s: float) -> list[AgentListing]:
    """List all agents, this node's first. Without any, wait up to `wait_s` for absent peers."""
    from akshi_mesh.features.directory import operations as directory

    end_s = time.monotonic() + wait_s
    while True:
        listings = session.call(directory.agents, None)
        is_empty = not any(listing.agents for listing in listings)
        may_come = is_empty and any(listing.is_absent for listing in listings)
        if not may_come or time.monotonic() >= end_s:
            return listings
        time.sleep(POLL_S)


def _wants_assistant(listings: list[AgentListing]) -> bool:
    """Ask whether to add an assistant. Enter declines if an unreachable peer may have one."""
    unreachable = next((listing for listing in listings if listing.why), None)
    if unreachable is None:
        reason = "There is no agent yet"
    elif unreachable.seen_ms:
        reason = f"{unreachable.node} is off or unreachable since {human.when(unreachable.seen_ms)}"
    else:
        reason = f"Could not ask {unreachable.node} for its agents"
    question = escape_text(f"{reason}. Set up an assistant on this device?")
    return click.confirm(f"{_CHATS_ARE_KEPT}\n{question}", default=unreachable is None, err=True)


def _complete_assistant(session: Session) -> None:
    """Offer the model or the budget that this node's assistant lacks."""
    from akshi_mesh.assistant.setup.budget import offer_budget
    from akshi_mesh.assistant.setup.first_model import offer_first_model
    from akshi_mesh.features.inference import operations as inference

    if not session.call(inference.routes):
        offer_first_model(session)
    offer_budget(session)


def _offer_node(session: Session, *, is_new: bool) -> None:
    question = "Your node is not running. Start it in the background?"
    if is_new:
        question = "Set up an assistant, on a node that keeps running in the background?"
        question = f"{_CHATS_ARE_KEPT}\n{question}"
    if not click.confirm(question, default=True, err=True):
        return
    if is_new:
        init.ensure_node(session, shows_did=False)
    session = with_last_config(session)
    if not has_chosen_address(session):
        _avoid_taken_port(session)
    if not start_node(session, listen=None, is_quiet=True):
        raise Unreachable("could not start the node", hint="after fixing that: akshi-node chat")


def _avoid_taken_port(session: Session) -> None:
    """Save a free loopback address if the default one is taken, as by another user's node."""
    host = LISTEN_DEFAULT.host
    try:
        socket.create_server((host, LISTEN_DEFAULT.port)).close()
    except OSError:
        with socket.create_server((host, 0)) as server:
            address = f"{host}:{server.getsockname()[1]}"
        with changing(session.home.config_path) as edit:
            edit.set(("mesh", "listen"), address)
        output.note(f"{LISTEN_DEFAULT} is in use, so this node listens on {address}")


def _offer_messenger(session: Session) -> None:
    """Offer a messenger. The assistant works without one, so a failure does not end the chat."""
    from akshi_mesh.assistant.channels.commands import offer_messenger

    try:
        offer_messenger(session)
    except OperatorError as failure:
        diagnostics.error(str(failure))
        if failure.hint:
            output.hint(failure.hint)
        output.hint("to connect a messenger later: akshi-node channels add telegram")

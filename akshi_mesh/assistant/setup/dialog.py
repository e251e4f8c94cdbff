"""The dialog of `agents add assistant`: offer the web, a folder, memory and the other agents."""

import shlex
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import click

from akshi_mesh.assistant.setup.web_command import set_web_access
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.grant_notes import note_grant
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.rights import from_here
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.machine_clock import local_zone_name
from sandbox.builtin import PYTHON, RESEARCH
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import LOCAL, zone_named, zone_of_place

LISTED_MAX: Final = 20  # agents in the question


def grant(session: Session, name: str, rights: Sequence[str]) -> None:
    """Grant `rights` to the new assistant `name`, and say so on stderr."""
    given = session.call(operations.allow, name, rights)
    output.note(escape_text(f"{name} may use {', '.join(rights)}"))
    note_grant(session, given)


def is_watched(session: Session) -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty() and not session.as_json


def offer_tools(session: Session, name: str, *, has_labels: bool) -> None:
    """Ask which tools the new assistant `name` gets, and its time zone. Needs a terminal."""
    if not is_watched(session):
        return
    output.note(f"choose what else {name} may use; press Enter to skip a question")
    if not has_labels:
        output.note("the web and memory need data flow labels, so they turn labels on")
    try:
        for offer in (_offer_web, _offer_folder, _offer_memory, _offer_agents, _offer_notes):
            until_valid(partial(offer, session, name))
        if (zone := ask_zone()) != LOCAL:
            session.call(operations.configure, name, timezone=zone)
    except click.Abort:
        print(file=sys.stderr)  # end the prompt's line
        output.note(f"{name} was added with your answers so far")
        output.hint(f"to add a folder: akshi-node agents allow {shlex.quote(name)} filesystem:DIR")


def until_valid[AnswerT](ask: Callable[[], AnswerT]) -> AnswerT:
    """Call `ask` until it returns, printing each error."""
    while True:
        try:
            return ask()
        except OperatorError as failure:
            diagnostics.error(str(failure))
            if failure.hint:
                output.hint(failure.hint)


def ask_zone() -> str:
    """Ask for the owner's time zone. Enter returns LOCAL, which follows the machine's zone."""
    own = local_zone_name() or LOCAL

    def read(typed: str) -> str:
        if typed.strip().lower() in (own.lower(), LOCAL, ""):
            return LOCAL
        try:
            try:
                return zone_of_place(typed)
            except MalformedInput:
                zone_named(typed)  # its error suggests a similar name, unless this is like "EST"
                raise
        except MalformedInput as malformed:
            raise click.BadParameter(malformed.why) from malformed

    question = "Your time zone, such as Berlin or America/New_York"
    return str(click.prompt(question, default=own, value_proc=read, err=True))


def _ask(question: str) -> str:
    return str(click.prompt(question, default="", show_default=False, err=True)).strip()


def wants_web() -> bool:
    return click.confirm("Let it read the web? Websites see what it asks for", err=True)


def _offer_web(session: Session, name: str) -> None:
    if wants_web():
        give_web(session, name)


def give_web(session: Session, name: str) -> None:
    search = _ask("Search service for research (the URL of a SearXNG instance, or brave)")
    access = set_web_access(session, name, search or None)
    research = f", and research with {access.search}" if access.search else ""
    output.note(escape_text(f"{name} may read public web pages{research}"))


def typed_folder(session: Session, typed: str) -> str:
    """Return the absolute path of a folder that the user typed. Raises UsageError."""
    with suppress(ValueError):  # a terminal quotes the path of a dropped folder
        if not Path(typed).exists() and len(words := shlex.split(typed)) == 1:
            typed = words[0]
    (right,) = from_here(session, [f"filesystem:{typed}"])
    return right.partition(":")[2]


def _offer_folder(session: Session, name: str) -> None:
    typed = _ask("Folder that it may read")
    if not typed:
        return
    folder = typed_folder(session, typed)
    if not Path(folder).is_dir():
        raise UsageError(f"{typed} is not a folder")
    grant(session, name, [f"filesystem:{folder}"])


def _offer_notes(session: Session, name: str) -> None:
    for folder in session.last_config().agent(name).filesystem_allowed:
        question = f"Let it write notes in {folder}? Anyone who can read the folder can read them"
        if click.confirm(escape_text(question), default=False, err=True):
            session.call(operations.allow, name, [f"filesystem:{folder}"], write=True)
            output.note(f"{name} may write notes there, and its labels are on")


def _offer_memory(session: Session, name: str) -> None:
    question = "Let it remember facts across conversations?"
    if click.confirm(question, default=False, err=True):
        session.call(operations.configure, name, memory=True, shared_memory=True)
        output.note(f"memory is on for {name}, and your devices share it")


def _offer_agents(session: Session, name: str) -> None:
    # Another device's assistant, and its helpers, could do nothing that this one cannot.
    skipped = (name, PYTHON, RESEARCH)
    addresses = [
        agent.address
        for agent in session.call(operations.askable, name)
        if not agent.is_allowed and agent.address.partition("/")[2] not in skipped
    ][:LISTED_MAX]
    if not addresses:
        return
    output.note(escape_text(f"agents on your devices: {', '.join(addresses)}"))
    typed = _ask("Agents that it may ask (all, or their addresses)")
    words = typed.replace(",", " ").split()
    if typed.lower() in ("", "n", "no", "none"):
        return
    chosen = addresses if typed.lower() in ("all", "y", "yes") else words
    if unknown := [word for word in chosen if word not in addresses]:
        raise UsageError(f"{unknown[0]!r} is not in the list")
    grant(session, name, [f"a2a:{address}" for address in chosen])

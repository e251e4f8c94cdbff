"""Add an assistant with memory, reminders and notes, for the first run of `chat`."""

import os
from pathlib import Path
from typing import Final

import click

from akshi_mesh.assistant.setup import dialog
from akshi_mesh.assistant.setup.budget import ask_budget, model_of
from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import offer_to_devices
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.rights import refuse_closed_folder
from sandbox.builtin import ASSISTANT
from sandbox.rules.time_zone import LOCAL

# The default is a new folder, so that Enter does not show the user's existing notes to a model.
NOTES_FOLDER: Final = "~/akshi-notes"


def set_up_assistant(session: Session) -> None:
    """Ask for the new assistant's settings, and add it.

    The questions come first, so that an interruption leaves no partly configured assistant.
    """
    model = model_of(session)
    budget = ask_budget(model)
    zone = dialog.ask_zone()
    output.note("anyone who can read its folder can read the assistant's notes")
    notes = dialog.until_valid(lambda: _ask_notes_folder(session))
    wants_web = dialog.wants_web()
    with noting_compilation():
        session.call(
            operations.add_builtin,
            ASSISTANT,
            name=ASSISTANT,
            budget=budget,
            memory=True,
            timezone=None if zone == LOCAL else zone,
            notes=notes,
        )
    if wants_web:
        dialog.until_valid(lambda: dialog.give_web(session, ASSISTANT))
    offer_to_devices(session, ASSISTANT)
    features = "memory, reminders and notes" if notes else "memory and reminders"
    output.note(f"added the assistant, with {features}")
    if model and model.is_local:
        output.note("without a GPU, its first answer can take a few minutes")


def offer_ask_less(session: Session) -> None:
    """Ask whether to turn on `ask_less`, which makes the new assistant request fewer approvals."""
    question = (
        f"The assistant can ask for approval less often. {operations.ASK_LESS_EFFECT}\n"
        f"{operations.ASK_LESS_COST}\nAsk less?"
    )
    if click.confirm(question, default=False, err=True):  # Enter must not weaken a check
        session.call(operations.change_labels, ASSISTANT, ask_less=True)
    else:
        output.hint(f"for fewer approvals: akshi-node agents labels {ASSISTANT} --ask-less")


def _ask_notes_folder(session: Session) -> str | None:
    """Ask for a notes folder and create it, or return None. Raises UsageError if it is unusable."""
    typed = click.prompt("Notes folder, or none", default=NOTES_FOLDER, err=True).strip()
    if typed.lower() in ("none", "no", "n"):
        return None
    if typed.lower() in ("", "y", "yes"):
        typed = NOTES_FOLDER
    folder = dialog.typed_folder(session, typed)
    refuse_closed_folder(session.home, session.last_config().agents, folder)
    try:
        Path(folder).mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as failure:
        raise UsageError(f"could not create {folder}: {failure.strerror}") from failure
    if not os.access(folder, os.W_OK | os.X_OK):
        raise UsageError(f"{folder} is not writable; choose another folder")
    return folder

"""Check the model before `agents add documents`, and suggest afterwards how to use the agent."""

import click

from akshi_mesh.assistant.setup.budget import model_of
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.grant_notes import command_to_allow
from akshi_mesh.commands.inference.followed_models import offer_models
from akshi_mesh.commands.own_devices import has_others
from akshi_mesh.errors import UsageError
from akshi_mesh.features.devices import operations as devices
from akshi_mesh.presentation.escape import escape_text
from sandbox.builtin import ASSISTANT, DOCUMENTS
from sandbox.formats.hints import run_on


def confirm_model(session: Session, name: str) -> None:
    """Offer another device's model if needed, and ask before passages leave this machine.

    Raises UsageError if the owner declines.
    """
    if not session.as_json and _can_ask_other_devices(session) and model_of(session) is None:
        offer_models(session)
    recipients = _recipients(session)
    question = f"Send passages of your documents to {recipients}?"
    if recipients and not click.confirm(question, err=True):
        hint = "to keep them on this machine: akshi-node models add ollama --default"
        raise UsageError(f"{name} was not added", hint=hint)


def note_readers(session: Session) -> None:
    """Say who receives passages of the documents, unless they stay on this machine."""
    if recipients := _recipients(session):
        output.note(f"passages of your documents go to {recipients}")


def _can_ask_other_devices(session: Session) -> bool:
    is_running = session.home.is_held()
    return is_running and has_others(session)


def _recipients(session: Session) -> str | None:
    """Describe who receives the passages, or return None if they stay on this machine."""
    model = model_of(session)
    if model is None or model.is_local:
        return None
    if model.node:  # a peer does not say where its model runs
        return escape_text(f"the model {model.model} on {model.node} (and its provider, if hosted)")
    return escape_text(f"the model {model.name} ({model.model} at {model.base_url})")


def hint_assistant(session: Session, name: str) -> None:
    """Print the command that lets the owner's assistant ask `name`, if it is a documents agent."""
    specs = session.last_config().agents
    if not any(spec.name == name and spec.builtin == DOCUMENTS for spec in specs):
        return
    if assistant := next((spec.name for spec in specs if spec.builtin == ASSISTANT), None):
        command = command_to_allow(assistant, f"a2a:self/{name}")
        output.hint(f"to let {assistant} ask it: {command}")
    elif _can_ask_other_devices(session):
        _hint_remote_assistant(session, name)


def _hint_remote_assistant(session: Session, name: str) -> None:
    members = session.call(devices.list_)
    this_device = next((device.name for device in members if device.state == "here"), None)
    if this_device is not None:
        host = next((device.name for device in members if ASSISTANT in device.agents), "its device")
        command = command_to_allow(ASSISTANT, f"a2a:{this_device}/{name}")
        output.hint(f"to let your assistant ask it, {run_on(host)} {command}")

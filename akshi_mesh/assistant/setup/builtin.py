"""`agents add` for built-in agents."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from akshi_mesh.assistant.setup import documents
from akshi_mesh.assistant.setup.budget import ask_new_agent_budget
from akshi_mesh.assistant.setup.dialog import grant, is_watched, offer_tools, typed_folder
from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.authoring.project import needs_process
from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.arguments import given_text
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import asked_budget, config_path, note_missing_model
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import InstalledAgent
from akshi_mesh.features.agents.rights import from_here, read_allowed
from akshi_mesh.features.agents.unused_grants import TOOL_CAPABILITIES
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, BUILTINS, DOCUMENTS, PYTHON, PYTHON_ADDRESS
from sandbox.capabilities.a2a import AgentPattern
from sandbox.runtimes.python.source import MAIN_NAMES


def is_builtin(word: str, choices: Choices) -> bool:
    """Return whether `word`, the argument of `agents add`, names a built-in agent and not a path.

    If a local directory has the same name, such as `documents`, it takes precedence only if it
    appears to contain an agent. A directory that the user passes to `--cap filesystem:DIR` is
    assumed to hold data, even if its files are marked as executable.
    """
    path = Path(word)
    if word not in BUILTINS or not path.is_dir():
        return word in BUILTINS and not path.exists()
    if choices.tier not in (None, 1) or any((path / name).exists() for name in MAIN_NAMES):
        return False
    folders = read_allowed(choices.allow).get(Capability.FILESYSTEM, ())
    is_read = any(path.resolve() == Path(folder).expanduser().resolve() for folder in folders)
    return is_read or not needs_process(path)


def for_assistant(
    word: str, choices: Choices, instructions: str | None, model: str | None, has_python: bool
) -> Choices:
    """Return `choices` with the built-in assistant's options added.

    Raises UsageError unless `word`, the argument of `agents add`, refers to that assistant.
    """
    if word != ASSISTANT or not is_builtin(word, choices):
        why = "--instructions, --model and --python are only for the built-in assistant"
        raise UsageError(why, hint="akshi-node agents add assistant --instructions TEXT")
    text = None if instructions is None else given_text(instructions)
    return replace(choices, instructions=text, model=model, has_python=has_python)


def write_builtin(session: Session, builtin: str, choices: Choices) -> InstalledAgent:
    """Add a built-in agent, prompting for its directory and budget if needed.

    Raises:
        UsageError: an option does not apply, or no directory was given; nothing was written.
    """
    name = choices.name or builtin
    needs = BUILTINS[builtin].needs
    allowed = dict(read_allowed(from_here(session, choices.allow)))
    if choices.tier not in (None, 1) or choices.a2a_port:
        raise UsageError(f"{builtin} runs in tier 1 (WebAssembly); omit --tier and --a2a-port")
    tool_rights = _take_tool_rights(name, allowed) if builtin == ASSISTANT else []
    if more := [capability for capability in allowed if capability not in needs]:
        raise UsageError(f"{builtin} does not use {more[0]}; omit --cap {more[0]}")
    folders = allowed.get(Capability.FILESYSTEM, ())
    budget = choices.budget
    # Skip the prompts if the name is taken, because the operation will reject it anyway.
    if all(spec.name.lower() != name.lower() for spec in session.last_config().agents):
        if Capability.FILESYSTEM in needs and not folders:
            folders = (_asked_folder(session, builtin),)
            documents.confirm_model(session, name)
            budget = budget or ask_new_agent_budget(session, who=name)
        elif needs and not budget:
            budget = _asked_budget(session, builtin, choices.model)
    with noting_compilation():
        done = session.call(
            operations.add_builtin,
            builtin,
            name,
            folders=folders,
            budget=budget,
            inherit=choices.inherits,
            labels=choices.has_labels,
            instructions=choices.instructions,
            model=choices.model,
            python=choices.has_python,
        )
    _describe(session, builtin, choices, folders)
    if builtin == PYTHON:
        return done
    if tool_rights:
        grant(session, name, tool_rights)
    if builtin == ASSISTANT:
        offer_tools(session, name, has_labels=choices.has_labels is not False)
    note_missing_model(session, ConfigEdit(config_path(session)), name)
    output.hint(f"to chat with it: akshi-node chat self/{name}")
    return done


def _asked_budget(session: Session, builtin: str, model: str | None) -> str | None:
    if builtin == ASSISTANT and is_watched(session):
        return ask_new_agent_budget(session, model, who="the assistant")
    return asked_budget(session)


def _describe(session: Session, builtin: str, choices: Choices, folders: Sequence[str]) -> None:
    """Say where the new agent is configured, and what it may use."""
    name = choices.name or builtin
    needs = BUILTINS[builtin].needs
    edit = ConfigEdit(config_path(session))
    if builtin == PYTHON:
        output.note(f"{name} is in {edit.path}, and has no capabilities")
        if name == PYTHON:
            output.hint(f"as a tool: akshi-node agents allow {ASSISTANT} a2a:{PYTHON_ADDRESS}")
        return
    output.note(f"{name} is in {edit.path}, and may use only these:")
    for capability, why in needs.items():
        where = f" in {', '.join(folders)}" if capability is Capability.FILESYSTEM else ""
        output.note(escape_text(f"  {capability}, to {why}{where}"))
    if builtin == DOCUMENTS:
        documents.note_readers(session)
    if choices.has_python:
        output.note(f"  a2a, to run Python in the agent {PYTHON}, which has no capabilities")


def _take_tool_rights(name: str, allowed: dict[Capability, tuple[str, ...]]) -> list[str]:
    """Remove the permissions that give the assistant a tool from `allowed`, and return them."""
    taken = {kind: allowed.pop(kind) for kind in TOOL_CAPABILITIES if allowed.get(kind)}
    # Refuse an invalid target before anything is written.
    if taken:
        for line in spec_of(name, "agent.py", taken).peers_allowed:
            AgentPattern.parse(line)
    return [f"{kind}:{target}" for kind, targets in taken.items() for target in targets]


def _asked_folder(session: Session, builtin: str) -> str:
    if not sys.stdin.isatty():
        hint = f"akshi-node agents add {builtin} --cap filesystem:DIR"
        raise UsageError("specify the directory that the agent may read", hint=hint)
    typed: str = click.prompt("Which directory may the agent read", err=True)
    folder = typed_folder(session, typed.strip())
    if not Path(folder).is_dir():  # fail before the other questions
        raise UsageError(f"{folder} is not a directory")
    return folder

"""Add an agent from a local file.

The CLI and the dashboard share these rules. The CLI calls `name_for` first, so that a name conflict
is reported before it prompts the user and installs libraries.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from akshi_mesh.authoring.specs import spec_of
from akshi_mesh.config.load import placed
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.install import run_new
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import choose_labels, set_approval_timeout
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import InstalledAgent, NativeStart
from akshi_mesh.features.agents.rights import (
    checked_rights,
    read_allowed,
    read_budget,
    refuse_inheritance,
    refuse_journal_of_others,
    refuse_program_folder,
    require_absolute,
    with_agent,
    with_loopback,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class FileTerms:
    """The options for adding an agent from a local file, such as its permissions and budget."""

    allow: Sequence[str]
    budget: str | None
    trial: bool
    native: NativeStart | None
    cid: str | None
    labels: bool | None
    approval_s: int | None
    url_env: Sequence[str] = ()


def name_for(
    node: EditedNode,
    path: str,
    name: str | None,
    *,
    inherits: bool,
    once: bool,
    command: Sequence[str] = (),
) -> str:
    """Choose and validate the name of a new agent whose code is at `path`. Raises UsageError.

    `name` defaults to the file's stem, or to its directory's name if the stem is `agent`. With
    `once`, the default is always the stem, and a `path` that another agent uses is refused,
    unless both are programs, and `command` differs from the other's.
    `inherits` allows the new agent to take over the data of an earlier agent with this name.
    """
    source = _source(path)
    name = name or (source.parent.name if source.stem == "agent" and not once else source.stem)
    for spec in node.last_config().agents if once else ():
        is_other_program = spec.command and command and spec.command != tuple(command)
        if spec.path == str(source) and not is_other_program:
            why = f"{source} is already configured as agent {spec.name} in {node.path()}"
            reload = f"akshi-node agents reload {spec.name} --approve"
            hint = f"use `agents allow` for permissions, or load its changed code: {reload}"
            raise UsageError(why, hint=hint)
    refuse_taken(node, name)
    if not inherits:
        refuse_inheritance(node, name, source)
    return name


def from_file(
    node: EditedNode, path: str, name: str | None, terms: FileTerms, *, inherits: bool, once: bool
) -> InstalledAgent:
    """Add and start an agent from a Python file or directory, a component or a native program.

    Raises:
        UsageError, InvalidAgent: the agent cannot start; nothing was written.
    """
    command = terms.native.command if terms.native else ()
    name = name_for(node, path, name, inherits=inherits, once=once, command=command)
    source = _source(path)
    allowed = read_allowed(checked_rights(node, with_loopback(terms.allow)))
    spec_of(name, str(source), allowed)  # validates the allowlists
    refuse_journal_of_others(node, name, allowed)
    native: dict[str, Any] = {}
    if terms.native is not None:
        if terms.native.command:  # other agents only see a copy of their source
            refuse_program_folder(node.home, source)
        native = terms.native.settings
    reserved = {"url_env": list(terms.url_env)} if terms.url_env else {}
    edit = node.edit()
    spec = with_agent(edit, name, source, allowed, **native, **reserved)
    if terms.budget is not None:
        edit.set((*edit.agent(name), "spend", "daily"), read_budget(terms.budget))
    set_approval_timeout(edit, name, terms.approval_s)
    choose_labels(edit, name, terms.labels)
    if terms.native and terms.native.unasked and (labels := edit.labels(name)):
        edit.set((*labels, "allow"), list(terms.native.unasked))
    cid = file_cid(spec)
    if terms.cid not in (None, cid):
        raise UsageError(f"{source} changed while it was being added; add it again")
    if terms.trial and not native and (why := trio.from_thread.run(node.trial, spec)):
        # Unlike this operation, the command installs missing libraries.
        hint = f"akshi-node agents add {source}" if "ModuleNotFound" in why else ""
        raise UsageError(f"{source.name} cannot start: {why}", hint=hint)
    return run_new(node, edit, name, cid, source)


def refuse_taken(node: EditedNode, name: str, *, hint: str = "") -> None:
    """Raise UsageError if `name` is invalid or is used by an agent in runtime.toml."""
    spec_of(name, "agent.py", {})  # validates the name
    for spec in node.last_config().agents:
        if spec.name.lower() == name.lower():
            why = f"agent {spec.name} already exists; choose another --name"
            raise UsageError(why, hint=hint)


def _source(path: str) -> Path:
    source = Path(placed(require_absolute(path), base=Path("/")))
    if not source.exists():
        raise UsageError(f"{source} does not exist")
    return source

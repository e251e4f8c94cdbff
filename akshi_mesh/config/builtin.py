"""Add and configure built-in agents in runtime.toml."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.errors import UsageError
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, BUILTINS, RESEARCH
from sandbox.rules.endpoint import WEB


def add_builtin(
    edit: ConfigEdit, builtin: str, *, name: str, folders: Sequence[str], budget: str | None = None
) -> None:
    """Add a built-in agent with only the capabilities that it needs. The caller saves `edit`.

    `builtin` is a key of `BUILTINS`. The agent may read `folders`, which are absolute or relative
    to runtime.toml. `budget` is its daily spending limit, such as 2.00USD.

    Raises:
        UsageError: The name is taken, a directory is missing, or the result would be invalid.
    """
    needs = BUILTINS[builtin].needs
    if any(spec.name.lower() == name.lower() for spec in edit.check().agents):
        raise UsageError(f"agent {name} already exists; choose another name")
    paths = list(
        dict.fromkeys(placed(folder, base=edit.path.parent) for folder in folders if folder)
    )
    for path in paths:
        if not Path(path).is_dir():
            raise UsageError(f"{path} is not a directory")
    if Capability.FILESYSTEM in needs and not paths:
        raise UsageError(f"specify a directory that {name} may read")
    section: dict[str, Any] = {"name": name, "builtin": builtin}
    if needs:
        section["capabilities"] = {capability.value: True for capability in needs}
    if Capability.FILESYSTEM in needs:
        section["filesystem"] = {"allowed": paths}
    if builtin == RESEARCH:
        section |= {"world": "web", "endpoints": {"allowed": [str(WEB)]}}
    if budget is not None:
        section["spend"] = {"daily": budget}
    edit.append(("agents",), section)
    edit.check()


def set_assistant(
    edit: ConfigEdit, name: str, *, instructions: str | None, model: str | None
) -> None:
    """Update an assistant's settings. None leaves a setting unchanged, and "" removes it.

    Raises:
        UsageError: The agent is not an assistant, the model is unknown, or the result is invalid.
    """
    agent = edit.agent(name)
    if edit.get((*agent, "builtin")) != ASSISTANT:
        raise UsageError(
            f"{name} is not the built-in assistant, so these settings do not apply to it"
        )
    routes = [str(route.get("name")) for route in edit.get(("router", "routes"), [])]
    if model and model not in routes and not is_followed_model(edit, model):
        why = f"this node has no model {model[:64]!r}"
        if not routes:
            raise UsageError(why, hint="akshi-node models add PROVIDER")
        raise UsageError(f"{why}; it has {', '.join(routes)}", hint="akshi-node models list")
    for key, value in (("instructions", instructions), ("model", model)):
        if value and value.strip():
            edit.set((*agent, key), value)
        elif value is not None:
            edit.remove((*agent, key))
    edit.check()


def is_followed_model(edit: ConfigEdit, model: str) -> bool:
    """Return whether `model` is named after a followed peer. Only the node has that peer's list."""
    peers = edit.get(("router", "follow"), [])
    return any(model.startswith(f"{peer.get('name')}.") for peer in peers)

"""Write one of the agents that come with the node into runtime.toml."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.errors import UsageError
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, BUILTINS


def add_builtin(
    edit: ConfigEdit, builtin: str, *, name: str, folders: Sequence[str], budget: str | None = None
) -> None:
    """Add the agent with the capabilities that it needs, and no others; the caller writes `edit`.

    Args:
        edit: runtime.toml.
        builtin: a key of `BUILTINS`.
        name: of the new agent.
        folders: that it may read, as a person types them; relative ones are beside the file.
        budget: what it may spend a day, such as 2.00USD.

    Raises:
        UsageError: the name is taken, a folder is missing, or the file would not be valid.
    """
    needs = BUILTINS[builtin].needs
    if any(spec.name.lower() == name.lower() for spec in edit.check().agents):
        raise UsageError(f"there is an agent {name} already; choose another name")
    paths = list(dict.fromkeys(placed(one, base=edit.path.parent) for one in folders if one))
    for path in paths:
        if not Path(path).is_dir():
            raise UsageError(f"{path} is no folder")
    if Capability.FILESYSTEM in needs and not paths:
        raise UsageError(f"name the folder that {name} may read")
    section: dict[str, Any] = {"name": name, "builtin": builtin}
    if needs:
        section["capabilities"] = {capability.value: True for capability in needs}
    if Capability.FILESYSTEM in needs:
        section["filesystem"] = {"allowed": paths}
    if budget is not None:
        section["spend"] = {"daily": budget}
    edit.append(("agents",), section)
    edit.check()


def set_assistant(
    edit: ConfigEdit, name: str, *, instructions: str | None, model: str | None
) -> None:
    """Write the settings of an assistant. None leaves one as it is, and an empty text removes it.

    Raises:
        UsageError: it is no assistant, there is no such model, or the file would not be valid.
    """
    agent = edit.agent(name)
    if edit.get((*agent, "builtin")) != ASSISTANT:
        raise UsageError(f"{name} is not the built-in assistant, which alone has such settings")
    routes = [str(route.get("name")) for route in edit.get(("router", "routes"), [])]
    if model and model not in routes:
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

"""Add an agent that comes with the node, or one from a file of this machine."""

from collections.abc import Sequence
from pathlib import Path

import trio

from akshi_mesh.config.builtin import add_builtin
from akshi_mesh.config.load import placed
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.install import refuse_taken, run_new
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import AgentWishes, InstalledAgent
from akshi_mesh.features.agents.rights import entry, read_budget, refuse_inheritance, spec_of
from sandbox.builtin import BUILTINS, FOLDER


def from_builtin(
    node: EditedNode,
    builtin: str,
    name: str,
    folders: Sequence[str],
    budget: str | None,
    *,
    inherits: bool,
) -> InstalledAgent:
    """Write the agent with the capabilities that it needs, and run it. Raises UsageError."""
    if builtin not in BUILTINS:
        raise UsageError(f"no agent {builtin[:64]!r} comes with the node: {', '.join(BUILTINS)}")
    refuse_taken(node, name)
    if not inherits:
        refuse_inheritance(node, name, FOLDER / builtin)
    edit, daily = node.edit(), read_budget(budget) if budget else None
    add_builtin(edit, builtin, name=name, folders=list(map(_whole, folders)), budget=daily)
    edit.write()
    with edit.undone_on_failure():
        node.reload()
    return InstalledAgent(name, "", "", "", str(FOLDER / builtin), AgentWishes(), "")


def from_file(node: EditedNode, path: str, name: str | None, *, inherits: bool) -> InstalledAgent:
    """Try a Python file, its folder or a component, and run it without any right.

    Raises:
        UsageError, InvalidAgent: it cannot start; nothing was written.
    """
    source = Path(placed(_whole(path), base=Path("/")))
    if not source.exists():
        raise UsageError(f"nothing at {source}")
    name = name or (source.parent.name if source.stem == "agent" else source.stem)
    refuse_taken(node, name)
    if not inherits:
        refuse_inheritance(node, name, source)
    spec = spec_of(name, str(source), {})
    cid = file_cid(spec)
    if why := trio.from_thread.run(node.trial, spec):
        hint = f"akshi-node agents add {source}" if "ModuleNotFound" in why else ""  # it installs
        raise UsageError(f"{source.name} cannot start: {why}", hint=hint)
    edit = node.edit()
    edit.append(("agents",), entry(name, str(source), {}))
    run_new(node, edit, name, cid)
    return InstalledAgent(name, "", "", cid, str(source), AgentWishes(), "")


def _whole(path: str) -> str:
    if not path.startswith(("/", "~")) or "\0" in path:
        raise UsageError(f"{path[:200]!r}: write the whole path, from / or ~")
    return path

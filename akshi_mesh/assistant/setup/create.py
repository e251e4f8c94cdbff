"""Add the assistant or another built-in agent."""

from collections.abc import Sequence

from akshi_mesh.assistant.setup.settings import write_change
from akshi_mesh.config.builtin import add_builtin
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.assistant_slot import AssistantChange
from akshi_mesh.features.agents.changes.create import refuse_taken
from akshi_mesh.features.agents.changes.install import run_new
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import choose_labels, set_approval_timeout
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import InstalledAgent
from akshi_mesh.features.agents.rights import (
    absolute_folder,
    read_budget,
    refuse_inheritance,
    require_absolute,
)
from identity.trust import Capability
from sandbox.builtin import BUILTINS, FOLDER


def from_builtin(
    node: EditedNode,
    builtin: str,
    name: str,
    folders: Sequence[str],
    budget: str | None,
    *,
    inherits: bool,
    labels: bool | None,
    approval_s: int | None,
    change: AssistantChange,
) -> InstalledAgent:
    """Add the built-in agent `builtin` as `name`, with the capabilities it needs, and start it.

    It may read `folders`, and spend `budget` a day. `labels` overrides its default labels,
    `approval_s` is the timeout of its approval requests, and `change` has an assistant's settings.
    `inherits` lets it take over the data of an earlier agent with this name.

    Raises:
        UsageError: an argument is invalid, or the name is not available; nothing was written.
    """
    if builtin not in BUILTINS:
        raise UsageError(f"no built-in agent {builtin[:64]!r}; choose from: {', '.join(BUILTINS)}")
    reads_files = Capability.FILESYSTEM in BUILTINS[builtin].needs
    hint = f"akshi-node agents allow {name} filesystem:DIR" if reads_files else ""
    refuse_taken(node, name, hint=hint)
    if not inherits:
        refuse_inheritance(node, name, FOLDER / builtin)
    directories = [absolute_folder(node, require_absolute(folder)) for folder in folders]
    daily = read_budget(budget) if budget else None

    edit = node.edit()
    add_builtin(edit, builtin, name=name, folders=directories, budget=daily)
    set_approval_timeout(edit, name, approval_s)
    choose_labels(edit, name, labels)
    if change != AssistantChange():  # `write_change` refuses the other built-in agents
        write_change(node, edit, name, change)

    cid = file_cid(edit.check().agent(name))
    installed = run_new(node, edit, name, cid, FOLDER / builtin)
    if change.python:
        node.reload()  # starts the agent behind the Python tool, which `write_change` added
    return installed

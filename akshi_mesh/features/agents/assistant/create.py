"""Add the assistant or another built-in agent."""

from collections.abc import Sequence

from akshi_mesh.config.builtin import add_builtin
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.assistant.settings import (
    EDITION,
    AssistantChange,
    write_change,
    write_new_settings,
)
from akshi_mesh.features.agents.changes.create import refuse_taken
from akshi_mesh.features.agents.changes.install import run_new
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels, set_approval_timeout
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.limits import write_new_limits
from akshi_mesh.features.agents.operations import AgentWishes, InstalledAgent
from akshi_mesh.features.agents.rights import checked_rights, read_budget, refuse_inheritance
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, BUILTINS, FOLDER, RESEARCH


def from_builtin(
    node: EditedNode,
    builtin: str,
    name: str,
    folders: Sequence[str],
    budget: str | None,
    *,
    inherits: bool,
    labels: bool,
    approval_s: int | None,
    change: AssistantChange,
) -> InstalledAgent:
    """Add the built-in agent `builtin` as `name`, with the capabilities it needs, and start it.

    It may read `folders`, and spend `budget` a day. `labels` turns on data flow checks, and
    `approval_s` is the timeout of its approval requests. Raises UsageError for an invalid argument,
    and unless `inherits` is set, also if it would get the data of an earlier agent with this name.
    """
    if builtin not in BUILTINS:
        raise UsageError(f"no built-in agent {builtin[:64]!r}; choose from: {', '.join(BUILTINS)}")
    reads_files = Capability.FILESYSTEM in BUILTINS[builtin].needs
    hint = f"akshi-node agents allow {name} filesystem:DIR" if reads_files else ""
    refuse_taken(node, name, hint=hint)
    if not inherits:
        refuse_inheritance(node, name, FOLDER / builtin)
    prefix = f"{Capability.FILESYSTEM}:"
    rights = checked_rights(node, [prefix + folder for folder in folders])
    edit = node.edit()
    daily = read_budget(budget) if budget else None
    directories = [right.removeprefix(prefix) for right in rights]
    add_builtin(edit, builtin, name=name, folders=directories, budget=daily)
    if builtin == ASSISTANT:  # needs memory for photos and tool results
        write_new_limits(edit, name)
    set_approval_timeout(edit, name, approval_s)
    if labels:
        add_labels(edit, name)
    if builtin == ASSISTANT:
        write_new_settings(edit, name)
    if builtin == RESEARCH:
        edit.set((*edit.agent(name), "edition"), EDITION)
    if change != AssistantChange():
        write_change(node, edit, name, change)
    cid = file_cid(edit.check().agent(name))
    run_new(node, edit, name, cid)
    if change.python:
        node.reload()  # starts the built-in Python agent
    return InstalledAgent(
        name,
        version="",
        old_version="",
        cid=cid,
        source=str(FOLDER / builtin),
        lacks=AgentWishes(),
        note="",
    )

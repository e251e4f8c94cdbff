"""Configure a built-in assistant's instructions, model, memory and Python tool."""

from dataclasses import replace

from akshi_mesh.config.builtin import add_builtin, set_assistant
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.assistant_slot import AssistantChange
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import (
    add_labels,
    add_rights,
    drop_rights,
    make_writable,
)
from akshi_mesh.features.agents.operations import AssistantSettings
from akshi_mesh.features.agents.rights import absolute_folder, refuse_inheritance, require_absolute
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import FOLDER, PYTHON, PYTHON_ADDRESS


def settings_of(spec: AgentSpec) -> AssistantSettings:
    has_python = Capability.A2A in spec.capabilities and PYTHON_ADDRESS in spec.peers_allowed
    return AssistantSettings(
        spec.instructions, spec.model, has_python, spec.memory, spec.grant_tools, spec.shared_memory
    )


def configure(node: EditedNode, name: str, change: AssistantChange) -> AssistantSettings:
    """Save the assistant's settings and reload the node if it is running. Raises UsageError."""
    edit = node.edit()
    write_change(node, edit, name, change)
    edit.write()
    node.reload()
    return settings_of(node.spec(name))


def write_change(node: EditedNode, edit: ConfigEdit, name: str, change: AssistantChange) -> None:
    """Write new settings for the built-in assistant `name` to the configuration `edit`.

    Enabling its Python tool also adds the built-in `python` agent, if that is missing.
    """
    is_own_python = any(spec.is_own_python for spec in edit.check().agents if spec.name == name)
    is_memory_only = replace(change, memory=None, shared_memory=None) == AssistantChange()
    if not (is_own_python and is_memory_only and change != AssistantChange()):
        set_assistant(edit, name, instructions=change.instructions, model=change.model)
    if change.memory is not None:
        _set_memory(edit, name, is_on=change.memory)
    if change.shared_memory is not None:
        edit.set((*edit.agent(name), "shared_memory"), change.shared_memory)
    if change.grant_tools is not None:
        edit.set((*edit.agent(name), "grant_tools"), change.grant_tools)
    if change.timezone is not None:
        edit.set((*edit.agent(name), "timezone"), change.timezone)
    if change.notes is not None:
        folder = absolute_folder(node, require_absolute(change.notes))
        add_rights(node, edit, name, [f"{Capability.FILESYSTEM}:{folder}"])
        make_writable(node, edit, name, [folder])
    specs = edit.check().agents
    right = f"{Capability.A2A}:{PYTHON_ADDRESS}"
    if change.python:
        runner = next((spec for spec in specs if spec.name.lower() == PYTHON), None)
        if runner is None:
            refuse_inheritance(node, PYTHON, FOLDER / PYTHON)
            add_builtin(edit, PYTHON, name=PYTHON, folders=())
            # Otherwise an assistant with labels needs approval for every run.
            add_labels(edit, PYTHON)
        elif (runner.name, runner.builtin) != (PYTHON, PYTHON):
            why = (
                f"the Python tool needs the name {PYTHON}, which another agent has; rename that "
                "agent"
            )
            raise UsageError(why)
        add_rights(node, edit, name, [right])
    elif change.python is False and any(settings_of(s).python for s in specs if s.name == name):
        drop_rights(edit, name, [right])
    edit.check()


def _set_memory(edit: ConfigEdit, name: str, *, is_on: bool) -> None:
    """Enable or disable an assistant's long-term memory and the database capability it needs.

    Enabling memory also enables data-flow labels. Disabling memory leaves the labels enabled.
    """
    agent = edit.agent(name)
    setting = (*agent, "memory")
    capability = (*agent, "capabilities", Capability.DATABASE.value)
    if is_on:
        add_labels(edit, name)
        edit.set(setting, True)
        edit.set(capability, True)
    elif edit.get(setting):
        edit.remove(setting)
        if edit.get((*agent, "builtin")):  # a user's agent may use its database for more
            edit.remove(capability)

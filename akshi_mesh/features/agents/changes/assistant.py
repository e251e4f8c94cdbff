"""Set the instructions and the model of a built-in assistant, and give it the Python tool."""

from dataclasses import dataclass

from akshi_mesh.config.builtin import add_builtin, set_assistant
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels, add_rights, drop_rights
from akshi_mesh.features.agents.operations import AssistantSettings
from akshi_mesh.features.agents.rights import refuse_inheritance
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import FOLDER, PYTHON, PYTHON_ADDRESS


@dataclass(frozen=True, slots=True)
class AssistantChange:
    """New settings; None leaves one as it is."""

    instructions: str | None = None
    model: str | None = None
    python: bool | None = None


def settings_of(spec: AgentSpec) -> AssistantSettings:
    has_python = Capability.A2A in spec.capabilities and PYTHON_ADDRESS in spec.peers_allowed
    return AssistantSettings(spec.instructions, spec.model, has_python)


def configure(node: EditedNode, name: str, change: AssistantChange) -> AssistantSettings:
    """Write the settings, and let a running node use them. Raises UsageError."""
    edit = node.edit()
    write_change(node, edit, name, change)
    edit.write()
    node.reload()
    return settings_of(node.spec(name))


def write_change(node: EditedNode, edit: ConfigEdit, name: str, change: AssistantChange) -> None:
    """Write the settings into `edit`, with the agent that runs Python if it is missing."""
    set_assistant(edit, name, instructions=change.instructions, model=change.model)
    specs = edit.check().agents
    right = f"{Capability.A2A}:{PYTHON_ADDRESS}"
    if change.python:
        runner = next((spec for spec in specs if spec.name.lower() == PYTHON), None)
        if runner is None:
            refuse_inheritance(node, PYTHON, FOLDER / PYTHON)
            add_builtin(edit, PYTHON, name=PYTHON, folders=())
            add_labels(edit, PYTHON)  # else an assistant with labels would have to ask for each run
        elif (runner.name, runner.builtin) != (PYTHON, PYTHON):
            why = f"the tool needs the name {PYTHON}, which another agent has; rename that one"
            raise UsageError(why)
        add_rights(node, edit, name, [right])
    elif change.python is False and any(settings_of(s).python for s in specs if s.name == name):
        drop_rights(edit, name, [right])
    edit.check()

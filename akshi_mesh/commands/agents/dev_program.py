"""Prepare an existing project, which starts with a `command`, for `agents dev`."""

import shlex
from dataclasses import replace
from pathlib import Path

from akshi_mesh.authoring.libraries import make_environment
from akshi_mesh.authoring.project import NativeProject, is_sdk_agent, needs_process, recognise
from akshi_mesh.authoring.runner import require_jail
from akshi_mesh.authoring.specs import Allowed
from akshi_mesh.authoring.trial import try_program
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.add import warn_of_outside_files
from akshi_mesh.commands.agents.allow import config_path
from akshi_mesh.commands.agents.env_files import environment_from
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.operations import NativeStart
from akshi_mesh.features.agents.rights import refuse_program_folder, with_agent
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec


def added_program(session: Session, file: Path, name: str | None) -> AgentSpec | None:
    """Return the program that was added as `file`, and whose source is therefore its directory."""
    for spec in session.last_config().agents:
        is_beside = spec.source == str(file.parent) and name in (None, spec.name)
        if is_beside and spec.command[1:] == (file.name,):
            return spec
    return None


def find_program(
    session: Session, source: Path, name: str | None, command: str | None, tier: int | None
) -> NativeProject | None:
    """Return the program at `source`, or None if that is an agent that uses an SDK.

    Raises:
        UsageError, InvalidAgent: it cannot be started, or the options contradict its settings.
    """
    specs = [spec for spec in session.last_config().agents if spec.source == str(source)]
    spec = next((spec for spec in specs if name in (None, spec.name)), None)
    if spec and spec.workspace:
        why = f"{spec.name} is a coding agent, which `agents dev` does not run"
        hint = f"after each change: akshi-node agents reload {spec.name} --approve"
        raise UsageError(why, hint=hint)
    if spec and command is not None:
        raise UsageError(
            f"--command cannot be used because {spec.name} is in runtime.toml; change its command "
            "there, or choose another --name"
        )
    if command is None and specs:  # another --name for the same source starts in the same way
        argv = (spec or specs[0]).command
        project = NativeProject("a program", source, argv) if argv else None
    elif command is not None or _is_program(source, tier):
        project = recognise(source, command)
    else:
        project = None
    if project and tier == 1:
        raise UsageError(f"{source} is a native program, which needs tier 2; omit --tier")
    return project


def _is_program(source: Path, tier: int | None) -> bool:
    # A single Python file may be an agent whose `answer` is not written yet.
    if source.suffix == ".py" or not needs_process(source):
        return False
    return not (tier == 2 and is_sdk_agent(source))


def install_program(session: Session, project: NativeProject) -> None:
    """Check that the program may run in a jail, and install its libraries if it has none yet."""
    require_jail(session.last_config())
    refuse_program_folder(session.home, project.folder)
    started = f"{project.folder} is {project.kind}: {shlex.join(project.command)}"
    output.note(escape_text(f"{started}; it runs in tier 2, and may read this directory"))
    if project.requirements.wanted:
        make_environment(project.folder, project.requirements)
    warn_of_outside_files(project.folder, project.command)


def native_start(
    session: Session, project: NativeProject, name: str, environment: dict[str, str]
) -> NativeStart:
    """Return the settings that `agents add` would write. An A2A server is started to find its port.

    Raises:
        UsageError: the server cannot start.
    """
    native = NativeStart(
        project.command, environment=environment or environment_from(project.folder, ())
    )
    named_port = project.a2a_port()
    if named_port is None:
        return native
    allowed: Allowed = {Capability.INFERENCE: ()}  # sets the variables, but forwards no request
    edit = ConfigEdit(config_path(session))
    spec = with_agent(edit, name, project.folder, allowed, **native.settings)
    tried = try_program(spec, hidden=[str(session.home.path)], is_server=True)
    port = named_port if tried.port is None else tried.port
    return replace(native, a2a_port=port, hide_thoughts=bool(port))

"""`agents dev`: run an agent on a real node each time one of its files is saved.

Every `agents` command loads this module, so the work is in `dev_loop.py`.
"""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click
from click.core import ParameterSource

from akshi_mesh.cli.arguments import given_json
from akshi_mesh.cli.confirmation import terminal_confirmation
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError

if TYPE_CHECKING:
    from akshi_mesh.authoring.project import NativeProject

NameOption = Annotated[
    str | None, Option(metavar="NAME", help="Name of the agent. Defaults to the file name.")
]
AllowOption = Annotated[
    list[str] | None,
    Option(
        "--cap",
        metavar="CAP",
        help="Grant a capability: journal, http_fetch:HOST, filesystem:DIR, … Repeatable.",
    ),
]
InheritOption = Annotated[
    bool,
    Option("--inherit", help="Reuse the data, secrets and journal shares under this name."),
]
PythonTierOption = Annotated[
    int | None,
    Option(min=1, max=2, help="Isolation: 1 WebAssembly, 2 a jailed process, for any library."),
]
MountOption = Annotated[
    list[str] | None,
    Option(metavar="DIR", help="In tier 2, mount this sample data as /NAME. Repeatable."),
]
PlainOption = Annotated[
    bool,
    Option(
        "--plain",
        help="Run the agent outside the jail, so that breakpoint() works.",
    ),
]
DataOption = Annotated[
    str | None, Option(metavar="JSON", help="Send this JSON, with or without TEXT; - reads stdin.")
]
WriteOption = Annotated[
    bool, Option("--write", help="Also let the agent write to each --cap journal:NAME.")
]
CommandOption = Annotated[
    str | None, Option(metavar="COMMAND", help="How to start a project. Detected by default.")
]


def dev(
    session: Session,
    source: Annotated[Path, Argument("FILE", help="A Python file, a directory or a .wasm file.")],
    text: Annotated[str, Argument("TEXT", help="Text of the task. Defaults to hello.")] = "hello",
    *,
    data: DataOption = None,
    name: NameOption = None,
    allow: AllowOption = None,
    write: WriteOption = False,
    inherit: InheritOption = False,
    once: Annotated[bool, Option("--once", help="Run the agent once and exit.")] = False,
    check: Annotated[
        bool, Option("--check", help="Like --once, but exit with the code that `task send` would.")
    ] = False,
    plain: PlainOption = False,
    tier: PythonTierOption = None,
    mount: MountOption = None,
    command: CommandOption = None,
) -> None:
    """Run an agent each time its file is saved, and show what it does. Stop with Ctrl-C.

    An agent listed in runtime.toml keeps its configured permissions and data. Only this command's
    tasks run what you save, until you approve it with `agents reload NAME --approve`. Any other
    agent exists only until the command exits, with the permissions from --cap. With --plain, a
    listed agent keeps only its environment variables.

    Example: akshi-node agents dev clerk.py "good morning" --cap journal
    """
    from akshi_mesh.commands.agents.dev_loop import DevAgent, DevLoop, some_node
    from akshi_mesh.commands.agents.dev_program import added_program, find_program
    from akshi_mesh.config.load import placed
    from akshi_mesh.features.agents.rights import from_here, with_loopback

    source = Path(placed(str(source), base=Path.cwd()))
    if not source.exists():
        raise UsageError(f"{source}: no such file")
    if program := added_program(session, source, name):
        source = Path(program.source)
        name = program.name
    project = find_program(session, source, name, command, tier)
    parts = _parts_of(text, data)
    allowed = from_here(session, with_loopback(allow or ()))
    journals = _journals_to_write(allowed, write=write)
    _refuse_mount(mount, plain=plain, is_program=project is not None)
    tier = _install(session, source, name, tier, plain=plain, project=project)
    mounts = sample_folders(session, mount, tier)
    allowed += [f"filesystem:{folder}" for folder in mounts]
    agent = DevAgent(source, name, tier, allowed, mounts, journals, project)
    once = once or check
    try:
        with some_node(session) as node:
            loop = DevLoop(session, node, agent, parts, inherit=inherit, plain=plain)
            try:
                failure = loop.run_plain(once=once) if plain else loop.run(once=once)
            finally:
                loop.end()
        if check and failure:
            raise failure
    except KeyboardInterrupt:
        if once:
            raise


def _parts_of(text: str, data: str | None) -> list[dict[str, Any]]:
    if data is None:
        return [{"text": text}]
    part = {"data": given_json("--data", data)}
    has_text = click.get_current_context().get_parameter_source("text") != ParameterSource.DEFAULT
    return [{"text": text}, part] if has_text else [part]


def _journals_to_write(allowed: list[str], *, write: bool) -> tuple[str, ...]:
    from akshi_mesh.authoring.specs import split_journals
    from akshi_mesh.features.agents.rights import read_allowed

    journals = split_journals(read_allowed(allowed))[1]
    if write and not journals:
        raise UsageError("--write needs a named journal; add --cap journal:NAME")
    return journals if write else ()


def _refuse_mount(mount: list[str] | None, *, plain: bool, is_program: bool) -> None:
    if mount and plain:
        raise UsageError("only the jail has mounts; omit --plain, or omit --mount")
    if mount and is_program:
        raise UsageError("a program with a command has no mounts; use --cap filesystem:DIR")


def _install(
    session: Session,
    source: Path,
    name: str | None,
    tier: int | None,
    *,
    plain: bool,
    project: NativeProject | None,
) -> int:
    """Return the agent's tier, after installing its libraries or checking that tier 2 works."""
    from akshi_mesh.authoring.libraries import install_libraries
    from akshi_mesh.authoring.runner import require_jail
    from akshi_mesh.authoring.specs import COMPILED
    from akshi_mesh.commands.agents.dev_program import install_program
    from akshi_mesh.commands.agents.library_advice import LibraryAdvice
    from akshi_mesh.commands.agents.reloading import refuse_other_tier

    specs = (spec for spec in session.last_config().agents if spec.source == str(source))
    spec = next((spec for spec in specs if name in (None, spec.name)), None)
    if project:
        if not plain and not (spec and spec.tier == 3):
            install_program(session, project)
        return 2
    if spec:
        refuse_other_tier(spec, tier)
        tier = spec.tier
    if tier == 2:
        if source.suffix == COMPILED:
            raise UsageError(f"{source.name} is WebAssembly, which runs in tier 1; omit --tier")
        if not plain:
            require_jail(session.last_config())
        return 2
    with LibraryAdvice(session, source, 1, spec.name if spec else "").on_errors():
        install_libraries(source, confirm=terminal_confirmation())
    return 1


def sample_folders(session: Session, mount: list[str] | None, tier: int | None) -> list[str]:
    from akshi_mesh.features.agents.rights import absolute_folder

    if mount and tier != 2:
        raise UsageError("only tier 2 has mounts; add --tier 2, or omit --mount")
    return [absolute_folder(session, folder) for folder in mount or ()]

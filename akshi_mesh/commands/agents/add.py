"""Prepare for the `add_file` operation: install libraries, test-run, and prompt for permissions."""

import ast
import json
import re
import shlex
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, get_args, get_type_hints

import click

from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.authoring.inspect import inspect
from akshi_mesh.authoring.libraries import (
    ENVIRONMENT,
    install_libraries,
    make_environment,
)
from akshi_mesh.authoring.outline import parsable
from akshi_mesh.authoring.project import NativeProject
from akshi_mesh.authoring.requirements import read_text, script_requirements
from akshi_mesh.authoring.runner import install_code, require_jail, try_import
from akshi_mesh.authoring.specs import COMPILED, Allowed
from akshi_mesh.authoring.trial import USE_RUNNER, TriedProgram, try_agent, try_program
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.confirmation import terminal_confirmation
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.wasm_only import trial_minimum
from akshi_mesh.commands.agents.allow import asked_budget, config_path, note_missing_model
from akshi_mesh.commands.agents.driver_advice import advising_url_env, note_drivers
from akshi_mesh.commands.agents.env_files import environment_from
from akshi_mesh.commands.agents.grant_notes import note_blocked_endpoints, note_warnings
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.grant_warnings import warnings_for
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.operations import InstalledAgent, NativeStart
from akshi_mesh.features.agents.rights import (
    from_here,
    read_allowed,
    refuse_program_folder,
    summary_of,
    with_agent,
    with_loopback,
)
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import DECLARATIONS
from sandbox.errors import InvalidAgent
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.program import files_outside
from sandbox.runtimes.python.source import LIBRARIES, Source, read_source
from sandbox.runtimes.scan import Level

# SDK names and the capability that each one requires.
_SDK: Final = {
    **{capability.value: capability for capability in Capability},
    "http": Capability.HTTP_FETCH,
    "agents": Capability.A2A,
    "agent_tool": Capability.A2A,
    "mcp_tools": Capability.MCP,
    "Assistant": Capability.INFERENCE,
}
_WEB: Final = frozenset({"requests", "httpx", "urllib3", "urllib.request", "http.client"})
_HOST: Final = re.compile(r"(https?://[A-Za-z0-9][A-Za-z0-9.-]*(?::\d{1,5})?)(?=[/?#]|$)")
_OVERLAP: Final = (
    "the agent's tasks run concurrently in one process; if they share globals or files, set "
    "workers = 1 in its [agents.limits]"
)

Uses = Mapping[Capability, tuple[str, ...]]  # capabilities, with the hosts found in the source
_TARGETS: Final = {
    Capability.A2A: "which agents, such as bob/reader",
    Capability.FILESYSTEM: "which directories",
    Capability.HTTP_FETCH: "which hosts",
}


def write_agent(session: Session, source: Path, choices: Choices) -> InstalledAgent:
    """Install an agent's libraries, test-run it and add it.

    Without a terminal, the agent gets only the permissions in `choices`.

    Raises:
        UsageError, InvalidAgent, MalformedInput: not a valid agent; nothing was written.
    """
    uses: Uses
    allowed = read_allowed(choices.allow)
    if source.suffix == COMPILED:
        compiled = inspect(source)
        if compiled.component.problems:
            raise InvalidAgent(str(source), why=compiled.component.problems[0])
        cid = compiled.cid
        uses = dict.fromkeys(sorted(compiled.component.capabilities), ())
    else:
        _refuse_shared_libraries(session, source)
        if ((source if source.is_dir() else source.parent) / ".env").is_file():
            output.note(
                "the settings in .env will not apply in the WebAssembly sandbox; put those that "
                "the agent needs in its code, and store keys with `secrets set`"
            )
        install_libraries(source, confirm=terminal_confirmation())
        code = read_source(source)
        cid = code.cid
        uses = _uses(source, code, trial_minimum(session))
        if choices.has_trial:
            try_agent(source, trial_minimum(session))
    allowed = _asked(source, uses, allowed, choices.name)
    return write_allowed(session, choices, source, allowed, cid=cid)


def write_tier_2_agent(session: Session, source: Path, choices: Choices) -> InstalledAgent:
    """Like `write_agent`, for an agent that uses the Python SDK in tier 2."""
    require_jail(session.last_config())
    allowed = read_allowed(choices.allow)
    folder = source if source.is_dir() else source.parent
    has_env = choices.env_files or (folder / ".env").is_file()
    native = NativeStart((), 2, environment=_environment(folder, choices) if has_env else {})
    # Inference sets the model environment variables for the test run, which forwards no request.
    tried: Allowed = {Capability.INFERENCE: (), **read_allowed(from_here(session, choices.allow))}
    spec = with_agent(
        ConfigEdit(config_path(session)),
        choices.name,
        source,
        tried,
        **native.settings,
        url_env=list(choices.url_env),
    )
    code = install_code(session.home, spec)
    if choices.has_trial:
        with advising_url_env(source, choices.url_env):
            try_import(spec, code)
    uses: dict[Capability, tuple[str, ...]] = {}
    for file in sorted(code.source.rglob("*.py")):
        with suppress(SyntaxError, ValueError, RecursionError, MemoryError):  # it cannot run either
            for capability, hosts in uses_of([read_text(file)]).items():
                uses[capability] = tuple(dict.fromkeys((*uses.get(capability, ()), *hosts)))
    allowed = _asked(source, uses, allowed, choices.name)
    # The source excludes granted folders, and the user may just have granted one.
    granted = read_allowed(from_here(session, _texts(allowed))).get(Capability.FILESYSTEM, ())
    cid = (
        code.cid
        if granted == spec.filesystem_allowed
        else file_cid(replace(spec, filesystem_allowed=granted))
    )
    return write_allowed(session, choices, source, allowed, cid=cid, native=native)


def asked_rights(session: Session, wanted: Uses, choices: Choices) -> tuple[list[str], str | None]:
    """Return the permissions and budget for a packaged agent, prompting if there is a terminal."""
    named = allowed = read_allowed(choices.allow)
    budget = choices.budget
    if sys.stdin.isatty():
        allowed = _asked(Path(choices.name), wanted, allowed, choices.name)
    if budget is None and Capability.INFERENCE in allowed.keys() - named:
        budget = asked_budget(session)
    return from_here(session, _texts(allowed)), budget


def write_program(session: Session, project: NativeProject, choices: Choices) -> InstalledAgent:
    """Install a native agent's libraries, test-run it and add it to the configuration.

    Without --tier, the user must confirm that the agent runs as a native process (tier 2).

    Raises:
        UsageError, InvalidAgent, MalformedInput: not a valid agent; nothing was written.
    """
    folder = project.folder
    allowed = read_allowed(choices.allow)
    tier = _confirm_tier(session, project, choices.tier)
    environment = _environment(folder, choices)
    with ExitStack() as undo:
        if project.requirements.wanted:
            make_environment(folder, project.requirements)
            # Remove the environment on failure. Otherwise a retry would mistake it for the
            # project's own and install nothing.
            undo.callback(shutil.rmtree, folder / ENVIRONMENT, ignore_errors=True)
            warn_of_outside_files(folder, project.command)  # a wheel can replace the program
        cid = ProgramFolder(folder).cid(project.command)
        native = NativeStart(tuple(project.command), tier, environment=environment)
        tried = _test_run(session, project, choices, native.settings)
        if tried.is_silent:
            _warn_of_silence(project)
        port = _a2a_port(project, choices, tried.port)
        allowed = _asked(folder, project.uses(), allowed, choices.name)
        native = replace(native, a2a_port=port, hide_thoughts=bool(port))
        done = write_allowed(session, choices, folder, allowed, cid=cid, native=native)
        undo.pop_all()
    overlaps = project.calls_serve() if tried.overlaps is None else tried.overlaps
    if port or overlaps:
        output.note(_OVERLAP)
    return done


def _environment(folder: Path, choices: Choices) -> dict[str, str]:
    return environment_from(folder, choices.env_files, reserved=choices.url_env)


def _warn_of_silence(project: NativeProject) -> None:
    why = "the program exits without reading its task, so every answer would be empty"
    script = project.folder / project.command[-1]
    if script.suffix == ".py" and script.is_file() and "def answer(" in read_text(script):
        why += f"; {USE_RUNNER}"
    output.note(why)


def _confirm_tier(session: Session, project: NativeProject, tier: int | None) -> int:
    folder = project.folder
    tiers = get_args(get_type_hints(AgentSpec)["tier"])[1:]
    if tier not in (None, *tiers):
        raise UsageError(f"--tier: expected {' or '.join(map(str, tiers))} for a native program")
    refuse_program_folder(session.home, folder)  # before anything is installed or run
    output.note(escape_text(f"{folder} is {project.kind}: {shlex.join(project.command)}"))
    is_installed = not project.requirements.wanted  # otherwise a library may provide the executable
    reads_outside = is_installed and warn_of_outside_files(folder, project.command)
    what = "these files" if reads_outside else "this directory"
    question = f"Run it in tier 2, as a jailed process that may read {what}?"
    if tier is None and not (sys.stdin.isatty() and click.confirm(question, err=True)):
        raise UsageError(
            "this agent needs a jailed process instead of WebAssembly; to confirm, add --tier 2"
        )
    return tier or 2


def _test_run(
    session: Session, project: NativeProject, choices: Choices, native: Mapping[str, Any]
) -> TriedProgram:
    if not choices.has_trial:
        return TriedProgram()
    given = {"a2a_port": choices.a2a_port} if choices.a2a_port else {}
    # Grant inference so that the model environment variables are set. No request is forwarded.
    allowed: Allowed = {Capability.INFERENCE: ()}
    edit = ConfigEdit(config_path(session))
    spec = with_agent(
        edit,
        choices.name,
        project.folder,
        allowed,
        **native,
        **given,
        url_env=list(choices.url_env),
    )
    hidden = [str(session.home.path)]
    is_server = project.a2a_port() is not None
    gets = read_allowed(choices.allow)
    with advising_url_env(project.folder, choices.url_env):
        return try_program(spec, hidden=hidden, is_server=is_server, gets=gets)


def _a2a_port(project: NativeProject, choices: Choices, port: int | None) -> int:
    """Decide which A2A port to configure for a native agent, or return 0 if it is not a server.

    `port` is the port that the test run detected, or None if the test run gave no result.
    """
    named = project.a2a_port()
    if choices.a2a_port or port == 0 or (port is None and named is None):
        return choices.a2a_port
    port = port or named
    if sys.stdin.isatty():
        question = "The agent is an A2A server. Which port does it listen on?"
        ports = click.IntRange(1, 65_535)
        return int(click.prompt(question, default=port or None, type=ports, err=True))
    if not port:
        raise UsageError(
            "the agent appears to be an A2A server; specify its port with --a2a-port PORT"
        )
    output.note(f"detected an A2A server: a2a_port = {port}; use --a2a-port to override")
    return port


def _refuse_shared_libraries(session: Session, source: Path) -> None:
    """Raise UsageError if installing a script's libraries would replace another agent's.

    Single-file agents in the same directory share their installed libraries.
    """
    for spec in session.last_config().agents:
        other = Path(spec.source)
        is_beside = spec.is_python and other.parent == source.parent and other.is_file()
        if is_beside and source.is_file():
            ours = script_requirements(source)
            theirs = script_requirements(other)
            if ours.wanted and ours.text != theirs.text:
                why = (
                    f"installing the libraries of {source.name} would replace those of agent "
                    f"{spec.name}, which is in the same directory"
                )
                raise UsageError(f"{why}; move the file into its own directory")


def warn_of_outside_files(folder: Path, command: Sequence[str]) -> bool:
    """Warn if a native agent can read files outside `folder`, and return whether it can.

    The agent's author can expose such files through a symlink or a script's shebang line.
    """
    outside = files_outside(ProgramFolder(folder).program(command[0]), folder)
    for path in outside:
        output.note(f"the agent may also read {escape_text(path)}")
    return bool(outside)


def write_allowed(
    session: Session,
    choices: Choices,
    source: Path,
    allowed: Allowed,
    *,
    cid: str,
    native: NativeStart | None = None,
) -> InstalledAgent:
    """Add the agent at `source` to the node, with the permissions in `allowed`.

    Then print any setup that the agent still needs, such as a model or an MCP server.
    """
    name = choices.name
    budget = choices.budget
    rights = from_here(session, with_loopback(_texts(allowed)))  # as the node does
    if budget is None and Capability.INFERENCE in allowed.keys() - read_allowed(choices.allow):
        # A script that passed --cap inference is not prompted.
        budget = asked_budget(session)
    with noting_compilation():
        done = session.call(
            operations.add_file,
            str(source),
            name=name,
            inherit=choices.inherits,
            once=True,
            allow=rights,
            budget=budget,
            trial=False,  # the test run already happened, before the prompts
            native=native,
            cid=cid,
            labels=choices.has_labels,
            url_env=choices.url_env,
        )
    edit = ConfigEdit(config_path(session))
    output.note(f"{name} is in {edit.path}, and may use {summary_of(allowed)}")
    note_blocked_endpoints(name, rights)
    note_warnings(warnings_for(session.home, edit.check().agents, name, rights, {}))
    if Capability.INFERENCE in allowed:
        note_missing_model(session, edit, name)
    if Capability.MCP in allowed:
        output.hint(f"akshi-node mcp add NAME --agent {name} -- COMMAND")
    if not (native and native.workspace):
        note_drivers(name, source, choices.url_env)
    return done


def _texts(allowed: Allowed) -> list[str]:
    return [
        f"{capability}:{target}" if target else str(capability)
        for capability, targets in allowed.items()
        for target in targets or ("",)
    ]


def _uses(source: Path, code: Source, minimum: Level = "jail") -> Uses:
    """Return the capabilities used by the agent's own modules, ignoring installed libraries."""
    folder = source if source.is_dir() else source.parent
    installed = {
        re.split(r"[/,.]", line, maxsplit=1)[0]
        for libraries in (source, folder / LIBRARIES)
        for record in libraries.glob("*.dist-info/RECORD")
        if record.is_file()
        for line in read_text(record).splitlines()
    }
    modules = json.loads(code.order)["modules"].items()
    own = {
        file: text
        for name, (_, file, text) in modules
        if not text.startswith("\0")  # a data file, such as requirements.txt
        and name.partition(".")[0] not in installed
    }
    try:
        return uses_of(parsable(own, minimum))
    except (SyntaxError, ValueError) as mistake:
        why = f"{source}: {mistake}"
        raise UsageError(why, hint="akshi-node agents dev FILE") from mistake
    except (RecursionError, MemoryError) as mistake:  # how Python's parser reports deep nesting
        raise UsageError(f"{source}: an expression is nested too deeply") from mistake


def _asked(source: Path, uses: Uses, allowed: Allowed, name: str = "AGENT") -> Allowed:
    """Ask the user about each capability that the agent `uses` but that is not in `allowed`.

    Return `allowed` plus whatever the user granted. Without a terminal, only warnings are printed.
    """
    given = dict(allowed)
    for capability, hosts in uses.items():
        if capability in given:
            continue
        if not sys.stdin.isatty():
            output.note(
                f"{source.name} uses {capability}, which was not granted: --cap {capability}"
            )
            _hint_allow(name, capability)
        elif DECLARATIONS[capability].section is None:
            if click.confirm(f"Allow the agent to use {capability}?", default=False, err=True):
                given[capability] = ()
        elif targets := _prompt_for_targets(capability, hosts):
            given[capability] = targets
    return given


def note_unallowed(spec: AgentSpec) -> None:
    """Warn about capabilities that a Python agent's source uses but has not been granted."""
    source = Path(spec.path)
    for capability in _uses(source, read_source(source)):
        if capability not in spec.used_capabilities:
            output.note(
                f"{source.name} uses {capability}, which was not granted, so the package "
                "will not request it"
            )
            _hint_allow(spec.name, capability)


def _hint_allow(name: str, capability: Capability) -> None:
    target = "" if DECLARATIONS[capability].section is None else ":TARGET"
    if capability is not Capability.MCP:  # `mcp add` grants this one
        output.hint(f"akshi-node agents allow {name} {capability}{target}")


def _prompt_for_targets(capability: Capability, hosts: tuple[str, ...]) -> tuple[str, ...]:
    if hosts:
        return tuple(
            host
            for host in hosts
            if click.confirm(
                f"Allow the agent to use {capability} for {escape_text(host)}?", err=True
            )
        )
    question = f"Allow the agent to use {capability}? If so, for {_TARGETS[capability]}"
    answer: str = click.prompt(question, default="none", err=True)
    return () if answer.strip() in ("", "none") else tuple(answer.replace(",", " ").split())


# --- static analysis of the source ----------------------------------------------------------------


def uses_of(sources: Iterable[str]) -> Uses:
    r"""Return the capabilities that the given module sources use, judging by their syntax.

    >>> uses_of(["import akshi\nakshi.http.get('https://example.org/a')"])
    {<Capability.HTTP_FETCH: 'http_fetch'>: ('example.org',)}

    Raises:
        SyntaxError, ValueError: a module cannot be parsed.
    """
    capabilities: set[Capability] = set()
    hosts: dict[str, None] = {}
    for source in sources:
        tree = ast.parse(source)
        capabilities.update(_capabilities(tree))
        hosts.update(dict.fromkeys(_hosts(tree)))
    return {
        capability: tuple(hosts) if capability is Capability.HTTP_FETCH else ()
        for capability in sorted(capabilities)
    }


def _capabilities(tree: ast.Module) -> Iterator[Capability]:
    names = {"akshi"}
    assistants = {"Assistant"}
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=imported):
                names.update(
                    alias.asname or alias.name for alias in imported if alias.name == "akshi"
                )
                if any(_is_web(alias.name) for alias in imported):
                    yield Capability.HTTP_FETCH
            case ast.ImportFrom(module="akshi", names=imported):
                yield from (_SDK[alias.name] for alias in imported if alias.name in _SDK)
                assistants.update(a.asname for a in imported if a.name == "Assistant" and a.asname)
            case ast.ImportFrom(module=str(module), names=imported):
                if _is_web(module) or any(_is_web(f"{module}.{alias.name}") for alias in imported):
                    yield Capability.HTTP_FETCH
    by_name = set()  # `journal.open` does not use the agent's own journal
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=ast.Attribute(attr="journal") as journal, attr="open"):
                by_name.add(journal)
            case ast.Attribute(value=ast.Name(id=name), attr=attribute) if name in names:
                if attribute in _SDK and node not in by_name:
                    yield _SDK[attribute]
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name), keywords=keywords):
                memories = (
                    ast.unparse(keyword.value) for keyword in keywords if keyword.arg == "memory"
                )
                if name in assistants and any(memory != "None" for memory in memories):
                    yield Capability.JOURNAL


def _is_web(module: str) -> bool:
    return module in _WEB or module.partition(".")[0] in _WEB


def _hosts(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            found = _HOST.match(node.value)
            if found:
                yield found[1].removeprefix("https://")

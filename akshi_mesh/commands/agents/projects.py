"""`agents new`, `build`, `test` and `inspect`: work on an agent project without a node."""

import hashlib
import shlex
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from akshi_mesh.cli import output
from akshi_mesh.cli.code_review import FileOption, print_file, print_review
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.cli.wasm_only import trial_minimum
from akshi_mesh.commands.agents.dev import MountOption, PythonTierOption, sample_folders
from akshi_mesh.errors import CommandFailed, UsageError

if TYPE_CHECKING:
    from akshi_mesh.authoring.inspect import Inspected, Verdict
    from akshi_mesh.features.agents.review.snapshots import CodeSnapshot


@output.ignoring_closed_pipes()
def run_pytest(
    session: Session,
    folder: Annotated[
        Path,
        Argument("FOLDER", help="A test directory or file. Defaults to the current directory."),
    ] = Path(),
    *,
    plain: Annotated[
        bool, Option("--plain", help="Run the agent in this process, so that a debugger works.")
    ] = False,
    only: Annotated[
        str | None,
        Option("--only", metavar="NAME", help="Run only tests whose name contains NAME."),
    ] = None,
    tier: PythonTierOption = None,
    mount: MountOption = None,
) -> None:
    """Run the tests of a Python agent with pytest.

    The agent runs in its real runtime.

    Example: akshi-node agents test --only notes
    """
    from akshi_mesh.authoring.runner import RunnerAgents, require_jail
    from akshi_mesh.authoring.testing import JailedAgents, mock_host, run_tests
    from akshi_mesh.commands.agents.library_advice import LibraryAdvice
    from sandbox.runtimes.python.source import SDK
    from sandbox.runtimes.scan import trial_needs_jail

    mounts = sample_folders(session, mount, tier)
    sys.path.insert(0, str(SDK))  # ahead of any other copy
    jail = JailedAgents(mock_host(), needs_jail=trial_needs_jail(trial_minimum(session)))
    if tier == 2:
        if plain:
            raise UsageError("the libraries of tier 2 only run in the jail; omit --plain")
        require_jail(session.last_config())
        jail = RunnerAgents(mock_host(), session.home, mounts)
    try:
        run_tests(folder.absolute(), ["-k", only] if only else [], None if plain else jail)
    except CommandFailed:
        for path, failure in jail.failures.items():
            LibraryAdvice(session, Path(path), tier or 1).note(failure)
        raise


def new(
    session: Session,
    name: Annotated[str, Argument("NAME", help="The agent's name.")],
    *,
    lang: Annotated[str, Option("--lang", metavar="LANGUAGE", help="python, rust, js or c.")],
    into: Annotated[
        Path | None,
        Option("--dir", metavar="DIR", help="The project directory. Defaults to ./NAME."),
    ] = None,
    tier: PythonTierOption = None,
) -> None:
    """Create a project for a new agent.

    The project includes a test and a runtime.toml. With --tier 2, it is a Python agent with
    pydantic and NumPy, which needs no build and no runtime.toml.

    Example: akshi-node agents new counter --lang python
    """
    from akshi_mesh.authoring.build import begin

    project = begin(name, lang, into if into is not None else Path(name), tier or 1)
    session.answer(
        {"name": name, "lang": lang, "directory": str(project.directory.absolute())},
        text=f"{project.directory}: agent {name} in {lang}; edit {project.language.main}",
    )
    folder = shlex.quote(str(project.directory))
    if tier == 2:
        output.note(f"to run its test: akshi-node agents test {folder} --tier 2")
        output.hint(f"akshi-node agents add {folder} --name {name} --tier 2")
    else:
        output.note(f"to run its test: cd {folder} && {project.language.test}")
        output.hint(f"akshi-node agents build {folder}")


def build(
    session: Session,
    directory: Annotated[
        Path,
        Argument("DIR", help="The project directory. Defaults to the current directory."),
    ] = Path(),
) -> None:
    """Build the WebAssembly component of a project.

    Example: akshi-node agents build counter
    """
    from akshi_mesh.authoring import build as building
    from akshi_mesh.authoring.inspect import inspect as look
    from identity.files import replace_file

    project = building.open_project(directory)
    try:
        component = building.build(project)
    except building.BuildFailed as failed:
        for line in failed.words:
            output.note(line)
        raise
    replace_file(project.output, component, mode=0o666)
    made = look(project.output)
    assert made.sha256 == hashlib.sha256(component).digest(), "the file is complete"
    if session.as_json:
        output.print_json(_facts(made))
        return
    output.print_table(_fact_rows(made))
    for problem in made.component.problems:
        output.note(f"no node will run this component: {problem}")
    output.hint(f"akshi-node agents inspect {shlex.quote(str(project.output))} -c runtime.toml")


@output.ignoring_closed_pipes()
def inspect(
    session: Session,
    file: Annotated[Path, Argument("FILE.wasm", help="The component, package or tier 2 agent.")],
    *,
    agent: Annotated[
        str | None,
        Option(
            "--agent",
            metavar="NAME",
            help="Check the component against this agent's configuration.",
        ),
    ] = None,
    quick: Annotated[
        bool, Option("--quick", help="Only read the imports, without compiling.")
    ] = False,
    packed_file: FileOption = None,
) -> None:
    """Show what a component needs, and whether a node would run it.

    With -c, also show the permissions that the configuration grants it. For the source of a Python
    agent in tier 2, show the files and libraries that its jail sees. For a package, or the name of
    such an agent, show its code.

    Example: akshi-node agents inspect counter/counter.wasm -c counter/runtime.toml
    """
    from akshi_mesh.authoring.inspect import inspect as look
    from akshi_mesh.authoring.inspect import judge
    from akshi_mesh.commands.agents.packages import is_package

    if is_package(str(file)):
        _inspect_package(session, file, packed_file)
        return
    if _inspect_installed(session, file, packed_file):
        return
    if packed_file is not None:
        raise UsageError(f"--file needs a package, and {file} is not one")
    if agent is not None and session.config_path is None:
        raise UsageError("--agent needs a configuration: add -c FILE")
    if (file.suffix == ".py" or file.is_dir()) and _inspect_source(session, file, agent):
        return
    made = look(file)
    config = session.config() if session.config_path else None
    verdict = judge(made, config, agent, quick=quick, minimum=trial_minimum(session))
    if session.as_json:
        output.print_json({**_facts(made), **verdict.facts()})
    else:
        _print_inspection(made, verdict)
    if verdict.refusals:
        raise CommandFailed(f"{file}: no node would run this component")


def _inspect_package(session: Session, path: Path, file: str | None) -> None:
    from akshi_mesh.features.agents.packages.format import PACKAGE_BYTES_MAX, read_package
    from akshi_mesh.features.agents.review.snapshots import of_package
    from sandbox.runtimes.files import read_file

    manifest = read_package(read_file(path, bytes_max=PACKAGE_BYTES_MAX)).manifest
    facts = {"name": manifest.name, "version": manifest.version, "signer": manifest.did}
    _print_code(session, path, file, of_package(path), facts, wants=sorted(manifest.wants))


def _inspect_installed(session: Session, name: Path, file: str | None) -> bool:
    """Print the code of the tier 2 agent `name`. Return False if that is a file, or no agent."""
    from akshi_mesh.features.agents.cid import file_cid
    from akshi_mesh.features.agents.review.snapshots import of_runner

    specs = () if name.suffix or name.exists() else session.last_config().agents
    spec = next((spec for spec in specs if spec.uses_runner and spec.name == str(name)), None)
    if spec is None:
        return False
    cid = file_cid(spec)
    try:
        code = of_runner(session.home.sources_path, cid)
    except FileNotFoundError as missing:
        why = f"{spec.source} has changed since it was approved; undo that, or read it there"
        raise UsageError(why) from missing
    _print_code(session, name, file, code, {"name": spec.name, "cid": cid}, wants=[])
    return True


def _print_code(
    session: Session,
    path: Path,
    file: str | None,
    code: CodeSnapshot,
    facts: dict[str, str],
    *,
    wants: list[str],
) -> None:
    from akshi_mesh.features.agents.review.compare import compare, read_piece
    from akshi_mesh.features.agents.review.snapshots import CodeSnapshot

    if file is not None:
        print_file(lambda at: read_piece(code, CodeSnapshot(), file, at), as_json=session.as_json)
        return
    review = compare(code, CodeSnapshot())
    if session.as_json:
        output.print_json({**facts, "tier": code.tier, "wants": wants, "code": review})
        return
    output.print_table(
        [*facts.items(), ("tier", str(code.tier)), *(("wants", want) for want in wants)]
    )
    print_review(review)
    quoted = shlex.quote(str(path))
    output.hint(f"to read a whole file: akshi-node agents inspect {quoted} --file PATH")


def _inspect_source(session: Session, file: Path, agent: str | None) -> bool:
    """Print what the owner approves for a tier 2 Python agent. Return False for other sources."""
    from akshi_mesh.authoring.environments.lock import lock_path
    from akshi_mesh.authoring.environments.source import SourceVersion
    from akshi_mesh.authoring.specs import spec_of

    config = session.last_config()
    specs = [config.agent(agent)] if agent else config.agents
    own = [spec for spec in specs if spec.uses_runner and Path(spec.source) == file.resolve()]
    if not (own or lock_path(file).exists()):
        return False
    version = SourceVersion.read(own[0] if own else spec_of("inspected", str(file), {}))
    pins = [f"{library.name}=={library.version}" for library in version.lock.libraries]
    lists = {"files": sorted(version.files), "libraries": pins}
    if session.as_json:
        output.print_json({"file": str(file), "tier": 2, "cid": version.cid, **lists})
    else:
        rows = [(label, " ".join(items) or "none") for label, items in lists.items()]
        output.print_table([("tier", "2"), ("cid", version.cid), *rows])
    return True


def _print_inspection(made: Inspected, verdict: Verdict) -> None:
    child = "jailed child" if sys.platform == "linux" else "child process"
    lines = [f"no: {line}" for line in verdict.refusals] or [
        "its imports and exports are valid; it was not compiled"
        if verdict.is_quick
        else f"yes: compiled in a {child}, as a node does"
    ]
    accepted = [("" if at else "accepted", line) for at, line in enumerate(lines)]
    output.print_table([*_fact_rows(made), *accepted])
    if verdict.agent is None:
        return
    output.print_lines(f"as agent {verdict.agent}:")
    output.print_table(
        [
            (
                rule.function,
                "granted" if rule.granted else "denied",
                " ".join(rule.covers) or "-",
                f"asks {rule.approval}" if rule.approval else "-",
                rule.rate or "-",
            )
            for rule in verdict.functions
        ],
        indent="  ",
    )
    for line in verdict.notes:
        output.note(line)


def _fact_rows(made: Inspected) -> list[tuple[str, str]]:
    facts = _facts(made)
    return [
        ("file", facts["file"]),
        ("size", f"{made.size} bytes"),
        ("sha256", facts["sha256"]),
        ("cid", made.cid),
        ("imports", " ".join([*facts["imports"], *facts["foreign"]]) or "nothing"),
        ("can use", " ".join(facts["capabilities"]) or "no capability"),
    ]


def _facts(made: Inspected) -> dict[str, Any]:
    return {
        "file": str(made.path),
        "size_bytes": made.size,
        "sha256": made.sha256.hex(),
        "cid": made.cid,
        "imports": list(made.component.functions),
        "foreign": [item.name for item in made.component.imports if item.interface is None],
        "exports": list(made.component.exports),
        "capabilities": sorted(made.component.capabilities),
    }

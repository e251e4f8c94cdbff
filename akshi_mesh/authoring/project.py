"""Detect how to run a Python project, Node project or binary as a native agent.

Detection only reads the project's files and never runs them.
"""

import ast
import os
import re
import shlex
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice, takewhile
from pathlib import Path
from typing import Any, Final

from akshi_mesh.authoring.libraries import ENVIRONMENT
from akshi_mesh.authoring.requirements import (
    FILES,
    PYPROJECT,
    Requirements,
    read_requirements,
    read_text,
    settings,
    table,
)
from akshi_mesh.authoring.specs import COMPILED
from akshi_mesh.errors import UsageError
from identity.trust import Capability
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import walk_folder
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import MAIN_NAMES

_PYTHON_MAINS: Final = ("__main__.py", *MAIN_NAMES, "app.py", "server.py", "run.py")
_NODE_SUFFIXES: Final = (".js", ".mjs", ".cjs")
_ENVIRONMENTS: Final = (ENVIRONMENT, "venv")
_PROJECT_FILES: Final = (*FILES, "package.json", *_ENVIRONMENTS)
# Limits on the source files scanned for capability use. Larger files are usually library bundles.
_SOURCES_MAX: Final = 500
_SOURCE_BYTES_MAX: Final = 256 << 10
_HOSTS_MAX: Final = 20  # the user is prompted for each host
_TIER_1_AGENT: Final = re.compile(
    r"^((async )?def answer\(|answer ?=|(import|from) akshi\b|from .* answer\b)", re.MULTILINE
)
_STANDALONE: Final = re.compile(r"__main__|\bstdin\b|\binput\(|akshi_agent|uvicorn\.run\(")
_A2A_SERVER: Final = re.compile(r"\ba2a\.server\b|@a2a-js/sdk/server|\bto_a2a\(|\bfasta2a\b")
_PORT: Final = re.compile(r"(?i)(?:port|listen\()[^\n\d]{0,40}(\d{4,5})\b")
_RELATIVE_IMPORT: Final = re.compile(r"^\s{0,40}from \.", re.MULTILINE)
# Runs a directory as a package. `python3 -m` would need the parent directory, which is not mounted
# in the jail.
_AS_PACKAGE: Final = (
    "import runpy, sys, types; package = sys.modules['project'] = types.ModuleType('project');"
    " package.__path__ = ['.']; runpy.run_module('project.{}', run_name='__main__')"
)
_SCRIPTS_DEEP_MAX: Final = 4  # nesting depth of `npm run` in package.json scripts
_CAPABILITY_PATTERNS: Final = {
    Capability.INFERENCE: re.compile(r"openai|anthropic|pydantic_ai|langchain|from agents import"),
    Capability.A2A: re.compile(r"AKSHI_A2A_URL|akshi\.internal/a2a"),
}
_HOST: Final = re.compile(r"""["'`](https?://[a-z0-9][a-z0-9.-]{1,252}(?::\d{1,5})?)[/?"'`]""")
_ENTRY: Final = re.compile(r"([\w.]{1,200}):(\w{1,200})")
_OWN_ADDRESSES: Final = ("http://localhost", "http://127.0.0.1", "http://0.0.0.0")
_NODE_HOSTS: Final = ("api.openai.com", "api.anthropic.com", "http://akshi.internal")


@dataclass(frozen=True, slots=True)
class NativeProject:
    """A native agent's start command and directory. `requirements` are not installed yet."""

    kind: str
    folder: Path
    command: tuple[str, ...]
    requirements: Requirements = field(default_factory=Requirements)

    def a2a_port(self) -> int | None:
        """Guess from the source code which port the project's A2A server listens on.

        Return 0 if no port is found, or None if the project is not an A2A server.
        """
        text = self._text()
        if not _A2A_SERVER.search(text):
            return None
        return next((int(port) for port in _PORT.findall(text) if int(port) < 1 << 16), 0)

    def calls_serve(self) -> bool:
        """Guess whether the project handles concurrent tasks with `akshi_agent.serve`."""
        text = self._text()
        return "akshi_agent" in text and "serve(" in text and "overlap=False" not in text

    def uses(self) -> dict[Capability, tuple[str, ...]]:
        """Guess from the source files which capabilities and hosts the project uses."""
        text = self._text()
        named = dict.fromkeys(url.removeprefix("https://") for url in _HOST.findall(text))
        # An A2A server lists its own address in its agent card, but does not fetch it.
        ignored = (*_NODE_HOSTS, *(_OWN_ADDRESSES if _A2A_SERVER.search(text) else ()))
        hosts = tuple(host for host in named if not host.startswith(ignored))[:_HOSTS_MAX]
        found: dict[Capability, tuple[str, ...]] = {
            capability: () for capability, sign in _CAPABILITY_PATTERNS.items() if sign.search(text)
        }
        return found | ({Capability.HTTP_FETCH: hosts} if hosts else {})

    def _text(self) -> str:
        return "\n".join(map(read_text, islice(self._sources(), _SOURCES_MAX)))

    def _sources(self) -> Iterator[Path]:
        for directory, inside, files in walk_folder(self.folder):
            others = ("node_modules", "tests", *_ENVIRONMENTS)
            inside[:] = sorted(name for name in inside if name[0] != "." and name not in others)
            for path in (Path(directory, name) for name in sorted(files)):
                is_source = path.suffix in (".py", ".ts", *_NODE_SUFFIXES) and path.is_file()
                if is_source and path.stat().st_size <= _SOURCE_BYTES_MAX:
                    yield path


def needs_process(source: Path) -> bool:
    """Return whether `source` is a native program rather than a WebAssembly agent."""
    main = _first(source, *MAIN_NAMES) if source.is_dir() else source
    if source.is_dir() and not (main and _TIER_1_AGENT.search(read_text(main))):
        if _python_start(source):
            return True
        main = _first(source, *_PYTHON_MAINS)
    if main is None:
        return bool(_first(source, *_PROJECT_FILES) or _executables(source))
    if main.suffix != ".py":
        return main.suffix != COMPILED and (main.suffix in _NODE_SUFFIXES or _is_executable(main))
    text = read_text(main)
    if "akshi_agent" in text:
        return True
    is_program = _STANDALONE.search(text) or _first(main.parent, *_ENVIRONMENTS)
    return bool(is_program) and not _TIER_1_AGENT.search(text)


def is_sdk_agent(source: Path) -> bool:
    """Return whether `source` defines `answer` for the node to call, instead of being a program."""
    return _offers_answer(source) and not _server_beside_agent(source)


def _server_beside_agent(folder: Path) -> Path | None:
    """Return the file that calls `akshi_agent.serve` in a directory that also offers `answer`."""
    agent = _first(folder, *MAIN_NAMES)
    if agent is None:
        return None
    # A program has no SDK, so it could not import an agent that imports `akshi` unconditionally.
    imports = [
        node for node in _parsed(agent).body if isinstance(node, ast.Import | ast.ImportFrom)
    ]
    needs_sdk = any("akshi" in _names_in(statement) for statement in imports)
    for path in (folder / name for name in _PYTHON_MAINS):
        module = _parsed(path)
        if path != agent and _calls_serve(module):
            imported = {name for statement in module.body for name in _names_in(statement)}
            if not (needs_sdk and agent.stem in imported):
                return path
    return None


def _parsed(path: Path) -> ast.Module:
    """Parse a Python file. A missing or invalid one gives an empty module."""
    try:
        return ast.parse(read_text(path) if path.is_file() else "")
    except SyntaxError, ValueError, RecursionError, MemoryError, InvalidAgent, OSError:
        return ast.Module([], [])


def _calls_serve(module: ast.Module) -> bool:
    """Return whether `module` uses `akshi_agent.serve`, under any name and also as a decorator."""
    spellings = set()
    used = set()
    for node in ast.walk(module):
        match node:
            case ast.alias("akshi_agent", alias):
                spellings.add(f"{alias or 'akshi_agent'}.serve")
            case ast.ImportFrom("akshi_agent", names):
                spellings |= {
                    name.asname or "serve" for name in names if name.name in ("serve", "*")
                }
            case ast.Attribute(ast.Name(owner), "serve"):
                used.add(f"{owner}.serve")
            case ast.Name(name):
                used.add(name)
    return bool(spellings & used)


def _offers_answer(source: Path) -> bool:
    """Return whether the main file of `source` defines `answer`, and does not run it itself."""
    main = _first(source, *MAIN_NAMES) if source.is_dir() else source
    if main is None or main.suffix != ".py":
        return False
    text = read_text(main)
    try:
        module = ast.parse(text)
    except SyntaxError, ValueError, RecursionError, MemoryError:  # the test run reports it
        return bool(_TIER_1_AGENT.search(text)) and not _STANDALONE.search(text)
    others = [statement for statement in module.body if not _defines_answer(statement)]
    if others == module.body:
        return False
    used = {name for statement in others for name in _names_in(statement)}
    decorators = {
        name
        for statement in filter(_defines_answer, module.body)
        for decorator in getattr(statement, "decorator_list", ())
        for name in _names_in(decorator)
    }
    if (used | decorators) & {"serve", "stdin", "uvicorn"} or _A2A_SERVER.search(text):
        return False
    if "akshi" in used:  # a program has no SDK, so a call of `answer` is only a self-test
        return True
    if isinstance(module.body[-1], ast.Expr) and decorators & _names_in(module.body[-1]):
        return False  # a framework calls it, as in `@app.command()` and then `app()`
    starts_elsewhere = source.is_dir() and _python_start(source) not in ((), _run_file(main))
    return not (starts_elsewhere or used & {"answer", "input", "__main__"})


def _defines_answer(statement: ast.stmt) -> bool:
    match statement:
        case ast.FunctionDef(name="answer") | ast.AsyncFunctionDef(name="answer"):
            return True
        case ast.Assign(targets=[ast.Name("answer")]) | ast.AnnAssign(target=ast.Name("answer")):
            return True
        case ast.ImportFrom(names=names):
            return any((alias.asname or alias.name) == "answer" for alias in names)
    return False


def _names_in(statement: ast.AST) -> set[str]:
    """Return the modules and global names that a top-level statement refers to."""
    names = set()
    local = set()
    for node in ast.walk(statement):
        match node:
            case ast.Name(name, ast.Store()) | ast.arg(name):
                local.add(name)
            case ast.Name(name) | ast.alias(name) | ast.ImportFrom(str(name)):
                names.add(name.partition(".")[0])
            case ast.Attribute(attr="serve" | "stdin" as name) | ast.Constant("__main__" as name):
                names.add(name)
    is_scope = isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
    return names - local if is_scope else names


def recognise(source: Path, command: str | None = None) -> NativeProject:
    """Detect the project at `source`, a directory or file. `command` overrides how it starts.

    Raises:
        UsageError, InvalidAgent: the project cannot be started, or shares its directory with
            unrelated files.
    """
    folder = source if source.is_dir() else source.parent
    if source != folder and not _first(folder, *_PROJECT_FILES) and [*folder.iterdir()] != [source]:
        raise UsageError(
            f"{source.name} would be able to read all of {folder}; move it into its own directory"
        )
    if command is not None:
        argv = _argv(command)
        script = _first(folder, *(word for word in argv if word.endswith(".py")))
        script = script if script and script.resolve().is_relative_to(folder.resolve()) else None
        is_python = (
            bool(argv)
            and (script or not _first(folder, "package.json"))
            and not argv[0].startswith(("/", "./"))
        )
        needs = _missing(folder, script) if is_python else Requirements()
        if needs.wanted:  # the executable may be installed with the libraries
            return NativeProject("a Python project", folder, argv, needs)
        project = NativeProject("a program", folder, argv)
    elif source.suffix in _NODE_SUFFIXES or (source / "package.json").exists():
        project = NativeProject("a Node project", folder, _node(source, folder))
    elif source.suffix == ".py" or _first(source, *FILES, *_PYTHON_MAINS) or _python_start(source):
        project = _python(source, folder)
    else:
        found = _executables(source)
        project = NativeProject(
            "a binary", folder, (f"./{found[0].name}",) if len(found) == 1 else ()
        )
    if not project.command:
        if agents := _agent_files(source):
            why = f"{source} has no agent.py, so name the agent's file: {', '.join(agents)}"
            raise UsageError(why, hint=f"pass {source / agents[0]} instead of the directory")
        raise UsageError(
            f'could not detect how to start {source}; add --command "PROGRAM ARGUMENTS"'
        )
    ProgramFolder(folder).program(project.command[0])
    return project


def _agent_files(folder: Path) -> list[str]:
    """Return the names of the files at the top of `folder` that are agents for the SDK."""
    return [path.name for path in sorted(folder.glob("*.py")) if is_sdk_agent(path)]


def _python(source: Path, folder: Path) -> NativeProject:
    if source != folder:
        command = _run_file(source)
    elif (server := _server_beside_agent(folder)) and _offers_answer(folder):
        command = _run_file(server)
    else:
        main = _first(folder, *_PYTHON_MAINS)
        command = _python_start(folder) or (_run_file(main) if main else ())
    script = _first(folder, *command[1:2]) if command[-1:] and command[-1].endswith(".py") else None
    return NativeProject("a Python project", folder, command, _missing(folder, script))


def _missing(folder: Path, script: Path | None) -> Requirements:
    return Requirements() if _first(folder, *_ENVIRONMENTS) else read_requirements(folder, script)


def _python_start(folder: Path) -> tuple[str, ...]:
    """Return the command that starts a Python project, or () if no entry point is found."""
    files = sorted(folder.glob("*.py"))
    for path in [folder / name for name in _PYTHON_MAINS] + (files if len(files) == 1 else []):
        is_main = path.name == "__main__.py"
        if path.is_file() and (is_main or _STANDALONE.search(read_text(path))):
            return _run_file(path)
    about = settings(folder, PYPROJECT)
    scripts = table(about, "project", "scripts") or table(about, "tool", "poetry", "scripts")
    if command := _script(folder, scripts):
        return command
    mains = (*folder.glob("*/__main__.py"), *folder.glob("src/*/__main__.py"))
    packages = [path.parent for path in mains if path.parent.name.isidentifier()]
    if len(packages) != 1:
        return ()
    name = packages[0].name
    if packages[0].parent == folder:
        return ("python3", "-m", name)
    start = f"runpy.run_module('{name}', run_name='__main__')"
    return ("python3", "-c", f"import runpy, sys; sys.path.insert(0, 'src'); {start}")


def _run_file(path: Path) -> tuple[str, ...]:
    if path.stem.isidentifier() and _RELATIVE_IMPORT.search(read_text(path)):
        return ("python3", "-c", _AS_PACKAGE.format(path.stem))
    return ("python3", path.name)


def _script(folder: Path, scripts: dict[str, Any]) -> tuple[str, ...]:
    """Return a command that runs a project's console script.

    Return () unless `scripts` has exactly one usable entry. The project is not installed for this,
    because that would run its code.
    """
    if len(scripts) != 1:
        return ()
    ((name, entry),) = scripts.items()
    if _first(folder, *(f"{environment}/bin/{name}" for environment in _ENVIRONMENTS)):
        return (name,)
    found = _ENTRY.fullmatch(str(entry))
    if found is None:
        return ()
    start = f"from {found[1]} import {found[2]} as main; sys.exit(main())"
    return ("python3", "-c", f"import sys; sys.path.insert(0, 'src'); {start}")


def _node(source: Path, folder: Path) -> tuple[str, ...]:
    about = settings(folder, "package.json")
    if about.get("dependencies") and not (folder / "node_modules").is_dir():
        # Do not suggest a command: with a `.npmrc` or a git dependency, npm runs code even with
        # --ignore-scripts.
        raise UsageError(
            f"the dependencies of {folder} are not installed; npm can run project code "
            "without a jail, so install them in a container unless you trust the project"
        )
    node = "node"
    try:
        ProgramFolder(folder).program(node)
    except InvalidAgent:  # nvm installs Node in the user's home directory
        node = shutil.which(node) or node
    if source != folder:
        return (node, source.name)
    scripts = table(about, "scripts")
    named = (about.get("bin"), *table(about, "bin").values(), about.get("main"), "index.js")
    return (
        _node_script(folder, node, scripts, "start")
        or next(((node, file) for file in named if type(file) is str and _first(folder, file)), ())
        or _node_script(folder, node, scripts, "serve")
        or _node_script(folder, node, scripts, "dev")
    )


def _node_script(folder: Path, node: str, scripts: dict[str, Any], name: str) -> tuple[str, ...]:
    """Return the command for a package.json script, or () if it cannot run without a shell."""
    for _ in range(_SCRIPTS_DEEP_MAX):
        *before, last = str(scripts.get(name, "")).split("&&")
        is_build = all(step.split()[-1:] in (["build"], ["tsc"]) for step in before)
        if not is_build or set(last) & set(";|&<>$`()*\0"):
            return ()
        try:
            argv = shlex.split(last)
        except ValueError:
            return ()
        if argv[:1] not in (["npm"], ["yarn"], ["pnpm"]):
            break
        name = argv[-1]
    argv = argv[1:] if argv[:1] in (["cross-env"], ["npx"]) else argv
    variables = list(takewhile(lambda word: "=" in word, argv))
    program, *arguments = argv[len(variables) :] or [""]
    if program != "node":
        if not program or not _first(folder, f"node_modules/.bin/{program}"):
            return ()
        arguments.insert(0, f"node_modules/.bin/{program}")
    # If the command starts with `env`, a Node outside the system directories is not mounted in the
    # jail.
    if variables and node != "node":
        return ()
    return (*(("env", *variables) if variables else ()), node, *arguments)


def _argv(command: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(command))
    except ValueError as malformed:
        raise UsageError(f"--command: {malformed}") from malformed


def _first(folder: Path, *names: str) -> Path | None:
    return next((folder / name for name in names if os.path.exists(folder / name)), None)  # noqa: PTH110 - never raises


def _executables(source: Path) -> list[Path]:
    return list(filter(_is_executable, source.iterdir() if source.is_dir() else [source]))


def _is_executable(path: Path) -> bool:
    return path.is_file() and os.access(path, os.X_OK)

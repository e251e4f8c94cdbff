"""Install the libraries of a Python agent: those that `requirements.py` finds beside its source.

    requirements ── resolved once ──▶ requirements.lock ── unpacked ──▶ site-packages/

The lock has the hash of each wheel. A library that has a wheel in pure Python is taken as that.
Others lose their native code, and are tried in the agent's runtime: many, such as PyYAML, have the
same functions in Python.

A native program gets its libraries in a virtual environment, with their native code.

Nothing of an agent or a library runs outside the jail. So pip only gets names, versions and hashes:
a URL, a path or an option could make it build a package, which runs code of its author. A wheel can
name such a URL, too, or a script at any path. So pip starts no build, and writes only where we ask.
"""

import ast
import hashlib
import json
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import click
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.authoring.confined_pip import RUNTIME, pip, run_python
from akshi_mesh.features.agents.authoring.requirements import (
    BY_HAND,
    REQUIREMENTS,
    Requirements,
    WantedLibrary,
    read_requirements,
    read_text,
)
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.folders import replacing_folder
from sandbox.agent_spec import PYTHON_MEMORY_MB
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file, walk_folder
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import LIBRARIES, MAIN_NAMES, NATIVE, SDK, SOURCE_BYTES_MAX

LOCK: Final = "requirements.lock"
ENVIRONMENT: Final = ".venv"
_INSTALLED: Final = ".lock"  # in `LIBRARIES`: the lock that was unpacked there
_OURS: Final = "# locks requirements.txt "
_PYTHON: Final = ("--python-version", RUNTIME)
_PURE: Final = (*_PYTHON, "--implementation", "py", "--abi", "none", "--platform", "any")
# The same files on each machine: their native code is not used.
_ANY: Final = (
    *(*_PYTHON, "--implementation", "cp", "--abi", "cp314", "--abi", "abi3", "--abi", "none"),
    *("--platform", "manylinux2014_x86_64", "--platform", "manylinux_2_28_x86_64"),
)
_PIN: Final = re.compile(r"[A-Za-z0-9][\w.-]*==[\w.+!]+ --hash=sha256:[0-9a-f]{64}", re.ASCII)
_IMPORT: Final = re.compile(rb"(import|from) .*")
_LINE_BYTES_MAX: Final = 500
# The standard library of RUNTIME, whichever Python the node has.
_REMOVED: Final = """aifc asynchat asyncore audioop cgi cgitb chunk crypt distutils imghdr imp
    lib2to3 mailcap msilib nis nntplib ossaudiodev pipes smtpd sndhdr spwd sunau
    telnetlib uu xdrlib"""
_STANDARD: Final = sys.stdlib_module_names - {*_REMOVED.split()} | {"annotationlib", "compression"}


@dataclass(frozen=True, slots=True, order=True)
class Library:
    """One resolved distribution; `digest` is the SHA-256 of its wheel."""

    name: str
    version: str
    digest: str
    is_native: bool

    def __str__(self) -> str:
        return f"{self.name} {self.version}"


def install_libraries(source: Path) -> None:
    """Install what the source needs and its project names, after a person agreed.

    Without a terminal nobody is asked, as the libraries have only the rights of the agent.

    Raises:
        UsageError: a library cannot be found, or cannot run in an agent.
    """
    if source.suffix == ".wasm":
        return
    folder = source if source.is_dir() else source.parent
    imports = _imports(source)
    if not imports:
        return
    mains = [source] if source != folder else [folder / name for name in MAIN_NAMES]
    wanted = read_requirements(folder, next(filter(Path.is_file, mains), None))
    lock = folder / LOCK
    if not wanted.wanted:
        if not (folder / LIBRARIES).exists():
            names = ", ".join(sorted({name for _, name in imports}))
            listed = folder / REQUIREMENTS
            output.note(f"{source.name} imports {names}: if it needs that, name it in {listed}")
        return
    made_for = f"{_OURS}{hashlib.sha256(wanted.text.encode()).hexdigest()}\n"
    locked = read_text(lock) if lock.exists() else ""
    if not locked.startswith(made_for):
        if locked and not locked.startswith(_OURS):
            raise UsageError(f"{lock} is not from akshi-node, which would replace it")
        libraries = resolve(wanted)
        if wanted.lock.file:
            output.note(f"the versions are those of {wanted.lock.file}")
        _ask(libraries)
        pins = [f"{one.name}=={one.version} --hash=sha256:{one.digest}\n" for one in libraries]
        locked = "".join([made_for, *pins])
    unpacked = folder / LIBRARIES / _INSTALLED
    if unpacked.exists() and read_text(unpacked) == locked:
        return
    with replacing_folder(folder / LIBRARIES, prefix=".libraries") as new:
        unpack(locked, new)
        if refused := try_imports(new, [line for line, _ in imports]):
            raise UsageError(f"it cannot use a library: {'; '.join(refused)}")
    # The lock of a cloned project may be a link to a file of this user: replace the link.
    with tempfile.TemporaryDirectory(dir=folder, prefix=".libraries") as work:
        Path(work, LOCK).write_text(locked)
        Path(work, LOCK).replace(lock)


def make_environment(folder: Path, requirements: Requirements) -> None:
    """Create `.venv` in the folder of a native program, with these libraries as wheels.

    Raises:
        UsageError: a library has no wheel, or its wheel has another hash.
        InvalidAgent: the system has no Python.
    """
    environment = folder / ENVIRONMENT
    try:
        environment.mkdir()  # fails for a link, too
    except OSError as failure:
        raise UsageError(f"{environment}: {failure.strerror}") from failure
    try:
        python = ProgramFolder(environment).program("python3")  # the folder is empty: the system's
        done = run_python("venv", python, "-I", "-m", "venv", "--without-pip", str(environment))
        if done.returncode:
            raise UsageError(f"{python} makes no virtual environment: {done.stderr.strip()}")
        # Its Python runs only now, while it is empty: later, each start runs code of libraries.
        own = environment / "bin" / "python3"
        tell_version = "import platform; print(platform.python_version())"
        version = run_python("python", str(own), "-I", "-c", tell_version)
        wanted = requirements.on_python(version.stdout.strip().rstrip("+"))
        pinned = f", as {wanted.lock.file} pins them," if wanted.lock.file else ""
        named = ", ".join(map(str, wanted.wanted)) or "nothing"
        output.note(escape_text(f"installs {named}{pinned} into {environment}"))
        _refuse_other_files(wanted, _install(wanted, into=environment, python=own))
        if (folder / "src").is_dir():  # as `pip install -e .` would, which runs code of the project
            for libraries in environment.glob("lib/*/site-packages"):
                (libraries / "project.pth").write_text("../../../../src\n")
    except BaseException:
        shutil.rmtree(environment, ignore_errors=True)
        raise


def _ask(libraries: Sequence[Library]) -> None:
    named = ", ".join(map(str, libraries))
    if not sys.stdin.isatty():
        output.note(f"installs {named}")
    elif not click.confirm(f"May it use the libraries {named}?", default=False, err=True):
        raise UsageError("it needs these libraries")


# --- pip ------------------------------------------------------------------------------------------


def resolve(requirements: Requirements) -> list[Library]:
    """Return the newest versions that fit together and into the lock, by name.

    Raises:
        UsageError: there are none, or a wheel has another hash.
    """
    wanted = requirements.on_python(RUNTIME)
    try:
        found = _install(wanted, *_PURE)
    except UsageError:  # something has native code
        found = [_pure(one, wanted) if one.is_native else one for one in _install(wanted, *_ANY)]
    _refuse_other_files(wanted, found)
    return found


def _pure(library: Library, among: Requirements) -> Library:
    """Return the same version in pure Python, if there is a wheel of it."""
    name = canonicalize_name(library.name)
    named = (one for one in (*among.wanted, *among.constraints) if one.name == name)
    hashes = tuple(digest for one in named for digest in one.hashes)
    alone = Requirements(wanted=[WantedLibrary(Requirement(f"{name}=={library.version}"), hashes)])
    try:
        return _install(alone, *_PURE, "--no-deps")[0]
    except UsageError:
        return library


def _refuse_other_files(wanted: Requirements, found: Iterable[Library]) -> None:
    """Raise UsageError if the project's lock means another file than pip has taken."""
    pins = {pin.name: pin for pin in wanted.lock.pins}
    file = wanted.lock.file
    for library in found:
        pin = pins.get(canonicalize_name(library.name))
        if pin is not None and pin.version is None:
            raise UsageError(f"{file}: {library.name} comes from no index; {BY_HAND}")
        if pin is not None and pin.digests and library.digest not in pin.digests:
            raise UsageError(
                f"the wheel of {library} has a hash that is not in {file};"
                " if you trust the index, make the lock anew"
            )


def _install(
    wanted: Requirements, *options: str, into: Path | None = None, python: Path | None = None
) -> list[Library]:
    """Return the libraries that pip chooses, by name. Only with `into` does it install them."""
    if not wanted.wanted:
        return []
    limits = [
        WantedLibrary(Requirement(f"{one.name}{one.requirement.specifier}"), one.hashes)
        for one in wanted.constraints
    ]
    limits += [WantedLibrary(pin.requirement()) for pin in wanted.lock.pins]
    more: tuple[str, ...] = ()
    if into is None:  # older releases of pip want a target even where nothing is installed
        more += ("--dry-run", "--target", "unused", "--ignore-installed")
    if wanted.allows_pre:
        more += ("--pre",)
    with tempfile.TemporaryDirectory() as folder:
        for flag, listed in (("-r", wanted.wanted), ("-c", limits)):
            lines = (" --hash=".join([str(one), *one.hashes]) for one in listed)
            Path(folder, flag[1]).write_text("\n".join(lines))
            more += (flag, str(Path(folder, flag[1])))
        report = json.loads(
            pip("install", "--report", "-", *options, *more, into=into, python=python)
        )
    return sorted(
        Library(
            one["metadata"]["name"],
            one["metadata"]["version"],
            _digest(one["download_info"], options, python),
            is_native=not one["download_info"]["url"].endswith("-any.whl"),
        )
        for one in report["install"]
    )


def _digest(download: Any, options: Sequence[str], python: Path | None) -> str:
    """Return the SHA-256 of a wheel in pip's report; the index may name another hash, or none.

    Raises:
        UsageError: the wheel is not the one that pip has chosen.
    """
    hashes: dict[str, str] = download["archive_info"].get("hashes", {})
    if "sha256" in hashes:
        return hashes["sha256"]
    # pip checks the hash in a URL. So this is the same file as before.
    url = download["url"] + "".join(f"#{kind}={one}" for kind, one in list(hashes.items())[:1])
    with tempfile.TemporaryDirectory() as folder:
        into = Path(folder)
        pip(
            "download", "--no-deps", "--dest", folder, *options, "--", url, into=into, python=python
        )
        with next(into.iterdir()).open("rb") as wheel:
            return hashlib.file_digest(wheel, "sha256").hexdigest()


def unpack(locked: str, into: Path) -> None:
    """Install exactly the wheels of a lock, without their native code and programs.

    Raises:
        UsageError: a wheel cannot be had any more, or has another hash.
    """
    for line in locked.splitlines()[1:]:
        if not _PIN.fullmatch(line):
            raise UsageError(f"{LOCK} is damaged; delete it to make a new one: {line!r}")
    into.mkdir()
    (into / _INSTALLED).write_text(locked)
    install = partial(pip, "install", "--no-deps", "--no-compile", "--target", str(into), *_ANY)
    try:
        install("--require-hashes", "-r", str(into / _INSTALLED), into=into)
    except UsageError as failure:
        if "HASHES" not in str(failure):
            raise
        # Where an index names no SHA-256, pip prefers a native wheel to the locked one.
        with tempfile.TemporaryDirectory() as wheels:
            for line in locked.splitlines()[1:]:
                _download(line, Path(wheels))
            install(*map(str, sorted(Path(wheels).glob("*.whl"))), into=into)
    for unused in (into / "bin", *into.glob("*.libs")):  # programs, and libraries in C
        shutil.rmtree(unused, ignore_errors=True)
    for path in into.rglob("*"):
        if path.name.endswith(NATIVE):
            path.write_bytes(b"")  # keep the name, so that a failed import can explain itself


def _download(pin: str, into: Path) -> None:
    """Fetch the wheel that a line of the lock means. Raises UsageError."""
    (listed := into / "pin").write_text(pin)
    options = ("--require-hashes", "--no-deps", "--dest", str(into), "-r", str(listed))
    try:
        pip("download", *options, *_PURE, into=into)
    except UsageError:
        pip("download", *options, *_ANY, into=into)


# --- imports --------------------------------------------------------------------------------------


def _imports(source: Path) -> list[tuple[str, str]]:
    """Return the lines that import libraries, each with the name of its library."""
    below = (Path(directory, name) for directory, _, names in walk_folder(source) for name in names)
    files = [source] if source.is_file() else sorted(one for one in below if one.suffix == ".py")
    files = [file for file in files if LIBRARIES not in file.relative_to(source.parent).parts]
    own = {file.stem for file in files} | {file.parent.name for file in files}
    known = own | _STANDARD | {path.stem for path in SDK.glob("akshi*.py")}
    found = dict[str, str]()
    for file in files:
        with suppress(ValueError, RecursionError, MemoryError, InvalidAgent, OSError):
            lines = _lines(_parsed(read_file(file, bytes_max=SOURCE_BYTES_MAX)))
            found.update((line, name) for line, name in lines if name not in known)
    return list(found.items())


def _parsed(code: bytes) -> ast.Module:
    """Return the module; only its imports if it has syntax that the node's Python lacks."""
    with suppress(SyntaxError):
        return ast.parse(code)
    imports: list[ast.stmt] = []
    for line in filter(_IMPORT.match, map(bytes.strip, code.splitlines())):
        # Of a statement that goes on in the next line, the module is enough.
        whole = re.sub(rb"^from (\S+) import [^(\\]*[(\\].*", rb"import \1", line[:_LINE_BYTES_MAX])
        with suppress(SyntaxError):
            imports += ast.parse(whole).body
    return ast.Module(imports, [])


def _lines(tree: ast.Module) -> Iterator[tuple[str, str]]:
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                yield from ((f"import {one.name}", one.name.partition(".")[0]) for one in names)
            case ast.ImportFrom(module=str(module), level=0, names=names):
                listed = ", ".join(one.name for one in names)
                yield f"from {module} import {listed}", module.partition(".")[0]


def try_imports(libraries: Path, lines: Iterable[str]) -> list[str]:
    """Run each line in the jail with these libraries; return those that fail, with the reason.

    Raises:
        UsageError: the libraries are too large.
    """
    from akshi_mesh.features.agents.authoring.testing import JailedAgents

    if str(SDK) not in sys.path:
        sys.path.append(str(SDK))
    host: Any = import_module("akshi_testing")
    with tempfile.TemporaryDirectory() as folder, JailedAgents(host):
        Path(folder, "agent.py").write_text(_TRY)
        shutil.copytree(libraries, Path(folder, LIBRARIES))
        try:
            refused: str = host.ask(folder, "\n".join(lines))
        except (InvalidAgent, host.Failed) as failure:
            why = failure.why if isinstance(failure, InvalidAgent) else str(failure)
            if "unreachable" in why:  # so the runtime ends where it gets no more memory
                why = f"they need over {PYTHON_MEMORY_MB} MiB of memory"
            raise UsageError(f"the libraries do not fit into an agent: {why}") from failure
    return refused.splitlines()


_TRY: Final = """\
def failure(line):
    try:
        exec(line, {})
    except Exception as why:
        return f"{line}: {why}".partition("\\n")[0]

def answer(task):
    return "\\n".join(filter(None, map(failure, task.text.splitlines())))
"""

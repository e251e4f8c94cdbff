"""Install a Python agent's dependencies, as found by `requirements.py`.

    requirements ── resolved once ──▶ requirements.lock ── unpacked ──▶ site-packages/

The lock file records each wheel's hash. Pure-Python wheels are preferred. Other wheels have their
native code stripped and are then test-imported in the agent's runtime, because many libraries, such
as PyYAML, have a pure-Python fallback.

A native agent gets a virtual environment instead, with native code intact.

No agent or library code may run outside the jail. pip is therefore given only names, versions and
hashes: a URL, path or option could trigger a source build, which runs the author's code. A wheel
can also depend on a URL or place a script at any path, so pip itself is confined as well.
"""

import ast
import hashlib
import json
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from akshi_mesh.authoring.confined_pip import RUNTIME, pip, run_python
from akshi_mesh.authoring.environments.lock import LockedLibrary
from akshi_mesh.authoring.environments.origins import require_origins
from akshi_mesh.authoring.environments.survey import index_notes, require_access, survey
from akshi_mesh.authoring.own_packages import is_ours
from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    index_environment,
    pip_indexes,
    restricting,
)
from akshi_mesh.authoring.requirements import (
    BY_HAND,
    REQUIREMENTS,
    Requirements,
    WantedLibrary,
    read_requirements,
    read_text,
    required_python,
)
from akshi_mesh.authoring.sources import (
    LibrarySource,
    named_indexes,
    refuse_unknown_sources,
    without_index_check,
)
from akshi_mesh.config.limits import PYTHON_MEMORY_MB
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.folders import replacing_folder
from identity.files import replace_file
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file, walk_folder
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import (
    LIBRARIES,
    MAIN_NAMES,
    NATIVE,
    SOURCE_BYTES_MAX,
    project_files,
    sdk_files,
)

LOCK: Final = "requirements.lock"
ENVIRONMENT: Final = ".venv"
_INSTALLED: Final = ".lock"  # a copy of the installed lock file, inside `LIBRARIES`
_CHECKED: Final = ".requirements.checked"  # identifies an old lock that has no namesakes
_LOCK_HEADER: Final = "# locks requirements.txt "
_PYTHON: Final = ("--python-version", RUNTIME)
_PURE: Final = (*_PYTHON, "--implementation", "py", "--abi", "none", "--platform", "any")
# Select the same wheels on every machine. The platform is irrelevant because native code is
# stripped.
_LINUX: Final = ("--platform", "manylinux2014_x86_64", "--platform", "manylinux_2_28_x86_64")
_CPYTHON: Final = ("--implementation", "cp", *_LINUX)
_ANY: Final = (*_PYTHON, *_CPYTHON, "--abi", "cp315", "--abi", "abi3", "--abi", "none")
# A lock may name a wheel for Python 3.14, or one that excludes 3.15. Its imports are tried anyway.
_OLDER: Final = ("--python-version", "3.14", *_CPYTHON, "--abi", "cp314")
_AS_LOCKED: Final = ("--no-deps", "--ignore-requires-python")
_PIN: Final = re.compile(r"[A-Za-z0-9][\w.-]*==[\w.+!]+ --hash=sha256:[0-9a-f]{64}", re.ASCII)
_IMPORT: Final = re.compile(rb"(import|from) .*")
_LINE_BYTES_MAX: Final = 500
# Derive the standard library of RUNTIME, regardless of which Python runs the node.
_REMOVED: Final = frozenset({"sre_compile", "sre_constants", "sre_parse"})
_STANDARD: Final = sys.stdlib_module_names - _REMOVED | {"profiling"}


class ImportFailed(UsageError):
    """An agent could not be imported in its jail, or its libraries are not available there."""

    needs_tier_2 = False


class _LibraryRefused(ImportFailed):
    """An installed library does not work in WebAssembly."""

    needs_tier_2 = True


class _WheelNotLocked(UsageError):
    """The project's lock file does not have the hash of a wheel that pip chose."""


@dataclass(frozen=True, slots=True, order=True)
class Library:
    """A resolved Python distribution. `digest` is the SHA-256 of its wheel."""

    name: str
    version: str
    digest: str
    is_native: bool

    def __str__(self) -> str:
        return f"{self.name} {self.version}"


def install_libraries(source: Path, *, confirm: Callable[[str], bool] | None = None) -> None:
    """Install the dependencies that the Python agent at `source` declares.

    Does nothing if the agent has no third-party imports. `confirm` asks the user about newly
    resolved libraries. A script needs none, since libraries only get the agent's own permissions.

    Raises:
        UsageError: a library cannot be found, or cannot run in an agent.
    """
    if source.suffix == ".wasm":
        return
    folder = source if source.is_dir() else source.parent
    imports = _imports(source)
    if not imports:
        return
    wanted = _tier_1_requirements(source)
    for note in wanted.notes:
        diagnostics.note(note)
    lock = folder / LOCK
    if not wanted.wanted:
        names = ", ".join(imported_modules(source))
        if names and not (folder / LIBRARIES).exists():
            listed = folder / REQUIREMENTS
            diagnostics.note(
                f"{source.name} imports {names}: list any required libraries in {listed}"
            )
        return
    made_for = _lock_header(wanted.text + wanted.sources_text)
    locked = read_text(lock) if lock.exists() else ""
    sources = wanted.on_python(RUNTIME).sources if wanted.sources else []
    if wanted.sources_text and locked.startswith(_lock_header(wanted.text)):
        _check_old_lock(lock, wanted)
    elif not locked.startswith(made_for):
        if locked and not locked.startswith(_LOCK_HEADER):
            raise UsageError(f"refusing to overwrite {lock}, which was not created by akshi-node")
        try:
            with _checking_python(folder, RUNTIME):
                libraries = resolve(wanted)
        except UsageError as failure:
            raise ImportFailed(str(failure), hint=failure.hint) from failure
        _warn_of_old_versions(wanted, libraries)
        if wanted.lock.file:
            diagnostics.note(f"using the versions pinned in {wanted.lock.file}")
        _confirm_install(libraries, confirm)
        pins = [f"{lib.name}=={lib.version} --hash=sha256:{lib.digest}\n" for lib in libraries]
        locked = "".join([made_for, *pins])
    lines = locked.splitlines(keepends=True)
    locked = "".join(line for line in lines if not is_ours(line.partition("==")[0]))
    unpacked = folder / LIBRARIES / _INSTALLED
    if unpacked.exists() and read_text(unpacked) == locked:
        return
    with replacing_folder(folder / LIBRARIES, prefix=".libraries") as new:
        with _using_sources(sources) as settings:
            unpack(locked, new, settings)
        if refused := try_imports(new, [line for line, _ in imports]):
            reasons = (f"{line}it failed" if line.endswith(": ") else line for line in refused)
            why = f"the agent cannot use a library: {'; '.join(reasons)}"
            is_unlisted = any(f"No module named '{name}'" in why for _, name in imports)
            raise ImportFailed(why) if is_unlisted else _LibraryRefused(why)
    # In a cloned project, the lock file could be a symlink to one of the user's files. Replace it
    # instead of writing through it.
    with tempfile.TemporaryDirectory(dir=folder, prefix=".libraries") as work:
        Path(work, LOCK).write_text(locked)
        Path(work, LOCK).replace(lock)


def unchecked_tier_1_lock(source: Path) -> tuple[Path, Requirements] | None:
    """Return the agent's lock if it ignored the sources, whichever indexes pip has here."""
    lock = (source if source.is_dir() else source.parent) / LOCK
    try:
        with without_index_check():
            wanted = requirements_of(source)
        is_old = read_text(lock).startswith(_lock_header(wanted.text))
        is_unchecked = wanted.sources and is_old and not _has_passed(lock, wanted)
    except UsageError, InvalidAgent, OSError:  # `install_libraries` reports these
        return None
    return (lock, wanted) if is_unchecked else None


def check_tier_1_origins(source: Path) -> None:
    """Check the agent's lock if it ignored the sources. Raises what `require_origins` does."""
    if unchecked := unchecked_tier_1_lock(source):
        _check_old_lock(*unchecked)


def _check_old_lock(lock: Path, wanted: Requirements) -> None:
    """A success is recorded in a dotfile, because the agent's CID covers the lock."""
    if _has_passed(lock, wanted):
        return
    locked = read_text(lock)
    libraries = []
    for line in locked.splitlines()[1:]:
        with suppress(ValueError):  # `unpack` refuses a corrupt line, and skips our own packages
            libraries.append(LockedLibrary.parse(line))
    require_origins(lock, libraries, wanted.on_python(RUNTIME).sources, _download)
    with suppress(OSError):  # the folder may be read-only
        passed = _lock_header(locked + wanted.sources_text)
        replace_file(lock.with_name(_CHECKED), passed.encode(), mode=0o644)


def _has_passed(lock: Path, wanted: Requirements) -> bool:
    passed = _lock_header(read_text(lock) + wanted.sources_text)
    with suppress(InvalidAgent, OSError):
        return read_text(lock.with_name(_CHECKED)) == passed
    return False


def _tier_1_requirements(source: Path) -> Requirements:
    try:
        return requirements_of(source)
    except UsageError as failure:
        requirements_of(source, allows_foreign=True)  # raises if tier 2 would refuse them too
        hint = "or add --tier 2, which takes a wheel that you build, and prints the command for it"
        raise UsageError(str(failure), hint=hint) from failure


def _lock_header(requirements: str) -> str:
    return f"{_LOCK_HEADER}{hashlib.sha256(requirements.encode()).hexdigest()}\n"


def requirements_of(source: Path, *, allows_foreign: bool = False) -> Requirements:
    """Return the dependencies that the Python agent at `source` declares."""
    if not source.is_dir():
        return read_requirements(source.parent, source, allows_foreign=allows_foreign)
    main = next(filter(Path.is_file, (source / name for name in MAIN_NAMES)), None)
    return read_requirements(source, main, allows_foreign=allows_foreign)


def make_environment(folder: Path, requirements: Requirements) -> None:
    """Create `.venv` in a native agent's directory and install `requirements` from wheels.

    Raises:
        UsageError: a library has no wheel, or a wheel's hash does not match.
        InvalidAgent: the system has no Python.
    """
    environment = folder / ENVIRONMENT
    try:
        environment.mkdir()  # also fails if it is a symlink
    except OSError as failure:
        raise UsageError(f"{environment}: {failure.strerror}") from failure
    try:
        # The directory is still empty, so this finds the system Python.
        python = ProgramFolder(environment).program("python3")
        done = run_python("venv", python, "-I", "-m", "venv", "--without-pip", str(environment))
        if done.returncode:
            raise UsageError(
                f"{python} could not create a virtual environment: {done.stderr.strip()}"
            )
        # Run this interpreter only while the environment is empty. Once libraries are installed,
        # every start can run their code.
        venv_python = environment / "bin" / "python3"
        tell_version = "import platform; print(platform.python_version())"
        version = run_python("python", str(venv_python), "-I", "-c", tell_version)
        python_version = version.stdout.strip().rstrip("+")
        wanted = requirements.on_python(python_version)
        pinned = f", as pinned in {wanted.lock.file}," if wanted.lock.file else ""
        named = ", ".join(map(str, wanted.wanted)) or "nothing"
        diagnostics.note(escape_text(f"installing {named}{pinned} into {environment}"))
        with _checking_python(folder, python_version):
            found = _install(wanted, into=environment, python=venv_python)
            _check_against_lock(wanted, found)
        _check_origins(wanted, found)
        if (folder / "src").is_dir():  # emulate `pip install -e .`, which would run project code
            for libraries in environment.glob("lib/*/site-packages"):
                (libraries / "project.pth").write_text("../../../../src\n")
    except BaseException:
        shutil.rmtree(environment, ignore_errors=True)
        raise


@contextmanager
def _checking_python(folder: Path, version: str) -> Iterator[None]:
    """Wrap a library installation, and report if the project does not support Python `version`.

    Many projects run on more versions than they declare, so a mismatch is only a warning if the
    `with` block succeeds. If the block raises UsageError, the mismatch is reported as the cause.
    For example, a lock file has no wheel hashes for unsupported Python versions.
    """
    supported = required_python(folder)
    if not supported or supported.contains(version, prereleases=True):
        yield
        return
    needed = str(supported)
    if len(supported) == 1 and needed.startswith(">="):
        needed = f"{needed.removeprefix('>=')} or newer"
    mismatch = escape_text(f"this project needs Python {needed}, but the agent gets {version}")
    hint = f"if you trust the project, run `uv sync` in {folder}, then add it with --tier 2"
    try:
        yield
    except UsageError as failure:
        detail = "" if isinstance(failure, _WheelNotLocked) else f": {failure}"
        raise UsageError(f"{mismatch}{detail}", hint=hint) from failure
    diagnostics.note(mismatch)


def _warn_of_old_versions(requirements: Requirements, chosen: Sequence[Library]) -> None:
    """Warn about each library that was held back because its newer releases have native code."""
    if requirements.lock.file or any(library.is_native for library in chosen):
        return  # the versions are pinned, or native wheels were already considered
    try:
        unrestricted = _install(requirements.on_python(RUNTIME), *_ANY)
    except UsageError:  # `chosen` can be installed regardless
        return
    versions = {canonicalize_name(library.name): library.version for library in unrestricted}
    for library in chosen:
        newest = versions.get(canonicalize_name(library.name), library.version)
        if Version(newest) > Version(library.version):
            diagnostics.note(
                f"using the older {library}, because version {newest} needs native code; for "
                "that version, run the agent with --tier 2"
            )


def _confirm_install(libraries: Sequence[Library], confirm: Callable[[str], bool] | None) -> None:
    named = ", ".join(map(str, libraries))
    if confirm is None:
        diagnostics.note(f"installing {named}")
    elif not confirm(f"Allow the agent to use the libraries {named}?"):
        raise UsageError("installation was declined, but the agent needs these libraries")


# --- pip ------------------------------------------------------------------------------------------


def resolve(requirements: Requirements) -> list[Library]:
    """Choose a wheel for each required library and its dependencies, sorted by name.

    Versions pinned in the project's lock file are respected, and pure-Python wheels are preferred.

    Raises:
        UsageError: resolution failed, or a wheel's hash does not match.
    """
    wanted = requirements.on_python(RUNTIME)
    try:
        found = _install(wanted, *_PURE)
    except UsageError:  # some library has no pure-Python wheel
        found = [_pure(lib, wanted) if lib.is_native else lib for lib in _install(wanted, *_ANY)]
    _check_against_lock(wanted, found)
    _check_origins(wanted, found)
    return found


@contextmanager
def _using_sources(sources: Sequence[LibrarySource]) -> Iterator[Mapping[str, str]]:
    """Yield the settings that make pip follow `sources`, and explain a failure that they cause."""
    environment = index_environment() if sources else {}
    named = named_indexes(sources, pip_indexes(environment))
    try:
        yield restricting(named)
    except UsageError as failure:
        # pip reports a library as missing if its index has denied access.
        words = set(map(canonicalize_name, re.findall(r"\w+(?:[.-]\w+)*", str(failure))))
        try:
            require_access(
                survey((pair for pair in named.items() if pair[0] in words), environment)
            )
        except IndexUnreachable as denied:
            raise UsageError(str(denied), hint=denied.hint) from failure
        raise


def _check_origins(wanted: Requirements, found: Iterable[Library]) -> None:
    """Note each library that could be a namesake. Raises UsageError for an untrusted source."""
    names: set[str] = {canonicalize_name(library.name) for library in found}
    environment = index_environment()
    refuse_unknown_sources(wanted.sources, names, wanted.file, environment)
    named = named_indexes(wanted.sources, pip_indexes(environment))
    for note in index_notes(names - named.keys(), environment):
        diagnostics.note(note)


def _pure(library: Library, among: Requirements) -> Library:
    """Return the pure-Python wheel of the same version, or `library` if there is none."""
    name = canonicalize_name(library.name)
    named = (lib for lib in (*among.wanted, *among.constraints) if lib.name == name)
    hashes = tuple(digest for lib in named for digest in lib.hashes)
    pinned = WantedLibrary(Requirement(f"{name}=={library.version}"), hashes)
    alone = Requirements(wanted=[pinned], sources=among.sources)
    try:
        return _install(alone, *_PURE, "--no-deps")[0]
    except UsageError:
        return library


def _check_against_lock(wanted: Requirements, found: Iterable[Library]) -> None:
    """Raise UsageError if a wheel that pip chose does not match the project's lock file."""
    pins = {pin.name: pin for pin in wanted.lock.pins}
    file = wanted.lock.file
    for library in found:
        pin = pins.get(canonicalize_name(library.name))
        if pin is not None and pin.version is None:
            raise UsageError(
                f"{file}: {library.name} does not come from a package index; {BY_HAND}"
            )
        if pin is not None and pin.digests and library.digest not in pin.digests:
            raise _WheelNotLocked(
                f"the wheel of {library} has a hash that is not in {file}; if you trust the "
                "index, regenerate the lock file"
            )


def _install(
    wanted: Requirements, *options: str, into: Path | None = None, python: Path | None = None
) -> list[Library]:
    """Run `pip install` for `wanted`, and return the selected libraries, sorted by name.

    `into` is the directory that pip may write to. If it is None, nothing is installed.
    """
    if not wanted.wanted:
        return []
    limits = [
        WantedLibrary(Requirement(f"{lib.name}{lib.requirement.specifier}"), lib.hashes)
        for lib in wanted.constraints
    ]
    limits += [WantedLibrary(pin.requirement()) for pin in wanted.lock.pins]
    more: tuple[str, ...] = ()
    if into is None:  # older pip releases require --target even for a dry run
        more += ("--dry-run", "--target", "unused", "--ignore-installed")
    if wanted.allows_pre:
        more += ("--pre",)
    with tempfile.TemporaryDirectory() as folder, _using_sources(wanted.sources) as settings:
        for flag, listed in (("-r", wanted.wanted), ("-c", limits)):
            lines = (" --hash=".join([str(lib), *lib.hashes]) for lib in listed)
            Path(folder, flag[1]).write_text("\n".join(lines))
            more += (flag, str(Path(folder, flag[1])))
        report = json.loads(
            pip(
                "install",
                "--report",
                "-",
                *options,
                *more,
                into=into,
                python=python,
                settings=settings,
            )
        )
    return sorted(
        Library(
            item["metadata"]["name"],
            item["metadata"]["version"],
            _digest(item["download_info"], options, python),
            is_native=not item["download_info"]["url"].endswith("-any.whl"),
        )
        for item in report["install"]
    )


def _digest(download: Any, options: Sequence[str], python: Path | None) -> str:
    """Return the SHA-256 of the wheel that `download`, an entry in pip's report, describes.

    If the package index did not provide that hash, the wheel is downloaded and hashed.

    Raises:
        UsageError: the download does not match the wheel that pip selected.
    """
    hashes: dict[str, str] = download["archive_info"].get("hashes", {})
    if "sha256" in hashes:
        return hashes["sha256"]
    # pip verifies a hash in the URL fragment, so this downloads the same file as before.
    url = download["url"] + "".join(f"#{kind}={value}" for kind, value in list(hashes.items())[:1])
    with tempfile.TemporaryDirectory() as folder:
        into = Path(folder)
        pip(
            "download", "--no-deps", "--dest", folder, *options, "--", url, into=into, python=python
        )
        with next(into.iterdir()).open("rb") as wheel:
            return hashlib.file_digest(wheel, "sha256").hexdigest()


def unpack(locked: str, into: Path, settings: Mapping[str, str] | None = None) -> None:
    """Install exactly the locked wheels, stripping native code and scripts.

    Raises:
        UsageError: a wheel is no longer available, or its hash does not match.
    """
    for line in locked.splitlines()[1:]:
        if not _PIN.fullmatch(line):
            raise UsageError(f"{LOCK} is corrupt; delete it to regenerate it: {line!r}")
    into.mkdir()
    (into / _INSTALLED).write_text(locked)
    install = partial(pip, "install", *_AS_LOCKED, "--no-compile", "--target", str(into), *_ANY)
    try:
        install("--require-hashes", "-r", str(into / _INSTALLED), into=into, settings=settings)
    except UsageError as failure:
        if "HASHES" not in str(failure):
            raise
        # If the index lists no SHA-256, pip prefers a native wheel over the locked one.
        with tempfile.TemporaryDirectory() as wheels:
            for line in locked.splitlines()[1:]:
                _download(line, Path(wheels), settings)
            install(*map(str, sorted(Path(wheels).glob("*.whl"))), into=into)
    for unused in (into / "bin", *into.glob("*.libs")):  # scripts and bundled C libraries
        shutil.rmtree(unused, ignore_errors=True)
    for path in into.rglob("*"):
        if path.name.endswith(NATIVE):
            path.write_bytes(b"")  # keep the file, so that a failed import can report the cause


def _download(pin: str, into: Path, settings: Mapping[str, str] | None) -> None:
    """Download the wheel for one line of the lock file. Raises UsageError."""
    listed = into / "pin"
    listed.write_text(pin)
    options = ("--require-hashes", *_AS_LOCKED, "--dest", str(into), "-r", str(listed))
    for tags in (_PURE, _OLDER):
        with suppress(UsageError):
            pip("download", *options, *tags, into=into, settings=settings)
            return
    pip("download", *options, *_ANY, into=into, settings=settings)


# --- imports --------------------------------------------------------------------------------------


def imported_modules(source: Path) -> list[str]:
    """Return the top-level third-party modules that the agent at `source` imports."""
    # Our own modules are left out, so that no hint sends the user to an index for them.
    return sorted({name for _, name in _imports(source) if not name.startswith("akshi")})


def _imports(source: Path) -> list[tuple[str, str]]:
    """Return the third-party imports in `source` as (statement, top-level module) pairs."""
    if source.is_file():
        return _reached_imports(source)
    below = (Path(directory, name) for directory, _, names in walk_folder(source) for name in names)
    files = sorted(path for path in below if path.suffix == ".py")
    files = [file for file in files if LIBRARIES not in file.relative_to(source.parent).parts]
    own = {file.stem for file in files} | {file.parent.name for file in files}
    return _third_party(chain.from_iterable(map(_imports_in, files)), own)


def _reached_imports(main: Path) -> list[tuple[str, str]]:
    """Like `_imports`, for one file and the modules of its project that it leads to.

    The project's tests and its other agents may need libraries that this agent cannot use.
    """
    unread: dict[str, list[Path]] = {}  # by the top-level name that imports them
    own = {main.stem, main.parent.name}
    for file in (path for path, is_module in project_files(main) if is_module):
        parts = file.relative_to(main.parent).with_suffix("").parts
        own.add(parts[0])
        for name in parts[: 2 if parts[0] == "src" else 1]:  # `src.shop`, or `shop` in tier 2
            unread.setdefault(name, []).append(file)
    found: list[tuple[str, str]] = []
    pending = [main]
    while pending:
        for line, name in _imports_in(pending.pop()):
            found.append((line, name))
            pending += unread.pop(name, ())
    return _third_party(found, own)


def _imports_in(file: Path) -> list[tuple[str, str]]:
    with suppress(ValueError, RecursionError, MemoryError, InvalidAgent, OSError):
        return list(_lines(_parsed(read_file(file, bytes_max=SOURCE_BYTES_MAX))))
    return []


def _third_party(imports: Iterable[tuple[str, str]], own: set[str]) -> list[tuple[str, str]]:
    known = own | _STANDARD | {file.partition("/")[0].removesuffix(".py") for file in sdk_files()}
    return [(line, name) for line, name in dict(imports).items() if name not in known]


def _parsed(code: bytes) -> ast.Module:
    """Parse `code`. If this Python cannot parse all of it, parse only the import lines."""
    with suppress(SyntaxError):
        return ast.parse(code)
    imports: list[ast.stmt] = []
    for line in filter(_IMPORT.match, map(bytes.strip, code.splitlines())):
        # For a multi-line `from` import, the module name is enough.
        whole = re.sub(rb"^from (\S+) import [^(\\]*[(\\].*", rb"import \1", line[:_LINE_BYTES_MAX])
        with suppress(SyntaxError):
            imports += ast.parse(whole).body
    return ast.Module(imports, [])


def _lines(tree: ast.Module) -> Iterator[tuple[str, str]]:
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                yield from (
                    (f"import {alias.name}", alias.name.partition(".")[0]) for alias in names
                )
            case ast.ImportFrom(module=str(module), level=0, names=names):
                listed = ", ".join(alias.name for alias in names)
                yield f"from {module} import {listed}", module.partition(".")[0]


def try_imports(libraries: Path, lines: Iterable[str]) -> list[str]:
    """Run each import statement in the jail, and return the failed ones with their errors.

    Raises:
        UsageError: the libraries are too large.
    """
    from akshi_mesh.authoring.testing import JailedAgents, mock_host

    host = mock_host()
    with tempfile.TemporaryDirectory() as folder, JailedAgents(host):
        Path(folder, "agent.py").write_text(_TRY)
        shutil.copytree(libraries, Path(folder, LIBRARIES))
        try:
            refused: str = host.ask(folder, "\n".join(lines))
        except (InvalidAgent, host.Failed) as failure:
            why = failure.why if isinstance(failure, InvalidAgent) else str(failure)
            if "unreachable" in why:  # the runtime traps like this when it runs out of memory
                why = f"they need over {PYTHON_MEMORY_MB} MiB of memory"
            found = sorted(path.name.partition("-")[0] for path in libraries.glob("*.dist-info"))
            why += f" ({', '.join(found)})"
            raise _LibraryRefused(f"could not load the libraries into an agent: {why}") from failure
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

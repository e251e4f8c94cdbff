"""Resolve a tier 2 agent's requirements into its lock. uv only reads the metadata of wheels."""

import hashlib
import json
import re
import sys
import tempfile
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from uv import find_uv_bin

from akshi_mesh.authoring.environments.lock import (
    PYTHON_VERSION,
    UNRELATED_PACKAGE,
    Lock,
    LockedLibrary,
    lock_path,
    main_file,
    plain,
    read_lock,
)
from akshi_mesh.authoring.environments.survey import index_notes, require_access, survey
from akshi_mesh.authoring.locks import PYLOCK, READERS, Pin
from akshi_mesh.authoring.own_packages import OWN_NAMES
from akshi_mesh.authoring.package_index import (
    IndexUnreachable,
    NoWheel,
    PipIndex,
    bare_url,
    index_environment,
    pip_indexes,
    without_urls,
)
from akshi_mesh.authoring.requirements import (
    BY_HAND,
    PYPROJECT,
    Requirements,
    WantedLibrary,
    read_requirements,
    required_python,
    script_requirements,
)
from akshi_mesh.authoring.sources import (
    LibrarySource,
    named_indexes,
    refuse_unknown_sources,
    unchecked_lock_note,
)
from akshi_mesh.errors import UsageError
from akshi_mesh.process.installer import follow_installer
from identity.files import replace_file

# Only the pylock format has the hash of every wheel if the index lists none, as a folder does.
_COMPILE: Final = """pip compile wanted.txt pyproject.toml --constraints limits.txt
    --excludes ours.txt --output-file pylock.toml --universal --generate-hashes --no-build
    --cache-dir cache --quiet --no-python-downloads --system-certs --color never"""
_LIKE_PIP: Final = "--index-strategy=unsafe-best-match"  # the best version among all indexes
_PROOF_CHARS_MAX: Final = 600  # uv explains a conflict release by release
_GROUP: Final = re.compile(r'"([\w.-]{1,200})" in (dependency_groups|extras)')
_MISSING: Final = re.compile(
    r" ([\w.-]{1,200}) was not found|no versions of ([\w.-]{1,200})[ ,\[{]"
)
_DEPENDS: Final = re.compile(r" ([\w.-]{1,200})(?:[<=>\[]\S{1,200})? depends? on ([\w-]{1,200})")
_UNBUILT: Final = re.compile(r"Wheels are required for `([\w.-]{1,200})`")
_INDEX_FAILURES: Final = ("Failed to fetch", "error sending request", "Unauthorized", "Forbidden")


def update_lock(source: Path, on_note: Callable[[str], object] = lambda _: None) -> Lock:
    """Return the lock of the agent at `source`, after rewriting it if its requirements changed.

    Libraries keep their locked versions wherever the new requirements allow it. `on_note` is told
    when a library could be a namesake from the wrong index.

    Raises:
        UsageError: The requirements are invalid or cannot be satisfied. See also `NoWheel`.
        IndexUnreachable, CommandFailed, InvalidAgent, OSError
    """
    main = main_file(source)
    needs = read_requirements(main.parent, main)
    old = read_lock(source)
    if not needs.wanted:
        if old.libraries:
            lock_path(source).unlink()
        return Lock()
    if any(library.name == UNRELATED_PACKAGE for library in needs.wanted):
        raise _unrelated_package(needs.file, f"remove {UNRELATED_PACKAGE} from {needs.file}")
    try:
        python, made_for, without_sources = _inputs(main, needs)
        if old.made_for == made_for:
            return old
        if old.made_for == without_sources:
            locked = {library.name for library in old.libraries}
            if unchecked := locked & {named.library for named in needs.sources}:
                on_note(unchecked_lock_note(lock_path(source).name, unchecked))
            return old
        lock = replace(_resolve(needs, python, old, on_note), made_for=made_for)
    except ValueError as failure:
        raise UsageError(f"could not lock the libraries in {needs.file}: {failure}") from failure
    replace_file(lock_path(source), str(lock).encode(), mode=0o644)
    return lock


def is_lock_stale(source: Path) -> bool:
    """Return whether the agent's requirements have changed since they were locked."""
    lock = read_lock(source)
    if lock_path(source).exists() and not lock.made_for:  # a package has no requirements
        return False
    main = main_file(source)
    needs = read_requirements(main.parent, main)
    try:
        return (
            lock.made_for not in _inputs(main, needs)[1:] if needs.wanted else bool(lock.libraries)
        )
    except ValueError:  # `update_lock` explains it
        return True


def locked_sources(source: Path) -> list[LibrarySource]:
    """Return this machine's sources for the agent's lock. Call `update_lock` first."""
    main = main_file(source)
    needs = read_requirements(main.parent, main)
    if needs.wanted and needs.sources and read_lock(source).made_for == _inputs(main, needs)[1]:
        return needs.on_python(PYTHON_VERSION).sources
    return []


def _inputs(main: Path, needs: Requirements) -> tuple[SpecifierSet, str, str]:
    """Return the required Pythons, and the hash of a lock's inputs with and without the sources.

    Raises ValueError.
    """
    python = SpecifierSet(script_requirements(main).python) or required_python(main.parent)
    inputs = [
        sorted((_line(library, needs), sorted(library.hashes)) for library in listed)
        for listed in (needs.wanted, _limits(needs))
    ]
    text = f"{inputs} {python} {needs.allows_pre}"
    made_for = hashlib.sha256(f"{text}{needs.sources_text}".encode()).hexdigest()
    return python, made_for, hashlib.sha256(text.encode()).hexdigest()


def _limits(needs: Requirements) -> list[WantedLibrary]:
    """Return the project's constraints, including the pins of its own lock file."""
    return needs.constraints + [
        WantedLibrary(pin.requirement(), tuple(f"sha256:{digest}" for digest in pin.digests))
        for pin in needs.lock.pins
    ]


def _line(library: WantedLibrary, needs: Requirements) -> str:
    """Return uv's input for `library`. Raises ValueError."""

    def evaluate_group(test: re.Match[str]) -> str:  # uv accepts these only inside a pylock.toml
        is_enabled = test[2] == "dependency_groups" and test[1] in needs.lock.groups
        return 'python_version >= "3"' if is_enabled else 'python_version < "3"'

    marker = plain(_GROUP.sub(evaluate_group, str(library.requirement.marker or "")))
    return f"{library} ; {marker}\n" if marker else f"{library}\n"


def _targets(python: SpecifierSet) -> Iterator[tuple[SpecifierSet, list[str]]]:
    """Yield the Pythons and platform markers to lock for, from all of them down to this node's."""
    linux = ["sys_platform == 'linux'"]
    yield python & ">=3.11", []
    for minor in range(11, sys.version_info.minor + 1):
        yield python & f">=3.{minor}", linux
    yield python & f"==3.{sys.version_info.minor}.*", linux
    yield python & f"~={PYTHON_VERSION}", linux


def _resolve(
    needs: Requirements, python: SpecifierSet, old: Lock, on_note: Callable[[str], object]
) -> Lock:
    if PYTHON_VERSION not in python:
        raise NoWheel(
            f"the project needs Python {python}, but the node runs on {PYTHON_VERSION}",
            hint="change `requires-python`, or install the node with a matching Python",
        )
    environment = index_environment()
    indexes = pip_indexes(environment)
    named = named_indexes(needs.sources, indexes)
    while True:
        lock = _compile(needs, python, old, environment)
        # uv applies a source only to a direct requirement. So if another library needs one that
        # has a source, require that one directly, and resolve again.
        indirect = named.keys() - {library.name for library in needs.wanted}
        added = [
            WantedLibrary(Requirement(f"{lib.name} ; {lib.marker}" if lib.marker else lib.name))
            for lib in lock.libraries
            if lib.name in indirect
        ]
        if not added:
            break
        needs = replace(needs, wanted=needs.wanted + added)
    resolved = {library.name for library in lock.libraries}
    ignored = refuse_unknown_sources(needs.sources, resolved, needs.file, environment)
    tied = named_indexes(needs.on_python(PYTHON_VERSION).sources, indexes) if named else {}
    for note in (*ignored, *index_notes(resolved - tied.keys(), environment)):
        on_note(note)
    return lock


def _compile(
    needs: Requirements, python: SpecifierSet, old: Lock, environment: Mapping[str, str]
) -> Lock:
    indexes = pip_indexes(environment)
    named = named_indexes(needs.sources, indexes)
    argv = [find_uv_bin(), *_COMPILE.split(), "--python", sys.executable, "--python-version=3.11"]
    if "PIP_NO_INDEX" in environment and not named:
        argv.append("--no-index")
    if needs.allows_pre:
        argv.append("--prerelease=allow")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        _write_inputs(folder, needs, old, named)
        # `environments` works only in a pyproject.toml, which --no-config would disable. These
        # variables hide the user's settings, and the workspace table hides any parent project.
        variables = {**environment, "XDG_CONFIG_HOME": name, "UV_NO_SYSTEM_CONFIG": "1"}
        variables |= _credentials(indexes)
        if "PIP_NO_INDEX" in environment and named:
            # --no-index would also disable a source's folder of wheels, so use an empty index.
            (folder / "empty").mkdir()
            variables["UV_DEFAULT_INDEX"] = (folder / "empty").as_uri()
            variables.pop("UV_INDEX", None)
        run = partial(follow_installer, "uv", folder=folder, environment=variables)
        for supported, platform in _targets(python):
            bounds = [f"python_full_version {end.operator} '{end.version}'" for end in supported]
            marker = json.dumps(" and ".join(bounds + platform))
            settings = f"[tool.uv]\nenvironments = [{marker}]\n[tool.uv.workspace]\n"
            (folder / PYPROJECT).write_text(settings + _project(needs, indexes))
            errors = run([*argv, _LIKE_PIP])
            if errors is None:
                pins = READERS[PYLOCK](tomllib.loads((folder / PYLOCK).read_text())).pins
                return Lock(tuple(_locked(pin, needs) for pin in pins), str(supported))
            _check_index(errors, needs)
        mentioned = named.keys() & re.findall(r"[\w-]+", errors or "")
        require_access(survey(((library, named[library]) for library in mentioned), environment))
        if not mentioned:  # otherwise, another index's denial is not the cause
            _check_index(run(argv) or "", needs)  # with pip's strategy, uv hides a denied access
    raise _explain(without_urls(errors or ""), needs)


def _check_index(errors: str, needs: Requirements) -> None:
    if any(sign in errors for sign in _INDEX_FAILURES):
        raise IndexUnreachable(", ".join(library.name for library in needs.wanted), errors)


def _project(needs: Requirements, indexes: list[PipIndex]) -> str:
    """Return the TOML tables that tie libraries to their indexes. Raises ValueError.

    uv never sees the project's own file, and all URLs here are pip's.
    """
    sources: dict[str, list[str]] = {}
    tables: dict[int, str] = {}
    for source in needs.sources:
        if index := source.among(indexes):
            number = indexes.index(index)
            marker = f", marker = {json.dumps(plain(str(source.marker)))}" if source.marker else ""
            sources.setdefault(source.library, []).append(f'{{index = "pip{number}"{marker}}}')
            url = json.dumps(bare_url(index.url), ensure_ascii=False)
            kind = "flat" if index.is_flat else "simple"
            tables[number] = (
                f'name = "pip{number}"\nurl = {url}\nformat = "{kind}"\nexplicit = true'
            )
    wanted = [_line(library, needs).strip() for library in needs.wanted if library.name in sources]
    lines = [
        '[project]\nname = "akshi-agent-libraries"\nversion = "0"',
        f"dependencies = {json.dumps(wanted)}",
        "[tool.uv.sources]",
        *(f"{library} = [{', '.join(choices)}]" for library, choices in sources.items()),
        *(f"[[tool.uv.index]]\n{table}" for table in tables.values()),
    ]
    return "\n".join(lines)


def _credentials(indexes: list[PipIndex]) -> dict[str, str]:
    """Return the variables that give uv the credentials for the indexes of `_project`."""
    variables = {}
    for number, index in enumerate(indexes):
        user, _, password = index.credentials.partition(":")
        for kind, value in (("USERNAME", user), ("PASSWORD", password)):
            if value:
                variables[f"UV_INDEX_PIP{number}_{kind}"] = unquote(value)
    return variables


def _write_inputs(
    folder: Path, needs: Requirements, old: Lock, named: Mapping[str, PipIndex]
) -> None:
    limits = "".join(_line(library, needs) for library in _limits(needs))
    (folder / "limits.txt").write_text(f"{limits}{UNRELATED_PACKAGE}<0")
    unnamed = (library for library in needs.wanted if library.name not in named)
    (folder / "wanted.txt").write_text("".join(_line(library, needs) for library in unnamed))
    (folder / "ours.txt").write_text("\n".join(OWN_NAMES))
    # uv prefers the versions that are already in its output file.
    pins = ",".join(f'{{name="{lib.name}", version="{lib.version}"}}' for lib in old.libraries)
    (folder / PYLOCK).write_text(f'lock-version = "1.0"\ncreated-by = "uv"\npackages = [{pins}]')


def _locked(pin: Pin, needs: Requirements) -> LockedLibrary:
    """Convert one of uv's pins. If the project lists the library's hashes, accept only those."""
    if not pin.version or any(own.name == pin.name and not own.version for own in needs.lock.pins):
        raise UsageError(f"{pin.name} does not come from a package index", hint=BY_HAND)
    declared = [
        digest.lower().removeprefix("sha256:")
        for own in (*needs.wanted, *_limits(needs))
        if own.name == pin.name and pin.version in own.requirement.specifier
        for digest in own.hashes
    ]
    hashes = tuple(declared or pin.digests)
    is_universal = not pin.marker or str(pin.marker) == 'python_full_version >= "3.11"'
    marker = "" if is_universal else str(pin.marker)
    return LockedLibrary(pin.name, str(pin.version), marker, hashes)


def _unrelated_package(needed_by: str, remedy: str) -> UsageError:
    why = f"{needed_by} requires the package {UNRELATED_PACKAGE}, which is unrelated to Akshi mesh"
    return UsageError(why, hint=f"{remedy}; every agent already has the SDK")


def _explain(errors: str, needs: Requirements) -> UsageError:
    """Translate uv's error output."""
    dependencies = _DEPENDS.findall(errors)
    for parent, name in dependencies:
        if name == UNRELATED_PACKAGE:
            return _unrelated_package(parent, f"use a library other than {parent}")
    if missing := _MISSING.search(errors):
        hint = f"check its spelling in {needs.file}, and the index in `pip config list`"
        return UsageError(
            f"could not find {missing[1] or missing[2]} in the package index", hint=hint
        )
    # If uv could read a library's dependencies, then some of its releases do have a wheel.
    for name in _UNBUILT.findall(errors):
        if name not in dict(dependencies):
            wanted = next((str(lib) for lib in needs.wanted if lib.name == name), name)
            return NoWheel(
                f"{wanted} has no wheel for Python {PYTHON_VERSION}, and a build would run its "
                "code outside the jail",
                hint="require another version or, if you trust it, run "
                f"`pip wheel --wheel-dir ~/wheels '{wanted}'` and set PIP_FIND_LINKS=~/wheels",
            )
    # uv's own advice is about options that our commands do not have.
    why = errors.partition(" hint: ")[0].partition(" URL dependencies must")[0]
    why = why.split(" cause: Because ")[-1].removeprefix("error: ").replace(" cause:", ":")
    if len(why) > _PROOF_CHARS_MAX:
        why = why.rpartition("And because ")[2][:_PROOF_CHARS_MAX]
    why = why.replace("we can conclude that", "so").replace("And because", "Also,")
    hint = f"change or remove these requirements in {needs.file}"
    if needs.lock.file:
        hint += f", or update {needs.lock.file}"
    kind = NoWheel if " Python" in why or "has no wheels" in why else UsageError
    return kind(f"could not lock the libraries for Python {PYTHON_VERSION}: {why}", hint=hint)

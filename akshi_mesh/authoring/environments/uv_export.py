"""Export the libraries of one project or script from uv's lock, and tell whether they are current.

A uv lock is a graph that covers a whole workspace, with all of its groups and extras, and only uv
can flatten it. Most uv commands are unsafe on a stranger's project, though: `uv lock --no-build`
runs its build backend and contacts its index, and `uv export --locked` runs its `.venv/bin/python`.
So uv only runs `export --frozen --offline --no-config`, on a copy of the lock in an empty folder.

`--frozen` does not notice that the project has changed. The lock records the requirements that it
was made for, so we compare those ourselves. uv rewrites markers, which are therefore compared by
their value on a range of machines, and not by their text.
"""

import json
import sys
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import product
from pathlib import Path
from typing import Final
from urllib.parse import parse_qs, urlsplit

import tomli
from packaging.markers import Marker
from packaging.pylock import PylockValidationError
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from uv import find_uv_bin

from akshi_mesh.authoring.environments.lock import PYTHON_VERSION
from akshi_mesh.authoring.environments.uv_project import EXCLUDE_NEWER, OverrideScope, UvProject
from akshi_mesh.authoring.locks import PYLOCK, READERS, UV_LOCK, Pin
from akshi_mesh.authoring.own_packages import OWN_NAMES, is_ours
from akshi_mesh.authoring.package_index import bare_url
from akshi_mesh.authoring.requirements import PYPROJECT, Requirements, Table, read_text, table
from akshi_mesh.process.installer import follow_installer

_EXPORT: Final = """export --frozen --offline --no-config --no-cache --no-python-downloads --quiet
    --format pylock.toml --output-file pylock.toml"""
_TIMEOUT_S: Final = 60.0  # it takes milliseconds
_PATHS: Final = ("editable", "directory", "path", "virtual")
_PLATFORMS: Final = (
    {"sys_platform": "linux", "platform_system": "Linux", "os_name": "posix"},
    {"sys_platform": "darwin", "platform_system": "Darwin", "os_name": "posix"},
    {"sys_platform": "win32", "platform_system": "Windows", "os_name": "nt"},
)
_MACHINES: Final = [{"extra": ""}] + [
    platform
    | {"platform_machine": cpu, "extra": ""}
    | {"python_version": f"3.{minor}", "python_full_version": f"3.{minor}.0"}
    for platform, cpu, minor in product(_PLATFORMS, ("x86_64", "aarch64", "arm64"), range(11, 17))
]


@dataclass(frozen=True, slots=True)
class UvExport:
    """What a project's main dependencies reach in uv's lock, which supports the Pythons `python`.

    `staleness` completes the sentence "uv.lock …", and is empty if the lock is current.
    """

    pins: tuple[Pin, ...]
    python: SpecifierSet
    staleness: str


def export(project: UvProject, needs: Requirements) -> UvExport | None:
    """Return None if uv cannot export the project from its lock. Raises CommandFailed, OSError."""
    if not project.lock_file:
        return None
    with suppress(ValueError, LookupError, TypeError, AttributeError, PylockValidationError):
        python = SpecifierSet(project.lock["requires-python"])
        staleness = _staleness(project, needs, python)
        pins = READERS[PYLOCK](_run_uv(project)).pins
        return UvExport(tuple(_located(pin, project) for pin in pins), python, staleness)
    return None


def _run_uv(project: UvProject) -> Table:
    """Return the export as a parsed pylock.toml. Raises ValueError if uv fails."""
    argv = [find_uv_bin(), *_EXPORT.split(), "--python", sys.executable]
    argv += [f"--prune={name}" for name in OWN_NAMES]
    lock = read_text(project.root / project.lock_file)
    if project.lock_file == UV_LOCK:
        package = canonicalize_name(project.package, validate=True)
        argv += ["--no-default-groups", "--no-emit-project", f"--package={package}"]
        # The workspace table hides any project above the temporary folder.
        stub = f'[project]\nname = {json.dumps(package)}\nversion = "0"\n[tool.uv.workspace]\n'
        files = {PYPROJECT: stub, UV_LOCK: lock}
    else:
        argv.append("--script=agent.py")
        files = {"agent.py": "# /// script\n# ///\n", "agent.py.lock": lock}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for file, text in files.items():
            (folder / file).write_text(text, encoding="utf-8")
        errors = follow_installer("uv", argv, folder=folder, environment={}, timeout_s=_TIMEOUT_S)
        if errors is not None:
            raise ValueError(errors)
        return tomli.loads((folder / PYLOCK).read_text(encoding="utf-8"))


def _entries(project: UvProject, name: str) -> list[Table]:
    return [entry for entry in project.lock.get("package", []) if entry["name"] == name]


def _located(pin: Pin, project: UvProject) -> Pin:
    """Add the location and version of a library that does not come from an index."""
    if pin.version:
        return pin
    (entry, *_) = (e for e in _entries(project, pin.name) if "registry" not in e["source"])
    source = entry["source"]
    if "git" in source:  # URL?subdirectory=…&rev=…#COMMIT
        url = urlsplit(source["git"])
        location = f"git+{url.scheme}://{url.netloc}{url.path}@{url.fragment}"
        subdirectory = parse_qs(url.query).get("subdirectory", [""])[0]
    else:
        paths = (str(project.root.absolute() / source[kind]) for kind in _PATHS if kind in source)
        location = source.get("url") or next(paths, "")
        subdirectory = source.get("subdirectory", "")
    if subdirectory:
        location += f"#subdirectory={subdirectory}"
    return replace(pin, location=location, built_version=entry.get("version"))


def _staleness(project: UvProject, needs: Requirements, python: SpecifierSet) -> str:
    """Raises a built-in exception if the lock is malformed, or does not have the project."""
    manifest = table(project.lock, "manifest")
    recorded = manifest.get("requirements", [])
    if project.lock_file == UV_LOCK:
        (own,) = _entries(project, canonicalize_name(project.package))
        recorded = table(own, "metadata").get("requires-dist", [])
    platforms = project.lock.get("supported-markers", [])
    if PYTHON_VERSION not in python:
        return f"is for Python {python}, but the node runs on {PYTHON_VERSION}"
    if platforms and not any(Marker(marker).evaluate() for marker in platforms):
        return "does not cover this platform"
    # uv records no version for a requirement that has a path or URL.
    foreign = {library.name for library in needs.foreign}
    settings = project.settings
    overrides = _by_scope(manifest.get("overrides", []))
    pairs = [
        (recorded, needs.wanted),
        (_without_links(manifest.get("constraints", []), project), settings.constraints),
        (_without_links(overrides.pop(None, []), project), settings.overrides),
    ]
    for scope in filter(None, {*overrides, *settings.scoped_overrides}):
        pairs.append((overrides.get(scope, []), settings.scoped_overrides.get(scope, [])))
    for entries, declared in pairs:
        locked = _by_machine(map(_requirement, entries), foreign, python)
        wanted = _by_machine((library.requirement for library in declared), foreign, python)
        if locked != wanted:
            return "is out of date"
    is_current = _has_same_sources(project, needs, recorded) and _has_same_cutoff(project)
    return "" if is_current else "is out of date"


def _by_scope(overrides: list[Table]) -> dict[OverrideScope | None, list[Table]]:
    """Group the overrides that a lock records. Those that apply to every library are under None."""
    found: dict[OverrideScope | None, list[Table]] = {}
    for entry in overrides:
        if "package" in entry:
            scope = OverrideScope.parse(entry["package"])
            found.setdefault(scope, []).extend(entry["dependencies"])
        else:
            found.setdefault(None, []).append(entry)
    return found


def _without_links(entries: list[Table], project: UvProject) -> list[Table]:
    """Leave out the recorded entries for `UvSettings.links`, whose wheels are checked instead."""
    linked = {canonicalize_name(link.name) for link in project.settings.links}
    return [e for e in entries if not (e["name"] in linked and e.keys() & {"git", "url", *_PATHS})]


def _requirement(entry: Table) -> Requirement:
    extras = ",".join(entry.get("extras", []))
    marker = f" ; {entry['marker']}" if "marker" in entry else ""
    return Requirement(f"{entry['name']}[{extras}]{entry.get('specifier', '')}{marker}")


def _by_machine(
    requirements: Iterable[Requirement], foreign: set[str], python: SpecifierSet
) -> set[object]:
    """Return a value that is equal for two lists of requirements if they have the same effect."""
    machines = [m for m in _MACHINES if m.get("python_full_version", PYTHON_VERSION) in python]
    found: set[object] = set()
    for requirement in requirements:
        name = canonicalize_name(requirement.name)
        extras = frozenset(map(canonicalize_name, requirement.extras))
        versions = None if name in foreign else requirement.specifier
        for number, machine in enumerate([] if is_ours(name) else machines):
            if not requirement.marker or requirement.marker.evaluate(machine):
                found.add((number, name, extras, versions))
    return found


def _has_same_sources(project: UvProject, needs: Requirements, recorded: list[Table]) -> bool:
    """Return whether the libraries are locked from the places that the project now names."""
    foreign = {library.name for library in needs.foreign}
    wanted = {library.name for library in needs.wanted}
    linked = {entry["name"] for entry in recorded if entry.keys() & {"git", "url", *_PATHS}}
    if linked & wanted != foreign & wanted:
        return False
    for source in needs.sources:
        urls = {e["source"].get("registry", "") for e in _entries(project, source.library)}
        is_checked = source.library in wanted and source.url.startswith("http") and urls
        if is_checked and source.url not in map(bare_url, urls):
            return False
    return True


def _has_same_cutoff(project: UvProject) -> bool:
    """Return whether the lock was made with the project's `exclude-newer`, if it has one."""
    declared = project.settings.exclude_newer
    options = table(project.lock, "options")
    if not declared or EXCLUDE_NEWER not in options:
        return not declared
    try:
        cutoff = datetime.fromisoformat(declared)
    except ValueError:  # a duration, such as "7 days"
        return "exclude-newer-span" in options
    locked = datetime.fromisoformat(options[EXCLUDE_NEWER])
    # uv records a date as the end of that day, in the time zone of whoever ran it.
    tolerance = timedelta(seconds=1) if cutoff.tzinfo else timedelta(hours=36)
    return abs(locked - cutoff.replace(tzinfo=cutoff.tzinfo or locked.tzinfo)) <= tolerance

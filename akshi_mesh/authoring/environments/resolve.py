"""Resolve a tier 2 agent's requirements into its lock. uv only reads the metadata of wheels."""

import hashlib
import re
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Final

from packaging.specifiers import SpecifierSet
from packaging.version import Version
from uv import find_uv_bin

from akshi_mesh.authoring.environments.index import (
    IndexUnreachable,
    NoWheel,
    index_environment,
    without_urls,
)
from akshi_mesh.authoring.environments.lock import (
    UNRELATED_PACKAGE,
    Lock,
    LockedLibrary,
    lock_path,
    main_file,
    plain,
    read_lock,
)
from akshi_mesh.authoring.own_packages import OWN_NAMES
from akshi_mesh.authoring.requirements import (
    BY_HAND,
    Requirements,
    WantedLibrary,
    read_requirements,
    required_python,
    script_requirements,
)
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.process.installer import follow_installer
from identity.files import replace_file

# "unsafe-best-match" is how pip, which installs the lock, chooses among several indexes.
_COMPILE: Final = """pip compile wanted.txt --constraints limits.txt --excludes ours.txt
    --output-file pins.txt --universal --generate-hashes --no-build --no-config --cache-dir cache
    --no-python-downloads --system-certs --index-strategy unsafe-best-match --no-header
    --annotation-style line --color never --quiet"""
_GROUP: Final = re.compile(r'"([\w.-]{1,200})" in (dependency_groups|extras)')
_MISSING: Final = re.compile(r" ([\w.-]{1,200})(?:\[[\w,.-]{1,200}\])? was not found in the ")
_UNBUILT: Final = re.compile(r"Wheels are required for `([\w.-]{1,200})`")
_INDEX_FAILURES: Final = ("Failed to fetch", "error sending request", "Unauthorized", "Forbidden")


def update_lock(source: Path) -> Lock:
    """Return the lock of the agent at `source`, after rewriting it if its requirements changed.

    Libraries keep their locked versions wherever the new requirements allow it.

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
        python = SpecifierSet(script_requirements(main).python) or required_python(main.parent)
        inputs = [
            sorted((_line(library, needs), sorted(library.hashes)) for library in listed)
            for listed in (needs.wanted, _limits(needs))
        ]
        made_for = hashlib.sha256(f"{inputs} {python} {needs.allows_pre}".encode()).hexdigest()
        if made_for == old.made_for:
            return old
        lock = replace(_resolve(needs, python, old), made_for=made_for)
    except ValueError as failure:
        raise UsageError(f"could not lock the libraries in {needs.file}: {failure}") from failure
    replace_file(lock_path(source), str(lock).encode(), mode=0o644)
    return lock


def _limits(needs: Requirements) -> list[WantedLibrary]:
    """Return the project's constraints, including the pins of its own lock file."""
    return needs.constraints + [
        WantedLibrary(pin.requirement(), tuple(f"sha256:{digest}" for digest in pin.digests))
        for pin in needs.lock.pins
    ]


def _line(library: WantedLibrary, needs: Requirements, *conditions: str) -> str:
    """Return uv's input for `library`, which applies only where the markers `conditions` hold."""

    def evaluate_group(test: re.Match[str]) -> str:  # uv accepts these only inside a pylock.toml
        is_enabled = test[2] == "dependency_groups" and test[1] in needs.lock.groups
        return 'python_version >= "3"' if is_enabled else 'python_version < "3"'

    own = _GROUP.sub(evaluate_group, str(library.requirement.marker or ""))
    marker = " and ".join(f"({plain(text)})" for text in (own, *conditions) if text)
    return f"{library} ; {marker}\n" if marker else f"{library}\n"


def _resolve(needs: Requirements, python: SpecifierSet, old: Lock) -> Lock:
    """Lock for as many Pythons as the libraries support, and at least for this one on Linux."""
    current = sys.version_info.minor
    attempts = [(f">=3.{minor}", "") for minor in range(11, current + 1)]
    attempts.append((f"==3.{current}.*", 'sys_platform == "linux"'))
    environment = index_environment()
    argv = [find_uv_bin(), *_COMPILE.split(), "--python", sys.executable, "--python-version=3.11"]
    if "PIP_NO_INDEX" in environment:
        argv.append("--no-index")
    if needs.allows_pre:
        argv.append("--prerelease=allow")
    if ".".join(map(str, sys.version_info[:3])) not in python:
        del attempts[1:]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "ours.txt").write_text("\n".join(OWN_NAMES))
        (folder / "limits.txt").write_text("".join(_line(lib, needs) for lib in _limits(needs)))
        (folder / "pins.txt").write_text(str(old))  # uv prefers the versions in its output file
        for versions, platform in attempts:
            supported = python & versions
            bounds = [f'python_full_version {end.operator} "{end.version}"' for end in supported]
            lines = (_line(library, needs, platform, *bounds) for library in needs.wanted)
            (folder / "wanted.txt").write_text("".join(lines))
            errors = follow_installer("uv", argv, folder=folder, environment=environment)
            if errors is None:
                return Lock(_read_pins((folder / "pins.txt").read_text(), needs), str(supported))
            refusal = _explain(without_urls(errors), needs)
            if isinstance(refusal, IndexUnreachable):
                break
    raise refusal


def _read_pins(output: str, needs: Requirements) -> tuple[LockedLibrary, ...]:
    """Parse uv's output. Where the project lists a library's hashes, accept only those."""
    libraries = []
    declared = [library for library in (*needs.wanted, *_limits(needs)) if library.hashes]
    for line in output.replace("\\\n", " ").replace("\n    #", " #").splitlines():
        pin, _, origin = line.partition("#")
        if pin.startswith(f"{UNRELATED_PACKAGE}=="):
            parent = origin.removeprefix(" via ")
            raise _unrelated_package(parent, f"use a version of {parent} that does not need it")
        if not pin.strip():
            continue
        library = LockedLibrary.parse(pin)
        if any(own.name == library.name and not own.version for own in needs.lock.pins):
            why = f"{library.name} does not come from a package index"
            raise UsageError(f"{needs.lock.file}: {why}", hint=BY_HAND)
        for own in declared:
            if own.name == library.name and Version(library.version) in own.requirement.specifier:
                hashes = (item.partition(":") for item in own.hashes)
                digests = tuple(digest.lower() for kind, _, digest in hashes if kind == "sha256")
                library = replace(library, hashes=digests)
                break
        libraries.append(library)
    return tuple(libraries)


def _unrelated_package(needed_by: str, remedy: str) -> UsageError:
    why = f"{needed_by} requires the package {UNRELATED_PACKAGE}, which is unrelated to Akshi mesh"
    return UsageError(why, hint=f"{remedy}; every agent already has the SDK")


def _explain(errors: str, needs: Requirements) -> OperatorError:
    """Translate uv's error output."""
    if any(sign in errors for sign in _INDEX_FAILURES):
        return IndexUnreachable(", ".join(library.name for library in needs.wanted), errors)
    if missing := _MISSING.search(errors):
        hint = f"check its spelling in {needs.file}, and the index in `pip config list`"
        return UsageError(f"could not find {missing[1]} in the package index", hint=hint)
    if unbuilt := _UNBUILT.search(errors):
        return NoWheel(
            f"{unbuilt[1]} has no wheel, and a build would run its code outside the jail",
            hint=f"if you trust it, run `pip wheel --wheel-dir ~/wheels {unbuilt[1]}`, and set "
            "PIP_FIND_LINKS=~/wheels",
        )
    # uv's own advice is about options that our commands do not have.
    why = errors.partition(" hint: ")[0].partition(" URL dependencies must")[0]
    why = why.removeprefix("error: ").replace(" cause:", ":")[:1000]
    hint = f"change or remove these requirements in {needs.file}"
    if needs.lock.file:
        hint += f", or update {needs.lock.file}"
    kind = NoWheel if "requires Python" in why or "has no wheels" in why else UsageError
    return kind(f"could not lock the libraries: {why}", hint=hint)

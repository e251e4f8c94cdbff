"""Find the libraries that a new lock has in an old version only because a wheel is missing.

Without builds, uv backtracks until every dependency has a wheel, and reports nothing. For example,
each recent num2words needs docopt, which has none, so uv settles on a release that is years old.

Resolving with builds for comparison would run the libraries' code. So these probes read only
listings and the metadata of wheels:

1. One run without dependencies gives the newest allowed wheel of each locked library.
2. Each library that is behind is resolved alone at that version, and then with the project at any
   newer one. If a dependency has no wheel, uv names it. uv says the same of a release for a newer
   Python, so pip confirms the source release.
3. The project is resolved without those dependencies. A library that moves forward was forced back.
   One that stays is held by something else, such as another library's upper bound.
"""

import re
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.version import InvalidVersion, Version

from akshi_mesh.authoring.confined_pip import pip_command
from akshi_mesh.authoring.environments.compile import (
    UNBUILT,
    SourceOnly,
    UvCompiler,
    requirement_line,
)
from akshi_mesh.authoring.environments.install import libraries_here
from akshi_mesh.authoring.environments.lock import Lock
from akshi_mesh.authoring.environments.wheels import OwnWheels
from akshi_mesh.authoring.package_index import NoWheel, pip_indexes, restricting, without_urls
from akshi_mesh.authoring.sources import named_indexes
from akshi_mesh.process.installer import follow_installer

_UNUSABLE: Final = re.compile(r" ([\w.-]{1,200})([<=>][^ ]{1,200}) ha(?:s|ve) no usable wheels")
_LISTED: Final = "Available versions: "
_ROUNDS_MAX: Final = 8  # uv names only the first dependency without a wheel
Versions = dict[str, Version]


def refuse_downgrades(
    lock: Lock, compiler: UvCompiler, wheels: OwnWheels, on_note: Callable[[str], object]
) -> None:
    """Raise NoWheel if a dependency without a wheel has forced back a library of a new `lock`.

    A version that the project or the previous lock has chosen is accepted. `on_note` is told of a
    library whose own newest release has no wheel.
    """
    pinned = ((pin.name, str(pin.version)) for pin in compiler.needs.lock.pins)
    chosen = {*compiler.preferred, *pinned}
    locked = {
        library.name: Version(library.version)
        for library in libraries_here(lock)
        if (library.name, library.version) not in chosen and library.name not in wheels.libraries
    }
    if not locked:
        return
    lines = [line for name in locked for line in (name, *_declared(compiler, name))]
    newest = _versions(compiler, lines, "--no-deps")
    if isinstance(newest, str):
        on_note(f"could not check whether a missing wheel holds a library back: {newest[-300:]}")
        return
    behind = [name for name, version in locked.items() if newest.get(name, version) > version]
    project = [requirement_line(library, compiler.needs) for library in compiler.needs.wanted]
    causes = {
        name: _unbuilt_dependencies(
            compiler, name, [f"{name}=={newest[name]}", *_declared(compiler, name)]
        )
        | _unbuilt_dependencies(compiler, name, [f"{name}>{locked[name].public}", *project])
        for name in behind
    }
    _refuse_forced(compiler, wheels, locked, causes)
    for name, version in locked.items():
        if release := _unbuilt_release(compiler, name, newest.get(name, version)):
            on_note(
                f"{name} {version} is locked, because its newest release, {release}, has no wheel "
                f"for this machine; to use that release: {wheels.remedy(f'{name}=={release}')}"
            )


def build_hint(failure: SourceOnly, compiler: UvCompiler, wheels: OwnWheels) -> str:
    """Return the hint for a project that cannot be resolved at all without a build."""
    pins = [f"{name}=={new}" for name, new in _unbuilt_versions(compiler, failure.errors).items()]
    return f"require another version or, {wheels.remedy(*pins or [failure.requirement])}"


def _unbuilt_versions(compiler: UvCompiler, errors: str) -> Versions:
    """Return the source releases that uv could not use, according to its `errors`."""
    found = {}
    for name in UNBUILT.findall(errors):
        ranges = []
        for library, text in _UNUSABLE.findall(errors):
            with suppress(InvalidSpecifier):
                ranges += [SpecifierSet(text)] if library == name else []
        releases = _source_releases(compiler, name)
        usable = [new for limit in ranges or [SpecifierSet()] for new in limit.filter(releases)]
        if usable:
            found[name] = max(usable)
    return found


def _refuse_forced(
    compiler: UvCompiler, wheels: OwnWheels, locked: Versions, causes: Mapping[str, Versions]
) -> None:
    excludes = sorted({name for unbuilt in causes.values() for name in unbuilt})
    if not excludes:
        return
    lines = [requirement_line(library, compiler.needs) for library in compiler.needs.wanted]
    pins = compiler.for_this_machine(lines, excludes=excludes, preferred=compiler.preferred)
    if isinstance(pins, str):
        return
    forced = {
        pin.name: pin.version
        for pin in pins
        if causes.get(pin.name) and pin.version and pin.version > locked[pin.name]
    }
    if not forced:
        return
    unbuilt = {name: version for library in forced for name, version in causes[library].items()}
    losses = (f"{name} {locked[name]} instead of {version}" for name, version in forced.items())
    needed = " or ".join(f"{name} {version}" for name, version in unbuilt.items())
    remedy = wheels.remedy(*(f"{name}=={version}" for name, version in unbuilt.items()))
    old = " and ".join(f"{name}=={locked[name]}" for name in forced)
    raise NoWheel(
        f"the agent would get {' and '.join(losses)}, because the package index has no wheel of "
        f"the dependency {needed}",
        hint=f"{remedy}; or, to accept the old version, require {old} in {compiler.needs.file}",
    )


def _unbuilt_dependencies(compiler: UvCompiler, name: str, lines: list[str]) -> Versions:
    """Return what the library `name` needs, if only missing wheels prevent resolving `lines`."""
    found: Versions = {}
    for _ in range(_ROUNDS_MAX):
        result = compiler.for_this_machine(lines, excludes=list(found))
        if not isinstance(result, str):
            break
        unbuilt = _unbuilt_versions(compiler, without_urls(result))
        unbuilt.pop(name, None)  # its own source release is no dependency
        if not unbuilt.keys() - found.keys():
            return {}
        found |= unbuilt
    return found


def _unbuilt_release(compiler: UvCompiler, name: str, newest_wheel: Version) -> Version | None:
    lines = [f"{name}>{newest_wheel.public}", *_declared(compiler, name)]
    result = _versions(compiler, lines, "--no-deps")
    release = _unbuilt_versions(compiler, result).get(name) if isinstance(result, str) else None
    return release if release and release > newest_wheel else None


def _declared(compiler: UvCompiler, name: str) -> list[str]:
    """Return the project's requirements of one library, with their extras and bounds."""
    needs = compiler.needs
    return [requirement_line(library, needs) for library in needs.wanted if library.name == name]


def _versions(compiler: UvCompiler, lines: list[str], *flags: str) -> Versions | str:
    result = compiler.for_this_machine(lines, *flags)
    if isinstance(result, str):
        return without_urls(result)
    return {pin.name: pin.version for pin in result if pin.version}


def _source_releases(compiler: UvCompiler, name: str) -> list[Version]:
    """Return the versions of a library that have a source release for this Python."""
    found = []

    def on_line(line: str) -> None:
        if line.startswith(_LISTED):
            for text in line.removeprefix(_LISTED).split(", "):
                with suppress(InvalidVersion):
                    found.append(Version(text))

    named = named_indexes(compiler.needs.sources, pip_indexes(compiler.environment))
    options = ["--no-binary=:all:", *(["--pre"] if compiler.needs.allows_pre else [])]
    with tempfile.TemporaryDirectory() as folder:
        follow_installer(
            "pip",
            [*pip_command("index", into=None, prelude=""), *options, "versions", "--", name],
            folder=Path(folder),
            environment={**compiler.environment, **restricting(named)},
            on_line=on_line,
        )
    return found

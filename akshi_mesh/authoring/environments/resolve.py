"""Make a tier 2 agent's lock from its requirements, or from the project's own lock.

If uv's lock is current, its export becomes our lock, and no index is asked. Otherwise we resolve.
An outdated uv lock then only states preferences, as it does for uv, so that a new requirement can
move a version. Any other lock file is a set of constraints.
"""

import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from packaging.version import Version

from akshi_mesh.authoring.confined_pip import pip
from akshi_mesh.authoring.environments.compile import (
    SourceOnly,
    UvCompiler,
    limits_of,
    requirement_line,
    unrelated_package,
)
from akshi_mesh.authoring.environments.downgrades import build_hint, refuse_downgrades
from akshi_mesh.authoring.environments.inputs import LockInputs, named_pylocks, with_lock
from akshi_mesh.authoring.environments.install import libraries_here
from akshi_mesh.authoring.environments.lock import (
    PYTHON_VERSION,
    UNRELATED_PACKAGE,
    Lock,
    LockedLibrary,
    lock_path,
    main_file,
    read_lock,
)
from akshi_mesh.authoring.environments.origins import require_origins
from akshi_mesh.authoring.environments.survey import index_notes
from akshi_mesh.authoring.environments.this_machine import applies_here, merge, without_wheel_here
from akshi_mesh.authoring.environments.uv_export import UvExport, export
from akshi_mesh.authoring.foreign import ForeignLibrary
from akshi_mesh.authoring.locks import READERS, UV_LOCK, LockFile, Pin
from akshi_mesh.authoring.package_index import NoWheel, bare_url, index_environment, pip_indexes
from akshi_mesh.authoring.requirements import BY_HAND, PYPROJECT, Requirements, read_lock_file
from akshi_mesh.authoring.sources import (
    AS_EXTRA,
    LibrarySource,
    is_trusted,
    named_indexes,
    refuse_unknown_sources,
    without_index_check,
)
from akshi_mesh.errors import UsageError
from identity.files import replace_file
from sandbox.errors import InvalidAgent

OnNote = Callable[[str], object]


def update_lock(source: Path, on_note: OnNote = lambda _: None) -> Lock:
    """Return the lock of the agent at `source`, after rewriting it if its inputs have changed.

    Libraries keep their locked versions wherever the new requirements allow it. `on_note` is told
    of each difference from what uv would install, and when a library could be a namesake.

    Raises:
        UsageError: The requirements are invalid or cannot be satisfied. See also `NoWheel`.
        IndexUnreachable, CommandFailed, InvalidAgent, OSError
    """
    try:
        return _update_lock(source, on_note)
    except ValueError as failure:
        name = main_file(source).name
        raise UsageError(f"could not lock the libraries of {name}: {failure}") from failure


def is_lock_stale(source: Path) -> bool:
    """Return whether the agent's requirements have changed since they were locked."""
    lock = read_lock(source)
    if lock_path(source).exists() and not lock.made_for:  # a package has no requirements
        return False
    try:
        inputs = LockInputs.read(source)
    except ValueError:  # `update_lock` explains it
        return True
    return not inputs.match(lock) if inputs.needs.wanted else bool(lock.libraries)


def locked_sources(source: Path) -> list[LibrarySource]:
    """Return this machine's sources for the agent's lock. Call `update_lock` first."""
    inputs = LockInputs.read(source)
    needs = inputs.needs
    if needs.wanted and needs.sources and inputs.has_used_sources(read_lock(source)):
        return needs.on_python(PYTHON_VERSION).sources
    return []


def _update_lock(source: Path, on_note: OnNote) -> Lock:
    inputs = LockInputs.read(source)
    needs = inputs.needs
    old = read_lock(source)
    for note in needs.notes:
        on_note(note)
    if not needs.wanted:
        if old.libraries:
            lock_path(source).unlink()
        return Lock()
    if any(library.name == UNRELATED_PACKAGE for library in needs.wanted):
        raise unrelated_package(needs.file, f"remove {UNRELATED_PACKAGE} from {needs.file}")
    exported = export(inputs.project, needs)
    foreign = _foreign(needs, exported)
    if inputs.match(old):
        # 0.10 refused only what the agent's own file declares. It took a library that a workspace
        # provides from the index, and such a lock stays too.
        refused = [library for library in needs.foreign if library.refusal]
        inputs.wheels.require(foreign if inputs.wheels.libraries else refused)
        lock = _keep(source, old, inputs, on_note)
        remedy = f"delete {lock_path(source).name}"
    else:
        inputs.wheels.require(foreign)
        for note in _unread_notes(source, inputs, exported):
            on_note(note)
        lock = replace(_new_lock(inputs, exported, old, on_note), made_for=inputs.made_for)
        replace_file(lock_path(source), str(lock).encode(), mode=0o644)
        remedy = ""
    if exported and (differences := _differences(lock, exported, inputs)):
        if _is_outdated(inputs, exported):
            remedy = f"run `{inputs.project.lock_command}`"
        elif exported.staleness or without_wheel_here(exported.pins):
            remedy = ""  # a new lock would be the same
        note = f"the agent's libraries differ from {inputs.project.lock_file}: {differences}"
        on_note(f"{note}; to make them agree, {remedy}" if remedy else note)
    return lock


def _keep(source: Path, lock: Lock, inputs: LockInputs, on_note: OnNote) -> Lock:
    """Return a lock that is current, and say what was ignored when it was made."""
    name = lock_path(source).name
    lock = _with_checked_origins(source, lock, inputs)
    if inputs.was_unread and " " not in lock.made_for:
        if not inputs.project.lock_file:  # otherwise, the differences are named
            unread = "uv's settings" if inputs.project.settings.text else inputs.needs.lock.file
            on_note(f"{name} was made without {unread}, and stays; to change that, delete it")
        lock = replace(lock, made_for=f"{lock.made_for} {inputs.project_hash}")
        with suppress(OSError):  # the folder may be read-only
            replace_file(lock_path(source), str(lock).encode(), mode=0o644)
    return lock


def unchecked_tier_2_lock(source: Path) -> tuple[Lock, LockInputs] | None:
    """Return the agent's lock if it ignored the sources, whichever indexes pip has here."""
    try:
        lock = read_lock(source)
        with without_index_check():
            inputs = LockInputs.read(source)
    except UsageError, InvalidAgent, OSError, ValueError:  # `update_lock` reports these
        return None
    is_unchecked = inputs.match(lock) and inputs.needs.sources and not inputs.has_used_sources(lock)
    return (lock, inputs) if is_unchecked else None


def check_tier_2_origins(source: Path) -> None:
    """Check the agent's lock if it ignored the sources. Raises what `require_origins` does."""
    if unchecked := unchecked_tier_2_lock(source):
        _with_checked_origins(source, *unchecked)


def _with_checked_origins(source: Path, lock: Lock, inputs: LockInputs) -> Lock:
    """Check a current lock that ignored the sources, and record the success in its header."""
    if inputs.has_used_sources(lock) or not inputs.needs.sources:
        return lock
    indexed = [lib for lib in libraries_here(lock) if lib.name not in inputs.wheels.libraries]
    sources = inputs.needs.on_python(PYTHON_VERSION).sources
    require_origins(lock_path(source), indexed, sources, _download)
    checked, unchecked = inputs.requirement_hashes
    lock = replace(lock, made_for=lock.made_for.replace(unchecked, checked))
    with suppress(OSError):  # the folder may be read-only
        replace_file(lock_path(source), str(lock).encode(), mode=0o644)
    return lock


def _download(pin: str, into: Path, settings: Mapping[str, str]) -> None:
    (into / "pin").write_text(pin)
    options = ("--require-hashes", "--no-deps", "--dest", str(into), "-r", str(into / "pin"))
    pip("download", *options, into=into, python=Path(sys.executable), settings=settings)


def _foreign(needs: Requirements, exported: UvExport | None) -> list[ForeignLibrary]:
    """Return the libraries that must never be fetched by name, with their locked locations."""
    commits = {pin.name: pin.commit for pin in needs.lock.pins}
    found = {lib.name: lib.at_commit(commits.get(lib.name, "")) for lib in needs.foreign}
    declared = {library.name for library in needs.wanted} | found.keys()
    for pin in exported.pins if exported else ():
        is_superseded = exported and exported.staleness and pin.name in declared
        if not pin.version and not is_superseded:
            library = ForeignLibrary.at(pin.name, pin.location, Path())
            version = Version(pin.built_version) if pin.built_version else None
            found[pin.name] = replace(library, version=version)
    return list(found.values())


def _is_outdated(inputs: LockInputs, exported: UvExport) -> bool:
    """Return whether uv would rewrite its lock. It does not read a file like requirements.txt."""
    is_read_by_uv = inputs.needs.file == PYPROJECT or inputs.project.lock_file != UV_LOCK
    return is_read_by_uv and bool(exported.staleness)


def _unread_notes(source: Path, inputs: LockInputs, exported: UvExport | None) -> Iterator[str]:
    """Yield a note for each part of the project that a new lock does not follow."""
    project = inputs.project
    if exported and _is_outdated(inputs, exported):
        yield (
            f"{project.lock_file} {exported.staleness}, so the libraries are resolved again; to "
            f"choose their versions with uv, run `{project.lock_command}`"
        )
    if project.settings.ignored and (not exported or exported.staleness):
        names = ", ".join(sorted(project.settings.ignored))[:300]
        yield (
            f"these uv settings are ignored: {names}; to get uv's versions, run "
            f"`{project.lock_command}`, and the node will follow that lock"
        )
    for url in project.settings.indexes:
        if not is_trusted(url):  # a workspace's or uv.toml's; the agent's own is refused
            yield f"the index {bare_url(url)[:200]!r} is ignored; if you trust it, {AS_EXTRA}"
    if project.has_dev_group and inputs.needs.file == PYPROJECT:
        yield "dependency groups, such as dev, are not installed; only `dependencies` are"
    main = main_file(source)
    if not (inputs.needs.lock.file or project.lock_file) and named_pylocks(main.parent):
        yield f"no pylock file is used; name the agent's own pylock.{main.stem}.toml"


def _new_lock(inputs: LockInputs, exported: UvExport | None, old: Lock, on_note: OnNote) -> Lock:
    if PYTHON_VERSION not in inputs.python:
        raise NoWheel(
            f"the project needs Python {inputs.python}, but the node runs on {PYTHON_VERSION}",
            hint="change `requires-python`, or install the node with a matching Python",
        )
    needs = _with_uv_lock(inputs, exported)
    pins = [pin for pin in exported.pins if pin.version] if exported else []
    preferred = [(pin.name, str(pin.version)) for pin in pins]
    preferred += [(lib.name, lib.version) for lib in old.libraries if lib.name not in _names(pins)]
    needs, environment = inputs.wheels.apply(needs, index_environment())
    with tempfile.TemporaryDirectory() as folder:
        compiler = UvCompiler(
            needs,
            inputs.project.settings,
            environment,
            Path(folder),
            preferred,
            own_wheels=inputs.wheels.urls,
            own_metadata=inputs.wheels.metadata_tables(),
        )
        if exported and _is_complete(exported, needs):
            return _from_export(exported, inputs, compiler, on_note)
        return _resolve(pins, inputs, compiler, on_note)


def _with_uv_lock(inputs: LockInputs, exported: UvExport | None) -> Requirements:
    """Return the requirements, with those pins of uv's lock that resolving must not change."""
    needs = inputs.needs
    project = inputs.project
    if not project.lock_file or needs.lock.file not in ("", UV_LOCK):
        return needs
    if exported and _is_outdated(inputs, exported):
        return replace(needs, lock=LockFile(project.lock_file))
    pins = exported.pins if exported else ()
    # The export has the right versions of libraries that are locked several times, but no groups.
    whole = read_lock_file(project.root, project.lock_file, READERS[UV_LOCK])
    others = whole.without(lambda pin: pin.name in _names(pins)).pins
    lock = LockFile(project.lock_file, pins + others)
    is_current = exported and not exported.staleness  # then only an override can rule out a pin
    return replace(needs, lock=lock) if is_current else with_lock(needs, lock)


def _is_complete(exported: UvExport, needs: Requirements) -> bool:
    """Return whether the export is current and has hashes. A folder's wheels have none."""
    has_limits = needs.constraints or any(library.hashes for library in needs.wanted)
    has_hashes = all(pin.digests or not pin.version for pin in exported.pins)
    return not exported.staleness and not has_limits and has_hashes


def _from_export(
    exported: UvExport, inputs: LockInputs, compiler: UvCompiler, on_note: OnNote
) -> Lock:
    wheels = inputs.wheels
    if UNRELATED_PACKAGE in _names(exported.pins):
        raise unrelated_package(inputs.project.lock_file, "remove the library that needs it")
    libraries = []
    for pin in exported.pins:
        own = wheels.locked(pin.name, pin.version, _marker(pin))
        if pin.version and not own and not pin.wheels and applies_here(pin.marker):
            raise wheels.missing(pin.name, pin.version)
        libraries.append(own or _locked(pin, Requirements()))
    indexed = [pin for pin in exported.pins if pin.name not in wheels.libraries]
    compiler.needs = replace(compiler.needs, lock=LockFile())  # another version may be needed here
    libraries = _repaired(libraries, indexed, compiler, on_note)
    _check_sources(libraries, compiler)
    return Lock(tuple(libraries), str(exported.python & inputs.python & ">=3.11"))


def _resolve(
    known: Sequence[Pin], inputs: LockInputs, compiler: UvCompiler, on_note: OnNote
) -> Lock:
    """Resolve for all machines. A version that is among the `known` pins keeps their hashes."""
    try:
        pins, python = compiler.for_all_machines(inputs.python)
    except SourceOnly as failure:
        raise NoWheel(str(failure), hint=build_hint(failure, compiler, inputs.wheels)) from failure
    for note in compiler.notes:
        on_note(note)
    digests = {
        (pin.name, pin.version): pin.digests
        for pin in known
        if pin.name not in inputs.wheels.libraries
    }
    libraries = [
        _locked(
            replace(pin, digests=digests.get((pin.name, pin.version)) or pin.digests),
            compiler.needs,
        )
        for pin in pins
    ]
    libraries = _repaired(libraries, pins, compiler, on_note)
    _check_sources(libraries, compiler)
    sources = compiler.needs.on_python(PYTHON_VERSION).sources if compiler.needs.sources else []
    tied = named_indexes(sources, pip_indexes(compiler.environment))
    # The folder of the agent's own wheels is not an index in which a namesake could be.
    environment = index_environment() if inputs.wheels.libraries else compiler.environment
    for note in index_notes(_names(libraries) - tied.keys(), environment):
        on_note(note)
    lock = Lock(tuple(libraries), str(python))
    refuse_downgrades(lock, compiler, inputs.wheels, on_note)
    return lock


def _repaired(
    libraries: list[LockedLibrary], pins: Sequence[Pin], compiler: UvCompiler, on_note: OnNote
) -> list[LockedLibrary]:
    """Return `libraries`, with other wheels for this machine if some of `pins` have none."""
    unusable = without_wheel_here(pins)
    if not unusable:
        return libraries
    lines = [requirement_line(library, compiler.needs) for library in compiler.needs.wanted]
    # A pin that has a wheel here keeps its own hashes, so that a namesake's cannot join them.
    usable = {
        (library.name, library.version): library
        for library in libraries
        if applies_here(library.marker) and library.name not in _names(unusable)
    }
    # Another index may have the same versions. uv looks for a mere preference on only one index.
    same = [f"{pin.name}=={pin.version}" for pin in unusable]
    result = compiler.for_this_machine(lines + same, preferred=list(usable))
    if isinstance(result, str):
        result = compiler.for_this_machine(lines, preferred=list(usable))
    if isinstance(result, str):  # other machines can use the lock, and `install` explains it here
        return libraries
    local = [
        usable.get((pin.name, str(pin.version))) or _locked(pin, compiler.needs) for pin in result
    ]
    chosen = {pin.name: pin.version for pin in result}
    for pin in unusable:
        if chosen.get(pin.name) != pin.version:
            instead = f"version {chosen[pin.name]}" if pin.name in chosen else "other libraries"
            on_note(
                f"{pin.name} {pin.version} has no wheel for this machine, which gets {instead} "
                f"instead; to use one version everywhere, require it in {compiler.needs.file}"
            )
    return merge(libraries, local)


def _check_sources(libraries: Sequence[LockedLibrary], compiler: UvCompiler) -> None:
    needs = compiler.needs
    refuse_unknown_sources(needs.sources, _names(libraries), needs.file, compiler.environment)


def _differences(lock: Lock, exported: UvExport, inputs: LockInputs) -> str:
    """Describe how the libraries that this machine gets differ from those in uv's lock."""
    ours = {lib.name: lib.version for lib in lock.libraries if applies_here(lib.marker)}
    theirs = {pin.name: pin for pin in exported.pins if applies_here(pin.marker)}
    found = []
    for name in sorted(ours.keys() & theirs.keys()):
        version = theirs[name].version
        if version and version != Version(ours[name]):
            found.append(f"{name} {ours[name]} instead of {version}")
        elif not version and name not in inputs.wheels.libraries:
            found.append(f"{name} {ours[name]} from an index instead of its path or URL")
    if not exported.staleness:  # otherwise, the requirements explain these
        found += [f"also {name} {ours[name]}" for name in sorted(ours.keys() - theirs.keys())]
        found += [f"no {name}" for name in sorted(theirs.keys() - ours.keys())]
    return ", ".join(found)


def _names(libraries: Iterable[Pin | LockedLibrary]) -> set[str]:
    return {library.name for library in libraries}


def _marker(pin: Pin) -> str:
    is_universal = not pin.marker or str(pin.marker) == 'python_full_version >= "3.11"'
    return "" if is_universal else str(pin.marker)


def _locked(pin: Pin, needs: Requirements) -> LockedLibrary:
    """Convert one of uv's pins. If the project lists the library's hashes, accept only those."""
    if not pin.version or any(own.name == pin.name and not own.version for own in needs.lock.pins):
        raise UsageError(f"{pin.name} does not come from a package index", hint=BY_HAND)
    declared = [
        digest.lower().removeprefix("sha256:")
        for own in (*needs.wanted, *limits_of(needs))
        if own.name == pin.name and pin.version in own.requirement.specifier
        for digest in own.hashes
    ]
    if not declared and not pin.digests:
        raise UsageError(
            f"the package index lists only weak hashes, such as MD5, for {pin.name} {pin.version}",
            hint="have the index list SHA-256 hashes; or run `pip download --only-binary :all: "
            "--dest ~/wheels` for the agent's libraries, and set PIP_NO_INDEX=1 and "
            "PIP_FIND_LINKS=~/wheels",
        )
    return LockedLibrary(pin.name, str(pin.version), _marker(pin), tuple(declared or pin.digests))

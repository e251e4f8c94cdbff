"""Wheels that an agent's owner has built, for libraries that have none in a package index.

A build runs the library's code outside the jail, and its hash changes with the version of the build
tools, so the node builds nothing. It prints the command, which leaves the wheel in the agent's
`NAME.tier2.wheels`. A wheel there takes precedence by name: no index is asked for that library.
"""

import hashlib
import json
import os
import re
import shlex
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self
from zipfile import BadZipFile, ZipFile

from packaging.metadata import parse_email
from packaging.requirements import Requirement
from packaging.tags import sys_tags
from packaging.utils import canonicalize_name, parse_wheel_filename
from packaging.version import Version

from akshi_mesh.authoring.environments.companions import wheel_files, wheels_path
from akshi_mesh.authoring.environments.lock import PYTHON_VERSION, LockedLibrary
from akshi_mesh.authoring.foreign import ForeignLibrary
from akshi_mesh.authoring.package_index import NoWheel
from akshi_mesh.authoring.requirements import Requirements, WantedLibrary, read_text
from akshi_mesh.authoring.sources import LibrarySource
from akshi_mesh.errors import UsageError
from identity.files import replace_file
from sandbox.errors import InvalidAgent

_METADATA: Final = re.compile(r"[^/]{1,500}\.dist-info/METADATA")
_COMMIT: Final = re.compile(r"git\+[^#]*@([0-9a-f]{40})(?:#.*)?")
_METADATA_BYTES_MAX: Final = 1 << 20  # the dependencies precede the description
_EXTRA: Final = re.compile(r'extra == "([\w.-]{1,200})"')
# Tools write to these without changing the library.
_BUILD_FOLDERS: Final = ("build", "dist", "target")  # only at the top of a project
_OUTPUT_ENDINGS: Final = (
    "__pycache__",
    "node_modules",
    ".egg-info",
    ".lock",
    ".tier2.wheels",
    ".tier2.hf",
)


@dataclass(frozen=True, slots=True)
class OwnLibrary:
    """One version of a library, with a wheel for each platform that the owner has built for.

    The oldest file is first.
    """

    version: Version
    files: tuple[Path, ...]
    hashes: tuple[str, ...]

    @property
    def best_file(self) -> Path:
        """The wheel for this machine, or else any."""

        def is_usable(path: Path) -> bool:
            return not parse_wheel_filename(path.name)[3].isdisjoint(sys_tags())

        return max(self.files, key=is_usable)


@dataclass(frozen=True, slots=True)
class OwnWheels:
    """The libraries in the wheels folder of the agent at `source`, by canonical name."""

    source: Path
    folder: Path
    libraries: Mapping[str, OwnLibrary]

    @classmethod
    def read(cls, source: Path) -> Self:
        """Read the agent's folder, which need not exist. Raises UsageError, OSError."""
        folder = wheels_path(source)
        for link in filter(Path.is_symlink, (folder, *folder.glob("[!.]*.whl"))):
            why = f"{link} is a symlink, which cannot be part of an agent's source"
            raise UsageError(why, hint="replace it with a copy")
        libraries: dict[str, OwnLibrary] = {}
        for path in sorted(wheel_files(folder), key=lambda path: path.stat().st_mtime_ns):
            try:
                name, version, _, _ = parse_wheel_filename(path.name)
            except ValueError as failure:
                why = f"{path} does not have the name of a wheel"
                raise UsageError(why, hint="restore its name, or delete it") from failure
            known = libraries.get(name, OwnLibrary(version, (), ()))
            if known.version != version:
                raise UsageError(
                    f"{folder} has both {name} {known.version} and {version}",
                    hint=f"delete the one that was built first: `{_removal(known)}`",
                )
            with path.open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
            libraries[name] = OwnLibrary(version, (*known.files, path), (*known.hashes, digest))
        return cls(source, folder, libraries)

    @property
    def text(self) -> str:
        """What a lock's hash of its inputs includes for these wheels. Without any, it is empty."""
        return "".join(sorted(digest for own in self.libraries.values() for digest in own.hashes))

    @property
    def urls(self) -> dict[str, str]:
        return {name: own.best_file.as_uri() for name, own in self.libraries.items()}

    def metadata_tables(self) -> str:
        """Return uv's settings that make one of these wheels require another by name, not by URL.

        Otherwise, uv would find that the URL conflicts with this folder.
        """
        tables = []
        for name, own in self.libraries.items():
            needs = _requirements(own.best_file)
            linked = [n for n in needs if n.url and canonicalize_name(n.name) in self.libraries]
            for need in linked:
                need.url = None
            if linked:
                listed = json.dumps(list(map(str, needs)), ensure_ascii=False)
                tables.append(
                    f"[[tool.uv.dependency-metadata]]\nname = {json.dumps(name)}\n"
                    f'version = "{own.version}"\nrequires-dist = {listed}\n'
                    f"provides-extras = {json.dumps(_EXTRA.findall(' '.join(map(str, needs))))}"
                )
        return "\n".join(tables)

    def remedy(self, *targets: str, replaces: OwnLibrary | None = None) -> str:
        """Return the hint to build `targets`, which are requirements, absolute paths or URLs."""
        command = shlex.join(["pip", "wheel", "--no-deps", "-w", str(self.folder), *targets])
        if replaces:
            command = f"{_removal(replaces)} && {command}"
        return f"if you trust it, run `{command}`, which runs its code outside the jail"

    def missing(self, name: str, version: Version | str) -> NoWheel:
        """Return the error for a version that the index has only as a source release."""
        why = f"{name} {version} has no wheel for Python {PYTHON_VERSION} on this machine"
        return NoWheel(why, hint=self.remedy(f"{name}=={version}"))

    def require(self, foreign: Iterable[ForeignLibrary]) -> None:
        """Raise UsageError unless each of these dependencies has a current wheel."""
        listed = list(foreign)
        if absent := {lib.name: lib.location for lib in listed if lib.name not in self.libraries}:
            hint = self.remedy(*absent.values())
            if self.libraries:  # for a bare path or URL, the name can only be guessed
                hint += "; if its wheel is there under another name, require that name instead"
            raise NoWheel(
                f"{', '.join(absent)} must be built, because the node installs from a path, git "
                f"or a URL only through a wheel in {self.folder.name}",
                hint=hint,
            )
        for library in listed:
            self._require_version(library.name, library.version, library.location)
            own = self.libraries[library.name]
            if commit := _COMMIT.fullmatch(library.location):
                self._require_commit(library, commit[1])
            oldest = own.files[0]
            built_ns = oldest.stat().st_mtime_ns
            for path in self._inputs(library.path) if library.path else ():
                if path.stat().st_mtime_ns > built_ns:
                    why = f"the wheel {oldest.name} is older than {path}"
                    raise UsageError(why, hint=self.remedy(library.location, replaces=own))

    def locked(self, name: str, version: Version | None, marker: str) -> LockedLibrary | None:
        """Return the lock's entry for a pin, if its wheel is here. Raises UsageError."""
        own = self.libraries.get(name)
        if own is None:
            return None
        self._require_version(name, version, f"{name}=={version}")
        return LockedLibrary(name, str(own.version), marker, own.hashes)

    def apply(
        self, needs: Requirements, environment: Mapping[str, str]
    ) -> tuple[Requirements, dict[str, str]]:
        """Return the resolver's inputs, with this folder as the only source of its libraries.

        The project's hashes of those libraries are dropped, because they identify other files.
        """
        if not self.libraries:
            return needs, dict(environment)
        for name, own in self.libraries.items():
            pinned = {pin.version for pin in needs.lock.pins if pin.name == name and pin.version}
            if pinned and own.version not in pinned:
                self._require_version(name, max(pinned), f"{name}=={max(pinned)}")

        def without_hashes(listed: list[WantedLibrary]) -> list[WantedLibrary]:
            return [
                replace(lib, hashes=()) if lib.name in self.libraries else lib for lib in listed
            ]

        url = self.folder.as_uri()
        sources = [source for source in needs.sources if source.library not in self.libraries]
        needs = replace(
            needs,
            wanted=without_hashes(needs.wanted),
            constraints=without_hashes(needs.constraints),
            lock=needs.lock.without(lambda pin: pin.name in self.libraries),
            sources=sources + [LibrarySource(name, url) for name in self.libraries],
        )
        links = f"{environment.get('PIP_FIND_LINKS', '')} {url}".strip()
        return needs, {**environment, "PIP_FIND_LINKS": links}

    def _require_version(self, name: str, version: Version | None, target: str) -> None:
        own = self.libraries[name]
        if version and version != own.version:
            why = f"{self.folder} has {name} {own.version}, but the project's lock has {version}"
            raise UsageError(why, hint=self.remedy(target, replaces=own))

    def _require_commit(self, library: ForeignLibrary, commit: str) -> None:
        """A wheel does not name its commit, so a dotfile records the one that it was first for."""
        own = self.libraries[library.name]
        record = self.folder / f".{library.name}.commit"
        words = []
        with suppress(OSError, InvalidAgent):
            words = read_text(record).split()
        if not set(words).isdisjoint(own.hashes) and words[0] != commit:
            why = (
                f"the wheel of {library.name} was built for commit {words[0][:40]}, but the "
                f"project has {commit}"
            )
            outdated = replace(own, files=(*own.files, record))
            raise UsageError(why, hint=self.remedy(library.location, replaces=outdated))
        if words != [commit, *own.hashes]:
            with suppress(OSError):  # the folder may be read-only
                replace_file(record, " ".join([commit, *own.hashes]).encode(), mode=0o644)

    def _inputs(self, location: Path) -> Iterator[Path]:
        """Yield the files of a path dependency. After a restore, it may not exist."""
        project = location.resolve()
        if project.is_file():
            yield project
        # The agent can be inside the library that it uses.
        skipped = {self.source.resolve(), *(project / name for name in _BUILD_FOLDERS)}
        for directory, folders, files in os.walk(project):
            paths = (Path(directory, name) for name in (*folders, *files))
            inputs = [path for path in paths if path not in skipped and not _is_output(path)]
            folders[:] = [path.name for path in inputs if path.name in folders]
            yield from filter(os.path.isfile, inputs)


def _requirements(wheel: Path) -> list[Requirement]:
    """Return a wheel's dependencies. If the wheel is malformed, uv reports that."""
    with (
        suppress(ValueError, RuntimeError, EOFError, BadZipFile, zlib.error),
        ZipFile(wheel) as files,
    ):
        (name,) = filter(_METADATA.fullmatch, files.namelist())
        with files.open(name) as file:
            fields, _ = parse_email(file.read(_METADATA_BYTES_MAX))
        return list(map(Requirement, fields.get("requires_dist", [])))
    return []


def _is_output(path: Path) -> bool:
    is_named = path.name.startswith(".") or path.name.endswith(_OUTPUT_ENDINGS)
    return is_named or os.path.lexists(path / "pyvenv.cfg")


def _removal(library: OwnLibrary) -> str:
    return shlex.join(["rm", *map(str, library.files)])

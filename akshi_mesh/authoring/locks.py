"""Read versions and hashes from uv, Poetry, Pipenv and PEP 751 lock files.

URLs in the files are ignored: pip finds each wheel in the user's index, and the hash proves that it
is the same file. Malformed values raise built-in exceptions, which the caller translates.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self
from urllib.parse import unquote, urlsplit

from packaging.markers import Marker
from packaging.pylock import PackageWheel, Pylock
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

PYLOCK: Final = "pylock.toml"
UV_LOCK: Final = "uv.lock"
PIPFILE_LOCK: Final = "Pipfile.lock"
Table = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Pin:
    """One pinned library in a lock file.

    Attributes:
        version: None if the library comes from git, a path or a URL instead of an index.
        digests: the SHA-256 of each of its files; empty if the lock file lists none.
        wheels: the file names of its wheels. Only a pylock.toml tells them.
        location, built_version: where a library without `version` is, and what it builds, if known.
        commit: the git commit of a library without `version`, if known.
    """

    name: str
    version: Version | None
    digests: frozenset[str]
    marker: Marker | None
    wheels: tuple[str, ...] = ()
    location: str = ""
    built_version: str | None = None
    commit: str = ""

    def requirement(self) -> Requirement:
        found = Requirement(f"{self.name}=={self.version}" if self.version else self.name)
        found.marker = self.marker
        return found


@dataclass(frozen=True, slots=True)
class LockFile:
    """A parsed lock file. `groups` are the dependency groups enabled when evaluating markers."""

    file: str = ""
    pins: tuple[Pin, ...] = ()
    groups: frozenset[str] = frozenset()

    def choose(self, holds: Callable[[Marker | None], bool]) -> Self:
        """Return a copy of this lock file with a single pinned version per library.

        `holds` evaluates an environment marker. The newest version whose marker is true is chosen,
        or the newest of all if no marker is true.
        """
        ranked = sorted(self.pins, key=lambda pin: (holds(pin.marker), pin.version or Version("0")))
        return replace(self, pins=tuple({pin.name: pin for pin in ranked}.values()))

    def without(self, is_left_out: Callable[[Pin], bool]) -> Self:
        return replace(self, pins=tuple(pin for pin in self.pins if not is_left_out(pin)))


def _pin(
    name: str, version: str | None, hashes: Iterable[str], marker: str | None, commit: str = ""
) -> Pin:
    return Pin(
        canonicalize_name(name, validate=True),
        Version(version) if version else None,
        frozenset(item.removeprefix("sha256:") for item in hashes if item.startswith("sha256:")),
        Marker(marker) if marker else None,
        commit=str(commit),
    )


def _read_uv(lock: Table) -> LockFile:
    pins = (
        _pin(
            package["name"],
            package["version"] if "registry" in package["source"] else None,
            (
                file.get("hash", "")
                for file in (*package.get("wheels", []), package.get("sdist", {}))
            ),
            " or ".join(f"({marker})" for marker in package.get("resolution-markers", [])),
        )
        for package in lock.get("package", [])
    )
    return LockFile(UV_LOCK, tuple(pins))


def _read_poetry(lock: Table) -> LockFile:
    pins = []
    files = lock.get("metadata", {}).get("files", {})  # the layout of Poetry 1.2 and older
    for package in lock.get("package", []):
        is_of_index = package.get("source", {}).get("type", "legacy") == "legacy"
        hashes = (file["hash"] for file in package.get("files", files.get(package["name"], [])))
        marker = package.get("markers")
        marker = marker.get("main") if isinstance(marker, dict) else marker
        version = package["version"] if is_of_index else None
        commit = package.get("source", {}).get("resolved_reference", "")
        pins.append(_pin(package["name"], version, hashes, marker, commit))
    return LockFile("poetry.lock", tuple(pins))


def _file_name(wheel: PackageWheel) -> str:
    path = wheel.name or wheel.path or unquote(urlsplit(wheel.url or "").path)
    return path.rpartition("/")[2]


def _read_pylock(lock: Table) -> LockFile:
    read = Pylock.from_dict(lock)
    pins = []
    for package in read.packages:
        hashes = [wheel.hashes for wheel in package.wheels or ()]
        hashes += [package.sdist.hashes] if package.sdist else []
        digests = frozenset(kinds["sha256"] for kinds in hashes if "sha256" in kinds)
        pins.append(
            Pin(
                package.name,
                None if package.is_direct else package.version,
                digests,
                package.marker,
                tuple(map(_file_name, package.wheels or ())),
                commit=package.vcs.commit_id if package.vcs else "",
            )
        )
    return LockFile(PYLOCK, tuple(pins), frozenset(read.default_groups or ()))


def _read_pipenv(lock: Table) -> LockFile:
    pins = (
        _pin(
            name,
            entry.get("version", "").lstrip("="),
            entry.get("hashes", []),
            entry.get("markers"),
            entry.get("ref", ""),
        )
        for name, entry in lock.get("default", {}).items()
    )
    return LockFile(PIPFILE_LOCK, tuple(pins))


READERS: Final[Mapping[str, Callable[[Table], LockFile]]] = {
    UV_LOCK: _read_uv,
    "poetry.lock": _read_poetry,
    PYLOCK: _read_pylock,
    PIPFILE_LOCK: _read_pipenv,
}

"""Read the lock files of uv, Poetry, Pipenv and PEP 751 as versions and hashes.

Their URLs are not used: pip finds each wheel in the user's index, and the hash proves that it is
the same. A value of the wrong kind raises what Python raises for it.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self

from packaging.markers import Marker
from packaging.pylock import Pylock
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

PYLOCK: Final = "pylock.toml"
PIPFILE_LOCK: Final = "Pipfile.lock"
Table = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Pin:
    """One library of a lock.

    Attributes:
        version: None if it comes from no index, but from git, a path or a URL.
        digests: the SHA-256 of its files; empty if the lock has none.
    """

    name: str
    version: Version | None
    digests: frozenset[str]
    marker: Marker | None

    def requirement(self) -> Requirement:
        found = Requirement(f"{self.name}=={self.version}" if self.version else self.name)
        found.marker = self.marker
        return found


@dataclass(frozen=True, slots=True)
class LockFile:
    """A lock file; `groups` are the dependency groups that its markers take as chosen."""

    file: str = ""
    pins: tuple[Pin, ...] = ()
    groups: frozenset[str] = frozenset()

    def choose(self, holds: Callable[[Marker | None], bool]) -> Self:
        """Return the lock with one pin for each library: the newest whose marker holds, if any."""
        ranked = sorted(self.pins, key=lambda pin: (holds(pin.marker), pin.version or Version("0")))
        return replace(self, pins=tuple({pin.name: pin for pin in ranked}.values()))

    def without(self, is_left_out: Callable[[Pin], bool]) -> Self:
        return replace(self, pins=tuple(pin for pin in self.pins if not is_left_out(pin)))


def _pin(name: str, version: str | None, hashes: Iterable[str], marker: str | None) -> Pin:
    return Pin(
        canonicalize_name(name, validate=True),
        Version(version) if version else None,
        frozenset(one.removeprefix("sha256:") for one in hashes if one.startswith("sha256:")),
        Marker(marker) if marker else None,
    )


def _of_uv(lock: Table) -> LockFile:
    pins = (
        _pin(
            one["name"],
            one["version"] if "registry" in one["source"] else None,
            (file.get("hash", "") for file in (*one.get("wheels", []), one.get("sdist", {}))),
            " or ".join(f"({marker})" for marker in one.get("resolution-markers", [])),
        )
        for one in lock.get("package", [])
    )
    return LockFile("uv.lock", tuple(pins))


def _of_poetry(lock: Table) -> LockFile:
    pins = []
    files = lock.get("metadata", {}).get("files", {})  # where Poetry 1.2 and older have them
    for one in lock.get("package", []):
        is_of_index = one.get("source", {}).get("type", "legacy") == "legacy"
        hashes = (file["hash"] for file in one.get("files", files.get(one["name"], [])))
        marker = one.get("markers")
        marker = marker.get("main") if isinstance(marker, dict) else marker
        pins.append(_pin(one["name"], one["version"] if is_of_index else None, hashes, marker))
    return LockFile("poetry.lock", tuple(pins))


def _of_pylock(lock: Table) -> LockFile:
    read = Pylock.from_dict(lock)
    pins = []
    for one in read.packages:
        hashes = [wheel.hashes for wheel in one.wheels or ()]
        hashes += [one.sdist.hashes] if one.sdist else []
        digests = frozenset(kinds["sha256"] for kinds in hashes if "sha256" in kinds)
        pins.append(Pin(one.name, None if one.is_direct else one.version, digests, one.marker))
    return LockFile(PYLOCK, tuple(pins), frozenset(read.default_groups or ()))


def _of_pipenv(lock: Table) -> LockFile:
    pins = (
        _pin(name, one.get("version", "").lstrip("="), one.get("hashes", []), one.get("markers"))
        for name, one in lock.get("default", {}).items()
    )
    return LockFile(PIPFILE_LOCK, tuple(pins))


READERS: Final[Mapping[str, Callable[[Table], LockFile]]] = {
    "uv.lock": _of_uv,
    "poetry.lock": _of_poetry,
    PYLOCK: _of_pylock,
    PIPFILE_LOCK: _of_pipenv,
}

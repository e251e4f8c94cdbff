"""The lock of a tier 2 agent: the versions and hashes of its libraries, for every platform.

The file is a strict subset of pip's requirements format. It can come from a cloned project or a
peer, so it cannot express a URL, a path or an installer option.
"""

import hashlib
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from packaging.markers import Marker
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import Version

from akshi_mesh.authoring.own_packages import is_ours
from akshi_mesh.errors import UsageError
from sandbox.runtimes.files import read_file
from sandbox.runtimes.python.source import MAIN_NAMES

LOCK_SUFFIX: Final = ".tier2.lock"
LOCK_BYTES_MAX: Final = 4 << 20  # NumPy's hashes take 6 KB for each version
LIBRARIES_MAX: Final = 2_000  # the largest applications have about 700
UNRELATED_PACKAGE: Final = "akshi"  # has the name of our SDK, but belongs to someone else
PYTHON_VERSION: Final = ".".join(map(str, sys.version_info[:3]))
_TITLE: Final = "# Tier 2 lock, format 1. To upgrade the libraries, delete this file."
_HASH: Final = " --hash=sha256:"
_SHA256: Final = re.compile(r"[0-9a-f]{64}")
_PLAIN: Final = re.compile(r"""[\w .,*+<>=!~()'"-]{0,4000}""", re.ASCII)


class InvalidLock(UsageError):
    """A lock is malformed, or lists a package that must never be installed."""


def plain(text: str) -> str:
    """Return `text`. Raises ValueError if an installer could read an option or variable in it."""
    if not _PLAIN.fullmatch(text) or " -" in text:
        raise ValueError(f"unsupported text {text[:80]!r}")
    return text


@dataclass(frozen=True, slots=True, order=True)
class LockedLibrary:
    """One version of a library. `marker` is empty if it applies everywhere; hashes are SHA-256."""

    name: str
    version: str
    marker: str
    hashes: tuple[str, ...]

    def __post_init__(self) -> None:
        name = canonicalize_name(plain(self.name), validate=True)
        if name == UNRELATED_PACKAGE or is_ours(name):
            raise ValueError(f"the package {name} must not come from an index")
        if not self.hashes or not all(map(_SHA256.fullmatch, self.hashes)):
            raise ValueError(f"{name} has a missing or invalid SHA-256 hash")
        object.__setattr__(self, "name", name)
        object.__setattr__(self, "version", str(Version(plain(self.version))))
        object.__setattr__(self, "hashes", tuple(sorted(set(self.hashes))))
        if self.marker:  # kept as written, so that no upgrade of `packaging` changes a digest
            Marker(plain(self.marker))

    @classmethod
    def parse(cls, line: str) -> Self:
        """Parse a line whose continuations have been joined. Raises ValueError."""
        requirement, *hashes = " ".join(line.split()).split(_HASH)
        pin, _, marker = requirement.partition(";")
        name, _, version = pin.partition("==")
        return cls(name, version, marker.strip(), tuple(hashes))

    def __str__(self) -> str:
        marker = f" ; {self.marker}" if self.marker else ""
        return f" \\\n   {_HASH}".join([f"{self.name}=={self.version}{marker}", *self.hashes])


@dataclass(frozen=True, slots=True)
class Lock:
    """An agent's libraries. `Lock()` is the lock of an agent that has none.

    Attributes:
        python: The specifier of the Python versions for which the lock is complete.
        made_for: The hash of the requirements that were resolved. It does not affect `digest`.
    """

    libraries: tuple[LockedLibrary, ...] = ()
    python: str = ">=3.11"
    made_for: str = field(default="", compare=False)

    def __post_init__(self) -> None:
        SpecifierSet(plain(self.python))
        plain(self.made_for)
        object.__setattr__(self, "libraries", tuple(sorted(set(self.libraries))))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse untrusted text, which can take seconds at the size limit. Raises InvalidLock."""
        joined = text[:LOCK_BYTES_MAX].replace("\r\n", "\n").replace("\\\n", " ")
        lines = [line.strip() for line in joined.split("\n") if line.strip()]
        if len(text) > LOCK_BYTES_MAX or len(lines[3:]) > LIBRARIES_MAX:
            raise InvalidLock("the lock is too large")
        match [line.split(":") for line in lines[:3]]:
            case [[title], ["# python", python], ["# requirements", made_for]] if title == _TITLE:
                try:
                    libraries = tuple(map(LockedLibrary.parse, lines[3:]))
                    return cls(libraries, python.strip(), made_for.strip())
                except (ValueError, RecursionError) as failure:
                    why = str(failure).partition("\n")[0][:200]
                    raise InvalidLock(f"the lock is invalid: {why}") from failure
        raise InvalidLock("the lock's header is damaged, or is from a newer akshi-node")

    def __str__(self) -> str:
        header = (_TITLE, f"# python: {self.python}", f"# requirements: {self.made_for}")
        return "".join(f"{line}\n" for line in (*header, *self.libraries))

    @property
    def versions(self) -> list[str]:
        """The name and the version of each library, on any platform."""
        return sorted({f"{library.name} {library.version}" for library in self.libraries})

    @property
    def digest(self) -> str:
        """The SHA-256 of the pins and the supported Pythons, in hexadecimal."""
        pins = "\n".join(map(str, (self.python, *self.libraries)))
        return hashlib.sha256(pins.encode()).hexdigest()


def main_file(source: Path) -> Path:
    """Return the entry point of the agent at `source`, which is a file or a directory."""
    mains = [source / name for name in MAIN_NAMES] if source.is_dir() else [source]
    return next(filter(Path.is_file, mains), mains[0])


def lock_path(source: Path) -> Path:
    return main_file(source).with_suffix(LOCK_SUFFIX)


def read_lock(source: Path) -> Lock:
    """Return the agent's lock, or an empty one. Raises InvalidLock, and what `read_file` does."""
    path = lock_path(source)
    try:
        return Lock.parse(read_file(path, bytes_max=LOCK_BYTES_MAX).decode("utf-8-sig", "replace"))
    except FileNotFoundError:
        return Lock()
    except InvalidLock as failure:
        hint = "delete the file, and add the agent again"
        raise InvalidLock(f"could not read {path}: {failure}", hint=hint) from failure

"""Read everything that decides a tier 2 agent's lock, and tell whether a lock was made for it.

A lock's header has two hashes. The first covers the requirements, and the second what only
`uv_project.py` and `named_pylock` read. Release 0.10 wrote only the first, and ignored those other
inputs. Its locks must stay, or an upgrade would change an agent's CID, so a missing second hash
matches anything. `update_lock` adds it to such a lock, so that a later change is noticed.
"""

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

from packaging.specifiers import SpecifierSet

from akshi_mesh.authoring.environments.compile import limits_of, requirement_line
from akshi_mesh.authoring.environments.lock import Lock, main_file
from akshi_mesh.authoring.environments.uv_project import UvProject
from akshi_mesh.authoring.environments.wheels import OwnWheels
from akshi_mesh.authoring.foreign import ForeignLibrary
from akshi_mesh.authoring.locks import PYLOCK, READERS, UV_LOCK, LockFile
from akshi_mesh.authoring.requirements import (
    Requirements,
    adopt_uv_sources,
    read_lock_file,
    read_requirements,
    required_python,
    script_requirements,
)
from akshi_mesh.errors import UsageError


@dataclass(frozen=True, slots=True)
class LockInputs:
    """An agent's requirements, its Pythons, its uv project and its own wheels.

    Attributes:
        requirement_hashes: The first hash of a header, with and without the libraries' sources.
        project_hash: The second hash.
        was_unread: Whether the second hash covers anything that 0.10 did not read.
    """

    needs: Requirements
    python: SpecifierSet
    project: UvProject
    wheels: OwnWheels
    requirement_hashes: tuple[str, str]
    project_hash: str
    was_unread: bool

    @classmethod
    def read(cls, source: Path) -> Self:
        """Raises UsageError, InvalidAgent, OSError, and ValueError for an invalid value."""
        main = main_file(source)
        needs = read_requirements(main.parent, main, allows_foreign=True)
        python = SpecifierSet(script_requirements(main).python) or required_python(main.parent)
        wheels = OwnWheels.read(source)
        try:
            listed = [
                sorted((requirement_line(lib, needs), sorted(lib.hashes)) for lib in part)
                for part in (needs.wanted, limits_of(needs))
            ]
        except ValueError as failure:
            why = f"could not lock the libraries in {needs.file}: {failure}"
            raise UsageError(why) from failure
        text = f"{listed} {python} {needs.allows_pre}"
        hashes = _hash(text + needs.sources_text + wheels.text), _hash(text + wheels.text)
        project = UvProject.read(main, needs)
        adopt_uv_sources(needs, project.inherited)
        needs.foreign += [
            ForeignLibrary.at(link.name, link.url or "", project.root)
            for link in project.settings.links
        ]
        pylock = LockFile()
        if not needs.lock.file and not project.lock_file and (file := named_pylock(main, needs)):
            pylock = read_lock_file(main.parent, file, READERS[PYLOCK])
            needs = with_lock(needs, pylock)
        pinned = [(str(pin.requirement()), sorted(pin.digests)) for pin in pylock.pins]
        is_new_lock = bool(project.lock_file) and needs.lock.file != UV_LOCK
        was_unread = bool(is_new_lock or pinned or project.settings.text)
        project_hash = _hash(f"{project.text} {pinned}")
        return cls(needs, python, project, wheels, hashes, project_hash, was_unread)

    @property
    def made_for(self) -> str:
        return f"{self.requirement_hashes[0]} {self.project_hash}"

    def match(self, lock: Lock) -> bool:
        requirement_hash, _, project_hash = lock.made_for.partition(" ")
        is_same_project = project_hash in ("", self.project_hash)
        return requirement_hash in self.requirement_hashes and is_same_project

    def has_used_sources(self, lock: Lock) -> bool:
        """Return whether `lock` was resolved with the libraries' sources, which 0.10 ignored."""
        return lock.made_for.partition(" ")[0] == self.requirement_hashes[0]


def named_pylock(main: Path, needs: Requirements) -> str:
    """Return the `pylock.NAME.toml` that is named after `main`, or else a project's only one."""
    names = [path.name for path in named_pylocks(main.parent)]
    if (own := f"pylock.{main.stem}.toml") in names:
        return own
    # A script's header is independent of the project around it.
    return names[0] if len(names) == 1 and needs.file != main.name else ""


def named_pylocks(folder: Path) -> list[Path]:
    return sorted(folder.glob("pylock.*.toml"))


def with_lock(needs: Requirements, lock: LockFile) -> Requirements:
    """Return `needs` with the pins of `lock`, apart from those that its own versions rule out."""
    said = {lib.name: lib.requirement.specifier for lib in (*needs.wanted, *needs.constraints)}
    usable = lock.without(
        lambda pin: bool(pin.version and pin.name in said and pin.version not in said[pin.name])
    )
    return replace(needs, lock=usable)


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()

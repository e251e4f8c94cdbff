"""Find what uv would use for an agent beyond its requirements: its lock file and its settings.

Only tier 2 reads these. uv itself never sees the project's configuration, because it would run
the project's build backend and contact the project's indexes. Instead, a few settings that can only
narrow the choice among pip's indexes are copied, and the user is told about the others.
"""

import hashlib
import os
import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from akshi_mesh.authoring.environments.lock import plain
from akshi_mesh.authoring.foreign import find_workspace
from akshi_mesh.authoring.locks import UV_LOCK
from akshi_mesh.authoring.own_packages import is_ours
from akshi_mesh.authoring.requirements import (
    PYPROJECT,
    Requirements,
    Table,
    WantedLibrary,
    settings,
    table,
)
from akshi_mesh.config.toml_text import toml_values
from akshi_mesh.errors import UsageError
from sandbox.errors import InvalidAgent

UV_TOML: Final = "uv.toml"
CONSTRAINTS: Final = "constraint-dependencies"
OVERRIDES: Final = "override-dependencies"
EXCLUDE_NEWER: Final = "exclude-newer"
# uv reads these only from the project or script itself, and never from a configuration file.
_PROJECT_SETTINGS: Final = frozenset(
    {CONSTRAINTS, OVERRIDES, "exclude-dependencies", "environments", "required-environments"}
)
# Settings that are read elsewhere, or cannot change the versions of the main dependencies. Any
# other setting is reported, including those that a later uv adds.
_UNREPORTED: Final = re.compile(
    r"sources|workspace|package|managed|conflicts|dev-dependencies|default-groups|no-build"
    r"|dependency-groups|required-version|link-mode|compile-bytecode|add-bounds|no-cache"
    r"|(?:build|cache|python|publish|concurrent|extra-build|no-build-isolation)(?:-[a-z-]{1,40})?"
)


@dataclass(frozen=True, slots=True, order=True)
class OverrideScope:
    """The library whose requirements an override replaces. An empty `version` means any."""

    name: str
    version: str

    @classmethod
    def parse(cls, package: Table) -> OverrideScope:
        """Raises a built-in exception if the table is malformed."""
        version = str(Version(package["version"])) if "version" in package else ""
        return cls(canonicalize_name(package["name"], validate=True), version)


@dataclass(slots=True)
class UvSettings:
    """The resolver settings that tier 2 applies, and the names of those that it ignores.

    `links` are the constraints and overrides that have a URL instead of a version. `indexes`
    are the URLs of the indexes that uv would search for any library.
    """

    constraints: list[WantedLibrary] = field(default_factory=list)
    overrides: list[WantedLibrary] = field(default_factory=list)
    scoped_overrides: dict[OverrideScope, list[WantedLibrary]] = field(default_factory=dict)
    links: list[Requirement] = field(default_factory=list)
    indexes: list[str] = field(default_factory=list)
    exclude_newer: str = ""
    ignored: set[str] = field(default_factory=set)

    @classmethod
    def parse(cls, values: Table) -> UvSettings:
        """Read a `[tool.uv]` table. A value that cannot be applied counts as ignored."""
        found = cls()
        for key, value in values.items():
            try:
                found._add(key, value)
            except ValueError, LookupError, TypeError, AttributeError, RecursionError:
                found.ignored.add(key)
        return found

    def _add(self, key: str, value: object) -> None:
        if key in (CONSTRAINTS, OVERRIDES) and isinstance(value, list):
            listed = self.constraints if key == CONSTRAINTS else self.overrides
            for entry in value:
                if key == OVERRIDES and isinstance(entry, dict):
                    scope = OverrideScope.parse(entry["package"])
                    for text in entry["dependencies"]:
                        self._add_requirement(text, self.scoped_overrides.setdefault(scope, []))
                else:
                    self._add_requirement(entry, listed)
        elif key == "index" and isinstance(value, list):
            self.indexes += [str(index["url"]) for index in value if not index.get("explicit")]
        elif key == EXCLUDE_NEWER and re.fullmatch(r"[\w :.+-]{1,60}", str(value), re.ASCII):
            self.exclude_newer = "" if value is False else str(value)
        elif not _UNREPORTED.fullmatch(key):
            self.ignored.add(key)

    def _add_requirement(self, text: str, listed: list[WantedLibrary]) -> None:
        requirement = Requirement(text)
        if is_ours(requirement.name):
            return
        if requirement.url:
            self.links.append(requirement)
        else:
            plain(str(requirement.specifier))  # `===` accepts any string
            listed.append(WantedLibrary(requirement))

    @property
    def text(self) -> str:
        """A string that changes with the applied settings, and is empty if there are none."""
        lines = [f"constraint {library.requirement}" for library in self.constraints]
        lines += [f"override {library.requirement}" for library in self.overrides]
        for scope, libraries in self.scoped_overrides.items():
            lines += [f"in {scope.name} {scope.version} {lib.requirement}" for lib in libraries]
        lines += [f"link {link}" for link in self.links]
        return "\n".join(sorted(lines)) + self.exclude_newer


@dataclass(frozen=True, slots=True)
class UvProject:
    """An agent as uv sees it.

    Attributes:
        root: The folder of the workspace, or else of the agent.
        script: The name of the main file, if its header lists the libraries.
        package: Otherwise, the project's name in `uv.lock`.
        lock_file: The name of uv's lock in `root`, or an empty string. `lock` is its content.
        inherited: The pyproject.toml of the workspace, if the agent is not at its root.
        has_dev_group: Whether `uv run` would also install development tools.
    """

    root: Path
    settings: UvSettings
    script: str = ""
    package: str = ""
    lock_file: str = ""
    lock: Table = field(default_factory=dict)
    inherited: Table = field(default_factory=dict)
    has_dev_group: bool = False

    @classmethod
    def read(cls, main: Path, needs: Requirements) -> UvProject:
        """Raises UsageError if uv's lock is malformed, and what `read_file` does."""
        folder = main.parent
        if needs.file == main.name:
            header = table(toml_values(needs.text, file=main.name), "tool", "uv")
            lock = settings(folder, f"{main.name}.lock")
            lock_file = f"{main.name}.lock" if lock else ""
            applied = UvSettings.parse(_configuration(folder.resolve()) | header)
            return cls(folder, applied, main.name, lock_file=lock_file, lock=lock)
        own = _optional(folder, PYPROJECT)
        root = find_workspace(folder)[0] if own else folder.resolve()
        is_root = root == folder.resolve()
        shared = own if is_root else _optional(root, PYPROJECT)
        declared = table(shared, "tool", "uv")
        values = _configuration(root)
        values |= {key: declared[key] for key in declared.keys() & _PROJECT_SETTINGS}
        lock = settings(root, UV_LOCK) if own else {}
        groups = table(own, "dependency-groups")
        own_values = table(own, "tool", "uv")
        default_groups = own_values.get("default-groups", groups.get("dev"))
        applied = UvSettings.parse(values)
        package = str(table(own, "project").get("name", ""))
        if any(scope.name == canonicalize_name(package) for scope in applied.scoped_overrides):
            applied.ignored.add(f"{OVERRIDES} for the project itself")  # uv sees only a stand-in
        return cls(
            root,
            applied,
            package=package,
            lock_file=UV_LOCK if lock else "",
            lock=lock,
            inherited={} if is_root else shared,
            has_dev_group=bool(default_groups or own_values.get("dev-dependencies")),
        )

    @property
    def text(self) -> str:
        """A string that changes with everything here that can change the agent's libraries."""
        shared = table(self.inherited, "tool", "uv")
        parts = (self.lock, shared.get("sources"), shared.get("index"))
        digest = hashlib.sha256(repr(parts).encode()).hexdigest() if any(parts) else ""
        return self.settings.text + digest

    @property
    def lock_command(self) -> str:
        return f"uv lock --script {shlex.quote(self.script)}" if self.script else "uv lock"


def _configuration(start: Path) -> Table:
    """Return the settings in uv's configuration file for the folder `start`.

    uv merges no files. It uses only the nearest `uv.toml` or `[tool.uv]` table, and even an empty
    `uv.toml` hides the table beside it.
    """
    for folder in (start, *start.parents):
        if os.path.lexists(folder / UV_TOML):
            values = _optional(folder, UV_TOML)
        elif "uv" in (tools := table(_optional(folder, PYPROJECT), "tool")):
            values = table(tools, "uv")
        else:
            continue
        return {key: values[key] for key in values.keys() - _PROJECT_SETTINGS}
    return {}


def _optional(folder: Path, file: str) -> Table:
    """Parse a file that does not list the libraries, so that a mistake in it stops nothing."""
    with suppress(UsageError, InvalidAgent, OSError):
        return settings(folder, file)
    return {}

"""Recipes for third-party coding agents: one TOML file per name that `agents add` accepts.

A recipe pins an npm package, points the agent at the node's model, and disables its telemetry,
updates and permission prompts, since the gate handles approvals. The agent's code never runs
outside the jail, not even during installation. `files.py` reads the recipes that users supply.
"""

import hashlib
import json
import os
import platform
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from string import Template
from typing import Final, Self

import tomli

from akshi_mesh.errors import UsageError
from akshi_mesh.process import npm
from akshi_mesh.process.home import Home
from akshi_mesh.process.installer import data_folder, make_world_readable

MODELS_URL: Final = "http://akshi.internal/v1"
# This and TEMPLATE_SUFFIX must match the in-jail settings module.
MODEL_VARIABLE: Final = "OPENAI_MODEL"
TEMPLATE_SUFFIX: Final = ".akshi-template"
_JAIL_PATH: Final = "/usr/local/bin:/usr/bin:/bin"
_ARCHITECTURES: Final = {"x64": "x86_64", "amd64": "x86_64", "x86-64": "x86_64", "arm64": "aarch64"}
_EXECUTABLE_STARTS: Final = (b"\x7fELF", b"#!")
_INSTALL_SCRIPTS: Final = frozenset({"preinstall", "install", "postinstall"})
_FOLDER: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class CodingRecipe:
    """How to install and start one coding agent.

    Attributes:
        packages: the npm package for each CPU architecture (as in `uname -m`), or for "any".
        pinned: exact versions to install of dependencies for which the package allows a range.
        node: the minimum major version of Node.js for `program`; 0 for a binary.
        program: the path of the executable within the package.
        executables: glob patterns of the package's files to make executable on installation.
        tools: required system programs, mapped to the system package that provides each.
        home: templates for the agent's settings files. `$models_url` is filled in on installation,
            and the other placeholders inside the sandbox.
    """

    title: str
    version: str
    packages: Mapping[str, str]
    program: str
    pinned: Sequence[str] = ()
    node: int = 0
    arguments: Sequence[str] = ()
    executables: Sequence[str] = ()
    tools: Mapping[str, str] = field(default_factory=dict)
    environment: Mapping[str, str] = field(default_factory=dict)
    home: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def named(cls, name: str) -> Self:
        """Load the built-in install recipe for the coding agent `name`, such as `codex`."""
        return cls(**tomli.loads((_FOLDER / f"{name}.toml").read_text("utf-8")))

    @property
    def package(self) -> str:
        """The npm package for this machine's architecture. Raises UsageError if there is none."""
        machine = architecture_named(platform.machine())
        if found := self.packages.get(machine, self.packages.get("any")):
            return found
        raise UsageError(
            f"{self.title} runs only on {' and '.join(self.packages)}, and this is {machine}"
        )

    def command(self, folder: Path) -> tuple[str, ...]:
        """Return the start command. Raises UsageError if Node.js is missing or too old."""
        program = str(folder / npm.MODULES / self.package / self.program)
        if not self.node:
            return (program, *self.arguments)
        node, major = npm.node_of(self.title)
        if major < self.node:
            raise UsageError(
                f"{self.title} needs Node.js {self.node} or later, and {node} is version {major};"
                " install a newer one, and put it first in PATH"
            )
        return (node, program, *self.arguments)

    def missing_packages(self) -> list[str]:
        """Return the required system packages whose programs are not on the jail's PATH."""
        return [
            name for tool, name in self.tools.items() if not shutil.which(tool, path=_JAIL_PATH)
        ]

    def install(self, folder: Path) -> None:
        """Install the agent into `folder`, preserving the user's own files in `folder/home`.

        Raises:
            UsageError, CommandFailed: npm is not installed, or failed.
        """
        shutil.rmtree(folder / npm.MODULES, ignore_errors=True)
        (folder / "package-lock.json").unlink(missing_ok=True)
        npm.install([f"{self.package}@{self.version}", *self.pinned], folder, needed_by=self.title)
        for name, text in self.home.items():
            file = folder / "home" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.unlink(missing_ok=True)  # an earlier release wrote settings instead of templates
            template = Template(text).safe_substitute(models_url=MODELS_URL)
            file.with_name(file.name + TEMPLATE_SUFFIX).write_text(template, "utf-8")
        package = folder / npm.MODULES / self.package
        executables = [path for pattern in self.executables for path in package.glob(pattern)]
        for path in (package / self.program, *executables):
            # npm installs a `file:` dependency as a symlink, which can point anywhere.
            if not Path(os.path.realpath(path)).is_relative_to(folder.resolve()):
                raise UsageError(f"{path} links to a file outside the agent's directory")
        for path in executables:
            path.chmod(0o755)
        self._require_program(package)
        make_world_readable(folder)

    def _require_program(self, package: Path) -> None:
        """Raise UsageError if the program is a placeholder that an install script would replace."""
        program = package / self.program
        with suppress(OSError), program.open("rb") as file:
            if self.node or file.read(4).startswith(_EXECUTABLE_STARTS):
                return
        if _has_install_script(package):
            raise UsageError(
                f"{self.package} needs its install script to set up {self.program}, but install "
                "scripts never run",
                hint="in `packages`, name the package that contains the binary, which is usually "
                "an optional dependency; for a JavaScript program, set `node`",
            )


def _has_install_script(package: Path) -> bool:
    with suppress(OSError, ValueError, LookupError, TypeError):
        scripts = json.loads((package / "package.json").read_bytes())["scripts"]
        return not _INSTALL_SCRIPTS.isdisjoint(scripts)
    return False


def architecture_named(name: str) -> str:
    """Return Linux's name for a CPU architecture, given the name that npm or Debian uses."""
    return _ARCHITECTURES.get(name.lower(), name.lower())


def names() -> list[str]:
    """Return the names of the coding agents that can be installed automatically."""
    return sorted(path.stem for path in _FOLDER.glob("*.toml"))


def is_file_name(word: str) -> bool:
    """Return whether the argument of `agents add` names a user's recipe file."""
    path = Path(word)
    return path.suffix == ".toml" and path.name != "pyproject.toml" and not path.is_dir()


def folder_of(home: Home, agent: str) -> Path:
    """Return the directory in which a coding agent is installed.

    It is outside the node's home directory, which agents must not see.
    """
    home_hash = hashlib.sha256(os.fsencode(home.path.resolve())).hexdigest()[:8]
    return data_folder("akshi-agents") / f"{agent}-{home_hash}"
